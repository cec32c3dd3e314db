//! Models what Neutron, Cinder and Placement hold for an instance: its port bindings, volume attachments and
//! allocations. For simplicity, all volumes of one instance share one state.
//!
//! An evacuation or migration points these to the new host one after the other. If it is interrupted, Nova undoes
//! nothing, so the ports can be bound to one host while the volumes are still attached to another.

use std::collections::BTreeSet;

use ha_decider_core::{
    Attachment, AttachmentState, ConnectionQuery, Connections, Failure, FailureKind, Lookup, Port,
};

use super::failure;
use super::faults::{CloudFault, Faults, InstanceFault};
use super::nova::{Instance, Nova, not_found, refused};
use super::nova_state::Records;

/// The answer to a call that the credential's access rules do not allow.
const UNAUTHORIZED: &str = "401 Unauthorized";
const SERVICE_UNAVAILABLE: &str = "503 Service Unavailable";

impl Records {
    /// Returns the records of an instance whose ports, volumes and allocation are all on `host`.
    pub(super) fn on(host: &str) -> Records {
        Records {
            bound_to: Some(host.to_owned()),
            attachment: attached_to(host),
            reservations: 0,
            second_host: None,
            migrating_to: None,
            inactive_binding: None,
            skipped_on: None,
            is_detaching: false,
            allocations: BTreeSet::from([host.to_owned()]),
        }
    }

    /// Applies a migration that has succeeded, or an administrator's repair.
    pub(super) fn move_to(&mut self, host: &str) {
        self.bound_to = Some(host.to_owned());
        self.migrating_to = None;
        self.skipped_on = None;
        self.attachment = attached_to(host);
        self.allocations = BTreeSet::from([host.to_owned()]);
    }
}

pub(super) fn attached_to(host: &str) -> AttachmentState {
    AttachmentState::Attached {
        host: Some(host.to_owned()),
    }
}

impl Instance {
    /// Whether a guest on this host would have its network.
    pub(crate) fn has_network_on(&self, host: &str) -> bool {
        let is_bound = self.records.bound_to.as_deref() == Some(host);
        let claims = [&self.records.migrating_to, &self.records.inactive_binding];
        let is_claimed_by_another = claims.into_iter().flatten().any(|other| other != host);
        let is_skipped = self.records.skipped_on.as_deref() == Some(host);
        !self.server.has_ports || (is_bound && !is_claimed_by_another && !is_skipped)
    }

    /// Whether a guest on this host could use its volumes.
    pub(crate) fn has_volumes_on(&self, host: &str) -> bool {
        !self.has_volumes() || self.records.attachment == attached_to(host)
    }

    /// Cinder's status of the volumes.
    pub fn volume_status(&self) -> &'static str {
        if self.records.is_detaching {
            return "detaching";
        }
        if self.faults.has(InstanceFault::ListsDeletedVolume) {
            return Connections::MISSING_VOLUME;
        }
        match self.records.attachment {
            AttachmentState::Attached { .. } if self.faults.has(InstanceFault::BackingUp) => {
                "backing-up"
            }
            AttachmentState::Attached { .. } => "in-use",
            AttachmentState::Attaching => "attaching",
            AttachmentState::Disconnected => "reserved",
        }
    }

    /// Whether Cinder would refuse the attachment that an evacuation creates.
    pub(crate) fn is_volume_busy(&self) -> bool {
        let accepts_attachment = matches!(self.volume_status(), "in-use" | "reserved");
        self.has_volumes() && !accepts_attachment
    }

    pub(super) fn has_volumes(&self) -> bool {
        !self.server.volumes.is_empty()
    }

    /// Returns Neutron's answer about the ports.
    fn look_up_ports(
        &self,
        query: &ConnectionQuery,
        faults: &Faults<CloudFault>,
    ) -> Lookup<Vec<Port>> {
        if !query.has_ports {
            return Lookup::Found(Vec::new());
        }
        if faults.has(CloudFault::OldAccessRules) {
            return Lookup::Hidden(UNAUTHORIZED.to_owned());
        }
        if faults.has(CloudFault::NeutronDown) {
            return Lookup::Unavailable(SERVICE_UNAVAILABLE.to_owned());
        }
        let is_bound_elsewhere = self.records.bound_to.as_deref() != Some(self.host());
        let inactive_binding = if is_bound_elsewhere {
            self.records.second_host.clone()
        } else if query.has_unfinished_live_migration {
            self.records.inactive_binding.clone()
        } else {
            None
        };
        // Neutron keeps the status of a port that is skipped for an inactive binding.
        let is_status_stale = self.records.inactive_binding.is_some();
        Lookup::Found(vec![Port {
            id: format!("port-of-{}", query.instance),
            host: self.records.bound_to.clone(),
            is_passthrough: self.faults.has(InstanceFault::Passthrough),
            is_down: !self.has_network_on(self.host()) && !is_status_stale,
            migrating_to: self.records.migrating_to.clone(),
            inactive_binding,
        }])
    }

    /// Returns the answer of a working Cinder about the volume attachments.
    fn look_up_attachments(&self, faults: &Faults<CloudFault>) -> Lookup<Vec<Attachment>> {
        if self.has_volumes() && faults.has(CloudFault::OldAccessRules) {
            return Lookup::Hidden(UNAUTHORIZED.to_owned());
        }
        if self.faults.has(InstanceFault::ListsDeletedVolume) {
            return Lookup::Hidden("404 Volume could not be found".to_owned());
        }
        let records = &self.records;
        let attachments = self.server.volumes.iter().map(|volume| Attachment {
            volume: volume.clone(),
            state: records.attachment.clone(),
            has_unused_siblings: records.reservations > 0 || records.second_host.is_some(),
            conflicting_sibling: records
                .second_host
                .is_some()
                .then(|| format!("leftover-of-{volume}")),
        });
        Lookup::Found(attachments.collect())
    }
}

impl Nova {
    /// Answers the decider's query about an instance's ports and volumes, subject to the cloud's faults.
    pub(super) fn connections(
        &self,
        query: &ConnectionQuery,
        faults: &Faults<CloudFault>,
    ) -> Connections {
        let Some(instance) = self.instances.get(&query.instance) else {
            return Connections::unavailable("404 Instance could not be found");
        };
        let ports = instance.look_up_ports(query, faults);
        if instance.has_volumes() && faults.has(CloudFault::CinderDown) {
            return Connections {
                ports,
                ..Connections::unavailable(SERVICE_UNAVAILABLE)
            };
        }
        let volume_statuses = instance
            .server
            .volumes
            .iter()
            .map(|volume| (volume.clone(), instance.volume_status().to_owned()))
            .collect();
        Connections {
            ports,
            attachments: instance.look_up_attachments(faults),
            volume_statuses: Ok(volume_statuses),
        }
    }

    /// Binds the instance's ports to `host` and removes a live migration's mark and binding, unless Nova has the
    /// instance elsewhere or is working on it.
    pub(crate) fn bind_ports(
        &mut self,
        id: &str,
        host: &str,
        has_service_role: bool,
    ) -> Result<(), Failure> {
        let instance = self.instances.get_mut(id).ok_or_else(|| not_found(id))?;
        if instance.host() != host || instance.server.task_state.is_some() {
            return Err(refused("the instance is moving".to_owned()));
        }
        let records = &mut instance.records;
        if has_service_role && records.inactive_binding.take().is_some() {
            records.skipped_on = Some(host.to_owned());
        }
        if instance.faults.has(InstanceFault::PortUpdateLost) {
            return Err(failure(FailureKind::Unknown, "no response from Neutron"));
        }
        if records.bound_to.as_deref() != Some(host) {
            records.bound_to = Some(host.to_owned());
        } else if records.migrating_to.is_some() {
            if !has_service_role {
                return Err(refused("403 Forbidden".to_owned()));
            }
            records.migrating_to = None;
        }
        records.skipped_on = None;
        Ok(())
    }

    /// Replaces the instance's allocations with one on its own host, unless Nova is working on it.
    pub(crate) fn repair_allocation(&mut self, id: &str) {
        if let Some(instance) = self.instances.get_mut(id)
            && instance.server.task_state.is_none()
        {
            instance.records.allocations = BTreeSet::from([instance.host().to_owned()]);
        }
    }

    /// Cleans up after an interrupted evacuation or migration: deletes the unused attachments and the allocations on
    /// other hosts, and completes a half-made attachment.
    pub fn remove_leftovers(
        &mut self,
        id: &str,
        is_running: bool,
        has_service_role: bool,
    ) -> Result<(), Failure> {
        let instance = self.instances.get_mut(id).ok_or_else(|| not_found(id))?;
        let home = instance.host().to_owned();
        let records = &mut instance.records;
        records.reservations = 0;
        if is_running {
            // Deleting anything but a reserved attachment could disconnect the running guest.
            return Ok(());
        }
        // Only a credential with the role `service` may undo what a live migration has set up on its target.
        if has_service_role {
            records.second_host = None;
            records.inactive_binding = None;
        }
        if records.attachment == AttachmentState::Attaching {
            // An evacuation binds the ports before it attaches the volumes, so the ports show which host was attaching.
            records.attachment = AttachmentState::Attached {
                host: records.bound_to.clone(),
            };
        }
        records.allocations.retain(|host| *host == home);
        Ok(())
    }
}

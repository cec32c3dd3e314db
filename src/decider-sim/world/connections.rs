//! Models what Neutron, Cinder and Placement hold for an instance. All its volumes are in the same state.
//!
//! Nova changes these one after the other during a move, and undoes nothing if the move is interrupted.

use std::collections::BTreeSet;

use ha_decider_core::{
    Attachment, AttachmentState, ConnectionQuery, Connections, Failure, Lookup, Port,
};

use super::faults::{CloudFault, Faults, InstanceFault};
use super::nova::{Instance, Nova, not_found, refused};

/// The records of one instance outside Nova.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Records {
    /// The host to which the ports are bound; None if the binding has failed.
    pub bound_to: Option<String>,
    /// The attachment that Nova uses.
    pub attachment: AttachmentState,
    /// The number of attachments that are reserved, and that Nova does not use.
    pub reservations: usize,
    /// Whether a live migration has attached the volumes and bound the ports to a second host. An evacuation then
    /// fails.
    pub has_second_host: bool,
    /// Whether the API has accepted a detach that the host has not executed.
    pub is_detaching: bool,
    /// The hosts on which Placement has an allocation.
    pub allocations: BTreeSet<String>,
}

impl Records {
    pub(super) fn on(host: &str) -> Records {
        Records {
            bound_to: Some(host.to_owned()),
            attachment: attached_to(host),
            reservations: 0,
            has_second_host: false,
            is_detaching: false,
            allocations: BTreeSet::from([host.to_owned()]),
        }
    }

    /// Applies a migration that has succeeded, or an administrator's repair.
    pub(super) fn move_to(&mut self, host: &str) {
        self.bound_to = Some(host.to_owned());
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
    pub fn has_network_on(&self, host: &str) -> bool {
        !self.server.has_ports || self.records.bound_to.as_deref() == Some(host)
    }

    /// Whether the volumes are prepared for this host.
    pub fn has_volumes_on(&self, host: &str) -> bool {
        self.server.volumes.is_empty() || self.records.attachment == attached_to(host)
    }

    /// Cinder's status of the volumes.
    pub fn volume_status(&self) -> &'static str {
        if self.records.is_detaching {
            return "detaching";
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
    pub fn is_volume_busy(&self) -> bool {
        !self.server.volumes.is_empty() && !["in-use", "reserved"].contains(&self.volume_status())
    }
}

impl Nova {
    pub(super) fn connections(
        &self,
        query: &ConnectionQuery,
        faults: &Faults<CloudFault>,
    ) -> Connections {
        let Some(instance) = self.instances.get(&query.instance) else {
            return Connections::unavailable("404 Instance could not be found");
        };
        let records = &instance.records;
        let is_hidden = faults.has(CloudFault::OldAccessRules);
        let hidden_message = || "401 Unauthorized".to_owned();
        let down_message = || "503 Service Unavailable".to_owned();

        let ports = if !query.has_ports {
            Lookup::Found(Vec::new())
        } else if is_hidden {
            Lookup::Hidden(hidden_message())
        } else if faults.has(CloudFault::NeutronDown) {
            Lookup::Unavailable(down_message())
        } else {
            Lookup::Found(vec![Port {
                id: format!("port-of-{}", query.instance),
                host: records.bound_to.clone(),
                is_passthrough: instance.faults.has(InstanceFault::Passthrough),
            }])
        };

        let volumes = &instance.server.volumes;
        if !volumes.is_empty() && faults.has(CloudFault::CinderDown) {
            return Connections {
                ports,
                ..Connections::unavailable(&down_message())
            };
        }
        let attachment = |volume: &String| Attachment {
            volume: volume.clone(),
            state: records.attachment.clone(),
            has_unused_siblings: records.reservations > 0 || records.has_second_host,
        };
        let attachments = if is_hidden && !volumes.is_empty() {
            Lookup::Hidden(hidden_message())
        } else {
            Lookup::Found(volumes.iter().map(attachment).collect())
        };
        let status = |volume: &String| (volume.clone(), instance.volume_status().to_owned());
        Connections {
            ports,
            attachments,
            volume_statuses: Ok(volumes.iter().map(status).collect()),
        }
    }

    pub fn bind_ports(&mut self, id: &str, host: &str) -> Result<(), Failure> {
        let instance = self.instances.get_mut(id).ok_or_else(|| not_found(id))?;
        if instance.host() != host || instance.server.task_state.is_some() {
            return Err(refused("the instance is moving".to_owned()));
        }
        instance.records.bound_to = Some(host.to_owned());
        Ok(())
    }

    /// Does what `Action::RemoveLeftovers` asks for. Only the role `service` may undo a live migration's records.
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
            return Ok(());
        }
        if has_service_role {
            records.has_second_host = false;
        }
        if records.attachment == AttachmentState::Attaching {
            // The ports move first, so their host is the one for which the volumes were exported.
            records.attachment = AttachmentState::Attached {
                host: records.bound_to.clone(),
            };
        }
        records.allocations.retain(|host| *host == home);
        Ok(())
    }
}

//! Reads and repairs an instance's volume attachments in Cinder.
//!
//! An attachment is Cinder's record that a volume is reserved for, or connected to, an instance on one host. An
//! unfinished evacuation or migration can leave a volume with several attachments, of which Nova uses only one.
//!
//! An attachment is `reserved` at first, `attaching` once a host has asked to connect, and `attached` once that host
//! has completed it.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use ha_decider_core::{Attachment, AttachmentState, ConnectionQuery, Connections, Failure};
use ha_openstack::Error;
use ha_openstack::client::Call;
use reqwest::Method;
use serde_json::{Value, json};

use super::compute::{Nova, checked_uuid};
use super::direct::{CallError, DirectClient};
use super::failure::{is_not_found, request_failure};
use super::listing::Listing;
use super::records::{RecordError, Reference, items, string_field};
use super::rights::PROXY_MICROVERSION;

/// The microversion of Xena, the first release that names the attachment that Nova uses.
const ATTACHMENT_ID_MICROVERSION: &str = "compute 2.89";

/// The first microversion of Cinder that completes an attachment.
const ATTACHMENTS_MICROVERSION: &str = "volume 3.44";

/// Cinder's status of each volume.
pub(super) type Statuses = BTreeMap<String, String>;

/// All attachments of one volume to one instance.
struct VolumeAttachments {
    volume: String,
    /// The ID of the attachment that Nova uses. Cinder may no longer have that attachment.
    used_id: String,
    /// The status of each attachment that Cinder has, by attachment ID.
    statuses: BTreeMap<String, String>,
}

/// The statuses in which Cinder refuses the attachment for an evacuation, and which may last until a person acts. Cinder
/// filters by one status at a time.
const STUCK_STATUSES: [&str; 4] = ["detaching", "maintenance", "error", "error_extending"];

impl Nova {
    /// Lists the volumes of all projects that have one of the [`STUCK_STATUSES`].
    pub(super) async fn stuck_volumes(&self) -> Result<Statuses, Failure> {
        let cinder = self.cinder().await.map_err(request_failure)?;
        let listing = Listing::new(&["volumes"], "volumes");
        let mut statuses = Statuses::new();
        for status in STUCK_STATUSES {
            let query = [("all_tenants", "1"), ("status", status)];
            let convert = |volume: Reference| Ok((volume.id, status.to_owned()));
            statuses.extend(listing.read(&cinder.client, &query, convert).await?);
        }
        Ok(statuses)
    }

    /// Reads the attachments that Nova uses, and the status of the volumes.
    pub(super) async fn read_volumes(
        &self,
        query: &ConnectionQuery,
    ) -> Result<(Vec<Attachment>, Statuses), CallError> {
        let cinder = self.cinder().await?;
        let reads = query.volumes.iter().map(|id| read_volume(cinder, id));
        let listing = self.list_attachments(cinder, &query.instance);
        let (volume_records, attachments_by_volume) =
            tokio::try_join!(try_join_all(reads), listing)?;

        let mut statuses = Statuses::new();
        for (id, record) in query.volumes.iter().zip(&volume_records) {
            statuses.insert(id.clone(), volume_status(record)?);
        }
        let used_attachments = attachments_by_volume
            .iter()
            .map(|volume| volume.describe_used(&volume_records))
            .collect();
        Ok((used_attachments, statuses))
    }

    /// Reads the status of volumes through Nova's proxy API. Nova forwards the decider's token to Cinder, as it does
    /// in an evacuation.
    pub(super) async fn statuses_through_nova(
        &self,
        volumes: &[String],
    ) -> Result<Statuses, Failure> {
        let mut statuses = Statuses::new();
        for id in volumes {
            let path = ["os-volumes", checked_uuid(id)?];
            let call = Call::get(&path, &[]).at(PROXY_MICROVERSION);
            let status = match self.client.call(&call).await {
                Ok(record) => volume_status(&record)?,
                // An attach that has timed out can leave Nova listing a volume that its owner is free to delete.
                Err(error) if is_not_found(&error) => Connections::MISSING_VOLUME.to_owned(),
                Err(error) => return Err(request_failure(error)),
            };
            statuses.insert(id.clone(), status);
        }
        Ok(statuses)
    }

    /// Deletes the attachments that Nova does not use, and completes those that it does. The instance's guest must not
    /// be running.
    pub(super) async fn repair_attachments(&self, instance: &str) -> Result<(), CallError> {
        if !self.has_volumes(instance).await? {
            return Ok(());
        }
        let cinder = self.cinder().await?;
        let volumes = self.list_attachments(cinder, instance).await?;

        // A rebuild reserves a new attachment and deletes the old one before Nova names the new one. Without that
        // reservation, the volume would become `available`. The task may also be one that a dead host has left, so the
        // rest of the clean-up goes on: a reservation never obstructs an evacuation.
        let server = self.read_server(instance).await?;
        let is_rebuilding = server.is_some_and(|server| server.is_rebuilding());
        for volume in volumes {
            let mut ids = volume.unused_ids();
            if is_rebuilding {
                ids.retain(|id| !volume.is_reserved(id));
            }
            for id in ids {
                delete_attachment(cinder, id).await?;
            }
            // While the volume is `attaching`, Cinder refuses the new attachment that the next evacuation needs.
            // Completing the current attachment ends that state.
            if volume.used_status() == Some("attaching") {
                complete_attachment(cinder, &volume.used_id).await?;
            }
        }
        Ok(())
    }

    /// Deletes the unused attachments that are only `reserved`. This is harmless for a running guest, which may be
    /// doing I/O through any connected attachment, even one that Nova does not list.
    pub(super) async fn remove_unused_reservations(&self, instance: &str) -> Result<(), CallError> {
        if !self.has_volumes(instance).await? {
            return Ok(());
        }
        let cinder = self.cinder().await?;
        let volumes = self.list_attachments(cinder, instance).await?;

        // If the instance has a task, its owner may just have begun a migration. That migration's new attachments
        // would look unused, so nothing is deleted.
        let server = self.read_server(instance).await?;
        let is_idle = server.is_some_and(|server| server.task_state.is_none());
        if !is_idle {
            return Ok(());
        }
        for volume in volumes {
            for id in volume.unused_reservation_ids() {
                delete_attachment(cinder, id).await?;
            }
        }
        Ok(())
    }

    async fn has_volumes(&self, instance: &str) -> Result<bool, CallError> {
        let listing = self.read_nova_attachments(instance).await?;
        Ok(!items(&listing, "volumeAttachments")?.is_empty())
    }

    /// Reads Nova's list of the instance's volumes, each with the ID of the attachment that Nova uses.
    pub(super) async fn read_nova_attachments(&self, instance: &str) -> Result<Value, Error> {
        let path = ["servers", instance, "os-volume_attachments"];
        let call = Call::get(&path, &[]).at(ATTACHMENT_ID_MICROVERSION);
        self.client.call(&call).await
    }

    /// Lists all attachments of each of the instance's volumes. It uses Cinder's list of attachments, because a
    /// volume's own record shows only the complete ones.
    ///
    /// Cinder is read before Nova. An attachment that Nova creates between the two reads is therefore missing from
    /// Cinder's list, and cannot be mistaken for an unused one.
    async fn list_attachments(
        &self,
        cinder: &DirectClient,
        instance: &str,
    ) -> Result<Vec<VolumeAttachments>, CallError> {
        let query = [
            ("all_tenants", "1"),
            ("instance_id", checked_uuid(instance)?),
        ];
        let call = Call::get(&["attachments"], &query).at(ATTACHMENTS_MICROVERSION);
        let cinder_listing = cinder.read(&call).await?;
        let nova_listing = self.read_nova_attachments(instance).await?;

        let cinder_records = items(&cinder_listing, "attachments")?;
        let nova_records = items(&nova_listing, "volumeAttachments")?;
        Ok(nova_records
            .iter()
            .filter_map(|nova_record| {
                VolumeAttachments::from_records(nova_record, cinder_records, instance)
            })
            .collect())
    }
}

impl VolumeAttachments {
    /// Combines Nova's record of an attached volume with Cinder's attachments of that volume. Returns None for a volume
    /// that was attached before Cinder had attachment IDs.
    fn from_records(
        nova_record: &Value,
        cinder_records: &[Value],
        instance: &str,
    ) -> Option<VolumeAttachments> {
        let volume = string_field(nova_record, "volumeId")?;
        let used_id = string_field(nova_record, "attachment_id")?;
        let mut statuses = BTreeMap::new();
        for record in cinder_records {
            // The instance is compared too, because other instances may share the volume.
            if string_field(record, "volume_id") == Some(volume)
                && string_field(record, "instance") == Some(instance)
                && let Some(id) = string_field(record, "id")
                && let Some(status) = string_field(record, "status")
            {
                statuses.insert(id.to_owned(), status.to_owned());
            }
        }
        Some(VolumeAttachments {
            volume: volume.to_owned(),
            used_id: used_id.to_owned(),
            statuses,
        })
    }

    /// The status of the attachment that Nova uses, or None if Cinder does not have it.
    fn used_status(&self) -> Option<&str> {
        self.statuses.get(&self.used_id).map(String::as_str)
    }

    /// Describes the attachment that Nova uses. `volumes` are Cinder's records of the volumes, which are needed because
    /// the list of attachments does not name the host.
    fn describe_used(&self, volumes: &[Value]) -> Attachment {
        let state = match self.used_status() {
            Some("attached") => AttachmentState::Attached {
                host: attachment_host(&self.used_id, volumes),
            },
            Some("attaching") => AttachmentState::Attaching,
            _ => AttachmentState::Disconnected,
        };
        Attachment {
            volume: self.volume.clone(),
            state,
            has_unused_siblings: self.statuses.keys().any(|id| *id != self.used_id),
            conflicting_sibling: self.conflicting_id(volumes).map(str::to_owned),
        }
    }

    /// Returns an unused attachment because of which Cinder would refuse to connect another host, with the error
    /// "duplicate connectors detected".
    fn conflicting_id(&self, volumes: &[Value]) -> Option<&str> {
        if is_multiattach(&self.volume, volumes) {
            return None;
        }
        let is_connected = |id: &&str| {
            let status = self.statuses.get(*id).map(String::as_str);
            matches!(status, Some("attaching" | "attached"))
        };
        self.unused_ids().into_iter().find(is_connected)
    }

    /// Returns the IDs of the attachments that Nova does not use.
    fn unused_ids(&self) -> Vec<&str> {
        // If Cinder lacks the attachment that Nova uses, none may be deleted. Either an evacuation has replaced it
        // meanwhile, or only the remaining attachments keep another instance from taking the volume.
        if self.used_status().is_none() {
            return Vec::new();
        }
        let ids = self.statuses.keys().map(String::as_str);
        ids.filter(|id| *id != self.used_id.as_str()).collect()
    }

    /// Returns the IDs of the unused attachments that no host has connected.
    fn unused_reservation_ids(&self) -> Vec<&str> {
        let mut ids = self.unused_ids();
        ids.retain(|id| self.is_reserved(id));
        ids
    }

    fn is_reserved(&self, id: &str) -> bool {
        self.statuses
            .get(id)
            .is_some_and(|status| status == "reserved")
    }
}

async fn read_volume(cinder: &DirectClient, volume: &str) -> Result<Value, CallError> {
    let path = ["volumes", checked_uuid(volume)?];
    cinder.read(&Call::get(&path, &[])).await
}

async fn delete_attachment(cinder: &DirectClient, id: &str) -> Result<(), CallError> {
    let path = ["attachments", checked_uuid(id)?];
    cinder.delete(&path, Some(ATTACHMENTS_MICROVERSION)).await?;
    Ok(())
}

async fn complete_attachment(cinder: &DirectClient, id: &str) -> Result<(), CallError> {
    let path = ["attachments", checked_uuid(id)?, "action"];
    let body = json!({"os-complete": null});
    let call = Call::with_body(Method::POST, &path, &body).at(ATTACHMENTS_MICROVERSION);
    cinder.change(&call).await?;
    Ok(())
}

fn volume_status(record: &Value) -> Result<String, RecordError> {
    match record.pointer("/volume/status").and_then(Value::as_str) {
        Some(status) => Ok(ha_openstack::error::one_line(status)),
        None => Err(RecordError::Malformed(
            "volume",
            "it has no status".to_owned(),
        )),
    }
}

fn is_multiattach(volume: &str, volumes: &[Value]) -> bool {
    volumes
        .iter()
        .filter_map(|record| record.get("volume"))
        .any(|record| string_field(record, "id") == Some(volume) && record["multiattach"] == true)
}

/// Finds the host of an attachment in Cinder's records of the volumes.
fn attachment_host(attachment: &str, volumes: &[Value]) -> Option<String> {
    let record = volumes
        .iter()
        .filter_map(|volume| volume.pointer("/volume/attachments")?.as_array())
        .flatten()
        .find(|record| string_field(record, "attachment_id") == Some(attachment))?;
    let host = string_field(record, "host_name")?;
    (!host.is_empty()).then(|| host.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The attachments of the volume `data` to `web`, of which Nova uses the one named `used`.
    fn attachments(listed: &[(&str, &str, &str)]) -> VolumeAttachments {
        let record = |&(instance, id, status): &(&str, &str, &str)| {
            json!({
                "volume_id": "data",
                "instance": instance,
                "id": id,
                "status": status,
            })
        };
        let listed: Vec<Value> = listed.iter().map(record).collect();
        let used = json!({"volumeId": "data", "attachment_id": "used"});
        VolumeAttachments::from_records(&used, &listed, "web").unwrap()
    }

    #[test]
    fn attachments_that_are_in_use_are_kept() {
        let volume = attachments(&[
            ("web", "source", "attached"),
            ("web", "used", "attached"),
            ("db", "shared", "attached"),
        ]);
        assert_eq!(volume.unused_ids(), ["source"]);
    }

    #[test]
    fn only_reservations_are_removed_under_a_running_guest() {
        let volume = attachments(&[
            ("web", "connected", "attached"),
            ("web", "spare", "reserved"),
            ("web", "used", "attached"),
        ]);
        assert_eq!(volume.unused_reservation_ids(), ["spare"]);
    }

    #[test]
    fn nothing_is_removed_once_the_attachment_in_use_has_been_replaced() {
        let volume = attachments(&[("web", "evacuated", "attached")]);
        assert_eq!(volume.unused_ids(), [""; 0]);
        assert_eq!(
            volume.describe_used(&[]).state,
            AttachmentState::Disconnected
        );
    }

    #[test]
    fn only_a_connected_attachment_of_a_single_attach_volume_conflicts() {
        let conflict = |status, multiattach: bool| {
            let volume = attachments(&[("web", "source", status), ("web", "used", "attached")]);
            let shown = json!({"volume": {"id": "data", "multiattach": multiattach}});
            volume.describe_used(&[shown]).conflicting_sibling
        };
        assert_eq!(conflict("attached", false).as_deref(), Some("source"));
        assert_eq!(conflict("attaching", false).as_deref(), Some("source"));
        assert_eq!(conflict("reserved", false), None);
        assert_eq!(conflict("attached", true), None);
    }

    #[test]
    fn the_host_is_that_of_the_attachment_in_use() {
        let volume = attachments(&[("web", "source", "attached"), ("web", "used", "attached")]);
        let shown = json!({"volume": {"attachments": [
            {"attachment_id": "source", "host_name": "n1"},
            {"attachment_id": "used", "host_name": "n2"},
        ]}});
        let summary = volume.describe_used(&[shown]);
        let host = Some("n2".to_owned());
        assert_eq!(summary.state, AttachmentState::Attached { host });
        assert!(summary.has_unused_siblings);
    }
}

//! Reads and repairs an instance's volume attachments in Cinder.
//!
//! An attachment is Cinder's record that a volume is reserved for, or connected to, an instance on one host. An
//! unfinished evacuation or migration can leave a volume with several attachments, of which Nova uses only one.

use std::collections::BTreeMap;
use std::time::Instant;

use futures_util::future::try_join_all;
use ha_decider_core::{Attachment, AttachmentState, ConnectionQuery, Failure};
use ha_openstack::Error;
use ha_openstack::client::Call;
use reqwest::Method;
use serde_json::{Value, json};

use super::compute::{Nova, checked_uuid};
use super::failure::request_failure;
use super::leftovers::delete;
use super::peer::{Peer, PeerError};
use super::records::{RecordError, items, text};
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
    used: String,
    /// The status of each attachment that Cinder has, by attachment ID.
    statuses: BTreeMap<String, String>,
}

impl Nova {
    /// Reads the attachments that Nova uses, and the status of the volumes.
    pub(super) async fn volumes(
        &self,
        query: &ConnectionQuery,
        deadline: Instant,
    ) -> Result<(Vec<Attachment>, Statuses), PeerError> {
        let cinder = self.cinder(deadline).await?;
        let reads = query
            .volumes
            .iter()
            .map(|id| read_volume(cinder, id, deadline));
        let listing = self.list_attachments(cinder, &query.instance, deadline);
        let (volume_records, listed) = tokio::try_join!(try_join_all(reads), listing)?;
        let mut statuses = Statuses::new();
        for (id, volume) in query.volumes.iter().zip(&volume_records) {
            statuses.insert(id.clone(), volume_status(volume)?);
        }
        let attachments = listed
            .iter()
            .map(|volume| volume.to_attachment(&volume_records));
        Ok((attachments.collect(), statuses))
    }

    /// Reads the status of volumes through Nova's proxy, which passes the token on as an evacuation does.
    pub(super) async fn statuses_through_nova(
        &self,
        volumes: &[String],
        deadline: Instant,
    ) -> Result<Statuses, Failure> {
        let mut statuses = Statuses::new();
        for id in volumes {
            let path = ["os-volumes", checked_uuid(id)?];
            let call = Call::get(&path, &[]).at(PROXY_MICROVERSION);
            let volume = self.client.call(&call, deadline).await;
            statuses.insert(
                id.clone(),
                volume_status(&volume.map_err(request_failure)?)?,
            );
        }
        Ok(statuses)
    }

    /// Deletes the attachments that Nova does not use, and completes those that it does. `is_running` states
    /// whether the instance's guest is running, in which case only unused reservations are deleted.
    pub(super) async fn repair_attachments(
        &self,
        instance: &str,
        is_running: bool,
        deadline: Instant,
    ) -> Result<(), PeerError> {
        let used = self.used_attachments(instance, deadline).await?;
        if items(&used, "volumeAttachments")?.is_empty() {
            return Ok(());
        }
        let cinder = self.cinder(deadline).await?;
        let volumes = self.list_attachments(cinder, instance, deadline).await?;
        if is_running {
            // If the instance has a task, its owner may just have begun a migration. That migration's new attachments
            // would look unused, so nothing is deleted.
            let server = self.server(instance, deadline).await?;
            let is_at_rest = server.is_some_and(|server| server.task_state.is_none());
            if !is_at_rest {
                return Ok(());
            }
        }
        for volume in volumes {
            for id in volume.removable_ids(is_running) {
                delete_attachment(cinder, id, deadline).await?;
            }
            // While the volume is `attaching`, Cinder refuses the new attachment that the next evacuation needs.
            // Completing the current attachment ends that state.
            if !is_running && volume.used_status() == Some("attaching") {
                complete_attachment(cinder, &volume.used, deadline).await?;
            }
        }
        Ok(())
    }

    /// Reads Nova's list of the instance's volume attachments.
    pub(super) async fn used_attachments(
        &self,
        instance: &str,
        deadline: Instant,
    ) -> Result<Value, Error> {
        let path = ["servers", instance, "os-volume_attachments"];
        let call = Call::get(&path, &[]).at(ATTACHMENT_ID_MICROVERSION);
        self.client.call(&call, deadline).await
    }

    /// Lists all attachments of each of the instance's volumes. It uses Cinder's list of attachments, because a
    /// volume's own record shows only the complete ones.
    ///
    /// Cinder is read before Nova. An attachment that Nova creates between the two reads is therefore missing from
    /// Cinder's list, and cannot be mistaken for an unused one.
    async fn list_attachments(
        &self,
        cinder: &Peer,
        instance: &str,
        deadline: Instant,
    ) -> Result<Vec<VolumeAttachments>, PeerError> {
        let query = [
            ("all_tenants", "1"),
            ("instance_id", checked_uuid(instance)?),
        ];
        let call = Call::get(&["attachments"], &query).at(ATTACHMENTS_MICROVERSION);
        let listed = cinder.read(&call, deadline).await?;
        let used = self.used_attachments(instance, deadline).await?;
        let listed = items(&listed, "attachments")?;
        let used = items(&used, "volumeAttachments")?.iter();
        Ok(used
            .filter_map(|used| VolumeAttachments::from_records(used, listed, instance))
            .collect())
    }
}

impl VolumeAttachments {
    /// Combines Nova's record of an attached volume (`used`) with Cinder's list of attachments (`listed`). Returns None
    /// for a volume that was attached before Cinder had attachment IDs.
    fn from_records(used: &Value, listed: &[Value], instance: &str) -> Option<VolumeAttachments> {
        let volume = text(used, "volumeId")?;
        // Other instances may share the volume.
        let is_own = |record: &&Value| {
            text(record, "volume_id") == Some(volume) && text(record, "instance") == Some(instance)
        };
        let entry = |record: &Value| {
            let id = text(record, "id")?;
            Some((id.to_owned(), text(record, "status")?.to_owned()))
        };
        Some(VolumeAttachments {
            volume: volume.to_owned(),
            used: text(used, "attachment_id")?.to_owned(),
            statuses: listed.iter().filter(is_own).filter_map(entry).collect(),
        })
    }

    fn used_status(&self) -> Option<&str> {
        self.statuses.get(&self.used).map(String::as_str)
    }

    /// Describes the attachment that Nova uses. `volumes` are Cinder's records of the volumes, which are needed because
    /// the list of attachments does not name the host.
    fn to_attachment(&self, volumes: &[Value]) -> Attachment {
        let state = match self.used_status() {
            Some("attached") => AttachmentState::Attached {
                host: attachment_host(&self.used, volumes),
            },
            Some("attaching") => AttachmentState::Attaching,
            _ => AttachmentState::Disconnected,
        };
        Attachment {
            volume: self.volume.clone(),
            state,
            has_unused_siblings: self.statuses.keys().any(|id| *id != self.used),
        }
    }

    /// Returns the IDs of the attachments that can be deleted.
    ///
    /// The result is empty if Cinder lacks the attachment that Nova uses. In that case, either an evacuation has
    /// replaced that attachment meanwhile, or only the remaining attachments keep another instance from taking the
    /// volume.
    fn removable_ids(&self, is_running: bool) -> Vec<&str> {
        if self.used_status().is_none() {
            return Vec::new();
        }
        let mut removable = Vec::new();
        for (id, status) in &self.statuses {
            let is_unused = *id != self.used;
            // A running guest may be doing I/O through any connected attachment, even one that Nova does not list. An
            // attachment that is only `reserved` is not connected, so it is safe to delete.
            let is_safe_to_remove = !is_running || status == "reserved";
            if is_unused && is_safe_to_remove {
                removable.push(id.as_str());
            }
        }
        removable
    }
}

async fn read_volume(cinder: &Peer, volume: &str, deadline: Instant) -> Result<Value, PeerError> {
    let path = ["volumes", checked_uuid(volume)?];
    cinder.read(&Call::get(&path, &[]), deadline).await
}

async fn delete_attachment(cinder: &Peer, id: &str, deadline: Instant) -> Result<(), PeerError> {
    let path = ["attachments", checked_uuid(id)?];
    let target = Call::get(&path, &[]).at(ATTACHMENTS_MICROVERSION);
    delete(cinder, target, deadline).await?;
    Ok(())
}

async fn complete_attachment(cinder: &Peer, id: &str, deadline: Instant) -> Result<(), PeerError> {
    let path = ["attachments", checked_uuid(id)?, "action"];
    let body = json!({"os-complete": null});
    let call = Call::with_body(Method::POST, &path, &body).at(ATTACHMENTS_MICROVERSION);
    cinder.change(&call, deadline).await?;
    Ok(())
}

fn volume_status(shown: &Value) -> Result<String, RecordError> {
    let status = shown.pointer("/volume/status").and_then(Value::as_str);
    let missing = || RecordError::Malformed("volume", "it has no status".to_owned());
    status
        .map(ha_openstack::error::one_line)
        .ok_or_else(missing)
}

/// Finds the host of an attachment in Cinder's records of the volumes.
fn attachment_host(attachment: &str, volumes: &[Value]) -> Option<String> {
    let record = volumes
        .iter()
        .filter_map(|shown| shown.pointer("/volume/attachments")?.as_array())
        .flatten()
        .find(|record| text(record, "attachment_id") == Some(attachment))?;
    let host = text(record, "host_name")?;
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
        assert_eq!(volume.removable_ids(false), ["source"]);
    }

    #[test]
    fn only_reservations_are_removed_under_a_running_guest() {
        let volume = attachments(&[
            ("web", "connected", "attached"),
            ("web", "spare", "reserved"),
            ("web", "used", "attached"),
        ]);
        assert_eq!(volume.removable_ids(true), ["spare"]);
    }

    #[test]
    fn nothing_is_removed_once_the_attachment_in_use_has_been_replaced() {
        let volume = attachments(&[("web", "evacuated", "attached")]);
        assert_eq!(volume.removable_ids(false), [""; 0]);
        assert_eq!(
            volume.to_attachment(&[]).state,
            AttachmentState::Disconnected
        );
    }

    #[test]
    fn the_host_is_that_of_the_attachment_in_use() {
        let volume = attachments(&[("web", "source", "attached"), ("web", "used", "attached")]);
        let shown = json!({"volume": {"attachments": [
            {"attachment_id": "source", "host_name": "n1"},
            {"attachment_id": "used", "host_name": "n2"},
        ]}});
        let summary = volume.to_attachment(&[shown]);
        let host = Some("n2".to_owned());
        assert_eq!(summary.state, AttachmentState::Attached { host });
        assert!(summary.has_unused_siblings);
    }
}

//! Reads and repairs an instance's volume attachments in Cinder.

use std::collections::BTreeMap;
use std::time::Instant;

use futures_util::future::try_join_all;
use ha_decider_core::{Attachment, AttachmentState, ConnectionQuery, Failure};
use ha_openstack::Error;
use ha_openstack::client::Call;
use reqwest::Method;
use serde_json::{Value, json};

use super::compute::{Nova, checked};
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
    /// The ID of the one that Nova uses. Cinder may no longer have it.
    used: String,
    /// The status of each that Cinder has, by ID.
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
        let reads = query.volumes.iter().map(|id| show(cinder, id, deadline));
        let listing = self.attachments(cinder, &query.instance, deadline);
        let (shown, listed) = tokio::try_join!(try_join_all(reads), listing)?;
        let mut statuses = Statuses::new();
        for (id, volume) in query.volumes.iter().zip(&shown) {
            statuses.insert(id.clone(), status(volume)?);
        }
        let attachments = listed.iter().map(|volume| volume.summary(&shown));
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
            let path = ["os-volumes", checked(id)?];
            let call = Call::get(&path, &[]).at(PROXY_MICROVERSION);
            let volume = self.client.call(&call, deadline).await;
            statuses.insert(id.clone(), status(&volume.map_err(request_failure)?)?);
        }
        Ok(statuses)
    }

    /// Deletes the attachments that Nova does not use, and completes those that it does.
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
        let volumes = self.attachments(cinder, instance, deadline).await?;
        // A move that the owner has just begun has reservations of its own.
        if is_running {
            let server = self.server(instance, deadline).await?;
            if server.is_none_or(|server| server.task_state.is_some()) {
                return Ok(());
            }
        }
        for volume in volumes {
            for id in volume.removable(is_running) {
                let path = ["attachments", checked(id)?];
                let call = Call::get(&path, &[]).at(ATTACHMENTS_MICROVERSION);
                delete(cinder, call, deadline).await?;
            }
            // Cinder reserves no attachment for the next evacuation while the volume is `attaching`.
            if !is_running && volume.used_status() == Some("attaching") {
                let path = ["attachments", checked(&volume.used)?, "action"];
                let body = json!({"os-complete": null});
                let call = Call::with_body(Method::POST, &path, &body).at(ATTACHMENTS_MICROVERSION);
                cinder.change(&call, deadline).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn used_attachments(
        &self,
        instance: &str,
        deadline: Instant,
    ) -> Result<Value, Error> {
        let path = ["servers", instance, "os-volume_attachments"];
        let call = Call::get(&path, &[]).at(ATTACHMENT_ID_MICROVERSION);
        self.client.call(&call, deadline).await
    }

    /// Cinder is read first. An attachment that Nova creates meanwhile is then not listed, and so not taken for unused.
    /// A volume's own record would show only the complete attachments.
    async fn attachments(
        &self,
        cinder: &Peer,
        instance: &str,
        deadline: Instant,
    ) -> Result<Vec<VolumeAttachments>, PeerError> {
        let query = [("all_tenants", "1"), ("instance_id", checked(instance)?)];
        let call = Call::get(&["attachments"], &query).at(ATTACHMENTS_MICROVERSION);
        let listed = cinder.read(&call, deadline).await?;
        let used = self.used_attachments(instance, deadline).await?;
        let listed = items(&listed, "attachments")?;
        let used = items(&used, "volumeAttachments")?.iter();
        Ok(used
            .filter_map(|used| VolumeAttachments::of(used, listed, instance))
            .collect())
    }
}

impl VolumeAttachments {
    /// Returns None for a volume that was attached before Cinder had attachment IDs.
    fn of(used: &Value, listed: &[Value], instance: &str) -> Option<VolumeAttachments> {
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

    /// `volumes` are Cinder's records, which alone name the host.
    fn summary(&self, volumes: &[Value]) -> Attachment {
        let state = match self.used_status() {
            Some("attached") => AttachmentState::Attached {
                host: host_of(&self.used, volumes),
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

    /// The IDs of the attachments that can be deleted. None can if Cinder lacks the one that Nova named: either an
    /// evacuation has replaced it since, or the others are all that keeps the volume from another instance.
    fn removable(&self, is_running: bool) -> Vec<&str> {
        if self.used_status().is_none() {
            return Vec::new();
        }
        let mut removable = Vec::new();
        for (id, status) in &self.statuses {
            let is_unused = *id != self.used;
            // Under a running guest, only a reservation is certain not to carry its I/O.
            let is_safe_to_remove = !is_running || status == "reserved";
            if is_unused && is_safe_to_remove {
                removable.push(id.as_str());
            }
        }
        removable
    }
}

async fn show(cinder: &Peer, volume: &str, deadline: Instant) -> Result<Value, PeerError> {
    let path = ["volumes", checked(volume)?];
    cinder.read(&Call::get(&path, &[]), deadline).await
}

fn status(shown: &Value) -> Result<String, RecordError> {
    let status = shown.pointer("/volume/status").and_then(Value::as_str);
    let missing = || RecordError::Malformed("volume", "it has no status".to_owned());
    status
        .map(ha_openstack::error::one_line)
        .ok_or_else(missing)
}

fn host_of(attachment: &str, volumes: &[Value]) -> Option<String> {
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
        VolumeAttachments::of(&used, &listed, "web").unwrap()
    }

    #[test]
    fn attachments_that_are_in_use_are_kept() {
        let volume = attachments(&[
            ("web", "source", "attached"),
            ("web", "used", "attached"),
            ("db", "shared", "attached"),
        ]);
        assert_eq!(volume.removable(false), ["source"]);
    }

    #[test]
    fn only_reservations_are_removed_under_a_running_guest() {
        let volume = attachments(&[
            ("web", "connected", "attached"),
            ("web", "spare", "reserved"),
            ("web", "used", "attached"),
        ]);
        assert_eq!(volume.removable(true), ["spare"]);
    }

    #[test]
    fn nothing_is_removed_once_the_attachment_in_use_has_been_replaced() {
        let volume = attachments(&[("web", "evacuated", "attached")]);
        assert_eq!(volume.removable(false), [""; 0]);
        assert_eq!(volume.summary(&[]).state, AttachmentState::Disconnected);
    }

    #[test]
    fn the_host_is_that_of_the_attachment_in_use() {
        let volume = attachments(&[("web", "source", "attached"), ("web", "used", "attached")]);
        let shown = json!({"volume": {"attachments": [
            {"attachment_id": "source", "host_name": "n1"},
            {"attachment_id": "used", "host_name": "n2"},
        ]}});
        let summary = volume.summary(&[shown]);
        let host = Some("n2".to_owned());
        assert_eq!(summary.state, AttachmentState::Attached { host });
        assert!(summary.has_unused_siblings);
    }
}

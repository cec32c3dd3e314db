//! Converts between the types of the released API and the newer internal types.
//!
//! Adding a variant to a released type would break the API, so its existing fields encode the newer variants:
//!
//! | Internal type | Released type | Encoding of the newer variants |
//! |-|-|-|
//! | `Authentication` | `Proof` | `Legacy` is a `HostKey` with a reserved key number. |
//! | `NovaChange` | `NovaNotification` | `event` is the closest older event, and `reason` holds a marker. |
//!
//! For example, an unshelve is stored as the event `Migrated` with the marker `instance.unshelve.end`.
//!
//! Pure: no I/O and no clock.

use super::nova::{NovaChange, NovaChangeKind};
use super::reading::{Authentication, Proof};
pub use super::state::ReadingStatus as Verdict;
use super::{UtcTime, closed_list};

/// The key number that stands for a release 0.1 agent in [`Proof::HostKey`]. No real key is issued with this number.
const LEGACY_KEY: u32 = 0;

impl From<Proof> for Authentication {
    fn from(proof: Proof) -> Self {
        match proof {
            Proof::SharedSecret => Authentication::SharedSecret,
            Proof::HostKey(LEGACY_KEY) => Authentication::Legacy,
            Proof::HostKey(number) => Authentication::HostKey(number),
        }
    }
}

impl From<Authentication> for Proof {
    fn from(authentication: Authentication) -> Self {
        match authentication {
            Authentication::SharedSecret => Proof::SharedSecret,
            Authentication::Legacy => Proof::HostKey(LEGACY_KEY),
            Authentication::HostKey(number) => Proof::HostKey(number),
        }
    }
}

closed_list! {
    /// A Nova event, named after its versioned notification. Service events are named after the service's new state.
    pub NovaEvent {
        /// An instance was created on a host.
        Created = "instance.create.end";
        /// An instance was live-migrated to another host.
        LiveMigrated = "instance.live_migration_post_dest.start";
        /// An instance was cold-migrated or resized to another host.
        Migrated = "instance.resize.end";
        /// An instance was evacuated: rebuilt on another host because its original host was down.
        Evacuated = "instance.rebuild.end";
        /// An instance was deleted.
        Deleted = "instance.delete.end";
        /// A host could not build a new instance.
        CreateFailed = "instance.create.error";
        /// The scheduler found no host for a new instance.
        CreateRefused = "compute_task.build_instances.error";
        /// A live migration was rolled back, so the instance stays on its host.
        LiveMigrationFailed = "instance.live_migration_rollback.end";
        /// The scheduler found no host for a migration.
        MigrateRefused = "compute_task.migrate_server.error";
        /// A host failed to rebuild an instance.
        RebuildFailed = "instance.rebuild.error";
        /// The scheduler found no host for an evacuation.
        RebuildRefused = "compute_task.rebuild_server.error";
        /// A compute service was disabled, so its host gets no new instances.
        Disabled = "service.disabled";
        /// A compute service was enabled again.
        Enabled = "service.enabled";
        /// A compute service was forced down.
        ForcedDown = "service.forced_down";
    }
}

/// A Nova notification as `ha_notification` stores it. It is unsigned and has no observer, so it never updates
/// current state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NovaNotification {
    /// The notification's message ID.
    pub message_id: String,
    /// The time of sending, by Nova's clock.
    pub sent_at: UtcTime,
    /// The type of event.
    pub event: NovaEvent,
    /// The affected host, or the source host of a move.
    pub host: Option<String>,
    /// The destination host of a move.
    pub destination: Option<String>,
    /// The instance's UUID.
    pub instance_id: Option<String>,
    /// The instance's display name.
    pub display_name: Option<String>,
    /// The reason for which a host was disabled. If `event` only approximates Nova's event, this field holds the exact
    /// event type instead.
    pub reason: Option<String>,
}

/// Returns the `event` under which a kind of change is stored. Some kinds share an `event` with another kind. For
/// those, also returns the marker that is stored in `reason` to tell them apart.
fn event_and_marker(kind: NovaChangeKind) -> (NovaEvent, Option<&'static str>) {
    use NovaChangeKind as Kind;
    let name_as_marker = Some(kind.as_str());
    match kind {
        Kind::Created => (NovaEvent::Created, None),
        Kind::LiveMigrated => (NovaEvent::LiveMigrated, None),
        Kind::Migrated => (NovaEvent::Migrated, None),
        Kind::Evacuated => (NovaEvent::Evacuated, None),
        Kind::Deleted => (NovaEvent::Deleted, None),
        Kind::CreateFailed => (NovaEvent::CreateFailed, None),
        Kind::CreateRefused => (NovaEvent::CreateRefused, None),
        Kind::LiveMigrationFailed => (NovaEvent::LiveMigrationFailed, None),
        Kind::MigrateRefused => (NovaEvent::MigrateRefused, None),
        Kind::RebuildFailed => (NovaEvent::RebuildFailed, None),
        Kind::RebuildRefused => (NovaEvent::RebuildRefused, None),
        Kind::Disabled => (NovaEvent::Disabled, None),
        Kind::Enabled => (NovaEvent::Enabled, None),
        Kind::ForcedDown => (NovaEvent::ForcedDown, None),
        Kind::ResizeConfirmed | Kind::ResizeReverted | Kind::Offloaded | Kind::Unshelved => {
            (NovaEvent::Migrated, name_as_marker)
        }
        Kind::ResizeFailed => (NovaEvent::MigrateRefused, name_as_marker),
        Kind::LiveMigrationAborted => (NovaEvent::LiveMigrationFailed, name_as_marker),
        Kind::ServiceDeleted => (NovaEvent::Disabled, name_as_marker),
        // This kind has the same name as `ForcedDown`, so its marker is the name of its other half.
        Kind::ForcedDownAndDisabled => (NovaEvent::ForcedDown, Some(Kind::Disabled.as_str())),
    }
}

/// The inverse of [`event_and_marker`].
fn kind_stored_as(event: NovaEvent, marker: Option<&str>) -> Option<NovaChangeKind> {
    NovaChangeKind::ALL
        .into_iter()
        .find(|kind| event_and_marker(*kind) == (event, marker))
}

impl From<NovaChange> for NovaNotification {
    fn from(change: NovaChange) -> Self {
        let (event, marker) = event_and_marker(change.event);
        let reason = match marker {
            Some(marker) => Some(marker.to_owned()),
            None => change.reason,
        };
        NovaNotification {
            message_id: change.message_id,
            sent_at: change.sent_at,
            event,
            host: change.host,
            destination: change.destination,
            instance_id: change.instance_id,
            display_name: change.display_name,
            reason,
        }
    }
}

impl NovaNotification {
    /// Converts the stored notification back to a [`NovaChange`]. Every [`NovaEvent`] has a matching kind, so this
    /// always succeeds.
    #[doc(hidden)]
    pub fn into_change(self) -> Option<NovaChange> {
        // `reason` holds either the marker of a kind (see `event_and_marker`) or a real reason.
        let marked_kind = self
            .reason
            .as_deref()
            .and_then(|reason| kind_stored_as(self.event, Some(reason)));
        let (kind, reason) = match marked_kind {
            Some(kind) => (kind, None),
            None => (kind_stored_as(self.event, None)?, self.reason),
        };
        Some(NovaChange {
            message_id: self.message_id,
            sent_at: self.sent_at,
            event: kind,
            host: self.host,
            destination: self.destination,
            instance_id: self.instance_id,
            display_name: self.display_name,
            reason,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(event: NovaChangeKind, reason: Option<&str>) -> NovaChange {
        NovaChange {
            message_id: "1".to_owned(),
            sent_at: UtcTime::from_unix_micros(1),
            event,
            host: Some("a".to_owned()),
            destination: Some("b".to_owned()),
            instance_id: Some("c".to_owned()),
            display_name: Some("d".to_owned()),
            reason: reason.map(str::to_owned),
        }
    }

    #[test]
    fn every_nova_change_round_trips_through_its_stored_form() {
        let mut changes = NovaChangeKind::ALL.map(|kind| change(kind, None)).to_vec();
        changes.push(change(NovaChangeKind::Disabled, Some("new disks")));
        for change in changes {
            assert_eq!(
                NovaNotification::from(change.clone()).into_change(),
                Some(change)
            );
        }
    }

    #[test]
    fn newer_nova_event_kinds_are_stored_in_the_release_0_3_format() {
        use NovaChangeKind as Kind;
        for (kind, event, reason) in [
            (
                Kind::Unshelved,
                NovaEvent::Migrated,
                "instance.unshelve.end",
            ),
            (Kind::ServiceDeleted, NovaEvent::Disabled, "service.delete"),
            (
                Kind::ForcedDownAndDisabled,
                NovaEvent::ForcedDown,
                "service.disabled",
            ),
        ] {
            let stored = NovaNotification::from(change(kind, None));
            assert_eq!(
                (stored.event, stored.reason.as_deref()),
                (event, Some(reason))
            );
        }
    }

    #[test]
    fn only_key_number_zero_denotes_a_legacy_agent() {
        assert_eq!(Proof::from(Authentication::Legacy), Proof::HostKey(0));
        assert_eq!(
            Authentication::from(Proof::HostKey(0)),
            Authentication::Legacy
        );
        assert_eq!(
            Authentication::from(Proof::HostKey(1)),
            Authentication::HostKey(1)
        );
    }
}

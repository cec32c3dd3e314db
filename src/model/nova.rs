//! Defines the Nova notifications about hosts and instances that the collector stores.
//!
//! Pure: no I/O and no clock.

use super::{UtcTime, closed_list};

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
        /// A resize or cold migration was confirmed.
        ResizeConfirmed = "instance.resize_confirm.end";
        /// A resize or cold migration was reverted, and the instance is back on its source host.
        ResizeReverted = "instance.resize_revert.end";
        /// A host failed to prepare a resize or cold migration.
        ResizeFailed = "instance.resize.error";
        /// A live migration was aborted.
        LiveMigrationAborted = "instance.live_migration_abort.end";
        /// A shelved instance was removed from its host.
        Offloaded = "instance.shelve_offload.end";
        /// A shelved instance was started again.
        Unshelved = "instance.unshelve.end";
        /// A compute service was deleted.
        ServiceDeleted = "service.delete";
        /// A compute service is forced down, and also disabled without a reason. With a reason, the kind is
        /// `ForcedDown`, because the reason already shows that the service is disabled.
        ForcedDownAndDisabled = "service.forced_down_disabled";
    }
}

/// The maximum number of notifications read at once: enough for the evacuation of a hundred full hosts. Beyond it, the
/// newest are returned.
pub const NOTIFICATIONS_MAX: i64 = 10_000;

/// A Nova notification. It is unsigned and has no reporter, so it never updates current state.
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
    /// Why a host was disabled.
    pub reason: Option<String>,
}

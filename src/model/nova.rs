//! Defines the Nova notifications about hosts and instances that the collector stores.
//!
//! Pure: no I/O and no clock.

use super::{UtcTime, closed_list};

closed_list! {
    /// What may have happened, by Nova's names of versioned notifications. Those of a service say what it became.
    pub NovaEvent {
        /// An instance began its life on a host.
        Created = "instance.create.end";
        /// An instance went to another host and ran on.
        LiveMigrated = "instance.live_migration_post_dest.start";
        /// An instance was stopped, and went to another host.
        Migrated = "instance.resize.end";
        /// An instance was built anew on another host, because its own was down.
        Evacuated = "instance.rebuild.end";
        /// Somebody deleted an instance.
        Deleted = "instance.delete.end";
        /// A host could not build a new instance.
        CreateFailed = "instance.create.error";
        /// No host took a new instance.
        CreateRefused = "compute_task.build_instances.error";
        /// An instance stays where it was.
        LiveMigrationFailed = "instance.live_migration_rollback.end";
        /// No host took an instance that was to migrate.
        MigrateRefused = "compute_task.migrate_server.error";
        /// A host could not build an instance anew.
        RebuildFailed = "instance.rebuild.error";
        /// No host took an instance that was to be evacuated.
        RebuildRefused = "compute_task.rebuild_server.error";
        /// A host gets no new instances.
        Disabled = "service.disabled";
        /// A host gets new instances again.
        Enabled = "service.enabled";
        /// Somebody said that a host is down.
        ForcedDown = "service.forced_down";
    }
}

closed_list! {
    /// Events that the released [`NovaEvent`] has no variant for. Each is stored as the nearest variant, with its
    /// own name as the reason.
    pub(crate) NovaDetail {
        /// A resize or cold migration was confirmed.
        ResizeConfirmed = "instance.resize_confirm.end";
        /// It was reverted, and the instance is back on its host.
        ResizeReverted = "instance.resize_revert.end";
        /// A host could not prepare it.
        ResizeFailed = "instance.resize.error";
        /// A live migration was aborted.
        LiveMigrationAborted = "instance.live_migration_abort.end";
        /// A shelved instance was removed from its host.
        Offloaded = "instance.shelve_offload.end";
        /// A shelved instance was started again.
        Unshelved = "instance.unshelve.end";
        /// A compute service was deleted.
        ServiceDeleted = "service.delete";
        /// A compute service that is forced down is also disabled, without a reason.
        AlsoDisabled = "service.disabled";
    }
}

impl NovaDetail {
    /// The variant that is stored.
    pub(crate) fn event(self) -> NovaEvent {
        match self {
            NovaDetail::ResizeConfirmed
            | NovaDetail::ResizeReverted
            | NovaDetail::Offloaded
            | NovaDetail::Unshelved => NovaEvent::Migrated,
            NovaDetail::ResizeFailed => NovaEvent::MigrateRefused,
            NovaDetail::LiveMigrationAborted => NovaEvent::LiveMigrationFailed,
            NovaDetail::ServiceDeleted => NovaEvent::Disabled,
            NovaDetail::AlsoDisabled => NovaEvent::ForcedDown,
        }
    }
}

/// A notification. It is nobody's reading and unsigned, so it moves no state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NovaNotification {
    /// Its id.
    pub message_id: String,
    /// When it was sent, by Nova's clock.
    pub sent_at: UtcTime,
    /// What happened.
    pub event: NovaEvent,
    /// The host, or the one that an instance left.
    pub host: Option<String>,
    /// The host that an instance went to.
    pub destination: Option<String>,
    /// The instance's UUID.
    pub instance_id: Option<String>,
    /// The name that its user gave it.
    pub display_name: Option<String>,
    /// Why a host was disabled, or Nova's event type if `event` is only the nearest match.
    pub reason: Option<String>,
}

impl NovaNotification {
    /// The exact event, if `event` is only the nearest match.
    pub(crate) fn detail(&self) -> Option<NovaDetail> {
        let reason = self.reason.as_deref()?;
        let mut details = NovaDetail::ALL.into_iter();
        details.find(|detail| detail.as_str() == reason && detail.event() == self.event)
    }
}

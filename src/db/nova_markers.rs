//! Encodes the kind of a Nova notification in the columns `event` and `reason`.

use ha_model::NovaEvent;

/// Returns the `event` under which a kind of change is stored. Some kinds share an `event` with another kind. For
/// those, also returns the marker that is stored in `reason` to tell them apart.
pub(crate) fn event_and_marker(kind: NovaEvent) -> (NovaEvent, Option<&'static str>) {
    use NovaEvent as Kind;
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
pub(crate) fn kind_stored_as(event: NovaEvent, marker: Option<&str>) -> Option<NovaEvent> {
    NovaEvent::ALL
        .into_iter()
        .find(|kind| event_and_marker(*kind) == (event, marker))
}

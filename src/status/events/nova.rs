//! Converts Nova notifications into events.
//!
//! A notification reports either an operation on an instance, such as a migration, or an update of a compute service,
//! such as its being disabled. Simultaneous operations on several instances are merged into one event, as are the two
//! copies, versioned and unversioned, in which Nova may send a notification. An update becomes an event only if it
//! differs from the service's previous one.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, HashMap};

use ha_model::Name;
use ha_model::{NovaEvent as Kind, NovaNotification};
use ha_support::text::printable;

use super::event::{Event, EventKind, MERGE_WINDOW_SECONDS};
use crate::text::i18n::{Language, NAMED_MAX, tr};

/// A live migration that fails within this many seconds of an operator's abort has failed because of the abort.
const ABORT_SECONDS: f64 = 60.0;

/// Converts notifications into events, optionally only for one host.
pub(crate) fn events(
    language: Language,
    notifications: &[NovaNotification],
    host: Option<&str>,
) -> Vec<Event> {
    // Index all notifications, because a failure on one host can be explained by a notification about another.
    let by_instance = index_by_instance(notifications);

    let mut service_updates = Vec::new();
    let mut operations = Vec::new();
    for change in notifications {
        if host.is_some_and(|host| !involves_host(change, host)) {
            continue;
        }
        if is_service_update(change) {
            service_updates.push(change);
        } else if !is_explained_failure(change, &by_instance) {
            operations.push(change);
        }
    }

    operations.sort_by_key(|change| (merge_key(change), change.sent_at));
    let mut events: Vec<Event> = operations
        .chunk_by(|earlier, later| can_merge(earlier, later))
        .filter_map(|group| operation_event(language, group))
        .collect();
    service_updates.sort_by_key(|change| change.sent_at);
    events.extend(service_events(language, &service_updates));
    events
}

/// The notifications about each instance, by its ID.
type ByInstance<'a> = HashMap<&'a str, Vec<&'a NovaNotification>>;

fn index_by_instance(notifications: &[NovaNotification]) -> ByInstance<'_> {
    let mut by_instance: ByInstance<'_> = HashMap::new();
    for change in notifications {
        if let Some(id) = &change.instance_id {
            by_instance.entry(id).or_default().push(change);
        }
    }
    by_instance
}

fn involves_host(change: &NovaNotification, host: &str) -> bool {
    change.host.as_deref() == Some(host) || change.destination.as_deref() == Some(host)
}

/// Whether a failure is explained by another notification about the instance: Nova rescheduled the build, or an
/// operator aborted the migration.
fn is_explained_failure(change: &NovaNotification, by_instance: &ByInstance<'_>) -> bool {
    let Some(others) = change
        .instance_id
        .as_deref()
        .and_then(|id| by_instance.get(id))
    else {
        return false;
    };
    match change.event {
        Kind::CreateFailed => others.iter().any(|other| other.event == Kind::Created),
        Kind::LiveMigrationFailed => others.iter().any(|other| {
            other.event == Kind::LiveMigrationAborted
                && other.sent_at.seconds_since(change.sent_at).abs() < ABORT_SECONDS
        }),
        _ => false,
    }
}

fn is_service_update(change: &NovaNotification) -> bool {
    matches!(
        change.event,
        Kind::Disabled
            | Kind::Enabled
            | Kind::ForcedDown
            | Kind::ForcedDownAndDisabled
            | Kind::ServiceDeleted
    )
}

/// The state of a compute service. Each Nova update carries the full state and does not indicate what changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ServiceState<'a> {
    is_forced_down: bool,
    is_disabled: bool,
    reason: Option<&'a str>,
}

impl<'a> ServiceState<'a> {
    const IN_SERVICE: Self = ServiceState {
        is_forced_down: false,
        is_disabled: false,
        reason: None,
    };

    fn from_update(update: &'a NovaNotification) -> Self {
        // A service that is forced down can also be disabled. If it has a reason for that, only the reason shows it.
        ServiceState {
            is_forced_down: matches!(update.event, Kind::ForcedDown | Kind::ForcedDownAndDisabled),
            is_disabled: matches!(update.event, Kind::Disabled | Kind::ForcedDownAndDisabled)
                || update.reason.is_some(),
            reason: update.reason.as_deref(),
        }
    }

    /// The message keys for the differences from an earlier state.
    fn change_keys(self, before: Self) -> Vec<&'static str> {
        let mut keys = Vec::new();
        if self.is_forced_down != before.is_forced_down {
            keys.push(if self.is_forced_down {
                "nova-forced-down"
            } else {
                "nova-forced-down-cleared"
            });
        }
        keys.extend(self.enabled_or_disabled_key(before));
        keys
    }

    /// The message key if the service was enabled or disabled, or stays disabled for a new reason.
    fn enabled_or_disabled_key(self, before: Self) -> Option<&'static str> {
        let has_new_reason = self.reason.is_some() && self.reason != before.reason;
        if self.is_disabled && !before.is_disabled {
            match self.reason {
                Some(_) => Some("nova-disabled-because"),
                None => Some("nova-disabled"),
            }
        } else if self.is_disabled && has_new_reason {
            Some("nova-still-disabled")
        } else if !self.is_disabled && before.is_disabled {
            Some("nova-enabled")
        } else {
            None
        }
    }
}

/// Returns one event for each update that changed a service. `updates` must be in chronological order.
fn service_events(language: Language, updates: &[&NovaNotification]) -> Vec<Event> {
    let mut state_by_host = HashMap::new();
    let mut events = Vec::new();
    for update in updates {
        let state = ServiceState::from_update(update);
        let keys = if update.event == Kind::ServiceDeleted {
            state_by_host.remove(&update.host);
            vec!["nova-service-deleted"]
        } else {
            let previous_state = state_by_host.insert(&update.host, state);
            match previous_state {
                Some(before) => state.change_keys(before),
                // This is the host's first update, so it is unknown whether the service had been disabled or down.
                None if state == ServiceState::IN_SERVICE => vec!["nova-in-service"],
                None => state.change_keys(ServiceState::IN_SERVICE),
            }
        };
        let host = host_name(language, update.host.as_deref());
        let reason = printable(state.reason.unwrap_or_default());
        let sentences: Vec<String> = keys
            .iter()
            .map(|key| tr!(language, key, host = host.clone(), reason = reason.clone()))
            .collect();
        if !sentences.is_empty() {
            events.push(notification_event(update, sentences.join("; ")));
        }
    }
    events
}

fn host_name(language: Language, host: Option<&str>) -> String {
    host.map_or_else(|| language.text("nova-unknown-host"), printable)
}

/// What must be equal for two operations to be merged into one event.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct MergeKey<'a> {
    kind: Kind,
    host: Option<&'a str>,
    destination: Option<&'a str>,
    reason: Option<&'a str>,
}

fn merge_key(change: &NovaNotification) -> MergeKey<'_> {
    MergeKey {
        kind: change.event,
        host: change.host.as_deref(),
        destination: change.destination.as_deref(),
        reason: change.reason.as_deref(),
    }
}

/// Whether two notifications report the same operation at about the same time.
fn can_merge(earlier: &NovaNotification, later: &NovaNotification) -> bool {
    let apart_seconds = later.sent_at.seconds_since(earlier.sent_at);
    merge_key(earlier) == merge_key(later) && apart_seconds < MERGE_WINDOW_SECONDS
}

/// Describes the same operation on one or more instances.
fn operation_event(language: Language, group: &[&NovaNotification]) -> Option<Event> {
    let first = group.first()?;
    // Keying by ID merges the versioned and unversioned copies of a notification.
    let mut names: BTreeMap<&str, String> = BTreeMap::new();
    for change in group {
        if let Some(id) = change.instance_id.as_deref() {
            // An instance without a name is shown by its ID.
            let name = change.display_name.as_deref().unwrap_or(id);
            names.insert(id, Name(&printable(name)).to_string());
        }
    }
    // A notification without an instance ID is still about one instance.
    let count = names.len().max(1);
    let name_list = language.short_list(names.into_values(), NAMED_MAX);
    let key = operation_key(first)?;
    let words = tr!(
        language,
        key,
        instances = tr!(language, "nova-instances", count = count, names = name_list),
        count = count,
        host = host_name(language, first.host.as_deref()),
        destination = host_name(language, first.destination.as_deref())
    );
    Some(notification_event(first, words))
}

/// Returns the message key that describes an operation, or `None` for the update of a service.
fn operation_key(change: &NovaNotification) -> Option<&'static str> {
    let key = match change.event {
        Kind::ResizeConfirmed => "nova-resize-confirmed",
        Kind::ResizeReverted => "nova-resize-reverted",
        Kind::ResizeFailed => "nova-resize-failed",
        Kind::LiveMigrationAborted => "nova-migrate-aborted",
        Kind::Offloaded => "nova-offloaded",
        Kind::Unshelved => "nova-unshelved",
        Kind::Created => "nova-created",
        Kind::LiveMigrated => "nova-live-migrated",
        Kind::Migrated => "nova-migrated",
        Kind::Evacuated => "nova-evacuated",
        Kind::Deleted if change.host.is_none() => "nova-deleted-without-host",
        Kind::Deleted => "nova-deleted",
        Kind::CreateFailed if change.host.is_some() => "nova-build-failed",
        Kind::CreateFailed | Kind::CreateRefused => "nova-create-failed",
        Kind::LiveMigrationFailed | Kind::MigrateRefused => "nova-migrate-failed",
        Kind::RebuildFailed | Kind::RebuildRefused => "nova-rebuild-failed",
        Kind::Disabled
        | Kind::Enabled
        | Kind::ForcedDown
        | Kind::ForcedDownAndDisabled
        | Kind::ServiceDeleted => return None,
    };
    Some(key)
}

fn notification_event(first: &NovaNotification, words: String) -> Event {
    let hosts = first.host.iter().chain(&first.destination);
    Event {
        at: first.sent_at,
        until: None,
        kind: EventKind::Notification,
        hosts: hosts.map(|host| printable(host)).collect(),
        subject: Some(first.event.as_str().to_owned()),
        words,
        affected_instances: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use ha_model::UtcTime;

    use super::*;

    #[test]
    fn simultaneous_operations_are_merged_and_names_sanitised() {
        let evacuated = |seconds: i64, instance: &str, name: &str, to: &str| NovaNotification {
            message_id: String::new(),
            sent_at: UtcTime::from_unix_micros(seconds * 1_000_000),
            event: Kind::Evacuated,
            host: Some("a".to_owned()),
            destination: Some(to.to_owned()),
            instance_id: Some(instance.to_owned()),
            display_name: Some(name.to_owned()),
            reason: None,
        };
        let received = [
            evacuated(9, "2", "web\u{1b}[2J", "b"),
            evacuated(3, "1", "db", "b"),
            // The same notification in the other format (versioned or unversioned).
            evacuated(3, "1", "db", "b"),
            evacuated(60, "3", "late", "b"),
            evacuated(3, "4", "other", "c"),
        ];
        let words = |host| -> Vec<String> {
            let events = events(Language::English, &received, host).into_iter();
            events.map(|event| event.words).collect()
        };
        assert_eq!(
            words(None),
            [
                "instances db, \"web\u{fffd}[2J\" were evacuated from a to b",
                "instance late was evacuated from a to b",
                "instance other was evacuated from a to c",
            ]
        );
        assert_eq!(words(Some("c")).len(), 1);
        assert_eq!(words(Some("d")), [""; 0]);
        for event in Kind::ALL {
            let notification = [NovaNotification {
                event,
                ..received[1].clone()
            }];
            for language in Language::ALL {
                let text = events(language, &notification, None).remove(0).words;
                assert_eq!(text.is_ascii(), language == Language::English, "{text}");
            }
        }
    }
}

//! Converts Nova notifications into events.
//!
//! Simultaneous operations on several instances are merged, as are versioned and legacy copies of a notification.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use super::event::{Event, EventKind, NAMED_MAX, TOGETHER_SECONDS};
use super::i18n::{Language, tr};
use super::text::printable;
use crate::model::{NovaEvent, NovaNotification};

/// The events behind notifications; those of one host if one is named.
pub(super) fn events(
    language: Language,
    notifications: &[NovaNotification],
    host: Option<&str>,
) -> Vec<Event> {
    let about = |one: &&NovaNotification| {
        let hosts = [&one.host, &one.destination];
        host.is_none() || hosts.iter().any(|name| name.as_deref() == host)
    };
    let mut alike: Vec<&NovaNotification> = notifications.iter().filter(about).collect();
    alike.sort_by_key(|one| (what(one), one.sent_at));
    let together = alike.chunk_by(|a, b| {
        what(a) == what(b) && b.sent_at.seconds_since(a.sent_at) < TOGETHER_SECONDS
    });
    together
        .filter_map(|alike| event(language, alike))
        .collect()
}

/// What is the same of notifications that are one event.
fn what(one: &NovaNotification) -> (NovaEvent, [Option<&str>; 3]) {
    let texts = [&one.host, &one.destination, &one.reason];
    (one.event, texts.map(Option::as_deref))
}

fn event(language: Language, alike: &[&NovaNotification]) -> Option<Event> {
    let first = alike.first()?;
    // One without a name is known by its id.
    let names = alike.iter().filter_map(|one| {
        let id = one.instance_id.as_deref()?;
        Some((
            id,
            (printable(one.display_name.as_deref().unwrap_or(id)), 1),
        ))
    });
    let names: BTreeMap<&str, (String, usize)> = names.collect();
    let count = names.len().max(1);
    let names = language.some_of(names.into_values(), NAMED_MAX);
    let name = |host: &Option<String>| {
        host.as_deref()
            .map_or_else(|| language.text("nova-unknown-host"), printable)
    };
    let key = match first.event {
        NovaEvent::Created => "nova-created",
        NovaEvent::LiveMigrated => "nova-live-migrated",
        NovaEvent::Migrated => "nova-migrated",
        NovaEvent::Evacuated => "nova-evacuated",
        NovaEvent::Deleted => "nova-deleted",
        NovaEvent::CreateFailed | NovaEvent::CreateRefused => "nova-create-failed",
        NovaEvent::LiveMigrationFailed | NovaEvent::MigrateRefused => "nova-migrate-failed",
        NovaEvent::RebuildFailed | NovaEvent::RebuildRefused => "nova-rebuild-failed",
        NovaEvent::Disabled if first.reason.is_some() => "nova-disabled-because",
        NovaEvent::Disabled => "nova-disabled",
        NovaEvent::Enabled => "nova-enabled",
        NovaEvent::ForcedDown => "nova-forced-down",
    };
    let words = tr!(
        language,
        key,
        instances = tr!(language, "nova-instances", count = count, names = names),
        count = count,
        host = name(&first.host),
        destination = name(&first.destination),
        reason = printable(first.reason.as_deref().unwrap_or_default())
    );
    let hosts = [&first.host, &first.destination];
    Some(Event {
        at: first.sent_at,
        until: None,
        kind: EventKind::Notification,
        hosts: hosts
            .into_iter()
            .flatten()
            .map(|host| printable(host))
            .collect(),
        subject: Some(first.event.as_str().to_owned()),
        words,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::UtcTime;

    #[test]
    fn what_befell_several_instances_together_is_one_event_and_names_are_harmless() {
        let evacuated = |seconds: i64, instance: &str, name: &str, to: &str| NovaNotification {
            message_id: String::new(),
            sent_at: UtcTime::from_unix_micros(seconds * 1_000_000),
            event: NovaEvent::Evacuated,
            host: Some("a".to_owned()),
            destination: Some(to.to_owned()),
            instance_id: Some(instance.to_owned()),
            display_name: Some(name.to_owned()),
            reason: None,
        };
        let told = [
            evacuated(9, "2", "web\u{1b}[2J", "b"),
            evacuated(3, "1", "db", "b"),
            // In the other format.
            evacuated(3, "1", "db", "b"),
            evacuated(60, "3", "late", "b"),
            evacuated(3, "4", "other", "c"),
        ];
        let words = |host| -> Vec<String> {
            let events = events(Language::English, &told, host).into_iter();
            events.map(|event| event.words).collect()
        };
        assert_eq!(
            words(None),
            [
                "instances db, web\u{fffd}[2J were evacuated from a to b",
                "instance late was evacuated from a to b",
                "instance other was evacuated from a to c",
            ]
        );
        assert_eq!(words(Some("c")).len(), 1);
        assert_eq!(words(Some("d")), [""; 0]);
        for event in NovaEvent::ALL {
            let notification = [NovaNotification {
                event,
                ..told[1].clone()
            }];
            for language in Language::ALL {
                let text = events(language, &notification, None).remove(0).words;
                assert_eq!(text.is_ascii(), language == Language::English, "{text}");
            }
        }
    }
}

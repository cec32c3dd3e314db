//! Extracts instance lifecycle events and compute service changes from Nova's notifications.
//!
//! Nova sends notifications in two formats. Versioned ones provide both kinds of change, and the older, unversioned
//! ones only instance events.
//!
//! Pure: no I/O and no clock.

use ha_model::{NovaEvent as Kind, NovaNotification, UtcTime, Value};

use super::msgpack::Message;
use super::{Refusal, entry, envelope, json};

/// Maximum number of characters kept of a string. This is the width of the database column, and Nova's strings never
/// exceed it.
const TEXT_CHARS_MAX: usize = 255;

/// Parses the notification in an AMQP body. Returns `None` for irrelevant notifications, which are the majority.
pub fn read(body: &[u8]) -> Result<Option<NovaNotification>, Refusal> {
    let text = envelope::unwrap_notification(body)?;
    let entries = json::decode_message(&text)?;
    let payload = entry(&entries, "payload")
        .and_then(Value::as_map)
        .unwrap_or_default();
    // A versioned notification wraps its fields in an object.
    let fields = entry(payload, "nova_object.data")
        .and_then(Value::as_map)
        .unwrap_or(payload);
    Ok(parse_change(&entries, fields))
}

/// Extracts the change that a notification reports. Returns `None` if the notification is irrelevant or lacks a
/// required header.
fn parse_change(
    notification: &Message<'_>,
    payload: &[(String, Value)],
) -> Option<NovaNotification> {
    let header = |name| non_empty_text(entry(notification, name));
    let field = |name| non_empty_text(entry(payload, name));
    let event = event_kind(notification, payload)?;
    let publisher_id = header("publisher_id")?;
    let Hosts { host, destination } =
        Hosts::of(event, publisher_host(&publisher_id), field("host"));
    if destination.is_some() && destination == host {
        // The instance was rebuilt or resized on the same host.
        return None;
    }
    // Only a service's payload names a `binary`, such as `nova-compute`. Its `uuid` is not an instance ID.
    let is_service = field("binary").is_some();
    let instance_id = if is_service {
        None
    } else {
        // The field's name depends on the format and the event.
        ["instance_id", "instance_uuid", "uuid"]
            .into_iter()
            .find_map(field)
    };
    let reason = if is_true(payload, "disabled") {
        field("disabled_reason")
    } else {
        None
    };
    Some(NovaNotification {
        message_id: header("message_id")?,
        sent_at: UtcTime::parse(&header("timestamp")?).ok()?,
        event,
        host,
        destination,
        instance_id,
        display_name: field("display_name"),
        reason,
    })
}

/// Extracts the host from a publisher ID, which is `nova-compute:HOST`, or `compute.HOST` in the unversioned format.
fn publisher_host(publisher_id: &str) -> Option<String> {
    let (_service, host) = publisher_id.split_once([':', '.'])?;
    Some(host.to_owned())
}

/// The hosts that a change concerns.
struct Hosts {
    /// The host of the service or instance. If the instance moves, this is the host that it leaves.
    host: Option<String>,
    /// The host that the instance moves to.
    destination: Option<String>,
}

impl Hosts {
    /// When an instance moves, the notification's publisher is one of the two hosts, and the payload names the other.
    /// Which is which depends on the event.
    fn of(event: Kind, publisher: Option<String>, in_payload: Option<String>) -> Self {
        match event {
            // The payload of an offloaded instance has no host.
            Kind::Offloaded => Hosts {
                host: publisher,
                destination: None,
            },
            // Only the destination is recorded for these.
            Kind::ResizeReverted | Kind::Unshelved => Hosts {
                host: None,
                destination: in_payload.or(publisher),
            },
            // The destination host publishes these, and the payload names the source.
            Kind::LiveMigrated | Kind::Evacuated => Hosts {
                host: in_payload,
                destination: publisher,
            },
            // The source host publishes these, and the payload names the destination.
            Kind::Migrated | Kind::ResizeConfirmed => Hosts {
                host: publisher,
                destination: in_payload,
            },
            // Nothing moves.
            _ => Hosts {
                host: in_payload,
                destination: None,
            },
        }
    }
}

/// Classifies a notification by its event type. Returns `None` if it is irrelevant.
fn event_kind(notification: &Message<'_>, payload: &[(String, Value)]) -> Option<Kind> {
    let event_type = non_empty_text(entry(notification, "event_type"))?;
    if event_type.starts_with("service.") && !is_compute_service(payload) {
        return None;
    }
    if event_type == "service.update" || event_type == "service.create" {
        return Some(service_state(payload));
    }

    let event_type = normalize_event_type(&event_type);
    let kind = Kind::ALL
        .into_iter()
        .find(|kind| normalize_event_type(kind.as_str()) == event_type)?;
    // A `create.end` notification with priority ERROR means that the build failed.
    let has_error_priority =
        entry(notification, "priority").and_then(Value::as_str) == Some("ERROR");
    if kind == Kind::Created && has_error_priority {
        return Some(Kind::CreateFailed);
    }
    Some(kind)
}

fn is_compute_service(payload: &[(String, Value)]) -> bool {
    entry(payload, "binary").and_then(Value::as_str) == Some("nova-compute")
}

/// Classifies a compute service's state by the flags in a `service.update` or `service.create` payload.
fn service_state(payload: &[(String, Value)]) -> Kind {
    let is_disabled = is_true(payload, "disabled");
    let is_forced_down = is_true(payload, "forced_down");
    let has_disabled_reason = non_empty_text(entry(payload, "disabled_reason")).is_some();
    match (is_forced_down, is_disabled) {
        (false, false) => Kind::Enabled,
        (false, true) => Kind::Disabled,
        (true, false) => Kind::ForcedDown,
        // The reason is stored with the change, and already shows that the service is also disabled.
        (true, true) if has_disabled_reason => Kind::ForcedDown,
        (true, true) => Kind::ForcedDownAndDisabled,
    }
}

fn is_true(payload: &[(String, Value)], name: &str) -> bool {
    entry(payload, name) == Some(&Value::Bool(true))
}

/// Normalises an event type so that both formats compare equal. For example,
/// `compute.instance.live_migration.post.dest.start` matches `instance.live_migration_post_dest.start`. Only versioned
/// failures end in `.error`.
fn normalize_event_type(name: &str) -> String {
    let name = name.trim_start_matches("compute.");
    name.trim_end_matches(".error").replace(['.', '_'], "")
}

/// Returns a string value, truncated to [`TEXT_CHARS_MAX`] characters. Returns `None` for an empty string or another
/// type.
fn non_empty_text(value: Option<&Value>) -> Option<String> {
    let text = value?.as_str()?;
    if text.is_empty() {
        return None;
    }
    Some(text.chars().take(TEXT_CHARS_MAX).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Notifications recorded from Nova 34 on RabbitMQ while an instance moved across three hosts. Contexts, request
    /// specifications and tracebacks are removed.
    const RECORDED: &str = include_str!("../../tests/fixtures/nova-notifications.jsonl");

    #[test]
    fn recorded_notifications_yield_instance_and_service_events() {
        let mut events = Vec::new();
        for line in RECORDED.lines() {
            let line: serde_json::Value = serde_json::from_str(line).unwrap();
            let body = line["body"].as_str().unwrap();
            let Some(notification) = read(body.as_bytes()).unwrap() else {
                continue;
            };
            let about = notification.display_name.or(notification.instance_id);
            let texts = [
                about,
                notification.host,
                notification.destination,
                notification.reason,
            ];
            let texts: Vec<String> = texts.into_iter().flatten().collect();
            events.push(format!("{:?} {}", notification.event, texts.join(" ")));
        }
        assert_eq!(events.len(), 15);
        // Instance events arrive in both formats, service events only in the versioned one.
        events.dedup();
        assert_eq!(
            events,
            [
                "Created web-1 cmp1",
                "LiveMigrated web-1 cmp1 cmp2",
                "Disabled cmp2 maintenance",
                "Enabled cmp2",
                "ForcedDown cmp2",
                "Evacuated web-1 cmp2 cmp3",
                "Migrated web-1 cmp3 cmp1",
                "CreateRefused c3bca259-d0dc-4656-ae6c-bb7413beecf1",
                "Deleted web-1 cmp1",
            ]
        );
    }

    #[test]
    fn invalid_bodies_are_rejected_and_incomplete_ones_ignored() {
        for (body, expected) in [
            ("", Err(Refusal::NotJson)),
            ("[]", Err(Refusal::NotAnEnvelope)),
            (
                r#"{"oslo.version": "2.0", "oslo.message": "x"}"#,
                Err(Refusal::NotAMap),
            ),
            (r#"{"event_type": "instance.create.end"}"#, Ok(None)),
            (r#"{"event_type": 7, "payload": []}"#, Ok(None)),
        ] {
            assert_eq!(read(body.as_bytes()), expected, "{body}");
        }
    }
}

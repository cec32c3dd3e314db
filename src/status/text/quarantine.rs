//! Formats quarantined messages for a terminal, replacing control characters in their untrusted content.
//!
//! Pure: no I/O and no clock.

use ha_model::{Quarantined, QuarantinedMessage};
use ha_support::printer::{Printer, TableOptions};
use ha_support::text::{age, json, printable, sanitize};

/// Renders one line per message: ID, age, reason, sender, meter and resource.
pub fn list_table(rows: &[Quarantined], options: &TableOptions) -> String {
    let mut printer = Printer::new(options);
    printer.line(if rows.is_empty() {
        "The quarantine is empty."
    } else {
        "    ID      AGE  REASON                  FROM"
    });
    for row in rows {
        let sender = printable(row.reporter.as_deref().unwrap_or("unnamed sender"));
        let meter = printable(&row.meter);
        let resource = printable(&row.resource_id);
        let id = row.id;
        let age = age(row.age_seconds);
        let reason = printable(&row.reason);
        let prefix = format!("{id:>6}  {age:>7}  {reason:<22}  ");
        printer.paragraph(&prefix, &format!("{sender}: {meter} of {resource}"), None);
    }
    printer.text
}

/// Renders one message in full: a line per attribute, followed by the message as JSON.
pub fn message_text(message: &QuarantinedMessage) -> String {
    let about = &message.about;
    let at = about.at.to_sql_text();
    let mut text = String::new();
    for (name, value) in [
        ("id", about.id.to_string()),
        (
            "quarantined",
            format!("{at} UTC, {} ago", age(about.age_seconds)),
        ),
        ("reason", about.reason.clone()),
        ("detail", about.detail.clone()),
        ("observer", about.reporter.clone().unwrap_or_default()),
        ("meter", about.meter.clone()),
        ("resource", about.resource_id.clone()),
        ("message id", about.message_id.clone()),
    ] {
        text += &format!("{name:<12}{}\n", sanitize(&value));
    }
    let body =
        serde_json::from_str::<serde_json::Value>(&message.message).and_then(|body| json(&body));
    match body {
        Ok(body) => text + &body,
        // A damaged message is shown as it was stored.
        Err(_) => format!("{text}{}\n", sanitize(&message.message)),
    }
}

#[cfg(test)]
mod tests {
    use ha_model::UtcTime;

    use super::*;

    fn options(width: usize) -> TableOptions {
        TableOptions {
            width,
            colour: false,
        }
    }

    fn row() -> Quarantined {
        Quarantined {
            id: 7,
            at: UtcTime::from_unix_micros(0),
            age_seconds: 300.0,
            reason: "text_too_long".into(),
            detail: "\u{1b}[2J\u{9b}2J".into(),
            reporter: Some("node\u{202e}-1".into()),
            meter: "cpu\n".into(),
            resource_id: "ż\u{9b}31m".into(),
            message_id: "m".into(),
        }
    }

    #[test]
    fn quarantined_content_is_sanitised_in_text_and_intact_in_json() {
        let message = QuarantinedMessage {
            about: row(),
            message: "{\"a\": \"\\u001b[2J\\u009b\", \"\u{9b}\": \"\u{7f}\u{202e}🔥\"}".into(),
        };
        let damaged = QuarantinedMessage {
            message: "no json \u{1b}\u{9b}".into(),
            ..message.clone()
        };
        for text in [
            list_table(&[row()], &options(80)),
            json(&[row()]).unwrap(),
            message_text(&message),
            json(&message).unwrap(),
            message_text(&damaged),
            json(&damaged).unwrap(),
        ] {
            let is_control = |c: char| c != '\n' && printable(&c.to_string()) != c.to_string();
            assert!(!text.contains(is_control), "{text:?}");
        }
        let read: serde_json::Value = serde_json::from_str(&json(&message).unwrap()).unwrap();
        assert_eq!(read["detail"], row().detail);
        assert_eq!(read["message"]["a"], "\u{1b}[2J\u{9b}");
        assert_eq!(read["message"]["\u{9b}"], "\u{7f}\u{202e}🔥");
        assert_eq!(read["quarantined_at"], "1970-01-01T00:00:00.000000");
    }

    #[test]
    fn table_lists_each_message_without_truncation() {
        assert_eq!(list_table(&[], &options(80)), "The quarantine is empty.\n");
        let long = Quarantined {
            id: 1_234_567,
            reporter: None,
            meter: "meter".into(),
            resource_id: "x".repeat(60),
            ..row()
        };
        let table = list_table(&[row(), long], &options(60));
        let lines: Vec<&str> = table.lines().collect();
        assert_eq!(lines[0], "    ID      AGE  REASON                  FROM");
        assert!(
            lines[1].starts_with("     7    5 min  text_too_long           node"),
            "{table}"
        );
        let joined: String = table.split_whitespace().collect();
        assert!(
            joined.contains(&format!("meterof{}", "x".repeat(60))),
            "{table}"
        );
        assert!(lines.iter().all(|line| line.len() <= 64), "{table}");
    }
}

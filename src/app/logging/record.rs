//! Formats a log record as one line of text or JSON, with control characters escaped.
//!
//! Pure: no I/O and no clock.

use std::fmt::{self, Write};

use ha_model::UtcTime;
use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::{Event, Level};

/// Maximum size of a message or field value; longer text is truncated. Together with the queue length limit, this
/// bounds the memory that a stalled destination uses.
const TEXT_BYTES_MAX: usize = 4096;

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// Human-readable text.
    Text,
    /// A JSON object.
    Json,
}

/// One log event.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Record {
    /// The time of the event.
    pub time: UtcTime,
    /// The log level.
    pub level: Level,
    /// The log message.
    pub message: String,
    /// The event's structured fields.
    pub fields: Vec<(&'static str, FieldValue)>,
}

/// A field's value.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum FieldValue {
    /// A string, which is quoted in text output.
    Text(String),
    /// A value formatted with `Debug` or `Display`, which is not quoted.
    Plain(String),
    /// A number or boolean.
    Json(Value),
}

impl Record {
    /// Builds a record from a tracing event.
    pub(super) fn from_event(event: &Event<'_>, time: UtcTime) -> Self {
        let mut record = Record {
            time,
            level: *event.metadata().level(),
            message: String::new(),
            fields: Vec::new(),
        };
        // This passes each field to the `Visit` methods below.
        event.record(&mut record);
        record
    }

    /// Builds the warning that replaces dropped lines.
    pub(super) fn lost(lines: u64, time: UtcTime) -> Self {
        Record {
            time,
            level: Level::WARN,
            message: "log lines dropped: the destination was too slow or unavailable".to_owned(),
            fields: vec![("lines", FieldValue::Json(lines.into()))],
        }
    }

    /// Formats the message and fields, for destinations that add the time and level themselves.
    pub(super) fn text(&self) -> String {
        let mut text = escape_controls(&self.message);
        for (name, value) in &self.fields {
            if !text.is_empty() {
                text.push(' ');
            }
            // Writing to a `String` cannot fail.
            let _ = write!(text, "{name}={}", value.escaped_text());
        }
        text
    }

    /// Formats a complete log line, without the newline.
    pub(super) fn line(&self, form: Form) -> String {
        match form {
            Form::Text => format!("{}Z {:>5} {}", self.time, self.level, self.text()),
            Form::Json => self.json(),
        }
    }

    /// Returns the syslog severity number.
    pub(super) fn severity(&self) -> u8 {
        match self.level {
            Level::ERROR => 3,
            Level::WARN => 4,
            Level::INFO => 6,
            _ => 7,
        }
    }

    fn json(&self) -> String {
        let mut map: Map<String, Value> = self
            .fields
            .iter()
            .map(|(name, value)| ((*name).to_owned(), value.as_json()))
            .collect();
        // These come last, so that a field of the same name cannot replace them.
        map.insert("timestamp".into(), format!("{}Z", self.time).into());
        map.insert("level".into(), self.level.as_str().into());
        map.insert("message".into(), self.message.as_str().into());
        Value::Object(map).to_string()
    }

    /// Stores a field of the event. The `tracing` crate passes the log message as a field named `message`.
    fn add_field(&mut self, field: &Field, value: FieldValue) {
        match (field.name(), value) {
            ("message", FieldValue::Text(text) | FieldValue::Plain(text)) => self.message = text,
            (name, value) => self.fields.push((name, value)),
        }
    }
}

impl FieldValue {
    /// Returns the unescaped value, for destinations with structured fields.
    pub(super) fn raw(&self) -> String {
        match self {
            FieldValue::Text(text) | FieldValue::Plain(text) => text.clone(),
            FieldValue::Json(value) => value.to_string(),
        }
    }

    fn escaped_text(&self) -> String {
        match self {
            FieldValue::Text(text) => format!("{text:?}"),
            FieldValue::Plain(text) => escape_controls(text),
            FieldValue::Json(value) => value.to_string(),
        }
    }

    fn as_json(&self) -> Value {
        match self {
            FieldValue::Text(text) | FieldValue::Plain(text) => text.as_str().into(),
            FieldValue::Json(value) => value.clone(),
        }
    }
}

impl Visit for Record {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let text = truncate(format!("{value:?}"), TEXT_BYTES_MAX);
        self.add_field(field, FieldValue::Plain(text));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add_field(
            field,
            FieldValue::Text(truncate(value.to_owned(), TEXT_BYTES_MAX)),
        );
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add_field(field, FieldValue::Json(value.into()));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add_field(field, FieldValue::Json(value.into()));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add_field(field, FieldValue::Json(value.into()));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add_field(field, FieldValue::Json(value.into()));
    }
}

/// Truncates `text` to at most `bytes`, at a character boundary.
pub(super) fn truncate(mut text: String, bytes: usize) -> String {
    text.truncate(text.floor_char_boundary(bytes));
    text
}

fn escape_controls(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() {
            line.extend(character.escape_default());
        } else {
            line.push(character);
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> Record {
        Record {
            time: UtcTime::from_unix_micros(1_462_330_921_123_456),
            level: Level::WARN,
            message: "two\nlines\x1b[2J".into(),
            fields: vec![
                ("host", FieldValue::Text("a \"b\"\n".into())),
                ("error", FieldValue::Plain("x\ny".into())),
                ("count", FieldValue::Json(7.into())),
            ],
        }
    }

    #[test]
    fn control_characters_are_escaped_in_text_and_json() {
        assert_eq!(
            record().line(Form::Text),
            "2016-05-04T03:02:01.123456Z  WARN two\\nlines\\u{1b}[2J host=\"a \\\"b\\\"\\n\" error=x\\ny count=7"
        );
        let json = record().line(Form::Json);
        assert!(!json.contains(['\n', '\x1b']), "{json}");
        let value: Value = serde_json::from_str(&json).unwrap();
        assert_eq!(
            value,
            serde_json::json!({"timestamp": "2016-05-04T03:02:01.123456Z", "level": "WARN",
                "message": "two\nlines\x1b[2J", "host": "a \"b\"\n", "error": "x\ny", "count": 7})
        );
    }

    #[test]
    fn long_text_is_truncated_at_a_character_boundary() {
        assert_eq!(truncate("aé".into(), 2), "a");
        assert_eq!(truncate("aé".into(), 3), "aé");
    }
}

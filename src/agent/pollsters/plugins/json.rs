//! Parses plug-in output in JSON: one object per line, or one array of objects.
//!
//! Pure: no I/O and no clock.
//!
//! ```text
//! {"meter": "disk_health.wear", "type": "gauge", "unit": "%", "volume": 3,
//!  "resource_id": "node-1/sda", "metadata": {"model": "X25"}}
//! ```

use std::collections::BTreeMap;

use ha_model::{MeterType, Value, Volume};
use serde::Deserialize;
use serde_json::{Number, Value as Json};

use super::item::{
    METER_CHARS_MAX, PluginItem, PluginItems, UNIT_CHARS_MAX, is_short_and_printable,
};

/// Maximum length of a resource ID, as limited by the database. An item with a longer one is rejected.
const RESOURCE_CHARS_MAX: usize = 255;
/// Maximum number of metadata entries per sample. An item with more is rejected.
const METADATA_MAX: usize = 32;
/// Maximum length of a metadata key. An item with a longer one is rejected.
const KEY_CHARS_MAX: usize = 64;
/// Maximum length of a metadata string value. An item with a longer one is rejected.
const TEXT_CHARS_MAX: usize = 255;

/// A sample as printed by the plug-in.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonSample {
    meter: String,
    #[serde(rename = "type")]
    kind: String,
    unit: String,
    volume: Number,
    resource_id: Option<String>,
    #[serde(default)]
    metadata: BTreeMap<String, Json>,
}

/// Parses the output of one run of plug-in `name`. The metadata keys in `reserved` belong to the agent and are
/// rejected.
pub(super) fn read(name: &str, output: &[u8], reserved: &[String]) -> PluginItems {
    let Ok(text) = std::str::from_utf8(output) else {
        return PluginItems::all_rejected("invalid UTF-8");
    };
    let text = text.trim();
    let mut parsed = PluginItems::default();
    if text.starts_with('[') {
        let Ok(items) = serde_json::from_str::<Vec<Json>>(text) else {
            return PluginItems::all_rejected("invalid JSON array");
        };
        for value in &items {
            parsed.add(&label_of(value), parse_item(name, value, reserved));
        }
        return parsed;
    }
    for line in text.lines().filter(|line| !line.trim().is_empty()) {
        match serde_json::from_str(line) {
            Ok(value) => parsed.add(&label_of(&value), parse_item(name, &value, reserved)),
            Err(_) => parsed.add(line, Err("the line is not valid JSON".to_owned())),
        }
    }
    parsed
}

/// Returns a label for a possibly invalid sample, for use in rejection messages.
fn label_of(value: &Json) -> String {
    let meter = value.get("meter").and_then(Json::as_str);
    meter.map_or_else(|| value.to_string(), str::to_owned)
}

/// Validates one JSON sample of plug-in `name`, and converts it. The error is the reason for rejecting it.
fn parse_item(name: &str, value: &Json, reserved: &[String]) -> Result<PluginItem, String> {
    if !value.is_object() {
        return Err("a sample must be a JSON object".to_owned());
    }
    let sample = JsonSample::deserialize(value).map_err(|error| error.to_string())?;
    if !is_own_meter(name, &sample.meter) || !is_valid_name(&sample.meter, "._-", METER_CHARS_MAX) {
        return Err(format!(
            "meter must be {name} or {name}.SUFFIX, using letters, digits, '.', '_' and '-'"
        ));
    }
    if let Some(resource) = &sample.resource_id
        && (resource.is_empty() || !is_short_and_printable(resource, RESOURCE_CHARS_MAX))
    {
        return Err("resource_id must have 1 to 255 printable characters".to_owned());
    }
    let is_allowed_key =
        |key: &String| is_valid_name(key, "_-", KEY_CHARS_MAX) && !reserved.contains(key);
    if sample.metadata.len() > METADATA_MAX || !sample.metadata.keys().all(is_allowed_key) {
        return Err(
            "metadata has too many keys, an invalid key or a key reserved by the agent".to_owned(),
        );
    }
    let kind =
        MeterType::from_name(&sample.kind).ok_or("type must be gauge, delta or cumulative")?;
    if !is_short_and_printable(&sample.unit, UNIT_CHARS_MAX) {
        return Err("unit is too long or contains control characters".to_owned());
    }
    let volume = parse_volume(&sample.volume).ok_or("volume must be a finite number")?;
    let metadata = sample
        .metadata
        .into_iter()
        .map(|(key, value)| Some((key, parse_metadata_value(&value)?)))
        .collect::<Option<_>>()
        .ok_or("metadata values must be short strings, numbers or booleans")?;
    Ok(PluginItem {
        meter: sample.meter,
        kind,
        unit: sample.unit,
        volume,
        resource: sample.resource_id,
        metadata,
    })
}

/// Whether a meter is the plug-in's name, alone or followed by a dot and a suffix.
fn is_own_meter(plugin: &str, meter: &str) -> bool {
    match meter.strip_prefix(plugin) {
        Some("") => true,
        Some(rest) => rest.starts_with('.') && rest.len() > 1,
        None => false,
    }
}

/// Whether a text consists of 1 to `chars_max` ASCII letters, digits and characters from `punctuation`.
fn is_valid_name(text: &str, punctuation: &str, chars_max: usize) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || punctuation.contains(c);
    (1..=chars_max).contains(&text.len()) && text.chars().all(is_plain)
}

/// Converts a number, keeping integers exact. Returns `None` if it is not finite.
fn parse_volume(number: &Number) -> Option<Volume> {
    match number.as_i64() {
        Some(integer) => Some(Volume::Int(integer)),
        None => number.as_f64().and_then(Volume::measured),
    }
}

/// Converts a metadata value. Returns `None` unless it is a boolean, a number or a short string.
fn parse_metadata_value(value: &Json) -> Option<Value> {
    match value {
        Json::Bool(truth) => Some(Value::Bool(*truth)),
        Json::Number(number) => Some(match parse_volume(number)? {
            Volume::Int(number) => Value::Int(number.into()),
            Volume::Float(number) => Value::Float(number),
        }),
        Json::String(text) if is_short_and_printable(text, TEXT_CHARS_MAX) => {
            Some(text.as_str().into())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::item::{ITEMS_MAX, LOGGED_REJECTIONS_MAX, REASON_CHARS_MAX};
    use super::*;

    const GOOD: &str = r#"{"meter": "p.wear", "type": "gauge", "unit": "%", "volume": 3.5, "resource_id": "n/sda", "metadata": {"model": "X25", "slot": 2, "spare": false, "size": 0.5}}"#;

    fn read_one(text: &str) -> PluginItems {
        read("p", text.as_bytes(), &["node".to_owned()])
    }

    #[test]
    fn json_object_is_parsed_into_a_sample() {
        let found = read_one(GOOD);
        let [item] = &found.items[..] else {
            panic!("{found:?}")
        };
        assert_eq!(item.meter, "p.wear");
        assert_eq!((item.kind, item.unit.as_str()), (MeterType::Gauge, "%"));
        assert_eq!(item.volume, Volume::Float(3.5));
        assert_eq!(item.resource.as_deref(), Some("n/sda"));
        assert_eq!(item.metadata["model"], Value::from("X25"));
        assert_eq!(item.metadata["slot"], Value::Int(2));
        assert_eq!(item.metadata["spare"], Value::Bool(false));
        assert_eq!(item.metadata["size"], Value::Float(0.5));
    }

    #[test]
    fn array_and_line_formats_are_equivalent() {
        let short = r#"{"meter": "p", "type": "delta", "unit": "", "volume": 1}"#;
        let lines = format!("\n{GOOD}\r\n\n{short}\n");
        let array = format!(" [{GOOD},\n {short}]\n");
        assert_eq!(read_one(&lines).items.len(), 2);
        assert_eq!(read_one(&lines), read_one(&array));
        for nothing in ["", " \n", "[]"] {
            assert_eq!(read_one(nothing), PluginItems::default(), "{nothing:?}");
        }
    }

    #[test]
    fn invalid_sample_is_rejected_without_affecting_others() {
        let with = |from: &str, to: &str| GOOD.replacen(from, to, 1);
        let long = "x".repeat(256);
        for bad in [
            with("p.wear", "q.wear"),
            with("p.wear", "pq"),
            with("p.wear", "p."),
            with("p.wear", "instance.state"),
            with("p.wear", "p.\u{e4}"),
            with("p.wear", "p.a b"),
            with("p.wear", &format!("p.{long}")),
            with("\"p.wear\"", "1"),
            with("gauge", "Gauge"),
            with("%", &long),
            with("\"unit\"", "\"units\""),
            with("3.5", "\"3.5\""),
            with("3.5", "NaN"),
            with("3.5", "1e999"),
            with("3.5", "true"),
            with("3.5", "null"),
            with("n/sda", ""),
            with("n/sda", &long),
            with("n/sda", "a\\nb"),
            with("\"n/sda\"", "7"),
            with("model", "node"),
            with("model", "a.b"),
            with("model", &long),
            with("X25", &long),
            with("\"X25\"", "[1]"),
            with("\"X25\"", "{}"),
            with("\"X25\"", "null"),
            with("{\"model\"", "[{\"model\""),
            "[[]]".to_owned(),
            "7".to_owned(),
            "OK - all well".to_owned(),
            "[".repeat(100_000),
        ] {
            let found = read_one(&bad);
            assert!(found.has_only_rejections(), "{bad:.80}: {found:?}");
            if !bad.starts_with('[') {
                let found = read_one(&format!("{bad}\n{GOOD}"));
                assert_eq!(
                    (found.items.len(), found.rejected_count),
                    (1, 1),
                    "{bad:.80}"
                );
            }
        }
        let many: Vec<String> = (0..=METADATA_MAX).map(|n| format!("\"k{n}\": 1")).collect();
        let metadata = |count| format!("{{{}}}", many[..count].join(", "));
        let with_keys = |count| {
            GOOD.replace(
                r#"{"model": "X25", "slot": 2, "spare": false, "size": 0.5}"#,
                &metadata(count),
            )
        };
        assert!(!read_one(&with_keys(METADATA_MAX)).has_only_rejections());
        assert!(read_one(&with_keys(METADATA_MAX + 1)).has_only_rejections());
        assert!(read("p", b"\xff", &[]).has_only_rejections());
    }

    fn assert_bounded(found: &PluginItems) {
        let chars = |text: &str| text.chars().count();
        assert!(found.items.len() <= ITEMS_MAX);
        assert!(found.rejections.len() <= LOGGED_REJECTIONS_MAX);
        for reason in &found.rejections {
            assert!(chars(reason) <= METER_CHARS_MAX + ": ".len() + REASON_CHARS_MAX);
        }
        for item in &found.items {
            assert!(chars(&item.meter) <= METER_CHARS_MAX);
            assert!(chars(&item.unit) <= UNIT_CHARS_MAX);
            assert!(item.resource.as_deref().map_or(0, chars) <= RESOURCE_CHARS_MAX);
            assert!(item.metadata.len() <= METADATA_MAX);
            for (key, value) in &item.metadata {
                assert!(chars(key) <= KEY_CHARS_MAX);
                assert!(value.as_str().map_or(0, chars) <= TEXT_CHARS_MAX);
            }
        }
    }

    /// Generates a valid sample and then gives one of its fields a random length, which often exceeds that field's
    /// limit.
    fn stretched_sample() -> impl Strategy<Value = String> {
        let parts = vec!["wear", "%", "sda", "model", "X25", "volume"];
        (
            prop::sample::select(parts),
            prop_oneof![0..80usize, 0..800usize],
        )
            .prop_map(|(part, length)| GOOD.replace(part, &"x".repeat(length)))
    }

    #[test]
    fn samples_beyond_the_limit_are_counted_as_rejected() {
        let lines: Vec<String> = (0..ITEMS_MAX + 20)
            .map(|n| GOOD.replace("sda", &n.to_string()))
            .collect();
        let found = read_one(&lines.join("\n"));
        assert_eq!((found.items.len(), found.rejected_count), (ITEMS_MAX, 20));
        assert_bounded(&found);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_give_bounded_results(output in any::<Vec<u8>>()) {
            assert_bounded(&read("p", &output, &[]));
        }

        #[test]
        fn parsed_samples_stay_within_all_limits(
            noise in "[\\[\\]{}:,\"a-z0-9.e\\\\ \n-]{0,200}",
            samples in prop::collection::vec(stretched_sample(), 0..20),
        ) {
            assert_bounded(&read_one(&noise));
            let found = read_one(&samples.join("\n"));
            assert_bounded(&found);
            let rejected = usize::try_from(found.rejected_count).unwrap();
            prop_assert_eq!(found.items.len() + rejected, samples.len());
        }

        #[test]
        fn accepted_meters_have_the_plugin_prefix(meter in "(p|q|instance)?[.a-z_]{0,6}") {
            let line = GOOD.replace("p.wear", &meter);
            for item in read_one(&line).items {
                prop_assert!(item.meter == "p" || item.meter.starts_with("p."));
            }
        }
    }
}

//! Parses `notifier://` publisher URLs, with the same query parameters as Ceilometer.
//!
//! Such a publisher sends readings to a topic of the message broker, as in
//! `notifier://?topic=metering&policy=queue&max_queue_length=512`. The broker's address is not part of the URL.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::str::FromStr;

use super::url_problem::{PublisherError, UrlWarning};

/// Maximum length of a topic. A queue name is limited to 255 bytes and includes the suffix `.sample`.
const TOPIC_CHARS_MAX: usize = 200;
/// Maximum `max_queue_length`, in polls. A longer backlog, such as a day at one poll per second, belongs in the disk
/// spool.
const QUEUE_LENGTH_MAX: usize = 65_536;
/// Maximum value of `max_retry`.
const RETRIES_MAX: u32 = 100_000;
/// Maximum number of characters of an invalid value that a message quotes.
const VALUE_CHARS_MAX: usize = 16;

/// Ceilometer's defaults for `max_queue_length` and `max_retry`.
const DEFAULT_QUEUE_LENGTH: usize = 1024;
const DEFAULT_RETRIES: u32 = 100;

/// A topic on the message broker.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct NotifierTarget {
    /// The topic; its queue and routing key are `TOPIC.sample`.
    pub topic: String,
    /// The handling of undeliverable messages.
    pub policy: DeliveryPolicy,
    /// Whether each message is also sent to a topic named after its meter.
    pub per_meter: bool,
    /// The delivery path recorded in readings: `notifier://?topic=TOPIC`.
    pub path: String,
}

/// The handling of polls that cannot be delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum DeliveryPolicy {
    /// Drop undeliverable polls.
    Drop,
    /// Attempt delivery this many times, then drop the poll.
    Retry(u32),
    /// Queue up to this many polls until the broker is reachable again.
    Queue(usize),
}

impl NotifierTarget {
    /// Parses the text after `notifier://`. `default_topic` applies if the URL names no topic.
    pub(super) fn parse(
        after_scheme: &str,
        default_topic: &str,
    ) -> Result<(Self, Vec<UrlWarning>), PublisherError> {
        let without_fragment = after_scheme.split('#').next().unwrap_or_default();
        let (location, query) = without_fragment
            .split_once('?')
            .unwrap_or((without_fragment, ""));
        let (authority, url_path) = location.split_once('/').unwrap_or((location, ""));
        if !authority.is_empty() {
            return Err(PublisherError::BrokerInUrl);
        }
        let mut warnings = Vec::new();
        if !url_path.is_empty() {
            warnings.push(UrlWarning::Ignored("unexpected text".to_owned()));
        }

        let options = parse_query(query, &mut warnings)?;
        let topic = options.get("topic").map_or(default_topic, String::as_str);
        if !is_valid_topic(topic) {
            return Err(PublisherError::InvalidTopic);
        }
        let policy = parse_policy(&options, &mut warnings)?;
        let per_meter = parse_number_parameter(&options, "per_meter_topic", 0..=1, "0 or 1")?;
        let target = NotifierTarget {
            path: format!("notifier://?topic={topic}"),
            topic: topic.to_owned(),
            policy,
            per_meter: per_meter == Some(1),
        };
        Ok((target, warnings))
    }

    /// Returns the canonical URL, with every option that differs from Ceilometer's default.
    pub fn url(&self) -> String {
        let NotifierTarget {
            policy,
            per_meter,
            path,
            topic: _,
        } = self;
        let policy = match policy {
            DeliveryPolicy::Drop => "&policy=drop".to_owned(),
            DeliveryPolicy::Retry(DEFAULT_RETRIES) => String::new(),
            DeliveryPolicy::Retry(tries) => format!("&max_retry={tries}"),
            DeliveryPolicy::Queue(DEFAULT_QUEUE_LENGTH) => "&policy=queue".to_owned(),
            DeliveryPolicy::Queue(queue_length) => {
                format!("&policy=queue&max_queue_length={queue_length}")
            }
        };
        let per_meter = if *per_meter { "&per_meter_topic=1" } else { "" };
        format!("{path}{policy}{per_meter}")
    }
}

/// Returns the last value of each supported query parameter, and warns about the others. A parameter with an empty
/// value is treated as absent, as in Ceilometer.
fn parse_query(
    query: &str,
    warnings: &mut Vec<UrlWarning>,
) -> Result<BTreeMap<String, String>, PublisherError> {
    let mut options = BTreeMap::new();
    let given = form_urlencoded::parse(query.as_bytes());
    for (name, value) in given.filter(|(_, value)| !value.is_empty()) {
        match &*name {
            "topic" if options.contains_key("topic") => return Err(PublisherError::SeveralTopics),
            "topic" | "policy" | "max_queue_length" | "per_meter_topic" | "max_retry" => {
                options.insert(name.into_owned(), value.into_owned());
            }
            "driver" => warnings.push(UrlWarning::Driver),
            name => warnings.push(UrlWarning::unknown_parameter(name)),
        }
    }
    Ok(options)
}

fn is_valid_topic(topic: &str) -> bool {
    let is_topic_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    (1..=TOPIC_CHARS_MAX).contains(&topic.len()) && topic.chars().all(is_topic_char)
}

/// Reads `policy`, with its limit from `max_retry` or `max_queue_length`. An unknown policy gives a warning and the
/// default, which is to retry.
fn parse_policy(
    options: &BTreeMap<String, String>,
    warnings: &mut Vec<UrlWarning>,
) -> Result<DeliveryPolicy, PublisherError> {
    let expected = "an integer up to 100000";
    let tries = parse_number_parameter(options, "max_retry", 0..=RETRIES_MAX, expected)?;
    let expected = "an integer from 1 to 65536 (unbounded queues are not supported)";
    let queue_length =
        parse_number_parameter(options, "max_queue_length", 1..=QUEUE_LENGTH_MAX, expected)?;
    // `max_retry` is the total number of attempts. A value of 0 is treated as 1.
    let retry = DeliveryPolicy::Retry(tries.unwrap_or(DEFAULT_RETRIES).max(1));
    let policy = match options.get("policy").map(String::as_str) {
        None | Some("default") => retry,
        Some("queue") => DeliveryPolicy::Queue(queue_length.unwrap_or(DEFAULT_QUEUE_LENGTH)),
        Some("drop") => DeliveryPolicy::Drop,
        Some(other) => {
            warnings.push(UrlWarning::Policy(truncate_for_message(other)));
            retry
        }
    };
    Ok(policy)
}

/// Parses an optional numeric parameter and checks its range.
fn parse_number_parameter<T: FromStr + PartialOrd>(
    options: &BTreeMap<String, String>,
    name: &'static str,
    range: RangeInclusive<T>,
    expected: &'static str,
) -> Result<Option<T>, PublisherError> {
    let Some(text) = options.get(name) else {
        return Ok(None);
    };
    // `parse` alone would also accept a sign.
    let is_all_digits = text.chars().all(|c| c.is_ascii_digit());
    match text.parse() {
        Ok(number) if is_all_digits && range.contains(&number) => Ok(Some(number)),
        _ => Err(PublisherError::InvalidParameter {
            name,
            found: truncate_for_message(text),
            expected,
        }),
    }
}

fn truncate_for_message(text: &str) -> String {
    text.chars().take(VALUE_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::target::{ParsedUrl, Publisher};
    use super::*;

    const TOPIC: &str = "metering_ha";

    fn parse(url: &str) -> Result<(NotifierTarget, Vec<UrlWarning>), PublisherError> {
        let ParsedUrl {
            publisher,
            warnings,
        } = Publisher::parse(url, TOPIC)?;
        match publisher {
            Publisher::Notifier(target) => Ok((target, warnings)),
            Publisher::Udp(target) => panic!("{target:?}"),
        }
    }

    #[test]
    fn options_are_parsed_like_current_ceilometer() {
        for (url, topic, policy, per_meter) in [
            ("notifier://", TOPIC, DeliveryPolicy::Retry(100), false),
            ("notifier", TOPIC, DeliveryPolicy::Retry(100), false),
            ("notifier:///", TOPIC, DeliveryPolicy::Retry(100), false),
            ("notifier://?", TOPIC, DeliveryPolicy::Retry(100), false),
            (
                "notifier://?topic=",
                TOPIC,
                DeliveryPolicy::Retry(100),
                false,
            ),
            (
                "notifier://?topic=a",
                "a",
                DeliveryPolicy::Retry(100),
                false,
            ),
            (
                "notifier://?topic=a%2Eb#x",
                "a.b",
                DeliveryPolicy::Retry(100),
                false,
            ),
            (
                "notifier://?policy=drop&max_retry=5",
                TOPIC,
                DeliveryPolicy::Drop,
                false,
            ),
            (
                "notifier://?policy=queue",
                TOPIC,
                DeliveryPolicy::Queue(1024),
                false,
            ),
            (
                "notifier://?policy=drop&policy=queue&max_queue_length=9&max_queue_length=7",
                TOPIC,
                DeliveryPolicy::Queue(7),
                false,
            ),
            (
                "notifier://?max_retry=0",
                TOPIC,
                DeliveryPolicy::Retry(1),
                false,
            ),
            (
                "notifier://?max_retry=3&policy=default",
                TOPIC,
                DeliveryPolicy::Retry(3),
                false,
            ),
            (
                "notifier://?per_meter_topic=1",
                TOPIC,
                DeliveryPolicy::Retry(100),
                true,
            ),
            (
                "notifier://?per_meter_topic=1&per_meter_topic=0",
                TOPIC,
                DeliveryPolicy::Retry(100),
                false,
            ),
        ] {
            let target = NotifierTarget {
                topic: topic.to_owned(),
                policy,
                per_meter,
                path: format!("notifier://?topic={topic}"),
            };
            assert_eq!(parse(url), Ok((target, vec![])), "{url}");
        }
    }

    #[test]
    fn ignored_url_parts_produce_warnings() {
        let ignored = |words: &str| UrlWarning::Ignored(words.to_owned());
        for (url, warnings) in [
            ("notifier://?driver=kafka", vec![UrlWarning::Driver]),
            (
                "notifier://?copies=2",
                vec![ignored("unknown option copies")],
            ),
            (
                "notifier://?pass%20word=2",
                vec![ignored("unexpected text")],
            ),
            ("notifier:///x", vec![ignored("unexpected text")]),
            (
                "notifier://?policy=qeue",
                vec![UrlWarning::Policy("qeue".to_owned())],
            ),
        ] {
            let (target, found) = parse(url).unwrap();
            assert_eq!(found, warnings, "{url}");
            assert_eq!(target.policy, DeliveryPolicy::Retry(100), "{url}");
        }
    }

    #[test]
    fn invalid_urls_are_rejected() {
        use PublisherError::*;
        let option = |name, found: &str, expected| InvalidParameter {
            name,
            found: found.to_owned(),
            expected,
        };
        let length = "an integer from 1 to 65536 (unbounded queues are not supported)";
        let tries = "an integer up to 100000";
        for (url, error) in [
            ("notifier://u:hunter2@h:5672/?topic=a", BrokerInUrl),
            ("notifier://h", BrokerInUrl),
            ("notifier://?topic=a&topic=b", SeveralTopics),
            ("notifier://?topic=a%20b", InvalidTopic),
            ("notifier://?topic=a+b", InvalidTopic),
            ("notifier://?topic=a/b", InvalidTopic),
            (
                "notifier://?max_retry=ten",
                option("max_retry", "ten", tries),
            ),
            ("notifier://?max_retry=-1", option("max_retry", "-1", tries)),
            ("notifier://?max_retry=+1", option("max_retry", " 1", tries)),
            (
                "notifier://?max_retry=100001",
                option("max_retry", "100001", tries),
            ),
            (
                "notifier://?max_queue_length=0",
                option("max_queue_length", "0", length),
            ),
            (
                "notifier://?max_queue_length=65537",
                option("max_queue_length", "65537", length),
            ),
            (
                "notifier://?per_meter_topic=2",
                option("per_meter_topic", "2", "0 or 1"),
            ),
        ] {
            assert_eq!(parse(url), Err(error), "{url}");
        }
        assert!(Publisher::parse("notifier://", "").is_err());
        assert!(Publisher::parse("notifier://", &"a".repeat(201)).is_err());
    }

    proptest! {
        #[test]
        fn canonical_url_round_trips(
            topic in "[a-z._-]{1,9}",
            policy in prop_oneof![
                Just(DeliveryPolicy::Drop),
                (1u32..200).prop_map(DeliveryPolicy::Retry),
                (1usize..2000).prop_map(DeliveryPolicy::Queue),
            ],
            per_meter: bool,
        ) {
            let path = format!("notifier://?topic={topic}");
            let target = NotifierTarget { topic, policy, per_meter, path: path.clone() };
            prop_assert_eq!(parse(&target.url()), Ok((target.clone(), vec![])));
            prop_assert_eq!(parse(&path).unwrap().0.path, path);
        }

        #[test]
        fn arbitrary_queries_never_panic(query in any::<String>()) {
            let _ = Publisher::parse(&format!("notifier://?{query}"), TOPIC);
        }
    }
}

//! Parses `notifier://` publisher URLs, with the same query parameters as Ceilometer.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::str::FromStr;

use super::target::{Found, Odd, Publisher, PublisherError};

/// The longest topic: a queue's name has 255 bytes, and `.sample` is added.
const TOPIC_CHARS_MAX: usize = 200;
/// The most rounds that a `max_queue_length` may ask for: a day of one round each second takes more, and
/// is for a disk.
const QUEUE_LENGTH_MAX: usize = 65_536;
/// The most tries that a `max_retry` may ask for.
const RETRIES_MAX: u32 = 100_000;
/// The longest part of a wrong value that is repeated in a message.
const VALUE_CHARS_MAX: usize = 16;

/// What Ceilometer takes where a URL says nothing.
const QUEUE_LENGTH: usize = 1024;
const RETRIES: u32 = 100;

/// A topic on the message broker.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct NotifierTarget {
    /// The topic; its queue and routing key are `TOPIC.sample`.
    pub topic: String,
    /// What becomes of what can't be delivered.
    pub policy: Policy,
    /// Whether every message is sent once more, named by its meter.
    pub per_meter: bool,
    /// `notifier://?topic=TOPIC`: what readings call this path.
    pub path: String,
}

/// What becomes of rounds that can't be delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Policy {
    /// They are lost.
    Drop,
    /// They are tried so often, and then lost.
    Retry(u32),
    /// So many are kept until there is a way again.
    Queue(usize),
}

impl NotifierTarget {
    /// Reads what stands behind `notifier://`; the topic is this one unless the URL names one.
    pub(super) fn parse(rest: &str, topic: &str) -> Result<Found, PublisherError> {
        let rest = rest.split('#').next().unwrap_or_default();
        let (before, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, folder) = before.split_once('/').unwrap_or((before, ""));
        if !authority.is_empty() {
            return Err(PublisherError::OwnBroker);
        }
        let mut odd = Vec::new();
        if !folder.is_empty() {
            odd.push(Odd::Ignored("unexpected text".to_owned()));
        }
        // The last value of each option. One without a value counts as absent, as it does in Ceilometer.
        let mut options = BTreeMap::new();
        let given = form_urlencoded::parse(query.as_bytes());
        for (name, value) in given.filter(|(_, value)| !value.is_empty()) {
            match &*name {
                "topic" if options.contains_key("topic") => return Err(PublisherError::Topics),
                "topic" | "policy" | "max_queue_length" | "per_meter_topic" | "max_retry" => {
                    options.insert(name.into_owned(), value.into_owned());
                }
                "driver" => odd.push(Odd::Driver),
                name => odd.push(Odd::option(name)),
            }
        }
        let target = NotifierTarget::new(&options, topic, &mut odd)?;
        Ok(Found {
            publisher: Publisher::Notifier(target),
            odd,
        })
    }

    fn new(
        options: &BTreeMap<String, String>,
        topic: &str,
        odd: &mut Vec<Odd>,
    ) -> Result<Self, PublisherError> {
        let topic = options.get("topic").map_or(topic, String::as_str);
        let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        if !(1..=TOPIC_CHARS_MAX).contains(&topic.len()) || !topic.chars().all(is_plain) {
            return Err(PublisherError::Topic);
        }
        let expected = "an integer up to 100000";
        let tries = number(options, "max_retry", 0..=RETRIES_MAX, expected)?;
        let expected = "an integer from 1 to 65536 (unbounded queues are not supported)";
        let rounds = number(options, "max_queue_length", 1..=QUEUE_LENGTH_MAX, expected)?;
        let per_meter = number(options, "per_meter_topic", 0..=1, "0 or 1")?;
        // The first try is none of again; who asks for none has it all the same.
        let retry = Policy::Retry(tries.unwrap_or(RETRIES).max(1));
        let policy = match options.get("policy").map(String::as_str) {
            None | Some("default") => retry,
            Some("queue") => Policy::Queue(rounds.unwrap_or(QUEUE_LENGTH)),
            Some("drop") => Policy::Drop,
            Some(other) => {
                odd.push(Odd::Policy(shown(other)));
                retry
            }
        };
        Ok(NotifierTarget {
            path: format!("notifier://?topic={topic}"),
            topic: topic.to_owned(),
            policy,
            per_meter: per_meter == Some(1),
        })
    }

    /// The URL in one spelling, with every option that isn't Ceilometer's default.
    pub fn url(&self) -> String {
        let NotifierTarget {
            policy,
            per_meter,
            path,
            topic: _,
        } = self;
        let policy = match policy {
            Policy::Drop => "&policy=drop".to_owned(),
            Policy::Retry(RETRIES) => String::new(),
            Policy::Retry(tries) => format!("&max_retry={tries}"),
            Policy::Queue(QUEUE_LENGTH) => "&policy=queue".to_owned(),
            Policy::Queue(rounds) => format!("&policy=queue&max_queue_length={rounds}"),
        };
        let per_meter = if *per_meter { "&per_meter_topic=1" } else { "" };
        format!("{path}{policy}{per_meter}")
    }
}

/// An option that takes a number in this range, if it is there.
fn number<T: FromStr + PartialOrd>(
    options: &BTreeMap<String, String>,
    name: &'static str,
    range: RangeInclusive<T>,
    expected: &'static str,
) -> Result<Option<T>, PublisherError> {
    let Some(text) = options.get(name) else {
        return Ok(None);
    };
    let is_plain = text.chars().all(|c| c.is_ascii_digit());
    let number = text.parse().ok().filter(|number| range.contains(number));
    let number = number.filter(|_| is_plain);
    number.map(Some).ok_or_else(|| PublisherError::Option {
        name,
        found: shown(text),
        expected,
    })
}

fn shown(text: &str) -> String {
    text.chars().take(VALUE_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TOPIC: &str = "metering_ha";

    fn parse(url: &str) -> Result<(NotifierTarget, Vec<Odd>), PublisherError> {
        let Found { publisher, odd } = Publisher::parse(url, TOPIC)?;
        match publisher {
            Publisher::Notifier(target) => Ok((target, odd)),
            Publisher::Udp(target) => panic!("{target:?}"),
        }
    }

    #[test]
    fn options_are_read_as_current_ceilometer_does() {
        for (url, topic, policy, per_meter) in [
            ("notifier://", TOPIC, Policy::Retry(100), false),
            ("notifier", TOPIC, Policy::Retry(100), false),
            ("notifier:///", TOPIC, Policy::Retry(100), false),
            ("notifier://?", TOPIC, Policy::Retry(100), false),
            ("notifier://?topic=", TOPIC, Policy::Retry(100), false),
            ("notifier://?topic=a", "a", Policy::Retry(100), false),
            (
                "notifier://?topic=a%2Eb#x",
                "a.b",
                Policy::Retry(100),
                false,
            ),
            (
                "notifier://?policy=drop&max_retry=5",
                TOPIC,
                Policy::Drop,
                false,
            ),
            (
                "notifier://?policy=queue",
                TOPIC,
                Policy::Queue(1024),
                false,
            ),
            (
                "notifier://?policy=drop&policy=queue&max_queue_length=9&max_queue_length=7",
                TOPIC,
                Policy::Queue(7),
                false,
            ),
            ("notifier://?max_retry=0", TOPIC, Policy::Retry(1), false),
            (
                "notifier://?max_retry=3&policy=default",
                TOPIC,
                Policy::Retry(3),
                false,
            ),
            (
                "notifier://?per_meter_topic=1",
                TOPIC,
                Policy::Retry(100),
                true,
            ),
            (
                "notifier://?per_meter_topic=1&per_meter_topic=0",
                TOPIC,
                Policy::Retry(100),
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
    fn what_has_no_effect_is_said() {
        let ignored = |words: &str| Odd::Ignored(words.to_owned());
        for (url, odd) in [
            ("notifier://?driver=kafka", vec![Odd::Driver]),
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
                vec![Odd::Policy("qeue".to_owned())],
            ),
        ] {
            let (target, found) = parse(url).unwrap();
            assert_eq!(found, odd, "{url}");
            assert_eq!(target.policy, Policy::Retry(100), "{url}");
        }
    }

    #[test]
    fn what_cannot_be_meant_is_refused() {
        use PublisherError::*;
        let option = |name, found: &str, expected| Option {
            name,
            found: found.to_owned(),
            expected,
        };
        let length = "an integer from 1 to 65536 (unbounded queues are not supported)";
        let tries = "an integer up to 100000";
        for (url, error) in [
            ("notifier://u:hunter2@h:5672/?topic=a", OwnBroker),
            ("notifier://h", OwnBroker),
            ("notifier://?topic=a&topic=b", Topics),
            ("notifier://?topic=a%20b", Topic),
            ("notifier://?topic=a+b", Topic),
            ("notifier://?topic=a/b", Topic),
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
        fn a_url_in_one_spelling_reads_back(
            topic in "[a-z._-]{1,9}",
            policy in prop_oneof![
                Just(Policy::Drop),
                (1u32..200).prop_map(Policy::Retry),
                (1usize..2000).prop_map(Policy::Queue),
            ],
            per_meter: bool,
        ) {
            let path = format!("notifier://?topic={topic}");
            let target = NotifierTarget { topic, policy, per_meter, path: path.clone() };
            prop_assert_eq!(parse(&target.url()), Ok((target.clone(), vec![])));
            prop_assert_eq!(parse(&path).unwrap().0.path, path);
        }

        #[test]
        fn no_query_is_too_strange(query in any::<String>()) {
            let _ = Publisher::parse(&format!("notifier://?{query}"), TOPIC);
        }
    }
}

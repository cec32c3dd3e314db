//! Encodes the readings of a polling round as one AMQP message body, or several if the round is large.
//!
//! Each reading becomes one signed *message*. A *body* is an oslo.messaging notification that holds a list of messages.
//!
//! Pure: no I/O and no clock.

use std::hash::{BuildHasher, RandomState};

use ha_config::pipeline::NotifierTarget;
use ha_model::{Reading, UtcTime, Value};
use ha_wire::envelope::Notification;
use ha_wire::{Message, Signing};

use crate::publisher::queue::Batch;

/// Maximum number of readings in one body. A lost body is resent in full.
const READINGS_MAX: usize = 128;
/// Maximum size of a body in bytes. A single reading that exceeds this size is refused, but the agent's readings are
/// far smaller.
const BODY_BYTES_MAX: usize = 128 << 10;
/// The field that messages are grouped by when each meter gets its own notification.
const METER: &str = "counter_name";

/// Encodes readings as message bodies.
pub(super) struct BodyEncoder<'a> {
    /// The sending host's name.
    pub(super) host: &'a str,
    /// The destination topic and its options.
    pub(super) target: &'a NotifierTarget,
    /// The settings for signing messages.
    pub(super) signing: &'a Signing,
}

/// Readings that are delivered together or not at all.
#[derive(Debug, Clone)]
pub(super) struct EncodedBatch {
    pub(super) batch: Batch,
    /// The message bodies that carry the batch. Empty if the batch consists of a single reading that is too large for a
    /// body.
    pub(super) bodies: Vec<Vec<u8>>,
}

impl EncodedBatch {
    /// Whether the batch is a single reading that fits no body, and so can never be sent.
    pub(super) fn is_too_large(&self) -> bool {
        self.bodies.is_empty()
    }
}

impl BodyEncoder<'_> {
    /// Encodes a polling round in order, splitting it into batches that each fit one body.
    pub(super) fn encode_batches(&self, batch: &Batch, at: UtcTime) -> Vec<EncodedBatch> {
        let mut batches = Vec::new();
        self.encode_or_split(Batch::clone(batch), at, &mut batches);
        batches
    }

    /// Appends `batch` to `out` if it fits one body. Otherwise, splits it and does the same with each part.
    fn encode_or_split(&self, batch: Batch, at: UtcTime, out: &mut Vec<EncodedBatch>) {
        if batch.is_empty() {
            return;
        }
        if batch.len() <= READINGS_MAX
            && let Some(bodies) = self.encode_bodies(&batch, at)
        {
            out.push(EncodedBatch { batch, bodies });
            return;
        }
        if batch.len() == 1 {
            // A single reading cannot be split further, so it is too large to be sent.
            out.push(EncodedBatch {
                batch,
                bodies: Vec::new(),
            });
            return;
        }
        let half = batch.len().div_ceil(2);
        for part in batch.chunks(half.min(READINGS_MAX)) {
            self.encode_or_split(Batch::from(part), at, out);
        }
    }

    /// Encodes readings as one body, plus one for each meter if configured. Returns `None` if a body is too large.
    fn encode_bodies(&self, readings: &[Reading], at: UtcTime) -> Option<Vec<Vec<u8>>> {
        let sign = |reading| ha_wire::signed(reading, &self.target.path, self.signing);
        let mut messages: Vec<Message> = readings.iter().map(sign).collect();
        let mut bodies = vec![self.encode_body(&self.target.topic, &messages, at)?];
        if self.target.per_meter {
            messages.sort_by_cached_key(meter_name);
            for same_meter in messages.chunk_by(|a, b| meter_name(a) == meter_name(b)) {
                let name = same_meter.first().map(meter_name).unwrap_or_default();
                let topic = format!("{}.{name}", self.target.topic);
                bodies.push(self.encode_body(&topic, same_meter, at)?);
            }
        }
        Some(bodies)
    }

    /// Encodes messages as one notification. Returns `None` if the body exceeds [`BODY_BYTES_MAX`], or if a message
    /// cannot be represented in JSON.
    fn encode_body(&self, event_type: &str, messages: &[Message], at: UtcTime) -> Option<Vec<u8>> {
        let notification = Notification {
            host: self.host,
            event_type,
            id: random_id(),
            at,
        };
        ha_wire::envelope::encode(&notification, messages)
            .filter(|body| body.len() <= BODY_BYTES_MAX)
    }
}

/// Returns 128 random bits. Each `RandomState` has different keys, so hashing a constant yields 64 new bits.
fn random_id() -> u128 {
    let random_64_bits = || u128::from(RandomState::new().hash_one(0));
    (random_64_bits() << 64) | random_64_bits()
}

fn meter_name(message: &Message) -> String {
    let name = ha_wire::entry(message, METER).and_then(Value::as_str);
    name.unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use ha_config::pipeline::DeliveryPolicy;
    use ha_model::{Identity, Metadata, Sample, Secret, Volume, meters};
    use proptest::prelude::*;
    use serde_json::Value as Json;

    use super::*;

    fn readings(sizes: &[usize]) -> Batch {
        let meters = [
            meters::STORAGE_CONNECTIVITY,
            meters::HEARTBEAT,
            meters::POLLSTER_FAILED,
        ];
        let reading = |(seq, size): (u64, &usize)| Reading {
            identity: Identity {
                reporter: "n".into(),
                epoch: 1,
                seq,
            },
            message_id: seq.to_string(),
            sample: Sample {
                meter: meters[usize::try_from(seq).unwrap() % 3].clone(),
                volume: Volume::Int(0),
                resource_id: "n".into(),
                user_id: None,
                project_id: None,
                timestamp: UtcTime::from_unix_micros(0),
                metadata: Metadata::from([("x".to_owned(), Value::from("x".repeat(*size)))]),
            },
        };
        let readings: Vec<Reading> = (1u64..).zip(sizes).map(reading).collect();
        readings.into()
    }

    fn encode_batches(batch: &Batch, per_meter: bool) -> Vec<EncodedBatch> {
        let signing = Signing::new("openstack", Secret::new("s".to_owned()));
        let encoder = BodyEncoder {
            host: "n",
            target: &NotifierTarget {
                topic: "t".to_owned(),
                policy: DeliveryPolicy::Drop,
                per_meter,
                path: "notifier://?topic=t".to_owned(),
            },
            signing: &signing,
        };
        encoder.encode_batches(batch, UtcTime::from_unix_micros(0))
    }

    /// Decodes a body into its event type and the ID and meter of each message.
    fn decode(body: &[u8]) -> (String, Vec<(String, String)>) {
        let outer: Json = serde_json::from_slice(body).unwrap();
        let inner: Json = serde_json::from_str(outer["oslo.message"].as_str().unwrap()).unwrap();
        let text = |value: &Json| value.as_str().unwrap().to_owned();
        let messages = inner["payload"].as_array().unwrap().iter().map(|message| {
            assert_eq!(message["ha_path"], "notifier://?topic=t");
            (text(&message["message_id"]), text(&message["counter_name"]))
        });
        (text(&inner["event_type"]), messages.collect())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(12))]
        #[test]
        fn bodies_keep_reading_order_and_isolate_oversized_readings(
            sizes in prop::collection::vec(prop_oneof![
                60 => 0usize..300,
                2 => 30_000usize..60_000,
                1 => Just(BODY_BYTES_MAX),
            ], 0..300),
        ) {
            let batch = readings(&sizes);
            let batches = encode_batches(&batch, false);
            let together: Vec<Reading> =
                batches.iter().flat_map(|encoded| encoded.batch.iter().cloned()).collect();
            prop_assert_eq!(&together[..], &batch[..]);
            for encoded in batches {
                let ids: Vec<String> =
                    encoded.batch.iter().map(|reading| reading.message_id.clone()).collect();
                let Some(body) = encoded.bodies.first() else {
                    let size = sizes[ids[0].parse::<usize>().unwrap() - 1];
                    prop_assert_eq!((ids.len(), size), (1, BODY_BYTES_MAX));
                    continue;
                };
                prop_assert!(body.len() <= BODY_BYTES_MAX && ids.len() <= READINGS_MAX);
                let (event_type, messages) = decode(body);
                let in_body: Vec<String> = messages.into_iter().map(|(id, _)| id).collect();
                prop_assert_eq!((&*event_type, in_body), ("t", ids));
            }
        }
    }

    #[test]
    fn per_meter_option_adds_one_body_for_each_meter() {
        let batches = encode_batches(&readings(&[1; 5]), true);
        assert_eq!(batches.len(), 1, "delivered together or not at all");
        let bodies: Vec<_> = batches[0].bodies.iter().map(|body| decode(body)).collect();
        let types: Vec<&str> = bodies.iter().map(|(event_type, _)| &**event_type).collect();
        assert_eq!(
            types,
            [
                "t",
                "t.compute.heartbeat",
                "t.pollster.failed",
                "t.storage_connectivity"
            ]
        );
        for (event_type, messages) in &bodies[1..] {
            let other = messages
                .iter()
                .find(|(_, meter)| format!("t.{meter}") != *event_type);
            assert_eq!(other, None, "{event_type}");
        }
        let mut again: Vec<_> = bodies[1..]
            .iter()
            .flat_map(|(_, messages)| messages)
            .collect();
        again.sort();
        assert_eq!(again, bodies[0].1.iter().collect::<Vec<_>>());
    }
}

//! Verifies a received message and formats it for `compute-ha listen`.
//!
//! A Ceilometer message and a compact frame both become one [`InspectedMessage`] per reading, whose verdict says
//! whether a collector would accept it.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::fmt;

use ha_model::{Evidence, Proof, Received, UtcTime, Value};
use ha_support::text::printable;
use ha_wire::{Frame, Refusal, Verifier, Via, accept, entry};
use serde::Serialize;

/// A received message with its verification result, or the reason why it could not be decoded.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct InspectedMessage {
    /// Time of receipt, by the local clock.
    #[serde(serialize_with = "ha_model::as_text")]
    at: UtcTime,
    /// The sender's address, or the broker member that delivered the message.
    from: String,
    /// `ok`, or the label of the rejection reason.
    verdict: &'static str,
    /// Description of the rejection reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    why: Option<String>,
    /// The message content. It is unauthenticated unless the verdict is `ok`.
    #[serde(rename = "says", skip_serializing_if = "Option::is_none")]
    claims: Option<Claims>,
    /// How the message was authenticated, and whether it counts as a live reading. Set only if the verdict is `ok`.
    #[serde(skip_serializing_if = "Option::is_none")]
    evidence: Option<Evidence>,
}

/// What a message states about itself. The fields are shown even if the message fails verification, so they may be
/// forged. `observer` is the reporting host, `epoch` identifies the run of its agent, `seq` numbers the readings of
/// that run, and `path` is the publisher URL by which the message was sent.
#[derive(Debug, Clone, PartialEq, Serialize)]
struct Claims {
    observer: Option<String>,
    epoch: Option<u64>,
    seq: Option<u64>,
    path: Option<String>,
    meter: Option<String>,
    volume: Option<f64>,
    unit: Option<String>,
    resource_id: Option<String>,
    timestamp: Option<String>,
    /// Time of receipt minus the message's timestamp, in seconds.
    age_seconds: Option<f64>,
    message_id: Option<String>,
}

/// The number of received messages per verdict.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Tally(BTreeMap<&'static str, u64>);

/// The verdict for an accepted message.
const OK: &str = "ok";

impl InspectedMessage {
    /// Verifies one message as the collector would. `message` is its fields, or why it could not be decoded.
    pub(super) fn verify<K: AsRef<str> + Clone>(
        message: Result<Vec<(K, Value)>, Refusal>,
        verifier: &Verifier,
        via: Via<'_>,
        from: &str,
        now: UtcTime,
    ) -> Self {
        let claims = message
            .as_ref()
            .ok()
            .map(|fields| Claims::from_fields(fields, now));
        let outcome = message.and_then(|message| accept(message, verifier, via));
        Self::new(claims, outcome.map(|received| received.evidence), from, now)
    }

    /// Verifies a compact frame as the collector would. The frame's readings are listed even if authentication fails.
    pub(super) fn verify_frame(
        datagram: &[u8],
        verifier: &Verifier,
        via: Via<'_>,
        from: &str,
        now: UtcTime,
    ) -> Vec<Self> {
        let undecodable = |refusal| vec![Self::new(None, Err(refusal), from, now)];
        let frame = match Frame::open(datagram) {
            Ok(frame) => frame,
            Err(refusal) => return undecodable(refusal),
        };
        let proof = match frame.authenticate(verifier) {
            Ok(proof) => proof,
            Err(refusal) => return Self::unauthenticated_frame(&frame, refusal, from, now),
        };
        let readings = match frame.readings(proof) {
            Ok(readings) => readings,
            Err(refusal) => return undecodable(refusal),
        };
        let mut messages = Vec::new();
        for reading in &readings {
            let claims = Claims::from_reading(reading, now);
            let outcome = verifier
                .check_origin(reading, via)
                .map(|()| reading.evidence);
            messages.push(Self::new(Some(claims), outcome, from, now));
        }
        messages
    }

    /// Lists the readings of a frame that failed authentication, each as rejected with `refusal`.
    fn unauthenticated_frame(
        frame: &Frame<'_>,
        refusal: Refusal,
        from: &str,
        now: UtcTime,
    ) -> Vec<Self> {
        // Decoding needs an authentication method. The placeholder is never shown.
        let Ok(readings) = frame.readings(Proof::default()) else {
            return vec![Self::new(None, Err(refusal), from, now)];
        };
        let mut messages = Vec::new();
        for reading in &readings {
            let claims = Claims::from_reading(reading, now);
            messages.push(Self::new(Some(claims), Err(refusal), from, now));
        }
        messages
    }

    fn new(
        claims: Option<Claims>,
        outcome: Result<Evidence, Refusal>,
        from: &str,
        now: UtcTime,
    ) -> Self {
        let refusal = outcome.as_ref().err();
        InspectedMessage {
            at: now,
            from: from.to_owned(),
            verdict: refusal.map_or(OK, |refusal| refusal.as_str()),
            why: refusal.map(Refusal::to_string),
            claims,
            evidence: outcome.ok(),
        }
    }
}

impl Claims {
    fn from_reading(reading: &Received, now: UtcTime) -> Self {
        let identity = reading.identity.as_ref();
        Claims {
            observer: identity.map(|identity| identity.reporter.clone()),
            epoch: identity.map(|identity| identity.epoch),
            seq: identity.map(|identity| identity.seq),
            path: reading.path.clone(),
            meter: Some(reading.meter.name.clone()),
            volume: reading.volume,
            unit: reading.meter.unit.clone(),
            resource_id: Some(reading.resource_id.clone()),
            timestamp: reading.timestamp.map(|time| time.to_string()),
            age_seconds: reading.timestamp.map(|time| now.seconds_since(time)),
            message_id: Some(reading.message_id.clone()),
        }
    }

    fn from_fields<K: AsRef<str>>(message: &[(K, Value)], now: UtcTime) -> Self {
        let value = |name| entry(message, name);
        let text = |name| value(name).and_then(Value::as_str).map(str::to_owned);
        let number = |name| value(name).and_then(Value::as_u64);
        let timestamp = text("timestamp");
        let age_seconds = match timestamp.as_deref().map(UtcTime::parse) {
            Some(Ok(time)) => Some(now.seconds_since(time)),
            Some(Err(_)) | None => None,
        };
        Claims {
            observer: text("ha_observer"),
            epoch: number("ha_epoch"),
            seq: number("ha_seq"),
            path: text("ha_path"),
            meter: text("counter_name"),
            volume: value("counter_volume").and_then(Value::as_f64),
            unit: text("counter_unit"),
            resource_id: text("resource_id"),
            timestamp,
            age_seconds,
            message_id: text("message_id"),
        }
    }
}

impl fmt::Display for InspectedMessage {
    /// Formats one human-readable line. Control characters from the network are replaced to protect the terminal.
    ///
    /// ```text
    /// TIME VERDICT OBSERVER EPOCH/SEQ METER=VOLUME UNIT of RESOURCE, AGE s old, via PATH from SENDER, AUTHENTICATION
    /// ```
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.at, self.verdict)?;
        if let Some(why) = &self.why {
            write!(f, ": {why};")?;
        }
        let Some(claims) = &self.claims else {
            return write!(f, " from {}", self.from);
        };
        if self.evidence.is_none() {
            f.write_str(" unverified content:")?;
        }
        write!(
            f,
            " {} {}/{} {}={}",
            printable_or_dash(claims.observer.as_ref()),
            printable_or_dash(claims.epoch),
            printable_or_dash(claims.seq),
            printable_or_dash(claims.meter.as_ref()),
            printable_or_dash(claims.volume)
        )?;
        if let Some(unit) = claims.unit.as_ref().filter(|unit| !unit.is_empty()) {
            write!(f, " {}", printable(unit))?;
        }
        write!(f, " of {}", printable_or_dash(claims.resource_id.as_ref()))?;
        if let Some(age) = claims.age_seconds {
            write!(f, ", {age:.3} s old")?;
        }
        write!(
            f,
            ", via {} from {}",
            printable_or_dash(claims.path.as_ref()),
            self.from
        )?;
        match self.evidence.map(|evidence| evidence.proof) {
            Some(Proof::SharedSecret) => f.write_str(", shared_secret"),
            Some(Proof::HostKey(number)) => write!(f, ", host_key {number}"),
            None => Ok(()),
        }
    }
}

fn printable_or_dash(value: Option<impl ToString>) -> String {
    value.map_or("-".to_owned(), |value| printable(&value.to_string()))
}

impl Tally {
    /// Counts one message.
    pub(super) fn add(&mut self, message: &InspectedMessage) {
        *self.0.entry(message.verdict).or_default() += 1;
    }

    /// Returns the number of received messages.
    pub(super) fn total(&self) -> u64 {
        self.0.values().sum()
    }

    /// Returns the number of rejected messages.
    pub(super) fn rejected(&self) -> u64 {
        self.total() - self.0.get(OK).copied().unwrap_or(0)
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdicts: Vec<_> = self
            .0
            .iter()
            .map(|(verdict, count)| format!("{count} {verdict}"))
            .collect();
        let verdicts = verdicts.join(", ");
        let colon = if verdicts.is_empty() { "" } else { ": " };
        write!(f, "{} messages{colon}{verdicts}", self.total())
    }
}

#[cfg(test)]
mod tests {
    use ha_model::{Identity, Metadata, Meter, MeterType, Reading, Sample, Secret, Volume};
    use ha_wire::{Signing, msgpack};

    use super::*;

    const NOW: i64 = 1_462_330_923_000_000;

    fn datagram(observer: &str, secret: &str) -> Vec<u8> {
        let reading = Reading {
            identity: Identity {
                reporter: observer.to_owned(),
                epoch: 7,
                seq: 9,
            },
            message_id: "id".to_owned(),
            sample: Sample {
                meter: Meter::new("m", MeterType::Gauge, "W"),
                volume: Volume::Float(0.5),
                resource_id: "r".to_owned(),
                user_id: None,
                project_id: None,
                timestamp: UtcTime::from_unix_micros(NOW - 2_000_000),
                metadata: Metadata::new(),
            },
        };
        ha_wire::encode(
            &reading,
            "udp://h:1",
            &Signing::new("s", Secret::new(secret)),
        )
    }

    fn inspect_datagram(datagram: &[u8]) -> InspectedMessage {
        let message = msgpack::messages(datagram).remove(0);
        let verifier = Verifier::new(Secret::new("right"));
        let now = UtcTime::from_unix_micros(NOW);
        InspectedMessage::verify(message, &verifier, Via::Anywhere, "192.0.2.1:5", now)
    }

    #[test]
    fn messages_are_formatted_and_forged_ones_marked_unverified() {
        let good = inspect_datagram(&datagram("n", "right"));
        assert_eq!(
            good.to_string(),
            "2016-05-04T03:02:03.000000 ok n 7/9 m=0.5 W of r, 2.000 s old, via udp://h:1 from \
             192.0.2.1:5, shared_secret"
        );
        let json = serde_json::to_value(&good).unwrap();
        assert_eq!(json["says"]["epoch"], 7);
        assert_eq!(json["evidence"]["proof"], "shared_secret");
        assert_eq!(json["evidence"]["standing"], "live");
        let forged = inspect_datagram(&datagram("n\u{1b}[2J", "wrong"));
        let line = forged.to_string();
        assert!(line.contains("bad_signature: the message's signature is invalid: check that sender and collector have the same telemetry_secret; unverified content: n\u{fffd}[2J 7/9"), "{line}");
        assert!(forged.evidence.is_none());
        let noise = inspect_datagram(&[0xc1]);
        assert!(noise.to_string().ends_with("from 192.0.2.1:5"), "{noise}");
        let mut tally = Tally::default();
        for message in [&good, &good, &forged, &noise] {
            tally.add(message);
        }
        assert_eq!((tally.total(), tally.rejected()), (4, 2));
        assert_eq!(
            tally.to_string(),
            "4 messages: 1 bad_signature, 1 not_msgpack, 2 ok"
        );
    }
}

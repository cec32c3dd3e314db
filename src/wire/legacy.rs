//! Decides which agents of release 0.1 are still accepted, and verifies their MAC format.
//!
//! Those agents send an empty `ha_proof` unless they have a host key. With a host key, their MAC covers a different
//! encoding of the message than the current format.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;
use std::sync::Arc;

use ha_model::Value;
use hmac::Mac;
use parking_lot::RwLock;

use super::signature::HmacSha256;

/// The hosts in a database migrated from release 0.1 that have not sent a MAC in the current format yet. Clones
/// share the set, which is `None` until it has been loaded.
#[derive(Debug, Clone, Default)]
pub struct LegacyHosts(Arc<RwLock<Option<BTreeSet<String>>>>);

impl LegacyHosts {
    /// Loads the hosts listed in the database. Later calls can only remove hosts from the set. The database lags behind
    /// the verifier, so it may still list a host that has just authenticated.
    pub fn load(&self, hosts: &[String]) {
        let mut current = self.0.write();
        let mut listed: BTreeSet<String> = hosts.iter().cloned().collect();
        if let Some(previous) = current.as_ref() {
            listed.retain(|host| previous.contains(host));
        }
        *current = Some(listed);
    }

    pub(super) fn contains(&self, host: &str) -> bool {
        self.0.read().as_ref().is_some_and(|set| set.contains(host))
    }

    /// Removes a host. This runs for every authenticated message, so it takes the write lock only when needed.
    pub(super) fn remove(&self, host: &str) {
        if self.contains(host)
            && let Some(set) = &mut *self.0.write()
        {
            set.remove(host);
        }
    }
}

/// Feeds a message's entries to a MAC in the encoding of release 0.1.
///
/// After a fixed prefix, each value starts with a letter for its type: `n`ull, `f`alse, `t`rue, `i`nteger, `d`ouble,
/// `s`tring, `l`ist or `m`ap. Integers (as decimal text), strings, lists and maps continue with a 64-bit length. Map
/// keys are sorted, and have a length but no letter.
pub(super) fn digest(entries: Vec<(&str, &Value)>, mut mac: HmacSha256) -> HmacSha256 {
    mac.update(b"ceilometer-ha proof 1\0");
    write_map(&mut mac, entries);
    mac
}

fn write_map(mac: &mut HmacSha256, mut entries: Vec<(&str, &Value)>) {
    entries.sort_unstable_by_key(|(key, _)| *key);
    write_header(mac, b"m", entries.len());
    for (key, value) in entries {
        write_text(mac, b"", key);
        write_value(mac, value);
    }
}

fn write_value(mac: &mut HmacSha256, value: &Value) {
    match value {
        Value::Null => mac.update(b"n"),
        Value::Bool(false) => mac.update(b"f"),
        Value::Bool(true) => mac.update(b"t"),
        Value::Int(number) => write_text(mac, b"i", &number.to_string()),
        Value::Float(number) => {
            // Normalise NaN, because JSON does not preserve its bit pattern.
            let number = if number.is_nan() { f64::NAN } else { *number };
            mac.update(b"d");
            mac.update(&number.to_be_bytes());
        }
        Value::Text(text) => write_text(mac, b"s", text),
        Value::List(items) => {
            write_header(mac, b"l", items.len());
            for item in items {
                write_value(mac, item);
            }
        }
        Value::Map(entries) => {
            let entries = entries.iter().map(|(key, value)| (key.as_str(), value));
            write_map(mac, entries.collect());
        }
    }
}

fn write_text(mac: &mut HmacSha256, tag: &[u8], text: &str) {
    write_header(mac, tag, text.len());
    mac.update(text.as_bytes());
}

fn write_header(mac: &mut HmacSha256, tag: &[u8], length: usize) {
    mac.update(tag);
    mac.update(&(length as u64).to_be_bytes());
}

//! Reads which key each host authenticated with, and when.
//!
//! Operators use this information to retire keys. A restarted collector uses it to learn which hosts must authenticate.

use std::collections::BTreeMap;

use crate::error::StoreError;
use crate::session::{DbSession, FromRow, SqlRow};

/// How long after its last use a key still counts as in use, in seconds. This covers an agent that is down overnight
/// and has not yet switched to a new key.
const IN_USE_SECONDS: f64 = 24.0 * 3600.0;

/// A record that a host authenticated with a key.
#[derive(Debug, Clone, PartialEq)]
pub struct HostKeyUse {
    /// The host.
    pub host: String,
    /// The key's number.
    pub number: u32,
    /// How long ago the host first used the key.
    pub first_seconds_ago: f64,
    /// How long ago the host last used the key, accurate to a minute.
    pub last_seconds_ago: f64,
}

impl FromRow for HostKeyUse {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        Ok(HostKeyUse {
            host: row.read()?,
            number: row.read()?,
            first_seconds_ago: row.read()?,
            last_seconds_ago: row.read()?,
        })
    }
}

/// Reads all key uses, except those of key 0, which is derived from the shared secret.
pub(crate) async fn uses(session: &mut DbSession) -> Result<Vec<HostKeyUse>, StoreError> {
    let text = "SELECT observer, number, (now - first_used_at) / 1e6, (now - last_used_at) / 1e6 \
         FROM ha_host_key CROSS JOIN ha_clock WHERE number > 0 ORDER BY observer, number";
    session
        .fetch_all("failed to read host key usage", text, vec![])
        .await
}

/// Lists the hosts that need each key. Of the keys that a host recently used, it needs only the newest, which has the
/// highest number.
pub fn users(uses: Vec<HostKeyUse>) -> BTreeMap<u32, Vec<String>> {
    let mut newest_key_by_host: BTreeMap<String, u32> = BTreeMap::new();
    for used in uses {
        if used.last_seconds_ago < IN_USE_SECONDS {
            let number = newest_key_by_host.entry(used.host).or_default();
            *number = used.number.max(*number);
        }
    }
    let mut hosts_by_key: BTreeMap<u32, Vec<String>> = BTreeMap::new();
    for (host, number) in newest_key_by_host {
        hosts_by_key.entry(number).or_default().push(host);
    }
    hosts_by_key
}

//! Encodes and decodes `agent.json` in every released format.
//!
//! Pure: no I/O and no clock.
//!
//! | version | gateways that have answered | resolved names |
//! |---|---|---|
//! | 1 | `answered`: the interface name | `names`: one address |
//! | 2 | `routes`: route type and subnet | `addresses`: several |
//!
//! Early files of both formats have no `version` field. The two formats use different keys, so one parser handles both.
//! The parser ignores unknown keys, so raise the version only for a change that older agents would misread.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::pollsters::storage_memory::MemorySnapshot;

/// The format that this release writes.
const VERSION: u64 = 2;

/// The contents of the state file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Saved {
    /// Identifies the agent's latest run, and increases with every start.
    pub(super) epoch: u64,
    /// What the agent has learnt, such as which storage gateways have answered.
    pub(super) gateways: MemorySnapshot,
}

/// The JSON layout of the file, in either format.
#[derive(Serialize, Deserialize)]
struct Document {
    version: Option<u64>,
    epoch: u64,
    #[serde(default)]
    gateways: Gateways,
}

#[derive(Default, Serialize, Deserialize)]
struct Gateways {
    #[serde(flatten)]
    snapshot: MemorySnapshot,
    /// The resolved names of format 1. They are read and converted, but never written.
    #[serde(default, skip_serializing)]
    names: BTreeMap<String, IpAddr>,
}

impl Saved {
    /// Fails with `Unsupported` for a newer format and with `InvalidData` for a corrupt file.
    pub(super) fn decode(text: &str) -> io::Result<Self> {
        let corrupt = |error| {
            io::Error::new(
                ErrorKind::InvalidData,
                format!("agent.json is corrupt: {error}"),
            )
        };
        let json: serde_json::Value = serde_json::from_str(text).map_err(corrupt)?;
        // Check the version first, so that a newer file with another layout is not mistaken for a corrupt one.
        let version = json.get("version").and_then(serde_json::Value::as_u64);
        if let Some(version) = version
            && version > VERSION
        {
            let message = format!(
                "agent.json has format version {version}, but this release supports up to {VERSION}; upgrade the agent"
            );
            return Err(io::Error::new(ErrorKind::Unsupported, message));
        }
        let Document {
            epoch, gateways, ..
        } = serde_json::from_value(json).map_err(corrupt)?;
        let Gateways {
            mut snapshot,
            names,
        } = gateways;
        // Convert format 1, which had one address per name.
        for (name, address) in names {
            let addresses = snapshot.memory.addresses.entry(name).or_default();
            addresses.insert(address);
        }
        Ok(Saved {
            epoch,
            gateways: snapshot,
        })
    }

    /// Encodes the state in the current format.
    pub(super) fn encode(&self) -> serde_json::Result<String> {
        serde_json::to_string_pretty(&Document {
            version: Some(VERSION),
            epoch: self.epoch,
            gateways: Gateways {
                snapshot: self.gateways.clone(),
                names: BTreeMap::new(),
            },
        })
    }
}

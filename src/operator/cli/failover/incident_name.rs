//! Lets an operator name an incident by its ID or by its host.

use std::fmt;

use ha_decider::journal::{IncidentFilter, Journal};
use ha_decider_core::Incident;
use ha_model::UtcTime;
use ha_support::text::printable;

use super::{Failure, resolve_host};

/// An argument that names an incident. A number is always an ID.
#[derive(Debug, Clone)]
pub(super) enum IncidentName {
    Id(u64),
    Host(String),
}

impl IncidentName {
    pub(super) fn parse(text: &str) -> Result<IncidentName, &'static str> {
        match text.parse() {
            Ok(id) if id > 0 => Ok(IncidentName::Id(id)),
            _ if text.bytes().all(|byte| byte.is_ascii_digit()) => {
                Err("expected an incident ID, as listed by compute-ha incidents, or a host")
            }
            _ => Ok(IncidentName::Host(text.to_owned())),
        }
    }

    /// Returns the ID, which for a host is that of its open incident.
    pub(super) async fn open(&self, journal: &Journal) -> Result<u64, Failure> {
        let id = self.find(journal, 0).await?;
        id.ok_or_else(|| "the host has no open incident".into())
    }

    /// Like [`Self::open`], but falls back to the host's latest closed incident.
    pub(super) async fn latest(&self, journal: &Journal) -> Result<u64, Failure> {
        let id = self.find(journal, 1).await?;
        id.ok_or_else(|| "the host has had no incident".into())
    }

    async fn find(&self, journal: &Journal, closed_max: u32) -> Result<Option<u64>, Failure> {
        let host = match self {
            IncidentName::Id(id) => return Ok(Some(*id)),
            IncidentName::Host(name) => resolve_host(journal, name).await?,
        };
        let filter = IncidentFilter {
            host: Some(&host),
            closed_since: UtcTime::from_unix_micros(0),
            closed_max,
        };
        // A host may have an alarm beside its incident. Only the incident has something to approve or recover.
        let rank = |incident: &&Incident| (incident.closed.is_some(), incident.is_alarm());
        let incidents = journal.incidents(filter).await?;
        Ok(incidents
            .iter()
            .min_by_key(rank)
            .map(|incident| incident.id))
    }
}

impl fmt::Display for IncidentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            IncidentName::Id(id) => write!(f, "incident {id}"),
            IncidentName::Host(host) => write!(f, "the incident of {}", printable(host)),
        }
    }
}

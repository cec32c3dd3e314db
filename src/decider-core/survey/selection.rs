//! Decides which instances are selected for evacuation. An exclusion from any source overrides all inclusions.

use crate::{MarkSource, Policy, Server};

/// The metadata key that the InstanceHA service uses to mark evacuable instances.
pub const MARK_KEY: &str = "evacuable";

/// The metadata keys that include or exclude an instance. `HA_Enabled` is the key that Masakari uses.
const METADATA_KEYS: [&str; 2] = ["HA_Enabled", MARK_KEY];

/// Why an instance is not meant to be evacuated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum OptOut {
    #[error("its project is in excluded_projects")]
    ExcludedProject,
    #[error("its project is not in included_projects")]
    OtherProject,
    #[error("its metadata excludes it")]
    Metadata,
    #[error("evacuable is false on its {0}")]
    Mark(MarkSource),
    #[error("it is an amphora, which Octavia replaces")]
    Amphora,
    #[error(
        "opt_in is set, and neither its metadata nor its flavor, image or aggregate includes it"
    )]
    Unmarked,
}

impl Server {
    pub(crate) fn opt_out(&self, policy: &Policy) -> Option<OptOut> {
        let is_listed = policy.included_projects.contains(&self.project);
        let own = METADATA_KEYS.iter().flat_map(|key| self.values(key));
        let own = own.filter_map(boolean).min();
        let marks = self
            .marks
            .iter()
            .filter_map(|(source, it)| Some((boolean(it.trim())?, *source)));
        match (own, marks.min()) {
            _ if policy.excluded_projects.contains(&self.project) => Some(OptOut::ExcludedProject),
            _ if !is_listed && !policy.included_projects.is_empty() => Some(OptOut::OtherProject),
            (Some(false), _) => Some(OptOut::Metadata),
            (_, Some((false, source))) => Some(OptOut::Mark(source)),
            (Some(true), _) => None,
            _ if self.is_amphora() => Some(OptOut::Amphora),
            (_, None) if policy.opt_in && !is_listed => Some(OptOut::Unmarked),
            _ => None,
        }
    }

    /// Whether the instance is an Octavia load balancer (an amphora). Octavia replaces a failed amphora itself, and an
    /// evacuated amphora would start without its keys.
    fn is_amphora(&self) -> bool {
        let id = self.name.strip_prefix("amphora-");
        id.is_some_and(|id| id.split('-').map(str::len).eq([8, 4, 4, 4, 12]))
    }

    pub(crate) fn values<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        let entries = self
            .metadata
            .iter()
            .filter(|(name, _)| name.eq_ignore_ascii_case(key));
        entries.map(|(_, value)| value.trim())
    }
}

/// Parses a boolean in the spellings that oslo.utils accepts.
pub(crate) fn boolean(value: &str) -> Option<bool> {
    match value.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" | "on" | "y" | "yes" => Some(true),
        "0" | "f" | "false" | "off" | "n" | "no" => Some(false),
        _ => None,
    }
}

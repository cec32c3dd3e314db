//! Decides which instances are selected for evacuation. An exclusion from any source overrides all inclusions.
//!
//! The sources are the policy's lists of projects, the instance's own metadata, and *marks*: the key `evacuable` on its
//! flavor, its image or an aggregate of its host.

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
    /// Returns why the instance is not meant to be evacuated. The first rule that applies decides.
    pub(crate) fn opt_out(&self, policy: &Policy) -> Option<OptOut> {
        if policy.excluded_projects.contains(&self.project) {
            return Some(OptOut::ExcludedProject);
        }
        let is_project_included = policy.included_projects.contains(&self.project);
        if !is_project_included && !policy.included_projects.is_empty() {
            return Some(OptOut::OtherProject);
        }

        if self.has_metadata_flag(false) {
            return Some(OptOut::Metadata);
        }
        if let Some(source) = self.first_mark_with(false) {
            return Some(OptOut::Mark(source));
        }

        // The instance's own metadata is tested before the rule for amphorae, so it can include one. A mark on its
        // flavor, image or aggregate cannot.
        if self.has_metadata_flag(true) {
            return None;
        }
        if self.is_amphora() {
            return Some(OptOut::Amphora);
        }
        let is_included = is_project_included || self.first_mark_with(true).is_some();
        if policy.opt_in && !is_included {
            return Some(OptOut::Unmarked);
        }
        None
    }

    /// Whether one of the `METADATA_KEYS` has this value in the instance's metadata.
    fn has_metadata_flag(&self, is_evacuable: bool) -> bool {
        METADATA_KEYS
            .iter()
            .flat_map(|key| self.metadata_values(key))
            .any(|value| parse_boolean(value) == Some(is_evacuable))
    }

    /// Returns where `evacuable` has this value: on the instance's flavor, its image or an aggregate.
    fn first_mark_with(&self, is_evacuable: bool) -> Option<MarkSource> {
        self.marks
            .iter()
            .filter(|(_, text)| parse_boolean(text.trim()) == Some(is_evacuable))
            .map(|(source, _)| *source)
            .min()
    }

    /// Whether the instance is an Octavia load balancer (an amphora). Octavia replaces a failed amphora itself, and an
    /// evacuated amphora would start without its keys.
    fn is_amphora(&self) -> bool {
        // Octavia names it `amphora-UUID`. A UUID has five groups of these lengths.
        let id = self.name.strip_prefix("amphora-");
        id.is_some_and(|id| id.split('-').map(str::len).eq([8, 4, 4, 4, 12]))
    }

    /// The values of a metadata key, in any letter case.
    pub(crate) fn metadata_values<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        let entries = self
            .metadata
            .iter()
            .filter(|(name, _)| name.eq_ignore_ascii_case(key));
        entries.map(|(_, value)| value.trim())
    }
}

/// Parses a boolean in the spellings that oslo.utils accepts.
pub(crate) fn parse_boolean(value: &str) -> Option<bool> {
    match value.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" | "on" | "y" | "yes" => Some(true),
        "0" | "f" | "false" | "off" | "n" | "no" => Some(false),
        _ => None,
    }
}

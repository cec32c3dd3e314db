//! Selects hosts and instances of the coverage report.
//!
//! Pure: no I/O and no clock.

use ha_decider_core::coverage::{Finding, HostRow, InstanceRow, Protection, Reason};
use serde::Deserialize;

/// Coverage filters. An empty value matches everything.
#[derive(Debug, Default, PartialEq, Eq, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
pub(in crate::dashboard) struct CoverageFilter {
    /// Substring of a host or instance name, or a full instance UUID.
    pub(super) name: String,
    /// `protected`, `unverified`, `needs_approval` or `unprotected`.
    pub(super) protection: String,
    /// The code of a finding, such as `local_disk`.
    pub(super) reason: String,
}

/// A selected host and its matching instances. A host is selected if it matches the filter itself or has a matching
/// instance.
pub(super) struct Match<'r> {
    pub(super) host: &'r HostRow,
    pub(super) instances: Vec<&'r InstanceRow>,
}

impl CoverageFilter {
    /// Returns the matches in the order of `hosts`, or an error that names the invalid parameter.
    pub(super) fn apply<'r>(&self, hosts: &'r [HostRow]) -> Result<Vec<Match<'r>>, String> {
        let expected = "protected, unverified, needs_approval or unprotected";
        let protections = Protection::ALL.map(|level| (level.as_str(), level));
        let protection = parse_code("protection", &self.protection, &protections, expected)?;
        let reasons = Reason::ALL.map(|reason| (reason.as_str(), reason));
        let reason = parse_code(
            "reason",
            &self.reason,
            &reasons,
            "a code such as local_disk",
        )?;
        let name = self.name.trim().to_lowercase();
        let has_name = |text: &str| name.is_empty() || text.to_lowercase().contains(&name);
        let has_protection = |actual| protection.is_none_or(|wanted| wanted == actual);
        let has_reason = |findings: &[Finding]| {
            reason.is_none_or(|wanted| findings.iter().any(|finding| finding.reason == wanted))
        };
        let mut matches = Vec::new();
        for host in hosts {
            let host_has_name = has_name(&host.host);
            let host_has_reason = has_reason(&host.findings);
            // An instance inherits a match of its host's name or findings.
            let instances: Vec<_> = host
                .instances
                .iter()
                .filter(|instance| has_protection(instance.protection))
                .filter(|instance| host_has_reason || has_reason(&instance.findings))
                .filter(|instance| host_has_name || instance.id == name || has_name(&instance.name))
                .collect();
            let host_matches = host_has_name && host_has_reason && has_protection(host.worst());
            if host_matches || !instances.is_empty() {
                matches.push(Match { host, instances });
            }
        }
        Ok(matches)
    }
}

/// Looks up a parameter's value among `codes`. An empty value gives `None`.
fn parse_code<T: Copy>(
    parameter: &str,
    text: &str,
    codes: &[(&str, T)],
    expected: &str,
) -> Result<Option<T>, String> {
    if text.is_empty() {
        return Ok(None);
    }
    match codes.iter().find(|(name, _)| *name == text) {
        Some((_, code)) => Ok(Some(*code)),
        None => Err(format!("invalid {parameter} {text:?}: expected {expected}")),
    }
}

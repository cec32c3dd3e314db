//! Selects hosts and instances of the coverage report.
//!
//! Pure: no I/O and no clock.

use ha_decider_core::coverage::{Finding, HostRow, InstanceRow, Protection, Reason};
use ha_status::is_id_of;
use serde::Deserialize;

/// Coverage filters. An empty value matches everything.
#[derive(Debug, Default, PartialEq, Eq, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
pub(in crate::dashboard) struct CoverageFilter {
    /// Substring of a host or instance name, or an instance's UUID or its first eight characters.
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
        let criteria = self.parse()?;
        Ok(hosts
            .iter()
            .filter_map(|host| criteria.select(host))
            .collect())
    }

    fn parse(&self) -> Result<Criteria, String> {
        let expected = "protected, unverified, needs_approval or unprotected";
        let protections = Protection::ALL.map(|level| (level.as_str(), level));
        let protection = parse_code("protection", &self.protection, &protections, expected)?;

        let expected = "a code such as local_disk";
        let reasons = Reason::ALL.map(|reason| (reason.as_str(), reason));
        let reason = parse_code("reason", &self.reason, &reasons, expected)?;

        Ok(Criteria {
            name: self.name.trim().to_lowercase(),
            protection,
            reason,
        })
    }
}

/// A validated filter. An empty name and `None` match everything.
struct Criteria {
    /// In lower case.
    name: String,
    protection: Option<Protection>,
    reason: Option<Reason>,
}

impl Criteria {
    /// Returns the host with its matching instances, or `None` if neither it nor any of them matches.
    fn select<'r>(&self, host: &'r HostRow) -> Option<Match<'r>> {
        let host_name_matches = self.matches_name(&host.host);
        let host_reason_matches = self.matches_reason(&host.findings);
        // A search for a host's name lists all its instances, and a host's findings apply to all its instances.
        let instances: Vec<_> = host
            .instances
            .iter()
            .filter(|instance| self.matches_protection(instance.protection))
            .filter(|instance| host_reason_matches || self.matches_reason(&instance.findings))
            .filter(|instance| host_name_matches || self.matches_instance_name_or_id(instance))
            .collect();
        // A host is judged by the lowest protection among itself and its instances.
        let host_matches =
            host_name_matches && host_reason_matches && self.matches_protection(host.worst());
        if host_matches || !instances.is_empty() {
            Some(Match { host, instances })
        } else {
            None
        }
    }

    fn matches_name(&self, name: &str) -> bool {
        self.name.is_empty() || name.to_lowercase().contains(&self.name)
    }

    fn matches_instance_name_or_id(&self, instance: &InstanceRow) -> bool {
        is_id_of(&self.name, &instance.id) || self.matches_name(&instance.name)
    }

    fn matches_protection(&self, protection: Protection) -> bool {
        self.protection.is_none_or(|wanted| wanted == protection)
    }

    fn matches_reason(&self, findings: &[Finding]) -> bool {
        self.reason
            .is_none_or(|wanted| findings.iter().any(|finding| finding.reason == wanted))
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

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
pub(super) type Match<'r> = (&'r HostRow, Vec<&'r InstanceRow>);

impl CoverageFilter {
    /// Returns the matches in the order of `hosts`, or an error that names the invalid parameter.
    pub(super) fn apply<'r>(&self, hosts: &'r [HostRow]) -> Result<Vec<Match<'r>>, String> {
        let expected = "protected, unverified, needs_approval or unprotected";
        let protections = Protection::ALL.map(|it| (it.as_str(), it));
        let protection = parse("protection", &self.protection, &protections, expected)?;
        let reasons = Reason::ALL.map(|it| (it.as_str(), it));
        let reason = parse(
            "reason",
            &self.reason,
            &reasons,
            "a code such as local_disk",
        )?;
        let name = self.name.trim().to_lowercase();
        let has_name = |text: &str| name.is_empty() || text.to_lowercase().contains(&name);
        let has_protection = |actual| protection.is_none_or(|wanted| wanted == actual);
        let has_reason = |findings: &[Finding]| {
            reason.is_none_or(|wanted| findings.iter().any(|it| it.reason == wanted))
        };
        let select = |host: &'r HostRow| {
            let (is_named, is_affected) = (has_name(&host.host), has_reason(&host.findings));
            let instances = Vec::from_iter(host.instances.iter().filter(|instance| {
                has_protection(instance.protection)
                    && (is_affected || has_reason(&instance.findings))
                    && (is_named || instance.id == name || has_name(&instance.name))
            }));
            let is_match = is_named && is_affected && has_protection(host.worst());
            (is_match || !instances.is_empty()).then_some((host, instances))
        };
        Ok(hosts.iter().filter_map(select).collect())
    }
}

fn parse<T: Copy>(
    parameter: &str,
    text: &str,
    codes: &[(&str, T)],
    expected: &str,
) -> Result<Option<T>, String> {
    match codes.iter().find(|(name, _)| *name == text) {
        None if !text.is_empty() => {
            Err(format!("invalid {parameter} {text:?}: expected {expected}"))
        }
        found => Ok(found.map(|(_, code)| *code)),
    }
}

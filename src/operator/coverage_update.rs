//! Corrects a stored coverage report for what its author could not know.
//!
//! Pure: no I/O and no clock.

use ha_decider::journal::DeciderStatus;
use ha_decider_core::coverage::{Finding, HostRow, Protection, Reason, Summary};
use ha_model::UtcTime;
use ha_status::i18n::Language;

/// The age at which a coverage report or an audit no longer counts. The leader makes both at least every five minutes.
pub(crate) const REPORT_AGE_MAX_SECONDS: f64 = 900.0;

/// Says why a report may no longer be true. `leader` is the status of the leading decider.
pub(crate) fn why_outdated(
    summary: &Summary,
    leader: Option<&DeciderStatus>,
    now: UtcTime,
    language: Language,
) -> Option<String> {
    if now.seconds_since(summary.at) > REPORT_AGE_MAX_SECONDS {
        Some(language.text("coverage-expired"))
    } else if leader.is_some_and(|status| status.is_coverage_outdated) {
        Some(language.text("coverage-outdated"))
    } else {
        None
    }
}

/// Marks everything as unprotected. The last report outlives the deciders, and nothing is recovered without one.
pub(crate) fn add_missing_decider(summary: &mut Summary, hosts: &mut [HostRow]) {
    let reason = Reason::NoDecider;
    let finding = Finding {
        reason,
        effect: reason.effect(),
        message: "no decider is running".to_owned(),
        remedy: reason.remedy().to_owned(),
    };
    for host in hosts.iter_mut() {
        host.findings.insert(0, finding.clone());
        host.protection = Protection::Unprotected;
        for instance in &mut host.instances {
            instance.protection = Protection::Unprotected;
        }
    }
    let instances = hosts.iter().flat_map(|host| &host.instances);
    summary.instances = instances.map(|instance| instance.protection).collect();
    summary.hosts = hosts.iter().map(|host| host.protection).collect();
    for domain in &mut summary.domains {
        domain.waiting += domain.recovered;
        domain.recovered = 0;
        if domain.waiting > 0 {
            domain.reasons = [(reason, domain.waiting)].into();
        }
    }
}

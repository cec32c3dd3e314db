//! Checks that a person would learn of a failover that needs one.
//!
//! The leader reports the same about its own configuration. This check also covers a standby, and a decider that has
//! not started yet.
//!
//! Pure: no I/O and no clock.

use ha_config::Settings;
use ha_decider_core::coverage::Reason;
use ha_doctor::code::Severity;
use ha_doctor::{Check, Finding};

/// Whether the configuration has mail, a webhook or a declared Prometheus.
pub(super) fn has_listener(settings: &Settings) -> bool {
    let notify = &settings.notify;
    !notify.mail_to.is_empty() || notify.webhook_url_file.is_some() || notify.prometheus_alerts
}

/// Reports a configuration outside `observe` mode that notifies nobody, unless `findings` has the leader's report of it.
pub(super) fn check(settings: &Settings, findings: &[Finding]) -> Option<Finding> {
    let code = Reason::NobodyTold.as_str();
    let is_reported = findings.iter().any(|finding| finding.code == code);
    if is_reported || !settings.decider.may_act() || has_listener(settings) {
        return None;
    }
    let found = "this host has none of [decider] mail_to, webhook_url_file and prometheus_alerts, so nobody would be \
                 told that a failover needs a person";
    let remedy = Reason::NobodyTold.remedy();
    let finding = Finding::foreign(code, Check::Host, Severity::Fail, found, remedy);
    Some(finding.about(code).in_area("coverage"))
}

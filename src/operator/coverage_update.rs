//! Corrects a stored coverage report for what its author could not know.
//!
//! Pure: no I/O and no clock.

use ha_decider_core::coverage::{Finding, HostRow, Protection, Reason, Summary};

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

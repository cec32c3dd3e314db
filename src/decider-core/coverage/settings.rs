//! Finds the settings and marks that have no effect.

use std::collections::BTreeSet;

use super::input::Input;
use super::reasons::{Finding, Reason};

pub(super) fn findings(input: &Input) -> Vec<Finding> {
    let (policy, facts, cloud) = (&input.policy, &input.facts, &input.cloud);
    let mut findings = Vec::new();
    let clusters = BTreeSet::from_iter(facts.hosts.values().map(|host| &host.cluster));
    for name in policy
        .cluster_modes
        .keys()
        .filter(|it| !clusters.contains(it))
    {
        let similar = clusters.iter().find(|it| it.eq_ignore_ascii_case(name));
        let hint = similar.map_or(String::new(), |it| {
            format!("; the hosts of {it:?} are in {} mode", policy.mode_of(it))
        });
        let message = format!("cluster_modes names {name:?}, but no host is in that cluster{hint}");
        findings.push(Reason::UnusedSetting.because(message));
    }
    let projects = BTreeSet::from_iter(cloud.workloads.iter().map(|it| &it.server.project));
    for (option, listed) in [
        ("included_projects", &policy.included_projects),
        ("excluded_projects", &policy.excluded_projects),
        ("trusted_projects", &policy.trusted_projects),
    ] {
        for id in listed.iter().filter(|it| !projects.contains(it)) {
            let message = format!("{option} names {id:?}, but no instance has that project ID");
            findings.push(Reason::UnusedSetting.because(message));
        }
    }
    for (source, error) in &cloud.unread_marks {
        let message = format!(
            "evacuable cannot be read from {source}s, so new marks there are ignored: {error}"
        );
        findings.push(Reason::MarksUnread.because(message));
    }
    findings
}

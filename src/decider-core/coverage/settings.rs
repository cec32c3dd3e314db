//! Finds the settings and marks that have no effect.

use std::collections::BTreeSet;

use super::input::Input;
use super::reasons::{Finding, Reason};

pub(super) fn findings(input: &Input) -> Vec<Finding> {
    let Input {
        policy,
        facts,
        cloud,
        ..
    } = input;
    let mut findings = Vec::new();
    let clusters: BTreeSet<&String> = facts.hosts.values().map(|host| &host.cluster).collect();
    for name in policy.cluster_modes.keys() {
        if clusters.contains(name) {
            continue;
        }
        // Cluster names are case-sensitive, which is easy to miss.
        let similar = clusters
            .iter()
            .find(|cluster| cluster.eq_ignore_ascii_case(name));
        let hint = similar.map_or(String::new(), |cluster| {
            format!(
                "; the hosts of {cluster:?} are in {} mode",
                policy.mode_of(cluster)
            )
        });
        let message = format!("cluster_modes names {name:?}, but no host is in that cluster{hint}");
        findings.push(Reason::UnusedSetting.because(message));
    }
    let projects: BTreeSet<&String> = cloud.servers.iter().map(|server| &server.project).collect();
    for (option, listed) in [
        ("included_projects", &policy.included_projects),
        ("excluded_projects", &policy.excluded_projects),
        ("trusted_projects", &policy.trusted_projects),
    ] {
        for id in listed.iter().filter(|id| !projects.contains(id)) {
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

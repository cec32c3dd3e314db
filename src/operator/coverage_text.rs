//! Words for the parts of a coverage report that the command, the dashboard and `doctor` all show.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use ha_decider_core::coverage::{HostFailure, Reason, Summary};
use ha_support::text::printable;

/// Risks that the report cannot check, because neither Nova's listings nor the agents show them. Each could prevent a
/// recovery or make it unsafe.
pub(super) const UNCHECKED: [&str; 5] = [
    "guests that libvirt-guests or Nova starts at boot",
    "whether every API server has the same policy",
    "the targets' network agents",
    "accelerator ports",
    "scheduler constraints such as zones, anti-affinity, NUMA and PCI devices",
];

pub(super) fn failure_name(failure: HostFailure) -> &'static str {
    match failure {
        HostFailure::Crash => "crash",
        HostFailure::StorageLoss => "storage loss",
        HostFailure::PowerLoss => "total power loss",
    }
}

/// Such as `1 of 3 recovered; 2 wait for a person (bmc_only)`.
pub(super) fn describe_outcome(recovered: usize, reasons: &BTreeMap<Reason, usize>) -> String {
    let waiting: usize = reasons.values().sum();
    let text = format!("{recovered} of {} recovered", recovered + waiting);
    let reasons: Vec<_> = reasons.keys().map(|reason| reason.as_str()).collect();
    let reasons = reasons.join(", ");
    match waiting {
        0 => text,
        1 => format!("{text}; 1 waits for a person ({reasons})"),
        _ => format!("{text}; {waiting} wait for a person ({reasons})"),
    }
}

/// Lists `absorbable_failures`, as in `2 (east), 0 (west)`.
pub(super) fn describe_headroom(summary: &Summary) -> String {
    let describe = |(cluster, count): (&String, &usize)| match cluster.as_str() {
        "" => count.to_string(),
        name => format!("{count} ({})", printable(name)),
    };
    let clusters: Vec<_> = summary.absorbable_failures.iter().map(describe).collect();
    clusters.join(", ")
}

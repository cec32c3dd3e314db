//! Compares what the failover of a whole rack costs per guest with that of two small hosts.
//!
//! The collector, the decider and MariaDB are real. The agents, OpenStack, Ceph and the BMCs are simulated. The hosts
//! lose their power together with their BMCs, so they are fenced by Ceph's blocklist.
//!
//! `cargo bench --bench rack` runs both cases, and `-- small` or `-- large` only one. It fails if a guest is not
//! recovered, an operator is called, or the leader loses its lease. `-- audit` measures the [`audit`] of 50,000
//! instances instead.

// A benchmark reads the clock and may panic on the first error.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::cast_precision_loss,
    missing_docs
)]

mod agents;
mod audit;
mod cloud;
mod controller;
mod costs;
mod devices;
mod openstack;
mod outage;
mod region;
mod samples;
#[path = "../../tests/support/mod.rs"]
mod support;

use std::env;
use std::process::ExitCode;

use crate::outage::{HOSTS, Outage, Outcome};

const SMALL: Outage = Outage {
    failed_hosts: 2,
    guests_per_host: 10,
};
const LARGE: Outage = Outage {
    failed_hosts: 20,
    guests_per_host: 100,
};

fn main() -> ExitCode {
    let has = |word: &str| env::args().any(|argument| argument == word);
    let has_passed = if has("audit") {
        audit::measure()
    } else {
        compare_outages(has("small"), has("large"))
    };
    if has_passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn compare_outages(has_small: bool, has_large: bool) -> bool {
    let outages = match (has_small, has_large) {
        (true, false) => vec![SMALL],
        (false, true) => vec![LARGE],
        _ => vec![SMALL, LARGE],
    };
    let outcomes: Vec<Outcome> = outages.into_iter().map(measure).collect();
    if let [small, large] = &outcomes[..] {
        println!("the rack's costs as multiples of those of two hosts");
        large.costs.print_ratios(&small.costs);
    }
    let is_clean = |outcome: &Outcome| outcome.needs.is_empty() && outcome.lease_changes == 0;
    outcomes.iter().all(is_clean)
}

fn measure(outage: Outage) -> Outcome {
    println!(
        "{} of {HOSTS} hosts with {} guests each lose their power",
        outage.failed_hosts, outage.guests_per_host
    );
    let outcome = outage.run();
    println!(
        "  first fence after {:.0?}; all {} guests run after {:.0?}",
        outcome.fenced_after, outcome.costs.guests, outcome.running_after
    );
    println!("  lease changes: {}", outcome.lease_changes);
    println!("  needs raised: {}", outcome.needs.len());
    for need in &outcome.needs {
        println!("    {need}");
    }
    println!(
        "  costs in the {:.0} s from the first fence until every incident is evacuated",
        outcome.costs.failover.seconds
    );
    outcome.costs.print();
    outcome
}

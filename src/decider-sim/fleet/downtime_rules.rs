//! Counts one guest's downtime against three time limits. Each rule is named for its violation:
//!
//! - **Worse:** a guest may be down at most 2 min longer than in a copy of the cloud that has no decider.
//! - **Late:** once there is a safe way to run a guest, it must run within 10 min.
//! - **Slow:** after a fault that nothing else coincides with, a guest that could be evacuated or restarted must run
//!   within the limit that `kinds.rs` gives for that kind of fault.
//!
//! `downtime.rs` calls each rule once per simulated second. An [`Excuse`] is an accepted reason for waiting, such as an
//! outage of Nova. A second that has one counts against no rule, and restarts the clocks of Late and Slow.

use std::collections::BTreeMap;

use super::excuses::Excuse;
use crate::world::Seconds;
use crate::world::faults::HostFault;
use crate::world::machine::{BOOT_TIME, Machine};

/// How much longer a guest may be down with the decider than without it.
const EXTRA_MAX: Seconds = 120;
/// An outage is over once the guest has worked for this long with and without the decider.
const OUTAGE_OVER_AFTER: Seconds = 120;
/// How long a guest may wait once there is a safe way to run it.
const WAIT_MAX: Seconds = 600;
/// How much longer a failover may take with a slow BMC, which answers five requests in turn.
const SLOW_BMC_DELAY: Seconds = 75;

/// What the rules have found about one guest.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// The first violation of a rule.
    pub violation: Option<String>,
    /// Whether the guest has passed the limit of the rule Late or Worse, with or without an excuse.
    is_over_a_limit: bool,
    excused_seconds: BTreeMap<Excuse, Seconds>,
}

impl Findings {
    /// If the guest has passed a limit, returns the excuse that applied for the longest time.
    pub(super) fn main_excuse(&self) -> Option<Excuse> {
        if !self.is_over_a_limit {
            return None;
        }
        let entries = self.excused_seconds.iter();
        let longest = entries.max_by_key(|(_, seconds)| **seconds);
        longest.map(|(excuse, _)| *excuse)
    }

    fn count_excused_second(&mut self, excuse: Excuse) {
        *self.excused_seconds.entry(excuse).or_default() += 1;
    }
}

/// Compares the guest's downtime with and without the decider. The difference is its *extra* downtime.
#[derive(Debug, Default)]
pub(super) struct WorseRule {
    pub down_with_decider: Seconds,
    pub down_without_decider: Seconds,
    /// An addition to the limit: one boot of the guest's host, if the decider had to switch that host off or on.
    pub boot_allowance: Seconds,
    /// The part of the extra downtime that has an excuse.
    extra_excused: Seconds,
    /// The part of the extra downtime that belongs to earlier outages.
    extra_in_earlier_outages: Seconds,
    /// For how long the guest has worked in both clouds.
    worked_in_both_for: Seconds,
}

impl WorseRule {
    /// Adds one second to the totals. This is called whether or not the guest is down.
    pub(super) fn count_second(&mut self, is_down_with_decider: bool, is_down_without: bool) {
        if is_down_with_decider {
            self.down_with_decider += 1;
        }
        if is_down_without {
            self.down_without_decider += 1;
        }
        if is_down_with_decider || is_down_without {
            self.worked_in_both_for = 0;
        } else {
            self.worked_in_both_for += 1;
        }
        // The comparison starts afresh, so that one outage does not affect how the next is judged.
        if self.worked_in_both_for == OUTAGE_OVER_AFTER {
            self.extra_in_earlier_outages = self.total_extra();
            self.extra_excused = 0;
        }
    }

    /// Judges a second in which the guest is down, and would work without the decider.
    pub(super) fn check(&mut self, excuse: Option<Excuse>, now: Seconds, findings: &mut Findings) {
        if let Some(excuse) = excuse {
            self.extra_excused += 1;
            findings.count_excused_second(excuse);
        }
        let extra = self.total_extra() - self.extra_in_earlier_outages;
        let limit = EXTRA_MAX + self.boot_allowance;
        findings.is_over_a_limit |= extra > limit;
        if extra - self.extra_excused > limit {
            findings.violation.get_or_insert_with(|| {
                format!("Worse: at {now}, a guest is down for over {limit} s longer than without the decider")
            });
        }
    }

    pub(super) fn has_excused_downtime(&self) -> bool {
        self.extra_excused > 0
    }

    fn total_extra(&self) -> Seconds {
        self.down_with_decider - self.down_without_decider
    }
}

/// Measures how long the guest has been down although there was a safe way to run it.
#[derive(Debug, Default)]
pub(super) struct LateRule {
    waited: Seconds,
    /// The part of `waited` since the last second that had an excuse.
    waited_unexcused: Seconds,
}

impl LateRule {
    /// Judges a second in which the guest is down on `host`, and there is a safe way to run it.
    pub(super) fn check(
        &mut self,
        host: &Machine,
        excuse: Option<Excuse>,
        now: Seconds,
        findings: &mut Findings,
    ) {
        self.waited += 1;
        match excuse {
            Some(excuse) => {
                self.waited_unexcused = 0;
                findings.count_excused_second(excuse);
            }
            None => self.waited_unexcused += 1,
        }
        let limit = WAIT_MAX + extra_boot_time(host);
        findings.is_over_a_limit |= self.waited > limit;
        if self.waited_unexcused > limit {
            findings.violation.get_or_insert_with(|| {
                format!("Late: at {now}, a guest could have run for {limit} s")
            });
        }
    }

    pub(super) fn reset_clock(&mut self) {
        self.waited = 0;
        self.waited_unexcused = 0;
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.waited > 0
    }
}

/// Measures how long the guest could have been evacuated or restarted after a single fault.
#[derive(Debug, Default)]
pub(super) struct SlowRule {
    waited: Seconds,
}

impl SlowRule {
    /// Judges a second in which the guest is down on `host` without an excuse, and could be evacuated or restarted.
    pub(super) fn check(
        &mut self,
        host: &Machine,
        limit_of_fault: Seconds,
        now: Seconds,
        findings: &mut Findings,
    ) {
        self.waited += 1;
        let mut limit = limit_of_fault + extra_boot_time(host);
        if host.faults.has(HostFault::BmcSlow) {
            limit += SLOW_BMC_DELAY;
        }
        if self.waited > limit {
            findings.violation.get_or_insert_with(|| {
                format!("Slow: at {now}, a guest has waited for {limit} s after a lone fault")
            });
        }
    }

    pub(super) fn reset_clock(&mut self) {
        self.waited = 0;
    }
}

/// How much longer than usual a host takes to boot.
fn extra_boot_time(host: &Machine) -> Seconds {
    host.boot_time - BOOT_TIME
}

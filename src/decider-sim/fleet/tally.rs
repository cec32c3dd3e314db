//! Counts and prints the results of a simulation.

use std::collections::BTreeMap;
use std::fmt;

use ha_decider_core::NeedCode;

use super::kinds::KINDS;
use crate::world::Seconds;
use crate::world::trace::Trace;

/// Maximum number of problems that are recorded with their full log.
const LOGS_MAX: usize = 20;

#[derive(Debug, Default)]
pub struct Tally {
    pub host_years: f64,
    pub steps: u64,
    pub faults: BTreeMap<&'static str, u64>,
    pub fences_of_failed_hosts: u64,
    /// The number of fences during a transient outage in which the host's guests could not work for the whole grace
    /// period.
    pub fences_in_long_outages: u64,
    /// Fences of hosts whose guests an administrator had evacuated.
    pub fences_of_duplicates: u64,
    /// Fences within the grace period, after a false crash entry had coincided with an outage.
    pub fences_after_false_entries: u64,
    /// The recovery times in seconds, by kind of failure. Covers only hosts whose instances all recovered without an
    /// operator.
    pub recovered: BTreeMap<&'static str, Vec<Seconds>>,
    /// The number of hosts whose instances recovered after an operator was alerted, by first alert and kind of failure.
    pub referred: BTreeMap<(NeedCode, &'static str), u64>,
    /// The number of restored backups that contained an open incident which had since ended.
    pub restores: u64,
    /// The number of fault bursts without a real failure in which an operator was alerted.
    pub outages_referred: u64,
    /// The number of fault bursts that ended with an alert that the simulated operator could not resolve.
    pub left_with_operator: u64,
    /// The power-offs of hosts that were booting or working again after their fence.
    pub offs_of_returning_hosts: u64,
    pub guests: GuestTally,
    /// The guests that passed a limit on downtime after more than two faults. They are listed, but are no problem.
    pub late_guests: Vec<String>,
    pub problems: Vec<String>,
}

/// The guests that were down in an episode, with or without the decider.
#[derive(Debug, Default)]
pub struct GuestTally {
    pub outages: u64,
    /// Their total downtime.
    pub with_decider: Seconds,
    pub without_decider: Seconds,
    /// How many stayed down until a person acted, by cause.
    pub left_to_a_person: BTreeMap<&'static str, u64>,
    pub left_without_decider: u64,
    /// How many passed a limit of the downtime oracle, by their longest excuse.
    pub excused: BTreeMap<&'static str, u64>,
}

impl fmt::Display for GuestTally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "outages of a guest: {}", self.outages)?;
        writeln!(
            f,
            "{:>9} min of downtime with the decider",
            self.with_decider / 60
        )?;
        writeln!(
            f,
            "{:>9} min of downtime without it",
            self.without_decider / 60
        )?;
        writeln!(f, "guests that stayed down until a person acted:")?;
        writeln!(f, "{:>9} without the decider", self.left_without_decider)?;
        for (cause, count) in &self.left_to_a_person {
            writeln!(f, "{count:>9} with it: {cause}")?;
        }
        writeln!(f, "guests that passed a limit with an excuse:")?;
        for (excuse, count) in &self.excused {
            writeln!(f, "{count:>9} {excuse}")?;
        }
        Ok(())
    }
}

impl Tally {
    /// Records a mistake of the decider, which fails the test. The first few come with the log that led to them.
    pub(super) fn problem(&mut self, mut text: String, trace: &Trace) {
        if self.problems.len() < LOGS_MAX {
            text = format!("{text}\n{}", trace.text());
        }
        self.problems.push(text);
    }

    pub(super) fn late_guest(&mut self, mut text: String, trace: &Trace) {
        if self.late_guests.len() < LOGS_MAX {
            text = format!("{text}\n{}", trace.text());
        }
        self.late_guests.push(text);
    }

    fn write_fences(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "hosts fenced:")?;
        let reasons = [
            (self.fences_of_failed_hosts, "had failed or were off"),
            (
                self.fences_in_long_outages,
                "were in a transient outage that had outlasted the grace period",
            ),
            (
                self.fences_of_duplicates,
                "still ran guests that had been evacuated",
            ),
            (
                self.fences_after_false_entries,
                "were cut off just as their BMC logged a false crash",
            ),
        ];
        for (count, reason) in reasons {
            writeln!(f, "{count:>9} {reason}")?;
        }
        Ok(())
    }

    fn write_recoveries(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "failed hosts recovered without an operator:")?;
        for (kind, times) in &self.recovered {
            let mut times = times.clone();
            times.sort_unstable();
            let count = times.len();
            let median = times[count / 2];
            let maximum = times[count - 1];
            writeln!(
                f,
                "{count:>9} {kind}: median {median} s, maximum {maximum} s"
            )?;
        }
        let recovered: usize = self.recovered.values().map(Vec::len).sum();
        let referred: u64 = self.referred.values().sum();
        let failed = referred + recovered as u64;
        let share = |count: u64| 100.0 * count as f64 / failed.max(1) as f64;
        writeln!(
            f,
            "failed hosts referred to an operator: {referred} of {failed} ({:.1} %)",
            share(referred)
        )?;
        for ((need, kind), count) in &self.referred {
            writeln!(f, "{count:>9} {need} after {kind} ({:.1} %)", share(*count))?;
        }
        Ok(())
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{:.0} host-years in {} steps\nfaults:",
            self.host_years, self.steps
        )?;
        for kind in KINDS {
            let count = self.faults.get(kind.name).unwrap_or(&0);
            writeln!(f, "{count:>9} {}", kind.name)?;
        }
        self.write_fences(f)?;
        self.write_recoveries(f)?;
        writeln!(f, "{}other results:", self.guests)?;
        writeln!(f, "{:>9} outdated backups were restored", self.restores)?;
        writeln!(
            f,
            "{:>9} transient outages called an operator",
            self.outages_referred
        )?;
        writeln!(
            f,
            "{:>9} bursts of faults ended with manual repair pending",
            self.left_with_operator
        )?;
        let offs = self.offs_of_returning_hosts;
        writeln!(f, "{offs:>9} booting or repaired hosts were switched off")?;
        let late = self.late_guests.len();
        writeln!(f, "{late:>9} guests were late after more than two faults")?;
        writeln!(f, "{:>9} problems", self.problems.len())?;
        for problem in self.problems.iter().chain(&self.late_guests) {
            writeln!(f, "{problem}")?;
        }
        Ok(())
    }
}

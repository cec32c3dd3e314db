//! Runs the steps of a probe round for each target: route lookup, probing, and a second route lookup after packet loss.
//!
//! Pure: no I/O and no clock.
//!
//! The caller supplies the functions that access the kernel and the network.
//!
//! An *attempt* is a round's probes to one address over one route, and its *tally* counts their results. A round is
//! *void* if a local problem, such as late timers, makes all its results unreliable.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ha_model::FailReason;
use ha_support::metrics::metrics;

use super::path::{LocalPath, PathState};
use super::prober::ProbeResults;
use super::round::{ProbeTally, ProbeTarget};

metrics! {
    /// Metrics of the pollsters that send pings.
    METRICS:
    PROBES = Counter::new("ceilometer_ha_probes_total", &["source", "pollster", "result"],
        "Scheduled ICMP probes, by result")
        .last_label_is(|| counts_by_result(None, 0, false).map(|(result, _)| result).into());
}

/// Probe counts by result label.
pub type Probes = BTreeMap<&'static str, u32>;

/// The probing of one address over one route.
#[derive(Debug)]
pub struct Attempt<T> {
    /// The caller's identifier for the owner of the address.
    pub target: T,
    /// The address to probe.
    pub address: IpAddr,
    /// The local end of the path, or the reason why the lookup failed.
    pub path: Result<LocalPath, FailReason>,
    /// The probe results; `None` if there was no path to send on.
    pub tally: Option<ProbeTally>,
}

impl<T> Attempt<T> {
    /// Creates an attempt that has not been probed yet.
    pub fn new(target: T, address: IpAddr, path: Result<LocalPath, FailReason>) -> Self {
        Attempt {
            target,
            address,
            path,
            tally: None,
        }
    }

    /// Whether any probe was lost.
    pub(crate) fn has_loss(&self) -> bool {
        self.tally.is_some_and(|tally| tally.has_loss())
    }

    /// Returns the outgoing interface, if there is a path to send on.
    fn usable_interface(&self) -> Option<u32> {
        match self.path {
            Ok(path) if path.state.can_send() => path.interface,
            _ => None,
        }
    }
}

/// Probes every attempt that has a path, and stores its tally. Returns a reason if the round is void, meaning that all
/// its results must be discarded. `is_well` returns whether an address had no packet loss in its previous round.
pub fn probe<T>(
    attempts: &mut [Attempt<T>],
    is_well: impl Fn(IpAddr) -> bool,
    send_probes: impl FnOnce(Vec<ProbeTarget>) -> ProbeResults,
) -> Option<FailReason> {
    let mut probed = Vec::new();
    let mut targets = Vec::new();
    for attempt in attempts {
        let address = attempt.address;
        if let Some(interface) = attempt.usable_interface() {
            targets.push(ProbeTarget {
                address,
                interface,
                is_well: is_well(address),
            });
            probed.push(attempt);
        }
    }
    // The tallies are in the order of the targets.
    let results = send_probes(targets);
    for (attempt, tally) in probed.into_iter().zip(results.tallies) {
        attempt.tally = Some(tally);
    }
    results.void
}

/// Looks up the path again for attempts that lost probes, because a link may have gone down during the round. The
/// interface used for probing is kept; a route that has moved to another interface counts as a lost path.
pub(crate) fn look_again<T>(
    attempts: &mut [Attempt<T>],
    mut path_now: impl FnMut(&Attempt<T>) -> Result<LocalPath, FailReason>,
) {
    for attempt in attempts.iter_mut().filter(|attempt| attempt.has_loss()) {
        if let Ok(current) = path_now(attempt)
            && let Ok(path) = &mut attempt.path
        {
            let has_moved = current.interface.is_some() && current.interface != path.interface;
            path.state = if has_moved {
                PathState::Elsewhere
            } else {
                current.state
            };
        }
    }
}

/// Adds a round's probe counts to the metrics of a source's pollster.
pub fn record(probes: Probes, [source, pollster]: [&str; 2]) {
    for (result, count) in probes {
        PROBES.add(&[source, pollster, result], count);
    }
}

/// Counts a round's probes by result, given `due` scheduled probes per target. Each probe is counted once, so the
/// counters add up to rounds × targets × probes.
pub(crate) fn count_probes(
    due: u16,
    tallies: impl IntoIterator<Item = Option<ProbeTally>>,
    is_void: bool,
) -> Probes {
    let mut probes = Probes::new();
    for tally in tallies {
        for (result, count) in counts_by_result(tally, u32::from(due), is_void) {
            *probes.entry(result).or_default() += count;
        }
    }
    probes
}

/// Divides one target's `scheduled` probes among the result labels. Every label is returned, even with a count of 0.
fn counts_by_result(
    tally: Option<ProbeTally>,
    scheduled: u32,
    is_void: bool,
) -> [(&'static str, u32); 11] {
    let mut tally = tally.unwrap_or_default();
    let mut void = 0;
    if is_void {
        // Discard the results, and count every probe as void.
        tally = ProbeTally::default();
        void = scheduled;
    }
    let errors = tally.unreachable + tally.prohibited + tally.time_exceeded + tally.path_error;
    let responses = tally.answered + errors + tally.too_late;
    let accounted_for = tally.sent + tally.local_path + tally.spared + void;
    [
        ("answered", tally.answered),
        ("silent", tally.sent.saturating_sub(responses)),
        ("unreachable", tally.unreachable),
        ("prohibited", tally.prohibited),
        ("time_exceeded", tally.time_exceeded),
        ("path_error", tally.path_error),
        // The reply arrived after the timeout.
        ("too_late", tally.too_late),
        // The local link, address or route is gone.
        ("local_path_lost", tally.local_path),
        // Skipped because earlier probes had decided the result.
        ("spared", tally.spared),
        // Not sent because of another local fault.
        ("not_sent", scheduled.saturating_sub(accounted_for)),
        // Part of a void round: the timers were late, or the socket dropped replies.
        ("void", void),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counted(tally: Option<ProbeTally>, is_void: bool) -> Vec<(&'static str, u32)> {
        let probes = count_probes(4, [tally], is_void);
        assert_eq!(probes.values().sum::<u32>(), 4, "each probe once");
        let all = probes.into_iter();
        all.filter(|(_, number)| *number > 0).collect()
    }

    #[test]
    fn every_probe_that_was_due_is_counted_once() {
        let tally = ProbeTally {
            sent: 4,
            answered: 1,
            unreachable: 1,
            ..ProbeTally::default()
        };
        assert_eq!(
            counted(Some(tally), false),
            [("answered", 1), ("silent", 2), ("unreachable", 1)]
        );
        assert_eq!(counted(Some(tally), true), [("void", 4)]);
        assert_eq!(counted(None, false), [("not_sent", 4)]);
        let cut = ProbeTally {
            sent: 1,
            answered: 1,
            local_path: 2,
            ..ProbeTally::default()
        };
        assert_eq!(
            counted(Some(cut), false),
            [("answered", 1), ("local_path_lost", 2), ("not_sent", 1)]
        );
        let healthy = ProbeTally {
            sent: 1,
            answered: 1,
            spared: 3,
            ..ProbeTally::default()
        };
        assert_eq!(
            counted(Some(healthy), false),
            [("answered", 1), ("spared", 3)]
        );
    }
}

//! Runs the steps of a probe round for each target: route lookup, probing, and a second route lookup after packet loss.
//!
//! Pure: no I/O and no clock.
//!
//! The caller supplies the functions that access the kernel and the network.
//!
//! A *probe* is one ping. An *attempt* is a round's probes to one address over one route, and its *tally* counts their
//! results. A round is *void* if a local problem, such as late timers, makes all its results unreliable.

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
        .last_label_is(|| counts_by_result(ProbeTally::default(), 0, 0).map(|(result, _)| result).into());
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
    pub fn has_loss(&self) -> bool {
        self.tally.is_some_and(|tally| tally.has_loss())
    }

    /// Returns the outgoing interface, if there is a path to send on.
    fn interface(&self) -> Option<u32> {
        let path = self.path.ok().filter(|path| path.state.can_send())?;
        path.interface
    }
}

/// Probes every attempt that has a path, and stores its tally. Returns a reason if the round is void, meaning that all
/// its results must be discarded. `is_well` returns whether an address had no packet loss in its previous round.
pub fn probe<T>(
    attempts: &mut [Attempt<T>],
    is_well: impl Fn(IpAddr) -> bool,
    probe: impl FnOnce(Vec<ProbeTarget>) -> ProbeResults,
) -> Option<FailReason> {
    let mut probed = Vec::new();
    let mut targets = Vec::new();
    for attempt in attempts {
        let address = attempt.address;
        if let Some(interface) = attempt.interface() {
            targets.push(ProbeTarget {
                address,
                interface,
                is_well: is_well(address),
            });
            probed.push(attempt);
        }
    }
    let findings = probe(targets);
    for (attempt, tally) in probed.into_iter().zip(findings.tallies) {
        attempt.tally = Some(tally);
    }
    findings.void
}

/// Looks up the path again for attempts that lost probes, because a link may have gone down during the round. The
/// interface used for probing is kept; a route that has moved to another interface counts as a lost path.
pub fn look_again<T>(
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
    for (result, probes) in probes {
        PROBES.add(&[source, pollster, result], probes);
    }
}

/// Counts a round's probes by result, given `due` scheduled probes per target. Each probe is counted once, so the
/// counters add up to rounds × targets × probes.
pub fn count_probes(
    due: u16,
    tallies: impl IntoIterator<Item = Option<ProbeTally>>,
    is_void: bool,
) -> Probes {
    let due = u32::from(due);
    let mut probes = Probes::new();
    for tally in tallies {
        let counts = if is_void {
            counts_by_result(ProbeTally::default(), 0, due)
        } else {
            counts_by_result(tally.unwrap_or_default(), due, 0)
        };
        for (result, number) in counts {
            *probes.entry(result).or_default() += number;
        }
    }
    probes
}

/// Counts one target's probes by result label. In a normal round, `due` is the number of scheduled probes and `void` is
/// 0. In a void round, whose results are discarded, the tally is empty, `due` is 0 and `void` is the number of
/// scheduled probes.
///
/// Most labels are the names of [`GatewayStatus`](ha_model::GatewayStatus) values, applied here to single probes
/// instead of rounds.
fn counts_by_result(tally: ProbeTally, due: u32, void: u32) -> [(&'static str, u32); 11] {
    let errors = tally.unreachable + tally.prohibited + tally.time_exceeded + tally.path_error;
    let responses = tally.answered + errors + tally.too_late;
    let accounted_for = tally.sent + tally.local_path + tally.spared;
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
        ("not_sent", due.saturating_sub(accounted_for)),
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

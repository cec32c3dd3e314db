//! Takes each target through a probe round: route lookup, probing, and a second lookup after packet loss.
//!
//! Pure: no I/O and no clock.
//!
//! The caller supplies the functions that access the kernel and the network.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::path::{LocalPath, PathState};
use super::prober::ProbeResults;
use super::round::{ProbeTally, ProbeTarget};
use crate::metrics::metrics;
use crate::model::FailReason;

metrics! {
    /// What pollsters that ping have.
    METRICS:
    PROBES = Counter::new("ceilometer_ha_probes_total", &["source", "pollster", "result"],
        "Scheduled ICMP probes, by result")
        .last_label_is(|| results(ProbeTally::default(), 0, 0).map(|(result, _)| result).into());
}

/// How many probes came to each result.
pub type Probes = BTreeMap<&'static str, u32>;

/// One address over one route.
#[derive(Debug)]
pub struct Attempt<T> {
    /// Whose address it is.
    pub target: T,
    /// Whom to probe.
    pub address: IpAddr,
    /// Our own side of the path, or why nobody knows.
    pub path: Result<LocalPath, FailReason>,
    /// What became of the probes; None if there was no path to send on.
    pub tally: Option<ProbeTally>,
}

impl<T> Attempt<T> {
    /// An address that wasn't probed yet.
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

    /// The interface to probe by, if there is a path to send on.
    fn interface(&self) -> Option<u32> {
        let path = self.path.ok().filter(|path| path.state.can_send())?;
        path.interface
    }
}

/// Probes what has a path, and notes what came of it; Some if none of it counts. `is_well` says of an address
/// that it lost nothing when it was asked last.
pub fn probe<T>(
    attempts: &mut [Attempt<T>],
    is_well: impl Fn(IpAddr) -> bool,
    probe: impl FnOnce(Vec<ProbeTarget>) -> ProbeResults,
) -> Option<FailReason> {
    let (mut probed, mut aims) = (Vec::new(), Vec::new());
    for attempt in attempts {
        let address = attempt.address;
        if let Some(interface) = attempt.interface() {
            aims.push(ProbeTarget {
                address,
                interface,
                is_well: is_well(address),
            });
            probed.push(attempt);
        }
    }
    let findings = probe(aims);
    for (attempt, tally) in probed.into_iter().zip(findings.tallies) {
        attempt.tally = Some(tally);
    }
    findings.void
}

/// Looks once more at the paths of those that lost something: a link may have gone down while the round ran. The
/// interface stays the one that was probed by; a route that by now leads elsewhere is a path that is gone.
pub fn look_again<T>(
    attempts: &mut [Attempt<T>],
    mut path_now: impl FnMut(&Attempt<T>) -> Result<LocalPath, FailReason>,
) {
    for attempt in attempts.iter_mut().filter(|attempt| attempt.has_loss()) {
        if let (Ok(now), Ok(path)) = (path_now(attempt), &mut attempt.path) {
            let is_same = now.interface.is_none() || now.interface == path.interface;
            path.state = match is_same {
                true => now.state,
                false => PathState::Elsewhere,
            };
        }
    }
}

/// Counts the probes of a round for a pollster of a source.
pub fn record(probes: Probes, [source, pollster]: [&str; 2]) {
    for (result, probes) in probes {
        PROBES.add(&[source, pollster, result], probes);
    }
}

/// What became of each probe of a round, for the metrics: `due` were due for each target. Every one is counted once,
/// so that the counters add up to rounds times targets times probes.
pub fn count_probes(
    due: u16,
    tallies: impl IntoIterator<Item = Option<ProbeTally>>,
    is_void: bool,
) -> Probes {
    let due = u32::from(due);
    let mut probes = Probes::new();
    for tally in tallies {
        let results = match is_void {
            true => results(ProbeTally::default(), 0, due),
            false => results(tally.unwrap_or_default(), due, 0),
        };
        for (result, number) in results {
            *probes.entry(result).or_default() += number;
        }
    }
    probes
}

/// What became of a target's probes, of which so many were due. All but the last four are the words of
/// [`GatewayStatus`](crate::model::GatewayStatus), of one probe and not of a round.
fn results(tally: ProbeTally, due: u32, void: u32) -> [(&'static str, u32); 11] {
    let errors = tally.unreachable + tally.prohibited + tally.time_exceeded + tally.path_error;
    let heard_of = tally.answered + errors + tally.too_late;
    let settled = tally.sent + tally.local_path + tally.spared;
    [
        ("answered", tally.answered),
        ("silent", tally.sent.saturating_sub(heard_of)),
        ("unreachable", tally.unreachable),
        ("prohibited", tally.prohibited),
        ("time_exceeded", tally.time_exceeded),
        ("path_error", tally.path_error),
        // Its answer came after the timeout.
        ("too_late", tally.too_late),
        // Our own link, address or route to send it by is gone.
        ("local_path_lost", tally.local_path),
        // It wasn't sent, because others had said enough.
        ("spared", tally.spared),
        // It couldn't be sent for another reason of our own.
        ("not_sent", due.saturating_sub(settled)),
        // It belongs to a round that says nothing: our timers were late, or our socket dropped replies.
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
        let well = ProbeTally {
            sent: 1,
            answered: 1,
            spared: 3,
            ..ProbeTally::default()
        };
        assert_eq!(counted(Some(well), false), [("answered", 1), ("spared", 3)]);
    }
}

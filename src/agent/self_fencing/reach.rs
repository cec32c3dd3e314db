//! Decides whether a publisher's destination is unreachable.
//!
//! Pure: no I/O and no clock.
//!
//! UDP has no acknowledgements, so the evidence is a host that has stopped answering pings. That alone could be an ICMP
//! filter that still lets readings through. The route or link must also be down, or the next hop must not answer ARP or
//! NDP.

use super::judge::Observation;
use crate::pollsters::ping::path::PathState;
use crate::pollsters::ping::round::ProbeTally;

/// How things are with a host at the other end of a publisher, or with a whole publisher: None for this very machine,
/// which dies with what it is told.
pub(super) type HostReach = Option<Observation>;

/// What is known about another machine after a round of pings.
#[derive(Debug, Clone, Copy)]
pub(super) struct PingEvidence {
    /// Our own side of the path.
    pub(super) path: PathState,
    /// What became of the pings; None if there was no path to send on.
    pub(super) tally: Option<ProbeTally>,
    /// Whether the next machine on the way to it answers no ARP or NDP.
    pub(super) next_hop_is_silent: bool,
    /// Whether it answered when all was well.
    pub(super) answered_before: bool,
}

/// Judges a host that was sent `count` pings. Here every doubt keeps the node alive, so an answer counts
/// however late and from wherever it comes, and an error that a filter may have made is no silence.
pub(super) fn host(evidence: &PingEvidence, count: u16) -> Observation {
    let tally = evidence.tally.unwrap_or_default();
    let refusals = tally.prohibited + tally.time_exceeded + tally.path_error;
    let nothing_leaves = match evidence.tally {
        None => !evidence.path.can_send(),
        Some(_) if tally.local_path > 0 => true,
        Some(_) if tally.sent < u32::from(count) => false,
        Some(_) => evidence.path == PathState::LinkDown || evidence.next_hop_is_silent,
    };
    if tally.answered + tally.too_late > 0 {
        Observation::There
    } else if !evidence.answered_before || tally.fault.is_some() || refusals > 0 {
        Observation::Unknown
    } else if nothing_leaves {
        Observation::Lost
    } else {
        Observation::Unknown
    }
}

/// Judges a publisher that ends at any of these hosts, or a node that has all of these publishers. Those to this very
/// machine don't count; if there is no other, nobody could ever be told anything, and nothing is lost.
pub(super) fn any_of(reaches: &[HostReach]) -> HostReach {
    if reaches.contains(&Some(Observation::There)) {
        Some(Observation::There)
    } else if reaches.is_empty() || reaches.contains(&Some(Observation::Unknown)) {
        Some(Observation::Unknown)
    } else {
        reaches.iter().copied().flatten().next()
    }
}

#[cfg(test)]
mod tests {
    use super::Observation::{Lost, There, Unknown};
    use super::*;
    use crate::model::FailReason;

    /// A host that answered before, was sent three pings and is silent, and so is the next machine.
    const SILENT: PingEvidence = PingEvidence {
        path: PathState::Usable,
        tally: None,
        next_hop_is_silent: true,
        answered_before: true,
    };

    fn seen(change: impl Fn(&mut ProbeTally), evidence: PingEvidence) -> Observation {
        let mut tally = ProbeTally {
            sent: 3,
            ..ProbeTally::default()
        };
        change(&mut tally);
        let tally = Some(tally);
        host(&PingEvidence { tally, ..evidence }, 3)
    }

    #[test]
    fn a_host_is_lost_only_if_it_answered_and_nothing_gets_to_it() {
        let never = PingEvidence {
            answered_before: false,
            ..SILENT
        };
        assert_eq!(seen(|_| {}, SILENT), Lost);
        assert_eq!(seen(|_| {}, never), Unknown);
        assert_eq!(seen(|tally| tally.unreachable = 3, SILENT), Lost);
        assert_eq!(seen(|tally| tally.sent = 2, SILENT), Unknown);
        let cut = |tally: &mut ProbeTally| (tally.sent, tally.local_path) = (1, 2);
        assert_eq!((seen(cut, SILENT), seen(cut, never)), (Lost, Unknown));
        let fault = |tally: &mut ProbeTally| tally.fault = Some(FailReason::OutputBlocked);
        assert_eq!(seen(fault, SILENT), Unknown);
        let answers: [fn(&mut ProbeTally); 2] =
            [|tally| tally.answered = 1, |tally| tally.too_late = 1];
        for answer in answers {
            assert_eq!(seen(answer, never), There);
        }
        let refusals: [fn(&mut ProbeTally); 3] = [
            |tally| tally.prohibited = 1,
            |tally| tally.time_exceeded = 1,
            |tally| tally.path_error = 1,
        ];
        for refusal in refusals {
            assert_eq!(seen(refusal, SILENT), Unknown);
        }
    }

    #[test]
    fn pings_that_are_filtered_are_no_loss_while_the_next_machine_answers() {
        let filtered = PingEvidence {
            next_hop_is_silent: false,
            ..SILENT
        };
        assert_eq!(seen(|_| {}, filtered), Unknown);
        assert_eq!(seen(|tally| tally.unreachable = 3, filtered), Unknown);
        let unplugged = PingEvidence {
            path: PathState::LinkDown,
            ..filtered
        };
        assert_eq!(seen(|_| {}, unplugged), Lost);
    }

    #[test]
    fn without_a_path_a_host_is_lost_if_it_answered() {
        for (path, answered_before, expected) in [
            (PathState::NoRoute, true, Lost),
            (PathState::NoInterface, true, Lost),
            (PathState::NoRoute, false, Unknown),
            // It could have been sent to, and for some reason wasn't.
            (PathState::Usable, true, Unknown),
        ] {
            let evidence = PingEvidence {
                path,
                answered_before,
                ..SILENT
            };
            assert_eq!(host(&evidence, 3), expected, "{evidence:?}");
        }
    }

    #[test]
    fn one_host_that_may_be_there_keeps_a_publisher_and_one_publisher_the_node_alive() {
        let [lost, unknown, there] = [Lost, Unknown, There].map(Some);
        let here = None;
        for (hosts, expected) in [
            (&[lost, lost][..], lost),
            (&[lost, here], lost),
            (&[here, lost], lost),
            (&[lost, unknown], unknown),
            (&[lost, unknown, there], there),
            (&[here, here], here),
            (&[], unknown),
        ] {
            assert_eq!(any_of(hosts), expected, "{hosts:?}");
        }
    }
}

//! Decides whether a publisher's destination is unreachable.
//!
//! Pure: no I/O and no clock.
//!
//! UDP has no acknowledgements, so the first sign of a loss is that a host stops answering pings. An ICMP filter has
//! the same effect but still lets readings through. A host therefore counts as lost only if the route or link is also
//! down, or if the next hop does not answer ARP or NDP.

use super::judge::Observation;
use crate::pollsters::ping::path::PathState;
use crate::pollsters::ping::round::ProbeTally;

/// Reachability of a destination host or a whole publisher. `None` stands for the local host, which does not count
/// because it fails together with the agent.
pub(super) type HostReach = Option<Observation>;

/// The evidence about a remote host after a round of pings.
#[derive(Debug, Clone, Copy)]
pub(super) struct PingEvidence {
    /// State of the local end of the path.
    pub(super) path: PathState,
    /// Ping results; `None` if there was no path to send on.
    pub(super) tally: Option<ProbeTally>,
    /// Whether the next hop fails to answer ARP or NDP.
    pub(super) next_hop_is_silent: bool,
    /// Whether the host answered before the outage.
    pub(super) answered_before: bool,
}

/// Evaluates a host that was sent `count` pings. Any doubt prevents a reset. A reply counts even if it is late or
/// arrives on another interface. An ICMP error that a filter may have sent does not count as a loss.
pub(super) fn host(evidence: &PingEvidence, count: u16) -> Observation {
    let tally = evidence.tally.unwrap_or_default();
    if tally.answered + tally.too_late > 0 {
        return Observation::Reachable;
    }
    // Silence proves nothing if the host never answered, this node failed to send, or a filter may be in the way.
    let refusals = tally.prohibited + tally.time_exceeded + tally.path_error;
    if !evidence.answered_before || tally.fault.is_some() || refusals > 0 {
        return Observation::Unknown;
    }
    let is_path_down = if evidence.tally.is_none() {
        !evidence.path.can_send()
    } else if tally.local_path > 0 {
        // The link, address or route disappeared while the pings were being sent.
        true
    } else {
        let sent_all = tally.sent >= u32::from(count);
        sent_all && (evidence.path == PathState::LinkDown || evidence.next_hop_is_silent)
    };
    if is_path_down {
        Observation::Lost
    } else {
        Observation::Unknown
    }
}

/// Combines the results of a publisher's hosts, or of a node's publishers; one reachable entry is sufficient. Local
/// entries are ignored. If all are local, the result is `None`, because there is no remote destination to lose.
pub(super) fn any_of(reaches: &[HostReach]) -> HostReach {
    if reaches.contains(&Some(Observation::Reachable)) {
        Some(Observation::Reachable)
    } else if reaches.is_empty() || reaches.contains(&Some(Observation::Unknown)) {
        Some(Observation::Unknown)
    } else if reaches.contains(&Some(Observation::Lost)) {
        Some(Observation::Lost)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use ha_model::FailReason;

    use super::Observation::{Lost, Reachable, Unknown};
    use super::*;

    /// A host that answered before but ignores three pings, and whose next hop is also silent.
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
    fn host_is_lost_only_if_it_answered_before_and_its_path_is_down() {
        let never = PingEvidence {
            answered_before: false,
            ..SILENT
        };
        assert_eq!(seen(|_| {}, SILENT), Lost);
        assert_eq!(seen(|_| {}, never), Unknown);
        assert_eq!(seen(|tally| tally.unreachable = 3, SILENT), Lost);
        assert_eq!(seen(|tally| tally.sent = 2, SILENT), Unknown);
        let cut = |tally: &mut ProbeTally| {
            tally.sent = 1;
            tally.local_path = 2;
        };
        assert_eq!((seen(cut, SILENT), seen(cut, never)), (Lost, Unknown));
        let fault = |tally: &mut ProbeTally| tally.fault = Some(FailReason::OutputBlocked);
        assert_eq!(seen(fault, SILENT), Unknown);
        let answers: [fn(&mut ProbeTally); 2] =
            [|tally| tally.answered = 1, |tally| tally.too_late = 1];
        for answer in answers {
            assert_eq!(seen(answer, never), Reachable);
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
    fn filtered_pings_are_not_a_loss_while_the_next_hop_answers() {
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
    fn previously_reachable_host_without_a_route_is_lost() {
        for (path, answered_before, expected) in [
            (PathState::NoRoute, true, Lost),
            (PathState::NoInterface, true, Lost),
            (PathState::NoRoute, false, Unknown),
            // The path was usable, but no ping was sent.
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
    fn one_reachable_or_unknown_host_prevents_a_loss() {
        let [lost, unknown, reachable] = [Lost, Unknown, Reachable].map(Some);
        let local = None;
        for (hosts, expected) in [
            (&[lost, lost][..], lost),
            (&[lost, local], lost),
            (&[local, lost], lost),
            (&[lost, unknown], unknown),
            (&[lost, unknown, reachable], reachable),
            (&[local, local], local),
            (&[], unknown),
        ] {
            assert_eq!(any_of(hosts), expected, "{hosts:?}");
        }
    }
}

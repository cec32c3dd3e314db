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

/// The reachability of an address, a host or a publisher's whole destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    /// It is this node itself, which does not count because it fails together with the agent.
    Local,
    Remote(Observation),
}

/// The evidence about a remote host after a round of pings.
#[derive(Debug, Clone, Copy)]
pub(super) struct PingEvidence {
    /// State of the local end of the path.
    pub(super) path: PathState,
    /// The pings, counted by result; `None` if there was no path to send on.
    pub(super) tally: Option<ProbeTally>,
    /// Whether the next hop fails to answer ARP or NDP.
    pub(super) next_hop_is_silent: bool,
    /// Whether the host answered before the outage.
    pub(super) answered_before: bool,
}

/// Evaluates a host that was sent `count` pings. Any doubt prevents a reset. A reply counts even if it is late or
/// arrives on another interface.
pub(super) fn judge_host(evidence: &PingEvidence, count: u16) -> Observation {
    let tally = evidence.tally.unwrap_or_default();
    if tally.answered + tally.too_late > 0 {
        return Observation::Reachable;
    }

    // Silence means nothing if the host never answered, this node failed to send, or a filter may be in the way.
    let has_local_fault = tally.fault.is_some();
    let may_be_filtered = tally.prohibited + tally.time_exceeded + tally.path_error > 0;
    if !evidence.answered_before || has_local_fault || may_be_filtered {
        return Observation::Unknown;
    }

    if is_path_down(evidence, count) {
        Observation::Lost
    } else {
        Observation::Unknown
    }
}

/// Whether there is evidence, beyond the missing replies, that packets cannot reach the host.
fn is_path_down(evidence: &PingEvidence, count: u16) -> bool {
    let Some(tally) = evidence.tally else {
        // No ping was sent, which is evidence only if the route, interface or address is gone.
        return !evidence.path.can_send();
    };
    if tally.local_path > 0 {
        // The link, address or route disappeared while the pings were being sent.
        return true;
    }
    let has_sent_all = tally.sent >= u32::from(count);
    let is_first_hop_down = evidence.path == PathState::LinkDown || evidence.next_hop_is_silent;
    has_sent_all && is_first_hop_down
}

/// Combines the results of a publisher's hosts, or of a node's publishers. One reachable entry is sufficient, and the
/// whole is lost only if every remote entry is lost.
pub(super) fn any_of(reaches: &[Reach]) -> Reach {
    let is_any = |observation: Observation| reaches.contains(&Reach::Remote(observation));
    if is_any(Observation::Reachable) {
        Reach::Remote(Observation::Reachable)
    } else if reaches.is_empty() || is_any(Observation::Unknown) {
        // The list is empty for a host name that has never resolved, for example.
        Reach::Remote(Observation::Unknown)
    } else if is_any(Observation::Lost) {
        Reach::Remote(Observation::Lost)
    } else {
        Reach::Local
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
        judge_host(&PingEvidence { tally, ..evidence }, 3)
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
            assert_eq!(judge_host(&evidence, 3), expected, "{evidence:?}");
        }
    }

    #[test]
    fn one_reachable_or_unknown_host_prevents_a_loss() {
        let [lost, unknown, reachable] = [Lost, Unknown, Reachable].map(Reach::Remote);
        let local = Reach::Local;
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

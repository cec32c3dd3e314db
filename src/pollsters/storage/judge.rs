//! Derives each gateway's status and the node's storage verdict from a probe round.
//!
//! Pure: no I/O and no clock.
//!
//! A local fault or configuration error must not look like a storage outage, or a healthy node is fenced. A real outage
//! must not look like a local fault, or a failed node keeps running. So 0 requires that the gateway has answered this
//! node before, and 1 requires a reply over a route as direct as the best one seen. See docs/reference/evidence.md.

use std::net::IpAddr;

use super::super::ping::path::{LocalPath, PathState};
use super::super::ping::round::ProbeTally;
use super::super::ping::verdict::{PingResult, PingVerdict, weigh};
use super::memory::{BestRoute, Compared};
use crate::config::Quorum;
use crate::model::{FailReason, GatewayStatus};

#[doc(hidden)]
#[deprecated(note = "renamed to `GatewayVerdict`")]
pub use self::GatewayVerdict as Judged;

/// An address, or a whole gateway, after a round.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct GatewayVerdict {
    /// The address that it is about; None for a gateway that has none.
    pub address: Option<IpAddr>,
    /// Its status, or why there is none.
    pub verdict: PingVerdict,
    /// Whether it ever answered this node under the settings in force, this round included.
    pub has_answered: bool,
}

/// Judges the probes over one route, of which `count` were asked for: up when lost/sent is at most `accepted_loss`. There
/// is no tally where there was no path to send on; the path was looked at once more if anything was lost. `best` is
/// the most direct route by which the address ever answered.
pub fn route(
    path: &LocalPath,
    tally: Option<&ProbeTally>,
    best: Option<&BestRoute>,
    (count, accepted_loss): (u16, f64),
) -> PingVerdict {
    let result = weigh(tally, count, accepted_loss)?;
    let compared = best.zip(path.route.as_ref());
    let compared = compared.map(|(best, route)| best.compare(route));
    let path_is_gone = result.status == GatewayStatus::LocalPathLost
        || path.state != PathState::Usable
        || compared == Some(Compared::Around);
    match (result.is_up(), best, compared) {
        (true, None, _) | (true, _, Some(Compared::Better | Compared::Same)) => Ok(result),
        (true, _, Some(Compared::Around)) => Ok(PingResult {
            status: GatewayStatus::CameAround,
            ..result
        }),
        (true, _, Some(Compared::Changed) | None) => Err(FailReason::PathChanged),
        (false, None, _) if path_is_gone => Err(FailReason::PathNeverSeen),
        (false, None, _) => Err(FailReason::NeverAnswered),
        (false, Some(_), _) if path_is_gone => Ok(PingResult::LOCAL_PATH_LOST),
        (false, Some(_), _) => Ok(result),
    }
}

/// Judges an address that was also probed without `storage_interface`: an answer then is no loss, and a fault of our own
/// leaves open whether there would have been one. Anything else changes nothing.
pub fn without_interface(by_interface: PingVerdict, without: PingVerdict) -> PingVerdict {
    match (by_interface, without) {
        (Ok(result), _) if result.is_up() => by_interface,
        (_, Ok(result)) if result.is_up() => without,
        (Ok(_), Err(_)) => without,
        _ => by_interface,
    }
}

/// The one of a gateway's addresses that speaks for it: one that answers; else one that answered before and of which
/// nothing is known now; else one that answered before and is lost; else the first.
pub fn speaker(addresses: &[GatewayVerdict]) -> Option<&GatewayVerdict> {
    addresses.iter().min_by_key(|judged| match judged.verdict {
        Ok(result) if result.is_up() => 0,
        Err(_) if judged.has_answered => 1,
        Ok(_) => 2,
        Err(_) => 3,
    })
}

/// The verdict from n gateways that ever answered, of which `quorum` says how many must be up: true once enough are, false
/// once too many are down for that, otherwise none. A gateway without a reading counts neither way, and one that never
/// answered isn't counted at all: it may be mistyped.
pub fn storage(gateways: &[GatewayVerdict], quorum: Quorum) -> Option<bool> {
    let known = gateways.iter().filter(|gateway| gateway.has_answered);
    let n = known.clone().count();
    let needed = quorum.needed(n);
    if n < needed {
        return None;
    }
    let results = known.filter_map(|gateway| gateway.verdict.ok());
    let (up, down): (Vec<PingResult>, Vec<PingResult>) = results.partition(PingResult::is_up);
    if up.len() >= needed {
        Some(true)
    } else if down.len() > n - needed {
        Some(false)
    } else {
        None
    }
}

/// Why there is no verdict: the common reason of the gateways that count, or that the quorum can't be had.
pub fn why_no_verdict(gateways: &[GatewayVerdict]) -> FailReason {
    let any_answered = gateways.iter().any(|gateway| gateway.has_answered);
    let counts = |gateway: &&GatewayVerdict| gateway.has_answered || !any_answered;
    let mut reasons = gateways
        .iter()
        .filter(counts)
        .map(|gateway| gateway.verdict.err());
    match reasons.next().flatten() {
        Some(first) if reasons.all(|reason| reason == Some(first)) => first,
        _ => FailReason::NoQuorum,
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::ping::path::{Directness, Route, Subnet};
    use super::*;
    use Directness::{DefaultRoute, Neighbour, OwnRoute};
    use FailReason::{
        NeverAnswered, NoBuffers, NoPermission, NoQuorum, OutputBlocked, PathChanged,
        PathNeverSeen, ProbesNotSent,
    };
    use GatewayStatus::{
        Answered, CameAround, LocalPathLost, Prohibited, Silent, TooLate, Unreachable,
    };
    use PathState::{Elsewhere, LinkDown, NoAddress, NoInterface, NoRoute, Usable};
    use proptest::prelude::*;
    use std::net::IpAddr;
    use std::time::Duration;

    const STORAGE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 77, 1, 2));
    const MANAGEMENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 77, 2, 2));

    fn sent(answered: u32) -> ProbeTally {
        ProbeTally {
            sent: 4,
            answered,
            rtt: (answered > 0).then_some(Duration::from_millis(1)),
            ..ProbeTally::default()
        }
    }

    fn lost(change: fn(&mut ProbeTally)) -> Option<ProbeTally> {
        let mut tally = sent(0);
        change(&mut tally);
        Some(tally)
    }

    fn fault(reason: FailReason) -> Option<ProbeTally> {
        Some(ProbeTally {
            sent: 3,
            answered: 3,
            fault: Some(reason),
            ..ProbeTally::default()
        })
    }

    /// What it means for a gateway that was a neighbour from the storage network until now, and for one that never
    /// answered.
    fn meant(
        tally: Option<ProbeTally>,
        path: PathState,
        (directness, from): (Directness, IpAddr),
    ) -> [Result<GatewayStatus, FailReason>; 2] {
        let path = LocalPath {
            state: path,
            interface: Some(7),
            mtu: None,
            route: tally.map(|_| Route { directness, from }),
        };
        let best = BestRoute {
            directness: Neighbour,
            subnet: Subnet::of(STORAGE, 24),
        };
        let judge = |best| route(&path, tally.as_ref(), best, (4, 0.5));
        [Some(&best), None].map(|best| judge(best).map(|result| result.status))
    }

    #[test]
    fn the_table_of_what_a_probe_means() {
        let as_ever = (Neighbour, STORAGE);
        let answers = Some(sent(4));
        let unsent = Some(ProbeTally {
            local_path: 4,
            ..ProbeTally::default()
        });
        for (what, tally, path, by, answered_before, never) in [
            (
                "it answers",
                answers,
                Usable,
                as_ever,
                Ok(Answered),
                Ok(Answered),
            ),
            (
                "half lost is still accepted",
                Some(sent(2)),
                Usable,
                as_ever,
                Ok(Answered),
                Ok(Answered),
            ),
            (
                "three of four lost is not",
                Some(sent(1)),
                Usable,
                as_ever,
                Ok(Silent),
                Err(NeverAnswered),
            ),
            (
                "silence",
                Some(sent(0)),
                Usable,
                as_ever,
                Ok(Silent),
                Err(NeverAnswered),
            ),
            (
                "icmp unreachable, or our own stack says that no neighbour answers",
                lost(|tally| tally.unreachable = 1),
                Usable,
                as_ever,
                Ok(Unreachable),
                Err(NeverAnswered),
            ),
            (
                "icmp prohibited",
                lost(|tally| tally.prohibited = 1),
                Usable,
                as_ever,
                Ok(Prohibited),
                Err(NeverAnswered),
            ),
            (
                "after the timeout",
                lost(|tally| tally.too_late = 4),
                Usable,
                as_ever,
                Ok(TooLate),
                Err(NeverAnswered),
            ),
            (
                "it answers around another network",
                answers,
                Usable,
                (DefaultRoute, MANAGEMENT),
                Ok(CameAround),
                Ok(Answered),
            ),
            (
                "the same by a route of its own",
                answers,
                Usable,
                (OwnRoute, MANAGEMENT),
                Ok(CameAround),
                Ok(Answered),
            ),
            (
                "silence, and only another network would lead there",
                Some(sent(0)),
                Usable,
                (DefaultRoute, MANAGEMENT),
                Ok(LocalPathLost),
                Err(NeverAnswered),
            ),
            (
                "it answers as directly from another subnet",
                answers,
                Usable,
                (Neighbour, MANAGEMENT),
                Err(PathChanged),
                Ok(Answered),
            ),
            (
                "it answers by a router of the same subnet",
                answers,
                Usable,
                (OwnRoute, STORAGE),
                Err(PathChanged),
                Ok(Answered),
            ),
            (
                "the link is down",
                Some(sent(0)),
                LinkDown,
                as_ever,
                Ok(LocalPathLost),
                Err(PathNeverSeen),
            ),
            (
                "the link counts as down, but answers come",
                answers,
                LinkDown,
                as_ever,
                Ok(Answered),
                Ok(Answered),
            ),
            (
                "no route",
                None,
                NoRoute,
                as_ever,
                Ok(LocalPathLost),
                Err(PathNeverSeen),
            ),
            (
                "no address",
                None,
                NoAddress,
                as_ever,
                Ok(LocalPathLost),
                Err(PathNeverSeen),
            ),
            (
                "no such interface",
                None,
                NoInterface,
                as_ever,
                Ok(LocalPathLost),
                Err(PathNeverSeen),
            ),
            (
                "the route went while the round ran",
                Some(sent(1)),
                Elsewhere,
                as_ever,
                Ok(LocalPathLost),
                Err(PathNeverSeen),
            ),
            (
                "the same between the look and the send",
                unsent,
                Usable,
                as_ever,
                Ok(LocalPathLost),
                Err(PathNeverSeen),
            ),
            (
                "our own firewall",
                fault(OutputBlocked),
                Usable,
                as_ever,
                Err(OutputBlocked),
                Err(OutputBlocked),
            ),
            (
                "no buffers, and the link is down as well",
                fault(NoBuffers),
                LinkDown,
                as_ever,
                Err(NoBuffers),
                Err(NoBuffers),
            ),
            (
                "fewer sent than asked for",
                Some(ProbeTally {
                    sent: 3,
                    ..ProbeTally::default()
                }),
                Usable,
                as_ever,
                Err(ProbesNotSent),
                Err(ProbesNotSent),
            ),
            (
                "fewer were needed",
                Some(ProbeTally {
                    sent: 1,
                    answered: 1,
                    spared: 3,
                    ..ProbeTally::default()
                }),
                Usable,
                as_ever,
                Ok(Answered),
                Ok(Answered),
            ),
        ] {
            assert_eq!(meant(tally, path, by), [answered_before, never], "{what}");
        }
    }

    const UP: GatewayVerdict = GatewayVerdict {
        address: None,
        verdict: Ok(PingResult {
            status: Answered,
            loss_ratio: 0.0,
            rtt: None,
        }),
        has_answered: true,
    };
    const DOWN: GatewayVerdict = GatewayVerdict {
        address: None,
        verdict: Ok(PingResult {
            status: Silent,
            loss_ratio: 1.0,
            rtt: None,
        }),
        has_answered: true,
    };
    const NONE: GatewayVerdict = GatewayVerdict {
        address: None,
        verdict: Err(NoPermission),
        has_answered: true,
    };
    const NEVER: GatewayVerdict = GatewayVerdict {
        address: None,
        verdict: Err(NeverAnswered),
        has_answered: false,
    };

    #[test]
    fn without_its_interface_a_gateway_can_only_be_found() {
        let blocked = Err(OutputBlocked);
        for (by_interface, without, expected) in [
            (UP.verdict, DOWN.verdict, UP.verdict),
            (DOWN.verdict, UP.verdict, UP.verdict),
            (NONE.verdict, UP.verdict, UP.verdict),
            (DOWN.verdict, blocked, blocked),
            (NONE.verdict, DOWN.verdict, NONE.verdict),
        ] {
            assert_eq!(without_interface(by_interface, without), expected);
        }
    }

    #[test]
    fn a_name_is_lost_only_if_all_that_ever_answered_are() {
        for (addresses, expected) in [
            (vec![DOWN, UP], Some(UP)),
            (vec![NEVER, UP], Some(UP)),
            (vec![NEVER, DOWN], Some(DOWN)),
            (vec![DOWN, NONE], Some(NONE)),
            (vec![NEVER, NEVER], Some(NEVER)),
            (vec![], None),
        ] {
            assert_eq!(speaker(&addresses), expected.as_ref(), "{addresses:?}");
        }
    }

    #[test]
    fn quorum_has_three_values_and_counts_who_ever_answered() {
        use Quorum::{All, Any, AtLeast, Majority};
        for (gateways, quorum, expected) in [
            (vec![UP, DOWN], Any, Some(true)),
            (vec![DOWN, DOWN], Any, Some(false)),
            (vec![DOWN, NONE], Any, None),
            (vec![UP, NONE], Any, Some(true)),
            (vec![UP, NONE], All, None),
            (vec![DOWN, NONE], All, Some(false)),
            (vec![UP, UP], All, Some(true)),
            (vec![UP, UP, DOWN], Majority, Some(true)),
            (vec![UP, DOWN, DOWN], Majority, Some(false)),
            (vec![UP, DOWN, NONE], Majority, None),
            (vec![UP, DOWN], Majority, Some(false)),
            (vec![UP, UP, DOWN, DOWN], AtLeast(2), Some(true)),
            (vec![UP, DOWN, DOWN, DOWN], AtLeast(2), Some(false)),
            (vec![UP, NONE, DOWN, DOWN], AtLeast(2), None),
            // A mistyped second one neither causes a loss nor hides one.
            (vec![UP, NEVER], Any, Some(true)),
            (vec![UP, NEVER], Majority, Some(true)),
            (vec![UP, NEVER], All, Some(true)),
            (vec![DOWN, NEVER], Any, Some(false)),
            (vec![DOWN, NEVER], Majority, Some(false)),
            (vec![DOWN, NEVER], All, Some(false)),
            (vec![UP, NEVER], AtLeast(2), None),
            (vec![DOWN, NEVER], AtLeast(2), None),
            (vec![NEVER, NEVER], Any, None),
            (vec![NEVER], All, None),
        ] {
            let verdict = storage(&gateways, quorum);
            assert_eq!(verdict, expected, "{quorum:?} of {gateways:?}");
        }
    }

    #[test]
    fn the_reason_for_no_verdict_is_the_common_one_of_those_that_count() {
        for (gateways, expected) in [
            (vec![NONE, NONE], NoPermission),
            (vec![NONE, NEVER], NoPermission),
            (vec![NEVER, NEVER], NeverAnswered),
            (vec![NONE, DOWN], NoQuorum),
            (vec![UP, NEVER], NoQuorum),
        ] {
            assert_eq!(why_no_verdict(&gateways), expected, "{gateways:?}");
        }
    }

    proptest! {
        /// Learning what was unknown never turns a verdict round.
        #[test]
        fn a_verdict_survives_what_is_learnt_later(
            gateways in proptest::collection::vec(prop_oneof![Just(UP), Just(DOWN), Just(NONE)], 1..12),
            learnt in proptest::collection::vec(any::<bool>(), 12),
            needed in 1usize..12,
        ) {
            let quorum = Quorum::AtLeast(needed.min(gateways.len()));
            let before = storage(&gateways, quorum);
            let full: Vec<GatewayVerdict> = gateways.iter().zip(learnt)
                .map(|(gateway, is_up)| match gateway.verdict {
                    Ok(_) => *gateway,
                    Err(_) => if is_up { UP } else { DOWN },
                })
                .collect();
            let after = storage(&full, quorum);
            prop_assert!(after.is_some(), "with every reading there is a verdict");
            prop_assert!(before.is_none() || before == after);
        }
    }
}

//! Derives each gateway's status and the node's storage verdict from a probe round.
//!
//! Pure: no I/O and no clock.
//!
//! A local fault or configuration error must not look like a storage outage, or a healthy node would be fenced. A real
//! outage must not look like a local fault, or a failed node would keep running.
//!
//! A gateway is therefore reported as lost (0) only if it has answered this node before. It is reported as up (1) only
//! if it replies over a route as direct as the best route seen so far. See docs/reference/evidence.md.

use std::net::IpAddr;

use ha_config::Quorum;
use ha_model::{FailReason, GatewayStatus};

use super::super::ping::path::{LocalPath, PathState};
use super::super::ping::round::ProbeTally;
use super::super::ping::verdict::{PingResult, PingVerdict, weigh};
use crate::pollsters::storage_memory::{BestRoute, Compared};

/// The result of a round for one address or a whole gateway.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct GatewayVerdict {
    /// The address that the verdict is based on; `None` for a gateway without an address.
    pub address: Option<IpAddr>,
    /// The ping result, or the reason why it is unknown.
    pub verdict: PingVerdict,
    /// Whether the gateway has ever answered this node under the current settings, including in this round.
    pub has_answered: bool,
}

/// Evaluates the `count` probes sent over one route. The address is up if the ratio of lost to sent probes is at most
/// `accepted_loss`.
///
/// `tally` is `None` if there was no route for sending the probes. If any probe was lost, `path` holds the state after
/// probing. `best` is the most direct route over which the address has ever answered.
pub fn route(
    path: &LocalPath,
    tally: Option<&ProbeTally>,
    best: Option<&BestRoute>,
    (count, accepted_loss): (u16, f64),
) -> PingVerdict {
    let result = weigh(tally, count, accepted_loss)?;
    let is_path_broken =
        result.status == GatewayStatus::LocalPathLost || path.state != PathState::Usable;
    match best {
        Some(best) => {
            let compared = path.route.map(|route| best.compare(&route));
            judge_known_address(result, compared, is_path_broken)
        }
        None if result.is_up() => Ok(result),
        // The address has never answered, so a failure may be a configuration error and is never a loss.
        None if is_path_broken => Err(FailReason::PathNeverSeen),
        None => Err(FailReason::NeverAnswered),
    }
}

/// Evaluates an address that has answered before. `compared` is how its current route compares with its best route.
fn judge_known_address(
    result: PingResult,
    compared: Option<Compared>,
    is_path_broken: bool,
) -> PingVerdict {
    if !result.is_up() {
        // The kernel takes a detour through another network only if the link of the best route is down.
        let is_detour = compared == Some(Compared::Around);
        if is_path_broken || is_detour {
            return Ok(PingResult::LOCAL_PATH_LOST);
        }
        return Ok(result);
    }
    match compared {
        Some(Compared::Better | Compared::Same) => Ok(result),
        // The reply took a detour, such as through the management network, so the gateway counts as lost.
        Some(Compared::Around) => Ok(PingResult {
            status: GatewayStatus::CameAround,
            ..result
        }),
        // The route cannot be ranked, so the reply says nothing about the storage network.
        Some(Compared::Changed) | None => Err(FailReason::PathChanged),
    }
}

/// Combines the verdicts of an address that was probed twice: through `storage_interface`, and through the interface
/// that the kernel chose. A reply to either probe is enough.
pub(crate) fn without_interface(by_interface: PingVerdict, without: PingVerdict) -> PingVerdict {
    match (by_interface, without) {
        (Ok(result), _) if result.is_up() => by_interface,
        (_, Ok(result)) if result.is_up() => without,
        // The first probe was lost, but the second was inconclusive, so the loss is not certain.
        (Ok(_), Err(reason)) => Err(reason),
        _ => by_interface,
    }
}

/// How well an address represents its gateway, from most to least preferred. With this order, a gateway is lost only if
/// all its addresses that have ever answered are lost.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Preference {
    Up,
    Unknown,
    Lost,
    NeverAnswered,
}

/// Selects the address whose verdict represents a gateway with several addresses: preferably one that is up, then one
/// whose state is unknown, then a lost one, and last one that has never answered. Among equals, the first wins.
pub(crate) fn speaker(addresses: &[GatewayVerdict]) -> Option<&GatewayVerdict> {
    addresses
        .iter()
        .min_by_key(|address| match address.verdict {
            Ok(result) if result.is_up() => Preference::Up,
            Err(_) if address.has_answered => Preference::Unknown,
            Ok(_) => Preference::Lost,
            Err(_) => Preference::NeverAnswered,
        })
}

/// Returns the storage verdict: true if enough gateways are up for `quorum`, false if too many are down to reach it,
/// and otherwise `None`. A gateway without a reading counts as neither up nor down. A gateway that has never answered
/// is excluded from the quorum, because its address may be mistyped.
pub fn storage(gateways: &[GatewayVerdict], quorum: Quorum) -> Option<bool> {
    let mut up: usize = 0;
    let mut down: usize = 0;
    let mut unknown: usize = 0;
    for gateway in gateways.iter().filter(|gateway| gateway.has_answered) {
        match gateway.verdict {
            Ok(result) if result.is_up() => up += 1,
            Ok(_) => down += 1,
            Err(_) => unknown += 1,
        }
    }

    let total = up + down + unknown;
    let needed = quorum.needed(total);
    if total < needed {
        // Too few gateways have ever answered, which may be a configuration error.
        None
    } else if up >= needed {
        Some(true)
    } else if up + unknown < needed {
        Some(false)
    } else {
        None
    }
}

/// Returns the reason for a missing verdict: the reason shared by all counted gateways, or else `NoQuorum`.
pub(crate) fn why_no_verdict(gateways: &[GatewayVerdict]) -> FailReason {
    // Gateways that have never answered count only if there are no others.
    let has_any_answered = gateways.iter().any(|gateway| gateway.has_answered);
    let mut verdicts = gateways
        .iter()
        .filter(|gateway| gateway.has_answered || !has_any_answered)
        .map(|gateway| gateway.verdict);
    let Some(Err(first_reason)) = verdicts.next() else {
        return FailReason::NoQuorum;
    };
    if verdicts.all(|verdict| verdict == Err(first_reason)) {
        first_reason
    } else {
        FailReason::NoQuorum
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::time::Duration;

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

    use super::super::super::ping::path::{Directness, Route, SourceNetwork};
    use super::*;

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

    /// Returns the status that these probe results give for two gateways. The first gateway has previously answered
    /// on-link in the storage network, and the second has never answered.
    fn statuses(
        tally: Option<ProbeTally>,
        path: PathState,
        directness: Directness,
        from: IpAddr,
    ) -> [Result<GatewayStatus, FailReason>; 2] {
        let path = LocalPath {
            state: path,
            interface: Some(7),
            mtu: None,
            route: tally.map(|_| Route { directness, from }),
        };
        let best = BestRoute {
            directness: Neighbour,
            subnet: SourceNetwork::of(STORAGE, 24),
        };
        let judge = |best| route(&path, tally.as_ref(), best, (4, 0.5));
        [Some(&best), None].map(|best| judge(best).map(|result| result.status))
    }

    #[test]
    fn gateway_status_depends_on_replies_path_and_history() {
        let usual_route = (Neighbour, STORAGE);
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
                usual_route,
                Ok(Answered),
                Ok(Answered),
            ),
            (
                "half lost is still accepted",
                Some(sent(2)),
                Usable,
                usual_route,
                Ok(Answered),
                Ok(Answered),
            ),
            (
                "three of four lost is not",
                Some(sent(1)),
                Usable,
                usual_route,
                Ok(Silent),
                Err(NeverAnswered),
            ),
            (
                "silence",
                Some(sent(0)),
                Usable,
                usual_route,
                Ok(Silent),
                Err(NeverAnswered),
            ),
            (
                "icmp unreachable, or our own stack says that no neighbour answers",
                lost(|tally| tally.unreachable = 1),
                Usable,
                usual_route,
                Ok(Unreachable),
                Err(NeverAnswered),
            ),
            (
                "icmp prohibited",
                lost(|tally| tally.prohibited = 1),
                Usable,
                usual_route,
                Ok(Prohibited),
                Err(NeverAnswered),
            ),
            (
                "after the timeout",
                lost(|tally| tally.too_late = 4),
                Usable,
                usual_route,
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
                usual_route,
                Ok(LocalPathLost),
                Err(PathNeverSeen),
            ),
            (
                "the link counts as down, but answers come",
                answers,
                LinkDown,
                usual_route,
                Ok(Answered),
                Ok(Answered),
            ),
            (
                "no route",
                None,
                NoRoute,
                usual_route,
                Ok(LocalPathLost),
                Err(PathNeverSeen),
            ),
            (
                "no address",
                None,
                NoAddress,
                usual_route,
                Ok(LocalPathLost),
                Err(PathNeverSeen),
            ),
            (
                "no such interface",
                None,
                NoInterface,
                usual_route,
                Ok(LocalPathLost),
                Err(PathNeverSeen),
            ),
            (
                "the route went while the round ran",
                Some(sent(1)),
                Elsewhere,
                usual_route,
                Ok(LocalPathLost),
                Err(PathNeverSeen),
            ),
            (
                "the route went between the lookup and the send",
                unsent,
                Usable,
                usual_route,
                Ok(LocalPathLost),
                Err(PathNeverSeen),
            ),
            (
                "our own firewall",
                fault(OutputBlocked),
                Usable,
                usual_route,
                Err(OutputBlocked),
                Err(OutputBlocked),
            ),
            (
                "no buffers, and the link is down as well",
                fault(NoBuffers),
                LinkDown,
                usual_route,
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
                usual_route,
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
                usual_route,
                Ok(Answered),
                Ok(Answered),
            ),
        ] {
            assert_eq!(
                statuses(tally, path, by.0, by.1),
                [answered_before, never],
                "{what}"
            );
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
    fn probe_without_storage_interface_never_turns_an_up_gateway_down() {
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
    fn gateway_with_several_addresses_is_lost_only_if_all_known_ones_are_lost() {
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
    fn quorum_is_met_missed_or_unknown_and_ignores_gateways_that_never_answered() {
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
            // A mistyped second gateway neither causes nor hides a loss.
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
    fn missing_verdict_reports_the_shared_reason_or_no_quorum() {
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
        /// Resolving unknown gateways to up or down never reverses a verdict.
        #[test]
        fn resolving_unknown_gateways_never_reverses_a_verdict(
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

//! Evaluates one round's probes of an address, and combines the verdicts of a network or a host.
//!
//! Pure: no I/O and no clock.
//!
//! Without a witness (`NoWitness`), the observer's own connection may be what has failed.

use ha_model::{FailReason, GatewayStatus};

use super::super::ping::path::PathState;
use super::super::ping::round::ProbeTally;
use super::super::ping::verdict::{PingResult, PingVerdict, weigh};

/// Evaluates the `count` probes of one address, without regard to other addresses. The address is up if the ratio of
/// lost to sent probes is at most `accepted_loss`.
///
/// `tally` is `None` if there was no route for sending the probes. If any probe was lost, `path` is the state of the
/// route as rechecked after probing.
pub fn address(
    path: PathState,
    tally: Option<&ProbeTally>,
    (count, accepted_loss): (u16, f64),
) -> PingVerdict {
    let result = weigh(tally, count, accepted_loss)?;
    // The observer lost its own link or route while sending, which says nothing about the probed host.
    if result.status == GatewayStatus::LocalPathLost {
        return Err(FailReason::ProbesNotSent);
    }
    // The probes were sent, but the observer's link or route is broken now, which may explain the missing replies.
    if !result.is_up() && path != PathState::Usable {
        return Err(FailReason::NoWitness);
    }
    Ok(result)
}

/// Like [`address`], but the address counts as up if it sent any reply, even a late one.
pub(super) fn any_reply(path: PathState, tally: Option<&ProbeTally>, count: u16) -> PingVerdict {
    if let Some(tally) = tally
        && tally.answered + tally.too_late > 0
    {
        return Ok(PingResult {
            status: GatewayStatus::Answered,
            loss_ratio: 1.0 - f64::from(tally.answered) / f64::from(tally.sent.max(1)),
            rtt: tally.rtt,
        });
    }
    // Without a reply, the address is never up, whatever loss is accepted. `address` only has to find out why.
    let accepted_loss = 1.0;
    address(path, tally, (count, accepted_loss))
}

/// Returns the reasons why a network has missing readings. Each reason is paired with the index of the affected host. A
/// reason that affects the whole network is returned once, with `None` as the index.
pub fn missing(verdicts: &[PingVerdict]) -> Vec<(Option<usize>, FailReason)> {
    let mut local_faults = Vec::new();
    let mut lacks_witness = false;
    for (host_index, verdict) in verdicts.iter().enumerate() {
        match verdict {
            Ok(_) => {}
            Err(FailReason::NoWitness) => lacks_witness = true,
            Err(reason) => local_faults.push((Some(host_index), *reason)),
        }
    }

    // If no host has a reading, the first local fault stands for the whole network. It says more than `NoWitness`.
    if verdicts.iter().all(Result::is_err)
        && let Some((_, reason)) = local_faults.first()
    {
        return vec![(None, *reason)];
    }
    let mut reasons = local_faults;
    if lacks_witness {
        reasons.insert(0, (None, FailReason::NoWitness));
    }
    reasons
}

/// Combines a host's verdicts from all its networks: true if it answers on any, false if it is known to be silent on
/// all, and otherwise `None`.
pub fn host(networks: &[PingVerdict]) -> Option<bool> {
    let is_up = |verdict: &PingVerdict| verdict.is_ok_and(|result| result.is_up());
    if networks.iter().any(is_up) {
        Some(true)
    } else if networks.is_empty() || networks.iter().any(Result::is_err) {
        None
    } else {
        Some(false)
    }
}

#[cfg(test)]
mod tests {
    use FailReason::{NoBuffers, NoPermission, NoWitness, OutputBlocked, ProbesNotSent};

    use super::*;

    fn tally(answered: u32) -> ProbeTally {
        ProbeTally {
            sent: 4,
            answered,
            ..ProbeTally::default()
        }
    }

    fn of(answered: u32) -> PingVerdict {
        address(PathState::Usable, Some(&tally(answered)), (4, 0.5))
    }

    #[test]
    fn address_verdict_depends_on_replies_path_and_local_faults() {
        use PathState::{LinkDown, NoRoute, Usable};
        let local_fault = ProbeTally {
            fault: Some(OutputBlocked),
            ..tally(4)
        };
        let cut = ProbeTally {
            sent: 2,
            local_path: 2,
            ..ProbeTally::default()
        };
        let unreachable = ProbeTally {
            unreachable: 4,
            ..tally(0)
        };
        let few = ProbeTally {
            sent: 3,
            ..ProbeTally::default()
        };
        for (what, tally, path, expected) in [
            (
                "answers",
                Some(tally(4)),
                Usable,
                Ok(GatewayStatus::Answered),
            ),
            (
                "half lost is accepted",
                Some(tally(2)),
                Usable,
                Ok(GatewayStatus::Answered),
            ),
            (
                "three of four are not",
                Some(tally(1)),
                Usable,
                Ok(GatewayStatus::Silent),
            ),
            ("silence", Some(tally(0)), Usable, Ok(GatewayStatus::Silent)),
            (
                "unreachable",
                Some(unreachable),
                Usable,
                Ok(GatewayStatus::Unreachable),
            ),
            (
                "silence, our own link is down",
                Some(tally(0)),
                LinkDown,
                Err(NoWitness),
            ),
            (
                "silence, our own route is gone by now",
                Some(tally(0)),
                NoRoute,
                Err(NoWitness),
            ),
            (
                "answers, whatever our link says",
                Some(tally(4)),
                LinkDown,
                Ok(GatewayStatus::Answered),
            ),
            ("no path to send on", None, NoRoute, Err(ProbesNotSent)),
            (
                "our path went while we sent",
                Some(cut),
                Usable,
                Err(ProbesNotSent),
            ),
            (
                "our own firewall",
                Some(local_fault),
                Usable,
                Err(OutputBlocked),
            ),
            ("too few sent", Some(few), Usable, Err(ProbesNotSent)),
        ] {
            let status = address(path, tally.as_ref(), (4, 0.5)).map(|result| result.status);
            assert_eq!(status, expected, "{what}");
        }
    }

    #[test]
    fn network_wide_failure_is_reported_once() {
        let up = of(4);
        let lost = of(0);
        for (verdicts, expected) in [
            (vec![up, lost], vec![]),
            (vec![Err(NoWitness); 300], vec![(None, NoWitness)]),
            (vec![Err(NoPermission); 2], vec![(None, NoPermission)]),
            (
                vec![Err(NoWitness), Err(NoBuffers)],
                vec![(None, NoBuffers)],
            ),
            (vec![up, Err(NoWitness)], vec![(None, NoWitness)]),
            (
                vec![up, Err(NoBuffers), Err(NoWitness), Err(ProbesNotSent)],
                vec![
                    (None, NoWitness),
                    (Some(1), NoBuffers),
                    (Some(3), ProbesNotSent),
                ],
            ),
            (vec![], vec![]),
        ] {
            assert_eq!(missing(&verdicts), expected, "{verdicts:?}");
        }
    }

    #[test]
    fn host_is_lost_only_if_silent_on_every_network() {
        let up = of(4);
        let lost = of(0);
        let none = Err(NoWitness);
        for (networks, expected) in [
            (vec![up], Some(true)),
            (vec![lost, up], Some(true)),
            (vec![none, up], Some(true)),
            (vec![lost, lost], Some(false)),
            (vec![lost], Some(false)),
            (vec![lost, none], None),
            (vec![none], None),
            (vec![], None),
        ] {
            assert_eq!(host(&networks), expected, "{networks:?}");
        }
    }
}

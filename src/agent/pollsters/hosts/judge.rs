//! Evaluates one round's probes of an address, and combines the verdicts of a network or a host.
//!
//! Pure: no I/O and no clock.
//!
//! The *observer* is the agent that pings other hosts. A *verdict* says whether an address is up, or why that is
//! unknown. A *witness* is another address on the same network that replied. Without one (`NoWitness`), the observer's
//! own connection may be what has failed.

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

/// Checks lost addresses against the other results of the same round, to rule out a local fault. An address counts as
/// lost only if most other responding addresses on its interface answered every probe. Each verdict is paired
/// with the index of the interface through which its probes were sent.
///
/// The pollster does not use this function. It is kept because it is part of the released API.
#[doc(hidden)]
pub fn network(verdicts: &[(Option<u32>, PingVerdict)]) -> Vec<PingVerdict> {
    let checked = verdicts.iter().map(|(interface, verdict)| match verdict {
        Ok(result) if !result.is_up() && !is_loss_confirmed(result, *interface, verdicts) => {
            Err(FailReason::NoWitness)
        }
        other => *other,
    });
    checked.collect()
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

/// Whether most other responding addresses on this interface answered every probe. `verdicts` includes `lost` itself.
fn is_loss_confirmed(
    lost: &PingResult,
    interface: Option<u32>,
    verdicts: &[(Option<u32>, PingVerdict)],
) -> bool {
    let has_any_reply = |result: &PingResult| result.loss_ratio < 1.0;
    let mut responding: usize = 0;
    let mut lossless: usize = 0;
    for (other_interface, verdict) in verdicts {
        if *other_interface == interface
            && let Ok(result) = verdict
        {
            responding += usize::from(has_any_reply(result));
            lossless += usize::from(result.loss_ratio <= 0.0);
        }
    }
    // The lost address may have answered a few probes, and must not count as one of the others.
    let other_responding = responding.saturating_sub(usize::from(has_any_reply(lost)));
    lossless * 2 > other_responding
}

#[cfg(test)]
mod tests {
    use FailReason::{NoBuffers, NoPermission, NoWitness, OutputBlocked, ProbesNotSent};
    use proptest::prelude::*;

    use super::*;

    const USED: Option<u32> = Some(2);

    fn tally(answered: u32) -> ProbeTally {
        ProbeTally {
            sent: 4,
            answered,
            ..ProbeTally::default()
        }
    }

    fn of(answered: u32, interface: Option<u32>) -> (Option<u32>, PingVerdict) {
        let verdict = address(PathState::Usable, Some(&tally(answered)), (4, 0.5));
        (interface, verdict)
    }

    /// Evaluates hosts that each answered the given number of four probes. Returns 1, 0 or x (no reading) per host.
    fn read(answered: &[u32]) -> String {
        let seen: Vec<_> = answered
            .iter()
            .map(|answered| of(*answered, USED))
            .collect();
        network(&seen).iter().map(letter).collect()
    }

    fn letter(verdict: &PingVerdict) -> char {
        match verdict {
            Ok(result) if result.is_up() => '1',
            Ok(_) => '0',
            Err(_) => 'x',
        }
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
    fn address_is_lost_only_if_other_addresses_answer_reliably() {
        for (what, answered, expected) in [
            ("all well", &[4, 4, 4][..], "111"),
            ("one lost", &[4, 0, 4], "101"),
            ("all but one lost", &[0, 0, 4, 0, 0], "00100"),
            ("a pair is enough", &[0, 4], "01"),
            ("nobody answers", &[0, 0, 0], "xxx"),
            ("a single host that answers", &[4], "1"),
            ("a single host that is silent", &[0], "x"),
            (
                "our own outage cost everybody a probe",
                &[0, 3, 3, 3],
                "x111",
            ),
            (
                "an outage that ended in the middle of a phase",
                &[1, 1, 2, 2],
                "xx11",
            ),
            ("a little loss elsewhere", &[0, 3, 4, 4], "0111"),
            ("loss wherever we look", &[0, 1, 2, 3, 3, 4, 4], "xx11111"),
            (
                "what the lost one answered doesn't speak against it",
                &[1, 4],
                "01",
            ),
        ] {
            assert_eq!(read(answered), expected, "{what}");
        }
    }

    #[test]
    fn replies_on_another_interface_do_not_confirm_a_loss() {
        let seen = [of(0, Some(2)), of(4, Some(3)), of(0, Some(3))];
        let letters: String = network(&seen).iter().map(letter).collect();
        assert_eq!(letters, "x10");
    }

    #[test]
    fn network_wide_failure_is_reported_once() {
        let up = of(4, USED).1;
        let lost = of(0, USED).1;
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
        let up = of(4, USED).1;
        let lost = of(0, USED).1;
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

    proptest! {
        /// A local outage of the observer marks no host as lost, whichever part of the round it covers.
        #[test]
        fn local_outage_marks_no_host_as_lost(hosts in 1usize..400, from in 0usize..1600, length in 0usize..1600) {
            let answers = |host: usize| {
                let probes = (0..4).map(|phase| phase * hosts + host);
                probes.filter(|probe| !(from..from + length).contains(probe)).count()
            };
            let answered: Vec<u32> = (0..hosts).map(|host| u32::try_from(answers(host)).unwrap()).collect();
            prop_assert!(!read(&answered).contains('0'), "{answered:?}");
        }
    }
}

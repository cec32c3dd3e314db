//! Computes the grace period, which is the time that a failed host is given to recover before it is fenced.

use std::time::Duration;

use super::case::{Case, KdumpWait};
use crate::{Grace, KDUMP_WAIT, Verdict, between, seconds};

/// The shortest long grace period of a host that is the last to recover from a shared outage of a storage service or
/// path. NFS and iSCSI clients can wait a minute or more between retries.
const LATE_RECOVERY_GRACE: Duration = seconds(5 * 60);

/// The grace period of a failed host: none, the usual one, or the long one.
pub(crate) fn grace(case: &Case, verdict: Verdict) -> Option<Grace> {
    let may_be_switched_on = case.peers.is_widespread && case.approver().is_none();
    let is_off = verdict == Verdict::FailedPoweredOff;
    if (is_off && !may_be_switched_on) || case.has_duplicates() {
        return Some(report(Duration::ZERO, Duration::ZERO, &[]));
    }
    let (signs, single) = match verdict {
        Verdict::FailedStorage => {
            let witnesses = &case.peers.witnesses;
            let single = (witnesses.len() == 1).then_some("doubled for a single witness");
            (witnesses.iter().map(|one| one.since).collect(), single)
        }
        Verdict::FailedDead => {
            let single =
                (case.unreachable_since().len() == 1).then_some("doubled for a single observer");
            (case.last_signs(), single)
        }
        Verdict::FailedPoweredOff => {
            let incident = case.incident.as_ref();
            let found_off_at = incident.and_then(|incident| incident.found_off_at);
            (found_off_at.into_iter().collect(), None)
        }
        Verdict::Hung => (Vec::new(), None),
        _ => return None,
    };
    // Compare elapsed durations instead of timestamps. If the clock was set back, the highest timestamp may not belong
    // to the most recent event.
    let starts = signs.into_iter().chain(case.trouble_since());
    let held = starts.map(|start| case.timer().held(start)).min();
    let held = held.unwrap_or_default();

    let mut period = case.policy.grace * if single.is_some() { 2 } else { 1 };
    let mut remaining = period.saturating_sub(held);
    let mut notes: Vec<String> = single.map(str::to_owned).into_iter().collect();
    if verdict == Verdict::FailedDead && case.proven_crash().is_some() && !may_be_switched_on {
        period = Duration::ZERO;
        remaining = Duration::ZERO;
        notes.clear();
    } else if let Some(why) = reason_for_long_period(case, verdict) {
        notes = vec![format!("extended because {why}")];
        // Fencing a host that is off stops no guest, so it need not wait for the others.
        let returned_at = if is_off { None } else { case.peers.returned_at };
        if returned_at.is_some() {
            notes.push("restarted when another host returned".to_owned());
        }
        let restarts = case.powered_at.into_iter().chain(returned_at);
        let unbroken = restarts
            .map(|at| case.timer().held(at))
            .fold(held, Ord::min);
        period = period.max(long_period(case));
        remaining = remaining.max(period.saturating_sub(unbroken.max(case.unreachable_for)));
    }
    if let Some((wait, note)) = kdump(case, verdict, held) {
        remaining = remaining.max(wait);
        period = period.max(held + wait);
        notes.push(note.to_owned());
    }
    Some(report(period, remaining, &notes))
}

fn long_period(case: &Case) -> Duration {
    if case.is_recovering_late() {
        case.policy.domain_grace.max(LATE_RECOVERY_GRACE)
    } else {
        case.policy.domain_grace
    }
}

/// Returns the evidence that the host has not failed alone, or is about to come back.
fn reason_for_long_period(case: &Case, verdict: Verdict) -> Option<String> {
    if case.approver().is_some() {
        return None;
    }
    if let Some((domain, count @ 2..)) = &case.peers.worst_domain {
        return Some(format!("{count} hosts in {domain} have failed"));
    }
    let is_dead = verdict == Verdict::FailedDead;
    let why = if case.peers.has_companion {
        "another host failed at the same time"
    } else if case.peers.is_widespread {
        "most hosts were down at once"
    } else if is_dead && case.has_lost_an_observer() {
        "an observer is silent too"
    } else if is_dead && boots_for_its_guests(case) {
        "its power has returned, and guests can run nowhere else"
    } else if verdict == Verdict::FailedStorage && case.is_recovering_late() {
        "the storage has only just returned for other hosts"
    } else {
        return None;
    };
    Some(why.to_owned())
}

/// Whether the power of a host has returned that could not be fenced without it, and some of its guests cannot move.
fn boots_for_its_guests(case: &Case) -> bool {
    let is_needed = case
        .impact
        .is_some_and(|impact| impact.wanted + impact.stopped > impact.recoverable);
    let outage = case.trouble_since().zip(case.powered_at);
    is_needed && outage.is_some_and(|(lost_at, at)| between(lost_at, at) > case.policy.grace)
}

/// Returns how much longer the fence may wait for kdump. `held` is how long the host has been down.
fn kdump(case: &Case, verdict: Verdict, held: Duration) -> Option<(Duration, &'static str)> {
    match case.kdump {
        _ if matches!(verdict, Verdict::FailedStorage | Verdict::FailedPoweredOff) => None,
        KdumpWait::Over => None,
        KdumpWait::Listening => {
            // The kdump listener starts after the host falls silent, and later still if it is busy.
            let wait = KDUMP_WAIT.saturating_sub(held).max(Duration::from_secs(1));
            (held < case.policy.kdump_max).then_some((wait, "waiting for a kdump notice"))
        }
        KdumpWait::Dumping(since) => {
            let wait = case
                .policy
                .kdump_max
                .saturating_sub(case.timer().held(since));
            (!wait.is_zero()).then_some((wait, "the host is writing a crash dump"))
        }
    }
}

fn report(period: Duration, remaining: Duration, notes: &[String]) -> Grace {
    Grace {
        seconds: period.as_secs(),
        remaining_seconds: remaining.as_secs() + u64::from(remaining.subsec_nanos() > 0),
        detail: notes.join("; "),
    }
}

//! Computes the grace period, which is the time that a failed host is given to recover before it is fenced.

use std::time::Duration;

use ha_model::UtcTime;

use super::case::{Case, KdumpWait};
use crate::{Grace, KDUMP_WAIT, Verdict, between, seconds};

/// The grace period for hosts that are the last to recover from a shared outage of a storage service or path. NFS and
/// iSCSI clients can wait a minute or more between retries.
const LATE_RECOVERY_GRACE: Duration = seconds(5 * 60);

/// How much the returns of other hosts add to the grace period of a host that is off. Fencing it stops no guest.
const OFF_EXTENSION_MAX: Duration = seconds(90);

/// The grace period of a failed host.
pub(crate) fn grace(case: &Case, verdict: Verdict) -> Option<Grace> {
    let may_be_switched_on = case.peers.is_widespread && case.approver().is_none();
    if verdict == Verdict::FailedPoweredOff && !may_be_switched_on || case.has_duplicates() {
        return Some(report(Duration::ZERO, Duration::ZERO, &[]));
    }
    let found_off_at = case
        .incident
        .as_ref()
        .and_then(|it| it.found_off_at)
        .filter(|_| verdict == Verdict::FailedPoweredOff);
    let (mut starts, is_single) = match verdict {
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
        Verdict::FailedPoweredOff => (Vec::from_iter(found_off_at), None),
        Verdict::Hung => (Vec::new(), None),
        _ => return None,
    };
    starts.extend(case.trouble_since());
    let mut period = case.policy.grace * if is_single.is_some() { 2 } else { 1 };
    let mut notes = Vec::from_iter(is_single.map(str::to_owned));
    if let Some(why) = shared_cause(case, verdict).filter(|_| case.approver().is_none()) {
        period = period.max(case.policy.domain_grace);
        notes = vec![format!("extended because {why}")];
        starts.extend(case.powered_at);
        if let Some(at) = case
            .peers
            .returned_at
            .filter(|at| Some(*at) > case.trouble_since())
        {
            starts.push(at);
            notes.push("restarted when another host returned".to_owned());
        }
    }
    if let Some(at) = boots_for_its_guests(case)
        .filter(|_| verdict == Verdict::FailedDead && period < case.policy.domain_grace)
    {
        period = case.policy.domain_grace;
        starts.push(at);
        notes = vec![
            "extended because its power has returned, and guests can run nowhere else".to_owned(),
        ];
    }
    let is_late = verdict == Verdict::FailedStorage && case.is_recovering_late();
    if is_late && case.approver().is_none() && period < LATE_RECOVERY_GRACE {
        period = LATE_RECOVERY_GRACE;
        notes =
            vec!["extended because the storage has only just returned for other hosts".to_owned()];
    }
    // Compare elapsed durations instead of timestamps. If the clock was set back, the highest timestamp may not belong
    // to the most recent event.
    let held = starts.into_iter().map(|start| case.timer().held(start));
    let held = held.min().unwrap_or_default();
    if verdict == Verdict::FailedDead && case.proven_crash().is_some() && !may_be_switched_on {
        (period, notes) = (Duration::ZERO, Vec::new());
    }
    let mut remaining = period.saturating_sub(held);
    if let Some(at) = found_off_at {
        remaining =
            remaining.min((period + OFF_EXTENSION_MAX).saturating_sub(case.timer().held(at)));
    }
    if let Some((wait, note)) = kdump(case, verdict, held) {
        remaining = remaining.max(wait);
        period = period.max(held + wait);
        notes.push(note.to_owned());
    }
    Some(report(period, remaining, &notes))
}

/// Returns when the power of a host returned that could not be fenced without it, if some of its guests cannot move.
fn boots_for_its_guests(case: &Case) -> Option<UtcTime> {
    let (at, impact) = case.powered_at.zip(case.impact)?;
    let is_needed = impact.wanted + impact.stopped > impact.recoverable;
    (is_needed
        && case.approver().is_none()
        && between(case.trouble_since()?, at) > case.policy.grace)
        .then_some(at)
}

/// Returns the evidence that the host's failure is part of a larger outage.
fn shared_cause(case: &Case, verdict: Verdict) -> Option<String> {
    match &case.peers.worst_domain {
        Some((domain, count @ 2..)) => Some(format!("{count} hosts in {domain} have failed")),
        _ if case.peers.has_companion => Some("another host failed at the same time".to_owned()),
        _ if case.peers.is_widespread => Some("most hosts were down at once".to_owned()),
        _ if verdict == Verdict::FailedDead && case.has_lost_an_observer() => {
            Some("an observer is silent too".to_owned())
        }
        _ => None,
    }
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

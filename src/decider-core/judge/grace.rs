//! Computes the grace period, which is the time that a failed host is given to recover before it is fenced.

use std::time::Duration;

use ha_model::UtcTime;

use super::case::{Case, KdumpWait};
use crate::{Grace, KDUMP_WAIT, Verdict, between, seconds};

/// The shortest long grace period of a host that is the last to recover from a shared outage of a storage service or
/// path. NFS and iSCSI clients can wait a minute or more between retries.
const LATE_RECOVERY_GRACE: Duration = seconds(5 * 60);

/// The grace period of a failed host: none, the usual one, or the long one.
pub(crate) fn grace(case: &Case, verdict: Verdict) -> Option<Grace> {
    // After most hosts were down at once, even one that is off or has crashed may be about to boot.
    let may_be_switched_on = case.peers.is_widespread && case.approver().is_none();
    let is_off = verdict == Verdict::FailedPoweredOff;
    if (is_off && !may_be_switched_on) || case.has_duplicates() {
        return Some(describe_grace(Duration::ZERO, Duration::ZERO, &[]));
    }
    let failure_age = failed_for(case, verdict)?;

    let mut period = case.policy.grace;
    let mut notes = Vec::new();
    if let Some(note) = reason_for_doubling(case, verdict) {
        period *= 2;
        notes.push(note.to_owned());
    }
    let mut remaining = period.saturating_sub(failure_age);

    let has_crashed = verdict == Verdict::FailedDead && case.proven_crash().is_some();
    if has_crashed && !may_be_switched_on {
        period = Duration::ZERO;
        remaining = Duration::ZERO;
        notes.clear();
    } else if let Some(why) = reason_for_long_period(case, verdict) {
        notes = vec![format!("extended because {why}")];
        // The long period starts again when the host's power returns, and when another host returns.
        let mut elapsed = failure_age;
        if let Some(powered_at) = case.powered_at {
            elapsed = elapsed.min(case.timer().held(powered_at));
        }
        // Fencing a host that is off stops no guest, so it need not wait for the others.
        if !is_off && let Some(returned_at) = case.peers.returned_at {
            elapsed = elapsed.min(case.timer().held(returned_at));
            notes.push("restarted when another host returned".to_owned());
        }
        // For a host that answers nowhere, a gap in the evidence only pauses it.
        elapsed = elapsed.max(case.unreachable_for);
        period = period.max(long_period(case));
        remaining = remaining.max(period.saturating_sub(elapsed));
    }
    if let Some((wait, note)) = remaining_kdump_wait(case, verdict, failure_age) {
        remaining = remaining.max(wait);
        period = period.max(failure_age + wait);
        notes.push(note.to_owned());
    }
    Some(describe_grace(period, remaining, &notes))
}

/// Returns how long all the evidence for a failure verdict has held; None for any other verdict.
fn failed_for(case: &Case, verdict: Verdict) -> Option<Duration> {
    let starts: Vec<UtcTime> = match verdict {
        Verdict::FailedStorage => case
            .peers
            .witnesses
            .iter()
            .map(|witness| witness.since)
            .collect(),
        Verdict::FailedDead => case.last_signs(),
        Verdict::FailedPoweredOff => {
            let incident = case.incident.as_ref();
            let found_off_at = incident.and_then(|incident| incident.found_off_at);
            found_off_at.into_iter().collect()
        }
        Verdict::Hung => Vec::new(),
        _ => return None,
    };
    // Compare elapsed durations instead of timestamps. If the clock was set back, the highest timestamp may not belong
    // to the most recent event.
    let shortest = starts
        .into_iter()
        .chain(case.trouble_since())
        .map(|start| case.timer().held(start))
        .min();
    Some(shortest.unwrap_or_default())
}

/// Returns a note if only one witness or observer confirms the failure, which doubles the grace period.
fn reason_for_doubling(case: &Case, verdict: Verdict) -> Option<&'static str> {
    match verdict {
        Verdict::FailedStorage if case.peers.witnesses.len() == 1 => {
            Some("doubled for a single witness")
        }
        Verdict::FailedDead if case.unreachable_since().len() == 1 => {
            Some("doubled for a single observer")
        }
        _ => None,
    }
}

/// The length of the long grace period.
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
    if let Some((domain, count)) = &case.peers.worst_domain
        && *count >= 2
    {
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

/// Whether the host's power has returned after the usual grace period, and some of its guests cannot move. Those guests
/// can run again only if the host is left to boot.
fn boots_for_its_guests(case: &Case) -> bool {
    let Some(powered_at) = case.powered_at else {
        return false;
    };
    let has_power_after_usual_period = case
        .trouble_since()
        .is_some_and(|lost_at| between(lost_at, powered_at) > case.policy.grace);
    // Of the `wanted` guests, `recoverable - stopped` can move.
    let has_guests_that_cannot_move = case
        .impact
        .is_some_and(|impact| impact.wanted + impact.stopped > impact.recoverable);
    has_power_after_usual_period && has_guests_that_cannot_move
}

/// Returns how much longer the fence may wait for kdump, and a note that explains the wait; None if there is no wait.
/// `held` is how long the host has been down.
fn remaining_kdump_wait(
    case: &Case,
    verdict: Verdict,
    held: Duration,
) -> Option<(Duration, &'static str)> {
    // A host that sends heartbeats or is off is not writing a dump.
    if matches!(verdict, Verdict::FailedStorage | Verdict::FailedPoweredOff) {
        return None;
    }
    match case.kdump {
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

fn describe_grace(period: Duration, remaining: Duration, notes: &[String]) -> Grace {
    // Round up, because zero means that the period has ended.
    let mut remaining_seconds = remaining.as_secs();
    if remaining.subsec_nanos() > 0 {
        remaining_seconds += 1;
    }
    Grace {
        seconds: period.as_secs(),
        remaining_seconds,
        detail: notes.join("; "),
    }
}

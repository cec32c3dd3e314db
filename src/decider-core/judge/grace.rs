//! Computes the grace period, which is the time that a failed host is given to recover before it is fenced.

use std::time::Duration;

use ha_model::UtcTime;

use super::case::{Case, KdumpWait};
use crate::{BOOT_TIME, Grace, KDUMP_WAIT, Verdict, between};

/// Returns the host's grace period and how much of it remains; None if there is no failure to wait out.
///
/// A host that is off or has provably crashed normally gets no time to recover, and one that runs duplicates never
/// does. Other hosts get the usual period, or the long one if they may not have failed alone. A wait for a crash dump
/// can extend the result.
pub(crate) fn grace(case: &Case, verdict: Verdict) -> Option<Grace> {
    // When a whole site loses power, its hosts boot one by one. A host that is still off, or that has recorded a crash,
    // may then be about to boot, so it keeps a grace period unless its fence is approved.
    let may_be_about_to_boot = case.peers.is_widespread && case.approver().is_none();
    let is_staying_off = verdict == Verdict::FailedPoweredOff && !may_be_about_to_boot;
    if is_staying_off || case.has_duplicates() {
        return Some(Period::NONE.in_seconds());
    }
    let failure_age = failure_evidence_age(case, verdict)?;

    let has_proven_crash = verdict == Verdict::FailedDead && case.proven_crash().is_some();
    let mut period = if has_proven_crash && !may_be_about_to_boot && !needs_its_host(case) {
        Period::NONE
    } else {
        Period::usual_or_long(case, verdict, failure_age)
    };
    if let Some((wait, note)) = remaining_kdump_wait(case, verdict, failure_age) {
        period.remaining = period.remaining.max(wait);
        period.length = period.length.max(failure_age + wait);
        period.notes.push(note.to_owned());
    }
    Some(period.in_seconds())
}

/// A grace period.
struct Period {
    length: Duration,
    remaining: Duration,
    /// Why the period differs from the configured one, for the operator.
    notes: Vec<String>,
}

impl Period {
    /// No time to recover at all.
    const NONE: Period = Period {
        length: Duration::ZERO,
        remaining: Duration::ZERO,
        notes: Vec::new(),
    };

    /// The long period if there is a reason for it, and otherwise the usual one. The long period never ends earlier.
    fn usual_or_long(case: &Case, verdict: Verdict, failure_age: Duration) -> Period {
        let usual = Period::usual(case, verdict, failure_age);
        let Some(why) = reason_for_long_period(case, verdict) else {
            return usual;
        };
        let mut notes = vec![format!("extended because {why}")];
        if restart_by_other_host(case, verdict).is_some() {
            notes.push("restarted when another host returned".to_owned());
        }
        let mut length = usual.length.max(case.policy.domain_grace);
        if case.seems_to_boot(verdict) {
            length = length.max(BOOT_TIME);
        }
        let mut remaining = usual.remaining;
        let elapsed = elapsed_in_long_period(case, verdict, failure_age);
        if case.approver().is_some() {
            let incident = case.incident.as_ref();
            let approval = incident.and_then(|incident| incident.approval.as_ref());
            let approved_for = approval.map(|approval| between(approval.at, case.at));
            if elapsed.saturating_sub(approved_for.unwrap_or_default()) < length {
                notes.push("cut short by the approval".to_owned());
            }
        } else {
            remaining = remaining.max(length.saturating_sub(elapsed));
        }
        Period {
            length,
            remaining,
            notes,
        }
    }

    /// The configured period, doubled if only one other host confirms the failure.
    fn usual(case: &Case, verdict: Verdict, failure_age: Duration) -> Period {
        let mut length = case.policy.grace;
        let mut notes = Vec::new();
        if let Some(note) = reason_for_doubling(case, verdict) {
            length *= 2;
            notes.push(note.to_owned());
        }
        Period {
            length,
            remaining: length.saturating_sub(failure_age),
            notes,
        }
    }

    /// Builds the reported form, in whole seconds.
    fn in_seconds(&self) -> Grace {
        // Round up, because zero means that the period has ended.
        let mut remaining_seconds = self.remaining.as_secs();
        if self.remaining.subsec_nanos() > 0 {
            remaining_seconds += 1;
        }
        Grace {
            seconds: self.length.as_secs(),
            remaining_seconds,
            detail: self.notes.join("; "),
        }
    }
}

/// Returns how long all the evidence for a failure has held, which is the age of its newest piece; None if the verdict
/// is not a failure.
///
/// For example, if the heartbeats stopped 40 s ago but the host answered a ping 25 s ago, the result is 25 s.
fn failure_evidence_age(case: &Case, verdict: Verdict) -> Option<Duration> {
    let evidence_starts: Vec<UtcTime> = match verdict {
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
        // Only the start of the failure counts, which is added below.
        Verdict::Hung => Vec::new(),
        _ => return None,
    };
    // Compare elapsed durations instead of timestamps. If the clock was set back, the highest timestamp may not belong
    // to the most recent event.
    let shortest = evidence_starts
        .into_iter()
        .chain(case.failure_began_at())
        .map(|start| case.timer().observed_for(start))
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

/// Returns how much of the long grace period has passed. Two events start it again: the return of the host's power,
/// since it then needs time to boot, and the return of another host.
fn elapsed_in_long_period(case: &Case, verdict: Verdict, failure_age: Duration) -> Duration {
    let restarts = [case.powered_at, restart_by_other_host(case, verdict)];
    let mut elapsed = failure_age;
    for restarted_at in restarts.into_iter().flatten() {
        elapsed = elapsed.min(case.timer().observed_for(restarted_at));
    }
    // `observed_for` counts from zero after a gap in the evidence, such as a database outage, so repeated gaps could
    // delay the fence for ever. `unreachable_for` measures the same time, but only pauses during a gap.
    elapsed.max(case.unreachable_for)
}

/// Returns when another host came back from the same outage, which suggests that this one may follow soon. None for a
/// host that is off, since fencing it stops no guest.
fn restart_by_other_host(case: &Case, verdict: Verdict) -> Option<UtcTime> {
    if verdict == Verdict::FailedPoweredOff {
        return None;
    }
    case.peers.returned_at
}

/// Returns why the host gets the long grace period; None if the usual one applies.
///
/// The reasons are signs that the host has not failed alone, or is about to come back.
fn reason_for_long_period(case: &Case, verdict: Verdict) -> Option<String> {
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
    } else if is_dead && needs_its_host(case) {
        "it may be booting, and its guests can run nowhere else"
    } else if is_dead && is_booting_with_immovable_guests(case) {
        "its power has returned, and guests can run nowhere else"
    } else if verdict == Verdict::FailedStorage && case.is_recovering_late() {
        "the storage has only just returned for other hosts"
    } else {
        return None;
    };
    Some(why.to_owned())
}

/// Whether the host has power, and only its boot can help its guests. After an announced reboot, it has had its time.
fn needs_its_host(case: &Case) -> bool {
    let has_waiting_guests = case
        .impact
        .is_some_and(|impact| impact.wanted > 0 && impact.incoming == 0);
    has_waiting_guests
        && case.is_evacuation_futile()
        && case.can_be_cycled()
        && case.host.announcement.is_none()
}

/// Whether the host's power has returned after the usual grace period, and some of its guests cannot move. Those guests
/// can run again only if the host is left to boot.
fn is_booting_with_immovable_guests(case: &Case) -> bool {
    let Some(powered_at) = case.powered_at else {
        return false;
    };
    let has_power_after_usual_period = case.failure_began_at().is_some_and(|failed_at| {
        let without_power_for = between(failed_at, powered_at);
        without_power_for > case.policy.grace
    });
    let has_guests_that_cannot_move = case.impact.is_some_and(|impact| {
        let guests_that_should_run = impact.wanted;
        guests_that_should_run > impact.recoverable_to_run()
    });
    has_power_after_usual_period && has_guests_that_cannot_move
}

/// Returns how much longer the fence may wait for kdump, and a note that explains the wait; None if there is no wait.
/// `down_for` is how long the host has been down.
fn remaining_kdump_wait(
    case: &Case,
    verdict: Verdict,
    down_for: Duration,
) -> Option<(Duration, &'static str)> {
    // A host that sends heartbeats or is off is not writing a dump.
    if matches!(verdict, Verdict::FailedStorage | Verdict::FailedPoweredOff) {
        return None;
    }
    match case.kdump {
        KdumpWait::Over => None,
        KdumpWait::Listening => {
            // The listener for kdump notices starts after the host falls silent, and later still if it is busy. It may
            // therefore still be listening after `KDUMP_WAIT`, so at least a second remains until it has finished or
            // `kdump_max` has passed.
            let wait = KDUMP_WAIT
                .saturating_sub(down_for)
                .max(Duration::from_secs(1));
            (down_for < case.policy.kdump_max).then_some((wait, "waiting for a kdump notice"))
        }
        KdumpWait::Dumping(first_notice_at) => {
            let wait = case
                .policy
                .kdump_max
                .saturating_sub(case.timer().observed_for(first_notice_at));
            (!wait.is_zero()).then_some((wait, "the host is writing a crash dump"))
        }
    }
}

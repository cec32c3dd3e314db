//! Computes how long a failed host is given to come back.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

use super::KDUMP_WAIT;
use super::case::{Case, KdumpWait};
use super::records::Verdict;
use super::report::Grace;
use crate::model::UtcTime;

/// The grace period of a failed host.
pub(super) fn grace(case: &Case, verdict: Verdict) -> Option<Grace> {
    let (start, is_single) = match verdict {
        Verdict::FailedPoweredOff => return Some(report(Duration::ZERO, Duration::ZERO, &[])),
        Verdict::FailedStorage => {
            let witnesses = &case.peers.witnesses;
            let witnessed = witnesses.iter().map(|witness| witness.since).max();
            let single = (witnesses.len() == 1).then_some("doubled for a single witness");
            (case.trouble_since().max(witnessed), single)
        }
        Verdict::FailedDead => {
            let is_single = case.unreachable_since().len() == 1;
            (
                last_sign(case),
                is_single.then_some("doubled for a single observer"),
            )
        }
        Verdict::Hung => (case.trouble_since(), None),
        _ => return None,
    };
    let mut period = case.policy.grace * if is_single.is_some() { 2 } else { 1 };
    let mut notes = Vec::from_iter(is_single.map(str::to_owned));
    if let Some((domain, count @ 2..)) = &case.peers.worst_domain
        && case.approval().is_none()
    {
        period = period.max(case.policy.domain_grace);
        notes = vec![format!(
            "extended because {count} hosts in {domain} have failed"
        )];
    }
    let held = case.timer().held(start.unwrap_or(case.at));
    let mut remaining = period.saturating_sub(held);
    if let Some((wait, note)) = kdump(case, verdict, held) {
        remaining = remaining.max(wait);
        period = period.max(held + wait);
        notes.push(note.to_owned());
    }
    Some(report(period, remaining, &notes))
}

/// The latest of: the last heartbeat, the last ping reply, the last report to Nova, and the time from which two
/// observers agree.
fn last_sign(case: &Case) -> Option<UtcTime> {
    let unreachable = case.unreachable_since().into_iter().take(2).max();
    let report = case
        .nova
        .history
        .as_ref()
        .and_then(|history| history.report);
    let reported = report.map(|report| report.after.sent_at);
    let signs = [
        case.trouble_since(),
        case.answered_at,
        unreachable,
        reported,
    ];
    signs.into_iter().max().flatten()
}

/// How much longer kdump may delay the fence of a host that has been gone for `held`.
fn kdump(case: &Case, verdict: Verdict, held: Duration) -> Option<(Duration, &'static str)> {
    match case.kdump {
        _ if verdict == Verdict::FailedStorage => None,
        KdumpWait::Over => None,
        KdumpWait::Listening => {
            // The listener starts after the silence does, and a busy one may start later still.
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

//! Corrects the stored times that lie in the future after the database's clock was set back.
//!
//! Each becomes the current time, so a wait starts again once instead of lasting for the length of the jump. An approval
//! from the future stays invalid, and past fences and restarts keep counting against their limits.
//!
//! Pure: no I/O and no clock.

use crate::failover::core::{Incident, Ledger};
use crate::model::UtcTime;

pub(crate) fn clamp(incident: &mut Incident, now: UtcTime) {
    let Incident {
        failed_at,
        opened_at,
        phase_since,
        tried_return_at,
        would_fence_at,
        returned_at,
        fenced_at,
        kdump_at,
        fence,
        instances,
        ledger,
        drain,
        reserves,
        ..
    } = incident;
    let mut times = vec![failed_at, opened_at, phase_since];
    let mut optional = vec![
        tried_return_at,
        would_fence_at,
        returned_at,
        fenced_at,
        kdump_at,
    ];
    times.extend(fence.as_mut().map(|it| &mut it.at));
    for one in instances.values_mut() {
        times.push(&mut one.since);
        optional.extend([&mut one.requested_at, &mut one.running_at]);
    }
    for one in reserves {
        times.push(&mut one.requested_at);
        optional.push(&mut one.enabled_at);
    }
    if let Some(it) = drain {
        optional.extend([
            &mut it.would_start_at,
            &mut it.started_at,
            &mut it.drained_at,
        ]);
    }
    for time in times.into_iter().chain(optional.into_iter().flatten()) {
        *time = now.min(*time);
    }
    clamp_ledger(ledger, now);
}

pub(crate) fn clamp_ledger(ledger: &mut Ledger, now: UtcTime) {
    for entry in ledger.values_mut() {
        let optional = [&mut entry.started_at, &mut entry.io_error_at];
        for time in optional.into_iter().flatten().chain([&mut entry.since]) {
            *time = now.min(*time);
        }
    }
}

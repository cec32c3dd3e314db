//! Corrects the stored times that lie in the future after the database's clock was set back.
//!
//! Each becomes the current time, so a wait starts again once instead of lasting for the length of the jump. An approval
//! from the future stays invalid, and past fences and restarts keep counting against their limits.

use ha_model::UtcTime;

use crate::{Incident, Ledger};

pub(crate) fn clamp(incident: &mut Incident, now: UtcTime) {
    let clamp = |time: &mut UtcTime| *time = now.min(*time);
    let it = incident;
    let mut optional = vec![
        &mut it.tried_return_at,
        &mut it.would_fence_at,
        &mut it.found_off_at,
    ];
    optional.extend([&mut it.returned_at, &mut it.fenced_at, &mut it.kdump_at]);
    for time in [&mut it.failed_at, &mut it.opened_at, &mut it.phase_since] {
        clamp(time);
    }
    it.fence.iter_mut().for_each(|it| clamp(&mut it.at));
    for it in it.instances.values_mut() {
        clamp(&mut it.since);
        optional.extend([
            &mut it.requested_at,
            &mut it.running_at,
            &mut it.progressed_at,
            &mut it.server_error_at,
        ]);
    }
    for it in &mut it.reserves {
        clamp(&mut it.requested_at);
        optional.push(&mut it.enabled_at);
    }
    if let Some(it) = &mut it.drain {
        optional.extend([&mut it.would_start_at, &mut it.started_at]);
        optional.push(&mut it.drained_at);
    }
    optional.into_iter().flatten().for_each(clamp);
    clamp_ledger(&mut it.ledger, now);
}

pub(crate) fn clamp_ledger(ledger: &mut Ledger, now: UtcTime) {
    for entry in ledger.values_mut() {
        let optional = [&mut entry.started_at, &mut entry.io_error_at];
        for time in optional.into_iter().flatten().chain([&mut entry.since]) {
            *time = now.min(*time);
        }
    }
}

//! Corrects the stored times that lie in the future after the database's clock was set back.
//!
//! Each becomes the current time, so a wait starts again once instead of lasting for the length of the jump. An approval
//! from the future stays invalid, and past fences and restarts keep counting against their limits.

use ha_model::UtcTime;

use crate::{Incident, Ledger};

pub(crate) fn clamp(incident: &mut Incident, now: UtcTime) {
    clamp_time(&mut incident.failed_at, now);
    clamp_time(&mut incident.opened_at, now);
    clamp_time(&mut incident.phase_since, now);
    clamp_optional(&mut incident.tried_return_at, now);
    clamp_optional(&mut incident.would_fence_at, now);
    clamp_optional(&mut incident.returned_at, now);
    clamp_optional(&mut incident.kdump_at, now);
    incident.clamp_fence_times(now);
    for instance in incident.instances.values_mut() {
        clamp_time(&mut instance.since, now);
        clamp_optional(&mut instance.requested_at, now);
        clamp_optional(&mut instance.running_at, now);
        clamp_optional(&mut instance.progressed_at, now);
        clamp_optional(&mut instance.server_error_at, now);
    }
    for reserve in &mut incident.reserves {
        clamp_time(&mut reserve.requested_at, now);
        clamp_optional(&mut reserve.enabled_at, now);
    }
    if let Some(drain) = &mut incident.drain {
        clamp_optional(&mut drain.would_start_at, now);
        clamp_optional(&mut drain.started_at, now);
        clamp_optional(&mut drain.drained_at, now);
    }
    clamp_ledger(&mut incident.ledger, now);
}

pub(crate) fn clamp_ledger(ledger: &mut Ledger, now: UtcTime) {
    for entry in ledger.values_mut() {
        clamp_time(&mut entry.since, now);
        clamp_optional(&mut entry.started_at, now);
        clamp_optional(&mut entry.io_error_at, now);
    }
}

fn clamp_time(time: &mut UtcTime, now: UtcTime) {
    *time = now.min(*time);
}

fn clamp_optional(time: &mut Option<UtcTime>, now: UtcTime) {
    if let Some(time) = time {
        clamp_time(time, now);
    }
}

//! Power-cycles a returned host that is still empty, until Nova has closed the records of its evacuations.
//!
//! A lost or repeated evacuation leaves its instance with several records. No API closes one, and each start of
//! nova-compute closes only one for each instance. A record that stays `done` keeps the host forced down. An open one
//! would destroy the guest if its instance ever came back.

use crate::fence::fencing;
use crate::survey::host_instances::HostInstances;
use crate::turn::{Pace, Turn};
use crate::{Cause, FOLLOWING_INTERVAL, Guest, Incident};

/// Remembers how many records the fenced host's next boot will find.
pub(super) fn count_before_boot(turn: &Turn<'_>, incident: &mut Incident) {
    if let Some(host_instances) = turn.host_instances() {
        // A blocklisted host may have booted unnoticed, and closed some already.
        incident.open_records = incident.open_records.max(host_instances.unclosed_records());
    }
}

/// Whether the host's boot has closed a record but not all, and another boot would harm nothing.
pub(super) fn is_another_boot_needed(turn: &Turn<'_>, incident: &Incident) -> bool {
    turn.host_instances().is_some_and(|host_instances| {
        (1..incident.open_records).contains(&host_instances.unclosed_records())
            && is_cycle_harmless(turn, host_instances)
    })
}

/// Fences the host again once its nova-compute has reported, since that has closed all that it will.
pub(super) fn cycle_once_started(turn: &mut Turn<'_>, incident: &mut Incident) {
    turn.poll_services(Pace::Routine(FOLLOWING_INTERVAL));
    let reads = &turn.memory.reads;
    let is_surveyed_since_start = turn.case.nova.report().is_some_and(|report| {
        report.after.id > reads.last_request_before_phase()
            && reads
                .last_survey()
                .is_some_and(|survey| survey.sent_at >= report.seen_at)
    });
    match turn.fresh_host_instances() {
        _ if turn.is_power_off_paused(incident) => turn.note_wait(Cause::Paused.summary()),
        Some(host_instances) if is_surveyed_since_start && turn.may_act() => {
            incident.open_records = host_instances.unclosed_records();
            incident.is_cycling = true;
            let why =
                "the host is empty, and only another boot closes the record of a lost evacuation";
            fencing::fence_again(turn, incident, why);
        }
        _ => turn.note_wait("nova-compute has yet to close the records of the evacuations"),
    }
}

/// Whether the host is out of service and has no instance, other role or maintenance, and a device can switch it off.
pub(super) fn is_cycle_harmless(turn: &Turn<'_>, host_instances: HostInstances<'_>) -> bool {
    let host = &turn.case.host;
    let is_empty = host_instances.residents().next().is_none()
        && !host_instances.own_guests().any(Guest::is_active);
    is_empty
        && turn.services.is_forced_down(&turn.case.name)
        && host.roles.is_empty()
        && !host.is_down_on_purpose()
        && !turn.case.is_own_host()
        && fencing::next_level(turn).is_some()
}

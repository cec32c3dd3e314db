//! Removes the entries of a storage fence while its host is recovering.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

use super::eligibility::Tenancy;
use super::instance_needs::name_list;
use super::records::{Incident, InstanceState};
use super::timer::seconds;
use super::turn::Turn;
use super::watch::Attempt;

/// The pause before a failed removal is repeated.
const UNBLOCK_RETRY: Duration = seconds(60);

/// Removes the entries once the host has booted again and has none of the evacuated guests. Returns what prevents
/// that, if an operator could help. `is_settled` means that the host has had the time to clean up, and
/// `are_evacuations_over` that a fresh survey shows none that is open or has failed.
pub(super) fn lift(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    is_settled: bool,
    are_evacuations_over: bool,
) -> Option<String> {
    let blocklist = incident.blocklist.as_ref()?;
    let (action, entries) = (blocklist.removal(), blocklist.describe());
    let result = turn.ended(&action).map(|ended| ended.result.is_ok());
    if result == Some(true) {
        incident.blocklist = None;
        return None;
    }
    let is_failing = result.is_some() || blocklist.has_removal_failed;
    incident.blocklist.as_mut()?.has_removal_failed = is_failing;
    let (host, blocklist) = (&turn.case.host, incident.blocklist.as_ref()?);
    if !host.is_alive() {
        return None;
    }
    if host.boot_id.is_none() || host.boot_id == blocklist.boot_id {
        return Some("the host has not rebooted since it was blocklisted; reboot it".to_owned());
    }
    let tenancy = turn.tenancy(&incident.host, turn.watch.survey()?)?;
    let leftovers = leftovers(incident, tenancy);
    if !leftovers.is_empty() {
        let names = name_list(&leftovers);
        return is_settled.then(|| {
            format!("the host stays blocklisted while it has the evacuated guests {names}; restart its nova-compute")
        });
    }
    let is_ready = incident.fence.is_none()
        && are_evacuations_over
        && turn.watch.attempts.get(&blocklist.adding()) != Some(&Attempt::Pending);
    if is_ready {
        let what = format!("removing {entries} from the blocklist");
        turn.ensure(incident, action, UNBLOCK_RETRY, what);
    }
    is_failing
        .then(|| format!("failed to remove {entries} from the blocklist; retrying every minute"))
}

/// Returns the domains on the host, running or not, whose instances have left it. A stopped domain could start on boot.
fn leftovers<'a>(incident: &Incident, tenancy: Tenancy<'a>) -> Vec<&'a str> {
    let has_left = |id: &&str| match (tenancy.server(id), incident.instances.get(*id)) {
        (Some(server), _) => !tenancy.is_here(server),
        // A guest that Nova never knew is ineligible.
        (None, instance) => instance.is_some_and(|it| it.state != InstanceState::Ineligible),
    };
    let ids = tenancy.own_guests().map(|guest| guest.instance.as_str());
    ids.filter(has_left).collect()
}

//! Removes the entries of a storage fence while its host is recovering.

use crate::survey::host_instances::HostInstances;
use crate::turn::Turn;
use crate::{EventKind, Guest, Incident, InstanceState, name_list};

/// The host has booted while it was listed, and cephadm's units give up after five failed starts.
const AFTERMATH: &str = "Ceph serves the host again; if it has gateways or CephFS mounts, check `ceph orch ps`, run \
    `ceph orch daemon restart` for each failed daemon, and mount again";

/// Removes the blocklist entries once the host has rebooted and has none of the evacuated guests. If something prevents
/// the removal and an operator could fix it, returns a message for the operator.
///
/// `is_settled` indicates that the host has had enough time to clean up. `is_safe` indicates that a fresh survey
/// shows no open or failed evacuation, and that no harmful request can be queued for the host.
pub(crate) fn lift(
    turn: &mut Turn<'_>,
    incident: &mut Incident,
    is_settled: bool,
    is_safe: bool,
) -> Option<String> {
    let blocklist = incident.blocklist.as_ref()?;
    let (action, entries) = (blocklist.removal(), blocklist.describe());
    let result = turn.ended(&action).map(|ended| ended.result.is_ok());
    if result == Some(true) {
        incident.blocklist = None;
        turn.log(EventKind::Device, AFTERMATH);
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
    let host_instances = turn.host_instances()?;
    // A guest may have been evacuated or deleted. The next survey reads it by its ID.
    let is_unread = |it: &Guest| {
        host_instances.server(&it.instance).is_none()
            && !turn.memory.surveyed.contains(&it.instance)
    };
    if host_instances.own_guests().any(is_unread) {
        return None;
    }
    let leftovers = leftovers(incident, host_instances);
    if !leftovers.is_empty() {
        let names = name_list(&leftovers);
        return is_settled.then(|| {
            format!("the host stays blocklisted while it has the evacuated guests {names}; restart its nova-compute, or undefine them in its libvirt")
        });
    }
    if incident.fence.is_none() && is_safe && !turn.is_pending(&blocklist.adding()) {
        let what = format!("removing {entries} from the blocklist");
        turn.ensure(action, &what);
    }
    is_failing.then(|| format!("failed to remove {entries} from the blocklist; retrying"))
}

/// Returns the libvirt domains that remain on the host although their instances have moved away. Stopped domains are
/// included, because they could start on boot.
fn leftovers<'a>(incident: &Incident, host_instances: HostInstances<'a>) -> Vec<&'a str> {
    let has_left = |guest: &&Guest| match host_instances.server(&guest.instance) {
        // Nova neither starts nor removes a stopped domain that an earlier mishap has left behind.
        Some(server) => {
            !host_instances.is_here(server)
                && (guest.is_active()
                    || guest.starts_on_boot
                    || incident.has_moved(&server.id)
                    || host_instances
                        .evacuations_of(&server.id)
                        .any(|row| row.is_open() || row.status == "done"))
        }
        // Nova removes the domain of a deleted instance only once it can list the pool again.
        None if !guest.is_active() && !guest.starts_on_boot => false,
        // The `Ineligible` state here marks a guest that Nova never listed, so that guest has not moved away.
        None => incident
            .instances
            .get(&guest.instance)
            .is_some_and(|it| it.state != InstanceState::Ineligible),
    };
    let guests = host_instances.own_guests().filter(has_left);
    guests.map(|guest| guest.instance.as_str()).collect()
}

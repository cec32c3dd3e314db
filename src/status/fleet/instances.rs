//! Lists each host's instances, and finds those that have a fault.
//!
//! In each poll, the agent sends one reading per instance and one with their number. The reading's `volume` is
//! libvirt's state code. The database gives each instance a [`Place`]: it is on the host (`There`), a complete poll has
//! lacked it (`Gone`), or only a poll with lost readings has (`Unconfirmed`).
//!
//! Pure: no I/O and no clock.

use ha_model::{Place, StateRow, Value, instance_state_name, meters};
use ha_support::text::printable;

use super::rows::{HostRows, code_of, is_valid, metadata_text, recency, tally};
use super::view::{
    CodeView, CompleteRoundView, InstanceView, InstancesView, PlacedInstanceView, RoundView,
    Trouble,
};

/// Lists every instance that a host has ever reported, with whether it is still on the host.
pub(super) fn placed_instances(rows: &HostRows<'_>) -> Vec<PlacedInstanceView> {
    rows.readings_of_meter(&meters::INSTANCE_STATE)
        .into_iter()
        .map(|row| {
            let view = instance_view(rows, row);
            PlacedInstanceView {
                host: printable(rows.host),
                place: current_place(row),
                two_hosts: view.trouble == Some(Trouble::TwoHosts),
                uuid: view.uuid,
                name: view.name,
                project: view.project,
                state: view.state,
                age_seconds: view.age_seconds,
                confirmed_age_seconds: view.confirmed_age_seconds,
            }
        })
        .collect()
}

/// Returns whether an instance is on the host. A stale reading cannot tell, unless the instance had already left.
fn current_place(row: &StateRow) -> Place {
    match row.place {
        Some(Place::Gone) => Place::Gone,
        Some(place) if is_valid(row) => place,
        _ => Place::Unknown,
    }
}

/// Summarizes a host's instances. Returns `None` if the host has never reported an instance or an instance poll.
pub(super) fn instances_view(rows: &HostRows<'_>) -> Option<InstancesView> {
    let instances = rows.readings_of_meter(&meters::INSTANCE_STATE);
    // The latest poll determines the summary's age and staleness. If none was received, the newest instance does.
    let latest = rows
        .get(&meters::INSTANCE_ROUND, rows.host)
        .or_else(|| instances.iter().copied().max_by_key(|row| recency(row)))?;
    let instances_with_place = |place| -> Vec<&StateRow> {
        instances
            .iter()
            .copied()
            .filter(|row| row.place == Some(place))
            .collect()
    };

    let present = instances_with_place(Place::There);
    let states = present
        .iter()
        .map(|row| state_name(row.volume).unwrap_or("unknown"));
    let mut by_state = tally(states.map(str::to_owned));
    for (code, count) in rows.counted.into_iter().flatten() {
        let state = instance_state_name(*code).unwrap_or("unknown");
        *by_state.entry(state.to_owned()).or_default() += count;
    }
    let mut troubled: Vec<InstanceView> = present
        .iter()
        .filter(|row| fault_of(rows, row).is_some())
        .map(|row| instance_view(rows, row))
        .collect();
    // Sort by fault first, because the problem list groups neighbours with the same fault.
    troubled.sort_by(|a, b| (a.trouble, &a.name, &a.uuid).cmp(&(b.trouble, &b.name, &b.uuid)));
    let mut unconfirmed = instances_with_place(Place::Unconfirmed);
    // Most recently seen first.
    unconfirmed.sort_by_key(|row| std::cmp::Reverse(recency(row)));

    // A poll is identified by the epoch and sequence number of the reading that counts its instances.
    let latest_poll = rows
        .rounds
        .iter()
        .find(|round| (round.epoch, round.seq) == recency(latest));
    let last_complete_poll = rows.rounds.iter().rfind(|round| round.missing == 0);
    Some(InstancesView {
        there: by_state.values().sum(),
        by_state,
        troubled,
        unconfirmed: unconfirmed
            .iter()
            .map(|row| instance_view(rows, row))
            .collect(),
        round: latest_poll.map(|row| RoundView {
            instances: row.instances,
            missing_readings: row.missing,
        }),
        complete_round: last_complete_poll.map(|row| CompleteRoundView {
            instances: row.instances,
            age_seconds: row.age_seconds,
        }),
        age_seconds: latest.age_seconds,
        stale: !is_valid(latest),
    })
}

fn instance_view(rows: &HostRows<'_>, row: &StateRow) -> InstanceView {
    // A state's name also serves as its description.
    let lookup_code = |code| instance_state_name(code).map(|name| (name, name));
    InstanceView {
        uuid: printable(&row.resource_id),
        name: metadata_text(row, "name"),
        project: metadata_text(row, "project"),
        state: CodeView::new(row.volume, lookup_code, None),
        reason: metadata_text(row, "reason"),
        trouble: fault_of(rows, row),
        age_seconds: row.age_seconds,
        held_seconds: rows.seconds_since_change(row),
        confirmed_age_seconds: row.confirmed_age_seconds,
    }
}

/// Like [`libvirt_fault`], but running on two hosts takes precedence over any other fault.
fn fault_of(rows: &HostRows<'_>, row: &StateRow) -> Option<Trouble> {
    if rows.on_two_hosts.contains(row.resource_id.as_str()) {
        Some(Trouble::TwoHosts)
    } else {
        libvirt_fault(row)
    }
}

pub(crate) fn is_shut_off(row: &StateRow) -> bool {
    state_name(row.volume) == Some("shutoff")
}

pub(super) fn state_name(volume: f64) -> Option<&'static str> {
    instance_state_name(code_of(volume)?)
}

/// Derives an instance's fault from libvirt's state and reason. A crash is a fault regardless of whether the guest is
/// then running, paused or shut off.
pub(super) fn libvirt_fault(row: &StateRow) -> Option<Trouble> {
    let state = state_name(row.volume)?;
    let reason = reason_of(row).unwrap_or_default();
    // Depending on its disks' error policy, a guest with I/O errors is paused or keeps running.
    let has_io_errors = row.metadata.get("io_errors") == Some(&Value::Bool(true));
    match (state, reason) {
        ("paused", "ioerror") => Some(Trouble::IoError),
        ("running", _) if has_io_errors => Some(Trouble::IoError),
        ("paused", "watchdog") => Some(Trouble::Watchdog),
        ("crashed", _) | ("running" | "paused" | "shutoff", "crashed") => Some(Trouble::Crashed),
        ("shutoff", "failed") => Some(Trouble::Failed),
        _ => None,
    }
}

pub(super) fn reason_of(row: &StateRow) -> Option<&str> {
    row.metadata.get("reason").and_then(|value| value.as_str())
}

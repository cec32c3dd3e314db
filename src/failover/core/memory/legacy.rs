//! Converts the records of releases 0.3 and 0.4. Both lack a ledger, and 0.3 kept some facts only in a message.
//!
//! These texts are part of that release's storage format. Do not update them when the current messages change.
//!
//! Pure: no I/O and no clock.

use crate::failover::core::{Entry, Goal, Hold, Incident, InstanceState, Phase, Stored};

const OFF_MESSAGES: [&str; 2] = [
    "reported power off while the host was running; checking again",
    "reports power off while the host is running",
];
const WITHHELD: &str = "not released by the storage fence";
const UNLISTED: &str = "the agent reported this guest, but Nova does not list it";
const NOT_REMOVED: &str = "failed to remove";

pub(crate) fn upgrade(stored: &mut Stored) {
    let records = stored.hosts.values_mut();
    for problem in records.flat_map(|it| it.device_problems.values_mut()) {
        problem.reports_off |= OFF_MESSAGES.contains(&problem.message.as_str());
    }
    for incident in stored.incidents.values_mut() {
        upgrade_ledger(incident);
        if let Some(drain) = &mut incident.drain {
            drain.was_disabled |= drain.drained_at.is_some() || !incident.instances.is_empty();
            drain.is_empty |= incident.phase == Phase::Drained;
        }
        if let Some(blocklist) = &mut incident.blocklist {
            let mut messages = incident.needs.iter().map(|need| &need.message);
            blocklist.has_removal_failed |= messages.any(|it| it.starts_with(NOT_REMOVED));
        }
        for one in incident.instances.values_mut() {
            let is_planned = one.state == InstanceState::Planned;
            one.hold = one.hold.or(match one.detail.as_str() {
                UNLISTED => Some(Hold::Unlisted),
                text if is_planned && text.starts_with(WITHHELD) => Some(Hold::Withheld),
                _ => None,
            });
        }
    }
}

/// Builds the ledger from the instances that were running and those that had been stopped.
fn upgrade_ledger(incident: &mut Incident) {
    let (since, is_drain) = (incident.phase_since, incident.is_drain());
    let is_legacy = incident.ledger.is_empty() && incident.fenced_at.is_some() && !is_drain;
    for (id, one) in incident.instances.iter_mut().filter(|_| is_legacy) {
        let is_due = std::mem::take(&mut one.needs_start)
            || one.requested_at.is_some()
            || one.destination.is_some();
        let goal = match (std::mem::take(&mut one.is_cold), one.state) {
            (_, InstanceState::Deleted) => continue,
            (true, InstanceState::Recovered) => Goal::Off,
            (true, _) if one.requested_at.is_some() => Goal::Stop,
            (true, _) => Goal::Off,
            (false, InstanceState::Recovered) => Goal::Done,
            (false, _) if is_due => Goal::Start,
            // The next survey decides, unless the instance is in `running`.
            (false, _) => continue,
        };
        let entry = Entry {
            io_error_at: one.io_error_at.take(),
            ..Entry::new(goal, since)
        };
        incident.ledger.insert(id.clone(), entry);
    }
    let is_undisturbed = matches!(incident.phase, Phase::Failed | Phase::Fencing)
        && !std::mem::take(&mut incident.needs_starts);
    let goal = if is_undisturbed {
        Goal::Running
    } else {
        Goal::Start
    };
    for id in std::mem::take(&mut incident.running) {
        incident.ledger.entry(id).or_insert(Entry::new(goal, since));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn upgrade_keeps_a_pending_start_and_the_time_of_io_errors() {
        let text = include_str!("../../../../tests/fixtures/releases/b795a27f-incident.json");
        let mut incident: Value = serde_json::from_str(text).unwrap();
        let instances = incident["instances"].as_object().unwrap();
        let mut pending = instances.values().next().unwrap().clone();
        let mut failing = pending.clone();
        (pending["state"], pending["needs_start"]) = (json!("requested"), json!(true));
        (failing["state"], failing["destination"]) = (json!("moved"), json!("n2"));
        failing["io_error_at"] = json!(7);
        incident["instances"] = json!({"a": pending, "b": failing});
        let stored = json!({"fleet": {}, "hosts": {}, "incidents": {"n1": incident}});
        let mut stored: Stored = serde_json::from_value(stored).unwrap();

        upgrade(&mut stored);

        let ledger = json!(stored.incidents["n1"].ledger);
        assert_eq!(ledger["a"]["goal"], "start");
        assert_eq!(ledger["b"]["goal"], "start");
        assert_eq!(ledger["b"]["io_error_at"], 7);
    }

    #[test]
    fn upgrade_converts_legacy_messages_to_typed_fields() {
        let text = include_str!("../../../../tests/fixtures/releases/b795a27f-incident.json");
        let mut incident: Value = serde_json::from_str(text).unwrap();
        let instances = incident["instances"].as_object().unwrap();
        let template = instances.values().next().unwrap().clone();
        let instance = |state: &str, detail: &str| {
            let mut one = template.clone();
            (one["state"], one["detail"]) = (json!(state), json!(detail));
            one
        };
        incident["instances"] = json!({
            "a": instance("ineligible", "the agent reported this guest, but Nova does not list it"),
            "b": instance("planned", "not released by the storage fence: its disk is nfs:a"),
            "c": instance("planned", ""),
        });
        incident["blocklist"] =
            json!({"cluster": "main", "addresses": [], "monitors": [], "boot_id": null});
        incident["needs"] =
            json!([{"code": "recovery_stalled", "message": "failed to remove 10.0.0.1"}]);
        let problem = |message: &str| json!({"message": message, "is_wrong_device": false});
        let problems = json!({
            "bmc": problem("reported power off while the host was running; checking again"),
            "pdu": problem("timed out"),
        });
        let stored = json!({"fleet": {}, "hosts": {"n1": {"device_problems": problems}}, "incidents": {"n1": incident}});
        let mut stored: Stored = serde_json::from_value(stored).unwrap();

        upgrade(&mut stored);

        let incident = &stored.incidents["n1"];
        let holds = Vec::from_iter(incident.instances.values().map(|one| one.hold));
        assert_eq!(holds, [Some(Hold::Unlisted), Some(Hold::Withheld), None]);
        assert!(incident.blocklist.as_ref().unwrap().has_removal_failed);
        let problems = stored.hosts["n1"].device_problems.values();
        assert_eq!(
            Vec::from_iter(problems.map(|it| it.reports_off)),
            [true, false]
        );
    }
}

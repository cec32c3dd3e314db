//! Tests `justification::recheck`.

use super::super::incident::justification;
use super::*;

#[derive(Debug, PartialEq)]
enum Check {
    Proceeds,
    Waits,
    Enters(Phase),
}
use Check::{Enters, Proceeds, Waits};

const REJUDGES: Check = Enters(Phase::Failed);
const RELEASES: Check = Enters(Phase::Releasing);
const RECOVERS: Check = Enters(Phase::Recovering);

#[track_caller]
fn assert_checks(base: (Change, Check), changes: &[(&str, Change, Check)]) {
    let outcome = |situation: Situation| {
        situation.turn(|turn, incident| {
            match (justification::recheck(turn, incident), incident.phase) {
                (true, Phase::Fencing) => Proceeds,
                (false, Phase::Fencing) => Waits,
                (false, phase) => Enters(phase),
                (true, phase) => panic!("the fence proceeds in the phase {phase}"),
            }
        })
    };
    let (base, expected) = base;
    assert_outcomes(outcome, base, &expected, changes);
}

fn become_healthy(situation: &mut Situation) {
    situation.case.host.heartbeat = Heartbeat::Alive;
    situation.case.host.storage = Storage::Reachable { since: NOW };
    situation.case.power = None;
}

/// No level is left in this round, so nothing is sent even if the check passes.
fn exhaust_levels(situation: &mut Situation) {
    situation
        .memory
        .round
        .on_power_level_failed("bmc".to_owned());
}

fn probe(situation: &mut Situation, result: ProbeResult) {
    situation.case.host.probes.push(Probe {
        observer: "c2".to_owned(),
        result,
    });
}

/// The host was fenced, `vm` was evacuated, and the host is running again. Its service is still forced down.
fn return_after_evacuation(situation: &mut Situation) {
    become_healthy(situation);
    situation.incident.fenced_at = Some(NOW.before(90.0));
    situation.service("n1").is_forced_down = true;
    situation.server().host = Some("n2".to_owned());
    situation.migrates("evacuation", "completed", "n2");
    situation.instance().state = InstanceState::Recovered;
    situation.instance().destination = Some("n2".to_owned());
}

fn clear_forced_down(situation: &mut Situation) {
    situation.service("n1").is_forced_down = false;
}

#[test]
fn an_unconfirmed_fence_waits_for_gates_that_open_by_themselves() {
    let lose_nova: Change =
        |situation| situation.case.nova.error = Some("connection refused".to_owned());
    // Without a survey, the case's own impact applies.
    assert_checks(
        (|situation| situation.server = None, Proceeds),
        &[
            ("Nova unavailable", lose_nova, Waits),
            (
                "stop file",
                |situation| situation.case.decider.is_stopped = true,
                Waits,
            ),
            (
                "mass failure",
                |situation| situation.case.peers.failed = 6,
                REJUDGES,
            ),
        ],
    );
}

#[test]
fn gates_apply_while_any_level_is_left() {
    let base: Change = |situation| {
        situation.case.peers.failed = 6;
        exhaust_levels(situation);
    };
    let add_storage_level: Change = |situation| {
        situation.case.devices.storage = Some(StorageLevel::new("ceph", [].into(), [].into()));
    };
    assert_checks(
        (base, Proceeds),
        &[("storage level", add_storage_level, REJUDGES)],
    );
}

#[test]
fn a_healthy_host_is_fenced_only_by_a_drill_or_a_request_already_sent() {
    let send: Change = |situation| {
        let level = "bmc".to_owned();
        situation.memory.attempts.begin(&Action::PowerOff { level });
    };
    let drill: Change = |situation| {
        situation.incident.drill = Some(Drill {
            by: "ana".to_owned(),
            level: "bmc".to_owned(),
            instances: BTreeSet::new(),
            failure: None,
        });
    };
    assert_checks(
        (become_healthy, REJUDGES),
        &[("sent", send, Proceeds), ("drill", drill, Proceeds)],
    );
}

#[test]
fn a_silent_host_without_a_verdict_stays_in_the_fencing_phase() {
    let die_just_now: Change = |situation| {
        let down = ProbeResult::Down {
            since: NOW.before(1.0),
            on_storage: true,
        };
        probe(situation, down);
        situation.case.decider.has_nova = false;
        assert_eq!(situation.case.assess().verdict, Verdict::FailedDead);
    };
    let excuse: Change = |situation| situation.case.host.excuse = Some(Excuse::Maintenance);
    let revive: Change = |situation| situation.case.host.heartbeat = Heartbeat::Alive;
    assert_checks(
        (|situation| situation.case.power = None, Waits),
        &[
            ("no level left", exhaust_levels, Proceeds),
            ("in its grace period", die_just_now, Waits),
            ("in maintenance", excuse, REJUDGES),
            ("heartbeats", revive, REJUDGES),
            (
                "pings",
                |situation| probe(situation, ProbeResult::Answers),
                REJUDGES,
            ),
        ],
    );
}

#[test]
fn a_returned_host_is_fenced_again_only_if_it_may_run_an_evacuated_guest() {
    let confirm: Change = |situation| situation.memory.observed.on_seen_fenced(NOW);
    let skip_cleanup: Change = |situation| situation.migrations[0].status = "done".to_owned();
    let request: Change = |situation| situation.instance().state = InstanceState::Requested;
    let lose_reply: Change = |situation| situation.instance().state = InstanceState::Unanswered;
    assert_checks(
        (return_after_evacuation, RELEASES),
        &[
            ("no level left", exhaust_levels, Proceeds),
            ("just confirmed off", confirm, Proceeds),
            ("not cleaned up", skip_cleanup, Proceeds),
            ("evacuation requested", request, Proceeds),
            ("evacuation unanswered", lose_reply, Proceeds),
        ],
    );
}

#[test]
fn a_guest_on_a_returned_host_counts_only_if_it_is_an_active_old_copy() {
    let base: Change = |situation| {
        return_after_evacuation(situation);
        situation.runs_on("n1");
    };
    let move_back: Change = |situation| situation.server().host = Some("n1".to_owned());
    let stop: Change = |situation| situation.guests[0].state = GuestState::Stopped;
    assert_checks(
        (base, Proceeds),
        &[
            ("returned to service", clear_forced_down, RELEASES),
            ("moved back", move_back, RELEASES),
            (
                "old report",
                |situation| situation.guests[0].is_current = false,
                RELEASES,
            ),
            ("stopped", stop, RELEASES),
            (
                "not moved",
                |situation| situation.instance().destination = None,
                RELEASES,
            ),
        ],
    );
}

#[test]
fn a_host_that_the_decider_powered_on_in_vain_is_fenced_again() {
    let base: Change = |situation| {
        return_after_evacuation(situation);
        situation.incident.tried_return_at = Some(NOW.before(60.0));
        situation.case.host.storage = Storage::Unknown;
    };
    let forget: Change = |situation| situation.incident.tried_return_at = None;
    assert_checks(
        (base, Proceeds),
        &[
            ("powered on by someone else", forget, RELEASES),
            ("returned to service", clear_forced_down, RELEASES),
            ("healthy", become_healthy, RELEASES),
        ],
    );
}

#[test]
fn a_blocklisted_host_is_fenced_until_it_reboots_or_is_returned() {
    let base: Change = |situation| {
        return_after_evacuation(situation);
        situation.incident.blocklist = Some(Blocklist {
            boot_id: Some("first".to_owned()),
            ..Blocklist::default()
        });
    };
    let reboot: Change = |situation| situation.case.host.boot_id = Some("second".to_owned());
    let before_force_down: Change = |situation| {
        clear_forced_down(situation);
        situation.incident.instances.clear();
    };
    assert_checks(
        (base, Proceeds),
        &[
            (
                "unconfirmed",
                |situation| situation.incident.fenced_at = None,
                Proceeds,
            ),
            ("rebooted", reboot, RECOVERS),
            ("returned to service", clear_forced_down, RECOVERS),
            ("not forced down yet", before_force_down, Proceeds),
        ],
    );
}

#[test]
fn without_nova_only_the_agents_list_justifies_another_fence() {
    fn list(situation: &mut Situation) -> &mut GuestList {
        situation.agent_list.as_mut().unwrap()
    }
    let base: Change = |situation| {
        return_after_evacuation(situation);
        situation.runs_on("n1");
        situation.server = None;
        situation.case.nova.error = Some("connection refused".to_owned());
        situation.agent_list = Some(GuestList {
            guests: situation.guests.clone(),
            is_complete: true,
            interrupted: BTreeSet::new(),
        });
    };
    let hide_service: Change = |situation| {
        situation.case.nova.error = None;
        situation.services.by_host.remove("n1");
    };
    let request: Change = |situation| {
        situation.instance().destination = None;
        situation.instance().state = InstanceState::Requested;
    };
    assert_checks(
        (base, Proceeds),
        &[
            (
                "Nova will answer",
                |situation| situation.case.nova.error = None,
                Waits,
            ),
            ("its cell is down", hide_service, Proceeds),
            ("evacuation requested", request, Proceeds),
            (
                "incomplete list",
                |situation| list(situation).is_complete = false,
                Waits,
            ),
            (
                "no guest",
                |situation| list(situation).guests.clear(),
                Waits,
            ),
        ],
    );
}

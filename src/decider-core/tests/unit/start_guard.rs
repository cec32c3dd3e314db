//! Tests `guard::objection`.

use super::super::guests::guard;
use super::*;

#[derive(Debug, PartialEq)]
enum Start {
    Allowed,
    Refused,
}
use Start::{Allowed, Refused};

#[track_caller]
fn assert_starts(base: (Change, Start), changes: &[(&str, Change, Start)]) {
    let outcome = |situation: Situation| {
        situation.turn(|turn, incident| {
            let host_instances = turn.host_instances().unwrap();
            let server = &host_instances.servers[0];
            let objection = guard::objection(
                turn,
                Some(incident),
                server,
                host_instances,
                NOW.before(10.0),
            );
            objection.map_or(Allowed, |_| Refused)
        })
    };
    let (base, expected) = base;
    assert_outcomes(outcome, base, &expected, changes);
}

fn blocklist_only(situation: &mut Situation) {
    let by = FencedBy::Storage("ceph".to_owned());
    situation.incident.fence = Some(Fence { at: NOW, by });
}

fn list_n2(situation: &mut Situation) {
    situation.polled_at.insert("n2".to_owned(), NOW);
}

fn set_task(situation: &mut Situation, task: &str) {
    situation.server().task_state = Some(task.into());
}

fn record_a_past_fence_of_n2(situation: &mut Situation) {
    let record = situation.stored.hosts.entry("n2".to_owned()).or_default();
    record.fences.push(PastFence {
        at: NOW.before(600.0),
        was_off: false,
    });
}

#[test]
fn a_guest_on_its_own_host_is_no_copy() {
    assert_starts(
        (|situation| situation.runs_on("n1"), Allowed),
        &[
            ("copy on n2", |situation| situation.runs_on("n2"), Refused),
            (
                "rebuilding",
                |situation| set_task(situation, "rebuilding"),
                Refused,
            ),
            (
                "deleting",
                |situation| set_task(situation, "deleting"),
                Refused,
            ),
        ],
    );
}

#[test]
fn a_guest_left_on_the_old_host_is_a_copy_while_it_can_write() {
    let base: Change = |situation| {
        situation.server().host = Some("n2".to_owned());
        situation.runs_on("n1");
        situation.runs_on("n2");
    };
    let stop: Change = |situation| situation.guests[0].state = GuestState::Stopped;
    assert_starts(
        (base, Refused),
        &[
            (
                "old report",
                |situation| situation.guests[0].is_current = false,
                Allowed,
            ),
            ("stopped", stop, Allowed),
            ("blocklisted", blocklist_only, Allowed),
        ],
    );
}

#[test]
fn an_open_live_migration_ends_only_with_its_source_host() {
    let base: Change = |situation| {
        situation.migrates("live-migration", "running", "n2");
        set_task(situation, "migrating");
        list_n2(situation);
    };
    assert_starts(
        (base, Allowed),
        &[
            ("source blocklisted and silent", blocklist_only, Allowed),
            (
                "source still runs",
                |situation| {
                    blocklist_only(situation);
                    situation.case.host.heartbeat = Heartbeat::Alive;
                },
                Refused,
            ),
            (
                "source may yet begin",
                |situation| {
                    blocklist_only(situation);
                    situation.migrations[0].status = "preparing".to_owned();
                },
                Refused,
            ),
            (
                "target unseen",
                |situation| situation.polled_at.clear(),
                Refused,
            ),
        ],
    );
}

#[test]
fn only_an_evacuation_that_was_given_up_is_ignored() {
    let base: Change = |situation| {
        situation.migrates("evacuation", "accepted", "n2");
        set_task(situation, "rebuilding");
        situation.instance().given_up = 7;
    };
    let resize: Change = |situation| {
        situation.migrations[0].kind = "resize".to_owned();
        set_task(situation, "resize_prep");
    };
    assert_starts(
        (base, Allowed),
        &[
            (
                "a later one",
                |situation| situation.instance().given_up = 6,
                Refused,
            ),
            ("a resize", resize, Refused),
        ],
    );
}

#[test]
fn the_target_of_a_failed_migration_must_list_its_guests_or_be_fenced() {
    let base: Change = |situation| {
        situation.migrates("live-migration", "error", "n2");
        situation.runs_on("n1");
    };
    let fence: Change = |situation| {
        let by = FencedBy::Level("bmc".to_owned());
        let incident = Incident {
            host: "n2".to_owned(),
            fence: Some(Fence { at: NOW, by }),
            ..Incident::default()
        };
        situation.stored.incidents.insert("n2".to_owned(), incident);
    };
    let hide_service: Change = |situation| drop(situation.services.by_host.remove("n2"));
    assert_starts(
        (base, Refused),
        &[
            ("listed", list_n2, Allowed),
            ("fenced", fence, Allowed),
            ("its cell is down", hide_service, Refused),
        ],
    );
}

#[test]
fn a_target_without_an_agent_needs_a_rollback_that_nova_and_the_source_agree_on() {
    let base: Change = |situation| {
        situation.migrates("live-migration", "error", "n3");
        situation.runs_on("n1");
    };
    let fail: Change = |situation| situation.server().vm_state = VmState::Error;
    let stop: Change = |situation| situation.guests[0].state = GuestState::Stopped;
    assert_starts(
        (base, Allowed),
        &[("in error", fail, Refused), ("stopped", stop, Refused)],
    );
}

#[test]
fn a_target_without_an_agent_is_empty_if_it_is_forced_down_or_removed() {
    let force_down: Change = |situation| situation.service("n3").is_forced_down = true;
    let remove: Change = |situation| drop(situation.services.by_host.remove("n3"));
    assert_starts(
        (
            |situation| situation.migrates("live-migration", "error", "n3"),
            Refused,
        ),
        &[
            ("forced down", force_down, Allowed),
            ("removed", remove, Allowed),
        ],
    );
}

#[test]
fn a_target_with_an_agent_is_empty_if_it_was_fenced_and_is_silent_and_forced_down() {
    let base: Change = |situation| {
        situation.migrates("live-migration", "error", "n2");
        situation.service("n2").is_forced_down = true;
        situation.agents.get_mut("n2").unwrap().heartbeat = Heartbeat::Silent { since: NOW };
        record_a_past_fence_of_n2(situation);
    };
    let revive: Change =
        |situation| situation.agents.get_mut("n2").unwrap().heartbeat = Heartbeat::Alive;
    let clear: Change = |situation| situation.service("n2").is_forced_down = false;
    assert_starts(
        (base, Allowed),
        &[
            (
                "never fenced",
                |situation| situation.stored.hosts.clear(),
                Refused,
            ),
            ("alive", revive, Refused),
            ("not forced down", clear, Refused),
        ],
    );
}

#[test]
fn an_instance_of_a_running_host_is_moved_only_without_a_copy_or_unfinished_work() {
    let outcome = |situation: Situation| {
        situation.turn(|turn, _| {
            let host_instances = turn.host_instances().unwrap();
            guard::blocker(&host_instances.servers[0], host_instances, None)
                .map_or(Allowed, |_| Refused)
        })
    };
    let migrate: Change = |situation| situation.migrates("live-migration", "queued", "n2");
    assert_outcomes(
        outcome,
        |situation| situation.runs_on("n1"),
        &Allowed,
        &[
            ("copy on n2", |situation| situation.runs_on("n2"), Refused),
            ("migrating", migrate, Refused),
        ],
    );
}

#[test]
fn an_old_list_of_the_target_counts_if_it_clearly_follows_the_migration() {
    fn end(situation: &mut Situation, seconds_ago: f64) {
        situation.migrations[0].updated_at = Some(NOW.before(seconds_ago));
    }
    fn fail(situation: &mut Situation) {
        situation.server().vm_state = VmState::Error;
    }
    let base: Change = |situation| {
        situation.migrates("live-migration", "error", "n2");
        situation
            .polled_at
            .insert("n2".to_owned(), NOW.before(500.0));
        end(situation, 600.0);
    };
    assert_starts(
        (base, Allowed),
        &[
            (
                "within the skew",
                |situation| end(situation, 510.0),
                Refused,
            ),
            ("left in error", fail, Refused),
            (
                "left in error days ago",
                |situation| {
                    fail(situation);
                    end(situation, 200_000.0);
                },
                Allowed,
            ),
        ],
    );
}

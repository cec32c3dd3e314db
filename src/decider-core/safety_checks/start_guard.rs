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

fn blocklist_only(it: &mut Situation) {
    let by = FencedBy::Storage("ceph".to_owned());
    it.incident.fence = Some(Fence { at: NOW, by });
}

fn list_n2(it: &mut Situation) {
    it.polled_at.insert("n2".to_owned(), NOW);
}

fn set_task(it: &mut Situation, task: &str) {
    it.server().task_state = Some(task.to_owned());
}

fn record_a_past_fence_of_n2(it: &mut Situation) {
    let (at, was_off) = (NOW.before(600.0), false);
    let record = it.stored.hosts.entry("n2".to_owned()).or_default();
    record.fences.push(PastFence { at, was_off });
}

#[test]
fn a_guest_on_its_own_host_is_no_copy() {
    assert_starts(
        (|it| it.runs_on("n1"), Allowed),
        &[
            ("copy on n2", |it| it.runs_on("n2"), Refused),
            ("rebuilding", |it| set_task(it, "rebuilding"), Refused),
            ("deleting", |it| set_task(it, "deleting"), Refused),
        ],
    );
}

#[test]
fn a_guest_left_on_the_old_host_is_a_copy_while_it_can_write() {
    let base: Change = |it| {
        it.server().host = Some("n2".to_owned());
        it.runs_on("n1");
        it.runs_on("n2");
    };
    let stop: Change = |it| it.guests[0].state = GuestState::Stopped;
    assert_starts(
        (base, Refused),
        &[
            ("old report", |it| it.guests[0].is_current = false, Allowed),
            ("stopped", stop, Allowed),
            ("blocklisted", blocklist_only, Allowed),
        ],
    );
}

#[test]
fn an_open_live_migration_ends_only_with_its_source_host() {
    let base: Change = |it| {
        it.migrates("live-migration", "running", "n2");
        set_task(it, "migrating");
        list_n2(it);
    };
    assert_starts(
        (base, Allowed),
        &[
            ("source blocklisted and silent", blocklist_only, Allowed),
            (
                "source still runs",
                |it| {
                    blocklist_only(it);
                    it.case.host.heartbeat = Heartbeat::Alive;
                },
                Refused,
            ),
            (
                "source may yet begin",
                |it| {
                    blocklist_only(it);
                    it.migrations[0].status = "preparing".to_owned();
                },
                Refused,
            ),
            ("target unseen", |it| it.polled_at.clear(), Refused),
        ],
    );
}

#[test]
fn only_an_evacuation_that_was_given_up_is_ignored() {
    let base: Change = |it| {
        it.migrates("evacuation", "accepted", "n2");
        set_task(it, "rebuilding");
        it.instance().given_up = 7;
    };
    let resize: Change = |it| {
        it.migrations[0].kind = "resize".to_owned();
        set_task(it, "resize_prep");
    };
    assert_starts(
        (base, Allowed),
        &[
            ("a later one", |it| it.instance().given_up = 6, Refused),
            ("a resize", resize, Refused),
        ],
    );
}

#[test]
fn the_target_of_a_failed_migration_must_list_its_guests_or_be_fenced() {
    let base: Change = |it| {
        it.migrates("live-migration", "error", "n2");
        it.runs_on("n1");
    };
    let fence: Change = |it| {
        let by = FencedBy::Level("bmc".to_owned());
        let incident = Incident {
            host: "n2".to_owned(),
            fence: Some(Fence { at: NOW, by }),
            ..Incident::default()
        };
        it.stored.incidents.insert("n2".to_owned(), incident);
    };
    let hide_service: Change = |it| drop(it.services.by_host.remove("n2"));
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
    let base: Change = |it| {
        it.migrates("live-migration", "error", "n3");
        it.runs_on("n1");
    };
    let fail: Change = |it| it.server().vm_state = "error".to_owned();
    let stop: Change = |it| it.guests[0].state = GuestState::Stopped;
    assert_starts(
        (base, Allowed),
        &[("in error", fail, Refused), ("stopped", stop, Refused)],
    );
}

#[test]
fn a_target_without_an_agent_is_empty_if_it_is_forced_down_or_removed() {
    let force_down: Change = |it| it.service("n3").is_forced_down = true;
    let remove: Change = |it| drop(it.services.by_host.remove("n3"));
    assert_starts(
        (|it| it.migrates("live-migration", "error", "n3"), Refused),
        &[
            ("forced down", force_down, Allowed),
            ("removed", remove, Allowed),
        ],
    );
}

#[test]
fn a_target_with_an_agent_is_empty_if_it_was_fenced_and_is_silent_and_forced_down() {
    let base: Change = |it| {
        it.migrates("live-migration", "error", "n2");
        it.service("n2").is_forced_down = true;
        it.agents.get_mut("n2").unwrap().heartbeat = Heartbeat::Silent { since: NOW };
        record_a_past_fence_of_n2(it);
    };
    let revive: Change = |it| it.agents.get_mut("n2").unwrap().heartbeat = Heartbeat::Alive;
    let clear: Change = |it| it.service("n2").is_forced_down = false;
    assert_starts(
        (base, Allowed),
        &[
            ("never fenced", |it| it.stored.hosts.clear(), Refused),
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
    let migrate: Change = |it| it.migrates("live-migration", "queued", "n2");
    assert_outcomes(
        outcome,
        |it| it.runs_on("n1"),
        &Allowed,
        &[
            ("copy on n2", |it| it.runs_on("n2"), Refused),
            ("migrating", migrate, Refused),
        ],
    );
}

#[test]
fn an_old_list_of_the_target_counts_if_it_clearly_follows_the_migration() {
    fn end(it: &mut Situation, seconds_ago: f64) {
        it.migrations[0].updated_at = Some(NOW.before(seconds_ago));
    }
    fn fail(it: &mut Situation) {
        it.server().vm_state = "error".to_owned();
    }
    let base: Change = |it| {
        it.migrates("live-migration", "error", "n2");
        it.polled_at.insert("n2".to_owned(), NOW.before(500.0));
        end(it, 600.0);
    };
    assert_starts(
        (base, Allowed),
        &[
            ("within the skew", |it| end(it, 510.0), Refused),
            ("left in error", fail, Refused),
            (
                "left in error days ago",
                |it| {
                    fail(it);
                    end(it, 200_000.0);
                },
                Allowed,
            ),
        ],
    );
}

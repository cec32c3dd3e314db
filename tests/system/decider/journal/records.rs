//! Tests committing, loading, reading and pruning the decider's records.

use std::sync::Arc;

use ha_db::{ForgetOptions, Forgetting, Reach, Sweep};
use ha_decider::journal::IncidentFilter;
use ha_decider_core::{
    Closure, Departure, Ending, Entry, FleetRecord, HostRecord, Instance, InstanceState, Phase,
    Queued, Stored, Write,
};
use ha_support::log::Chain;

use super::*;
use crate::support::store::{on_each_engine, reading};

const DAY: u32 = 86_400;

fn closed(id: u64, host: &str, at: UtcTime) -> Incident {
    let closure = Closure {
        at,
        ending: Ending::Cancelled,
        message: "healthy again".to_owned(),
    };
    Incident {
        closed: Some(closure),
        ..incident(id, host)
    }
}

fn writes(incidents: impl IntoIterator<Item = Incident>) -> Report {
    let write = |incident| Write::Incident(Box::new(incident));
    Report {
        writes: incidents.into_iter().map(write).collect(),
        ..Report::default()
    }
}

fn with_instances(count: usize) -> Incident {
    // The record format of release 0.3.
    let instance = serde_json::json!({
        "name": "🔥'\\\0".repeat(60), "state": InstanceState::Planned, "since": clock::utc(), "detail": "",
        "priority": i64::MIN, "refusals": 0, "errors": 0, "migration_floor": u64::MAX,
        "destination": null, "needs_start": false,
    });
    let instance: Instance = serde_json::from_value(instance).unwrap();
    let instances = (0..count).map(|n| (format!("{n:036}"), instance.clone()));
    Incident {
        instances: instances.collect(),
        cluster: "🔥".repeat(300),
        ..incident(1, "node-🔥")
    }
}

/// An incident in the phase `evacuating`, whose planned guests have these IDs.
fn evacuating(id: u64, host: &str, guests: &[&str]) -> Incident {
    let mut incident = incident(id, host);
    incident.phase = Phase::Evacuating;
    for guest in guests {
        let guest = (*guest).to_owned();
        incident.ledger.insert(guest.clone(), Entry::default());
        incident.instances.insert(guest, Instance::default());
    }
    incident
}

/// Changes an incident and the fleet as a request to evacuate the guest does.
fn request(incident: &mut Incident, fleet: &mut FleetRecord, guest: &str) -> Report {
    incident.instances.get_mut(guest).unwrap().state = InstanceState::Requested;
    let requests = fleet.evacuations.entry(guest.to_owned()).or_default();
    requests.insert(incident.id, ago(0));
    let mut report = writes([incident.clone()]);
    report.writes.push(Write::Fleet(fleet.clone().into()));
    report
}

async fn amendments(scratch: &Scratch) -> Vec<String> {
    let query =
        "SELECT kind, name FROM ha_decider_record WHERE kind <> 'fleet' ORDER BY kind, name";
    scratch.query_lines(query).await
}

on_each_engine! {
    async fn evacuation_steps_store_only_the_changed_guests(scratch: Scratch) {
        let first = leader(&scratch.url).await;
        first.load(1).await.unwrap();
        let mut fleet = FleetRecord::default();
        let mut incident = evacuating(1, "node-1", &["db", "old", "web"]);
        first.commit(1, &writes([incident.clone()])).await.unwrap();
        let whole_record = scratch.query_lines("SELECT record FROM ha_incident").await;

        first.commit(1, &request(&mut incident, &mut fleet, "web")).await.unwrap();
        let departure = Departure { migration: 7, requested_at: None, queued: Queued::Unknown };
        incident.departures.insert("web".to_owned(), departure);
        incident.instances.remove("old");
        incident.ledger.remove("old");
        first.commit(1, &writes([incident.clone()])).await.unwrap();
        assert_eq!(scratch.query_lines("SELECT record FROM ha_incident").await, whole_record);
        assert_eq!(amendments(&scratch).await, ["evacuations|web", "incident 1|old", "incident 1|web"]);

        let second = journal(&scratch.url);
        assert_eq!(second.incident(1).await.unwrap().as_ref(), Some(&incident));
        assert_eq!(second.open_incidents().await.unwrap(), [incident.clone()]);
        first.release(1, true).await.unwrap();
        acquire(&second).await.unwrap();
        let stored = second.load(2).await.unwrap();
        assert_eq!(stored.incidents["node-1"], incident);
        assert_eq!(stored.fleet, fleet);

        fleet.evacuations.remove("web");
        second.commit(2, &request(&mut incident, &mut fleet, "db")).await.unwrap();
        assert_eq!(scratch.query_lines("SELECT record FROM ha_incident").await, whole_record);
        let stored = second.load(2).await.unwrap();
        assert_eq!(stored.incidents["node-1"], incident);
        assert_eq!(stored.fleet, fleet);
    }

    async fn no_amendment_outlasts_the_evacuations(scratch: Scratch) {
        let leader = leader(&scratch.url).await;
        leader.load(1).await.unwrap();
        let mut fleet = FleetRecord::default();
        let mut first = evacuating(1, "node-1", &["web"]);
        let mut second = evacuating(2, "node-2", &["db"]);
        leader.commit(1, &writes([first.clone(), second.clone()])).await.unwrap();
        leader.commit(1, &request(&mut first, &mut fleet, "web")).await.unwrap();
        leader.commit(1, &request(&mut second, &mut fleet, "db")).await.unwrap();

        first.phase = Phase::Evacuated;
        leader.commit(1, &writes([first.clone()])).await.unwrap();
        assert_eq!(amendments(&scratch).await, ["evacuations|db", "evacuations|web", "incident 2|db"]);
        second.closed = closed(2, "node-2", ago(0)).closed;
        leader.commit(1, &writes([second.clone()])).await.unwrap();
        assert_eq!(amendments(&scratch).await, [""; 0]);
        assert_eq!(leader.load(1).await.unwrap().fleet, fleet);
        assert_eq!(leader.incident(1).await.unwrap(), Some(first));
        assert_eq!(leader.incident(2).await.unwrap(), Some(second));
    }

    async fn changes_of_a_failed_commit_are_stored_when_it_is_repeated(scratch: Scratch) {
        let leader = leader(&scratch.url).await;
        leader.load(1).await.unwrap();
        let mut fleet = FleetRecord::default();
        let mut incident = evacuating(1, "node-1", &["web"]);
        leader.commit(1, &writes([incident.clone()])).await.unwrap();
        let mut report = request(&mut incident, &mut fleet, "web");
        report.events.push(event(Some(1), "evacuating web"));
        scratch.refuse("INSERT", "ha_journal", "NEW.id > 0").await;
        leader.commit(1, &report).await.unwrap_err();

        report.events.clear();
        leader.commit(1, &report).await.unwrap();
        let stored = leader.load(1).await.unwrap();
        assert_eq!(stored.incidents["node-1"], incident);
        assert_eq!(stored.fleet, fleet);
    }

    async fn next_leader_loads_the_committed_state(scratch: Scratch) {
        let first = leader(&scratch.url).await;
        assert_eq!(first.load(1).await.unwrap(), Stored::default());
        let incidents = [incident(2, "b"), incident(3, "B"), closed(2, "b", ago(0)), incident(4, "b")];
        let mut report = writes(incidents.into_iter().chain([with_instances(5000)]));
        for (host, is_abandoned) in [("b", false), ("B", false), ("b ", false), ("b", true)] {
            let record = HostRecord { is_abandoned, ..HostRecord::default() };
            report.writes.push(Write::Host(host.to_owned(), Box::new(record)));
        }
        report.writes.push(Write::Fleet(FleetRecord { last_incident: 4, ..FleetRecord::default() }.into()));
        let messages = Vec::from_iter((0..600).map(|n| format!("{n} 🔥'")).chain(["🔥".repeat(70_000)]));
        report.events = messages.iter().map(|message| event(Some(1), message)).collect();
        report.events[0].host = "🔥".repeat(300);
        first.commit(1, &report).await.unwrap();
        first.release(1, true).await.unwrap();

        let second = journal(&scratch.url);
        acquire(&second).await.unwrap();
        let mut expected = Stored::default();
        report.writes.into_iter().for_each(|write| expected.apply(write));
        assert!(second.load(2).await.unwrap() == expected);
        assert_eq!(first.host_records().await.unwrap(), expected.hosts);
        let timeline = second.timeline(1).await.unwrap();
        assert!(timeline.iter().map(|entry| &entry.message).eq(&messages));
        let columns = "SELECT id, host, cluster, state, verdict FROM ha_incident WHERE closed_at IS NOT NULL";
        assert_eq!(scratch.query_lines(columns).await, ["2|b|west|cancelled|failed_dead"]);
    }

    async fn journal_entries_are_read_in_pages(scratch: Scratch) {
        let leader = leader(&scratch.url).await;
        assert_eq!(leader.last_entry_id().await.unwrap(), 0);
        for incident in [Some(7), None, Some(8), Some(9)] {
            let events = vec![event(incident, "paged")];
            leader.commit(1, &Report { events, ..Report::default() }).await.unwrap();
        }
        assert_eq!(leader.last_entry_id().await.unwrap(), 4);
        let page = leader.entries_after(1, 2).await.unwrap();
        let page = Vec::from_iter(page.iter().map(|it| (it.id, &*it.host, it.incident)));
        assert_eq!(page, [(2, "node-1", None), (3, "node-1", Some(8))]);
        assert_eq!(leader.entries_after(u64::MAX, 2).await.unwrap(), []);
    }

    async fn only_the_leader_publishes_and_a_read_only_account_can_read(scratch: Scratch) {
        let mut scratch = scratch;
        let leader = Arc::new(leader(&scratch.url).await);
        let named = |name: &str, value: u32| (name.to_owned(), value);
        let (start, publisher) = (ago(1), Arc::clone(&leader));
        let first = [named("a", 1), named("b", 2), named("🔥", 3)];
        tokio::spawn(async move { publisher.publish(1, "one", &first, &[]).await }).await.unwrap().unwrap();
        leader.publish(1, "two", &[named("a", 4)], &[]).await.unwrap();
        leader.publish(1, "one", &[named("b", 5)], &["a".to_owned()]).await.unwrap();
        assert_deposed(leader.publish(2, "one", &[named("b", 6)], &[]).await);

        if !scratch.is_sqlite() {
            scratch.server().sql("REVOKE ALL ON ceilometer.* FROM ceilometer@localhost; \
                 GRANT SELECT ON ceilometer.* TO ceilometer@localhost");
        }
        let reader = journal(&scratch.url);
        let all = reader.published::<u32>("one").await.unwrap();
        assert!(all.iter().all(|(_, at, _)| *at >= start));
        let all = Vec::from_iter(all.into_iter().map(|(name, _, value)| (name, value)));
        assert_eq!(all, [named("b", 5), named("🔥", 3)]);
        assert_eq!(reader.published_one::<u32>("two", "a").await.unwrap().unwrap().1, 4);
        assert_eq!(reader.published_one::<u32>("one", "a").await.unwrap(), None);
        let error = reader.published::<String>("two").await.unwrap_err();
        assert_eq!(error.to_string(), "unreadable record of two \"a\" in table ha_decider_data");
    }

    async fn a_failed_commit_stores_nothing(scratch: Scratch) {
        let leader = leader(&scratch.url).await;
        let (ticket, command) = submit(&leader, &leader, "refused").await;
        let report = Report { writes: writes([incident(1, "a")]).writes, ..carried_out(&command) };
        scratch.refuse("INSERT", "ha_journal", "NEW.id > 0").await;
        let error = leader.commit(1, &report).await.unwrap_err();
        assert_eq!(error.to_string(), "failed to store journal entries");
        assert_eq!(leader.load(1).await.unwrap(), Stored::default());
        assert_eq!(leader.response(ticket).await.unwrap(), None);
    }

    async fn unreadable_records_and_missing_tables_produce_clear_errors(scratch: Scratch) {
        let leader = leader(&scratch.url).await;
        leader.commit(1, &writes([incident(7, "a"), incident(8, "a")])).await.unwrap();
        for (damage, expected) in [
            ("SELECT 1", "incident 7: its host has another open one"),
            ("UPDATE ha_incident SET record = '{}'", "unreadable record of incident 7 in table ha_incident: missing field"),
            ("INSERT INTO ha_decider_record VALUES ('host', 'a', '[')", "unreadable record of host \"a\""),
            ("UPDATE ha_decider_record SET kind = 'rack'", "ha_decider_record for rack \"a\""),
            ("DROP TABLE ha_lease; DELETE FROM ha_migration WHERE version >= 3", "run ceilometer-collector-ha dbsync"),
        ] {
            scratch.run(damage).await;
            let error = Chain(&leader.load(1).await.unwrap_err()).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    async fn rerunning_the_schema_migration_preserves_the_lease(scratch: Scratch) {
        let leader = leader(&scratch.url).await;
        scratch.run("DELETE FROM ha_migration WHERE version >= 3").await;
        let done = Database::dbsync(&scratch.url).await.unwrap();
        assert!(done[0].starts_with("applied migration 3"), "{done:?}");
        leader.renew(1, EFFECT).await.unwrap();
    }

    async fn incident_list_includes_all_open_and_filters_closed_incidents(scratch: Scratch) {
        let leader = leader(&scratch.url).await;
        let all = [incident(1, "a"), closed(2, "b", ago(9 * DAY)), closed(3, "a", ago(9)), closed(4, "b", ago(5))];
        leader.commit(1, &writes(all)).await.unwrap();
        for (host, days, closed_max, expected) in [
            (None, 10, 9, &[1, 4, 3, 2][..]),
            (None, 7, 9, &[1, 4, 3]),
            (None, 7, 1, &[1, 4]),
            (Some("b"), 10, 9, &[4, 2]),
            (Some("a"), 0, 0, &[1]),
        ] {
            let filter = IncidentFilter { host, closed_since: ago(days * DAY), closed_max };
            let found = leader.incidents(filter).await.unwrap();
            assert_eq!(Vec::from_iter(found.iter().map(|it| it.id)), expected, "{filter:?}");
        }
    }

    async fn only_pruning_deletes_journal_entries_and_open_incidents_are_kept(scratch: Scratch) {
        let leader = leader(&scratch.url).await;
        let mut report = writes([incident(1, "node-1"), closed(2, "b", ago(DAY)), closed(3, "c", ago(9 * DAY))]);
        let old = |incident| Event { at: ago(10 * DAY), ..event(incident, "old") };
        report.events = vec![old(Some(1)), old(Some(2)), old(None), event(None, "new")];
        report.events.extend(vec![old(Some(3)); 600]);
        leader.commit(1, &report).await.unwrap();
        scratch.run("INSERT INTO ha_assessment SELECT id, recorded_at, host, '' FROM ha_journal WHERE id <= 5; \
             UPDATE ha_journal SET assessment = id WHERE id <= 5; \
             INSERT INTO ha_command VALUES (1, 0, '', NULL); \
             INSERT INTO ha_decider VALUES ('gone', 'ctl-9', '', 0, '')").await;
        let (_, pending) = submit(&leader, &leader, "pending").await;

        let database = scratch.open().await;
        database.store(&[reading(1)]).await.unwrap();
        let mut sweep = Sweep::new(Some(Duration::ZERO), Reach::Whole, 0);
        while !sweep.is_over() {
            database.sweep(&mut sweep).await.unwrap();
        }
        let forgotten = database.forget("node-1", ForgetOptions { force: true, dry_run: false }).await;
        assert!(matches!(forgotten.unwrap(), Forgetting::Forgotten(_)));
        assert_eq!(scratch.query_lines("SELECT count(*) FROM ha_journal").await, ["604"]);

        let week = Duration::from_secs((7 * DAY).into());
        assert!(leader.prune(1, week).await.unwrap() < 300, "one batch");
        while leader.prune(1, week).await.unwrap() > 0 {}
        for (table, kept) in [("ha_journal", "1 2 4 604"), ("ha_assessment", "1 2 4"), ("ha_incident", "1 2")] {
            let ids = scratch.query_lines(&format!("SELECT id FROM {table} ORDER BY id")).await;
            assert_eq!(ids.join(" "), kept, "{table}");
        }
        assert_eq!(scratch.query_lines("SELECT id FROM ha_command").await, [pending.id.to_string()]);
        assert_eq!(scratch.query_lines("SELECT count(*) FROM ha_decider").await, ["0"]);
    }
}

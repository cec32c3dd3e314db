//! Tests that a real decider records each guest's outage from scripted readings, and how operators read the record.

use ha_decider::journal::Journal;
use ha_decider_core::outages::{Outage, OutageCause, OutageState};
use ha_decider_core::{
    Closure, Ending, FleetRecord, Incident, Instance, InstanceState, Report, Resident, Write,
};
use serde_json::{Value as Json, json};
use tokio::task::block_in_place;

use super::served::{Served, decider_on, printed, run_on};
use crate::decider::decide::evidence::fleet::{Fleet, at};
use crate::decider::openstack::quick::faults::{cloud, server};
use crate::support::openstack::Response;
use crate::support::store::{Scratch, on_each_engine};
use crate::support::{wait_until, write_private};

const RUNNING: f64 = 1.0;
const PAUSED: f64 = 3.0;
const SHUTOFF: f64 = 5.0;

pub(super) fn report(fleet: &mut Fleet, host: &str, guest: &str, state: f64, disk: &str) {
    let metadata = json!({"name": format!("={guest}"), "project": "shop", "disks": [disk]});
    let agent = fleet.agent(host);
    agent.set("instance.round", host, 0.0, json!({}));
    agent.set("instance.state", guest, state, metadata);
}

fn query(scratch: &Scratch, line: &str) -> Json {
    let line = format!("{line} --format json");
    serde_json::from_str(&printed(scratch, &line.split(' ').collect::<Vec<_>>())).unwrap()
}

/// Waits until the outages are these, newest first, each as its instance, cause, state and duration.
#[track_caller]
fn wait_for_outages(scratch: &Scratch, expected: &Json) {
    block_in_place(|| {
        wait_until(&format!("the outages {expected}"), || {
            let report = query(scratch, "outages");
            let outages = report["outages"].as_array().unwrap().iter();
            let found: Json = outages
                .map(|outage| {
                    json!([
                        outage["instance"],
                        outage["cause"],
                        outage["state"],
                        outage["seconds"]
                    ])
                })
                .collect();
            (found == *expected).then_some(()).ok_or(found.to_string())
        });
    });
}

/// Stores records and outages as a leader does, and releases the lease.
pub(super) async fn store(scratch: &Scratch, writes: Vec<Write>, outages: &[Outage]) {
    let journal = Journal::new(&scratch.url).unwrap();
    let tenure = journal
        .acquire("ctl", std::time::Duration::ZERO)
        .await
        .unwrap()
        .unwrap();
    let token = tenure.lease.token;
    let report = Report {
        writes,
        ..Report::default()
    };
    journal.commit(token, &report).await.unwrap();
    journal.store_outages(token, outages).await.unwrap();
    journal.release(token, false).await.unwrap();
    journal.close().await;
}

pub(super) fn ended(instance: &str, project: &str, from: i64, until: i64) -> Outage {
    Outage {
        name: format!("={instance}"),
        project: project.to_owned(),
        state: OutageState::RanAgain,
        ended_at: Some(at(until)),
        resumed_on: Some("steady-1".to_owned()),
        incident: Some(1),
        ..Outage::new(instance, "steady-1", OutageCause::HostFailed, at(from))
    }
}

pub(super) fn closed_incident(instances: &[(&str, Instance)]) -> Incident {
    let instances = instances
        .iter()
        .map(|(id, instance)| ((*id).to_owned(), instance.clone()));
    Incident {
        id: 1,
        host: "steady-1".to_owned(),
        failed_at: at(-500),
        opened_at: at(-495),
        fenced_at: Some(at(-490)),
        instances: instances.collect(),
        closed: Some(Closure {
            at: at(-10),
            ending: Ending::Recovered,
            message: String::new(),
        }),
        ..Incident::default()
    }
}

on_each_engine! {
    async fn a_reboot_and_a_storage_loss_are_timed_by_the_readings(scratch: Scratch) {
        let mut fleet = Fleet::new(scratch, "").await;
        fleet.node("n1");
        report(&mut fleet, "n1", "web", RUNNING, "rbd:vms");
        report(&mut fleet, "n1", "local", RUNNING, "local:");
        report(&mut fleet, "n1", "old", SHUTOFF, "rbd:vms");
        fleet.run(3).await;
        let directory = tempfile::tempdir().unwrap();
        let _decider = decider_on(&fleet.scratch, directory.path());
        // The answer shows that the decider has taken a step, and so knows the boot ID.
        printed(&fleet.scratch, &["pause", "--end"]);

        // A short loss of storage is no outage, and a long one spares the guest with a local disk.
        for (seconds, is_outage) in [(5, false), (15, true)] {
            fleet.agent("n1").set("storage_connectivity", "n1", 0.0, json!({}));
            fleet.run(seconds).await;
            if is_outage {
                wait_for_outages(&fleet.scratch, &json!([["web", "storage_lost", "down", 14.0]]));
            }
            fleet.node("n1");
            fleet.run(12).await;
        }
        let storage = json!(["web", "storage_lost", "ran_again", 15.0]);
        wait_for_outages(&fleet.scratch, &json!([storage]));

        // The host is away for 8 s. One guest runs again 20 s later, on another host.
        fleet.agents.remove("n1");
        fleet.run(7).await;
        let agent = fleet.node("n1");
        agent.epoch = 2;
        agent.set("compute.heartbeat", "n1", 0.0, json!({"boot_id": "boot-2"}));
        agent.set("compute.host", "n1", 1.0, json!({"boot_id": "boot-2"}));
        for guest in ["web", "local", "old"] {
            report(&mut fleet, "n1", guest, SHUTOFF, "rbd:vms");
        }
        fleet.run(20).await;
        report(&mut fleet, "steady-1", "web", RUNNING, "rbd:vms");
        fleet.run(5).await;
        let rebooted = |guest, state, seconds| json!([guest, "host_rebooted", state, seconds]);
        wait_for_outages(&fleet.scratch, &json!([rebooted("local", "down", 32.0), rebooted("web", "ran_again", 28.0), storage]));

        let report = query(&fleet.scratch, "outages");
        assert_eq!(report["projects"], json!({"shop": {"outages": 3, "instances": 2, "seconds": 75.0}}));
        assert_eq!(report["outages"][1]["resumed_on"], "steady-1");
        let remaining = report["outages"][0]["remaining"].as_str().unwrap();
        assert!(remaining.contains("only observed"), "{remaining}");
    }

    async fn a_guest_that_is_resumed_without_its_storage_stays_down_until_that_returns(scratch: Scratch) {
        let mut fleet = Fleet::new(scratch, "").await;
        fleet.node("n1");
        report(&mut fleet, "n1", "web", RUNNING, "rbd:vms");
        fleet.run(3).await;
        let directory = tempfile::tempdir().unwrap();
        let _decider = decider_on(&fleet.scratch, directory.path());
        fleet.agent("n1").set("storage_connectivity", "n1", 0.0, json!({}));
        fleet.run(15).await;
        wait_for_outages(&fleet.scratch, &json!([["web", "storage_lost", "down", 14.0]]));
        for state in [PAUSED, RUNNING] {
            report(&mut fleet, "n1", "web", state, "rbd:vms");
            fleet.run(10).await;
        }
        fleet.node("n1");
        fleet.run(3).await;
        wait_for_outages(&fleet.scratch, &json!([["web", "storage_lost", "ran_again", 35.0]]));
    }

    async fn outages_that_no_decider_saw_are_recorded_from_the_stored_changes(scratch: Scratch) {
        let mut fleet = Fleet::new(scratch, "").await;
        fleet.node("n1");
        report(&mut fleet, "n1", "web", RUNNING, "rbd:vms");
        report(&mut fleet, "n1", "local", RUNNING, "local:");
        report(&mut fleet, "n1", "later", SHUTOFF, "rbd:vms");
        fleet.run(3).await;
        let directory = tempfile::tempdir().unwrap();
        for seconds in [15, 5, 20] {
            fleet.agent("n1").set("storage_connectivity", "n1", 0.0, json!({}));
            fleet.run(seconds).await;
            fleet.node("n1");
            fleet.run(12).await;
        }
        // Neither changes who was affected.
        report(&mut fleet, "n1", "later", RUNNING, "rbd:vms");
        report(&mut fleet, "n1", "web", SHUTOFF, "rbd:vms");
        fleet.run(2).await;
        let _decider = decider_on(&fleet.scratch, directory.path());
        let lost_for = |seconds| json!(["web", "storage_lost", "ran_again", seconds]);
        wait_for_outages(&fleet.scratch, &json!([lost_for(20.0), lost_for(15.0)]));
    }

    async fn an_outage_ends_with_the_first_run_although_the_guest_has_crashed_again(scratch: Scratch) {
        let mut fleet = Fleet::new(scratch, "").await;
        for (state, seconds) in [(RUNNING, 3), (SHUTOFF, 6), (RUNNING, 4), (SHUTOFF, 9), (RUNNING, 3)] {
            report(&mut fleet, "steady-1", "web", state, "rbd:vms");
            fleet.run(seconds).await;
        }
        store(&fleet.scratch, vec![], &[Outage::new("web", "steady-1", OutageCause::GuestCrashed, at(4))]).await;
        let directory = tempfile::tempdir().unwrap();
        let _decider = decider_on(&fleet.scratch, directory.path());
        wait_for_outages(&fleet.scratch, &json!([["web", "guest_crashed", "ran_again", 6.0]]));
    }

    async fn a_month_selects_its_outages_and_their_share(scratch: Scratch) {
        let mut fleet = Fleet::new(scratch, "").await;
        fleet.run(1).await;
        // The fleet's time begins on 15 January 2027 at 08:00.
        let new_year = -(14 * 24 + 8) * 3600;
        store(&fleet.scratch, vec![], &[ended("a", "shop", new_year - 100, new_year + 30)]).await;
        for (month, seconds) in [("2026-11", 0.0), ("2026-12", 100.0), ("2027-01", 30.0)] {
            assert_eq!(query(&fleet.scratch, &format!("outages --month {month}"))["total"]["seconds"], seconds, "{month}");
        }
        for month in ["2027-13", "2027-02", "January", "2027-01-05"] {
            let output = run_on(&fleet.scratch, "compute-ha", &["outages", "--month", month]);
            assert!(output.status.code() == Some(1) && String::from_utf8(output.stderr).unwrap().contains("month"), "{month}");
        }
        let served = Served::start(&fleet.scratch.url);
        let link = "v1/outages?format=csv&amp;month=2027%2D01\"";
        served.shows("/outages?format=csv&month=2027-01", &["2 min 10 s", "30 s in this period", link]);
    }

    async fn the_outages_of_stored_incidents_are_derived_once(scratch: Scratch) {
        let mut fleet = Fleet::new(scratch, "").await;
        fleet.run(1).await;
        let moved = Instance { running_at: Some(at(-480)), ..Instance::default() };
        let incident = closed_incident(&[("moved", moved), ("stayed", Instance::default())]);
        let record = FleetRecord { last_incident: 1, ..FleetRecord::default() };
        store(&fleet.scratch, vec![Write::Fleet(record.into()), Write::Incident(incident.into())], &[]).await;
        let directory = tempfile::tempdir().unwrap();
        let _decider = decider_on(&fleet.scratch, directory.path());
        wait_for_outages(&fleet.scratch, &json!([["moved", "host_failed", "ran_again", 20.0]]));
        assert_eq!(query(&fleet.scratch, "incidents 1")["incident"]["instances"][0]["downtime_seconds"], 20.0);
    }

    async fn a_filter_takes_a_short_id_and_refuses_what_nobody_knows(scratch: Scratch) {
        let mut fleet = Fleet::new(scratch, "").await;
        let [failed, idle] = ["0a1b2c3d", "9f8e7d6c"].map(|short| format!("{short}-0000-4000-8000-000000000001"));
        report(&mut fleet, "steady-1", &idle, RUNNING, "rbd:vms");
        fleet.run(1).await;
        store(&fleet.scratch, vec![], &[ended(&failed, "blog", -500, -400)]).await;
        let count = |filter: &str| query(&fleet.scratch, &format!("outages {filter}"))["total"]["outages"].take();
        assert_eq!(count("--instance 0A1B2C3D"), 1);
        // An earlier outage or an agent shows that these exist.
        for filter in ["--since 1s --project blog", "--project shop", "--instance 9f8e7d6c", &format!("--instance ={idle}")] {
            assert_eq!(count(filter), 0, "{filter}");
        }

        let served = Served::start(&fleet.scratch.url);
        for (option, value) in [("project", "shpo"), ("project", "rbd:vms"), ("instance", "shop"), ("instance", "9f8e"), ("instance", "'")] {
            let output = run_on(&fleet.scratch, "compute-ha", &["outages", &format!("--{option}"), value]);
            let text = String::from_utf8(output.stderr).unwrap();
            assert!(output.status.code() == Some(1) && text.contains(&format!("unknown {option}")), "{value}: {text}");
            served.shows(&format!("/outages?{option}={value}"), &[&format!("unknown {option}")]);
        }
    }

    async fn the_outage_of_a_removed_host_ends_when_its_instance_is_deleted(scratch: Scratch) {
        let mut fleet = Fleet::new(scratch, "").await;
        fleet.run(1).await;
        let id = "0a1b2c3d-0000-4000-8000-000000000001";
        store(&fleet.scratch, vec![], &[Outage::new(id, "removed", OutageCause::HostFailed, at(-99))]).await;
        let nova = server(None, 59, |request| {
            if request.head.contains("/servers/0a1b") {
                Response::json(404, "", &json!({"itemNotFound": {"message": "Instance could not be found."}}))
            } else {
                Response::json(200, "", &json!({"servers": [], "migrations": [], "services": []}))
            }
        });
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("decider")).unwrap();
        write_private(&directory.path().join("decider/clouds.yaml"), cloud(&nova));
        let _decider = decider_on(&fleet.scratch, directory.path());
        wait_for_outages(&fleet.scratch, &json!([[id, "host_failed", "deleted", 100.0]]));
    }

    async fn a_report_selects_outages_and_counts_only_their_time_in_the_period(scratch: Scratch) {
        let mut fleet = Fleet::new(scratch, "").await;
        fleet.run(1).await;
        let outages = [ended("a", "shop", -500, -400), ended("a", "shop", -99, -89), ended("b", "blog", -500, -200)];
        store(&fleet.scratch, vec![], &outages).await;
        let served = Served::start(&fleet.scratch.url);
        for (option, value, count, seconds) in [
            ("since", "1d", 3, 410.0),
            ("since", "301s", 2, 110.0),
            ("until", "451s", 2, 100.0),
            ("project", "blog", 1, 300.0),
            ("instance", "A", 2, 110.0),
            ("instance", "=b", 1, 300.0),
        ] {
            let report = query(&fleet.scratch, &format!("outages --{option} {value}"));
            assert_eq!((&report["total"]["outages"], &report["total"]["seconds"]), (&json!(count), &json!(seconds)), "{option} {value}");
            assert_eq!(served.json(&format!("/v1/outages?{option}={value}")), report);
        }
        let csv = printed(&fleet.scratch, &["outages", "--project", "blog", "--format", "csv"]);
        assert!(csv.lines().nth(1).unwrap().starts_with("'=b,b,blog,steady-1,host_failed,"), "{csv}");
        assert_eq!(served.text("/v1/outages?project=blog&format=csv"), csv);
        let table = printed(&fleet.scratch, &["outages"]);
        assert!(table.contains("shop: 2 outages of 1 instance, 110 s in all"), "{table}");
        served.shows("/outages", &["=b", "Downtime: 6 min 50 s"]);
    }

    async fn a_closed_incident_accounts_for_every_instance(scratch: Scratch) {
        let mut fleet = Fleet::new(scratch, "").await;
        fleet.run(1).await;
        let in_state = |state| Instance { state, ..Instance::default() };
        let mut incident = closed_incident(&[
            ("deleted", in_state(InstanceState::Planned)),
            ("opted-out", in_state(InstanceState::OptedOut)),
            ("vanished", in_state(InstanceState::Planned)),
        ]);
        let residents = [("opted-out", true), ("off", false), ("unharmed", true)];
        incident.residents = Some(residents.map(|(id, is_running)| (id.to_owned(), Resident { name: id.to_owned(), is_running })).into());
        let deleted = Outage { state: OutageState::Deleted, resumed_on: None, ..ended("deleted", "shop", -500, -470) };
        let taken = Outage { resumed_on: Some("steady-2".to_owned()), ..ended("taken", "shop", -500, -410) };
        store(&fleet.scratch, vec![Write::Incident(incident.into())], &[deleted, taken, ended("opted-out", "shop", -500, -399)]).await;

        let expected = json!({
            "deleted": ["deleted", "deleted", 30.0],
            "off": ["stayed", "not_running", null],
            "opted-out": ["opted_out", "ran_again", 101.0],
            "taken": ["moved", "ran_again", 90.0],
            "unharmed": ["stayed", "kept_running", null],
            "vanished": ["stayed", "gone", null],
        });
        let served = Served::start(&fleet.scratch.url);
        for list in [query(&fleet.scratch, "incidents steady-1")["incident"]["instances"].take(), served.json("/v1/incidents/1")["instances"].take()] {
            let accounts = list.as_array().unwrap().iter();
            let found: Json = accounts.map(|instance| (instance["id"].as_str().unwrap(), json!([instance["state"], instance["outcome"], instance["downtime_seconds"]]))).collect();
            assert_eq!(found, expected);
        }
        served.shows("/incidents/1", &["down for 101 s, then ran again on steady-1"]);
        let events = printed(&fleet.scratch, &["events"]);
        assert!(events.contains("steady-1 was fenced in incident 1") && events.contains("=opted-out"), "{events}");
        served.shows("/events", &["steady-1 was fenced in incident 1"]);
    }
}

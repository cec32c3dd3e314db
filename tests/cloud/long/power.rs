//! Tests that guests and hosts come back without a person when power or the control plane returns.

use std::time::{Duration, Instant};
use std::{fs, thread};

use ha_support::clock;
use serde_json::Value as Json;

use super::converged::wait_for_row;
use crate::lab::{Lab, items, wait_for};

const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];
const GUESTS: [&str; 3] = ["web", "pair", "db"];
/// The product's own timings, and what the playbook adds to a new installation.
const DEFAULTS: &str = "startup_period = 30\nrecovery_probation = 300";

#[expect(clippy::disallowed_methods, reason = "the length of a fault")]
fn last_for(seconds: u64) {
    thread::sleep(Duration::from_secs(seconds));
}

fn boot_guests(lab: &Lab) {
    let [_, _, db] = lab.boot([
        "web:node-1:port,boot-volume",
        "pair:node-1:port,affinity",
        "db:node-2:port,boot-volume",
    ]);
    lab.wait_for_coverage(&db, "protected", &[]);
}

fn cut_all(lab: &Lab, fault: &str) {
    thread::scope(|scope| {
        for node in NODES {
            scope.spawn(move || lab.run(&["fault", fault, node]));
        }
    });
}

/// Restores the power of the nodes 20 s apart, beginning with the empty one. Returns when the last one booted.
fn restore_all(lab: &Lab) -> Instant {
    for node in NODES.into_iter().rev() {
        last_for(20);
        plug_in(lab, node);
    }
    clock::now()
}

fn plug_in(lab: &Lab, node: &str) {
    lab.run(&["repair", node]);
    lab.run(&["power-on", node]);
}

fn verify_since(lab: &Lab, start: Instant, event: &str) {
    lab.run(&[&["wait"], &GUESTS[..]].concat());
    println!(
        "every guest wrote {:.0?} after {event}",
        clock::now() - start
    );
    lab.verify(&GUESTS);
}

/// Returns the reports of all incidents so far.
fn incidents(lab: &Lab) -> Vec<Json> {
    let reports = (1..).map(|id| lab.query(&format!("incidents {id}")));
    reports
        .take_while(|it| it["incident"].is_object())
        .collect()
}

/// Waits until every node is in service, and checks that none has ever got an `off`. Returns the next incident's ID.
fn wait_until_all_are_back(lab: &Lab) -> u64 {
    let reports = wait_for("all incidents to end", || {
        let reports = incidents(lab);
        let has_ended = |it: &Json| {
            it["incident"]["state"] == "recovered" || it["incident"]["state"] == "cancelled"
        };
        if !reports.is_empty() && reports.iter().all(has_ended) {
            Ok(reports)
        } else {
            Err(format!("{reports:?}"))
        }
    });
    for (id, report) in (1..).zip(&reports) {
        show(lab, id);
        assert!(!report["timeline"].to_string().contains("powering off"));
    }
    let listed = lab.api("GET compute /os-services?binary=nova-compute", &Json::Null);
    let working =
        items(&listed["services"]).filter(|it| it["status"] == "enabled" && it["state"] == "up");
    assert_eq!(working.count(), NODES.len(), "{listed}");
    reports.len() as u64 + 1
}

fn show(lab: &Lab, id: u64) {
    let output = lab.attempt(&["on", "ctl-1", "compute-ha", "incidents", &id.to_string()]);
    print!("{}", String::from_utf8_lossy(&output.stdout));
}

#[test]
fn hosts_stay_on_after_a_power_cut_and_after_a_pulled_cord() {
    let lab = Lab::up(&[]);
    lab.configure_deciders(DEFAULTS);
    boot_guests(&lab);

    cut_all(&lab, "power-loss");
    last_for(40);
    verify_since(&lab, restore_all(&lab), "the last boot");
    let id = wait_until_all_are_back(&lab);

    lab.run(&["fault", "power-cord", "node-1"]);
    lab.wait_for_incident(id, "instances_left");
    wait_for("web to be recovered", || {
        let report = lab.query(&format!("incidents {id}")).to_string();
        report.contains("is recovered").then_some(()).ok_or(report)
    });
    let plugged_at = clock::now();
    plug_in(&lab, "node-1");
    verify_since(&lab, plugged_at, "the cord was plugged in");
    wait_until_all_are_back(&lab);
    lab.verify(&GUESTS);
}

#[test]
fn a_failover_outlasts_five_minutes_without_neutron() {
    let lab = Lab::up(&[]);
    lab.configure_deciders(DEFAULTS);
    lab.boot(["web:node-1:port,boot-volume"]);
    lab.wait_until_protected("node-1");

    // A complete outage also stops Nova's listings, so it begins only when the quick retries are used up.
    let faults = lab.etc("ctl-1", "api-faults/9696");
    fs::write(&faults, "503 ^(PUT|POST|DELETE) \n").unwrap();
    let began = clock::now();
    lab.run(&["fault", "power-cord", "node-1"]);
    lab.wait_for_state("evacuation_failed");
    fs::write(&faults, "503 .\n").unwrap();
    last_for(
        300_u64
            .saturating_sub((clock::now() - began).as_secs())
            .max(60),
    );
    fs::write(&faults, "").unwrap();
    lab.wait_for_state("evacuated");
    lab.verify(&["web"]);

    plug_in(&lab, "node-1");
    wait_until_all_are_back(&lab);
    lab.verify(&["web"]);
}

/// Starts a new Galera cluster from the member with the latest commit, as the manual describes.
fn restart_galera(lab: &Lab) {
    let position = |node: &&str| {
        wait_for("a member's last commit", || {
            // The file appears once the booting machine has mounted its disk.
            let script = "test -e /var/lib/mysql/grastate.dat && mariadbd --wsrep-recover";
            let log =
                String::from_utf8(lab.attempt(&["on", node, "sh", "-c", script]).stderr).unwrap();
            let line = log.lines().find(|it| it.contains("Recovered position"));
            let number = line.and_then(|it| {
                it.rsplit(':')
                    .next()?
                    .split(',')
                    .next()?
                    .trim()
                    .parse::<i64>()
                    .ok()
            });
            number.ok_or(log)
        })
    };
    let latest = NODES.into_iter().max_by_key(position).unwrap();
    let bootstrap = "sed -i 's/safe_to_bootstrap: 0/safe_to_bootstrap: 1/' /var/lib/mysql/grastate.dat; touch /var/lib/new-cluster";
    lab.run(&["on", latest, "sh", "-ec", bootstrap]);
    for node in [latest]
        .into_iter()
        .chain(NODES.into_iter().filter(|it| *it != latest))
    {
        lab.run(&["service", "start", node, "galera"]);
        wait_for_row(
            lab,
            node,
            "SHOW STATUS LIKE 'wsrep_local_state_comment'",
            &["Synced"],
        );
    }
}

#[test]
fn converged_nodes_need_only_a_restart_of_galera_after_a_power_cut() {
    let lab = Lab::up(&["--converged"]);
    for node in NODES {
        lab.append(
            node,
            "ceilometer/ceilometer_ha.conf",
            &format!("[decider]\n{DEFAULTS}\n"),
        );
    }
    boot_guests(&lab);

    cut_all(&lab, "power-cord");
    // Like a packaged unit that has failed, the members stay down until someone starts them.
    for node in NODES {
        fs::remove_file(lab.etc(node, "../services/galera")).unwrap();
    }
    restore_all(&lab);
    let began = clock::now();
    restart_galera(&lab);
    verify_since(&lab, began, "Galera's restart began");
    wait_until_all_are_back(&lab);
}

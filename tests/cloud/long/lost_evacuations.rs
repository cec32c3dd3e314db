//! Tests evacuations that never finish, because nova-conductor, the database or the target fails in the middle.

use std::collections::BTreeSet;

use ha_support::clock;
use serde_json::Value as Json;

use super::tenant::{
    FIVE_MINUTES, THREE_MINUTES, assert_answers_within, evacuations, host_of, protected_cloud,
    volume_of, volume_status, wait_until_back_with_closed_records,
};
use crate::lab::{CINDER, Lab, NOVA, items, wait_for, wait_within};

const GUESTS: [&str; 2] = ["web:node-1:port,boot-volume", "db:node-1:port,data-volume"];

/// Waits until nova-conductor has taken the instance's evacuation from its queue, which records an event.
fn wait_for_conductor(lab: &Lab, id: &str) {
    let path = format!("GET compute /servers/{id}/os-instance-actions");
    wait_for("nova-conductor to take the request", || {
        let listed = lab.api(&path, &Json::Null);
        let action = items(&listed["instanceActions"])
            .find(|action| action["action"] == "evacuate")
            .ok_or_else(|| listed.to_string())?;
        let request = action["request_id"].as_str().unwrap();
        let details = lab.api(&format!("{path}/{request}"), &Json::Null);
        if details["instanceAction"]["events"][0].is_null() {
            Err(details.to_string())
        } else {
            Ok(())
        }
    });
}

/// Waits until a host has claimed the instance, and returns that host.
fn wait_for_target(lab: &Lab, id: &str) -> String {
    wait_for("a target", || {
        let migrations = evacuations(lab);
        migrations
            .iter()
            .find(|migration| {
                migration["instance_uuid"] == id && migration["status"] == "pre-migrating"
            })
            .and_then(|migration| migration["dest_compute"].as_str())
            .map(str::to_owned)
            .ok_or_else(|| format!("{migrations:?}"))
    })
}

/// Makes node-1 fail, and waits until this many rebuilds hang while they attach their volumes.
fn hold_rebuilds(lab: &Lab, fault: &str, count: usize) {
    lab.set_api_faults(CINDER, "hang os-complete\n");
    lab.run(&["fault", fault, "node-1"]);
    wait_for("the rebuilds to hang", || {
        let hung = lab.hung_requests();
        if hung.lines().count() < count {
            Err(hung)
        } else {
            Ok(())
        }
    });
}

/// Returns the command in `text` that begins with `start` and ends with one of the domain's `names`.
fn find_command<'a>(text: &'a str, start: &str, names: [&str; 2]) -> Option<&'a str> {
    let rest = &text[text.find(start)?..];
    let end = names
        .iter()
        .filter_map(|name| Some(rest.find(name)? + name.len()))
        .min()?;
    Some(&rest[..end])
}

#[test]
fn guests_whose_requests_die_with_the_conductor_return_with_their_host() {
    let (lab, [web, db]) = protected_cloud(&[], GUESTS);
    // The conductor holds each request while it waits for the scheduler, which later still claims a target.
    lab.run(&["service", "pause", "ctl-1", "nova-scheduler"]);
    lab.run(&["fault", "panic", "node-1"]);
    wait_for_conductor(&lab, &web);
    wait_for_conductor(&lab, &db);
    let killed_at = clock::wall();
    lab.run(&["service", "kill", "ctl-1", "nova-conductor"]);
    lab.run(&["service", "resume", "ctl-1", "nova-scheduler"]);
    let lost = evacuations(&lab);
    assert!(
        lost.iter()
            .all(|migration| migration["status"] == "accepted"),
        "{lost:?}"
    );

    assert_answers_within(&lab, &[&web, &db], killed_at, 2 * FIVE_MINUTES);
    wait_until_back_with_closed_records(&lab);
    assert_eq!([&web, &db].map(|id| host_of(&lab, id)), ["node-1"; 2]);
    lab.verify(&["web", "db"]);
}

#[test]
fn a_rebuild_that_dies_while_it_attaches_a_volume_is_repeated_on_the_same_target() {
    let (lab, [web, db]) = protected_cloud(&[], GUESTS);
    let ids = [web.as_str(), db.as_str()];
    hold_rebuilds(&lab, "panic", ids.len());
    let targets = ids.map(|id| wait_for_target(&lab, id));
    let killed_at = clock::wall();
    for target in targets.iter().collect::<BTreeSet<_>>() {
        lab.run(&["service", "kill", target, "nova-compute"]);
    }
    lab.set_api_faults(CINDER, "");
    for id in ids {
        assert_eq!(volume_status(&lab, &volume_of(&lab, id)), "attaching");
    }

    assert_answers_within(&lab, &ids, killed_at, FIVE_MINUTES);
    wait_until_back_with_closed_records(&lab);
    assert_eq!(ids.map(|id| host_of(&lab, id)), targets);
    lab.verify(&["web", "db"]);
}

#[test]
fn a_host_that_was_found_off_returns_although_the_database_died_during_its_evacuation() {
    let (lab, [web, db]) = protected_cloud(&[], GUESTS);
    hold_rebuilds(&lab, "power-loss", GUESTS.len());
    let killed_at = clock::wall();
    lab.run(&["service", "kill", "ctl-1", "mariadb"]);
    lab.run(&["service", "stop", "ctl-1", "mariadb"]);
    // The rebuilds now fail, and cannot record that.
    lab.set_api_faults(CINDER, "");
    wait_for("the decider's fourth warning, after 30 s", || {
        let log = lab.run(&["on", "ctl-1", "cat", "/var/log/decider.log"]);
        let warnings = log.matches("the decider's pass failed").count();
        (warnings >= 4).then_some(()).ok_or(log)
    });
    lab.run(&["service", "start", "ctl-1", "mariadb"]);

    assert_answers_within(&lab, &[&web, &db], killed_at, 2 * FIVE_MINUTES);
    wait_until_back_with_closed_records(&lab);
    lab.verify(&["web", "db"]);
}

#[test]
fn a_guest_whose_request_waits_for_a_stalled_target_returns_with_its_host() {
    let (lab, [web]) = protected_cloud(&[], ["web:node-1:port,boot-volume"]);
    lab.set_service("node-3", "disabled");
    lab.run(&["service", "pause", "ctl-1", "nova-scheduler"]);
    lab.run(&["fault", "panic", "node-1"]);
    wait_for_conductor(&lab, &web);
    let stalled_at = clock::wall();
    lab.run(&["service", "pause", "node-2", "nova-compute"]);
    lab.run(&["service", "resume", "ctl-1", "nova-scheduler"]);
    wait_for("the scheduler to choose node-2", || {
        let path = format!("GET placement /allocations/{web}");
        let allocations = lab.api(&path, &Json::Null)["allocations"].take();
        let has_two_hosts = allocations.as_object().unwrap().len() == 2;
        has_two_hosts.then_some(()).ok_or(allocations.to_string())
    });
    lab.set_service("node-3", "enabled");

    assert_answers_within(&lab, &[&web], stalled_at, 2 * FIVE_MINUTES);
    lab.run(&["service", "resume", "node-2", "nova-compute"]);
    wait_until_back_with_closed_records(&lab);
    assert_eq!(host_of(&lab, &web), "node-1");
    assert_answers_within(&lab, &[&web], clock::wall(), THREE_MINUTES);
}

#[test]
fn a_target_that_dies_during_the_rebuild_returns_like_the_old_host() {
    let (lab, [web]) = protected_cloud(&[], ["web:node-1:port,boot-volume"]);
    hold_rebuilds(&lab, "panic", 1);
    let target = wait_for_target(&lab, &web);
    let died_at = clock::wall();
    lab.run(&["fault", "power-loss", &target]);
    lab.set_api_faults(CINDER, "");

    // Two of the three hosts are down, so the target first gets the long grace period.
    assert_answers_within(&lab, &[&web], died_at, FIVE_MINUTES + THREE_MINUTES);
    wait_until_back_with_closed_records(&lab);
    lab.wait_for_incident(2, "recovered");
    lab.verify(&["web"]);
}

#[test]
fn a_rebuild_that_dies_after_it_has_created_the_domain_asks_for_its_removal() {
    let (lab, [web]) = protected_cloud(&[], ["web:node-1:port,boot-volume"]);
    let domain = lab.server(&web)["OS-EXT-SRV-ATTR:instance_name"].take();
    // The new domain stays paused until Neutron reports its port as plugged.
    lab.set_api_faults(NOVA, "503 /os-server-external-events\n");
    lab.run(&["fault", "panic", "node-1"]);
    let target = wait_for_target(&lab, &web);
    wait_for("the paused domain", || {
        let output = lab.attempt(&["on", &target, "virsh", "domstate", "--reason", &web]);
        if output.stdout.starts_with(b"paused (user)") {
            Ok(())
        } else {
            Err(format!("{output:?}"))
        }
    });
    let killed_at = clock::wall();
    lab.run(&["service", "kill", &target, "nova-compute"]);
    lab.set_api_faults(NOVA, "");

    let time_left = (killed_at + THREE_MINUTES).saturating_sub(clock::wall());
    let need = wait_within(time_left, "a need that names the domain's removal", || {
        let incident = lab.query("incidents 1")["incident"].take();
        items(&incident["needs"])
            .filter(|need| {
                need["code"] == "evacuation_failed" || need["code"] == "instance_blocked"
            })
            .map(ToString::to_string)
            .find(|need| need.contains("virsh destroy"))
            .ok_or_else(|| incident.to_string())
    });
    println!("after {:.0?}: {need}", clock::wall() - killed_at);
    assert!(need.contains(&target), "{need}");
    let removed_at = clock::wall();
    let interfaces = lab.run(&["on", &target, "virsh", "domiflist", &web]);
    let mut words = interfaces.split_whitespace();
    let tap = words.find(|word| word.starts_with("tap")).unwrap();
    lab.run(&["on", &target, "ovs-vsctl", "--if-exists", "del-port", tap]);
    for start in ["virsh destroy", "virsh undefine"] {
        let command = find_command(&need, start, [&web, domain.as_str().unwrap()]);
        lab.run(&[
            "on",
            &target,
            "sh",
            "-c",
            command.unwrap_or_else(|| panic!("no `{start}` in {need}")),
        ]);
    }

    assert_answers_within(&lab, &[&web], removed_at, THREE_MINUTES);
    wait_until_back_with_closed_records(&lab);
    lab.verify(&["web"]);
}

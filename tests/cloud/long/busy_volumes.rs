//! Tests failovers in which Cinder would refuse, or does refuse, to attach a guest's volume to another host.

use std::thread;
use std::time::Duration;

use ha_support::clock;
use serde_json::{Value as Json, json};

use super::tenant::{
    THREE_MINUTES, assert_answers_within, host_of, port_of, protected_cloud, set_volume_status,
    volume_of, volume_status, wait_until_back,
};
use crate::lab::{CINDER, Lab, wait_for, wait_within};

/// The longest time that a host stays off if a guest can run nowhere else.
const POWER_CYCLE_LIMIT: Duration = Duration::from_secs(60);

/// The time for four failed evacuations. Each can take a minute on a busy machine.
const ALL_ATTEMPTS: Duration = Duration::from_secs(15 * 60);

/// How long a backup outlasts the fence.
const BACKUP: Duration = Duration::from_secs(60);

/// The time from a freeze to the owner's request. Nova still takes the host for alive, and queues the request for it.
const DETACH_DELAY: Duration = Duration::from_secs(20);

#[track_caller]
fn assert_no_evacuation(lab: &Lab, id: &str) {
    assert_eq!(
        lab.event_time("evacuate", id),
        None,
        "an evacuation was requested, although Cinder must refuse it"
    );
}

/// Checks that the decider powers node-1 on instead of evacuating the guest, and that the guest answers there.
#[track_caller]
fn assert_restarted_in_place(lab: &Lab, id: &str) {
    let returned_at = wait_for("node-1 to be powered on", || {
        assert_no_evacuation(lab, id);
        lab.event_time("bmc-on", "node-1").ok_or_else(String::new)
    });
    let time_off = returned_at - lab.event_time("bmc-off", "node-1").unwrap();
    assert!(
        time_off <= POWER_CYCLE_LIMIT,
        "node-1 was off for {time_off:?}"
    );
    assert_answers_within(lab, &[id], returned_at, THREE_MINUTES);
    assert_no_evacuation(lab, id);
    assert_eq!(host_of(lab, id), "node-1");
}

#[test]
fn a_guest_whose_volume_is_being_backed_up_restarts_on_its_own_host() {
    let (lab, [web]) = protected_cloud(&[], ["web:node-1:port,boot-volume"]);
    let volume = volume_of(&lab, &web);
    set_volume_status(&lab, &volume, "backing-up");
    lab.run(&["fault", "freeze", "node-1"]);
    assert_restarted_in_place(&lab, &web);

    assert_eq!(volume_status(&lab, &volume), "backing-up");
    set_volume_status(&lab, &volume, "in-use");
    wait_until_back(&lab);
    lab.verify(&["web"]);
}

#[test]
fn a_guest_whose_host_stays_off_is_evacuated_when_its_backup_ends() {
    let (lab, [web]) = protected_cloud(&[], ["web:node-1:port,boot-volume"]);
    let volume = volume_of(&lab, &web);
    set_volume_status(&lab, &volume, "backing-up");
    lab.run(&["fault", "power-cord", "node-1"]);
    wait_for("the fence", || {
        let incident = lab.query("incidents 1")["incident"].take();
        if incident["fenced_at"].is_null() {
            Err(incident.to_string())
        } else {
            Ok(())
        }
    });
    let ends_at = clock::now() + BACKUP;
    wait_for("the backup to end", || {
        assert_no_evacuation(&lab, &web);
        if clock::now() < ends_at {
            Err(String::new())
        } else {
            Ok(())
        }
    });
    assert_eq!(volume_status(&lab, &volume), "backing-up");
    let ended_at = clock::wall();
    set_volume_status(&lab, &volume, "in-use");
    assert_answers_within(&lab, &[&web], ended_at, THREE_MINUTES);
    assert_ne!(host_of(&lab, &web), "node-1");

    lab.run(&["repair", "node-1"]);
    lab.run(&["power-on", "node-1"]);
    wait_until_back(&lab);
    lab.verify(&["web"]);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the owner's delay is the story")]
fn a_detach_that_is_lost_with_the_queue_is_rolled_back_and_its_guest_evacuated() {
    let (lab, [web]) = protected_cloud(&[], ["web:node-1:port,data-volume"]);
    let volume = volume_of(&lab, &web);
    lab.run(&["fault", "freeze", "node-1"]);
    let frozen_at = lab.event_time("freeze", "node-1").unwrap();
    thread::sleep((frozen_at + DETACH_DELAY).saturating_sub(clock::wall()));
    lab.api(
        &format!("DELETE compute /servers/{web}/os-volume_attachments/{volume}"),
        &Json::Null,
    );
    assert_eq!(volume_status(&lab, &volume), "detaching");
    assert_answers_within(&lab, &[&web], clock::wall(), THREE_MINUTES);
    assert_ne!(host_of(&lab, &web), "node-1");

    wait_until_back(&lab);
    assert_eq!(volume_status(&lab, &volume), "in-use");
    lab.verify(&["web"]);
}

#[test]
fn a_guest_gets_its_port_back_after_evacuations_that_moved_only_the_port() {
    let (lab, [web]) = protected_cloud(&[], ["web:node-1:port,boot-volume"]);
    lab.set_api_faults(CINDER, "503 ^POST \\S*/attachments\\s\n");
    lab.run(&["fault", "freeze", "node-1"]);
    wait_for("the port to move", || {
        let port = port_of(&lab, &web);
        if port["binding:host_id"] == "node-1" {
            Err(port.to_string())
        } else {
            Ok(())
        }
    });
    let returned_at = wait_within(ALL_ATTEMPTS, "node-1 to be powered on", || {
        lab.event_time("bmc-on", "node-1").ok_or_else(String::new)
    });
    assert_answers_within(&lab, &[&web], returned_at, THREE_MINUTES);
    assert_eq!(host_of(&lab, &web), "node-1");

    lab.set_api_faults(CINDER, "");
    wait_until_back(&lab);
    lab.verify(&["web"]);
}

#[test]
fn a_guest_that_nova_lists_with_a_deleted_volume_restarts_on_its_own_host() {
    let (lab, [web]) = protected_cloud(&[], ["web:node-1:port,boot-volume"]);
    let created = lab.api(
        "POST block-storage /volumes",
        &json!({"volume": {"size": 1}}),
    );
    let volume = created["volume"]["id"].as_str().unwrap();
    // The request times out, and nova-compute then executes its first half.
    lab.run(&["service", "pause", "node-1", "nova-compute"]);
    let path = format!("/servers/{web}/os-volume_attachments");
    let attach = json!({"volumeAttachment": {"volumeId": volume}}).to_string();
    let output = lab.attempt(&["api", "POST", "compute", &path, &attach]);
    assert!(!output.status.success());
    lab.run(&["service", "resume", "node-1", "nova-compute"]);
    wait_for("Nova to list the volume", || {
        let listed = lab.server(&web)["os-extended-volumes:volumes_attached"].to_string();
        listed.contains(volume).then_some(()).ok_or(listed)
    });
    lab.api(
        &format!("DELETE block-storage /volumes/{volume}"),
        &Json::Null,
    );
    lab.wait_until_protected("node-1");

    lab.run(&["fault", "freeze", "node-1"]);
    assert_restarted_in_place(&lab, &web);
    wait_until_back(&lab);
    // `verify` would reject the volume, which Nova still lists.
    lab.run(&["wait", "web"]);
}

//! Tests resizes whose destination loses power. Each guest is held at another step, and is named after it.

use std::time::Duration;

use ha_support::clock;
use serde_json::{Value as Json, json};

use super::requests::{assert_nothing_ran_twice, has_finished};
use super::tenant::{RETURN_LIMIT, SETTINGS, port_of, print_incident, wait_until_back};
use crate::lab::{CINDER, Lab, NEUTRON, wait_for, wait_within};

const DESTINATION: &str = "node-1";
const SOURCE: &str = "node-2";
const SPARE: &str = "node-3";

const GUESTS: [&str; 7] = [
    // `prep_resize` waits in the destination's queue.
    "unclaimed:node-2:port",
    // The destination has claimed it, and the source has not begun.
    "claimed:node-2:port",
    // The source has stopped it, and casts `finish_resize` just after the power loss.
    "migrating:node-2:port,boot-volume",
    // The same, but only after the fence.
    "late:node-2:port",
    // The destination has taken `finish_resize` from its queue.
    "migrated:node-2:port",
    // It runs on the destination, which is completing its attachment.
    "finishing:node-2:port,boot-volume",
    // It awaits its owner's confirmation.
    "finished:node-2:port",
];

fn resize(lab: &Lab, id: &str) {
    lab.act(id, &json!({"resize": {"flavorRef": "small"}}));
}

#[track_caller]
fn wait_for_held_request(lab: &Lab, text: &str) {
    wait_for(text, || {
        let held = lab.hung_requests();
        held.contains(text).then_some(()).ok_or(held)
    });
}

#[track_caller]
fn wait_for_step(lab: &Lab, event: &str, id: &str) {
    wait_for(event, || {
        has_finished(lab, event, id)
            .then_some(())
            .ok_or(String::new())
    });
}

/// Returns each instance's name, host, state, task and its resize's status.
fn states(lab: &Lab) -> String {
    lab.sql(
        "SELECT display_name, host, vm_state, task_state, status FROM nova.instances AS instance \
         LEFT JOIN nova.migrations ON instance_uuid = instance.uuid AND migration_type = 'resize' \
         WHERE instance.deleted = 0 ORDER BY instance.id",
    )
}

/// Returns the guests that have not answered a ping in the last seconds.
fn silent_guests<'a>(lab: &Lab, names: &[&'a str], ports: &[Json]) -> Vec<&'a str> {
    let since = clock::wall() - Duration::from_secs(5);
    let is_silent = |port: &Json| {
        let mac = port["mac_address"].as_str().unwrap();
        lab.first_answer(mac, since).is_none()
    };
    let guests = names.iter().zip(ports);
    guests
        .filter(|(_, port)| is_silent(port))
        .map(|(name, _)| *name)
        .collect()
}

/// Returns the UUID of the instance's only migration.
fn resize_of(lab: &Lab, id: &str) -> String {
    lab.sql(&format!(
        "SELECT uuid FROM nova.migrations WHERE instance_uuid = '{id}'"
    ))
}

#[test]
fn every_guest_runs_again_whichever_step_its_resize_has_reached() {
    let lab = Lab::up(&[]);
    lab.configure_deciders(SETTINGS);
    let ids = lab.boot(GUESTS);
    let names = GUESTS.map(|spec| spec.split(':').next().unwrap());
    let ports = ids.each_ref().map(|id| port_of(&lab, id));
    let [
        unclaimed,
        claimed,
        migrating,
        late,
        migrated,
        finishing,
        finished,
    ] = &ids;
    let [_, _, migrating_port, late_port, migrated_port, ..] =
        ports.each_ref().map(|port| port["id"].as_str().unwrap());
    lab.wait_until_protected(SOURCE);
    lab.set_service(SPARE, "disabled");

    resize(&lab, finished);
    lab.wait_for_status(finished, "VERIFY_RESIZE");
    let late_hold = format!("hold {late_port}/bindings\n");
    let holds =
        format!("{late_hold}hold {migrating_port}/bindings\nhang ^PUT \\S*/{migrated_port}\\s\n");
    lab.set_api_faults(NEUTRON, &holds);
    lab.set_api_faults(CINDER, "hang os-complete\n");
    for id in [finishing, migrated, late, migrating] {
        resize(&lab, id);
    }
    for text in ["os-complete", migrated_port, late_port, migrating_port] {
        wait_for_held_request(&lab, text);
    }
    lab.run(&["service", "pause", SOURCE, "nova-compute"]);
    resize(&lab, claimed);
    wait_for_step(&lab, "compute_prep_resize", claimed);
    lab.run(&["service", "pause", DESTINATION, "nova-compute"]);
    resize(&lab, unclaimed);
    wait_for_step(&lab, "conductor_migrate_server", unclaimed);
    lab.set_service(SPARE, "enabled");
    assert_eq!(
        states(&lab),
        "unclaimed\tnode-2\tactive\tresize_prep\tpre-migrating\n\
         claimed\tnode-2\tactive\tresize_prep\tpre-migrating\n\
         migrating\tnode-2\tactive\tresize_migrating\tmigrating\n\
         late\tnode-2\tactive\tresize_migrating\tmigrating\n\
         migrated\tnode-1\tactive\tresize_migrated\tpost-migrating\n\
         finishing\tnode-1\tactive\tresize_finish\tpost-migrating\n\
         finished\tnode-1\tresized\tNULL\tfinished"
    );

    lab.run(&["fault", "power-loss", DESTINATION]);
    let failed_at = clock::wall();
    lab.run(&["service", "resume", SOURCE, "nova-compute"]);
    lab.set_api_faults(CINDER, "");
    lab.set_api_faults(NEUTRON, &late_hold);
    wait_for("the fence", || {
        let incident = lab.query("incidents 1")["incident"].take();
        (!incident["fenced_at"].is_null())
            .then_some(())
            .ok_or(incident.to_string())
    });
    lab.set_api_faults(NEUTRON, "");

    let mut shown = String::new();
    wait_within(RETURN_LIMIT, "every guest to answer", || {
        let silent = silent_guests(&lab, &names, &ports);
        let state = format!("silent: {silent:?}\n{}", states(&lab));
        if state != shown {
            println!("after {:.0?}, {state}", clock::wall() - failed_at);
            shown.clone_from(&state);
        }
        silent.is_empty().then_some(()).ok_or(state)
    });
    wait_until_back(&lab);
    print_incident(&lab);
    println!("{}", states(&lab));
    assert_nothing_ran_twice(&lab, &ids.each_ref().map(String::as_str));
    for id in &ids {
        lab.wait_for_status(id, "ACTIVE");
    }
    let allocations = lab.api(
        &format!("GET placement /allocations/{}", resize_of(&lab, unclaimed)),
        &Json::Null,
    );
    assert_eq!(allocations["allocations"], json!({}));
    lab.verify(&names);
}

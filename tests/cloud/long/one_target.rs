//! Tests the most rebuilds that the decider lets one host get at once, with libvirtd's default `max_client_requests`.

use serde_json::{Value as Json, json};

use crate::lab::{Lab, items};

/// As `ONE_TARGET_MAX` in the decider.
const GUESTS: usize = 20;

/// Lifts the default limit of eight guests on two cores.
fn make_room(lab: &Lab) {
    let providers = lab.api("GET placement /resource_providers", &Json::Null);
    for provider in items(&providers["resource_providers"]) {
        let id = provider["uuid"].as_str().unwrap();
        let path = format!("placement /resource_providers/{id}/inventories/VCPU");
        let mut inventory = lab.api(&format!("GET {path}"), &Json::Null);
        inventory["allocation_ratio"] = json!(GUESTS);
        lab.api(&format!("PUT {path}"), &inventory);
    }
}

#[test]
fn twenty_rebuilds_on_one_host_keep_novas_connection_to_libvirt() {
    let lab = Lab::up(&[]);
    make_room(&lab);
    let names: [String; GUESTS] = std::array::from_fn(|number| format!("guest-{number}"));
    let names = names.each_ref().map(String::as_str);
    let specs = names.map(|name| format!("{name}:node-1:port,boot-volume"));
    lab.boot(specs.each_ref().map(String::as_str));
    lab.set_service("node-3", "disabled");
    lab.configure_deciders(&format!("parallel_evacuations = {GUESTS}"));
    lab.wait_until_protected("node-1");

    lab.run(&["fault", "power-loss", "node-1"]);
    // On two cores, all of them together take longer than one wait may last.
    for name in names {
        lab.run(&["wait", name]);
    }
    lab.wait_for_state("evacuated");
    lab.verify(&names);

    let migrations = lab.api("GET compute /os-migrations", &Json::Null);
    let outcomes =
        items(&migrations["migrations"]).map(|it| json!([it["dest_compute"], it["status"]]));
    assert_eq!(
        Vec::from_iter(outcomes),
        vec![json!(["node-2", "done"]); GUESTS]
    );
    let log = lab.service_log("node-2", "nova-compute");
    assert!(!log.contains("Connection to libvirt lost"), "{log}");
}

//! Tests the dashboard with a fleet so large that it is read in several chunks. Instances are read on demand.

use std::process::Command;

use serde_json::{Value as Json, json};

use super::served::Served;
use crate::decider::decide::evidence::fleet::Fleet;
use crate::support::store::{Scratch, on_each_engine};
use crate::support::{program, run};

/// Enough hosts for more than one read chunk.
const HOSTS: usize = 70;

fn set_guest(fleet: &mut Fleet, host: &str, uuid: &str) {
    let metadata = json!({"name": format!("Guest-{uuid}-É"), "disks": ["rbd:vms"]});
    fleet.agent(host).set("instance.state", uuid, 1.0, metadata);
}

/// Starts a fleet in which the first and the last host run the same instance, and `n05` is probed under another name.
async fn start(scratch: Scratch) -> Fleet {
    let mut fleet = Fleet::new(scratch, "").await;
    for number in 0..HOSTS {
        let host = format!("n{number:02}");
        fleet.node(&host);
        // Assign the UUIDs so that they sort in a different order than the hosts.
        set_guest(&mut fleet, &host, &format!("u{:02}", number * 11 % HOSTS));
    }
    set_guest(&mut fleet, "n69", "u00");
    fleet
        .observer("probe")
        .probe("N05.cloud", true, &["10.1.0.7"]);
    fleet.run(4).await;
    fleet
}

fn status(fleet: &Fleet) -> Json {
    let config = tempfile::NamedTempFile::new().unwrap();
    let text = format!("[database]\nconnection = {}\n", fleet.scratch.url.expose());
    std::fs::write(&config, text).unwrap();
    let mut command = Command::new(program("compute-ha"));
    command.args(["status", "--format", "json", "--config-file"]);
    serde_json::from_str(&run(command.arg(config.path()))).unwrap()
}

fn values(list: &Json, key: &str) -> Vec<Json> {
    let list = list.as_array().unwrap().iter();
    list.map(|one| one[key].clone()).collect()
}

on_each_engine! {
    async fn the_api_and_the_pages_agree_with_status(scratch: Scratch) {
        let mut fleet = start(scratch).await;
        let served = Served::start(&fleet.scratch.url);
        assert_eq!(served.json("/v1/fleet"), status(&fleet));

        fleet.agent("n07").set("storage_connectivity", "n07", 0.0, json!({}));
        fleet.agents.remove("n08");
        fleet.run(6).await;
        served.shows("/", &["n07 has had no storage connectivity", "n08 has not reported"]);
        let expected = status(&fleet);
        assert_eq!(served.json("/v1/fleet"), expected);
        for host in expected["hosts"].as_array().unwrap() {
            let (name, mut host) = (host["host"].as_str().unwrap(), host.clone());
            if ["n00", "n05", "n07", "n08"].contains(&name) {
                host["details"] = expected["host_details"][name].clone();
                served.wait_for(&format!("/v1/hosts/{name}"), "", host);
            }
        }

        let mut paged = Vec::new();
        for _ in 0..HOSTS.div_ceil(9) {
            let after = paged.last().and_then(Json::as_str).unwrap_or_default();
            let page = served.json(&format!("/v1/instances?limit=9&after={after}"));
            paged.extend(values(&page, "uuid"));
        }
        assert_eq!(paged, values(&expected["instances"], "uuid"));
        for (path, hosts) in [
            ("/v1/instances?uuid=u00", &["n00", "n69"][..]),
            ("/v1/instances?affected=true", &["n07"]),
            ("/v1/instances?affected=false&limit=1&after=u06", &["n58"]),
            ("/v1/hosts?name=u11", &["n01"]),
            ("/v1/hosts?name=GUEST-u22-%C3%A9", &["n02"]),
            ("/v1/hosts?name=%C3%A9%0Aguest", &[]),
            ("/v1/hosts?problem=instance_twice", &["n00", "n69"]),
        ] {
            assert_eq!(values(&served.json(path), "host"), hosts, "{path}");
        }
    }
}

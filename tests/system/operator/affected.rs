//! Tests how `status`, `events`, the API and the dashboard show failed service and path probes, and the instances that
//! depend on the failed storage.

use std::fs;
use std::process::Command;

use serde_json::{Value as Json, json};

use super::dashboard::get;
use super::served::Served;
use crate::decider::decide::evidence::fleet::{Fleet, GATEWAY};
use crate::support::store::{Scratch, on_each_engine};
use crate::support::{program, run};

const NFS: &str = "nfs://10.1.0.250:2049";
const CEPH: &str = "ceph://[fd00::1]:3300";
const PATH: &str = "path:/mnt/<b>/probe";

/// The name and only disk of each guest of `n1`.
const GUESTS: [(&str, &str); 5] = [
    ("on-ceph", "rbd:vms"),
    ("on-local", "local:sda"),
    ("on-nfs", "nfs:10.1.0.250:/vms"),
    ("on-other-nfs", "nfs:10.1.0.25:/vms"),
    ("on-unknown", "unknown:fc"),
];

fn set_probe(fleet: &mut Fleet, host: &str, name: &str, status: f64) {
    let (agent, resource) = (fleet.agent(host), format!("{host}/{name}"));
    let loss = status.min(1.0);
    agent.set(
        "storage_gateway.status",
        &resource,
        status,
        json!({"gateway": name}),
    );
    agent.set(
        "storage_gateway.loss_ratio",
        &resource,
        loss,
        json!({"gateway": name}),
    );
}

fn set_verdict(fleet: &mut Fleet, value: f64, metadata: Json) {
    fleet
        .agent("n1")
        .set("storage_connectivity", "n1", value, metadata);
}

fn set_guest(fleet: &mut Fleet, (name, disk): (&str, &str), state: f64, reason: &str) {
    let metadata = json!({"host": "n1", "name": name, "disks": [disk], "reason": reason});
    fleet
        .agent("n1")
        .set("instance.state", &format!("uuid-{name}"), state, metadata);
}

async fn start(scratch: Scratch) -> Fleet {
    let mut fleet = Fleet::new(scratch, "").await;
    // Send `instance.round` before the instance states, so that an instance counts as gone once it is no longer
    // reported.
    fleet.node("n1").set("instance.round", "n1", 0.0, json!({}));
    for name in [NFS, CEPH, PATH] {
        set_probe(&mut fleet, "n1", name, 0.0);
    }
    for guest in GUESTS {
        set_guest(&mut fleet, guest, 1.0, "booted");
    }
    fleet.run(2).await;
    fleet
}

async fn hang_nfs(fleet: &mut Fleet) {
    set_probe(fleet, "n1", NFS, 1.0);
    set_verdict(fleet, 0.0, json!({"lost_storage": ["nfs:10.1.0.250:"]}));
    fleet.run(3).await;
}

fn compute_ha(fleet: &Fleet, arguments: &str) -> String {
    let config = tempfile::NamedTempFile::new().unwrap();
    let text = format!("[database]\nconnection = {}\n", fleet.scratch.url.expose());
    fs::write(&config, text).unwrap();
    let mut command = Command::new(program("compute-ha"));
    command.args(arguments.split(' ')).env("COLUMNS", "400");
    run(command.arg("--config-file").arg(config.path()))
}

fn json_of(fleet: &Fleet, command: &str) -> Json {
    serde_json::from_str(&compute_ha(fleet, &format!("{command} --format json"))).unwrap()
}

fn names(instances: &Json) -> Vec<&str> {
    let instances = instances.as_array().unwrap().iter();
    instances.map(|one| one["name"].as_str().unwrap()).collect()
}

#[track_caller]
fn assert_affected(fleet: &Fleet, expected: &[&str]) {
    let details = &json_of(fleet, "status")["host_details"]["n1"];
    assert_eq!(names(&details["affected_instances"]), expected);
}

/// Each problem as `KIND URGENT: WORDS`.
fn problems(fleet: &Fleet) -> Vec<String> {
    let line = |one: &Json| {
        let [kind, words] = ["kind", "words"].map(|key| one[key].as_str().unwrap());
        format!("{kind} {}: {words}", one["urgent"])
    };
    let status = json_of(fleet, "status");
    status["problems"]
        .as_array()
        .unwrap()
        .iter()
        .map(line)
        .collect()
}

on_each_engine! {
    async fn past_event_names_the_instances_present_at_the_time(scratch: Scratch) {
        let mut fleet = start(scratch).await;
        let left = ("left-before", GUESTS[2].1);
        set_guest(&mut fleet, left, 5.0, "migrated");
        fleet.run(1).await;
        let keep = |fleet: &mut Fleet, guests: &[(&str, &str)]| {
            fleet.agent("n1").unset("instance.state");
            guests.iter().for_each(|guest| set_guest(fleet, *guest, 1.0, "booted"));
        };
        keep(&mut fleet, &GUESTS);
        set_probe(&mut fleet, "n1", PATH, 1.0);
        fleet.run(1).await;
        set_probe(&mut fleet, "n1", PATH, 0.0);
        // This Ceph probe failure does not break the storage quorum, so the instance on Ceph is not affected.
        set_probe(&mut fleet, "n1", CEPH, 1.0);
        hang_nfs(&mut fleet).await;
        let loss = |fleet: &Fleet| {
            let events = json_of(fleet, "events");
            let mut events = events.as_array().unwrap().iter();
            events.find(|event| event["kind"] == "storage_lost").unwrap().clone()
        };
        assert_eq!(names(&loss(&fleet)["affected_instances"]), ["on-nfs"]);

        set_probe(&mut fleet, "n1", NFS, 0.0);
        set_verdict(&mut fleet, 1.0, json!({}));
        fleet.run(1).await;
        keep(&mut fleet, &[GUESTS[0], ("came-later", GUESTS[2].1)]);
        fleet.run(2).await;
        assert_affected(&fleet, &[]);
        let event = loss(&fleet);
        let affected = json!({"uuid": "uuid-on-nfs", "name": "on-nfs", "host": "n1", "disks": [GUESTS[2].1], "io_error": false});
        assert_eq!(event["affected_instances"], json!([affected]));
        let words = format!("n1 lost storage connectivity for 3.0 s; failed probes: {CEPH}, {NFS}; affected instances: on-nfs");
        assert_eq!(event["words"], words);
    }

    async fn status_names_the_instances_on_the_lost_storage(scratch: Scratch) {
        let mut fleet = start(scratch).await;
        assert_affected(&fleet, &[]);
        hang_nfs(&mut fleet).await;
        assert_affected(&fleet, &["on-nfs"]);
        let sentence = "n1 has had no storage connectivity for 2.0 s: nfs://10.1.0.250:2049 (no response); affected instances: on-nfs";
        assert_eq!(problems(&fleet), [format!("storage_lost true: {sentence}")]);
        let table = compute_ha(&fleet, "status");
        println!("{table}");
        assert!(table.starts_with(&format!("{sentence}\n")));
        assert!(table.contains("  ! affected on-nfs (uuid-on-nfs): nfs:10.1.0.250:/vms\n"));
        assert!(table.contains("  ? 1 instance with unknown disks may be affected\n"));
        assert!(!table.contains("100 %") && !table.contains("on-local"));

        set_guest(&mut fleet, GUESTS[1], 3.0, "ioerror");
        fleet.run(1).await;
        assert_affected(&fleet, &["on-local", "on-nfs"]);
        assert!(problems(&fleet)[0].ends_with("on-local, on-nfs (1 with I/O errors)"));

        // An I/O error alone, as from a full disk, is not a storage loss.
        set_probe(&mut fleet, "n1", NFS, 0.0);
        set_verdict(&mut fleet, 1.0, json!({}));
        fleet.run(1).await;
        assert_affected(&fleet, &[]);
        assert!(
            matches!(&problems(&fleet)[..], [only] if only.starts_with("instance_trouble false"))
        );

        set_guest(&mut fleet, GUESTS[1], 1.0, "unpaused");
        set_verdict(&mut fleet, 0.0, json!({}));
        fleet.run(1).await;
        assert_affected(&fleet, &["on-ceph", "on-nfs", "on-other-nfs"]);

        set_probe(&mut fleet, "n1", PATH, 1.0);
        set_verdict(&mut fleet, 0.0, json!({"lost_storage": ["*"]}));
        fleet.run(1).await;
        assert_affected(&fleet, &["on-ceph", "on-nfs", "on-other-nfs", "on-unknown"]);
        assert!(problems(&fleet)[0].contains("path:/mnt/<b>/probe (read timed out)"));
    }

    async fn failed_nfs_server_affects_its_instances_even_if_the_quorum_is_met(scratch: Scratch) {
        let mut fleet = start(scratch).await;
        set_probe(&mut fleet, "n1", NFS, 1.0);
        fleet.run(2).await;
        assert_affected(&fleet, &["on-nfs"]);
        let words = format!("storage probe {NFS} has been failing on n1 for 1.0 s: no response");
        assert_eq!(problems(&fleet), [format!("gateway_lost false: {words}")]);
        assert!(
            compute_ha(&fleet, "events").contains(&format!("storage probe {NFS} failed on n1"))
        );
    }

    async fn failed_probes_show_the_agents_error_instead_of_ping_texts(scratch: Scratch) {
        let mut fleet = start(scratch).await;
        let agent = fleet.agent("n1");
        agent.unset("storage_gateway.status");
        agent.set(
            "storage_gateway.status",
            &format!("n1/{NFS}"),
            2.0,
            json!({"error": "connection refused"}),
        );
        for (name, reason, error) in [
            (CEPH, 27.0, "no route to host"),
            (PATH, 28.0, "not mounted"),
        ] {
            agent.set(
                "pollster.failed",
                &format!("n1/storage_gateway/{name}"),
                reason,
                json!({"error": error}),
            );
        }
        fleet.run(2).await;
        let problems = problems(&fleet);
        let evidence = problems
            .iter()
            .map(|words| words.rsplit_once(": ").unwrap().1);
        let expected = [
            "connection refused",
            "has never responded to this node (no route to host)",
            "not mounted",
        ];
        assert_eq!(Vec::from_iter(evidence), expected);
    }

    async fn fleet_wide_ping_loss_is_not_urgent_while_a_service_responds(scratch: Scratch) {
        let mut fleet = start(scratch).await;
        for host in ["n1", "steady-1", "steady-2"] {
            set_probe(&mut fleet, host, NFS, 0.0);
            set_probe(&mut fleet, host, GATEWAY, 1.0);
        }
        fleet.run(2).await;
        let problems = problems(&fleet);
        let evidence = format!("silent; {NFS} still responds, so ICMP may be filtered");
        let is_vetoed =
            |it: &String| it.starts_with("gateway_lost false") && it.ends_with(&evidence);
        assert!(
            problems.len() == 3 && problems.iter().all(is_vetoed),
            "{problems:#?}"
        );
        // Without urgent problems, the exit code is 0.
        compute_ha(&fleet, "status --problems");
        Served::start(&fleet.scratch.url).shows("/", &["allow ICMP echo requests"]);
    }

    async fn the_api_and_the_dashboard_name_the_affected_instances(scratch: Scratch) {
        let mut fleet = start(scratch).await;
        hang_nfs(&mut fleet).await;
        let served = Served::start(&fleet.scratch.url);
        served.wait_for(
            "/v1/hosts/n1",
            "/details/affected_instances/0/name",
            "on-nfs",
        );
        assert_eq!(
            names(&served.json("/v1/instances?affected=true")),
            ["on-nfs"]
        );
        assert_eq!(names(&served.json("/v1/instances?affected=false")).len(), 4);
        served.wait_for("/v1/events", "/0/affected_instances/0/name", "on-nfs");
        let routes = [
            "200:/v1/fleet",
            "200:/v1/hosts/n1",
            "200:/v1/instances",
            "400:/v1/instances?affected=maybe",
            "200:/v1/events",
        ];
        served.validate(&routes);
        assert!(
            served.json("/v1/openapi.json")["components"]["schemas"]["DependentInstance"]
                .is_object()
        );

        served.shows(
            "/",
            &[
                "affected instances: on-nfs",
                "check the service on the storage server",
            ],
        );
        served.shows("/events", &["affected instances: on-nfs"]);
        let page = served.shows(
            "/hosts/n1",
            &[
                "Response time, nfs://10.1.0.250:2049",
                "path:/mnt/&lt;b&gt;/probe",
            ],
        );
        assert_eq!(page.matches("affected by the storage failure").count(), 1);
        assert!(!page.contains("Loss ratio, gateway nfs:") && !page.contains("100.0 %"));
        let chinese = get(
            &format!("{}/hosts/n1", served.url),
            &["-H", "Accept-Language: zh"],
        )
        .1;
        assert!(chinese.contains("受影响的实例：on-nfs") && chinese.contains("受存储故障影响"));
    }
}

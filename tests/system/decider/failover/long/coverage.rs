//! Checks the coverage report against a real failover.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde_json::{Value as Json, json};
use tempfile::NamedTempFile;

use super::with_options;
use crate::decider::failover::hardware::domains;
use crate::decider::failover::region::{Region, STEP_LIMIT};
use crate::support::wait_within;

#[test]
fn coverage_report_predicts_which_instances_a_failover_recovers() {
    let region = Region::start(with_options(""));
    let lab = &region.lab;
    let report = region.compute_ha(&["coverage"]);
    let summary = &report["summary"];
    assert_eq!(summary["instances"]["protected"], 2, "{report:#}");
    // Glance lists no images for the role `evacuator`.
    let expected = ["capacity_unknown", "marks_unread", "nobody_told"];
    assert_eq!(findings(&report), expected);
    let policy = include_str!("../../../../../packaging/policies/placement-policy.yaml");
    fs::write(lab.path("etc/policy.yaml"), policy).unwrap();

    // The disk file and all its parent directories must be on a local disk, so /dev/shm cannot be used.
    let disk = NamedTempFile::new().unwrap();
    let mut expected = plant_gaps(&region, disk.path());
    expected.extend(region.instances.clone().map(|id| (id, "")));
    let report = wait_within(STEP_LIMIT, "the planted gaps", || {
        let report = region.compute_ha(&["coverage"]);
        let instances = host(&report, "node-1")["instances"].as_array().unwrap();
        let is_right = |one: &Json| reasons(one) == expected[one["id"].as_str().unwrap()];
        if instances.len() == expected.len() && instances.iter().all(is_right) {
            Ok(report)
        } else {
            Err(format!("{report:#}"))
        }
    });
    assert_eq!(findings(&report), ["marks_unread", "nobody_told"]);
    let of_hosts = ["node-1", "node-2", "node-3"].map(|name| reasons(host(&report, name)));
    assert_eq!(
        of_hosts, ["ping_only bmc_only broker_unverified"; 3],
        "a disabled host is failed over too"
    );

    region.crash("node-1");
    region.wait_for_state("node-1", "recovering");
    let outcomes = wait_within(STEP_LIMIT, "the end of all evacuations", || {
        // The host is switched on for the instances that have stayed.
        let mut incident = region.compute_ha(&["incidents", "1"])["incident"].take();
        let instances = incident["instances"].take();
        let is_open = |one: &Json| {
            ["planned", "requested", "moving", "moved"].contains(&one["state"].as_str().unwrap())
        };
        if instances.as_object().unwrap().values().any(is_open) {
            Err(format!("{instances:#}"))
        } else {
            Ok(instances)
        }
    });
    for instance in host(&report, "node-1")["instances"].as_array().unwrap() {
        let id = instance["id"].as_str().unwrap();
        let state = match expected[id] {
            "" => "recovered",
            "opted_out" => "opted_out",
            "no_capacity_estimated" => "no_capacity",
            _ => "ineligible",
        };
        assert_eq!(outcomes[id]["state"], state, "{instance:#}");
        let has_moved = lab.server(id)["OS-EXT-SRV-ATTR:host"] != "node-1";
        assert_eq!(has_moved, instance["protection"] == "protected");
    }
    region.assert_evacuated("node-1", &region.instances);
}

/// Returns the reasons of the findings about the whole cloud, sorted.
fn findings(report: &Json) -> Vec<&str> {
    let findings = report["summary"]["findings"].as_array().unwrap();
    let mut reasons = Vec::from_iter(findings.iter().map(|it| it["reason"].as_str().unwrap()));
    reasons.sort_unstable();
    reasons
}

/// Makes four instances on `node-1` unprotected, each for a different reason, and disables `node-3`. Returns the
/// expected reason for each instance.
fn plant_gaps(region: &Region, disk: &Path) -> BTreeMap<String, &'static str> {
    let lab = &region.lab;
    let flavor = json!({"id": "huge", "name": "huge", "ram": 500_000, "vcpus": 1, "disk": 1});
    lab.nova("POST /flavors", &json!({"flavor": flavor}));
    let [oversized, _] = lab.create_servers("huge", ["node-1", "node-2"]);
    let [opted_out, paused, local] = lab.create_servers("small", ["node-1"; 3]);

    let metadata = json!({"metadata": {"HA_Enabled": "False"}});
    lab.nova(&format!("POST /servers/{opted_out}/metadata"), &metadata);
    lab.nova(
        &format!("POST /servers/{paused}/action"),
        &json!({"pause": null}),
    );
    lab.wait_for_server(&paused, "to pause", |server| server["status"] == "PAUSED");
    let service = format!(
        "PUT /os-services/{}",
        lab.service("node-3")["id"].as_str().unwrap()
    );
    lab.nova(&service, &json!({"status": "disabled"}));

    for id in [&oversized, &opted_out, &local] {
        region.wait_until_reported(id);
    }
    add_disk(region, &local, disk);
    BTreeMap::from([
        (oversized, "no_capacity_estimated"),
        (opted_out, "opted_out"),
        (paused, "instance_state"),
        (local, "local_disk"),
    ])
}

/// Adds a disk to a libvirt domain. The disk disappears again when the guest list of `node-1` changes.
fn add_disk(region: &Region, id: &str, file: &Path) {
    let file = file.display();
    let disk = format!(
        "<disk type='file' device='disk'><source file='{file}'/><target dev='vdb' bus='virtio'/></disk>"
    );
    let xml = domains(&region.lab.guests("node-1"));
    let (before, after) = xml.split_at(xml.find(id).unwrap());
    let after = after.replacen("</devices>", &format!("{disk}</devices>"), 1);
    let cloud = &mut region.hardware.machines().cloud;
    cloud.set_domains("node-1", &format!("{before}{after}"));
}

fn host<'a>(report: &'a Json, name: &str) -> &'a Json {
    let mut hosts = report["hosts"].as_array().unwrap().iter();
    hosts.find(|host| host["host"] == name).unwrap()
}

fn reasons(row: &Json) -> String {
    let findings = row["findings"].as_array().unwrap().iter();
    Vec::from_iter(findings.map(|finding| finding["reason"].as_str().unwrap())).join(" ")
}

//! Tests that a missing API permission is reported before a host fails, and causes no damage.

use std::fs;

use serde_json::Value as Json;

use crate::lab::{Lab, items, wait_for};

/// Policy rules that restrict the role instead of granting a permission.
const RESTRICTIONS: [&str; 2] = ["admin_api", "admin_or_owner"];

/// If this rule is missing, Nova applies the one for `migrate_live`.
const INHERITED: &str = "migrate_live:host\":";

/// Parts of the names of the rules that only a drain or an interrupted migration needs.
const FOR_DRAINS: [&str; 3] = [
    "os-migrate-server",
    "confirm_resize",
    "os-volumes-attachments",
];

/// Splits a policy file into rules, each with its continuation lines.
fn rules(text: &str) -> Vec<String> {
    let lines = Vec::from_iter(text.lines().filter(|line| line.starts_with(['"', ' '])));
    let rules = lines.chunk_by(|_, next| next.starts_with(' '));
    rules.map(|lines| lines.join("\n") + "\n").collect()
}

/// Whether a finding appears with all rights too: a local disk cannot be fenced through Ceph, and Glance lists no
/// images for the role whatever its policy.
fn is_unrelated(finding: &Json) -> bool {
    finding["code"] == "failure_uncovered"
        || finding.to_string().contains("cannot be read from images")
}

/// Returns the problems with the decider's rights that `coverage` and `doctor` each show.
fn problems(lab: &Lab) -> [Vec<Json>; 2] {
    let report = lab.query("coverage");
    let summary = &report["summary"];
    let findings = items(&summary["findings"]).filter(|it| !is_unrelated(it));
    let warning = Some(&report["warning"]).filter(|it| !it.is_null());
    let gap = (summary["instances"]["protected"] != 1).then_some(&report["hosts"]);
    let subjects = [
        "rights",
        "coverage",
        "capacity_unknown",
        "flavors_hidden",
        "marks_unread",
    ];
    let is_problem = |it: &&Json| {
        subjects.iter().any(|one| it["subject"] == *one)
            && it["verdict"] != "pass"
            && !is_unrelated(it)
    };
    let diagnosis = lab.query("doctor");
    [
        findings.chain(warning).chain(gap).cloned().collect(),
        Vec::from_iter(items(&diagnosis["findings"]).filter(is_problem).cloned()),
    ]
}

#[track_caller]
fn assert_no_problems(lab: &Lab, service: &str) {
    let found = problems(lab).concat();
    assert!(found.is_empty(), "{service} with all rules: {found:#?}");
}

/// Whether the plan of a drain quotes a refusal by Nova's policy.
fn drain_names_a_rule(lab: &Lab) -> bool {
    let plan = lab.query("drain node-1 --dry-run");
    assert_eq!(plan["host"], "node-1");
    plan.to_string().contains("Policy doesn't allow")
}

/// Removes each rule for the evacuator role from a service's policy, one at a time, and asserts that the missing rule
/// is reported.
pub(super) fn assert_each_missing_rule_is_reported(lab: &Lab, service: &str) {
    let path = lab.etc("ctl-1", &format!("{service}/policy.yaml"));
    let text = fs::read_to_string(&path).unwrap();
    let rules = rules(&text);
    let install = |policy: String| {
        fs::write(&path, policy).unwrap();
        // Glance merges a changed file into its loaded rules, so a removed rule stays until a restart.
        if service == "glance" {
            lab.run(&["service", "restart", "ctl-1", "glance"]);
            wait_for("Glance", || {
                let status = lab.attempt(&["api", "GET", "image", "/v2/images"]).status;
                status.success().then_some(()).ok_or(status.to_string())
            });
        }
    };
    assert_no_problems(lab, service);
    let is_grant = |rule: &&String| !RESTRICTIONS.contains(&rule.split('"').nth(1).unwrap());
    for rule in rules
        .iter()
        .filter(is_grant)
        .filter(|it| it.contains("evacuat") && !it.contains(INHERITED))
    {
        let others = rules.iter().filter(|other| *other != rule);
        install(String::from_iter(others.cloned()));
        if FOR_DRAINS.iter().any(|name| rule.contains(name)) {
            assert!(drain_names_a_rule(lab), "{service} without {rule}");
        } else {
            let found = problems(lab);
            let is_reported = found.iter().all(|it| !it.is_empty());
            assert!(is_reported, "{service} without {rule}: {found:#?}");
        }
    }
    install(text);
    assert_no_problems(lab, service);
}

/// Waits until the instance's latest action has this name. Returns the names of all its actions.
#[track_caller]
fn wait_for_action(lab: &Lab, id: &str, name: &str) -> Vec<String> {
    let request = format!("GET compute /servers/{id}/os-instance-actions");
    wait_for(name, || {
        let history = lab.api(&request, &Json::Null);
        let names: Vec<String> = items(&history["instanceActions"])
            .map(|action| action["action"].as_str().unwrap().to_owned())
            .collect();
        if names.first().is_some_and(|latest| latest == name) {
            Ok(names)
        } else {
            Err(history.to_string())
        }
    })
}

#[test]
fn missing_permissions_are_reported_and_cause_no_damage() {
    let lab = Lab::up(&["--credential", "evacuator"]);
    let [id] = lab.boot(["web:node-1:port,boot-volume"]);
    lab.wait_until_protected("node-1");
    lab.run_command("drill node-1 --instance web --dry-run");
    assert!(!drain_names_a_rule(&lab));
    for service in ["nova", "placement", "neutron", "cinder"] {
        assert_each_missing_rule_is_reported(&lab, service);
    }

    let reboot = "\"os_compute_api:servers:reboot\": \"role:admin or role:evacuator\"\n";
    lab.append("ctl-1", "nova/policy.yaml", reboot);
    let cinder = lab.etc("ctl-1", "cinder/policy.yaml");
    let policy = fs::read_to_string(&cinder).unwrap();
    fs::write(&cinder, "{}").unwrap();
    let drill = lab
        .query("drill node-1 --instance web --dry-run")
        .to_string();
    assert!(drill.contains("may not attach volumes"), "{drill}");
    // A reboot would now delete the volume's mapping. A start is harmless, once Nova has marked the guest as stopped.
    lab.run(&["fault", "qemu-crash", "node-1"]);
    let actions = wait_for_action(&lab, &id, "start");
    assert!(!actions.contains(&"reboot".to_owned()), "{actions:?}");
    let logs = ["ctl-1", "ctl-2"].map(|it| lab.run(&["on", it, "cat", "/var/log/decider.log"]));
    assert!(
        logs.concat()
            .contains("not restarted yet: the decider may not attach"),
        "{logs:?}"
    );
    lab.verify(&["web"]);

    lab.run(&["fault", "storage-cut", "node-1"]);
    let incident = lab.wait_for_state("approval");
    assert!(
        incident["needs"].to_string().contains("lacks rights"),
        "{incident}"
    );
    assert_eq!(incident["fenced_at"], Json::Null);
    fs::write(&cinder, policy).unwrap();
    lab.recover();
    lab.verify(&["web"]);

    let node = lab.server(&id)["OS-EXT-SRV-ATTR:host"].take();
    lab.run(&["fault", "qemu-crash", node.as_str().unwrap()]);
    wait_for_action(&lab, &id, "reboot");
    lab.verify(&["web"]);
    assert_eq!(
        items(&lab.server(&id)["os-extended-volumes:volumes_attached"]).count(),
        1
    );
}

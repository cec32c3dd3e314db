//! Tests opting instances in to failover through tags and metadata, and an outage of an API that evacuations depend on.

use serde_json::json;

use crate::lab::{Lab, wait_for};

#[test]
fn image_tags_and_aggregate_metadata_opt_instances_in() {
    let lab = Lab::up(&[]);
    let [first, second] = lab.boot(["web:node-1:port", "db:node-2:port,boot-volume"]);
    lab.configure_deciders("opt_in = true");
    lab.wait_for_coverage(&first, "unprotected", &["opted_out"]);
    let image = lab.server(&first)["image"]["id"].take();
    let tag = format!(
        "PUT image /v2/images/{}/tags/evacuable",
        image.as_str().unwrap()
    );
    lab.api(&tag, &json!(null));
    lab.wait_for_coverage(&first, "protected", &[]);
    lab.wait_for_coverage(&second, "unprotected", &["opted_out"]);
    let created = lab.api(
        "POST compute /os-aggregates",
        &json!({"aggregate": {"name": "ha"}}),
    );
    let action = format!(
        "POST compute /os-aggregates/{}/action",
        created["aggregate"]["id"]
    );
    lab.api(&action, &json!({"add_host": {"host": "node-2"}}));
    lab.api(
        &action,
        &json!({"set_metadata": {"metadata": {"evacuable": "true"}}}),
    );
    lab.wait_for_coverage(&second, "protected", &[]);
}

#[test]
fn neutron_outage_makes_doctor_fail_and_is_journalled() {
    let lab = Lab::up(&[]);
    lab.boot(["web:node-1:port"]);
    lab.wait_until_protected("node-1");
    let doctor = || lab.attempt(&["on", "ctl-1", "compute-ha", "doctor"]);
    let before = doctor();
    assert!(
        before.status.success(),
        "{}",
        String::from_utf8_lossy(&before.stdout)
    );
    lab.run(&["service", "stop", "ctl-1", "neutron-api"]);
    let during = doctor();
    assert!(
        !during.status.success(),
        "{}",
        String::from_utf8_lossy(&during.stdout)
    );
    let has_logged = |kind: &str| {
        let search = |machine| ["on", machine, "grep", kind, "/var/log/decider.log"];
        let mut results = ["ctl-1", "ctl-2"]
            .into_iter()
            .map(|it| lab.attempt(&search(it)));
        results
            .any(|it| it.status.success())
            .then_some(())
            .ok_or(kind.to_owned())
    };
    wait_for("the journal entry", || has_logged("kind=\"blocked\""));
    lab.run(&["service", "start", "ctl-1", "neutron-api"]);
    wait_for("doctor to pass", || {
        let output = doctor();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        output.status.success().then_some(()).ok_or(text)
    });
    wait_for("the journal entry", || has_logged("kind=\"unblocked\""));
}

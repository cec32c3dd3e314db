//! Follows docs/guide/get-protected.md on a cloud without any of the product. Needs `make release`.

use std::fs;
use std::process::Output;

use serde_json::{Value as Json, json};

use crate::lab::{Lab, items, wait_for};

const PLAYBOOK: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/target/dist/ansible/deploy.yml"
);
const HOSTS: [&str; 5] = ["ctl-1", "ctl-2", "node-1", "node-2", "node-3"];

/// The only file that the operator writes. It names no host.
const BMCS: &str = "address,username,password,cipher\n\
    203.0.113.23,fencer,fencer,3\n203.0.113.21,fencer,fencer,3\n203.0.113.22,fencer,fencer,3\n";

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// Runs the playbook with these variables, and checks that it prints no secret even when it is verbose.
#[track_caller]
fn deploy(lab: &Lab, variables: &str) -> Result<String, String> {
    let line =
        format!("kolla-ansible deploy -vv --diff -i multinode --playbook {PLAYBOOK} {variables}");
    let output = lab.attempt(&Vec::from_iter(line.split_whitespace()));
    assert_no_secret(lab, &text(&output));
    match output.status.success() {
        true => Ok(text(&output)),
        false => Err(text(&output)),
    }
}

#[track_caller]
fn assert_no_secret(lab: &Lab, text: &str) {
    let generated = fs::read_dir(lab.kolla("config/ceilometer-ha")).unwrap();
    let generated = generated.map(|it| fs::read_to_string(it.unwrap().path()).unwrap());
    let on_host = "cd /etc/ceilometer && cut -d' ' -f3 host_key collector/host_keys | grep -E '^[0-9a-f]{64}$'; \
                   sed -n 's/.*_secret: \"\\(.*\\)\"/\\1/p' decider/clouds.yaml";
    let on_host = String::from_utf8(lab.attempt(&["ssh", "ctl-1", on_host]).stdout).unwrap();
    let given = ["s3cret", "fencer,fencer", "password: admin"].map(str::to_owned);
    for secret in generated
        .chain(given)
        .chain(on_host.lines().map(str::to_owned))
    {
        assert!(!text.contains(secret.trim()), "{secret} is in:\n{text}");
    }
}

fn query(lab: &Lab, line: &str) -> Json {
    let output = lab.attempt(&["ssh", "ctl-1", &format!("compute-ha {line} --format json")]);
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

#[track_caller]
fn wait_for_open_steps(lab: &Lab, count: usize) {
    wait_for("doctor's list to shrink", || {
        let report = query(lab, "doctor");
        let steps = report["before_auto"].as_array();
        steps
            .is_some_and(|it| it.len() == count)
            .then_some(())
            .ok_or(format!("{report:#}"))
    });
}

#[test]
fn playbook_and_drill_protect_a_cloud_from_one_list_of_bmcs() {
    let lab = Lab::up(&["--kolla"]);
    let [web] = lab.boot(["web:node-1:port,boot-volume"]);
    fs::write(lab.kolla("config/ceilometer-ha/bmcs.csv"), BMCS).unwrap();
    // This only shortens the drill.
    let options = json!({"ceilometer_ha_options": {"decider": {"recovery_probation": 5}}});
    fs::create_dir(lab.kolla("globals.d")).unwrap();
    fs::write(lab.kolla("globals.d/ha.json"), options.to_string()).unwrap();

    for (variables, cause) in [
        (
            "-e ceilometer_ha_mode=auto -e enable_masakari=yes",
            "Masakari is enabled",
        ),
        ("-e migration_interface=eth7", "have no address: eth7"),
    ] {
        let printed = deploy(&lab, variables).unwrap_err();
        assert!(
            printed.contains(cause) && printed.matches("changed=0 ").count() == HOSTS.len(),
            "{printed}"
        );
    }

    let approve = "-e ceilometer_ha_mode=approve";
    deploy(&lab, approve).unwrap_or_else(|printed| panic!("{printed}"));
    println!(
        "{}",
        lab.run(&[
            "ssh",
            "ctl-1",
            "compute-ha drill node-1 --instance web --yes"
        ])
    );
    lab.verify(&["web"]);

    let printed = deploy(&lab, approve).unwrap_or_else(|printed| panic!("{printed}"));
    assert_eq!(
        printed.matches("changed=0 ").count(),
        HOSTS.len(),
        "{printed}"
    );
    for host in HOSTS {
        assert_no_secret(
            &lab,
            &lab.run(&[
                "ssh",
                host,
                "journalctl --no-pager; ps axww; grep -rs '' /run/ceilometer-ha-*; true",
            ]),
        );
    }
    assert!(lab.kolla("config/prometheus/ceilometer-ha.rules").exists());
    assert_node_cannot_report_for_another(&lab);
    assert_only_the_decider_writes_the_journal(&lab);

    // With ProxySQL, which is kolla-ansible's default, the daemons need no proxy.
    lab.run(&["service", "stop", "rack", "haproxy"]);
    deploy(
        &lab,
        &format!("{approve} -e enable_proxysql=yes -e ceilometer_ha_clusters_from=zone"),
    )
    .unwrap_or_else(|it| panic!("{it}"));
    wait_for("the cluster", || {
        let report = query(&lab, "coverage");
        let found =
            Vec::from_iter(items(&report["hosts"]).map(|it| json!([it["cluster"], it["mode"]])));
        (found == vec![json!(["nova", "approve"]); 3])
            .then_some(())
            .ok_or(format!("{report:#}"))
    });
    wait_for_open_steps(&lab, 1);
    assert_storage_cut_is_recovered(&lab, &web);
}

/// The other nodes are empty, so only the probes from their ceph.conf make them witnesses.
fn assert_storage_cut_is_recovered(lab: &Lab, instance: &str) {
    let server = lab.server(instance);
    lab.run(&[
        "fault",
        "storage-cut",
        server["OS-EXT-SRV-ATTR:host"].as_str().unwrap(),
    ]);
    let wait_for_state = |state: &str| {
        wait_for(state, || {
            let incident = query(lab, "incidents 2")["incident"].take();
            let matches = incident["state"] == state && incident["verdict"] == "failed_storage";
            matches.then_some(()).ok_or(incident.to_string())
        });
    };
    wait_for_state("needs_operator");
    lab.run(&["ssh", "ctl-2", "compute-ha approve 2"]);
    wait_for_state("evacuated");
    lab.verify(&["web"]);
}

/// node-2 reports as node-3 with its own key, and as an invented host with the shared secret alone.
fn assert_node_cannot_report_for_another(lab: &Lab) {
    for (name, key, reason) in [
        ("node-3", "/tmp/key", "bad_proof"),
        ("node-9", "", "shared_proof"),
    ] {
        let forge = format!(
            "umask 077; sed 's/^node-2 /{name} /' /etc/ceilometer/host_key >/tmp/key; \
             OS_DEFAULT__HOST={name} OS_DEFAULT__STATE_PATH=$(mktemp -d) OS_COMPUTE__CLUSTER=forged \
             OS_PUBLISHER__HOST_KEY_FILE={key} ceilometer-polling-ha --once --publish"
        );
        lab.run(&["ssh", "node-2", &forge]);
        wait_for("the rejection", || {
            let log = lab.run(&[
                "ssh",
                "ctl-1",
                "journalctl --no-pager --unit ceilometer-collector-ha",
            ]);
            let is_rejected = log.contains(&format!("reason=\"{reason}\" from=\"192.0.2.22:"));
            is_rejected.then_some(()).ok_or(log.clone())
        });
    }
    let status = query(lab, "status").to_string();
    assert!(
        status.contains("node-3") && !status.contains("forged"),
        "{status}"
    );
}

fn assert_only_the_decider_writes_the_journal(lab: &Lab) {
    // `runuser` has the dashboard's rights.
    for prefix in [
        "runuser -u ceilometer-ha --",
        "OS_DATABASE__CONNECTION=$(cat /etc/ceilometer/collector/database_connection)",
    ] {
        let refusal =
            text(&lab.attempt(&["ssh", "ctl-1", &format!("{prefix} compute-ha approve 1")]));
        assert!(refusal.contains("command denied"), "{refusal}");
    }
    for account in ["reader", "collector"] {
        let password =
            fs::read_to_string(lab.kolla(&format!("config/ceilometer-ha/database_{account}")))
                .unwrap();
        let login = format!(
            "MYSQL_PWD={} mariadb --user=ceilometer_ha_{account} ceilometer_ha",
            password.trim()
        );
        let statement = "UPDATE ha_incident SET state = 'fenced'";
        let refusal = text(&lab.attempt(&[
            "on",
            "ctl-1",
            "sh",
            "-c",
            &format!("{login} -e \"{statement}\""),
        ]));
        assert!(refusal.contains("UPDATE command denied"), "{refusal}");
    }
    let peek = "nsenter --mount --target $(systemctl show --value -p MainPID compute-ha) ls /etc/ceilometer/collector";
    assert_eq!(
        lab.run(&["ssh", "ctl-1", peek]),
        "",
        "the dashboard sees the collector's secrets"
    );
}

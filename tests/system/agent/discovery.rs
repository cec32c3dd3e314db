//! `[compute] storage_discovery` on nodes as kolla-ansible sets them up. The monitors only send Ceph's banner.

use std::fs;
use std::process::Command;

use nix::sys::signal::Signal;
use serde_json::json;

use crate::support::diagnostics::DiagnosticReport;
use crate::support::one_node::{AgentConfig, OneNode, gateway_status, verdict};
use crate::support::process::Process;
use crate::support::{program, query, run, run_unchecked, volumes, wait_for, wait_for_value};

const UNIT: &str = include_str!("../../../packaging/systemd/ceilometer-polling-ha.service");
const FIRST: &str = "ceph://10.77.1.11:3300";
const SECOND: &str = "ceph://10.77.1.12:3300";

fn write(lab: &OneNode, name: &str, text: &str) {
    let path = lab.path(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

/// Configures a node. Unless `disk` is empty, it has a guest with that disk.
fn configure(lab: &OneNode, disk: &str, lines: &str) {
    let guest = format!(
        "<domain type='test'><name>guest</name><uuid>00000000-0000-4000-8000-000000000001</uuid>\
         <memory>8192</memory><os><type>hvm</type></os>\
         <devices><disk {disk}<target dev='vda'/></disk></devices></domain>"
    );
    let guest = if disk.is_empty() { "" } else { &guest };
    write(lab, "node.xml", &format!("<node>{guest}</node>"));
    let xml = lab.path("node.xml");
    let lines = format!("libvirt_uri = test://{}\n{lines}", xml.display());
    lab.agent_config(&AgentConfig {
        meters: "[storage_connectivity, storage_gateway.*, compute.heartbeat, instance.*]",
        ..AgentConfig::new(&[]).compute(&lines)
    });
}

fn agent(lab: &OneNode) -> Command {
    let mut command = lab.command("node", &program("ceilometer-polling-ha"));
    command.env("RUNTIME_DIRECTORY", lab.folder.path());
    command.arg("--config-file").arg(lab.path("agent.conf"));
    command
}

fn check(lab: &OneNode) -> DiagnosticReport {
    DiagnosticReport::by(agent(lab).arg("--check"))
}

fn monitor(lab: &OneNode, namespace: &str, port: &str) -> Process {
    let mut command = lab.command(namespace, "busybox".as_ref());
    command.args(["nc", "-ll", "-p", port, "-e", "printf", r"ceph v2\n\0\0"]);
    let process = Process::start(&mut command, &lab.path(&format!("{namespace}.log")));
    wait_for("the monitor to listen", || {
        lab.inside(namespace, "ss -ltn")
            .contains(port)
            .then_some(())
    });
    process
}

/// Runs the unit's commands that make the excerpts, with the lab's directory as the root and the runtime directory.
fn make_excerpts(lab: &OneNode) {
    let flag = "--write-nova-excerpt";
    assert!(UNIT.contains(&format!("/usr/bin/ceilometer-polling-ha {flag}\n")));
    run(agent(lab).arg(flag));
    let root = lab.folder.path().to_str().unwrap();
    let lines = UNIT.lines();
    for script in lines.filter_map(|line| line.strip_prefix("ExecStartPre=-+/bin/sh -c ")) {
        let script = script
            .trim_matches('\'')
            .replace("$$", "$")
            .replace(r"\\", r"\");
        let script = script.replace("/etc/", &format!("{root}/etc/"));
        run(Command::new("sh").args(["-c", &script.replace("%t/ceilometer-polling-ha", root)]));
    }
}

#[test]
fn unit_copies_whether_nova_resumes_guests() {
    let lab = OneNode::new();
    let option = "resume_guests_state_on_host_boot = true";
    let nova_conf = format!("[DEFAULT]\n{option}\ntransport_url = rabbit://nova:s3cret@broker\n");
    write(&lab, "own/01-nova.conf", &nova_conf);
    configure(&lab, "", "nova_config_files = own");
    make_excerpts(&lab);
    let excerpt = fs::read_to_string(lab.path("nova.conf")).unwrap();
    assert!(!excerpt.contains("s3cret"), "{excerpt}");

    fs::remove_dir_all(lab.path("own")).unwrap();
    let findings = run_unchecked(agent(&lab).arg("--check")).stdout;
    let findings = String::from_utf8(findings).unwrap();
    assert!(findings.contains("Nova starts guests"), "{findings}");
}

#[test]
fn unit_copies_the_monitors_of_the_cluster_that_nova_names_and_no_secret() {
    let lab = OneNode::new();
    configure(
        &lab,
        "",
        "nova_config_files = etc/kolla/nova-compute/nova.conf",
    );
    let path = lab.path("etc/ceph/az1.conf");
    let nova_conf = format!(
        "[libvirt]\r\nimages_type = rbd\r\nimages_rbd_ceph_conf = \"{}\"\r\nrbd_user = nova\r\n",
        path.display()
    );
    write(&lab, "etc/kolla/nova-compute/nova.conf", &nova_conf);
    // The host has a file of another cluster at the same path.
    let other = "[global]\nfsid = 5f0c1a2e-0000-4000-8000-00000000ce02\nmon_host = 10.77.1.99\n";
    write(&lab, "etc/ceph/az1.conf", other);
    for text in [
        "[mon]\n  [mon.a]\n\tmon_addr = 10.77.1.11\n  [mon.b]\n\tpublic addr = 10.77.1.12",
        "\u{feff}[client.nova]\r\n; old \\\r\nmon  host = 10.77.1.11, \\\r\n 10.77.1.12\r\n[global]\r\nmon_host = 10.77.1.98",
    ] {
        let text = format!("{text}\n[client]\nkey = s3cret\nrgw password = \\\n[s3cret]\n");
        write(&lab, "etc/kolla/nova-compute/az1.conf", &text);
        make_excerpts(&lab);
        let plan = run(agent(&lab).arg("--check-config"));
        let gateways = plan.lines().find_map(|line| line.strip_prefix("gateways "));
        assert_eq!(gateways, Some(&*format!("{FIRST}, {SECOND}")), "{text}");
        assert!(
            !fs::read_to_string(lab.path("ceph.conf"))
                .unwrap()
                .contains("s3cret")
        );
    }
}

#[test]
fn monitor_responds_on_either_port_whether_the_other_is_closed_or_filtered() {
    let lab = OneNode::new();
    configure(&lab, "", "");
    write(
        &lab,
        "ceph.conf",
        "[global]\nmon_host = 10.77.1.11, 10.77.1.12:6789\n",
    );
    let _monitors = [monitor(&lab, "gw1", "6789"), monitor(&lab, "gw2", "3300")];
    lab.inside("gw2", "iptables -A INPUT -p tcp --dport 6789 -j DROP");
    let report = check(&lab);
    for name in [FIRST, "ceph://10.77.1.12:6789"] {
        report.expect(("gateway", name), "pass", "responded", "");
    }
}

#[test]
fn empty_node_without_storage_only_warns_and_probes_cinders_clusters() {
    let lab = OneNode::new();
    configure(&lab, "", "");
    write(
        &lab,
        "ceph/srv.conf",
        "[global]\nmon_dns_srv_name = ceph-mon\n",
    );
    write(
        &lab,
        "ceph/other-zone.conf",
        "[global]\nmon_host = 10.77.1.12\n",
    );
    let _collector = lab.collector();
    let _agent = Process::start(&mut agent(&lab), &lab.path("agent.log"));
    wait_for("three polls without storage", || {
        (volumes(&lab.database(), "pollster.failed").len() >= 3).then_some(())
    });
    let report = check(&lab);
    assert_eq!(report.code, Some(0), "{:#}", report.json);
    report.expect(("gateway", SECOND), "warn", "connection refused", "");
    for place in ["/etc/ceph/ceph.conf", "srv.conf: no valid mon_host"] {
        report.expect(("storage", ""), "warn", place, "storage_server_address");
    }

    let _monitor = monitor(&lab, "gw1", "3300");
    write(&lab, "ceph/ceph.conf", "[global]\nmon_host = 10.77.1.11\n");
    lab.wait_for_node("the node to be a witness", |node| {
        verdict(node) == "reachable" && gateway_status(node, FIRST) == "answered"
    });
    assert!(!lab.verdicts().contains(&0.0), "{:?}", lab.verdicts());
}

#[test]
fn only_the_cluster_of_a_guests_volume_can_be_a_storage_loss() {
    let lab = OneNode::new();
    let volume = "type='network'><source protocol='rbd' name='volumes/a'><host name='10.77.1.11' port='6789'/></source>";
    configure(
        &lab,
        volume,
        "storage_quorum = all\nstorage_probe_interval = 1",
    );
    write(&lab, "ceph/az1.conf", "[global]\nmon_host = 10.77.1.11\n");
    write(&lab, "ceph/az2.conf", "[global]\nmon_host = 10.77.1.12\n");
    let [used, unused] = [monitor(&lab, "gw1", "6789"), monitor(&lab, "gw2", "3300")];
    let _collector = lab.collector();
    let _agent = Process::start(&mut agent(&lab), &lab.path("agent.log"));
    let wait_for_status = |name, status: &str| {
        lab.wait_for_node(status, |node| gateway_status(node, name) == status);
    };
    wait_for_status(FIRST, "answered");
    wait_for_status(SECOND, "answered");
    unused.kill();
    wait_for_status(SECOND, "unreachable");
    assert!(!lab.verdicts().contains(&0.0), "{:?}", lab.verdicts());
    used.kill();
    lab.wait_for_node("the loss", |node| verdict(node) == "lost");
}

#[test]
fn container_mounts_lead_to_the_nfs_server_of_a_guest_and_of_novas_directory() {
    let lab = OneNode::new();
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap();
    write(
        &lab,
        "mountinfo",
        &format!("{table}900 1 0:90 / /srv/nova rw - nfs4 10.77.1.11:/nova rw\n"),
    );
    write(&lab, "nova.conf", "[DEFAULT]\nstate_path = /var/lib/nova\n");
    let file = "type='file'><source file='/var/lib/nova/instances/a/disk'/>";
    configure(&lab, file, "");
    // The command has a mount namespace of its own.
    let mut command = lab.command("node", "sh".as_ref());
    let script =
        r#"mount --bind mountinfo /proc/$$/mountinfo && exec "$0" --config-file agent.conf"#;
    command
        .args(["-c", script])
        .arg(program("ceilometer-polling-ha"));
    command
        .current_dir(lab.folder.path())
        .env("RUNTIME_DIRECTORY", ".");
    let _collector = lab.collector();
    let agent = Process::start(&mut command, &lab.path("agent.log"));
    let wait_for_storage = |meter: &str, storage: &str| {
        let sql = format!(
            "SELECT metadata ->> '$.nova_storage[0]' AS storage FROM ha_present WHERE meter = '{meter}'"
        );
        let expected = vec![json!({"storage": storage})];
        wait_for_value(meter, &expected, || query(&lab.database(), &sql));
    };
    wait_for_storage("instance.state", "unknown:file");

    configure(&lab, file, "container_mounts = /srv/nova:/var/lib/nova/");
    agent.signal(Signal::SIGHUP);
    wait_for_storage("instance.state", "nfs:10.77.1.11:/nova/instances/a");
    wait_for_storage("instance.round", "nfs:10.77.1.11:/nova/instances");
    agent.wait_for_log("nfs://10.77.1.11:2049");
}

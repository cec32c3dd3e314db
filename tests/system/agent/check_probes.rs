//! `--check` and `--once` with service and path probes, and the probes that `--check` suggests.

use std::fs;

use crate::support::diagnostics::DiagnosticReport;
use crate::support::one_node::{AgentConfig, OneNode};
use crate::support::storage_servers::Iscsi;
use crate::support::{program, run_unchecked};

fn check(lab: &OneNode, config: &AgentConfig) -> DiagnosticReport {
    let mut command = lab.command("node", &program("ceilometer-polling-ha"));
    command.arg("--check").arg("--config-file");
    DiagnosticReport::by(command.arg(lab.agent_config(config)))
}

#[test]
fn check_and_once_report_each_storage_service_and_path() {
    let lab = OneNode::new();
    let _target = Iscsi::start(&lab.network("gw1"));
    let local = program("ceilometer-polling-ha").display().to_string();
    fs::write(lab.path("empty"), "").unwrap();
    let [empty, folder] =
        [&lab.path("empty"), lab.folder.path()].map(|it| it.display().to_string());
    let config = AgentConfig::new(&["iscsi://10.77.1.11", "nfs://10.77.1.11"]).compute(&format!(
        "storage_paths = {local}, {empty}, {folder}, /missing"
    ));
    let findings = check(&lab, &config);
    for (name, verdict, found) in [
        ("iscsi://10.77.1.11:3260", "pass", "responded in"),
        (
            "nfs://10.77.1.11:2049",
            "fail",
            "connection refused; it has never",
        ),
        (&format!("path:{local}"), "warn", "on a local disk"),
        (&format!("path:{empty}"), "fail", "the file is empty"),
        (&format!("path:{folder}"), "fail", "not a regular file"),
        ("path:/missing", "fail", "No such file"),
    ] {
        findings.expect(("gateway", name), verdict, found, "");
    }
    findings.expect(("storage", ""), "pass", "reachable", "");

    let mut once = lab.command("node", &program("ceilometer-polling-ha"));
    once.arg("--once").arg("--config-file");
    let output = run_unchecked(once.arg(lab.path("agent.conf")));
    let text = String::from_utf8_lossy(&output.stdout);
    for line in [
        "storage_gateway.status = 0  node-1/iscsi://10.77.1.11:3260",
        "never_answered: connection refused",
    ] {
        assert!(text.contains(line), "{text}");
    }
}

#[test]
fn check_suggests_storage_probes_for_instance_disks() {
    let lab = OneNode::new();
    let network = |protocol: &str, name: &str, hosts: &str| {
        format!("type='network'><source protocol='{protocol}' name='{name}'>{hosts}</source>")
    };
    let disks = [
        network("rbd", "vms/a", "<host name='10.0.0.1' port='6789'/><host name='fd00::2' port='3300'/>"),
        network("nfs", "/nova/b", "<host name='10.0.0.3'/>"),
        network("gluster", "volume/c", "<host name='10.0.0.4'/>"),
        "type='block'><source dev='/dev/disk/by-path/ip-10.0.0.5:3260-iscsi-iqn.2026-01.test:d-lun-1'/>".into(),
    ];
    let disks = disks.iter().zip('a'..);
    let disks =
        disks.map(|(disk, letter)| format!("<disk {disk}<target dev='vd{letter}'/></disk>"));
    let xml = format!(
        "<node><domain type='test'><name>guest</name><memory>8192</memory><os><type>hvm</type></os>\
         <devices>{}</devices></domain></node>",
        String::from_iter(disks)
    );
    fs::write(lab.path("node.xml"), xml).unwrap();
    let config = |entries: &[&str]| AgentConfig {
        meters: "[storage_connectivity, instance.*]",
        ..AgentConfig::new(entries).compute(&format!(
            "storage_discovery = false\nlibvirt_uri = test://{}",
            lab.path("node.xml").display()
        ))
    };

    let findings = check(&lab, &config(&["10.77.1.11", "nfs://10.77.1.11"]));
    let suggested = [
        ("rbd:vms", "ceph://10.0.0.1:6789, ceph://[fd00::2]:3300"),
        ("nfs:10.0.0.3:/nova", "nfs://10.0.0.3"),
        ("iscsi:iqn.2026-01.test:d", "iscsi://10.0.0.5:3260"),
    ];
    for (disk, entries) in suggested {
        findings.expect(("storage", disk), "warn", "no service or path", entries);
    }
    findings.expect(("storage", "unknown:gluster"), "warn", "", "storage_paths");

    let findings = check(&lab, &config(&suggested.map(|(_, entries)| entries)));
    let report = findings.json.to_string();
    assert_eq!(report.matches("no service or path").count(), 1, "{report}");
}

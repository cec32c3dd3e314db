//! Runs the packaged decider under its systemd unit, with SQLite and the real fence agents.

use std::fs;

use crate::install::assert_unit_is_hardened;
use crate::support::fence_devices::{Protocol, SimulatedBmc, write_devices_file};
use crate::support::host::{self, Host};
use crate::support::one_node::OneNode;
use crate::support::wait_until;

const DECIDER: &str = "compute-ha-decider";
const DIRECTORY: &str = "/etc/ceilometer/decider";
const UUID: &str = "4c4c4544-0042-3510-8052-b4c04f564433";

/// Waits until the output of `doctor` contains `words`.
#[track_caller]
fn wait_for_finding(host: &Host, words: &str) {
    wait_until(words, || {
        let report = host.run("compute-ha doctor --format json || true");
        let log = || host.run(&format!("journalctl --output=cat --unit={DECIDER}"));
        report
            .contains(words)
            .then_some(())
            .ok_or_else(|| report + &log())
    });
}

#[test]
fn only_the_decider_reads_credentials_and_fence_agents_run_sandboxed() {
    let lab = OneNode::new();
    let host = Host::boot(&lab, "node", "compute-1");
    let [ipmi, redfish] = [Protocol::Ipmi, Protocol::Redfish].map(|protocol| {
        SimulatedBmc::start_with(protocol, UUID, |program| lab.command("node", program))
    });
    host.apt("install fence-agents ipmitool");
    let others = [
        "ceilometer-ha-common",
        "ceilometer-collector-ha",
        "ceilometer-polling-ha",
        "compute-ha",
    ];
    host.install(host::PACKAGES, &others);
    host.install(host::PACKAGES, &[DECIDER]);
    assert_unit_is_hardened(&host, DECIDER, 2.0);
    wait_for_finding(&host, "compute-1 holds the lease in observe mode");
    host.run(&format!(
        "/usr/lib/ocf/resource.d/ceilometer-ha/{DECIDER} monitor"
    ));
    host.run(&format!(
        "cd /usr/share/doc/{DECIDER}/examples; ls fence_devices.yaml nova-policy.yaml"
    ));

    let devices = format!("{DIRECTORY}/fence_devices.yaml");
    write_devices_file(&host.file(&devices), &[("compute-1", &ipmi)]);
    let one_level = fs::read_to_string(host.file(&devices)).unwrap();
    fs::write(
        host.file(&devices),
        format!("{one_level}      - {}\n", redfish.device()),
    )
    .unwrap();
    wait_for_finding(&host, &format!("{DECIDER} cannot read {devices}"));
    host.run(&format!(
        "chgrp {DECIDER} {devices}; chmod 640 {devices}; systemctl reload {DECIDER}"
    ));
    wait_for_finding(&host, "the latest checks of 1 host passed");
    assert!(!host.succeeds(&format!("runuser --user=ceilometer-ha -- ls {DIRECTORY}")));
    let report =
        host.run("runuser --user=ceilometer-ha -- compute-ha doctor --format json || true");
    assert!(report.contains("run doctor as root"), "{report}");

    // The decider can write to a database that is created after it starts, and it ignores the other daemons' log
    // directory.
    host.run(&format!(
        "systemctl stop {DECIDER} compute-ha ceilometer-collector-ha; rm /var/lib/ceilometer-ha/*.sqlite*; \
         sed --in-place 's|^#log_dir =.*|log_dir = /var/log/ceilometer-ha|' /etc/ceilometer/ceilometer_ha.conf; \
         grep ^log_dir /etc/ceilometer/ceilometer_ha.conf; \
         systemctl start {DECIDER}; systemctl start ceilometer-collector-ha"
    ));
    wait_for_finding(&host, "compute-1 holds the lease");
    assert_eq!(host.property(DECIDER, "NRestarts"), "0");

    host.apt(&format!("purge {DECIDER}"));
    assert!(!host.succeeds(&format!(
        "systemctl is-active {DECIDER} || test -e /var/lib/{DECIDER}"
    )));
    assert!(host.file(&devices).exists());
    assert_eq!(ipmi.off_commands() + redfish.off_commands(), 0);
}

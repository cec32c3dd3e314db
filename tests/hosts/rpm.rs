//! Checks the contents of the RPM packages, and installs them with `rpm` on a Debian host.
//!
//! No RHEL host is available, so dependency resolution, SELinux and restarts on upgrade are not covered.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::support::host::{Host, built};
use crate::support::one_node::{OneNode, verdict};
use crate::support::{run, wait_until};

const COMMON: &str = "ceilometer-ha-common";
const PROGRAMS: [&str; 3] = [
    "ceilometer-collector-ha",
    "ceilometer-polling-ha",
    "compute-ha",
];
const DECIDER: &str = "compute-ha-decider";
const CONFIG: &str = "/etc/ceilometer/ceilometer_ha.conf";

fn package(name: &str) -> PathBuf {
    let prefix = format!("{name}-{}-", env!("CARGO_PKG_VERSION"));
    let mut files = fs::read_dir(built("target/rpm")).unwrap().flatten();
    let file = files.find(|file| file.file_name().to_string_lossy().starts_with(&prefix));
    file.unwrap_or_else(|| panic!("no package {prefix}*"))
        .path()
}

fn query(name: &str, option: &str) -> String {
    run(Command::new("rpm")
        .args(["--query", "--package", option])
        .arg(package(name)))
}

/// Each expected line has a path, mode, owner and flags (c: configuration, n: noreplace, d: documentation, l: license).
#[track_caller]
fn assert_files(name: &str, expected: &str) {
    let format = "--qf=[%{FILENAMES} %{FILEMODES:perms} %{FILEUSERNAME}:%{FILEGROUPNAME} %{FILEFLAGS:fflags}\n]";
    let files = query(name, format);
    for line in expected.lines().map(str::trim) {
        assert!(
            files.lines().any(|file| file.trim() == line),
            "no {line} in\n{files}"
        );
    }
}

#[test]
fn packages_have_the_expected_files_and_dependencies() {
    assert_files(
        COMMON,
        "/etc/ceilometer/ceilometer_ha.conf -rw-r----- root:ceilometer-ha cn
         /etc/ceilometer/pipeline_ha.yaml -rw-r--r-- root:root cn
         /usr/lib/sysctl.d/20-ceilometer-ha.conf -rw-r--r-- root:root
         /usr/lib/sysusers.d/ceilometer-ha.conf -rw-r--r-- root:root
         /usr/lib/ocf/resource.d/ceilometer-ha/compute-ha -rwxr-xr-x root:root
         /usr/share/doc/ceilometer-ha-common/docs/guide/operate.md -rw-r--r-- root:root d
         /usr/share/man/man5/ceilometer_ha.conf.5.gz -rw-r--r-- root:root d",
    );
    assert_files(
        "ceilometer-polling-ha",
        "/usr/lib/systemd/system/ceilometer-ha-libvirt.service -rw-r--r-- root:root
         /usr/lib/systemd/system/ceilometer-ha-libvirt.socket -rw-r--r-- root:root
         /usr/share/ceilometer-ha/tmpfiles.d/ceilometer-polling-ha.conf -rw-r--r-- root:root",
    );
    assert_files(
        "ceilometer-ha-observer",
        "/etc/ceilometer/ha_observer.conf -rw-r--r-- root:root cn
         /usr/lib/systemd/system/ceilometer-polling-ha.service.d/10-observer.conf -rw-r--r-- root:root",
    );
    assert_files(
        DECIDER,
        "/etc/ceilometer/decider drwxr-x--- root:compute-ha-decider
         /usr/lib/systemd/system/compute-ha-decider.service -rw-r--r-- root:root
         /usr/share/doc/compute-ha-decider/examples/barbican-policy.yaml -rw-r--r-- root:root d
         /usr/share/doc/compute-ha-decider/examples/cinder-policy.yaml -rw-r--r-- root:root d
         /usr/share/doc/compute-ha-decider/examples/fence_devices.yaml -rw-r--r-- root:root d
         /usr/share/doc/compute-ha-decider/examples/glance-policy.yaml -rw-r--r-- root:root d
         /usr/share/doc/compute-ha-decider/examples/neutron-policy.yaml -rw-r--r-- root:root d
         /usr/share/doc/compute-ha-decider/examples/nova-policy.yaml -rw-r--r-- root:root d
         /usr/share/doc/compute-ha-decider/examples/placement-policy.yaml -rw-r--r-- root:root d",
    );
    assert!(!query("compute-ha", "--list").contains("compute-ha-decider.service"));
    let version = query(COMMON, "--qf=%{VERSION}-%{RELEASE}");
    for program in PROGRAMS {
        let files = format!(
            "/usr/bin/{program} -rwxr-xr-x root:root
             /usr/lib/systemd/system/{program}.service -rw-r--r-- root:root
             /usr/share/bash-completion/completions/{program} -rw-r--r-- root:root
             /usr/share/licenses/{program}/THIRD-PARTY-LICENSES -rw-r--r-- root:root l
             /usr/share/man/man8/{program}.8.gz -rw-r--r-- root:root d"
        );
        assert_files(program, &files);
        let requires = query(program, "--requires");
        assert!(
            requires.contains(&format!("{COMMON} = {version}")),
            "{requires}"
        );
        if program == "ceilometer-polling-ha" {
            assert!(requires.contains("libvirt.so.0"), "{requires}");
        }
        let scripts = query(program, "--scripts");
        assert!(
            scripts.contains(&format!("try-restart {program}.service")),
            "{scripts}"
        );
        assert!(!scripts.contains('%'), "unexpanded macro in {scripts}");
    }
}

#[test]
fn installed_services_store_readings_and_removal_keeps_the_database() {
    let lab = OneNode::new();
    let host = Host::boot(&lab, "node", "compute-1");
    host.apt("install libvirt0");
    // dpkg installed the host's libraries, so rpm cannot see them and needs `--nodeps`.
    let rpm = |action: &str| {
        let mut command = Command::new("rpm");
        command
            .args([action, "--nodeps", "--root"])
            .arg(host.file("/"));
        command
    };
    run(rpm("--install")
        .args([COMMON, DECIDER].map(package))
        .args(PROGRAMS.map(package)));
    assert_eq!(
        host.run(&format!("stat --format=%G {CONFIG}")),
        "ceilometer-ha\n"
    );

    assert_eq!(
        host.run("stat --format=%G /etc/ceilometer/decider"),
        "compute-ha-decider\n"
    );

    // This host has no storage that the agent could discover.
    host.run(&format!(
        "sed --in-place 's|^#storage_server_address =.*|storage_server_address = 127.0.0.1|' {CONFIG}"
    ));
    let units = format!("{} {DECIDER}", PROGRAMS.join(" "));
    host.run(&format!(
        "systemctl daemon-reload; systemctl enable --now {units}"
    ));
    wait_until("the storage to be reachable", || {
        match host.json("compute-ha status --format json") {
            Some(fleet) if verdict(&fleet["hosts"][0]) == "reachable" => Ok(()),
            other => Err(format!("{other:#?}")),
        }
    });

    host.run(&format!("systemctl stop {units}"));
    run(rpm("--erase").args([COMMON, DECIDER]).args(PROGRAMS));
    let left = host.run("find /usr /etc/systemd -name '*ceilometer*' -o -name '*compute-ha*'");
    assert_eq!(left, "");
    assert!(
        host.file("/var/lib/ceilometer-ha/ceilometer_ha.sqlite")
            .exists()
    );
}

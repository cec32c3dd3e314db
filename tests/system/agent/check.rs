//! `ceilometer-polling-ha --check` on a real network: a healthy node passes, and each fault is reported with a remedy.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;
use std::process::Command;

use ha_transport::publisher::spool::disk::folder_of;
use ha_wire::keys::HostKey;

use crate::support::diagnostics::DiagnosticReport;
use crate::support::disk::Disk;
use crate::support::hypervisor::Hypervisor;
use crate::support::one_node::{AgentConfig, Family, HOST, OneNode, verdict};
use crate::support::process::Process;
use crate::support::{program, run, run_unchecked, wait_for};

/// The uid of the unprivileged user `nobody`.
const NOBODY: u32 = 65534;

/// Runs `--check` on the lab's node.
fn check(lab: &OneNode, config: &Path) -> DiagnosticReport {
    let mut command = lab.command("node", &program("ceilometer-polling-ha"));
    DiagnosticReport::by(command.arg("--check").arg("--config-file").arg(config))
}

/// Runs `--check` with the wall clock shifted by `offset`.
fn check_at(lab: &OneNode, config: &Path, offset: &str) -> DiagnosticReport {
    let library = run(Command::new("sh").args(["-c", "ls /usr/lib/*/faketime/libfaketimeMT.so.1"]));
    let mut command = lab.command("node", "env".as_ref());
    command
        .arg(format!("LD_PRELOAD={}", library.trim()))
        .arg(format!("FAKETIME={offset}"))
        .arg("DONT_FAKE_MONOTONIC=1")
        .arg(program("ceilometer-polling-ha"));
    DiagnosticReport::by(command.arg("--check").arg("--config-file").arg(config))
}

/// Lists a directory recursively, with sizes and modification times.
fn listing(folder: &Path) -> String {
    run(Command::new("ls")
        .args(["-lR", "--time-style=full-iso"])
        .arg(folder))
}

fn publishers(urls: &[&str]) -> Vec<String> {
    urls.iter().map(|url| (*url).to_owned()).collect()
}

#[test]
fn check_passes_on_a_healthy_node_and_reports_each_network_fault() {
    let lab = OneNode::new();
    let _collector = lab.collector();
    let both = publishers(&["udp://10.77.2.1:4953", "udp://10.77.1.254:4953"]);
    let wanted = AgentConfig {
        publishers: both,
        ..AgentConfig::new(&Family::V4.gateways())
    };
    let agent = lab.agent(&wanted);
    lab.wait_for_node("storage to be reached", |node| verdict(node) == "reachable");
    wait_for("the gateways to be saved", || {
        let saved = fs::read_to_string(lab.path("agent/agent.json")).unwrap_or_default();
        saved.contains("10.77.1.12").then_some(())
    });
    let config = lab.path("agent.conf");
    fs::set_permissions(&config, Permissions::from_mode(0o640)).unwrap();

    let before = listing(&lab.path("agent"));
    let report = check(&lab, &config);
    assert_eq!(report.with("fail"), [""; 0], "{:#}", report.json);
    report.expect(("agent", ""), "pass", "is ready", "");
    report.expect(("icmp", "IPv4"), "pass", "CAP_NET_RAW", "");
    report.expect(
        ("gateway", "10.77.1.11"),
        "pass",
        "4 of 4 probes answered",
        "",
    );
    report.expect(("storage", ""), "pass", "reachable", "");
    report.expect(
        ("path", "10.77.1.11"),
        "pass",
        "via st0, on the local subnet",
        "",
    );
    report.expect(
        ("mtu", "10.77.1.12"),
        "pass",
        "1500 bytes get through via st0",
        "",
    );
    report.expect(("publisher", "udp://10.77.2.1:4953"), "pass", "via mg0", "");
    report.expect(("ways", ""), "pass", "mg0, st0", "");
    report.expect(
        ("clock", ""),
        "pass",
        "collector's at 10.77.2.1, measured by ICMP",
        "",
    );
    report.expect(("secret", config.to_str().unwrap()), "pass", "mode 640", "");
    report.expect(("state", ""), "pass", "records 2 gateways", "");
    assert_eq!(listing(&lab.path("agent")), before, "nothing is written");
    let metrics = lab.inside("ctl", "curl -s http://127.0.0.1:9181/metrics");
    let refused =
        |line: &&str| line.starts_with("ceilometer_ha_messages_total") && !line.ends_with(" 0");
    let verdicts: Vec<&str> = metrics.lines().filter(refused).collect();
    assert!(
        verdicts.iter().all(|line| line.contains("accepted")),
        "{verdicts:?}"
    );

    // An unprivileged user gets warnings for the checks that cannot run, but no failures.
    let open = lab.path("open.conf");
    fs::copy(&config, &open).unwrap();
    fs::set_permissions(&open, Permissions::from_mode(0o644)).unwrap();
    fs::set_permissions(lab.folder.path(), Permissions::from_mode(0o755)).unwrap();
    let mut command = lab.command("node", "setpriv".as_ref());
    command
        .args(["--reuid=65534", "--regid=65534", "--clear-groups"])
        .args(["--bounding-set=-all", "--inh-caps=-all"])
        .arg(program("ceilometer-polling-ha"));
    let report = DiagnosticReport::by(command.arg("--check").arg("--config-file").arg(&open));
    assert_eq!(report.with("fail"), [""; 0], "{:#}", report.json);
    report.expect(("agent", ""), "pass", "an agent is ready", "");
    for check in ["icmp", "gateway", "mtu", "publisher", "state"] {
        report.expect((check, ""), "warn", "could not be checked", "as root");
    }

    let report = check_at(&lab, &config, "+5s");
    report.expect(
        ("clock", ""),
        "warn",
        "5.0 s ahead of the collector's at 10.77",
        "NTP",
    );
    let report = check_at(&lab, &config, "-8000s");
    report.expect(("clock", ""), "fail", "do not update current state", "NTP");

    // Change the route to a gateway, so that it differs from the route over which the gateway first answered.
    lab.default_route_over_management();
    lab.inside("node", "ip route add 10.77.1.12 via 10.77.2.1");
    let report = check(&lab, &config);
    report.expect(
        ("path", "10.77.1.12"),
        "fail",
        "via mg0, over a specific route; it previously answered on the local subnet, from 10.77.1.2/24",
        "ip route get 10.77.1.12",
    );
    report.expect(
        ("gateway", "10.77.1.12"),
        "fail",
        "answers only through another network",
        "ip route get 10.77.1.12",
    );
    report.expect(("storage", ""), "pass", "1 of 2 gateways must answer", "");
    lab.inside("node", "ip route del 10.77.1.12; ip route del default");
    assert!(agent.terminate().success());

    // Inject several faults at once. These faults do not interfere with each other.
    lab.silence("gw2", true);
    lab.inside("gw1", "iptables -A INPUT -p icmp --icmp-type echo-request -m statistic --mode nth --every 4 --packet 0 -j DROP");
    lab.inside("node", "ip link set st0 mtu 9000");
    lab.inside("node", "iptables -A OUTPUT -p udp -d 10.77.1.254 -j DROP");
    fs::write(
        lab.private_etc("node").join("nsswitch.conf"),
        "hosts: files\n",
    )
    .unwrap();
    let broken = AgentConfig {
        publishers: publishers(&[
            "udp://10.77.2.1:5999",
            "udp://10.77.2.99:4953",
            "udp://10.77.1.254:4953",
            "udp://192.0.2.1:4953",
            "udp://collector.invalid:4953",
        ]),
        ..wanted
            .clone()
            .compute("ping_count = 20\nping_interval = 0.02\nstorage_quorum = all")
    };
    let report = check(&lab, &lab.agent_config(&broken));
    report.expect(
        ("agent", ""),
        "warn",
        "no agent is running",
        "start ceilometer-polling-ha",
    );
    report.expect(
        ("gateway", "10.77.1.11"),
        "warn",
        "of 20 probes answered",
        "ip -s link",
    );
    report.expect(
        ("gateway", "10.77.1.12"),
        "fail",
        "silent: 0 of 20",
        "ping -I st0 10.77.1.12",
    );
    report.expect(
        ("storage", ""),
        "fail",
        "lost: 2 of 2 gateways",
        "see the gateway checks",
    );
    report.expect(
        ("mtu", "10.77.1.11"),
        "fail",
        "9000 bytes via st0 are dropped, those of 1500",
        "mtu 1500",
    );
    report.expect(
        ("mtu", "10.77.1.12"),
        "warn",
        "could not be checked",
        "ICMP echo requests",
    );
    let of = |url| ("publisher", url);
    report.expect(
        of("udp://10.77.2.1:5999"),
        "fail",
        "no collector is listening",
        "start the collector",
    );
    report.expect(
        of("udp://10.77.2.99:4953"),
        "fail",
        "failed to deliver",
        "10.77.2.99",
    );
    report.expect(
        of("udp://10.77.1.254:4953"),
        "fail",
        "local firewall",
        "OUTPUT",
    );
    report.expect(
        of("udp://192.0.2.1:4953"),
        "fail",
        "no route",
        "ip route get 192.0.2.1",
    );
    report.expect(
        of("udp://collector.invalid:4953"),
        "fail",
        "failed to resolve",
        "DNS",
    );

    // All publishers use the storage network.
    let one = AgentConfig {
        publishers: publishers(&["udp://10.77.1.254:4953", "udp://10.77.1.254:4954"]),
        ..wanted
    };
    let config = lab.agent_config(&one);
    let report = check(&lab, &config);
    report.expect(
        ("ways", ""),
        "warn",
        "sent via st0, which also carries storage",
        "another network",
    );

    // Two networks share one physical link.
    for (name, number) in [("va0", 10), ("vb0", 20)] {
        lab.inside("ctl", &format!("ip addr add 10.77.{number}.1/24 dev mg0"));
        lab.inside("node", &format!("ip link add link mg0 name {name} type macvlan mode bridge; ip addr add 10.77.{number}.2/24 dev {name}; ip link set {name} up"));
    }
    let cable = AgentConfig {
        publishers: publishers(&["udp://10.77.10.1:4953", "udp://10.77.20.1:4953"]),
        ..one.clone()
    };
    let report = check(&lab, &lab.agent_config(&cable));
    report.expect(
        ("ways", ""),
        "warn",
        "va0, vb0 share the physical link mg0",
        "another network",
    );
    let config = lab.agent_config(&one);

    let output = run_unchecked(
        lab.command("node", &program("ceilometer-polling-ha"))
            .args(["--check", "--config-file"])
            .arg(&config),
    );
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(
        text.starts_with("fail  ")
            && text.contains("\nwarn  ways ")
            && text.contains("[links_single]"),
        "{text}"
    );
    assert!(text.contains("\nnode-1: 5 failed (gateway, "), "{text}");
}

/// Starts an agent as `nobody` without capabilities, with `state` as its state directory.
fn unprivileged_agent(lab: &OneNode, config: &Path, state: &Path) -> Process {
    fs::set_permissions(lab.folder.path(), Permissions::from_mode(0o755)).unwrap();
    chown(state, Some(NOBODY), Some(NOBODY)).unwrap();
    let mut command = lab.command("node", "setpriv".as_ref());
    command
        .args(["--reuid=65534", "--regid=65534", "--clear-groups"])
        .args(["--bounding-set=-all", "--inh-caps=-all"])
        .arg(program("ceilometer-polling-ha"));
    let agent = Process::start(
        command.arg("--config-file").arg(config),
        &lab.path("agent.log"),
    );
    wait_for("the agent to report missing ICMP permission", || {
        let ready = lab.inside("node", "curl -s http://127.0.0.1:9180/readyz || true");
        ready.contains(": no_permission for ").then_some(())
    });
    agent
}

#[test]
fn check_run_as_root_reports_permissions_that_the_agent_lacks() {
    let lab = OneNode::new();
    let state = lab.path("agent");
    let _disk = Disk::of(8 << 20, &state);
    let config = lab.agent_config(&AgentConfig::new(&Family::V4.gateways()));
    let _agent = unprivileged_agent(&lab, &config, &state);
    chown(&state, Some(0), Some(0)).unwrap();
    fs::set_permissions(&state, Permissions::from_mode(0o755)).unwrap();
    fs::write(state.join("agent.json"), "{\"epoch\": 1, ").unwrap();

    let topic = "notifier://?topic=ha&policy=queue";
    let spool = folder_of(&state, "notifier://?topic=ha");
    fs::create_dir_all(&spool).unwrap();
    fs::write(spool.join("00000000000000000001.seg"), vec![0; 900 << 10]).unwrap();
    fs::write(state.join("filling"), vec![0; 5 << 20]).unwrap();
    let key = lab.path("key");
    fs::write(&key, HostKey::new(HOST, 3, [5; 32]).issued()).unwrap();
    fs::set_permissions(&key, Permissions::from_mode(0o600)).unwrap();

    // Check the same node with another configuration: a thousand gateways on loopback addresses.
    let gateways: Vec<String> = (0..1000)
        .map(|number| format!("127.1.{}.{}", number / 250, number % 250 + 1))
        .collect();
    let wanted = AgentConfig {
        gateways,
        publishers: publishers(&["udp://10.77.2.1:4953", topic]),
        ..AgentConfig::new(&[])
    };
    let config = lab.agent_config(&wanted.compute("ping_count = 12\nping_interval = 0.05"));
    let text = fs::read_to_string(&config).unwrap();
    let text = text.replace("telemetry_secret = ", "host_key_file = key\n#").replace(
        "[compute]",
        "transport_url = rabbit://u:hunter2@127.0.0.1:1/v\n[publisher_notifier]\nspool_max_mb = 1\n[self_fencing]\nwatchdog_device = /dev/nothing\n[compute]",
    );
    fs::write(&config, text).unwrap();
    fs::set_permissions(&config, Permissions::from_mode(0o644)).unwrap();

    let report = check(&lab, &config);
    assert!(!report.json.to_string().contains("hunter2"));
    report.expect(("agent", ""), "fail", "no_permission", "grant CAP_NET_RAW");
    report.expect(("icmp", "IPv4"), "fail", "user nobody", "ping_group_range");
    report.expect(("buffer", ""), "warn", "one poll needs 12000", "rmem_max");
    report.expect(
        ("secret", ""),
        "fail",
        "locally generated secret, which notifier://?topic=ha cannot verify",
        "telemetry_secret",
    );
    let file = config.to_str().unwrap();
    report.expect(
        ("secret", file),
        "warn",
        "and is world-readable",
        "chmod o-r",
    );
    report.expect(("key", ""), "fail", "key 3 of node-1", "chown");
    report.expect(("state", ""), "fail", "not writable by the agent", "chown");
    report.expect(
        ("state", ""),
        "fail",
        "less than 1 MiB is free",
        "free up space",
    );
    report.expect(
        ("state", ""),
        "fail",
        "agent.json is corrupt",
        "restart the agent",
    );
    report.expect(
        ("self_fencing", ""),
        "fail",
        "/dev/nothing does not exist",
        "docs/guide/self-fencing.md",
    );
    report.expect(
        ("spool", ""),
        "warn",
        "1 of 1 MiB used",
        "restore the connection",
    );
    report.expect(
        ("broker", "127.0.0.1:1"),
        "fail",
        "refused",
        "transport_url",
    );
    report.expect(
        ("publisher", "notifier://?topic=ha"),
        "fail",
        "no message broker node",
        "the broker",
    );
    let findings = report.json["findings"].as_array().unwrap().iter();
    let of = |check: &'static str| findings.clone().filter(move |it| it["check"] == check);
    // On a very busy machine, the round of 12,000 probes may legitimately be reported as late.
    let was_late = of("storage").any(|it| it.to_string().contains("starved of CPU"));
    assert!(
        was_late || of("gateway").count() == 1000,
        "JSON is complete"
    );
}

#[test]
fn check_distinguishes_missing_hung_and_denied_libvirt() {
    let hypervisor = Hypervisor::new();
    let folder = tempfile::tempdir().unwrap();
    fs::set_permissions(folder.path(), Permissions::from_mode(0o755)).unwrap();
    fs::write(
        folder.path().join("pipeline.yaml"),
        "sources:\n  - {name: s, interval: 1, meters: [hypervisor.connectivity], sinks: [s]}\n\
         sinks:\n  - {name: s, publishers: ['udp://127.0.0.1:9']}\n",
    )
    .unwrap();
    let config = |uri: &str| {
        let path = folder.path().join("agent.conf");
        let text = format!(
            "[DEFAULT]\nhost = {HOST}\nstate_path = state\npipeline_cfg_file = pipeline.yaml\n\
             [agent]\nhttp_listen =\n[compute]\nlibvirt_uri = {uri}\nlibvirt_timeout = 1\n"
        );
        fs::write(&path, text).unwrap();
        path
    };
    let as_user = |command: &mut Command, uri: &str| {
        let report =
            DiagnosticReport::by(command.arg("--check").arg("--config-file").arg(config(uri)));
        assert!(report.with("pass").iter().all(|name| *name != "gateway"));
        report
    };
    let run_check = |uri: &str| as_user(&mut Command::new(program("ceilometer-polling-ha")), uri);
    let uri = hypervisor.read_only_uri();
    run_check(&uri).expect(("libvirt", &uri), "pass", "0 instances", "");
    let missing = uri.replace("libvirt-sock-ro", "nothing");
    run_check(&missing).expect(
        ("libvirt", ""),
        "fail",
        "libvirt not found",
        "install and start libvirtd",
    );
    run_check("test:///no/such.xml").expect(
        ("libvirt", ""),
        "fail",
        "'/no/such.xml'",
        "libvirt_uri",
    );

    hypervisor.restrict_socket(true);
    let mut command = Command::new("setpriv");
    command
        .args(["--reuid=65534", "--regid=65534", "--clear-groups"])
        .args([
            "--inh-caps=+dac_read_search",
            "--ambient-caps=+dac_read_search",
        ])
        .arg(program("ceilometer-polling-ha"));
    let report = as_user(&mut command, &uri);
    report.expect(
        ("libvirt", ""),
        "fail",
        "no permission for libvirt",
        "unix_sock_ro_perms",
    );

    hypervisor.freeze();
    run_check(&uri).expect(
        ("libvirt", ""),
        "fail",
        "not responding",
        "systemctl status libvirtd",
    );
    hypervisor.thaw();
}

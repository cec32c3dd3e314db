//! External probes, end to end: a controller probes many hosts over an IPv4 management network and an IPv6 storage
//! network. Tests how a silent host, a cut network and the controller's own faults are reported.
//!
//! ```text
//!   management 10.78.0.0/16 (bridge bm in `switch`)      storage fd78::/64 (bridge bs in `switch`)
//!   ctl mg0 .0.1 ──┬── mg0 farm1: hosts 0, 2, 4 …        ctl st0 ::1 ──┬── st0 farm1
//!                  └── mg0 farm2: hosts 1, 3, 5 …                      └── st0 farm2
//! ```

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use ha_support::clock;
use nix::sys::signal::Signal;
use tempfile::TempDir;

use crate::support::process::Process;
use crate::support::{program, query, run, run_unchecked, wait_for, wait_until, wait_within};

const OBSERVER: &str = "controller-1";
const AGENT: &str = "ceilometer-polling-ha";
const COLLECTOR: &str = "ceilometer-collector-ha";
const CENTRAL: &str = "polling_namespaces = central";
const SECRET: &str = "lab-secret-of-no-value";
const NETWORKS: [&str; 2] = ["management", "storage"];
const METERS: &str = "['host.*', 'host_network.*']";

static LABS: AtomicU32 = AtomicU32::new(0);

/// The test lab: its networks, hosts and the controller's files.
struct ProbeLab {
    name: String,
    namespaces: Vec<String>,
    folder: TempDir,
    hosts: usize,
}

fn host(n: usize) -> String {
    format!("compute-{n}")
}

fn farm(n: usize) -> &'static str {
    ["farm1", "farm2"][n % 2]
}

fn address(n: usize, network: &str) -> String {
    match network {
        "management" => format!("10.78.{}.{}", 1 + n / 200, 1 + n % 200),
        _ => format!("fd78::1:{:x}", n + 1),
    }
}

fn interface(network: &str) -> &'static str {
    if network == "management" {
        "mg0"
    } else {
        "st0"
    }
}

impl ProbeLab {
    fn new(hosts: usize) -> Self {
        assert!(
            nix::unistd::geteuid().is_root(),
            "these tests make network namespaces and need root"
        );
        let number = LABS.fetch_add(1, Ordering::Relaxed);
        let mut lab = ProbeLab {
            name: format!("hao{}-{number}", std::process::id()),
            namespaces: Vec::new(),
            folder: tempfile::tempdir().expect("make a folder"),
            hosts,
        };
        for namespace in ["switch", "ctl", "farm1", "farm2"] {
            lab.add(namespace);
        }
        lab.inside("switch", "for b in bm bs; do ip link add $b type bridge mcast_snooping 0; ip link set $b up; done");
        for (last, namespace) in ["ctl", "farm1", "farm2"].into_iter().enumerate() {
            for (interface, bridge) in [("mg0", "bm"), ("st0", "bs")] {
                lab.plug(namespace, interface, bridge);
            }
            let last = last + 1;
            lab.inside(namespace, &format!("ip addr add 10.78.0.{last}/16 dev mg0; ip addr add fd78::{last}/64 dev st0 nodad"));
        }
        lab.populate();
        lab
    }

    fn add(&mut self, namespace: &str) {
        let full = self.namespace_name(namespace);
        run(Command::new("ip").args(["netns", "add", &full]));
        self.namespaces.push(full);
        // Keep addresses when a link goes down, so that a test can bring it up again.
        self.inside(namespace, "ip link set lo up; sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.icmp_ratelimit=0 net.ipv6.icmp.ratelimit=0 net.ipv6.conf.all.keep_addr_on_down=1 net.ipv6.conf.default.accept_dad=0");
    }

    fn plug(&self, namespace: &str, interface: &str, bridge: &str) {
        let (at, switch) = (
            self.namespace_name(namespace),
            self.namespace_name("switch"),
        );
        let port = format!("{namespace}-{bridge}");
        run(Command::new("ip").args([
            "link", "add", interface, "netns", &at, "type", "veth", "peer", "name", &port, "netns",
            &switch,
        ]));
        self.inside("switch", &format!("ip link set {port} master {bridge} up"));
        self.inside(namespace, &format!("ip link set {interface} up"));
    }

    /// Assigns the hosts' addresses in the farm namespaces.
    fn populate(&self) {
        for namespace in ["farm1", "farm2"] {
            let mut batch = String::new();
            for n in (0..self.hosts).filter(|n| farm(*n) == namespace) {
                for network in NETWORKS {
                    writeln!(batch, "addr add {}", address_of(n, network)).unwrap();
                }
            }
            let file = self.path(&format!("{namespace}.batch"));
            fs::write(&file, batch).expect("write a file");
            run(Command::new("ip")
                .args(["-n", &self.namespace_name(namespace), "-batch"])
                .arg(file));
        }
    }

    /// Takes a host off a network, or puts it back.
    fn cut(&self, n: usize, network: &str, is_cut: bool) {
        let verb = if is_cut { "del" } else { "add" };
        self.inside(
            farm(n),
            &format!("ip addr {verb} {}", address_of(n, network)),
        );
    }

    #[track_caller]
    fn inside(&self, namespace: &str, line: &str) -> String {
        run(Command::new("ip").args([
            "netns",
            "exec",
            &self.namespace_name(namespace),
            "sh",
            "-ec",
            line,
        ]))
    }

    fn namespace_name(&self, namespace: &str) -> String {
        format!("{}-{namespace}", self.name)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn database(&self) -> PathBuf {
        self.path("state/ceilometer_ha.sqlite")
    }

    /// Returns the hosts file for the hosts numbered `from` and above.
    fn list(&self, from: usize) -> String {
        let mut list = String::from("# HOST NETWORK ADDRESS\n\n");
        for n in from..self.hosts {
            for network in NETWORKS {
                let (host, address) = (host(n), address(n, network));
                writeln!(list, "{host} {network} {address} # of {}", farm(n)).unwrap();
            }
        }
        list
    }

    /// Writes the controller's files and starts collector and agent. The first host is a resource of
    /// the pipeline, the others are in the file.
    fn start(&self) -> (Process, Process) {
        let resources = NETWORKS.map(|network| {
            let address = address(0, network);
            let address = if network == "storage" {
                format!("[{address}]")
            } else {
                address
            };
            format!("icmp://{address}?host={}&network={network}", host(0))
        });
        self.start_with(&self.list(1), &resources)
    }

    fn start_with(&self, list: &str, resources: &[String]) -> (Process, Process) {
        let config = self.config(list, resources);
        let collector = self.process("ceilometer-collector-ha", &config);
        wait_for("the collector to listen", || {
            collector.log().contains("listening for UDP").then_some(())
        });
        (collector, self.process("ceilometer-polling-ha", &config))
    }

    fn process(&self, name: &str, config: &PathBuf) -> Process {
        let mut command = Command::new("ip");
        command
            .args(["netns", "exec", &self.namespace_name("ctl")])
            .arg(program(name))
            .arg("--config-file")
            .arg(config)
            // Store every reading, because these tests count rounds by them.
            .env("OS_DATABASE__HISTORY_INTERVAL", "0");
        Process::start(&mut command, &self.path(&format!("{name}.log")))
    }

    fn config(&self, list: &str, resources: &[String]) -> PathBuf {
        write_config(&self.folder, list, resources)
    }

    /// Returns the meter and resource of every connectivity sample with value 0.
    fn zeros(&self) -> BTreeSet<String> {
        let sql = "SELECT DISTINCT m.name || ' ' || r.resource_id AS what FROM sample s JOIN meter m ON m.id = s.meter_id JOIN resource r ON r.internal_id = s.resource_id WHERE m.name IN ('host.connectivity', 'host_network.connectivity') AND s.volume = 0";
        let rows = query(&self.database(), sql);
        rows.iter()
            .map(|row| row["what"].as_str().unwrap().to_owned())
            .collect()
    }

    /// The samples of a meter about a resource, oldest first.
    fn volumes(&self, meter: &str, resource: &str) -> Vec<f64> {
        let sql = format!(
            "SELECT s.volume FROM sample s JOIN meter m ON m.id = s.meter_id JOIN resource r ON r.internal_id = s.resource_id WHERE m.name = '{meter}' AND r.resource_id = '{resource}' ORDER BY s.timestamp, s.id"
        );
        query(&self.database(), &sql)
            .iter()
            .map(|row| row["volume"].as_f64().unwrap())
            .collect()
    }

    /// Waits until the latest `rounds` samples of a meter and resource, all stored after this call, equal `volume`.
    #[track_caller]
    fn wait_for_latest(&self, meter: &str, resource: &str, volume: f64, rounds: usize) {
        let before = self.volumes(meter, resource).len();
        wait_until(
            &format!("{rounds} x {meter} of {resource} to be {volume}"),
            || {
                let after = self.volumes(meter, resource).split_off(before);
                let latest = after.iter().rev().take_while(|seen| **seen == volume);
                if latest.count() >= rounds {
                    Ok(())
                } else {
                    Err(format!("{after:?}"))
                }
            },
        );
    }

    /// Waits until the observer has reported this failure reason for `pollster` three times in a row.
    #[track_caller]
    fn wait_for_failures(&self, pollster: &str, reason: i32) {
        let resource = format!("{OBSERVER}/{pollster}");
        self.wait_for_latest("pollster.failed", &resource, f64::from(reason), 3);
    }

    /// Returns the number of rounds that have stored samples.
    fn rounds(&self) -> u64 {
        self.number("SELECT count(DISTINCT timestamp) AS n FROM sample")
    }

    /// Returns the number of `no_witness` failures.
    fn without_witness(&self) -> u64 {
        self.number("SELECT count(*) AS n FROM sample s JOIN meter m ON m.id = s.meter_id WHERE m.name = 'pollster.failed' AND s.volume = 24")
    }

    fn number(&self, sql: &str) -> u64 {
        let rows = query(&self.database(), sql);
        rows.first().and_then(|row| row["n"].as_u64()).unwrap_or(0)
    }

    /// Waits until every host has at least `each` verdicts.
    #[track_caller]
    fn wait_for_verdicts(&self, each: usize) {
        let sql = "SELECT count(*) AS hosts, min(n) AS least FROM (SELECT count(*) AS n FROM sample s JOIN meter m ON m.id = s.meter_id WHERE m.name = 'host.connectivity' GROUP BY s.resource_id)";
        wait_until("verdicts about every host", || {
            let rows = query(&self.database(), sql);
            let number = |name: &str| {
                let first = rows.first().and_then(|row| row[name].as_u64());
                usize::try_from(first.unwrap_or(0)).unwrap()
            };
            match (number("hosts"), number("least")) {
                (hosts, least) if hosts == self.hosts && least >= each => Ok(()),
                seen => Err(format!("hosts and their least verdicts: {seen:?}")),
            }
        });
    }
}

impl Drop for ProbeLab {
    fn drop(&mut self) {
        for namespace in &self.namespaces {
            // Ignore errors, because the namespace may already be gone.
            let _ = Command::new("ip")
                .args(["netns", "del", namespace])
                .output();
        }
    }
}

fn address_of(n: usize, network: &str) -> String {
    let (address, interface) = (address(n, network), interface(network));
    if network == "management" {
        format!("{address}/32 dev {interface}")
    } else {
        format!("{address}/128 dev {interface} nodad")
    }
}

fn write_config(folder: &TempDir, list: &str, resources: &[String]) -> PathBuf {
    let file = |name: &str| folder.path().join(name);
    fs::create_dir_all(file("state")).expect("make a folder");
    fs::write(file("hosts"), list).expect("write a file");
    let resources = format!("['{}']", resources.join("', '"));
    let resources = if resources == "['']" {
        "[]"
    } else {
        &resources
    };
    fs::write(
        file("pipeline_ha.yaml"),
        format!("sources:\n    - name: outside\n      interval: 1\n      meters: {METERS}\n      resources: {resources}\n      sinks: [ha_sink]\nsinks:\n    - name: ha_sink\n      publishers: ['udp://127.0.0.1:4953']\n"),
    )
    .expect("write a file");
    let config = file("ha.conf");
    fs::write(
        &config,
        format!("[DEFAULT]\nhost = {OBSERVER}\npolling_namespaces = central\nstate_path = {}\n[central]\nhosts_file = hosts\nlearn_hosts = false\n[collector]\nudp_address = 127.0.0.1\n[publisher]\ntelemetry_secret = {SECRET}\n", file("state").display()),
    )
    .expect("write a file");
    config
}

/// Starts a small lab and waits for verdicts on all hosts.
fn start_lab(hosts: usize) -> (ProbeLab, Process, Process) {
    let lab = ProbeLab::new(hosts);
    let (collector, agent) = lab.start();
    lab.wait_for_verdicts(2);
    (lab, collector, agent)
}

/// Returns the names of the controller's switch port and its bridge.
fn port(network: &str) -> (&'static str, &'static str) {
    if network == "management" {
        ("ctl-bm", "bm")
    } else {
        ("ctl-bs", "bs")
    }
}

#[test]
fn paused_observer_marks_no_host_as_lost() {
    let (lab, _collector, agent) = start_lab(12);
    let late = format!("{OBSERVER}/host.connectivity");
    // A pause between two rounds is harmless, so retry until one falls within a round.
    let mut tries = 0;
    wait_for("a stop in the middle of a round", || {
        let before = lab.rounds();
        wait_for("a round", || (lab.rounds() > before).then_some(()));
        // Readings arrive at the end of a round, about 0.35 s after its start.
        tries += 1;
        wait_ms(650 + 50 * (tries % 6));
        agent.signal(Signal::SIGSTOP);
        wait_ms(250);
        agent.signal(Signal::SIGCONT);
        lab.volumes("pollster.failed", &late)
            .contains(&10.0)
            .then_some(())
    });
    lab.wait_for_latest("host.connectivity", &host(3), 1.0, 2);
    assert_eq!(lab.zeros(), BTreeSet::new());
}

/// Waits for a time that is part of the scenario, such as the start or duration of an outage.
fn wait_ms(ms: u64) {
    let until = clock::now() + Duration::from_millis(ms);
    wait_for("time to pass", || (clock::now() >= until).then_some(()));
}

/// Helpers that run agents in the `farm` namespaces, and a controller that uses the shipped pipeline without a hosts
/// file.
impl ProbeLab {
    fn start_shipped(&self, name: &str, namespace: &str, host: &str, more: &str) -> Process {
        let pipeline = self.path("shipped.yaml");
        fs::write(&pipeline, include_str!("../../../../pipeline_ha.yaml")).unwrap();
        let state = self.path(if namespace == "ctl" { "state" } else { host });
        let config = self.path(&format!("{namespace}.conf"));
        let text = format!(
            "[DEFAULT]\nhost = {host}\nstate_path = {}\npipeline_cfg_file = shipped.yaml\n{more}\n\
             [compute]\nlibvirt_uri = test:///default\n[database]\nhistory_interval = 0\n\
             [publisher]\ntelemetry_secret = {SECRET}\ncollectors = 10.78.0.1\n",
            state.display()
        );
        fs::write(&config, text).unwrap();
        let log = self.path(&format!("{namespace}-{name}.log"));
        Process::start(&mut self.command(namespace, name), &log)
    }

    fn command(&self, namespace: &str, name: &str) -> Command {
        let mut command = Command::new("ip");
        command
            .args(["netns", "exec", &self.namespace_name(namespace)])
            .arg(program(name))
            .arg("--config-file")
            .arg(self.path(&format!("{namespace}.conf")));
        command
    }

    fn start_node(&self, n: usize) -> Process {
        self.start_shipped(AGENT, farm(n), &host(n), "")
    }

    fn power_off(&self, n: usize, agent: &Process) {
        agent.signal(Signal::SIGKILL);
        self.inside(farm(n), "ip link set mg0 down; ip link set st0 down");
    }
}

#[test]
fn probe_targets_are_learned_from_agents_and_removed_by_the_forget_command() {
    let lab = ProbeLab::new(0);
    // Give both nodes one identical address, and an address in a subnet that the controller can reach only through its
    // default route.
    for n in 0..2 {
        let own = format!("10.79.0.{}/24", n + 1);
        let add = format!("ip addr add 10.78.9.9/16 dev mg0; ip addr add {own} dev st0");
        lab.inside(farm(n), &add);
    }
    lab.inside("ctl", "ip route add default via 10.78.0.254");
    let _collector = lab.start_shipped(COLLECTOR, "ctl", OBSERVER, CENTRAL);
    let targets = || fs::read_to_string(lab.path("state/probe_targets.json"));
    wait_for("the empty targets file", || targets().ok());
    let observer = lab.start_shipped(AGENT, "ctl", OBSERVER, CENTRAL);
    let nodes = [0, 1].map(|n| lab.start_node(n));
    for n in 0..2 {
        lab.wait_for_latest("host.connectivity", &host(n), 1.0, 1);
    }

    // Control case: a host whose agent is stopped stays up.
    nodes[0].signal(Signal::SIGKILL);
    lab.power_off(1, &nodes[1]);
    lab.wait_for_latest("host.connectivity", &host(1), 0.0, 1);
    let expected = [
        "host.connectivity compute-1",
        "host_network.connectivity compute-1/10.78.0.0_16",
        "host_network.connectivity compute-1/fd78::_64",
    ];
    assert_eq!(lab.zeros(), expected.map(str::to_owned).into());
    let failures = "SELECT count(*) AS n FROM ha_state WHERE observer = 'controller-1' \
         AND meter = 'pollster.failed' AND volume <> 10";
    assert_eq!(lab.number(failures), 0, "{}", observer.log());

    // The host is already dead when this observer starts.
    drop(observer);
    let _observer = lab.start_shipped(AGENT, "ctl", OBSERVER, CENTRAL);
    lab.wait_for_latest("host.connectivity", &host(1), 0.0, 2);

    let forget = ["forget", "--force", &host(1)];
    run(lab.command("ctl", "compute-ha").args(forget));
    wait_for("the host to leave the targets", || {
        (!targets().unwrap().contains(&host(1))).then_some(())
    });
    let states = "SELECT count(*) AS n FROM ha_state WHERE resource_id LIKE 'compute-1%'";
    wait_within(
        Duration::from_secs(30),
        "its last probes to go",
        || match lab.number(states) {
            0 => Ok(()),
            left => Err(format!("{left} states")),
        },
    );
}

#[test]
fn sole_node_is_detected_as_dead_while_a_router_replies_and_with_host_keys() {
    let lab = ProbeLab::new(0);
    lab.inside("ctl", "ip route add default via 10.78.0.3");
    let keys = format!("{CENTRAL}\n[collector]\nhost_keys_file = host_keys\n");
    let conf = format!("[DEFAULT]\n{keys}[publisher]\ntelemetry_secret = {SECRET}\n");
    fs::write(lab.path("ctl.conf"), conf).unwrap();
    run(lab.command("ctl", "compute-ha").args(["key", "rotate"]));
    let issue = ["key", "issue", OBSERVER, "--output"];
    let key = lab.path("own.key");
    run(lab.command("ctl", "compute-ha").args(issue).arg(key));
    let more = format!("{keys}[publisher]\nhost_key_file = own.key");
    let _daemons = [COLLECTOR, AGENT].map(|name| {
        let daemon = lab.start_shipped(name, "ctl", OBSERVER, &more);
        let file = lab.path("state/probe_targets.json");
        wait_for("the targets file", || file.exists().then_some(()));
        daemon
    });
    let node = lab.start_node(0);
    lab.wait_for_latest("host.connectivity", &host(0), 1.0, 2);
    assert_eq!(lab.zeros(), BTreeSet::new());
    lab.power_off(0, &node);
    lab.wait_for_latest("host.connectivity", &host(0), 0.0, 2);
}

#[test]
fn only_probed_host_is_unknown_when_silent_because_no_other_host_replies() {
    let lab = ProbeLab::new(1);
    let list = format!(
        "{OBSERVER} management 10.78.0.1\n{} management {}\n",
        host(0),
        address(0, "management")
    );
    let (_collector, _agent) = lab.start_with(&list, &[]);
    lab.wait_for_latest("host.connectivity", &host(0), 1.0, 2);
    let failures = || {
        let resource = format!("{OBSERVER}/host_network/management");
        lab.volumes("pollster.failed", &resource)
    };
    assert_eq!(failures(), Vec::<f64>::new(), "the observer is left out");
    lab.cut(0, "management", true);
    lab.wait_for_failures("host_network/management", 24);
    assert_eq!(lab.zeros(), BTreeSet::new(), "it could be our own fault");
    assert_eq!(
        lab.volumes("host.connectivity", OBSERVER),
        Vec::<f64>::new(),
        "the observer does not probe itself"
    );
}

#[test]
fn empty_host_list_is_reported_as_a_failure() {
    let lab = ProbeLab::new(0);
    let (_collector, _agent) = lab.start_with("# nobody yet\n", &[]);
    lab.wait_for_failures("host.connectivity", 25);
}

#[test]
fn check_config_reports_invalid_hosts_and_resources() {
    let folder = tempfile::tempdir().expect("make a folder");
    let check = |list: &str, resource: &str| {
        let config = write_config(&folder, list, &[resource.to_owned()]);
        let mut command = Command::new(program("ceilometer-polling-ha"));
        let output = run_unchecked(
            command
                .arg("--check-config")
                .arg("--config-file")
                .arg(config),
        );
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        (
            output.status.code(),
            text(&output.stdout),
            text(&output.stderr),
        )
    };
    let good = "icmp://[fd78::9]?host=compute-1&network=storage";
    let (code, plan, _) = check("compute-1 management 10.0.0.1\n", good);
    assert_eq!(code, Some(0));
    for line in [
        "  pollster host.connectivity",
        "  probes compute-1 on management: 10.0.0.1",
        "  probes compute-1 on storage: fd78::9",
    ] {
        assert!(plan.lines().any(|it| it == line), "{plan}");
    }

    let (code, _, stderr_text) = check("compute-1 10.0.0.1\ncompute-1 a gw.example\n", "icmp://x");
    assert_eq!(code, Some(2), "{stderr_text}");
    for part in [
        "hosts:1: found 2 fields, expected HOST NETWORK ADDRESS",
        "hosts:2: found the name \"gw.example\", expected an IPv4 or IPv6 address",
        "source outside: resources: found \"icmp://x\", expected icmp://ADDRESS?host=",
    ] {
        assert!(stderr_text.contains(part), "{stderr_text}");
    }

    let many: String = (0..400)
        .map(|n| format!("h{n} net 10.0.{}.{}\n", n / 200, n % 200 + 1))
        .collect();
    let config = write_config(&folder, &many, &[good.to_owned()]);
    let mut text = fs::read_to_string(&config).unwrap();
    text.push_str("[compute]\nping_count = 100\n");
    fs::write(&config, text).unwrap();
    let mut command = Command::new(program("ceilometer-polling-ha"));
    let output = run_unchecked(
        command
            .arg("--check-config")
            .arg("--config-file")
            .arg(config),
    );
    let stderr_text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(2));
    assert!(
        stderr_text.contains("[compute] ping_count: found 40100 probes per round"),
        "{stderr_text}"
    );
}

#[test]
fn probing_300_hosts_detects_only_the_cut_ones() {
    let lab = ProbeLab::new(300);
    let (_collector, agent) = lab.start();
    lab.wait_for_verdicts(6);
    assert_eq!(lab.zeros(), BTreeSet::new(), "no host was cut");

    // One host loses both networks, and another loses only storage.
    let (dead, half) = (host(7), host(208));
    for network in NETWORKS {
        lab.cut(7, network, true);
    }
    lab.cut(208, "storage", true);
    lab.wait_for_latest("host.connectivity", &dead, 0.0, 3);
    lab.wait_for_latest(
        "host_network.connectivity",
        &format!("{half}/storage"),
        0.0,
        3,
    );
    lab.wait_for_latest(
        "host_network.connectivity",
        &format!("{half}/management"),
        1.0,
        1,
    );
    lab.wait_for_latest("host.connectivity", &half, 1.0, 1);
    let expected = [
        format!("host.connectivity {dead}"),
        format!("host_network.connectivity {dead}/management"),
        format!("host_network.connectivity {dead}/storage"),
        format!("host_network.connectivity {half}/storage"),
    ];
    assert_eq!(lab.zeros(), expected.into(), "no other host is lost");
    wait_for("the loss to be logged", || {
        let log = agent.log();
        (log.contains("unreachable on every network") && log.contains(&format!("{half}/storage")))
            .then_some(())
    });

    for network in NETWORKS {
        lab.cut(7, network, false);
    }
    lab.wait_for_latest("host.connectivity", &dead, 1.0, 2);
}

/// Injects a fault on the controller's side, first on one network and then on both, and checks that no host is
/// reported as lost. After recovery, a host that is really cut off must be detected.
fn assert_observer_fault_is_not_a_loss(
    reason: i32,
    fail: impl Fn(&ProbeLab, &str),
    heal: impl Fn(&ProbeLab, &str),
) {
    let (lab, _collector, agent) = start_lab(12);
    fail(&lab, "management");
    lab.wait_for_failures("host_network/management", reason);
    lab.wait_for_latest("host.connectivity", &host(3), 1.0, 2);
    let known = lab.volumes(
        "host_network.connectivity",
        &format!("{}/management", host(3)),
    );
    fail(&lab, "storage");
    lab.wait_for_failures("host_network/storage", reason);
    lab.wait_for_failures("host_network/management", reason);
    assert_eq!(lab.zeros(), BTreeSet::new(), "the fault is our own");
    let still = lab.volumes(
        "host_network.connectivity",
        &format!("{}/management", host(3)),
    );
    assert_eq!(known.len(), still.len(), "no host is reported as up either");

    for network in NETWORKS {
        heal(&lab, network);
    }
    lab.wait_for_latest(
        "host_network.connectivity",
        &format!("{}/management", host(3)),
        1.0,
        2,
    );
    lab.wait_for_latest(
        "host_network.connectivity",
        &format!("{}/storage", host(3)),
        1.0,
        2,
    );
    wait_for("the recovery to be logged", || {
        agent.log().contains("recovered").then_some(())
    });
    assert_eq!(lab.zeros(), BTreeSet::new());
    for network in NETWORKS {
        lab.cut(3, network, true);
    }
    lab.wait_for_latest("host.connectivity", &host(3), 0.0, 2);
    let zeros = lab.zeros();
    assert!(
        zeros.iter().all(|zero| zero.contains(&host(3))),
        "{zeros:?}"
    );
}

#[test]
fn observer_link_down_marks_no_host_as_lost() {
    assert_observer_fault_is_not_a_loss(
        8,
        |lab, network| {
            lab.inside("ctl", &format!("ip link set {} down", interface(network)));
        },
        |lab, network| {
            lab.inside("ctl", &format!("ip link set {} up", interface(network)));
        },
    );
}

#[test]
fn observer_cable_pull_marks_no_host_as_lost() {
    assert_observer_fault_is_not_a_loss(
        24,
        |lab, network| {
            lab.inside("switch", &format!("ip link set {} down", port(network).0));
        },
        |lab, network| {
            lab.inside("switch", &format!("ip link set {} up", port(network).0));
        },
    );
}

#[test]
fn observer_switch_port_failure_marks_no_host_as_lost() {
    assert_observer_fault_is_not_a_loss(
        24,
        |lab, network| {
            lab.inside(
                "switch",
                &format!("ip link set {} nomaster", port(network).0),
            );
        },
        |lab, network| {
            let (port, bridge) = port(network);
            lab.inside("switch", &format!("ip link set {port} master {bridge}"));
        },
    );
}

#[test]
fn observer_firewall_marks_no_host_as_lost() {
    let rule = |network: &str, verb: &str| {
        if network == "management" {
            format!("iptables {verb} OUTPUT -p icmp --icmp-type echo-request -j DROP")
        } else {
            format!("ip6tables {verb} OUTPUT -p ipv6-icmp --icmpv6-type echo-request -j DROP")
        }
    };
    assert_observer_fault_is_not_a_loss(
        2,
        |lab, network| {
            lab.inside("ctl", &rule(network, "-A"));
        },
        |lab, network| {
            lab.inside("ctl", &rule(network, "-D"));
        },
    );
}

/// Interrupts both of the observer's networks at once. The outages begin and end in the middle of rounds, with at
/// most one outage per round.
#[test]
fn short_observer_outages_mark_no_host_as_lost() {
    let (lab, _collector, _agent) = start_lab(60);
    for (after_round_ms, outage_ms) in [
        (0, 600),
        (250, 300),
        (250, 600),
        (400, 250),
        (500, 300),
        (500, 450),
        (650, 300),
        (650, 500),
        // The outages above are short enough for probe retries to hide them. This outage covers a whole round, so
        // the observer must notice it.
        (250, 2200),
    ] {
        let before = lab.rounds();
        wait_for("the next round", || (lab.rounds() > before).then_some(()));
        wait_ms(after_round_ms);
        lab.inside(
            "switch",
            "for p in ctl-bm ctl-bs; do ip link set $p nomaster; done",
        );
        wait_ms(outage_ms);
        lab.inside(
            "switch",
            "ip link set ctl-bm master bm; ip link set ctl-bs master bs",
        );
        let before = lab.rounds();
        wait_for("it to be over", || {
            (lab.rounds() > before + 1).then_some(())
        });
    }
    assert_eq!(lab.zeros(), BTreeSet::new());
    assert!(
        lab.without_witness() > 0,
        "no outage was noticed, so the test proves nothing"
    );
}

#[test]
fn under_packet_loss_a_dead_host_stays_down_and_live_hosts_stay_up() {
    let (lab, _collector, _agent) = start_lab(4);
    for rule in ["INPUT -i", "OUTPUT -o"] {
        for farm in ["farm1", "farm2"] {
            let loss = "-m statistic --mode random --probability 0.3 -j DROP";
            lab.inside(farm, &format!("iptables -A {rule} mg0 {loss}"));
        }
    }
    // Host 2 is then reachable only over the lossy network.
    lab.cut(2, "storage", true);
    for network in NETWORKS {
        lab.cut(3, network, true);
    }
    lab.wait_for_latest("host.connectivity", &host(3), 0.0, 8);
    let undecided = "SELECT count(*) AS n FROM (SELECT s.timestamp AS at, sum(r.resource_id = 'compute-3') AS verdicts \
         FROM sample s JOIN meter m ON m.id = s.meter_id JOIN resource r ON r.internal_id = s.resource_id \
         WHERE m.name = 'host.connectivity' GROUP BY 1) WHERE verdicts = 0 AND at > (SELECT min(s.timestamp) \
         FROM sample s JOIN meter m ON m.id = s.meter_id WHERE m.name = 'host.connectivity' AND s.volume = 0)";
    assert_eq!(lab.number(undecided), 0, "rounds without its verdict");
    let expected = [
        "host.connectivity compute-3",
        "host_network.connectivity compute-2/storage",
        "host_network.connectivity compute-3/management",
        "host_network.connectivity compute-3/storage",
    ];
    assert_eq!(lab.zeros(), expected.map(str::to_owned).into());
}

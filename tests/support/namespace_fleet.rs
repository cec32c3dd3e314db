//! A small cloud in network namespaces: compute nodes, controllers and a storage gateway, running
//! the shipped pipeline on one SQLite database.
//!
//! Every machine has an address on the storage network 10.79.1.0/24 and on the management network 10.79.2.0/24. The
//! last octet is 10 + N for node N, N for controller N, and 250 for the gateway.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use ha_model::UtcTime;
use ha_support::clock;
use nix::sys::signal::Signal;
use serde_json::Value as Json;
use tempfile::TempDir;

use super::loopback::{SECRET, host_key, host_keys};
use super::process::Process;
use super::safeguards::SafeguardFiles;
use super::store::block;
use super::{program, query, run, run_unchecked, status, wait_until, write_private};

/// The interface names, each with the third octet of its network.
const NETWORKS: [(&str, u8); 2] = [("st", 1), ("mg", 2)];

static CLOUDS: AtomicU32 = AtomicU32::new(0);

pub struct NamespaceFleet {
    prefix: String,
    /// The last octet of each machine's addresses.
    machines: BTreeMap<String, usize>,
    /// The machines that run a collector.
    controllers: Vec<String>,
    /// The running daemons by machine and program.
    daemons: BTreeMap<(String, &'static str), Process>,
    /// The third octet of the network that carries the readings.
    pub reporting_network: u8,
    /// Additional configuration lines for every daemon.
    pub options: String,
    /// Maps each machine that has libvirt domains to the XML file that defines them.
    hypervisors: BTreeMap<String, String>,
    folder: TempDir,
}

pub const AGENT: &str = "ceilometer-polling-ha";
pub const COLLECTOR: &str = "ceilometer-collector-ha";

impl NamespaceFleet {
    /// Builds the machines `node-N` and `ctl-N`. Without controllers, every node runs a collector.
    pub fn new(nodes: usize, controllers: usize) -> Self {
        let named = |kind: &'static str, count, offset| {
            (1..=count).map(move |n| (format!("{kind}-{n}"), offset + n))
        };
        let machines = named("node", nodes, 10).chain(named("ctl", controllers, 0));
        let machines: BTreeMap<String, usize> = machines.chain([("gw".into(), 250)]).collect();
        let kind = if controllers == 0 { "node" } else { "ctl" };
        let controllers = machines.keys().filter(|name| name.starts_with(kind));
        let number = CLOUDS.fetch_add(1, Ordering::Relaxed);
        let cloud = NamespaceFleet {
            prefix: format!("hac{}-{number}", std::process::id()),
            controllers: controllers.cloned().collect(),
            machines,
            daemons: BTreeMap::new(),
            reporting_network: 2,
            options: String::new(),
            hypervisors: BTreeMap::new(),
            folder: tempfile::tempdir().unwrap(),
        };
        let switch = cloud.namespace("switch");
        run(Command::new("ip").args(["netns", "add", &switch]));
        cloud.inside(
            "switch",
            "for b in st mg; do ip link add $b up type bridge; done",
        );
        for (machine, last) in &cloud.machines {
            run(Command::new("ip").args(["netns", "add", &cloud.namespace(machine)]));
            for (name, net) in NETWORKS {
                let link = format!(
                    "ip link set lo up; ip link add {name} up type veth peer name {machine}-{name} netns {switch}; \
                     ip addr add 10.79.{net}.{last}/24 dev {name}; \
                     ip -n {switch} link set {machine}-{name} master {name} up"
                );
                cloud.inside(machine, &link);
            }
        }
        let pipeline = include_str!("../../pipeline_ha.yaml");
        fs::write(cloud.path("pipeline_ha.yaml"), pipeline).unwrap();
        fs::write(cloud.path("hypervisor.xml"), "<node/>").unwrap();
        cloud
    }

    /// Starts all daemons, and waits until every node is up and answers every controller's probes.
    pub fn start(mut self) -> Self {
        for controller in self.controllers.clone() {
            self.spawn(&controller, COLLECTOR);
        }
        let machines = self.machines.keys().filter(|name| *name != "gw");
        for machine in Vec::from_iter(machines.cloned()) {
            self.spawn(&machine, AGENT);
        }
        self.wait_until_healthy();
        self
    }

    /// Waits until the status shows no problems and all probes succeed.
    #[track_caller]
    pub fn wait_until_healthy(&self) {
        let nodes = || self.machines.keys().filter(|name| name.starts_with("node"));
        self.wait_for_status("a healthy cloud", |status| {
            let is_healthy = |node: &String| {
                let hosts = status["hosts"].as_array().unwrap();
                let Some(host) = hosts.iter().find(|host| host["host"] == **node) else {
                    return false;
                };
                let probes = host["outside"].as_array().unwrap().iter();
                let observers = self.controllers.iter().filter(|name| *name != node);
                host["storage"]["verdict"] == "reachable"
                    && probes.filter(|probe| probe["answers"] == true).count() == observers.count()
            };
            nodes().all(is_healthy) && problems(status).is_empty()
        });
    }

    /// Starts a daemon on a machine.
    pub fn spawn(&mut self, machine: &str, daemon: &'static str) {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespace(machine)]);
        let identity = self.path(&format!("{machine}-identity"));
        if identity.exists() {
            // The bind mounts affect only this daemon, because `ip netns exec` creates a private mount namespace.
            let line = format!(
                "mount --bind \"$RUNTIME_DIRECTORY/boot_id\" /proc/sys/kernel/random/boot_id; {}; exec \"$@\"",
                self.safeguards(machine).mount_commands()
            );
            command.env("RUNTIME_DIRECTORY", identity);
            command.args(["sh", "-ec", &line, "sh"]);
        }
        command.arg(program(daemon));
        command.arg("--config-file").arg(self.config(machine));
        let log = self.path(&format!("{machine}-{daemon}.log"));
        let process = Process::start(&mut command, &log);
        if daemon == COLLECTOR {
            process.wait_for_log("listening for UDP");
        }
        self.daemons.insert((machine.to_owned(), daemon), process);
    }

    /// Simulates a boot: daemons started on this machine afterwards see this system UUID and a new boot ID.
    pub fn boot(&self, machine: &str, system_uuid: &str) {
        let identity = self.path(&format!("{machine}-identity"));
        fs::create_dir_all(&identity).unwrap();
        fs::write(identity.join("system_uuid"), system_uuid).unwrap();
        let boot_id = fs::read("/proc/sys/kernel/random/uuid").unwrap();
        fs::write(identity.join("boot_id"), boot_id).unwrap();
        let nova = "[libvirt]\nimages_type = rbd\nimages_rbd_pool = vms\n";
        fs::write(identity.join("nova.conf"), nova).unwrap();
        self.safeguards(machine).prevent_autostart();
    }

    /// The safeguards that a machine's agent sees after [`Self::boot`].
    pub fn safeguards(&self, machine: &str) -> SafeguardFiles {
        SafeguardFiles::in_folder(self.path(&format!("{machine}-safeguards")))
    }

    /// Replaces a machine's libvirt domains. The test driver reads its file only when a client connects, so a running
    /// agent is reloaded with a new URI.
    pub fn set_domains(&mut self, machine: &str, xml: &str) {
        let name = format!("{machine}-{}.xml", clock::wall().as_nanos());
        fs::write(self.path(&name), format!("<node>{xml}</node>")).unwrap();
        self.hypervisors.insert(machine.to_owned(), name);
        if let Some(agent) = self.daemons.get(&(machine.to_owned(), AGENT)) {
            self.config(machine);
            agent.signal(Signal::SIGHUP);
        }
    }

    /// Transfers ownership of a running daemon to the caller.
    pub fn take(&mut self, machine: &str, daemon: &'static str) -> Process {
        self.daemons.remove(&(machine.to_owned(), daemon)).unwrap()
    }

    /// Sets a machine's switch ports `down` or `up`.
    pub fn set_links(&self, machine: &str, state: &str) {
        let links = NETWORKS.map(|(name, _)| format!("ip link set {machine}-{name} {state}"));
        self.inside("switch", &links.join("; "));
    }

    /// Simulates a power failure.
    pub fn power_off(&mut self, machine: &str) {
        self.set_links(machine, "down");
        self.daemons.retain(|(host, _), _| host != machine);
    }

    #[track_caller]
    pub fn inside(&self, machine: &str, line: &str) {
        let namespace = self.namespace(machine);
        run(Command::new("ip").args(["netns", "exec", &namespace, "sh", "-ec", line]));
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Returns the output of `compute-ha status --format json`.
    pub fn status(&self) -> Option<Json> {
        status(&self.path("gw.conf")).or_else(|| status(&self.config("gw")))
    }

    /// Waits until the status satisfies the predicate, and returns it.
    #[track_caller]
    pub fn wait_for_status(&self, what: &str, mut predicate: impl FnMut(&Json) -> bool) -> Json {
        wait_until(what, || match self.status() {
            Some(status) if predicate(&status) => Ok(status),
            Some(status) => Err(format!("{:#}", status["problems"])),
            None => Err("no status".to_owned()),
        })
    }

    /// Waits for a problem, given as `KIND HOST`, and returns it.
    #[track_caller]
    pub fn wait_for_problem(&self, name: &str) -> Json {
        let status = self.wait_for_status(name, |status| problem(status, name).is_some());
        problem(&status, name).unwrap().clone()
    }

    /// Polls the status for `seconds` and asserts that the predicate always holds.
    #[track_caller]
    pub fn assert_for(&self, seconds: u64, holds: impl Fn(&Json) -> bool) {
        let until = clock::now() + Duration::from_secs(seconds);
        self.wait_for_status("the end of the observation", |status| {
            assert!(holds(status), "{:#}", status["problems"]);
            clock::now() > until
        });
    }

    /// The hosts that the documented SQL query returns as dead.
    pub fn dead_hosts(&self) -> Vec<String> {
        let rows = query(&self.path("ha.sqlite"), block("dead_hosts").unwrap());
        let host = |row: &Json| row["host"].as_str().unwrap().to_owned();
        rows.iter().map(host).collect()
    }

    /// Runs `compute-ha`, and returns its exit code and output.
    pub fn compute_ha(&self, arguments: &[&str]) -> (Option<i32>, String) {
        let mut command = Command::new(program("compute-ha"));
        command.args(arguments).env("COLUMNS", "400");
        let output = run_unchecked(command.arg("--config-file").arg(self.config("gw")));
        let text = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8(text).unwrap())
    }

    /// Writes a machine's configuration.
    pub fn config(&self, machine: &str) -> PathBuf {
        let is_controller = self.controllers.iter().any(|name| name == machine);
        let namespaces = match (machine.starts_with("node"), is_controller) {
            (true, true) => "compute, central",
            (true, false) => "compute",
            (false, _) => "central",
        };
        let address = |name| format!("10.79.{}.{}", self.reporting_network, self.machines[name]);
        let collectors = Vec::from_iter(self.controllers.iter().map(address)).join(", ");
        let (folder, options) = (self.folder.path().display(), &self.options);
        let hypervisor = self.hypervisors.get(machine);
        let hypervisor = hypervisor.map_or("hypervisor.xml", String::as_str);
        let observers = self.controllers.join(", ");
        let key_file = self.path(&format!("{machine}.key"));
        if !key_file.exists() {
            write_private(&key_file, host_key(machine).issued());
        }
        if !self.path("host_keys").exists() {
            write_private(&self.path("host_keys"), host_keys());
        }
        let text = format!(
            "[DEFAULT]\nhost = {machine}\nstate_path = {folder}/{machine}\npolling_namespaces = {namespaces}\n\
             [compute]\nstorage_server_address = 10.79.1.250\nlibvirt_uri = test://{folder}/{hypervisor}\n\
             [database]\nconnection = sqlite:///{folder}/ha.sqlite\n\
             [collector]\nhost_keys_file = host_keys\nobservers = {observers}\n\
             [publisher]\nhost_key_file = {machine}.key\ntelemetry_secret = {SECRET}\nallow_weak_secret = true\ncollectors = {collectors}\n{options}\n"
        );
        let path = self.path(&format!("{machine}.conf"));
        fs::write(&path, text).unwrap();
        path
    }

    /// Returns the path of a machine's network namespace.
    pub fn network(&self, machine: &str) -> PathBuf {
        PathBuf::from("/run/netns").join(self.namespace(machine))
    }

    fn namespace(&self, machine: &str) -> String {
        format!("{}-{machine}", self.prefix)
    }
}

impl Drop for NamespaceFleet {
    fn drop(&mut self) {
        self.daemons.clear();
        for machine in self.machines.keys().map(String::as_str).chain(["switch"]) {
            run_unchecked(Command::new("ip").args(["netns", "del", &self.namespace(machine)]));
        }
    }
}

/// Returns the problems in a status. Each is formatted as `KIND HOST`, or as `KIND` alone if it concerns no single
/// host.
pub fn problems(status: &Json) -> Vec<String> {
    status["problems"]
        .as_array()
        .unwrap()
        .iter()
        .map(name_of)
        .collect()
}

/// The first problem with this name.
pub fn problem<'s>(status: &'s Json, name: &str) -> Option<&'s Json> {
    let mut all = status["problems"].as_array().unwrap().iter();
    all.find(|problem| name_of(problem) == name)
}

/// The hosts that a status reports as silent or dead.
pub fn missing_hosts(status: &Json) -> Vec<String> {
    let mut names = problems(status);
    names.retain(|name| name.starts_with("host_"));
    names
}

/// Returns the time at which a problem began.
pub fn since(problem: &Json) -> UtcTime {
    UtcTime::parse(problem["since"].as_str().unwrap()).unwrap()
}

/// A problem's description.
pub fn words(problem: &Json) -> &str {
    problem["words"].as_str().unwrap()
}

fn name_of(problem: &Json) -> String {
    let parts = [&problem["kind"], &problem["host"]].map(Json::as_str);
    Vec::from_iter(parts.into_iter().flatten()).join(" ")
}

//! Tests the mount of Nova's instances directory, and the node's safeguards. bindfs stands in for GlusterFS.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ha_config::Scope;
use ha_db::Database;
use ha_decider::daemon::{Evidence, Topology};
use ha_decider_core::Host;
use ha_model::Secret;
use ha_support::clock;
use nix::sys::signal::Signal;
use serde_json::json;
use tokio::runtime::Runtime;

use crate::support::diagnostics::DiagnosticReport;
use crate::support::one_node::{AgentConfig, HOST, OneNode};
use crate::support::process::Process;
use crate::support::safeguards::SafeguardFiles;
use crate::support::{program, query, run, run_unchecked, status, wait_for, wait_for_value};

const UUID: &str = "00000000-0000-4000-8000-000000000001";
const UNAVAILABLE: &str = "unknown:unavailable";

/// A node whose agent receives the host's mounts and unmounts in a namespace of its own, as under its systemd unit.
struct Node {
    lab: OneNode,
    /// A shared mount, since the machine's root may be private.
    state: PathBuf,
    instances: PathBuf,
    safeguards: SafeguardFiles,
}

impl Node {
    fn new() -> Self {
        let lab = OneNode::new();
        let state = lab.path("nova");
        let instances = state.join("instances");
        let own_directory = lab.path("filer:/nova").join(UUID);
        fs::create_dir_all(&instances).unwrap();
        fs::create_dir_all(&own_directory).unwrap();
        fs::write(own_directory.join("disk"), "").unwrap();
        run(Command::new("mount")
            .args(["--bind", "--make-shared"])
            .args([&state, &state]));
        Node {
            safeguards: SafeguardFiles::in_folder(lab.path("safeguards")),
            lab,
            state,
            instances,
        }
    }

    /// Everything before the colon of the source's path passes for the server's name.
    fn share(&self) -> String {
        format!("glusterfs:{}", self.lab.path("filer:/nova").display())
    }

    /// Returns the file system's server.
    fn mount(&self) -> Process {
        let mut bindfs = Command::new("bindfs");
        bindfs.args(["-f", "-o", "subtype=glusterfs"]);
        bindfs.arg(self.lab.path("filer:/nova"));
        let server = Process::start(bindfs.arg(&self.instances), &self.lab.path("bindfs.log"));
        wait_for("the mount", || {
            self.instances.join(UUID).exists().then_some(())
        });
        server
    }

    fn unmount(&self) {
        run(Command::new("umount")
            .args(["--lazy", "--no-canonicalize"])
            .arg(&self.instances));
    }

    fn guest(&self) -> String {
        let directory = self.instances.display();
        format!(
            "<domain type='test'><name>guest</name><uuid>{UUID}</uuid><memory>8192</memory>\
             <os><type>hvm</type></os><devices><disk type='file'><source file='{directory}/{UUID}/disk'/>\
             <target dev='vda'/></disk></devices></domain>"
        )
    }

    /// Starts the agent. At an interval of ten minutes, a test sees no scheduled instance poll but the first.
    fn agent(&self, guests: &str, interval: &'static str) -> Process {
        let mut command = self.agent_command(guests, interval);
        Process::start(&mut command, &self.lab.path("agent.log"))
    }

    fn check(&self) -> DiagnosticReport {
        DiagnosticReport::by(self.agent_command(&self.guest(), "1").arg("--check"))
    }

    fn agent_command(&self, guests: &str, interval: &'static str) -> Command {
        let xml = self.lab.path("node.xml");
        fs::write(&xml, format!("<node>{guests}</node>")).unwrap();
        let lines = format!("libvirt_uri = test://{}", xml.display());
        let config = self.lab.agent_config(&AgentConfig {
            interval,
            meters: "[compute.heartbeat, storage_connectivity, instance.*]",
            ..AgentConfig::new(&["10.77.1.11"]).compute(&lines)
        });
        let mut command = self.lab.command("node", Path::new("unshare"));
        let line = format!("{}; exec \"$@\"", self.safeguards.mount_commands());
        command.args(["--mount", "--propagation=slave", "sh", "-ec", &line, "sh"]);
        command.arg(program("ceilometer-polling-ha"));
        command.env("RUNTIME_DIRECTORY", self.lab.folder.path());
        command.arg("--config-file").arg(config);
        command
    }

    fn wait_for_guest_on(&self, store: &str) {
        let sql = "SELECT metadata ->> '$.disks[0]' AS disk, metadata ->> '$.nova_storage[0]' AS store \
                   FROM ha_present WHERE meter = 'instance.state'";
        let expected = vec![json!({"disk": store, "store": store})];
        wait_for_value("the guest's disk", &expected, || {
            query(&self.lab.database(), sql)
        });
    }

    /// Waits until `status` reports this fault of the directory, or none.
    fn wait_for_problem(&self, fault: Option<&str>) {
        let directory = self.instances.display();
        let expected = fault.map(|fault| json!(format!("{directory}: {fault}")));
        wait_for_value("the problem", &expected, || {
            let fleet = status(&self.lab.path("collector.conf")).unwrap();
            let mut problems = fleet["problems"].as_array().unwrap().iter();
            let problem = problems.find(|problem| problem["subject"] == "instances_path");
            problem.map(|problem| problem["evidence"].clone())
        });
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        run_unchecked(Command::new("umount").arg("--lazy").arg(&self.state));
    }
}

/// The decider's incremental view of the lab's database.
struct Decider {
    database: Database,
    evidence: Evidence,
    hosts: BTreeMap<String, Host>,
    runtime: Runtime,
}

impl Decider {
    fn of(lab: &OneNode) -> Self {
        let runtime = Runtime::new().unwrap();
        let url = Secret::new(format!("sqlite:///{}", lab.database().display()));
        let loaded = ha_config::load(Scope::Everything, &[], &[], "ctl", true).unwrap();
        let settings = loaded.settings.decider;
        Decider {
            database: runtime.block_on(Database::open_read_only(&url)).unwrap(),
            evidence: Evidence::new(Topology::from(&settings)),
            hosts: BTreeMap::new(),
            runtime,
        }
    }

    fn host(&mut self) -> Option<&Host> {
        let wanted = BTreeSet::new();
        let pass = self.evidence.read(&self.database, &mut self.hosts, wanted);
        self.runtime.block_on(pass).unwrap();
        self.hosts.get(HOST)
    }

    /// Waits for `prevents_autostart` and `requires_mount`.
    fn wait_for_safeguards(&mut self, expected: [bool; 2]) {
        wait_for_value("the safeguards", &Some(expected), || {
            let safeguards = self.host()?.safeguards;
            Some([safeguards.prevents_autostart, safeguards.requires_mount])
        });
    }

    fn stores(&mut self) -> Vec<String> {
        let host = self.host();
        host.map_or_else(Vec::new, |host| host.hosting.nova_storage.clone())
    }

    /// Waits for less time than the rolling refresh takes.
    fn wait_for(&mut self, event: &str, store: &str) {
        let began = clock::now();
        wait_for_value(event, &vec![store.to_owned()], || self.stores());
        println!("{event}: {store} after {:.1?}", clock::now() - began);
    }
}

#[test]
fn the_decider_learns_of_a_lost_mount_and_the_guest_keeps_its_store() {
    let node = Node::new();
    let share = node.share();
    let _first = node.mount();
    let _collector = node.lab.collector();
    let _agent = node.agent(&node.guest(), "600");
    let mut decider = Decider::of(&node.lab);
    decider.wait_for("the start", &share);
    node.wait_for_problem(None);

    node.unmount();
    decider.wait_for("the unmount", UNAVAILABLE);
    node.wait_for_problem(Some(&format!("{share} is no longer mounted")));
    node.wait_for_guest_on(&share);

    let second = node.mount();
    decider.wait_for("the remount", &share);
    node.wait_for_problem(None);

    second.kill();
    decider.wait_for("the crash", UNAVAILABLE);
    node.wait_for_problem(Some("Transport endpoint is not connected (os error 107)"));
    node.wait_for_guest_on(&share);

    node.unmount();
    let _third = node.mount();
    decider.wait_for("the repair", &share);
}

#[test]
fn a_mount_that_appears_after_the_boot_is_reported_for_the_host_and_its_guest() {
    let node = Node::new();
    let share = node.share();
    let _collector = node.lab.collector();
    let _agent = node.agent(&node.guest(), "600");
    node.wait_for_guest_on("unknown:file");
    let mut decider = Decider::of(&node.lab);
    assert!(!decider.stores().contains(&share));

    let _server = node.mount();
    decider.wait_for("the mount", &share);
    node.wait_for_guest_on(&share);
}

#[test]
fn a_stray_file_below_an_unmounted_volume_is_not_a_local_disk() {
    for directory in ["/var/lib/nova/mnt/a", "/var/lib/nova-mnt/a"] {
        let node = Node::new();
        let _collector = node.lab.collector();
        let guest = node
            .guest()
            .replace(node.instances.to_str().unwrap(), directory);
        let agent = node.agent_command(&guest, "1");
        let script = format!(
            "mount -t tmpfs lib /var/lib; install -D /dev/null {directory}/{UUID}/disk; exec \"$@\""
        );
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-ec", &script, "sh"]);
        command.arg(agent.get_program()).args(agent.get_args());
        let _agent = Process::start(&mut command, &node.lab.path("agent.log"));
        node.wait_for_guest_on("unknown:file");
    }
}

#[test]
fn a_hung_mount_of_an_empty_host_is_unavailable_and_blocks_no_poll() {
    let node = Node::new();
    let share = node.share();
    let nova_conf = format!("[DEFAULT]\nstate_path = {}\n", node.state.display());
    fs::write(node.lab.path("nova.conf"), nova_conf).unwrap();
    let server = node.mount();
    let _collector = node.lab.collector();
    let _agent = node.agent("", "1");
    let mut decider = Decider::of(&node.lab);
    decider.wait_for("the start", &share);

    server.signal(Signal::SIGSTOP);
    decider.wait_for("the hang", UNAVAILABLE);
    node.wait_for_problem(Some("the mount does not respond"));
    let sql = "SELECT rounds FROM ha_present WHERE meter = 'instance.round'";
    let polls = || {
        query(&node.lab.database(), sql)[0]["rounds"]
            .as_i64()
            .unwrap()
    };
    let before = polls();
    wait_for("further polls", || (polls() >= before + 3).then_some(()));

    server.signal(Signal::SIGCONT);
    decider.wait_for("the recovery", &share);
}

#[test]
fn an_empty_host_without_novas_configuration_reports_unknown_storage() {
    let node = Node::new();
    let _collector = node.lab.collector();
    let _agent = node.agent("", "1");
    Decider::of(&node.lab).wait_for("the start", "unknown:nova_config");
}

#[test]
fn the_check_and_the_decider_follow_the_safeguards() {
    const MOUNT: (&str, &str) = ("libvirt", "instances directory");
    const AUTOSTART: (&str, &str) = ("libvirt", "autostart");
    let node = Node::new();
    let _server = node.mount();
    let _collector = node.lab.collector();
    let _agent = node.agent(&node.guest(), "1");
    let mut decider = Decider::of(&node.lab);
    // The parent directory is on another mount.
    node.safeguards.require_mount(&node.state);
    decider.wait_for("the start", &node.share());
    decider.wait_for_safeguards([false, false]);
    let report = node.check();
    let remedy = format!("RequiresMountsFor={}", node.instances.display());
    report.expect(MOUNT, "fail", "can start without", &remedy);
    report.expect(AUTOSTART, "warn", "autostart flags", "tmpfiles.d");

    node.safeguards.prevent_autostart();
    node.safeguards.require_mount(&node.instances);
    decider.wait_for_safeguards([false, true]);
    node.check()
        .expect(AUTOSTART, "warn", "is unknown", "nova_config_files");

    fs::write(node.lab.path("nova.conf"), "[DEFAULT]\n").unwrap();
    decider.wait_for_safeguards([true, true]);
    let report = node.check();
    report.expect(MOUNT, "pass", "requires", "");
    report.expect(AUTOSTART, "pass", "nothing starts", "");

    let nova_conf = "[DEFAULT]\nresume_guests_state_on_host_boot = True\n";
    fs::write(node.lab.path("nova.conf"), nova_conf).unwrap();
    decider.wait_for_safeguards([false, true]);
    node.check()
        .expect(AUTOSTART, "warn", "Nova starts", "resume_guests");

    node.unmount();
    decider.wait_for("the unmount", UNAVAILABLE);
    decider.wait_for_safeguards([false, true]);
}

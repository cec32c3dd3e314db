//! A small real Ceph cluster with cephx: monitors and, optionally, one OSD that keeps its data in memory.
//!
//! Each daemon runs in a network namespace, given as a path such as `OneNode::network` returns, and uses the standard
//! ports.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use super::process::Process;
use super::{run, run_unchecked, wait_within};

/// The pool of a cluster that has an OSD.
pub const POOL: &str = "vms";
/// The monitors' port for the protocol msgr2.
pub const PORT_V2: u16 = 3300;
/// The monitors' port for the legacy protocol.
pub const PORT_V1: u16 = 6789;

/// Startup timeout for a daemon on a busy machine.
const START_LIMIT: Duration = Duration::from_secs(90);

/// Settings for a quick start with one OSD and no manager.
const SETTINGS: &str = "
auth_allow_insecure_global_id_reclaim = false
debug_rocksdb = 0
admin_socket =
pid_file =
log_file =
mon_cluster_log_file = /dev/null
mon_data_avail_crit = 0
paxos_propose_interval = 0.05
osd_objectstore = memstore
memstore_device_bytes = 268435456
osd_pool_default_size = 1
osd_pool_default_pg_autoscale_mode = off
osd_crush_chooseleaf_type = 0
osd_class_update_on_start = false
osd_class_load_list = lock rbd
osd_op_num_shards = 1
ms_async_op_threads = 1
";

/// A running cluster. Its daemons are killed when it is dropped.
pub struct Ceph {
    pub monitors: Vec<Monitor>,
    pub osd: Option<Process>,
    pub fsid: String,
    folder: TempDir,
}

/// One monitor. `process` gives access to its pid, signals and log, which uses Ceph's default levels.
pub struct Monitor {
    pub process: Process,
    pub ip: IpAddr,
    network: PathBuf,
}

impl Monitor {
    /// Returns the monitor's msgr2 address.
    pub fn address(&self) -> SocketAddr {
        SocketAddr::new(self.ip, PORT_V2)
    }

    /// Returns the monitor's address for the legacy protocol.
    pub fn legacy_address(&self) -> SocketAddr {
        SocketAddr::new(self.ip, PORT_V1)
    }
}

impl Ceph {
    /// Starts one monitor for each pair of network namespace and IP address, and waits until all monitors are in the
    /// quorum.
    pub fn monitors_only(locations: &[(PathBuf, &str)]) -> Ceph {
        let mut ceph = Ceph {
            monitors: Vec::new(),
            osd: None,
            fsid: new_uuid(),
            folder: tempfile::tempdir().unwrap(),
        };
        let ips = Vec::from_iter(
            locations
                .iter()
                .map(|(_, ip)| ip.parse::<IpAddr>().unwrap()),
        );
        ceph.write_files(&ips);
        for (index, (network, _)) in locations.iter().enumerate() {
            let mut mkfs = ceph.daemon(network, "ceph-mon", &monitor_name(index));
            mkfs.arg("--mkfs").arg("--monmap").arg(ceph.path("monmap"));
            run(mkfs.arg("--keyring").arg(ceph.path("keyring")));
            ceph.monitors.push(Monitor {
                process: ceph.start_daemon(network, "ceph-mon", &monitor_name(index)),
                ip: ips[index],
                network: network.clone(),
            });
        }
        ceph.wait_for_quorum();
        ceph
    }

    /// Starts the monitors and one OSD in the first monitor's namespace, and creates [`POOL`].
    pub fn start(locations: &[(PathBuf, &str)]) -> Ceph {
        let mut ceph = Ceph::monitors_only(locations);
        let (network, uuid) = (&locations[0].0, new_uuid());
        ceph.admin(&["osd", "new", &uuid]);
        fs::create_dir(ceph.path("osd.0")).unwrap();
        let mut mkfs = ceph.daemon(network, "ceph-osd", "0");
        run(mkfs.args(["--mkfs", "--no-mon-config", "--osd-uuid", &uuid]));
        ceph.osd = Some(ceph.start_daemon(network, "ceph-osd", "0"));
        ceph.admin(&["osd", "pool", "create", POOL, "1"]);
        wait_within(START_LIMIT, "the OSD to be up", || {
            let map = ceph.query(&["osd", "dump"])?;
            (map["osds"][0]["up"] == 1)
                .then_some(())
                .ok_or(map.to_string())
        });
        ceph
    }

    /// Restarts a monitor, killing it first if it is still running. Does not wait for a quorum.
    pub fn restart_monitor(&mut self, index: usize) {
        let Monitor {
            process,
            ip,
            network,
        } = self.monitors.remove(index);
        drop(process);
        let monitor = Monitor {
            process: self.start_daemon(&network, "ceph-mon", &monitor_name(index)),
            ip,
            network,
        };
        self.monitors.insert(index, monitor);
    }

    /// Waits until every monitor is in the quorum.
    pub fn wait_for_quorum(&self) {
        wait_within(START_LIMIT, "all monitors to be in the quorum", || {
            let status = self.query(&["quorum_status"])?;
            (status["quorum"].as_array().map(Vec::len) == Some(self.monitors.len()))
                .then_some(())
                .ok_or(status.to_string())
        });
    }

    /// The value of `mon_host`, such as `[v2:10.77.1.11:3300,v1:10.77.1.11:6789]`.
    pub fn mon_host(&self) -> String {
        let vectors = self.monitors.iter().map(|one| address_vector(one.ip));
        Vec::from_iter(vectors).join(",")
    }

    /// Returns the path of a `ceph.conf` that authenticates as `client.admin`.
    pub fn config(&self) -> PathBuf {
        self.path("ceph.conf")
    }

    /// Runs `ceph` as the administrator in the first monitor's namespace, and returns its output.
    #[track_caller]
    pub fn admin(&self, arguments: &[&str]) -> String {
        run(self.client("ceph").args(arguments))
    }

    /// Runs `rbd` as the administrator in the first monitor's namespace, and returns its output.
    #[track_caller]
    pub fn rbd(&self, arguments: &[&str]) -> String {
        run(self.client("rbd").args(arguments))
    }

    /// Creates the user `client.NAME` with capabilities such as `["mon", "allow r"]`, and returns its key.
    pub fn add_user(&self, name: &str, capabilities: &[&str]) -> String {
        let name = format!("client.{name}");
        let arguments = [&["auth", "get-or-create-key", &name], capabilities].concat();
        self.admin(&arguments).trim().to_owned()
    }

    /// Creates a 16 MiB image in [`POOL`], and returns its file name for QEMU's RBD driver (format `raw`).
    pub fn create_image(&self, name: &str) -> String {
        let image = format!("{POOL}/{name}");
        self.rbd(&["create", "--size=16", &image]);
        format!("rbd:{image}:conf={}", self.config().display())
    }

    /// Starts a QEMU client that opens a new image, and is idle from then on.
    pub fn start_client(&self, network: &Path, name: &str) -> Process {
        let mut command = inside(network, "stdbuf");
        command.args([
            "-oL",
            "qemu-io",
            "--format=raw",
            "-c",
            "write 0 4k",
            "-c",
            "sleep 3600000",
            &self.create_image(name),
        ]);
        let client = Process::start(&mut command, &self.path(&format!("{name}.log")));
        client.wait_for_log("wrote");
        client
    }

    /// Starts a standby metadata server.
    pub fn start_metadata_server(&self, network: &Path, name: &str) -> Process {
        let keyring = self.path(&format!("mds.{name}.keyring"));
        let user = [
            "auth",
            "get-or-create",
            &format!("mds.{name}"),
            "mon",
            "profile mds",
        ];
        fs::write(&keyring, self.admin(&user)).unwrap();
        let mut command = self.daemon(network, "ceph-mds", name);
        Process::start(
            command.arg("-d").arg("--keyring").arg(keyring),
            &self.path(&format!("mds.{name}.log")),
        )
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn write_files(&self, ips: &[IpAddr]) {
        let (folder, fsid) = (self.folder.path().display(), &self.fsid);
        let mon_host = Vec::from_iter(ips.iter().copied().map(address_vector)).join(",");
        let (first, is_v4) = (ips[0], ips[0].is_ipv4());
        let config = format!(
            "[global]\nfsid = {fsid}\nmon_host = {mon_host}\nkeyring = {folder}/keyring\nrun_dir = {folder}\n\
             crash_dir = {folder}\nmon_data = {folder}/$name\nosd_data = {folder}/$name\n\
             ms_bind_ipv4 = {is_v4}\nms_bind_ipv6 = {}{SETTINGS}\
             [mon]\nadmin_socket = {folder}/$name.asok\n\
             [osd]\npublic_addr = {first}\ncluster_addr = {first}\n",
            !is_v4
        );
        fs::write(self.config(), config).unwrap();

        let entry = |name: &str, mon: &str| {
            let key = run(Command::new("ceph-authtool").arg("--gen-print-key"));
            format!("[{name}]\nkey = {key}caps mon = \"allow {mon}\"\ncaps osd = \"allow *\"\n")
        };
        let users = [
            ("mon.", "*"),
            ("client.admin", "*"),
            ("osd.0", "profile osd"),
        ];
        let keyring = users.map(|(name, mon)| entry(name, mon)).concat();
        fs::write(self.path("keyring"), keyring).unwrap();

        let mut monmap = Command::new("monmaptool");
        monmap.arg("--conf").arg(self.config());
        monmap.args(["--create", "--enable-all-features", "--fsid", fsid]);
        for (index, ip) in ips.iter().enumerate() {
            monmap.args(["--addv", &monitor_name(index), &address_vector(*ip)]);
        }
        run(monmap.arg(self.path("monmap")));
    }

    fn daemon(&self, network: &Path, program: &str, id: &str) -> Command {
        let mut command = inside(network, program);
        command.arg("--conf").arg(self.config()).args(["--id", id]);
        command
    }

    fn start_daemon(&self, network: &Path, program: &str, id: &str) -> Process {
        let log = self.path(&format!("{program}.{id}.log"));
        // `-d` runs the daemon in the foreground and logs to stderr.
        Process::start(self.daemon(network, program, id).arg("-d"), &log)
    }

    fn client(&self, program: &str) -> Command {
        let mut command = inside(&self.monitors[0].network, "timeout");
        command.args([&START_LIMIT.as_secs().to_string(), program]);
        command.arg("--conf").arg(self.config());
        command
    }

    fn query(&self, arguments: &[&str]) -> Result<Value, String> {
        let output = run_unchecked(self.client("ceph").args(arguments).arg("--format=json"));
        serde_json::from_slice(&output.stdout)
            .map_err(|_| String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

/// A command that runs in a network namespace.
pub fn inside(network: &Path, program: &str) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", network.display()));
    command.arg(program);
    command
}

fn monitor_name(index: usize) -> String {
    format!("m{index}")
}

fn address_vector(ip: IpAddr) -> String {
    let [v2, v1] = [PORT_V2, PORT_V1].map(|port| SocketAddr::new(ip, port));
    format!("[v2:{v2},v1:{v1}]")
}

fn new_uuid() -> String {
    let uuid = fs::read_to_string("/proc/sys/kernel/random/uuid").unwrap();
    uuid.trim().to_owned()
}

/// Extracts the recommended Ceph monitor capabilities from the fence devices guide.
pub fn documented_capabilities() -> &'static str {
    let guide = include_str!("../../docs/guide/fence-devices.md");
    let (_, rest) = guide.split_once("client.compute-ha mon '").unwrap();
    rest.split_once('\'').unwrap().0
}

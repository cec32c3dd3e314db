//! Sets up a test region: compute nodes with BMCs, controllers, an OpenStack installation and deciders in `auto`
//! mode.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::Duration;
use std::{fs, iter};

use serde_json::Value as Json;

use super::hardware::{Hardware, NODES, start_bmc, system_uuid};
use crate::support::ceph::{Ceph, documented_capabilities};
use crate::support::fence_devices::{Protocol, SimulatedBmc, write_devices_file, write_script};
use crate::support::namespace_fleet::NamespaceFleet;
use crate::support::openstack::{HttpServer, OpenStack, Request, Response};
use crate::support::process::Process;
use crate::support::{program, query, run, run_unchecked, wait_within, write_private};

/// Timeout for one step of a failover.
pub(crate) const STEP_LIMIT: Duration = Duration::from_secs(180);

/// Decider options with shorter periods than the defaults. The report interval matches the lab's Nova.
const FAST: &str =
    "startup_period = 3\ngrace_period = 5\nnova_report_interval = 2\nrecovery_probation = 3\n";

#[derive(Clone, Copy)]
pub(crate) struct Setup {
    pub(crate) nodes: &'static [&'static str],
    /// How many instances `node-1` has besides [`Region::instances`].
    pub(crate) further_instances: usize,
    /// Whether the decider and Nova use their default timings.
    pub(crate) has_default_times: bool,
    /// Additional lines for the `[decider]` section.
    pub(crate) options: &'static str,
    /// Additional lines for Nova's `[DEFAULT]` section.
    pub(crate) nova_options: &'static str,
    /// The number of controllers. Each one probes the nodes.
    pub(crate) controllers: usize,
    pub(crate) deciders: usize,
    /// The protocol of `node-1`'s BMC. The others use IPMI.
    pub(crate) protocol: Protocol,
    /// Whether the proxy drops Nova's responses to evacuation requests.
    pub(crate) drops_responses: bool,
    /// Whether the gateway and two controllers run Ceph, which is then the last fence level of every node.
    pub(crate) has_ceph: bool,
}

impl Default for Setup {
    fn default() -> Self {
        Setup {
            nodes: &NODES,
            further_instances: 0,
            has_default_times: false,
            options: "",
            nova_options: "",
            controllers: 2,
            deciders: 1,
            protocol: Protocol::Ipmi,
            drops_responses: false,
            has_ceph: false,
        }
    }
}

pub(crate) struct Region {
    /// The decider processes by host name.
    deciders: BTreeMap<String, Process>,
    pub(crate) bmcs: BTreeMap<&'static str, SimulatedBmc>,
    pub(crate) ceph: Option<Ceph>,
    pub(crate) hardware: Hardware,
    pub(crate) lab: Arc<OpenStack>,
    /// The proxy through which the deciders reach Nova.
    pub(crate) proxy: HttpServer,
    /// The instances that start on `node-1`.
    pub(crate) instances: [String; 2],
    config: PathBuf,
    database: PathBuf,
}

impl Region {
    /// Starts the region, and waits until the leader is ready to fence `node-1` in case of a failure.
    pub(crate) fn start(setup: Setup) -> Self {
        let (interval, times) = if setup.has_default_times {
            (10, "")
        } else {
            (2, FAST)
        };
        let lab = Arc::new(OpenStack::with_computes(
            setup.nodes.len(),
            setup.further_instances,
            &format!(
                "[DEFAULT]\nreport_interval = {interval}\nservice_down_time = 60\n{}\n",
                setup.nova_options
            ),
        ));
        let instances = lab.create_servers("small", ["node-1"; 2]);
        let proxy = lab.proxy(move |request, forward| match forward(request) {
            _ if setup.drops_responses && request.is_evacuation() => Response::Raw(Vec::new()),
            response => response,
        });

        let mut cloud = NamespaceFleet::new(setup.nodes.len(), setup.controllers);
        cloud.options = format!(
            "[decider]\nmode = auto\nhttp_listen =\nclouds_file = clouds.yaml\nfence_devices_file = devices.yaml\n{times}{}",
            setup.options
        );
        let endpoint = format!("compute_endpoint_override: {}", proxy.url);
        let clouds_yaml = lab.clouds_yaml("evacuator", &endpoint);
        write_private(&cloud.path("clouds.yaml"), clouds_yaml);
        let protocols = iter::once(setup.protocol).chain(iter::repeat(Protocol::Ipmi));
        let mut bmcs = BTreeMap::new();
        for (node, protocol) in setup.nodes.iter().copied().zip(protocols) {
            cloud.boot(node, &system_uuid(node));
            bmcs.insert(node, start_bmc(&cloud, node, protocol));
        }
        let devices = Vec::from_iter(bmcs.iter().map(|(node, bmc)| (*node, bmc)));
        write_devices_file(&cloud.path("devices.yaml"), &devices);
        let ceph = setup.has_ceph.then(|| add_ceph(&cloud));

        let (config, database) = (cloud.config("gw"), cloud.path("ha.sqlite"));
        let hardware = Hardware::start(cloud, Arc::clone(&lab), setup.nodes);
        let start = |host| start_decider(&hardware.machines().cloud, host);
        let hosts = (1..=setup.deciders).map(|number| format!("ctl-{number}"));
        let region = Region {
            deciders: hosts.map(start).collect(),
            config,
            database,
            ceph,
            hardware,
            bmcs,
            lab,
            proxy,
            instances,
        };
        for id in &region.instances {
            region.wait_until_reported(id);
        }
        region.wait_until_protected("node-1");
        region
    }

    /// Waits until a host is healthy and all its gates are open.
    #[track_caller]
    pub(crate) fn wait_until_protected(&self, host: &str) {
        wait_within(STEP_LIMIT, &format!("open gates for {host}"), || {
            let output = run_unchecked(&mut self.command(&["explain", host]));
            let report: Json = serde_json::from_slice(&output.stdout).unwrap_or_default();
            let assessment = &report["assessment"];
            let mut gates = assessment["gates"].as_array().into_iter().flatten();
            let is_protected = report["source"] == "leader"
                && assessment["verdict"] == "healthy"
                && gates.all(|gate| gate["is_open"] == true);
            let errors = String::from_utf8_lossy(&output.stderr);
            is_protected
                .then_some(())
                .ok_or(format!("{report:#}{errors}"))
        });
    }

    /// Waits until an agent reports the same running state for the instance as Nova does.
    #[track_caller]
    pub(crate) fn wait_until_reported(&self, id: &str) {
        let is_running = self.lab.server(id)["status"] == "ACTIVE";
        let sql = format!(
            "SELECT host FROM ha_present WHERE meter = 'instance.state' AND resource = '{id}' \
             AND place = 'there' AND (value = 1) = {is_running}"
        );
        wait_within(STEP_LIMIT, &format!("an agent to report {id}"), || {
            query(&self.database, &sql).pop().ok_or_else(String::new)
        });
    }

    /// Runs a `compute-ha` command, which must succeed.
    #[track_caller]
    pub(crate) fn compute_ha(&self, arguments: &[&str]) -> Json {
        serde_json::from_str(&run(&mut self.command(arguments))).unwrap()
    }

    /// Simulates a power failure that the BMC reports.
    pub(crate) fn lose_power(&self, node: &str) {
        self.crash(node);
        self.bmcs[node].set_power(false);
    }

    /// Halts a host while leaving it powered on.
    pub(crate) fn crash(&self, node: &str) {
        self.hardware.machines().halt(node);
    }

    pub(crate) fn cut_storage(&self, node: &str) {
        let line = format!("ip link set {node}-st down");
        self.hardware.machines().cloud.inside("switch", &line);
    }

    /// Kills the decider that holds the lease.
    pub(crate) fn kill_leader(&mut self) {
        let lease = query(&self.database, "SELECT host FROM ha_lease");
        let leader = self.deciders.remove(lease[0]["host"].as_str().unwrap());
        leader.unwrap().kill();
    }

    /// Waits until a host's incident is in this state, or requires an operator action with `state` as its code. Returns
    /// the incident record.
    #[track_caller]
    pub(crate) fn wait_for_state(&self, host: &str, state: &str) -> Json {
        let sql = format!("SELECT state, record FROM ha_incident WHERE host = '{host}'");
        wait_within(STEP_LIMIT, &format!("{host} to reach {state}"), || {
            let rows = query(&self.database, &sql);
            assert!(rows.len() <= 1, "one failure has several incidents");
            let row = rows.first().ok_or("no incident")?;
            let record: Json = serde_json::from_str(row["record"].as_str().unwrap()).unwrap();
            let mut needs = record["needs"].as_array().unwrap().iter();
            if row["state"] == state || needs.any(|need| need["code"] == state) {
                Ok(record)
            } else {
                Err(format!("{record:#}"))
            }
        })
    }

    pub(crate) fn evacuations(&self) -> Vec<Request> {
        let requests = self.proxy.requests("").into_iter();
        requests.filter(Request::is_evacuation).collect()
    }

    #[track_caller]
    pub(crate) fn wait_for_evacuation(&self) -> Request {
        wait_within(STEP_LIMIT, "an evacuation request", || {
            self.evacuations()
                .into_iter()
                .next()
                .ok_or_else(String::new)
        })
    }

    /// Checks that the host is powered off and out of service. Also checks that each instance was evacuated exactly
    /// once, and only after the host had stopped.
    #[track_caller]
    pub(crate) fn assert_evacuated(&self, node: &str, instances: &[String]) {
        assert!(!self.bmcs[node].is_on());
        let service = self.lab.service(node);
        let is_out = service["status"] == "disabled" && service["forced_down"] == true;
        assert!(is_out, "{service}");
        let down_since = self.hardware.machines().down_since[node];
        for id in instances {
            let mut requests = self.evacuations();
            requests.retain(|request| request.head.contains(id));
            assert!(
                requests.len() == 1 && requests[0].at > down_since,
                "{requests:?}"
            );
            assert_eq!(self.lab.migrations(id), ["done"]);
            self.assert_runs_once(id);
        }
    }

    /// Checks that the instance runs on exactly one hypervisor and that Nova records the same host. Returns that host.
    #[track_caller]
    pub(crate) fn assert_runs_once(&self, id: &str) -> &'static str {
        let server = self.lab.server(id);
        assert_eq!(server["status"], "ACTIVE");
        let is_running = |node: &&str| self.lab.guests(node)[id]["running"] == true;
        let running = Vec::from_iter(self.bmcs.keys().copied().filter(is_running));
        assert_eq!(running, [server["OS-EXT-SRV-ATTR:host"].as_str().unwrap()]);
        running[0]
    }

    /// Checks that a host was never powered off, and is in service.
    #[track_caller]
    pub(crate) fn assert_untouched(&self, node: &str) {
        assert_eq!(self.bmcs[node].off_commands(), 0);
        self.assert_in_service(node);
    }

    #[track_caller]
    pub(crate) fn assert_in_service(&self, node: &str) {
        let service = self.lab.service(node);
        let is_in = service["status"] == "enabled" && service["state"] == "up";
        assert!(is_in, "{service}");
    }

    /// Returns the journal as text, with times in seconds after `origin`.
    pub(crate) fn journal(&self, origin: f64) -> String {
        let sql = format!(
            "SELECT printf('%6.1f %s %s: %s', recorded_at / 1e6 - {origin}, host, kind, message) AS line \
             FROM ha_journal ORDER BY id"
        );
        let rows = query(&self.database, &sql);
        Vec::from_iter(rows.iter().filter_map(|row| row["line"].as_str())).join("\n")
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(program("compute-ha"));
        command.args(arguments).args(["--format", "json"]);
        command.arg("--config-file").arg(&self.config);
        command
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!(
                "--- journal\n{}",
                self.journal(crate::support::wall_clock())
            );
        }
    }
}

fn add_ceph(cloud: &NamespaceFleet) -> Ceph {
    let monitors = [
        ("gw", "10.79.1.250"),
        ("ctl-1", "10.79.1.1"),
        ("ctl-2", "10.79.1.2"),
    ];
    let ceph = Ceph::start(&monitors.map(|(name, ip)| (cloud.network(name), ip)));
    let key = ceph.add_user("fencer", &["mon", documented_capabilities()]);
    write_private(
        &cloud.path("ceph.keyring"),
        format!("[client.fencer]\nkey = {key}\n"),
    );
    let hosts = fs::read_to_string(cloud.path("devices.yaml")).unwrap();
    let line = |line: &str| {
        if line.starts_with("      - ") {
            format!("{line}\n      - ceph: main\n")
        } else {
            format!("{line}\n")
        }
    };
    let clusters = "ceph_clusters: {main: {mon_host: 10.79.1.250, keyring: ceph.keyring}}\n";
    write_private(
        &cloud.path("devices.yaml"),
        String::from_iter(hosts.lines().map(line)) + clusters,
    );
    // The deciders reach the storage network only through a controller's namespace.
    let network = cloud.network("ctl-1");
    let script = format!(
        "#!/bin/sh\nexec nsenter --net={} /usr/bin/ceph \"$@\"\n",
        network.display()
    );
    fs::create_dir(cloud.path("bin")).unwrap();
    write_script(&cloud.path("bin/ceph"), &script);
    ceph
}

/// Starts a decider. It runs outside the simulated machines' network namespaces, because Nova and the BMCs also listen
/// outside them.
fn start_decider(cloud: &NamespaceFleet, host: String) -> (String, Process) {
    let mut command = Command::new(program("compute-ha"));
    command
        .args(["decide", "--config-file"])
        .arg(cloud.config(&host));
    let path = std::env::var("PATH").unwrap();
    command.env("PATH", format!("{}:{path}", cloud.path("bin").display()));
    let process = Process::start(&mut command, &cloud.path(&format!("{host}-decider.log")));
    (host, process)
}

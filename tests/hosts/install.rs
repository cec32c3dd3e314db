//! Installs, runs, reboots, upgrades and removes the Debian packages on complete hosts, manually and with Ansible.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use crate::support::host::{self, Host, built};
use crate::support::one_node::{Family, OneNode, SECRET, gateway_status, verdict};
use crate::support::publishing::accepted;
use crate::support::{query, rabbitmq, relay, releases, run, run_unchecked, wait_until};
use serde_json::{Value, json};

const AGENT: &str = "ceilometer-polling-ha";
const COLLECTOR: &str = "ceilometer-collector-ha";
const COMMON: &str = "ceilometer-ha-common";
const OBSERVER: &str = "ceilometer-ha-observer";
const COMMANDS: &str = "compute-ha";
const DECIDER: &str = "compute-ha-decider";
const CONFIG: &str = "/etc/ceilometer/ceilometer_ha.conf";
const DATABASE: &str = "/var/lib/ceilometer-ha/ceilometer_ha.sqlite";
const RESOURCE_AGENTS: &str = "/usr/lib/ocf/resource.d/ceilometer-ha";
const SHIPPED_PIPELINE: &str = include_str!("../../pipeline_ha.yaml");
/// The compute node's host name.
const NODE: &str = "compute-1";

/// A compute node and a controller.
// Field order matters: the hosts must be dropped before their networks.
struct Deployment {
    node: Host,
    controller: Host,
    lab: OneNode,
}

impl Deployment {
    /// Boots two hosts without any of the packages.
    fn bare() -> Self {
        let lab = OneNode::new();
        let (node, controller) = std::thread::scope(|scope| {
            let node = scope.spawn(|| Host::boot(&lab, "node", NODE));
            let controller = Host::boot(&lab, "ctl", "controller");
            (node.join().expect("a node"), controller)
        });
        Deployment {
            node,
            controller,
            lab,
        }
    }

    /// Installs the packages from `folder` on both hosts in parallel, plus `more` on the controller.
    fn install(&self, folder: &str, more: &[&str]) {
        std::thread::scope(|scope| {
            scope.spawn(|| self.node.install(folder, &[COMMON, AGENT]));
            let packages = [&[COMMON, AGENT, COLLECTOR, COMMANDS], more].concat();
            self.controller.install(folder, &packages);
        });
    }

    /// Edits each host's configuration file and reloads the daemons.
    fn configure(&self) {
        edit(&self.controller, &[("telemetry_secret", SECRET)]);
        let gateways = Family::V4.gateways().join(", ");
        edit(
            &self.node,
            &[
                ("storage_server_address", &gateways),
                ("telemetry_secret", SECRET),
                ("collectors", Family::V4.controller_mgmt()),
            ],
        );
        self.controller
            .run(&format!("systemctl reload {COLLECTOR} {AGENT}"));
        self.node.run(&format!("systemctl reload {AGENT}"));
    }

    /// Returns the node's entry in `compute-ha status` on the controller.
    fn node_status(&self) -> Option<Value> {
        let fleet = self.controller.json("compute-ha status --format json")?;
        let hosts = fleet["hosts"].as_array()?;
        hosts.iter().find(|host| host["host"] == NODE).cloned()
    }

    /// Waits until the node reports its storage as reachable in an agent epoch later than `epoch`. Returns the new
    /// epoch.
    #[track_caller]
    fn wait_for_epoch_after(&self, epoch: u64) -> u64 {
        wait_until("the node to be reachable", || {
            let node = self.node_status();
            let is_reachable = node
                .as_ref()
                .is_some_and(|node| verdict(node) == "reachable");
            match self.epoch() {
                Some(newest) if newest > epoch && is_reachable => Ok(newest),
                newest => Err(format!("{newest:?} after {epoch}: {node:#?}")),
            }
        })
    }

    /// Waits until the controller probes the node. Also checks that the controller has never reported as a compute
    /// node.
    #[track_caller]
    fn wait_for_external_probes(&self) {
        let database = self.controller.file(DATABASE);
        let probed = format!(
            "SELECT observer FROM ha_present WHERE meter = 'host.connectivity' AND host = '{NODE}' AND verdict = 'up'"
        );
        wait_until("the controller to probe the node", || {
            if query(&database, &probed).is_empty() {
                Err(log(&self.controller))
            } else {
                Ok(())
            }
        });
        let nodes = "SELECT DISTINCT observer FROM ha_state \
                     WHERE meter IN ('storage_connectivity', 'hypervisor.connectivity')";
        assert_eq!(query(&database, nodes), [json!({"observer": NODE})]);
    }

    /// Returns the agent's latest epoch in the database.
    fn epoch(&self) -> Option<u64> {
        let sql = format!("SELECT epoch FROM ha_observer WHERE observer = '{NODE}'");
        let rows = query(&self.controller.file(DATABASE), &sql);
        rows.first()?["epoch"].as_u64()
    }
}

/// Sets options as an administrator would, by editing their lines in the shipped file.
fn edit(host: &Host, options: &[(&str, &str)]) {
    for (name, value) in options {
        host.run(&format!(
            "sed --in-place 's|^#\\?{name} =.*|{name} = {value}|' {CONFIG}; grep --quiet '^{name} = ' {CONFIG}"
        ));
    }
}

#[test]
fn fresh_install_reports_and_survives_a_hang_and_a_reboot() {
    let mut deployment = Deployment::bare();
    let before = deployment.node.files();
    deployment.install(host::PACKAGES, &[OBSERVER]);
    deployment.configure();
    let first = deployment.wait_for_epoch_after(0);
    deployment.wait_for_external_probes();
    let node_status = deployment.node_status().unwrap();
    for gateway in Family::V4.gateways() {
        assert_eq!(
            gateway_status(&node_status, gateway),
            "answered",
            "{node_status:#?}"
        );
    }

    let Deployment {
        node, controller, ..
    } = &deployment;
    assert_unit_is_hardened(node, AGENT, 2.0);
    assert_unit_is_hardened(controller, COLLECTOR, 2.0);
    assert_unit_is_hardened(controller, "compute-ha", 2.0);
    let pid = controller.property(COLLECTOR, "MainPID");
    controller.run(&format!("grep --quiet libjemalloc /proc/{pid}/maps"));
    for (host, check) in [
        (node, "ceilometer-polling-ha --check"),
        (controller, "compute-ha doctor"),
    ] {
        let report = host.json(&format!("{check} --format json")).unwrap();
        let is_wrong = |finding: &&Value| {
            let found = finding["found"].as_str().unwrap();
            // A real compute node has libvirtd, but this test host does not.
            finding["verdict"] == "fail" && !found.contains("libvirt not found")
        };
        let findings = report["findings"].as_array().unwrap();
        let wrong: Vec<_> = findings.iter().filter(is_wrong).collect();
        assert_eq!(wrong, [&Value::Null; 0], "{check}");
    }

    assert_ocf_exit_codes(controller);
    assert_second_cloud_is_isolated(controller);

    // Shorten the watchdog timeout from the shipped 30 s.
    node.run(&format!(
        "mkdir /run/systemd/system/{AGENT}.service.d; \
         printf '[Service]\\nWatchdogSec=2\\n' > /run/systemd/system/{AGENT}.service.d/test.conf; \
         systemctl daemon-reload; systemctl restart {AGENT}"
    ));
    let second = deployment.wait_for_epoch_after(first);
    node.run(&format!("kill -STOP {}", node.property(AGENT, "MainPID")));
    let third = deployment.wait_for_epoch_after(second);
    assert_eq!(node.property(AGENT, "NRestarts"), "1");

    // Reboot the node first, so that the controller is still running to receive the node's shutdown announcement.
    deployment.node.reboot();
    deployment.controller.reboot();
    deployment.wait_for_epoch_after(third);
    let announced =
        "SELECT value FROM ha_present WHERE observer = 'compute-1' AND meter = 'compute.shutdown'";
    let announced = query(&deployment.controller.file(DATABASE), announced);
    assert_eq!(announced[0]["value"], 2.0, "a reboot is announced as such");
    let samples = "SELECT count(*) AS n FROM ha_seen WHERE observer = 'compute-1'";
    let epochs = query(&deployment.controller.file(DATABASE), samples);
    assert_eq!(epochs[0]["n"], 4, "the database outlives a reboot");

    let node = &deployment.node;
    node.apt(&format!("remove {AGENT}"));
    assert!(!node.succeeds(&format!("systemctl is-active {AGENT}")));
    assert!(node.succeeds(&format!(
        "test -e {CONFIG} -a -e /var/lib/ceilometer-ha/agent.json"
    )));
    node.apt(&format!("purge {AGENT} {COMMON}"));
    let left: BTreeSet<_> = node.files().difference(&before).cloned().collect();
    let leftovers: Vec<_> = left.iter().filter(|path| is_project_path(path)).collect();
    assert!(leftovers.is_empty(), "left after a purge: {leftovers:#?}");
}

/// Calls the resource agents as Pacemaker does, and checks each action's exit code against the OCF resource agent API.
#[track_caller]
fn assert_ocf_exit_codes(host: &Host) {
    let (done, failed, unimplemented, not_installed, not_running) = (0, 1, 3, 5, 7);
    host.run(&format!("systemctl stop {COLLECTOR}"));
    let healthy = "http://127.0.0.1:9181/healthz";
    for (action, url, expected) in [
        ("validate-all", healthy, done),
        ("monitor", healthy, not_running),
        ("stop", healthy, done),
        ("start", healthy, done),
        ("monitor", healthy, done),
        // The daemon runs, but its health check fails.
        ("monitor", "http://127.0.0.1:9181/nothing", failed),
        ("reload", healthy, done),
        ("promote", healthy, unimplemented),
        ("stop", healthy, done),
        ("monitor", healthy, not_running),
        ("start", healthy, done),
    ] {
        let agent = format!("{RESOURCE_AGENTS}/{COLLECTOR}");
        let line =
            format!("OCF_RESKEY_health_url={url} {agent} {action} 2>&1 && echo 0 || echo $?");
        let output = host.run(&line);
        let code = output.lines().last();
        assert_eq!(code, Some(&*expected.to_string()), "{action}: {output}");
    }
    // On a host where the daemon is not installed, `start` fails. `stop` must still succeed, or Pacemaker would fence
    // the host.
    host.run(&format!("cp {RESOURCE_AGENTS}/{COLLECTOR} /tmp/another"));
    let codes = host.run(
        "for action in monitor start stop; do /tmp/another $action 2>/dev/null && echo 0 || echo $?; done",
    );
    let expected = [not_running, not_installed, done].map(|code| code.to_string());
    assert_eq!(codes.lines().collect::<Vec<_>>(), expected);
}

/// Starts a second collector instance for another cloud, and checks that it stores readings only in its own database.
#[track_caller]
fn assert_second_cloud_is_isolated(host: &Host) {
    let config = "/etc/ceilometer/north.conf";
    let state = "/var/lib/ceilometer-ha/north";
    host.run(&format!(
        "printf '[DEFAULT]\\nstate_path = {state}\\n[collector]\\nudp_port = 4954\\nhttp_listen = 127.0.0.1:9281\\n\
         [publisher]\\ntelemetry_secret = {SECRET}\\n' >{config}; \
         systemctl start {COLLECTOR}@north; \
         compute-ha send-sample --config-file {config} --publisher udp://127.0.0.1:4954"
    ));
    let is_stored = |options: &str| {
        let line = format!("compute-ha forget --dry-run --force {options} send-sample@$(hostname)");
        host.succeeds(&line)
    };
    wait_until("the other cloud's collector to store", || {
        is_stored(&format!("--config-file {config}"))
            .then_some(())
            .ok_or_else(|| "nothing".to_owned())
    });
    assert!(
        !is_stored(""),
        "one cloud's reading came into another one's database"
    );
    host.run(&format!("systemctl stop {COLLECTOR}@north"));
}

/// Whether a path was created by the project's packages rather than by their dependencies.
fn is_project_path(path: &str) -> bool {
    path.contains("ceilometer") && !path.starts_with("/var/cache/apt")
}

/// Checks a unit's user, dependencies and sandbox, as systemd and the kernel report them.
#[track_caller]
pub(crate) fn assert_unit_is_hardened(host: &Host, unit: &str, exposure: f64) {
    host.run(&format!("systemd-analyze verify --man=no {unit}.service"));
    let threshold = exposure * 10.0;
    host.run(&format!(
        "systemd-analyze security --no-pager --threshold={threshold} {unit}.service"
    ));
    let user = if unit == DECIDER {
        DECIDER
    } else {
        "ceilometer-ha"
    };
    assert_eq!(host.property(unit, "User"), user);
    // Only systemd's implicit dependencies are allowed: the slice and `sysinit.target`.
    for dependency in ["Requisite", "BindsTo", "PartOf"] {
        assert_eq!(host.property(unit, dependency), "", "{dependency}");
    }
    let requires = host.property(unit, "Requires");
    let others = requires
        .split_whitespace()
        .filter(|name| !["sysinit.target", "system.slice"].contains(name));
    assert_eq!(others.collect::<Vec<_>>(), [""; 0], "{unit} requires");
    let pid = host.property(unit, "MainPID");
    let status = host.run(&format!("cat /proc/{pid}/status"));
    let has = |line: &str| status.lines().any(|other| other == line);
    // No capability is needed, because the package's sysctl allows unprivileged ping.
    assert!(has("CapEff:\t0000000000000000"), "{status}");
    assert!(has("NoNewPrivs:\t1") && has("Seccomp:\t2"), "{status}");
}

#[test]
fn upgrade_under_load_keeps_readings_state_and_configuration() {
    let deployment = Deployment::bare();
    let broker = rabbitmq::Server::start();
    let address = format!("{}:5672", Family::V4.controller_mgmt());
    let network = deployment.lab.network("ctl");
    relay::open(&network, address.parse().unwrap(), broker.port());

    let older = "/root/older";
    for host in [&deployment.node, &deployment.controller] {
        host.copy_release(releases::latest(), older);
    }
    deployment.install(older, &[]);
    for host in [&deployment.node, &deployment.controller] {
        edit(host, &[("amqp_durable_queues", "true")]);
        // The URL contains a password, so pass it as a systemd credential.
        host.run("install -d -m 700 /etc/credstore");
        let secret = host.file("/etc/credstore/DEFAULT.transport_url");
        fs::write(secret, rabbitmq::url_at(&address)).unwrap();
    }
    edit(&deployment.node, &[("debug", "true")]);
    // Disable downsampling, so that every reading can be found in history.
    edit(&deployment.controller, &[("history_interval", "0")]);
    let pipeline = "sources:\n    - {name: fast, interval: 0.1, meters: ['*.heartbeat', '!compute.host', '!compute.shutdown'], sinks: [ha]}\nsinks:\n    - {name: ha, publishers: ['udp://', 'notifier://?policy=queue']}\n";
    fs::write(
        deployment.node.file("/etc/ceilometer/pipeline_ha.yaml"),
        pipeline,
    )
    .unwrap();
    deployment.configure();
    // The broker options take effect only after a restart.
    deployment
        .controller
        .run(&format!("systemctl restart {COLLECTOR}"));
    deployment.node.run(&format!("systemctl restart {AGENT}"));
    let config = deployment.node.run(&format!("cat {CONFIG}"));
    wait_for_accepted(&deployment.node, 20);

    let daemons = [
        (&deployment.node, AGENT),
        (&deployment.controller, COLLECTOR),
    ];
    let old_builds = daemons.map(|(host, unit)| running_build(host, unit));
    deployment.install(host::PACKAGES, &[]);
    wait_for_accepted(&deployment.node, count(&deployment.node) + 20);
    assert_eq!(deployment.node.run(&format!("cat {CONFIG}")), config);
    // The controller's pipeline file was not edited, so dpkg has replaced it.
    let replaced = deployment
        .controller
        .run("cat /etc/ceilometer/pipeline_ha.yaml*");
    assert_eq!(replaced.trim(), SHIPPED_PIPELINE.trim());
    for ((host, unit), old) in daemons.into_iter().zip(old_builds) {
        let new = running_build(host, unit);
        assert_ne!(
            new.checksum, old.checksum,
            "{unit} still runs the old program"
        );
        host.run(&format!(
            "dpkg --compare-versions {} gt {}",
            new.version, old.version
        ));
        let documentation = host.property(unit, "Documentation");
        let (_, manual) = documentation.split_once("file://").unwrap();
        assert!(host.file(manual).exists(), "{manual}");
        assert_eq!(host.property(unit, "NRestarts"), "0", "{unit} crashed");
    }
    let [collector, agent] = [COLLECTOR, AGENT].map(|unit| {
        let since = deployment
            .controller
            .property(unit, "ActiveEnterTimestampMonotonic");
        since.parse::<u64>().unwrap()
    });
    assert!(collector < agent, "the collector is restarted first");

    deployment.node.run(&format!("systemctl stop {AGENT}"));
    let accepted = accepted(&log(&deployment.node));
    assert!(accepted.len() >= 2, "{accepted:?}");
    let database = deployment.controller.file(DATABASE);
    wait_until("everything accepted to be stored", || {
        let stored = stored(&database);
        let all = accepted
            .iter()
            .flat_map(|(epoch, numbers)| numbers.iter().map(|number| (*epoch, *number)));
        let missing: Vec<_> = all.filter(|one| stored.get(one) != Some(&1)).collect();
        match missing.as_slice() {
            [] => Ok(()),
            missing => Err(format!("missing or twice: {missing:?}")),
        }
    });
}

/// A unit's package version and the checksum of the program that it is running.
struct Build {
    version: String,
    checksum: String,
}

fn running_build(host: &Host, unit: &str) -> Build {
    let pid = host.property(unit, "MainPID");
    Build {
        version: host.run(&format!(
            "dpkg-query --show --showformat '${{Version}}' {unit}"
        )),
        checksum: host.run(&format!("cksum </proc/{pid}/exe")),
    }
}

/// Returns the agent's log since the host booted.
fn log(node: &Host) -> String {
    node.run(&format!("journalctl --boot --output=cat --unit={AGENT}"))
}

fn count(node: &Host) -> usize {
    accepted(&log(node)).values().map(BTreeSet::len).sum()
}

#[track_caller]
fn wait_for_accepted(node: &Host, enough: usize) {
    wait_until("readings to be accepted", || match count(node) {
        count if count >= enough => Ok(()),
        count => Err(format!("{count} of {enough}\n{}", log(node))),
    });
}

/// Counts each heartbeat's occurrences in history, by epoch and sequence number.
fn stored(database: &Path) -> BTreeMap<(u64, u64), u64> {
    let sql = "SELECT m.value AS epoch, CAST(s.volume AS INTEGER) AS seq, count(*) AS n FROM sample s \
               JOIN metadata_int m ON m.id = s.resource_id AND m.meta_key = 'epoch' GROUP BY 1, 2";
    let number = |row: &Value, name: &str| row[name].as_u64().expect("a number");
    let rows = query(database, sql);
    rows.iter()
        .map(|row| ((number(row, "epoch"), number(row, "seq")), number(row, "n")))
        .collect()
}

#[test]
fn playbook_deploys_a_reporting_fleet_and_is_idempotent() {
    let deployment = Deployment::bare();
    let ansible = Ansible::new(&deployment);
    let older = deployment.lab.path("older");
    host::repack_with_version(&older, "0.0.9-1");
    let newer = built("target/packages");
    let versions = || {
        [&deployment.controller, &deployment.node].map(|host| {
            host.run("dpkg-query --show --showformat '${Version}' ceilometer-ha-common")
        })
    };

    // An installation without keys gets them, unless the operator declines.
    let keyless = json!({"ceilometer_ha_host_keys": false});
    ansible.play(&older, &keyless).unwrap();
    let first = deployment.wait_for_epoch_after(0);
    deployment.wait_for_external_probes();
    let recap = ansible.play(&older, &keyless).unwrap();
    assert_eq!(recap.matches("changed=0 ").count(), 2, "{recap}");
    let pipeline = fs::read_to_string(deployment.node.file("/etc/ceilometer/pipeline_ha.yaml"));
    assert!(pipeline.unwrap().ends_with(PIPELINE_MARKER));
    assert_eq!(deployment.epoch(), Some(first));
    let devices = "/etc/ceilometer/decider/fence_devices.yaml";
    let owner = deployment
        .controller
        .run(&format!("stat --format='%U:%G %a' {devices}"));
    assert_eq!(owner, "root:compute-ha-decider 640\n");
    assert!(!deployment.node.file(devices).exists());
    deployment.controller.run(&format!(
        "systemctl is-active {DECIDER}; command -v fence_ipmilan"
    ));

    // A collector that cannot receive fails the readiness check, so the node is not upgraded.
    let mut no_listener = options();
    no_listener["collector"] = json!({"udp_address": ""});
    let variables = json!({"ceilometer_ha_host_keys": false, "ceilometer_ha_options": no_listener});
    let refusal = ansible.play(&newer, &variables).unwrap_err();
    assert!(refusal.contains("nothing is received"), "{refusal}");
    let [controller, node] = versions();
    assert!(controller != "0.0.9-1" && node == "0.0.9-1", "{node}");

    let (bmcs, password) = (deployment.lab.path("bmcs.csv"), "{{s3cret}}");
    fs::write(
        &bmcs,
        format!("host,address,username,password\n{NODE},127.0.0.1,fencer,{password}\n"),
    )
    .unwrap();
    let variables = json!({
        "ceilometer_ha_bmcs": bmcs,
        "ceilometer_ha_decider_files": [],
        "ceilometer_ha_prometheus_directory": deployment.lab.path("prometheus"),
    });
    ansible.play(&older, &variables).unwrap();
    let imported = fs::read_to_string(deployment.controller.file(devices)).unwrap();
    assert!(imported.contains(password), "{imported}");
    assert_eq!(versions(), ["0.0.9-1"; 2], "the playbook downgrades");
    deployment.wait_for_epoch_after(first);
    assert_eq!(deployment.node_status().unwrap()["quality"], "host_key");
    let config = deployment.controller.run(&format!("cat {CONFIG}"));
    assert!(
        !config.contains("require_proof"),
        "--limit has left out compute-2, which may still use the shared secret"
    );

    ansible
        .play(&older, &json!({"ceilometer_ha_state": "absent"}))
        .unwrap();
    for (host, unit) in [
        (&deployment.controller, COLLECTOR),
        (&deployment.controller, DECIDER),
        (&deployment.controller, AGENT),
        (&deployment.node, AGENT),
    ] {
        assert!(!host.succeeds(&format!("systemctl is-active {unit} || command -v {unit}")));
    }
    assert!(deployment.controller.file(DATABASE).exists());
}

/// Runs the shipped playbook with its example inventory, over SSH from a machine on the management network.
struct Ansible<'a> {
    deployment: &'a Deployment,
}

/// A marker in the pipeline file that the playbook deploys.
const PIPELINE_MARKER: &str = "# Of this fleet.\n";

/// Returns the options that adapt the example inventory to the lab's networks.
fn options() -> Value {
    json!({
        "compute": {
            "storage_server_address": Family::V4.gateways().join(", "),
            // Use libvirt's built-in test driver, because these hosts have no libvirtd.
            "libvirt_uri": "test:///default",
        },
        "publisher": {"collectors": Family::V4.controller_mgmt()},
    })
}

impl<'a> Ansible<'a> {
    fn new(deployment: &'a Deployment) -> Self {
        let lab = &deployment.lab;
        let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/ansible");
        run(Command::new("cp")
            .arg("-rL")
            .arg(shipped)
            .arg(lab.path("ansible")));
        let pipeline = include_str!("../../pipeline_ha.yaml").to_owned() + PIPELINE_MARKER;
        fs::write(lab.path("ansible/pipeline_ha.yaml"), pipeline).unwrap();
        fs::write(lab.path("ansible/fence_devices.yaml"), "hosts: {}\n").unwrap();
        let key = lab.path("key");
        run(Command::new("ssh-keygen")
            .args(["-q", "-t", "ed25519", "-N", "", "-f"])
            .arg(&key));
        let variables = lab.path("ansible/host_vars");
        fs::create_dir(&variables).unwrap();
        for (host, name, address) in [
            (
                &deployment.controller,
                "controller-1",
                Family::V4.controller_mgmt(),
            ),
            (&deployment.node, NODE, Family::V4.node_on_management()),
        ] {
            fs::copy(
                key.with_extension("pub"),
                host.file("/root/.ssh/authorized_keys"),
            )
            .unwrap();
            // The hosts cannot reach the Debian archive, so mark their package lists as fresh.
            host.run("touch /var/lib/apt/lists");
            let own = json!({"ansible_host": address, "ansible_user": "root", "ansible_python_interpreter": "/usr/bin/python3"});
            fs::write(variables.join(format!("{name}.json")), own.to_string()).unwrap();
        }
        Ansible { deployment }
    }

    /// Runs the playbook with these packages and variables. Returns Ansible's output on success and on failure.
    fn play(&self, packages: &Path, variables: &Value) -> Result<String, String> {
        let lab = &self.deployment.lab;
        let folder = lab.path("ansible");
        let common = json!({
            "ceilometer_ha_packages": packages,
            "ceilometer_ha_options": options(),
            "ceilometer_ha_pipeline": folder.join("pipeline_ha.yaml"),
            "ceilometer_ha_decider_files": [folder.join("fence_devices.yaml")],
        });
        let mut command = lab.command("ctl", Path::new("ansible-playbook"));
        command
            .current_dir(&folder)
            .env("ANSIBLE_HOME", lab.path("home"))
            .env("ANSIBLE_PRIVATE_KEY_FILE", lab.path("key"))
            .env("ANSIBLE_PIPELINING", "true")
            .env("ANSIBLE_HOST_KEY_CHECKING", "false")
            .env("ANSIBLE_SSH_COMMON_ARGS", "-o UserKnownHostsFile=/dev/null")
            .args(["--inventory=hosts.yml", "--limit=controller-1,compute-1"])
            .args(["--extra-vars", &common.to_string()])
            .args(["--extra-vars", &variables.to_string(), "deploy.yml"]);
        let output = run_unchecked(&mut command);
        let stdout_text = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() {
            Ok(stdout_text)
        } else {
            Err(stdout_text)
        }
    }
}

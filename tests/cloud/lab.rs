//! Controls the lab cloud through `tests/real-cloud/lab`, and runs `compute-ha` on the cloud's first controller.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;
use std::{fs, thread};

use ha_support::clock;
use serde_json::Value as Json;
use tempfile::TempDir;

const LAB: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/real-cloud/lab");

/// Timeout for each wait.
const LIMIT: Duration = Duration::from_secs(420);

/// The interval between polls. It is long because each poll starts processes on a machine that is already busy running
/// the cloud.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// The ports of the APIs, for [`Lab::set_api_faults`].
pub(crate) const NOVA: u16 = 8774;
pub(crate) const CINDER: u16 = 8776;
pub(crate) const NEUTRON: u16 = 9696;

pub(crate) const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];

pub(crate) struct Lab {
    directory: PathBuf,
    /// Absent if `CEILOMETER_HA_TEST_LAB` names the directory. That cloud outlives the test.
    _cleanup: Option<Cleanup>,
}

/// Stops a cloud, and removes its directory.
struct Cleanup {
    /// A helper process that stops the cloud when its stdin closes, even if the test is killed.
    guard: Child,
    directory: TempDir,
}

impl Cleanup {
    fn new() -> Cleanup {
        // The machines' unprivileged services need access to the lab directory.
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        let directory = tempfile::Builder::new()
            .permissions(mode)
            .tempdir_in("/tmp")
            .unwrap();
        let guard = Command::new("sh")
            .args(["-c", "read -r _; \"$0\" \"$1\" down", LAB])
            .arg(directory.path())
            .stdin(Stdio::piped())
            .process_group(0)
            .spawn()
            .unwrap();
        Cleanup { guard, directory }
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        drop(self.guard.stdin.take());
        let _ = self.guard.wait();
    }
}

/// Polls until `check` succeeds. An error from `check` describes the current state, and is shown on timeout.
#[track_caller]
pub(crate) fn wait_for<T>(what: &str, check: impl FnMut() -> Result<T, String>) -> T {
    wait_within(LIMIT, what, check)
}

#[track_caller]
#[expect(clippy::disallowed_methods, reason = "the pause between two polls")]
pub(crate) fn wait_within<T>(
    limit: Duration,
    what: &str,
    mut check: impl FnMut() -> Result<T, String>,
) -> T {
    let deadline = clock::now() + limit;
    loop {
        match check() {
            Ok(value) => return value,
            Err(state) => assert!(
                clock::now() < deadline,
                "timed out waiting for {what}: {state}"
            ),
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Iterates over a JSON array. Yields nothing for any other value.
pub(crate) fn items(list: &Json) -> impl Iterator<Item = &Json> {
    list.as_array().into_iter().flatten()
}

/// Parses a wall-clock time in one of the lab's logs.
fn parse_time(seconds: &str) -> Duration {
    Duration::from_secs_f64(seconds.parse().unwrap())
}

/// The directory with this build's programs, or the one that `CEILOMETER_HA_PROGRAMS` names.
pub(crate) fn current_programs() -> PathBuf {
    let built = Path::new(env!("CARGO_BIN_EXE_compute-ha"))
        .parent()
        .unwrap();
    let programs = std::env::var_os("CEILOMETER_HA_PROGRAMS").map_or(built.into(), PathBuf::from);
    programs.canonicalize().unwrap()
}

impl Lab {
    /// Starts a cloud with these options of `lab up`.
    pub(crate) fn up(options: &[&str]) -> Lab {
        Lab::up_with(&current_programs(), options)
    }

    /// Like [`Lab::up`], with the programs in this directory.
    pub(crate) fn up_with(programs: &Path, options: &[&str]) -> Lab {
        let lab = if let Some(directory) = std::env::var_os("CEILOMETER_HA_TEST_LAB") {
            Lab {
                directory: directory.into(),
                _cleanup: None,
            }
        } else {
            let cleanup = Cleanup::new();
            Lab {
                directory: cleanup.directory.path().into(),
                _cleanup: Some(cleanup),
            }
        };
        lab.run(&[&["up", "--programs", programs.to_str().unwrap()], options].concat());
        lab
    }

    pub(crate) fn attempt(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(LAB);
        command
            .arg(&self.directory)
            .args(arguments)
            .output()
            .unwrap()
    }

    #[track_caller]
    pub(crate) fn run(&self, arguments: &[&str]) -> String {
        let Output {
            status,
            stdout,
            stderr,
        } = self.attempt(arguments);
        let [stdout, stderr] = [stdout, stderr].map(|it| String::from_utf8_lossy(&it).into_owned());
        assert!(status.success(), "lab {arguments:?}:\n{stdout}{stderr}");
        stdout
    }

    /// Creates instances from `NAME:NODE:FEATURES`, and returns their IDs once the guests write to their disks.
    #[track_caller]
    pub(crate) fn boot<const N: usize>(&self, specs: [&str; N]) -> [String; N] {
        let ids = self.run(&[&["boot"], &specs[..]].concat());
        Vec::from_iter(ids.split_whitespace().map(str::to_owned))
            .try_into()
            .unwrap()
    }

    /// Sends a request such as `GET compute /servers` as the administrator.
    #[track_caller]
    pub(crate) fn api(&self, line: &str, body: &Json) -> Json {
        let body = body.to_string();
        let words = ["api"].into_iter().chain(line.split(' ')).chain([&*body]);
        serde_json::from_str(&self.run(&Vec::from_iter(words))).unwrap()
    }

    pub(crate) fn server(&self, id: &str) -> Json {
        self.api(&format!("GET compute /servers/{id}"), &Json::Null)["server"].take()
    }

    #[track_caller]
    pub(crate) fn act(&self, id: &str, action: &Json) {
        self.api(&format!("POST compute /servers/{id}/action"), action);
    }

    #[track_caller]
    pub(crate) fn wait_for_status(&self, id: &str, status: &str) {
        wait_for(status, || {
            let server = self.server(id);
            let matches = server["status"] == status && server["OS-EXT-STS:task_state"].is_null();
            matches.then_some(()).ok_or(server.to_string())
        });
    }

    /// Sets a compute service to `enabled` or `disabled`.
    pub(crate) fn set_service(&self, node: &str, status: &str) {
        let listed = self.api(
            &format!("GET compute /os-services?host={node}"),
            &Json::Null,
        );
        let id = listed["services"][0]["id"].as_str().unwrap();
        self.api(
            &format!("PUT compute /os-services/{id}"),
            &serde_json::json!({"status": status}),
        );
    }

    /// Returns the path of a file in the deployment host's `/etc/kolla`.
    pub(crate) fn kolla(&self, name: &str) -> PathBuf {
        self.directory.join(format!("run/kolla/{name}"))
    }

    /// Returns the path of a file in a machine's `/etc`.
    pub(crate) fn etc(&self, machine: &str, name: &str) -> PathBuf {
        self.directory.join(format!("run/{machine}/etc/{name}"))
    }

    pub(crate) fn append(&self, machine: &str, name: &str, text: &str) {
        let path = self.etc(machine, name);
        fs::write(&path, fs::read_to_string(&path).unwrap() + text).unwrap();
    }

    /// Returns the path of an instance's root disk in the shared instances directory.
    pub(crate) fn shared_disk(&self, id: &str) -> PathBuf {
        self.directory.join(format!("run/filer:/nova/{id}/disk"))
    }

    /// Returns the complete lines of a log below `run`, which may not exist yet.
    fn read_log(&self, name: &str) -> String {
        let path = self.directory.join("run").join(name);
        let mut text = fs::read_to_string(path).unwrap_or_default();
        text.truncate(text.rfind('\n').unwrap_or(0));
        text
    }

    /// Returns what a service has logged, over all boots of its machine.
    pub(crate) fn service_log(&self, machine: &str, service: &str) -> String {
        self.read_log(&format!("{machine}/var/log/{service}.log"))
    }

    /// Replaces the faults of the API on this port. `serve.py` describes their format.
    pub(crate) fn set_api_faults(&self, port: u16, lines: &str) {
        fs::write(self.etc("ctl-1", &format!("api-faults/{port}")), lines).unwrap();
    }

    /// Returns the requests that an API fault has made hang, one on each line.
    pub(crate) fn hung_requests(&self) -> String {
        self.read_log("ctl-1/var/log/hung-requests")
    }

    /// Returns the wall-clock time of the latest such event: a node's fault, `power-on`, `bmc-on` or `bmc-off`, or an
    /// instance's `evacuate`.
    pub(crate) fn event_time(&self, action: &str, subject: &str) -> Option<Duration> {
        let log = self.read_log("events.log");
        let event = format!(" {action} {subject} ");
        let (time, _load) = log.lines().rev().find_map(|line| line.split_once(&event))?;
        Some(parse_time(time))
    }

    /// Returns the events that the webhook has received, each with `time`, `kind`, `host`, `message` and the whole
    /// notification's `text`.
    pub(crate) fn notifications(&self) -> Vec<Json> {
        let log = self.read_log("notifications.log");
        log.lines().map(|line| line.parse().unwrap()).collect()
    }

    /// Returns the wall-clock time of the first answer to a ping that came from this MAC address after `since`.
    pub(crate) fn first_answer(&self, mac: &str, since: Duration) -> Option<Duration> {
        let log = self.read_log(&format!("answers/{mac}"));
        log.lines().map(parse_time).find(|time| *time > since)
    }

    /// Returns the longest time without an answer from this MAC address, between `since` and its last answer.
    pub(crate) fn longest_silence(&self, mac: &str, since: Duration) -> Duration {
        let log = self.read_log(&format!("answers/{mac}"));
        let mut times = vec![since];
        times.extend(log.lines().map(parse_time).filter(|time| *time > since));
        let silences = times.windows(2).map(|pair| pair[1].saturating_sub(pair[0]));
        silences.max().unwrap()
    }

    /// Returns the machines with a decider.
    fn controllers(&self) -> &'static [&'static str] {
        if self.directory.join("run/converged").exists() {
            &NODES
        } else {
            &["ctl-1", "ctl-2"]
        }
    }

    /// Adds a line to `[decider]` on all controllers.
    pub(crate) fn configure_deciders(&self, line: &str) {
        for controller in self.controllers() {
            self.append(
                controller,
                "ceilometer/ceilometer_ha.conf",
                &format!("[decider]\n{line}\n"),
            );
        }
        self.restart_deciders();
    }

    /// Restarts the deciders, and waits until one of them answers commands.
    pub(crate) fn restart_deciders(&self) {
        for controller in self.controllers() {
            self.run(&["service", "restart", controller, "decider"]);
        }
        wait_for("a leader", || {
            let report = self.query("explain node-1");
            let has_answered = report["source"] == "leader";
            has_answered.then_some(()).ok_or(report.to_string())
        });
    }

    /// Returns the JSON output of a `compute-ha` command regardless of its exit code, or null if there is none.
    pub(crate) fn query(&self, line: &str) -> Json {
        let line = format!("on ctl-1 compute-ha {line} --format json");
        let output = self.attempt(&Vec::from_iter(line.split(' ')));
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    /// Queries the product's database.
    #[track_caller]
    pub(crate) fn sql(&self, text: &str) -> String {
        let rows = self.run(&["on", "ctl-1", "mariadb", "-N", "ceilometer", "-e", text]);
        rows.trim().to_owned()
    }

    /// Runs a `compute-ha` command, which must succeed.
    #[track_caller]
    pub(crate) fn run_command(&self, line: &str) {
        self.run(&Vec::from_iter(
            ["on", "ctl-1", "compute-ha"]
                .into_iter()
                .chain(line.split(' ')),
        ));
    }

    /// Waits until an up-to-date coverage report shows the instance with this protection status and exactly these
    /// reasons.
    #[track_caller]
    pub(crate) fn wait_for_coverage(&self, id: &str, protection: &str, reasons: &[&str]) {
        wait_for(&format!("{id} to be {protection} with {reasons:?}"), || {
            let report = self.query("coverage");
            let mut instances = items(&report["hosts"]).flat_map(|host| items(&host["instances"]));
            let matches = instances.any(|it| {
                let found =
                    items(&it["findings"]).map(|finding| finding["reason"].as_str().unwrap());
                it["id"] == id
                    && it["protection"] == protection
                    && found.eq(reasons.iter().copied())
            });
            (matches && report["warning"].is_null())
                .then_some(())
                .ok_or(format!("{report:#}"))
        });
    }

    /// Waits until the node's gates are open and the coverage report shows all its instances as protected.
    #[track_caller]
    pub(crate) fn wait_until_protected(&self, node: &str) {
        self.wait_for_gates(node);
        wait_for(&format!("{node} to be protected"), || {
            let report = self.query(&format!("coverage --host {node}"));
            let instances = Vec::from_iter(items(&report["hosts"][0]["instances"]));
            let matches =
                !instances.is_empty() && instances.iter().all(|it| it["protection"] == "protected");
            matches.then_some(()).ok_or(format!("{report:#}"))
        });
    }

    #[track_caller]
    pub(crate) fn wait_for_gates(&self, node: &str) {
        wait_for(&format!("open gates for {node}"), || {
            let report = self.query(&format!("explain {node}"));
            let assessment = &report["assessment"];
            // It is closed for the leader's own host, until another decider takes over.
            let is_excused =
                |gate: &Json| gate["gate"] == "self_check" && self.controllers().contains(&node);
            let matches = assessment["verdict"] == "healthy"
                && items(&assessment["gates"])
                    .all(|gate| gate["is_open"] == true || is_excused(gate));
            matches.then_some(()).ok_or(format!("{report:#}"))
        });
    }

    /// Waits until the first incident is in this state, or requires an operator action with `state` as its code.
    /// Returns the incident.
    #[track_caller]
    pub(crate) fn wait_for_state(&self, state: &str) -> Json {
        self.wait_for_incident(1, state)
    }

    /// Like [`Lab::wait_for_state`], for any incident.
    #[track_caller]
    pub(crate) fn wait_for_incident(&self, id: u64, state: &str) -> Json {
        wait_for(state, || {
            let incident = self.query(&format!("incidents {id}"))["incident"].take();
            let matches = incident["state"] == state
                || items(&incident["needs"]).any(|it| it["code"] == state);
            matches
                .then(|| incident.clone())
                .ok_or(incident["state"].to_string())
        })
    }

    /// Recovers the first incident's node and waits until it is back in service.
    #[track_caller]
    pub(crate) fn recover(&self) {
        self.wait_for_state("evacuated");
        self.run_command("recover 1");
        self.wait_for_state("recovered");
    }

    /// Waits until the first incident's timeline has this text at least `count` times.
    #[track_caller]
    pub(crate) fn wait_for_entries(&self, text: &str, count: usize) {
        wait_for(text, || {
            let timeline = self.query("incidents 1")["timeline"].to_string();
            (timeline.matches(text).count() >= count)
                .then_some(())
                .ok_or(timeline)
        });
    }

    /// Returns the longest time in seconds between a guest's last write on one node and its first on the next.
    pub(crate) fn pause_at_migration(&self, id: &str) -> f64 {
        let log = fs::read_to_string(self.directory.join(format!("run/acks/{id}"))).unwrap();
        let acks = log.lines().map(|line| Vec::from_iter(line.split(' ')));
        let acks = Vec::from_iter(acks.filter(|words| words.get(2) == Some(&"ack")));
        let time = |words: &[&str]| words[0].parse::<f64>().unwrap();
        let moves = acks.windows(2).filter(|pair| pair[0][1] != pair[1][1]);
        moves
            .map(|pair| time(&pair[1]) - time(&pair[0]))
            .reduce(f64::max)
            .unwrap()
    }

    /// Checks that these guests write and answer pings, that no acknowledged write was lost, that no disk had two
    /// writers, and that their ports, volumes and allocations name their hosts.
    #[track_caller]
    pub(crate) fn verify(&self, names: &[&str]) {
        self.run(&[&["wait"], names].concat());
        print!("{}", self.run(&[&["verify"], names].concat()));
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if thread::panicking() {
            for line in [
                "status",
                "on ctl-1 compute-ha incidents 1",
                "on ctl-1 tail -n 30 /var/log/decider.log",
            ] {
                let output = self.attempt(&Vec::from_iter(line.split(' ')));
                eprintln!("--- {line}\n{}", String::from_utf8_lossy(&output.stdout));
            }
        }
    }
}

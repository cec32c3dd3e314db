//! Runs a compute node's agent against a given libvirt, and queries the readings that reach the database.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::chown;
use std::path::PathBuf;
use std::process::Command;

use ha_model::FailReason;

use super::loopback::{Daemon, HOST, Loopback, SECRET};
use super::process::Process;
use super::{program, query, wait_until};

/// The pollsters that run every second and must never wait for libvirt.
pub const FAST: [&str; 2] = ["storage_connectivity", "heartbeat"];
const INSTANCES: &str = "instance, instance.state, instance.round, power.state";
/// The UID and GID of the unprivileged user `nobody`.
const NOBODY: u32 = 65534;
/// An interval so long that any reading after the first poll must have been triggered by an event.
pub const HOUR: f64 = 3600.0;

/// A collector, and the configuration of an agent that uses the libvirt at `uri`.
pub struct Node {
    pub site: Loopback,
    uri: String,
    /// The libvirt timeout in seconds.
    timeout: f64,
    sources: String,
    _collector: Process,
}

impl Node {
    /// Starts the collector. The agent will poll libvirt's connectivity every 0.5 s, and the instances every
    /// `instances` seconds.
    pub fn new(uri: &str, timeout: f64, instances: f64) -> Self {
        let site = Loopback::new();
        let node = Node {
            _collector: site.collector(),
            site,
            uri: uri.to_owned(),
            timeout,
            sources: String::new(),
        };
        node.source("fast", 1.0, "storage_connectivity, compute.heartbeat")
            .source("hypervisor", 0.5, "hypervisor.connectivity")
            .source("instances", instances, INSTANCES)
    }

    /// Adds a pipeline source.
    pub fn source(mut self, name: &str, interval: f64, meters: &str) -> Self {
        self.sources += &format!(
            "    - {{name: {name}, interval: {interval}, meters: [{meters}], sinks: [ha_sink]}}\n"
        );
        self
    }

    /// Starts the agent and waits until its health endpoint responds.
    pub fn agent(&self) -> Process {
        self.start_agent(Command::new(program("ceilometer-polling-ha")))
    }

    /// Starts the agent as an unprivileged user. Its only capabilities are those needed to ping and to read its program
    /// and files.
    pub fn unprivileged_agent(&self) -> Process {
        let state = self.site.path("agent");
        fs::create_dir_all(&state).expect("create a directory");
        chown(&state, Some(NOBODY), Some(NOBODY)).expect("change the directory's owner");
        let (user, rights) = (NOBODY.to_string(), "+net_raw,+dac_read_search");
        let mut command = Command::new("setpriv");
        command
            .args(["--reuid", &user, "--regid", &user, "--clear-groups"])
            .args(["--inh-caps", rights, "--ambient-caps", rights])
            .arg(program("ceilometer-polling-ha"));
        self.start_agent(command)
    }

    /// Starts the agent with this command, and waits until its health endpoint responds.
    pub fn start_agent(&self, mut command: Command) -> Process {
        let listen = self.site.http_address(Daemon::Agent).to_string();
        command
            .arg("--config-file")
            .arg(self.write_config())
            .env("OS_AGENT__HTTP_LISTEN", listen);
        let agent = Process::start(&mut command, &self.site.path("agent.log"));
        self.site.wait_for_health(Daemon::Agent);
        agent
    }

    fn write_config(&self) -> PathBuf {
        let config = self.site.path("agent.conf");
        let pipeline = format!(
            "sources:\n{}sinks:\n    - {{name: ha_sink, publishers: ['{}']}}\n",
            self.sources,
            self.site.url()
        );
        fs::write(self.site.path("pipeline_ha.yaml"), pipeline).expect("write a file");
        let text = format!(
            "[DEFAULT]\nhost = {HOST}\nstate_path = {}\n[compute]\nstorage_server_address = 127.0.0.1, 127.0.0.2\nping_interval = 0.05\nlibvirt_uri = {}\nlibvirt_timeout = {}\n[publisher]\ntelemetry_secret = {SECRET}\nallow_weak_secret = true\n",
            self.site.path("agent").display(),
            self.uri,
            self.timeout,
        );
        fs::write(&config, text).expect("write a file");
        config
    }

    // --- stored readings

    /// One entry of the metadata of a guest's current state.
    pub fn state_metadata(&self, uuid: &str, key: &str) -> Option<serde_json::Value> {
        let sql = format!(
            "SELECT metadata FROM ha_present WHERE meter = 'instance.state' AND resource = '{uuid}'"
        );
        let rows = query(&self.site.database(), &sql);
        let metadata: serde_json::Value =
            serde_json::from_str(rows.first()?["metadata"].as_str()?).ok()?;
        metadata.get(key).cloned()
    }

    /// The current value of a meter of this resource.
    pub fn state(&self, meter: &str, resource: &str) -> Option<f64> {
        let sql = format!(
            "SELECT value FROM ha_present WHERE observer = '{HOST}' AND meter = '{meter}' AND resource = '{resource}'"
        );
        let rows = query(&self.site.database(), &sql);
        rows.first()?["value"].as_f64()
    }

    /// All values of a meter of this resource, in order.
    pub fn history(&self, meter: &str, resource: &str) -> Vec<f64> {
        let sql = format!(
            "SELECT s.volume FROM sample s JOIN meter m ON m.id = s.meter_id JOIN resource r ON r.internal_id = s.resource_id WHERE m.name = '{meter}' AND r.resource_id = '{resource}' ORDER BY s.timestamp, s.id"
        );
        let rows = query(&self.site.database(), &sql);
        let volumes = rows.iter().map(|row| row["volume"].as_f64());
        volumes.map(|volume| volume.expect("a number")).collect()
    }

    /// Counts a meter's samples per resource.
    pub fn counts(&self, meter: &str) -> BTreeMap<String, usize> {
        let sql = format!(
            "SELECT r.resource_id AS id, count(*) AS n FROM sample s JOIN meter m ON m.id = s.meter_id JOIN resource r ON r.internal_id = s.resource_id WHERE m.name = '{meter}' GROUP BY 1"
        );
        let rows = query(&self.site.database(), &sql);
        let counts = rows.iter().map(|row| {
            let id = row["id"].as_str().expect("a text").to_owned();
            let count = row["n"].as_u64().expect("a number");
            (id, usize::try_from(count).expect("not so many"))
        });
        counts.collect()
    }

    /// Returns the history of `hypervisor.connectivity`.
    pub fn connectivity(&self) -> Vec<f64> {
        self.history("hypervisor.connectivity", HOST)
    }

    /// Returns the instance count of each complete poll.
    pub fn rounds(&self) -> Vec<f64> {
        self.history("instance.round", HOST)
    }

    /// Returns the reason codes of all `pollster.failed` samples for this pollster or resource name.
    pub fn failures(&self, name: &str) -> Vec<f64> {
        self.history("pollster.failed", &format!("{HOST}/{name}"))
    }

    /// Waits until a meter's history satisfies the predicate, and returns the history.
    #[track_caller]
    pub fn wait_for_history(
        &self,
        meter: &str,
        resource: &str,
        predicate: impl Fn(&[f64]) -> bool,
    ) -> Vec<f64> {
        wait_until(meter, || match self.history(meter, resource) {
            history if predicate(&history) => Ok(history),
            history => Err(format!("{meter} of {resource}: {history:?}")),
        })
    }

    /// Waits until `more` additional values of a meter are stored, and returns the whole history.
    #[track_caller]
    pub fn wait_for_more(&self, meter: &str, resource: &str, more: usize) -> Vec<f64> {
        let before = self.history(meter, resource).len();
        self.wait_for_history(meter, resource, |history| history.len() >= before + more)
    }

    /// Waits until the latest `hypervisor.connectivity` value is `volume`.
    #[track_caller]
    pub fn wait_for_connectivity(&self, volume: f64) {
        self.wait_for_history("hypervisor.connectivity", HOST, |history| {
            history.last() == Some(&volume)
        });
    }

    /// Waits until `rounds` complete instance polls are stored, and returns their instance counts.
    #[track_caller]
    pub fn wait_for_rounds(&self, rounds: usize) -> Vec<f64> {
        self.wait_for_history("instance.round", HOST, |history| history.len() >= rounds)
    }

    /// Waits until `name` has failed `count` times, and asserts that every failure has this reason.
    #[track_caller]
    pub fn wait_for_failures(&self, name: &str, reason: FailReason, count: usize) {
        let history =
            self.wait_for_history("pollster.failed", &format!("{HOST}/{name}"), |history| {
                history.len() >= count
            });
        let code = code(reason);
        assert!(
            history.iter().all(|volume| *volume == code),
            "{name} failed with {history:?} and not with {code} alone"
        );
    }

    /// Asserts that the storage and heartbeat pollsters are unaffected: they keep reporting, have missed no poll, and
    /// have always reported the storage as reachable.
    #[track_caller]
    pub fn assert_other_pollsters_unaffected(&self) {
        self.wait_for_more("compute.heartbeat", HOST, 2);
        let storage = self.wait_for_more("storage_connectivity", HOST, 2);
        assert!(storage.iter().all(|volume| *volume == 1.0), "{storage:?}");
        for pollster in FAST {
            let missed = self.missed("fast", pollster);
            assert_eq!(missed, 0, "missed rounds of {pollster}");
            assert_eq!(self.failures(pollster), [0.0; 0], "{pollster}");
        }
    }

    /// Returns the number of polls that a source's pollster has missed.
    #[track_caller]
    pub fn missed(&self, source: &str, pollster: &str) -> u64 {
        let labels = format!("{{pollster=\"{pollster}\",source=\"{source}\"}}");
        let series = format!("rounds_missed_total{labels}");
        self.site.metric(Daemon::Agent, &series)
    }

    /// Stops the agent with SIGTERM, and waits until all of its readings are stored.
    #[track_caller]
    pub fn end(&self, agent: Process) {
        let status = agent.terminate();
        assert!(status.success(), "the agent ended with {status}");
        let sql =
            "SELECT max(seq) AS last, (SELECT count(*) FROM sample) AS stored FROM ha_observer";
        wait_until("every reading to be stored", || {
            let row = query(&self.site.database(), sql).remove(0);
            let complete = row["last"] == row["stored"];
            complete.then_some(()).ok_or_else(|| row.to_string())
        });
    }
}

/// Returns the `pollster.failed` volume for a reason.
pub fn code(reason: FailReason) -> f64 {
    f64::from(i32::try_from(reason.code()).expect("a small number"))
}

/// Counts a process's threads.
pub fn threads(process: &Process) -> usize {
    entries(process, "task")
}

/// Counts a process's open file descriptors.
pub fn descriptors(process: &Process) -> usize {
    entries(process, "fd")
}

fn entries(process: &Process, folder: &str) -> usize {
    let path = format!("/proc/{}/{folder}", process.pid());
    fs::read_dir(path).expect("a running process").count()
}

//! Runs a collector and an agent on loopback. Each [`Loopback`] is a site with its own address, and uses ports below
//! the ephemeral range, so tests never conflict and a restarted daemon finds its ports free.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::str::FromStr;
use std::sync::atomic::{AtomicU8, Ordering};

use ha_model::{Identity, Reading, Sample, Secret, Value, Volume, meters};
use ha_support::clock;
use serde_json::Value as Json;
use tempfile::TempDir;

use super::process::Process;
use super::{program, query, run_unchecked, status, wait_for, wait_until};

/// The secret of the collector that the golden datagrams were sent to.
pub const SECRET: &str = "nmWpu7Pu8DDWhQ3oPaBpVQjn";
/// The agent's host name.
pub const HOST: &str = "node-1";
/// The epoch of synthetic readings.
pub const EPOCH: u64 = 1_700_000_000_000;

const UDP_PORT: u16 = 14953;
/// The paths of synthetic readings, which the collector is configured to accept.
const TEST_PATHS: &str =
    "udp://test, udp://storage, udp://management, udp://again, udp://192.0.2.6:4953";
const AGENT_HTTP_PORT: u16 = 19180;
const COLLECTOR_HTTP_PORT: u16 = 19181;
const DECIDER_HTTP_PORT: u16 = 19182;
/// The lowest second octet of a site's address. Other software uses 127.0.x.x and nearby ranges.
const FIRST_NETWORK: u8 = 16;

static SITES: AtomicU8 = AtomicU8::new(FIRST_NETWORK);

/// Selects one of a site's daemons.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Daemon {
    Agent,
    Collector,
    Decider,
}

/// Returns the value of a series in a scrape. `series` is the metric name without the `ceilometer_ha_` prefix, followed
/// by its labels in alphabetical order.
pub fn series_value<T: FromStr<Err: Debug>>(scrape: &str, series: &str) -> Option<T> {
    let start = format!("ceilometer_ha_{series} ");
    let value = scrape.lines().find_map(|line| line.strip_prefix(&start));
    value.map(|value| value.parse().expect("a number of the expected type"))
}

/// The directory and loopback address of one test's daemons.
pub struct Loopback {
    pub folder: TempDir,
    pub ip: Ipv4Addr,
    socket: UdpSocket,
}

impl Default for Loopback {
    fn default() -> Self {
        Loopback::new()
    }
}

impl Loopback {
    pub fn new() -> Self {
        let [.., high, low] = std::process::id().to_be_bytes();
        let ip = Ipv4Addr::new(127, SITES.fetch_add(1, Ordering::Relaxed), high, low);
        Loopback {
            folder: tempfile::tempdir().expect("create a directory"),
            ip,
            socket: UdpSocket::bind((ip, 0)).expect("bind a socket"),
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub fn database(&self) -> PathBuf {
        self.path("collector/ceilometer_ha.sqlite")
    }

    /// Returns the collector's UDP address as a publisher URL.
    pub fn url(&self) -> String {
        format!("udp://{}:{UDP_PORT}", self.ip)
    }

    /// Returns environment variables that set the daemons' addresses. Use them for a program that has its own
    /// configuration files. The variables also disable downsampling, so that tests can find every reading in history.
    pub fn environment(&self) -> Vec<(&'static str, String)> {
        vec![
            ("OS_COLLECTOR__UDP_ADDRESS", self.ip.to_string()),
            ("OS_COLLECTOR__UDP_PORT", UDP_PORT.to_string()),
            ("OS_COLLECTOR__HTTP_LISTEN", self.http(Daemon::Collector)),
            ("OS_AGENT__HTTP_LISTEN", self.http(Daemon::Agent)),
            ("OS_DECIDER__HTTP_LISTEN", self.http(Daemon::Decider)),
            ("OS_DASHBOARD__HTTP_LISTEN", format!("{}:8780", self.ip)),
            ("OS_DATABASE__HISTORY_INTERVAL", "0".to_owned()),
            (
                "OS_PUBLISHER__COLLECTORS",
                format!("{}:{UDP_PORT}", self.ip),
            ),
        ]
    }

    /// Writes the collector's configuration, with `lines` appended to `[collector]`. Downsampling is off, so that tests
    /// can find every reading in history.
    pub fn collector_config(&self, lines: &str) -> PathBuf {
        let config = self.path("collector.conf");
        let state = self.path("collector");
        let text = format!(
            "[DEFAULT]\nhost = controller\nstate_path = {}\n[publisher]\ntelemetry_secret = {SECRET}\nallow_weak_secret = true\n[database]\nhistory_interval = 0\n[dashboard]\nrequire_token = false\n[collector]\nudp_address = {}\nudp_port = {UDP_PORT}\nhttp_listen = {}\naccept_paths = {TEST_PATHS}\n{lines}\n",
            state.display(),
            self.ip,
            self.http(Daemon::Collector),
        );
        fs::write(&config, text).expect("write a file");
        config
    }

    /// Starts the collector and waits until it is healthy.
    pub fn collector(&self) -> Process {
        self.collector_with("")
    }

    /// Starts the collector with `lines` appended to `[collector]`, and waits until it is healthy.
    pub fn collector_with(&self, lines: &str) -> Process {
        let config = self.collector_config(lines);
        let mut command = Command::new(program("ceilometer-collector-ha"));
        let process = Process::start(
            command.arg("--config-file").arg(config),
            &self.path("collector.log"),
        );
        self.wait_for_health(Daemon::Collector);
        process
    }

    /// Writes the agent's configuration and pipeline. Both gateways are loopback addresses.
    pub fn agent_config(&self) -> PathBuf {
        let (config, pipeline) = (self.path("agent.conf"), self.path("pipeline_ha.yaml"));
        fs::write(
            &pipeline,
            format!(
                "sources:\n    - name: ha_source\n      interval: 0.5\n      meters: [storage_connectivity, storage_gateway.*, compute.heartbeat]\n      sinks: [ha_sink]\nsinks:\n    - name: ha_sink\n      transformers:\n      publishers: ['{}']\n",
                self.url()
            ),
        )
        .expect("write a file");
        fs::write(
            &config,
            format!(
                "[DEFAULT]\nhost = {HOST}\nstate_path = {}\n[compute]\nstorage_server_address = 127.0.0.1, 127.0.0.2\nping_interval = 0.05\n[publisher]\ntelemetry_secret = {SECRET}\nallow_weak_secret = true\n[agent]\nhttp_listen = {}\n",
                self.path("agent").display(),
                self.http(Daemon::Agent),
            ),
        )
        .expect("write a file");
        config
    }

    /// Starts the agent and waits until it is healthy.
    pub fn agent(&self) -> Process {
        let config = self.agent_config();
        let mut command = Command::new(program("ceilometer-polling-ha"));
        let process = Process::start(
            command.arg("--config-file").arg(config),
            &self.path("agent.log"),
        );
        self.wait_for_health(Daemon::Agent);
        process
    }

    /// Starts an agent for `host` with custom pipeline sources and configuration lines. HTTP is disabled so that
    /// several agents can run; wait for the agent's readings instead of its health endpoint.
    pub fn custom_agent(&self, host: &str, sources: &str, lines: &str) -> Process {
        let folder = self.path(host);
        fs::create_dir_all(&folder).expect("create a directory");
        let (config, pipeline) = (folder.join("agent.conf"), folder.join("pipeline_ha.yaml"));
        let url = self.url();
        fs::write(
            pipeline,
            format!("sources:\n{sources}\nsinks:\n    - name: ha_sink\n      transformers:\n      publishers: ['{url}']\n"),
        )
        .expect("write a file");
        fs::write(
            &config,
            format!(
                "[DEFAULT]\nhost = {host}\nstate_path = {}\n[publisher]\ntelemetry_secret = {SECRET}\nallow_weak_secret = true\n[agent]\nhttp_listen =\n{lines}\n",
                folder.join("state").display(),
            ),
        )
        .expect("write a file");
        let mut command = Command::new(program("ceilometer-polling-ha"));
        Process::start(
            command.arg("--config-file").arg(config),
            &folder.join("agent.log"),
        )
    }

    /// Sends one datagram to the collector.
    #[track_caller]
    pub fn send(&self, datagram: &[u8]) {
        let sent = self.socket.send_to(datagram, (self.ip, UDP_PORT));
        assert_eq!(sent.expect("send a datagram"), datagram.len());
    }

    /// Sends a GET request to a daemon. Returns the status code and body, or `None` if the daemon is unreachable.
    pub fn get(&self, daemon: Daemon, path: &str) -> Option<(u16, String)> {
        let url = format!("http://{}{path}", self.http(daemon));
        let mut curl = Command::new("curl");
        let output =
            run_unchecked(curl.args(["-s", "--max-time", "10", "-w", "\n%{http_code}", &url]));
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let (body, code) = text.rsplit_once('\n')?;
        Some((
            code.parse().ok().filter(|code| *code != 0)?,
            body.to_owned(),
        ))
    }

    #[track_caller]
    pub fn wait_for_health(&self, daemon: Daemon) {
        wait_until("a healthy daemon", || match self.get(daemon, "/healthz") {
            Some((200, _)) => Ok(()),
            other => Err(format!("{daemon:?} returned {other:?}")),
        });
    }

    /// Returns a daemon's `/metrics` page.
    #[track_caller]
    pub fn scrape(&self, daemon: Daemon) -> String {
        let (code, text) = self.get(daemon, "/metrics").expect("metrics");
        assert_eq!(code, 200, "{text}");
        text
    }

    /// Waits until `/readyz` fails with a line that contains `what`, and returns that line.
    #[track_caller]
    pub fn wait_for_unready(&self, daemon: Daemon, what: &str) -> String {
        wait_until(what, || match self.get(daemon, "/readyz") {
            Some((503, text)) => {
                let line = text.lines().find(|line| line.contains(what));
                line.map(str::to_owned).ok_or(text)
            }
            other => Err(format!("{other:?}")),
        })
    }

    /// Returns a daemon's HTTP address.
    pub fn http_address(&self, daemon: Daemon) -> SocketAddr {
        self.http(daemon).parse().expect("an address")
    }

    /// Returns the value of a series, or 0 if it is absent. Labels must be in alphabetical order.
    #[track_caller]
    pub fn metric(&self, daemon: Daemon, series: &str) -> u64 {
        series_value(&self.scrape(daemon), series).unwrap_or(0)
    }

    /// Returns the collector's count of UDP messages with this verdict.
    #[track_caller]
    pub fn messages(&self, verdict: &str) -> u64 {
        self.metric(
            Daemon::Collector,
            &format!("messages_total{{transport=\"udp\",verdict=\"{verdict}\"}}"),
        )
    }

    /// Returns the collector's count of rejected UDP messages.
    pub fn refused_messages(&self) -> u64 {
        let refusals = ha_wire::Refusal::ALL.into_iter();
        refusals
            .map(|refusal| self.messages(refusal.as_str()))
            .sum()
    }

    /// Returns the collector's count of readings with this storage result.
    #[track_caller]
    pub fn readings(&self, result: &str) -> u64 {
        self.metric(
            Daemon::Collector,
            &format!("readings_total{{result=\"{result}\"}}"),
        )
    }

    /// Returns the counts of received datagrams and of datagrams dropped by the kernel.
    pub fn datagrams(&self) -> (u64, u64) {
        let of =
            |name: &str| self.metric(Daemon::Collector, &format!("{name}{{transport=\"udp\"}}"));
        (of("datagrams_total"), of("datagrams_dropped_total"))
    }

    /// Waits until at least `sent` datagrams have been received or dropped. The total can be higher, because the kernel
    /// also drops some datagrams that the collector sends to itself.
    #[track_caller]
    pub fn wait_for_datagrams(&self, sent: u64) {
        wait_until("all datagrams", || match self.datagrams() {
            (received, dropped) if received + dropped >= sent => Ok(()),
            other => Err(format!("of {sent} datagrams: {other:?}")),
        });
    }

    /// Returns the output of `compute-ha status`.
    pub fn fleet(&self) -> Option<Json> {
        status(&self.path("collector.conf"))
    }

    /// Returns one host's entry in `compute-ha status`.
    pub fn host(&self, name: &str) -> Option<Json> {
        let fleet = self.fleet()?;
        let hosts = fleet["hosts"].as_array()?.iter();
        hosts.clone().find(|host| host["host"] == name).cloned()
    }

    /// Waits until a host's status satisfies the predicate, and returns it.
    #[track_caller]
    pub fn wait_for_host(&self, name: &str, what: &str, predicate: impl Fn(&Json) -> bool) -> Json {
        wait_until(what, || match self.host(name) {
            Some(host) if predicate(&host) => Ok(host),
            other => Err(format!("the host is {other:#?}")),
        })
    }

    /// Waits until the agent reports its storage as reachable in an epoch later than `after`. Returns that epoch.
    #[track_caller]
    pub fn wait_for_agent(&self, after: u64) -> u64 {
        let host = self.wait_for_host(HOST, "storage to be reached", |host| {
            host["storage"]["verdict"] == "reachable"
                && host["heartbeat"]["epoch"].as_u64() > Some(after)
        });
        host["heartbeat"]["epoch"].as_u64().expect("an epoch")
    }

    /// Runs a query that yields one non-negative integer. Null counts as 0.
    #[track_caller]
    pub fn number(&self, sql: &str) -> u64 {
        let rows = query(&self.database(), &format!("SELECT ({sql}) AS n"));
        let row = rows.first().unwrap_or_else(|| panic!("no answer to {sql}"));
        match &row["n"] {
            Json::Null => 0,
            number => number
                .as_u64()
                .unwrap_or_else(|| panic!("{sql} is {number}")),
        }
    }

    /// Counts a resource's samples.
    #[track_caller]
    pub fn samples_of(&self, resource: &str) -> u64 {
        self.number(&format!("SELECT count(*) FROM sample s JOIN resource r ON r.internal_id = s.resource_id WHERE r.resource_id = '{resource}'"))
    }

    /// Waits until a resource has exactly `count` samples.
    #[track_caller]
    pub fn wait_for_samples(&self, resource: &str, count: u64) {
        wait_until("samples", || match self.samples_of(resource) {
            stored if stored == count => Ok(()),
            other => Err(format!("{resource} has {other} samples, not {count}")),
        });
    }

    /// Signs and sends a reading, and waits until it is stored.
    #[track_caller]
    pub fn store_one(&self, reading: &Reading) {
        self.send(&signed(reading));
        let sql = format!(
            "SELECT count(*) FROM sample WHERE message_id = '{}'",
            reading.message_id
        );
        wait_for("a good reading to be stored", || {
            (self.number(&sql) == 1).then_some(())
        });
    }

    /// Asserts that history is not empty and has no duplicate messages.
    #[track_caller]
    pub fn assert_no_duplicate_samples(&self) {
        assert!(self.number("SELECT count(*) FROM sample") > 0, "no history");
        // Use a single query, because the collector may store more samples at any moment.
        let duplicates = "SELECT count(*) - count(DISTINCT message_id) FROM sample";
        assert_eq!(self.number(duplicates), 0, "messages stored twice");
    }

    /// Asserts that the database passes SQLite's integrity check.
    #[track_caller]
    pub fn assert_intact(&self) {
        let check = query(&self.database(), "PRAGMA integrity_check");
        assert_eq!(check, [serde_json::json!({"integrity_check": "ok"})]);
    }

    fn http(&self, daemon: Daemon) -> String {
        let port = match daemon {
            Daemon::Agent => AGENT_HTTP_PORT,
            Daemon::Collector => COLLECTOR_HTTP_PORT,
            Daemon::Decider => DECIDER_HTTP_PORT,
        };
        format!("{}:{port}", self.ip)
    }
}

/// A separate process that holds the database's write lock.
pub struct Lock {
    holder: Child,
    stdin: ChildStdin,
}

impl Lock {
    /// Acquires the lock, and returns once it is held.
    pub fn hold(database: &Path) -> Self {
        let mut holder = super::sqlite3(database)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("start sqlite3");
        let mut stdin = holder.stdin.take().expect("its stdin");
        writeln!(stdin, "BEGIN EXCLUSIVE;\nSELECT 'held';").expect("write to sqlite3");
        let mut line = String::new();
        let stdout = holder.stdout.as_mut().expect("its stdout");
        BufReader::new(stdout)
            .read_line(&mut line)
            .expect("read from sqlite3");
        assert_eq!(line, "held\n");
        Lock { holder, stdin }
    }

    /// Releases the lock.
    pub fn release(self) {
        let Lock { mut holder, stdin } = self;
        drop(stdin);
        assert!(holder.wait().expect("wait for sqlite3").success());
    }
}

/// Builds a synthetic `storage_connectivity` reading.
pub fn reading(observer: &str, seq: u64) -> Reading {
    Reading {
        identity: Identity {
            reporter: observer.to_owned(),
            epoch: EPOCH,
            seq,
        },
        message_id: format!("{observer}-{seq}"),
        sample: Sample {
            meter: meters::STORAGE_CONNECTIVITY,
            volume: Volume::Int(1),
            resource_id: observer.to_owned(),
            user_id: None,
            project_id: None,
            timestamp: clock::utc(),
            metadata: [("node".to_owned(), Value::from(observer))].into(),
        },
    }
}

/// Encodes a reading, signed with the site's secret.
pub fn signed(reading: &Reading) -> Vec<u8> {
    signed_with(reading, "udp://test", SECRET)
}

/// Encodes a reading for `path`, signed with `secret`.
pub fn signed_with(reading: &Reading, path: &str, secret: &str) -> Vec<u8> {
    ha_wire::encode(
        reading,
        path,
        &ha_wire::Signing::new("openstack", Secret::new(secret)),
    )
}

/// The text of a collector's keys file.
pub fn host_keys() -> String {
    ha_wire::keys::master_line(1, &[0x5a; 32])
}

/// The key that [`host_keys`] gives this host.
pub fn host_key(host: &str) -> ha_wire::keys::HostKey {
    let ring = ha_wire::keys::KeyRing::parse(&host_keys()).unwrap();
    ring.newest(host).unwrap()
}

/// A datagram recorded from a real sender.
pub struct Golden {
    pub name: String,
    pub message_id: String,
    pub secret: String,
    pub datagram: Vec<u8>,
}

/// All golden datagrams.
pub fn goldens() -> Vec<Golden> {
    let lines = include_str!("../fixtures/udp.jsonl").lines();
    let goldens: Vec<Golden> = lines.map(golden).collect();
    let ids: BTreeSet<&str> = goldens.iter().map(|one| one.message_id.as_str()).collect();
    assert_eq!(ids.len(), goldens.len(), "message IDs are unique");
    goldens
}

fn golden(line: &str) -> Golden {
    // Replace Python's NaN and Infinity, which are not valid JSON. They occur only in volumes and metadata, which are
    // not read here.
    let line = line
        .replace("-Infinity", "null")
        .replace("Infinity", "null");
    let case: Json = serde_json::from_str(&line.replace("NaN", "null")).expect("JSON");
    let text = |value: &Json| value.as_str().expect("a text").to_owned();
    let hex = text(&case["datagram_hex"]);
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex");
    Golden {
        name: text(&case["name"]),
        message_id: text(&case["message"]["message_id"]),
        secret: text(&case["secret"]),
        datagram: (0..hex.len()).step_by(2).map(byte).collect(),
    }
}

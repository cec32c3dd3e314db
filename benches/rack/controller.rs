//! Runs the real programs: MariaDB, the collector and the decider.

use std::env;
use std::process::Command;

use crate::agents::OBSERVERS;
use crate::devices::Devices;
use crate::support::loopback::{Daemon, Loopback, host_keys};
use crate::support::mariadb::{DATABASE, PASSWORD, Server, USER};
use crate::support::process::Process;
use crate::support::{program, run, write_private};

const COLLECTOR: &str = "ceilometer-collector-ha";

/// The decider has an account of its own, so that the server counts its traffic separately.
pub(crate) const DECIDER_ACCOUNT: &str = "decider";

const SERVER_OPTIONS: [&str; 5] = [
    "--log-bin=binlog",
    "--binlog-format=ROW",
    "--server-id=1",
    "--innodb-buffer-pool-size=256M",
    "--innodb-log-file-size=128M",
];

/// The settings of the playbook in `auto` mode.
const PLAYBOOK_OPTIONS: [&str; 1] = ["mode = auto"];

/// Options that shorten the waits before the first fence.
const BENCHMARK_OPTIONS: &[&str] = &["domain_grace_period = 30"];

/// The fields are dropped in order, so the server outlives its clients.
pub(crate) struct Controller {
    pub(crate) decider: Process,
    pub(crate) collector: Process,
    pub(crate) database: Server,
}

impl Controller {
    pub(crate) fn start(site: &Loopback, devices: &Devices, clouds_yaml: &str) -> Controller {
        let database = Server::start_with(&SERVER_OPTIONS);
        write_private(&site.path("decider_url"), add_decider_account(&database));
        write_private(&site.path("clouds.yaml"), clouds_yaml);
        let config = site.collector_config(&options(site, &database, devices));
        let command = |name: &str| {
            let mut command = Command::new(program(name));
            command.arg("--config-file").arg(&config);
            command
        };

        run(command(COLLECTOR).arg("dbsync"));
        let collector = Process::start(&mut command(COLLECTOR), &site.path("collector.log"));
        site.wait_for_health(Daemon::Collector);

        let inherited_path = env::var("PATH").unwrap();
        let path = format!("{}:{inherited_path}", devices.directory.display());
        let mut decide = command("compute-ha");
        decide.arg("decide").env("PATH", path);
        Controller {
            decider: Process::start(&mut decide, &site.path("decider.log")),
            collector,
            database,
        }
    }

    /// The lease's token, which counts the times that it was acquired.
    pub(crate) fn lease_token(&self) -> u64 {
        self.database.number("SELECT token FROM ha_lease")
    }

    /// The journal's entries that call an operator.
    pub(crate) fn needs(&self) -> Vec<String> {
        self.database
            .sql("SELECT host, message FROM ha_journal WHERE kind = 'needs_operator' ORDER BY id")
    }

    pub(crate) fn incidents_in(&self, state: &str) -> usize {
        let query = format!("SELECT id FROM ha_incident WHERE state = '{state}'");
        self.database.sql(&query).len()
    }
}

/// Returns the account's URL.
fn add_decider_account(database: &Server) -> String {
    database.sql(&format!(
        "CREATE USER {DECIDER_ACCOUNT}@localhost IDENTIFIED BY '{PASSWORD}'; \
         GRANT ALL ON {DATABASE}.* TO {DECIDER_ACCOUNT}@localhost; \
         SET GLOBAL userstat = ON"
    ));
    database.url().replacen(USER, DECIDER_ACCOUNT, 1)
}

/// The configuration's lines, beginning in the section `[collector]`.
fn options(site: &Loopback, database: &Server, devices: &Devices) -> String {
    write_private(&site.path("host_keys"), host_keys());
    let mut lines = vec![
        "host_keys_file = host_keys".to_owned(),
        format!("observers = {}", OBSERVERS.join(", ")),
        "[database]".to_owned(),
        format!("connection = {}", database.url()),
        "history_interval = 30".to_owned(),
        "[decider]".to_owned(),
        format!("http_listen = {}", site.http_address(Daemon::Decider)),
        format!("fence_devices_file = {}", devices.file().display()),
        "database_connection_file = decider_url".to_owned(),
        "clouds_file = clouds.yaml".to_owned(),
        "stop_file = stop".to_owned(),
    ];
    let fixed = PLAYBOOK_OPTIONS.iter().chain(BENCHMARK_OPTIONS);
    lines.extend(fixed.map(|line| (*line).to_owned()));
    lines.join("\n")
}

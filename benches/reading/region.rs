//! Runs a collector and an observing decider for a simulated fleet, of which some hosts lose their storage.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use ceilometer_ha::standalone::demo::{Cloud, Instance, SharedCloud};
use ha_support::clock;
use serde_json::Value as Json;
use tokio::runtime::Runtime;

use crate::openstack::{LATENCY, OpenStack};
use crate::past;
use crate::support::loopback::{Daemon, Loopback, host_keys};
use crate::support::mariadb::Server;
use crate::support::process::Process;
use crate::support::store::Scratch;
use crate::support::{program, run, run_unchecked, wait_within, write_private};

pub(crate) const INSTANCES_PER_HOST: usize = 50;
const HOSTS_STARTED_PER_SECOND: usize = 20;
const SETTLE_LIMIT: Duration = Duration::from_secs(600);
const COLLECTOR: &str = "ceilometer-collector-ha";

const SERVER_OPTIONS: [&str; 2] = [
    "--innodb-buffer-pool-size=1G",
    "--innodb-log-file-size=512M",
];

/// What happens to a region.
pub(crate) struct Plan<'a> {
    pub(crate) hosts: usize,
    /// How many hosts lose their storage, and how many seconds after the last one has started.
    pub(crate) cut: usize,
    pub(crate) cut_after: usize,
    /// Where the decider sends its notifications.
    pub(crate) webhook_url: Option<&'a str>,
}

/// The fields are dropped in order, so the database outlives its clients.
pub(crate) struct Region {
    processes: Vec<Process>,
    openstack: Option<OpenStack>,
    scratch: Scratch,
    runtime: Runtime,
    pub(crate) hosts: usize,
    pub(crate) config: PathBuf,
    pub(crate) site: Loopback,
}

impl Region {
    /// Starts a cloud that has the incidents of its first week.
    pub(crate) fn start(engine: &str, plan: &Plan<'_>) -> Region {
        let hosts = plan.hosts;
        let scratch = match engine {
            "sqlite" => Scratch::sqlite(),
            _ => Scratch::of(Server::start_with(&SERVER_OPTIONS)),
        };
        let site = Loopback::new();
        write_private(&site.path("host_keys"), host_keys());
        let webhook = plan.webhook_url.map_or("", |url| {
            write_private(&site.path("webhook_url"), url);
            "webhook_url_file = webhook_url"
        });
        let config = site.collector_config(&format!(
            "[database]\nconnection = {}\nhistory_interval = 30\nsparse_history = true\n\
             [decider]\nhttp_listen = {}\nclouds_file = clouds.yaml\nstop_file = stop\n{webhook}",
            scratch.url.expose(),
            site.http_address(Daemon::Decider),
        ));
        let mut region = Region {
            processes: Vec::new(),
            openstack: None,
            scratch,
            runtime: Runtime::new().unwrap(),
            hosts,
            config,
            site,
        };
        run(&mut region.command(COLLECTOR, "dbsync"));
        past::add_first_week(&region);
        region.start_fleet(plan);
        region.start_decider();
        region
    }

    fn start_fleet(&mut self, plan: &Plan<'_>) {
        self.spawn(COLLECTOR, "");
        self.site.wait_for_health(Daemon::Collector);
        let Plan { hosts, cut, .. } = *plan;
        let ramp = hosts / HOSTS_STARTED_PER_SECOND;
        let faults_after = ramp + plan.cut_after;
        self.spawn("compute-ha", &format!(
            "simulate-fleet --hosts {hosts} --instances {INSTANCES_PER_HOST} --complete --observers 3 \
             --for 86400 --ramp {ramp} --cut {cut} --faults-after {faults_after}"
        ));
        let count = "SELECT count(*) FROM ha_state_stored WHERE meter = 'instance.state'";
        self.wait_for_at_least(count, hosts * INSTANCES_PER_HOST);
    }

    /// Starts the decider, with a Nova that has the instances which the hosts report.
    fn start_decider(&mut self) {
        let rows = self.query(
            "SELECT observer, resource_id FROM ha_state_stored WHERE meter = 'instance.state'",
        );
        let instance = |row: &String| {
            let (host, uuid) = row.split_once('|').unwrap();
            Instance {
                id: uuid.to_owned(),
                ..Instance::new(&format!("guest-{uuid}"), host)
            }
        };
        let hosts = Vec::from_iter((1..=self.hosts).map(host_name));
        let mut cloud = Cloud::new(&hosts, rows.iter().map(instance).collect(), clock::utc());
        cloud.instances_per_host_max = 2 * INSTANCES_PER_HOST;
        let openstack = OpenStack::start(&SharedCloud::new(cloud), LATENCY);
        write_private(&self.site.path("clouds.yaml"), openstack.clouds_yaml());
        self.openstack = Some(openstack);
        self.spawn("compute-ha", "decide");
        let rows = format!(
            "SELECT count(*) FROM ha_decider_data WHERE kind = '{}'",
            ha_decider_core::coverage::HOST_KIND
        );
        self.wait_for_at_least(&rows, self.hosts);
    }

    /// Adds a year of deleted instances and incidents, and lets retention delete what it would have.
    pub(crate) fn add_a_year(&self) {
        past::add_a_year(self);
        run(&mut self.command(COLLECTOR, "expire"));
        if !self.scratch.is_sqlite() {
            // InnoDB removes deleted rows in the background.
            let purged = "SELECT count(*) FROM information_schema.global_status \
                 WHERE variable_name = 'INNODB_HISTORY_LIST_LENGTH' AND variable_value < 200";
            self.wait_for_at_least(purged, 1);
        }
        self.wait_until_settled();
    }

    /// Waits until the decider has seen the first host's loss of storage, and the status has no other problem.
    pub(crate) fn wait_until_settled(&self) {
        let assessments = "SELECT count(*) FROM ha_assessment WHERE host = 'simulated-00001'";
        self.wait_for_at_least(assessments, 1);
        wait_within(SETTLE_LIMIT, "the fleet to settle", || {
            let output =
                run_unchecked(&mut self.command("compute-ha", "status --problems --format json"));
            let status: Json = serde_json::from_slice(&output.stdout).unwrap();
            let mut problems = status["problems"].as_array().unwrap().iter();
            match problems.find(|problem| {
                !["storage_lost", "gateway_lost"].contains(&problem["kind"].as_str().unwrap())
            }) {
                Some(problem) => Err(problem.to_string()),
                None => Ok(()),
            }
        });
    }

    pub(crate) fn wait_for_at_least(&self, count: &str, expected: usize) {
        wait_within(SETTLE_LIMIT, count, || {
            let found: usize = self.query(count)[0].parse().unwrap();
            (found >= expected)
                .then_some(())
                .ok_or(format!("{found} of {expected}"))
        });
    }

    pub(crate) fn dashboard_address(&self) -> String {
        format!("{}:8780", self.site.ip)
    }

    pub(crate) fn start_dashboard(&self) -> Process {
        let mut command = self.command("compute-ha", "serve");
        command.env("OS_DASHBOARD__HTTP_LISTEN", self.dashboard_address());
        // As in its systemd unit.
        command.env("MALLOC_ARENA_MAX", "1");
        let log = self.site.path("serve.log");
        // An earlier dashboard's log would say that this one is ready.
        fs::write(&log, "").unwrap();
        let dashboard = Process::start(&mut command, &log);
        dashboard.wait_for_log("serving the dashboard");
        dashboard
    }

    pub(crate) fn sql(&self, statements: &str) {
        self.runtime.block_on(self.scratch.run(statements));
    }

    pub(crate) fn query(&self, text: &str) -> Vec<String> {
        self.runtime.block_on(self.scratch.query_lines(text))
    }

    fn spawn(&mut self, name: &str, arguments: &str) {
        let log = self.site.path(&format!("{}.log", self.processes.len()));
        self.processes
            .push(Process::start(&mut self.command(name, arguments), &log));
    }

    fn command(&self, name: &str, arguments: &str) -> Command {
        let mut command = Command::new(program(name));
        command
            .args(arguments.split_whitespace())
            .arg("--config-file")
            .arg(&self.config);
        command
    }
}

pub(crate) fn host_name(number: usize) -> String {
    format!("simulated-{number:05}")
}

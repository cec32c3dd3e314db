//! Runs collectors, a decider and a dashboard with an open page, on a new database.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use crate::backend::Backend;
use crate::support::disk::Disk;
use crate::support::loopback::{Daemon, Loopback};
use crate::support::process::{Process, ticks};
use crate::support::{program, run};

pub(super) const COLLECTOR: &str = "ceilometer-collector-ha";
/// Size of the disk that the disk-full fault fills.
const DISK_BYTES: u64 = 1 << 30;
/// The kernel counts processor time in hundredths of a second.
const TICKS: f64 = 100.0;
/// Simulates an open page, which follows the event stream and reloads on each change.
const VIEWER: &str = r#"curl -sN --noproxy '*' "$1"live | while read -r line; do
    [[ $line != data:* ]] || curl -s --noproxy '*' --compressed -o /dev/null "$1"; done"#;

/// The fields are dropped in this order, so that no process outlives its database or directory.
pub(super) struct Controllers {
    /// The collector at index N is named `ctl-N`, and uses the site with that index.
    pub(super) collectors: Vec<Process>,
    pub(super) decider: Process,
    pub(super) dashboard: Process,
    _viewer: Process,
    pub(super) backend: Backend,
    _disk: Option<Disk>,
    pub(super) sites: Vec<Loopback>,
    config: PathBuf,
}

impl Controllers {
    pub(super) fn start(backend: &str, collectors: usize, has_small_disk: bool) -> Self {
        let sites = Vec::from_iter((0..collectors).map(|_| Loopback::new()));
        let site = &sites[0];
        let disk = has_small_disk.then(|| Disk::of(DISK_BYTES, &site.path("disk")));
        let backend = Backend::start(backend, site);
        let mut lines = format!(
            "[database]\nhistory_interval = 30\nconnection = {}\n[decider]\nhttp_listen = {}\n\
             [dashboard]\nhttp_listen = {}:8780\n[DEFAULT]\n",
            backend.connection(site),
            site.http_address(Daemon::Decider),
            site.ip
        );
        if let Backend::Rabbitmq(server) = &backend {
            lines += &format!("transport_url = {}\n", server.url());
        }
        let configs = sites.iter().enumerate();
        let configs = Vec::from_iter(
            configs.map(|(number, it)| it.collector_config(&format!("{lines}host = ctl-{number}"))),
        );
        run(&mut command(COLLECTOR, "dbsync", &configs[0]));
        let collectors = Vec::from_iter(sites.iter().zip(&configs).map(|(site, config)| {
            let log = site.path("collector.log");
            let collector = Process::start(&mut command(COLLECTOR, "", config), &log);
            site.wait_for_health(Daemon::Collector);
            collector
        }));
        let [decider, dashboard] = ["decide", "serve"].map(|name| {
            let log = site.path(&format!("{name}.log"));
            Process::start(&mut command("compute-ha", name, &configs[0]), &log)
        });
        dashboard.wait_for_log("serving the dashboard");
        let page = format!("http://{}:8780/", site.ip);
        let viewer = Process::start(
            Command::new("bash").args(["-c", VIEWER, "viewer", &page]),
            &site.path("viewer.log"),
        );
        Controllers {
            collectors,
            decider,
            dashboard,
            _viewer: viewer,
            backend,
            _disk: disk,
            config: configs[0].clone(),
            sites,
        }
    }

    pub(super) fn compute_ha(&self, arguments: &str) -> Command {
        command("compute-ha", arguments, &self.config)
    }

    /// Starts a simulated fleet in which every host sends to every collector.
    pub(super) fn start_fleet(&self, options: &str) -> Process {
        let to_site = |site: &Loopback| format!(" --publisher {}?format=compact", site.url());
        let publishers: String = match self.backend {
            Backend::Rabbitmq(_) => " --publisher notifier://".to_owned(),
            _ => self.sites.iter().map(to_site).collect(),
        };
        let mut command = self.compute_ha(&format!("simulate-fleet {options}{publishers}"));
        Process::start(&mut command, &self.sites[0].path("fleet.log"))
    }

    /// Runs a query that yields one number.
    pub(super) fn number(&self, sql: &str) -> u64 {
        self.backend.number(&self.sites[0], sql)
    }

    pub(super) fn collector_pids(&self) -> Vec<u32> {
        self.collectors.iter().map(Process::pid).collect()
    }

    /// Each collector's peak memory in MB.
    pub(super) fn peak_memory(&self) -> Vec<u64> {
        Vec::from_iter(self.collectors.iter().map(|it| it.status("VmHWM") / 1024))
    }

    /// Summarises what the collectors dropped because of overload.
    pub(super) fn losses(&self) -> String {
        let [datagrams, history, states, errors]: [u64; 4] = [
            "datagrams_dropped_total{transport=\"udp\"}",
            "messages_dropped_total{reason=\"queue_full\"}",
            "messages_dropped_total{reason=\"state_lost\"}",
            "store_errors_total",
        ]
        .map(|series| {
            self.sites
                .iter()
                .map(|it| it.metric(Daemon::Collector, series))
                .sum()
        });
        format!(
            "{datagrams} datagrams, history of {history} readings, {states} states ({errors} transactions failed)"
        )
    }
}

/// Returns the result of `work`, and the number of cores that each group of processes used meanwhile.
pub(super) fn with_cores<T, const N: usize>(
    groups: &[Vec<u32>; N],
    work: impl FnOnce() -> T,
) -> (T, [f64; N]) {
    let seconds = |pids: &Vec<u32>| pids.iter().copied().map(ticks).sum::<u64>() as f64 / TICKS;
    let (before, since) = (groups.each_ref().map(seconds), Instant::now());
    let result = work();
    let (after, took) = (
        groups.each_ref().map(seconds),
        since.elapsed().as_secs_f64(),
    );
    (
        result,
        std::array::from_fn(|it| (after[it] - before[it]) / took),
    )
}

pub(super) fn command(name: &str, arguments: &str, config: &Path) -> Command {
    let mut command = Command::new("nice");
    let nice = unit_settings("Nice").find(|_| name == COLLECTOR);
    command.args(["-n", nice.unwrap_or("0")]).arg(program(name));
    command.args(arguments.split_whitespace()).envs(allocator());
    command.arg("--config-file").arg(config);
    command.current_dir(config.parent().unwrap());
    command
}

/// The values of a setting in the collector's systemd unit.
fn unit_settings(name: &'static str) -> impl Iterator<Item = &'static str> {
    let unit = include_str!("../../packaging/systemd/ceilometer-collector-ha.service").lines();
    unit.filter_map(move |line| line.strip_prefix(name)?.strip_prefix('='))
}

fn allocator() -> impl Iterator<Item = (&'static str, &'static str)> {
    let set = unit_settings("Environment").filter_map(|it| it.split_once('='));
    set.filter(|(name, _)| ["LD_PRELOAD", "MALLOC_CONF"].contains(name))
}

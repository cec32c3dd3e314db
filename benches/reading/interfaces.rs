//! Lists the reading commands, routes and pages, and measures them.

use std::fs;
use std::process::{Command, Output, Stdio};
use std::time::Instant;

use crate::region::Region;
use crate::support::process::Process;
use crate::support::{program, run_unchecked};

const RUNS: usize = 3;

/// The request that is timed from the dashboard's start.
const FIRST_PAGE: &str = "/?first-after-the-start";

/// A command's arguments, or a path. Host 1 has lost its storage, and host 50 is healthy.
pub(crate) struct Interface {
    pub(crate) line: &'static str,
    pub(crate) scope: Scope,
}

/// What an answer is about, which sets its limits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// One host, instance or incident.
    Single,
    /// `status`, `events` and the pages.
    Overview,
    /// Every instance or resource.
    Export,
    Other,
}

const fn single(line: &'static str) -> Interface {
    let scope = Scope::Single;
    Interface { line, scope }
}

const fn overview(line: &'static str) -> Interface {
    let scope = Scope::Overview;
    Interface { line, scope }
}

const fn answer(line: &'static str) -> Interface {
    let scope = Scope::Other;
    Interface { line, scope }
}

const fn export(line: &'static str) -> Interface {
    let scope = Scope::Export;
    Interface { line, scope }
}

pub(crate) const INTERFACES: &[Interface] = &[
    overview("status"),
    overview("status --problems"),
    export("status --format json"),
    single("status simulated-00001"),
    single("status simulated-00050 --format json"),
    overview("events"),
    single("events --host simulated-00001"),
    answer("maintenance"),
    answer("doctor"),
    answer("coverage --cached"),
    single("coverage --cached --host simulated-00050"),
    export("coverage --cached --format json"),
    single("explain simulated-00001"),
    single("explain simulated-00001 --at 0s"),
    answer("incidents"),
    single("incidents --host simulated-00050"),
    single("incidents 10000"),
    answer("outages"),
    single("outages --instance instance-00000001"),
    export("outages --since 365d --format csv"),
    answer("pause"),
    answer("clusters"),
    answer("key list"),
    answer("quarantine list"),
    answer("samples"),
    answer("samples -m storage_connectivity"),
    answer("samples -m instance.state -l 5000 --format csv"),
    answer("statistics -m storage_connectivity -q timestamp>1min"),
    answer("meters -l 100"),
    export("meters --format csv"),
    answer("resources -l 100"),
    export("resources --format csv"),
    overview(FIRST_PAGE),
    overview("/readyz"),
    overview("/"),
    single("/hosts/simulated-00001"),
    overview("/events"),
    overview("/incidents"),
    single("/incidents/10000"),
    overview("/outages"),
    overview("/coverage"),
    overview("/pipeline"),
    answer("/v1/hosts?limit=100"),
    single("/v1/hosts/simulated-00001"),
    answer("/v1/instances?limit=100"),
    answer("/v1/events"),
    answer("/v1/agents"),
    answer("/v1/deciders"),
    answer("/v1/incidents"),
    single("/v1/incidents/10000"),
    answer("/v1/outages"),
    answer("/v1/coverage?limit=100"),
    answer("/v1/openapi.json"),
    export("/v1/coverage"),
    export("/v1/hosts"),
    export("/v1/instances"),
    export("/v1/fleet"),
];

/// The elapsed time, and the program's peak memory.
#[derive(Clone, Copy)]
pub(crate) struct Cost {
    pub(crate) seconds: f64,
    pub(crate) megabytes: f64,
}

impl Cost {
    /// Reports a failure, and returns a cost that exceeds every limit.
    fn of_failure(line: &str, output: &Output) -> Cost {
        eprintln!("{line}: {}", String::from_utf8_lossy(&output.stderr));
        Cost {
            seconds: f64::INFINITY,
            megabytes: f64::INFINITY,
        }
    }
}

/// Returns the cost of each of [`INTERFACES`]: the median time and the highest memory of [`RUNS`].
pub(crate) fn measure_all(region: &Region) -> Vec<Cost> {
    let mut dashboard = None;
    let mut measure = |line: &str| {
        if !line.starts_with('/') {
            return run_command(region, line);
        }
        if line == FIRST_PAGE {
            dashboard = None;
        }
        request(
            region,
            dashboard.get_or_insert_with(|| region.start_dashboard()),
            line,
        )
    };
    let summarize = |interface: &Interface| {
        let mut costs = [(); RUNS].map(|()| measure(interface.line));
        costs.sort_by(|a, b| a.seconds.total_cmp(&b.seconds));
        Cost {
            seconds: costs[RUNS / 2].seconds,
            megabytes: costs.iter().map(|cost| cost.megabytes).fold(0.0, f64::max),
        }
    };
    INTERFACES.iter().map(summarize).collect()
}

fn run_command(region: &Region, line: &str) -> Cost {
    let report = region.site.path("usage");
    let mut command = Command::new("time");
    command
        .args(["--quiet", "--format=%M", "--output"])
        .arg(&report);
    command.arg(program("compute-ha")).args(line.split(' '));
    command
        .arg("--config-file")
        .arg(&region.config)
        .stdout(Stdio::null());
    if line.starts_with("key ") {
        // The collector has no keys, because the simulated hosts use the shared secret.
        command.env(
            "OS_COLLECTOR__HOST_KEYS_FILE",
            region.site.path("host_keys"),
        );
    }
    let began = Instant::now();
    let output = command.output().unwrap();
    let seconds = began.elapsed().as_secs_f64();
    // These two exit with an error code for the hosts that have lost their storage.
    if !output.status.success() && !["doctor", "status --problems"].contains(&line) {
        return Cost::of_failure(line, &output);
    }
    let kibibytes = fs::read_to_string(report).unwrap().trim().parse().unwrap();
    Cost {
        seconds,
        megabytes: megabytes(kibibytes),
    }
}

fn request(region: &Region, dashboard: &Process, path: &str) -> Cost {
    // This resets the process's peak memory to its current size.
    fs::write(format!("/proc/{}/clear_refs", dashboard.pid()), "5").unwrap();
    let url = format!("http://{}{path}", region.dashboard_address());
    let mut curl = Command::new("curl");
    let output = run_unchecked(curl.args(["-sSf", "-o", "/dev/null", "-w", "%{time_total}", &url]));
    if !output.status.success() {
        return Cost::of_failure(path, &output);
    }
    Cost {
        seconds: String::from_utf8_lossy(&output.stdout).parse().unwrap(),
        megabytes: megabytes(dashboard.status("VmHWM")),
    }
}

fn megabytes(kibibytes: u64) -> f64 {
    kibibytes as f64 * 1024.0 / 1e6
}

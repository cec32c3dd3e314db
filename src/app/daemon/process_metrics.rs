//! Exports a daemon's version, readiness and resource usage as metrics.
//!
//! Values are read at each scrape, from sources that an unprivileged, non-dumpable process can access.

use std::fs;
use std::time::Duration;

use ha_support::clock;
use ha_support::metrics::metrics;
use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage};
use nix::sys::time::TimeVal;
use procfs_core::FromRead as _;
use procfs_core::process::Status;

metrics! {
    /// Process metrics common to all daemons.
    METRICS:
    BUILD = Gauge::new("ceilometer_ha_build_info", &["version"],
        "Always 1; the label holds the running version");
    READY = Gauge::new("ceilometer_ha_ready", &[],
        "1 if /readyz returns 200, otherwise 0");
    STARTED = Gauge::new("process_start_time_seconds", &[],
        "Start time of the process, in seconds since the Unix epoch");
    CPU = Counter::new("process_cpu_seconds_total", &[],
        "Total user and system CPU time, in seconds");
    RESIDENT = Gauge::new("process_resident_memory_bytes", &[],
        "Resident memory size, in bytes");
    THREADS = Gauge::new("process_threads", &[],
        "Number of threads");
    OPEN_FDS = Gauge::new("process_open_fds", &[],
        "Number of open file descriptors");
    MAX_FDS = Gauge::new("process_max_fds", &[],
        "Maximum number of open file descriptors");
}

/// Sets the version and start time metrics at daemon startup.
pub(crate) fn record_startup() {
    BUILD.set(&[env!("CARGO_PKG_VERSION")], true);
    STARTED.set(&[], clock::wall());
}

/// Updates the readiness and resource usage metrics. Values that the kernel does not report are omitted.
pub fn measure(is_ready: bool) {
    READY.set(&[], is_ready);
    if let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) {
        let used = to_duration(usage.user_time()) + to_duration(usage.system_time());
        // A counter cannot be set, so add the increase since the last scrape.
        let exported_seconds = CPU.one(&[]).get();
        let increase_seconds = used.as_secs_f64() - exported_seconds;
        CPU.add(&[], increase_seconds.max(0.0));
    }
    let status = Status::from_file("/proc/self/status").ok();
    // Unlike `set`, `show` takes an option, and removes the series for `None`.
    let resident = status.as_ref().and_then(|status| status.vmrss);
    RESIDENT.show(&[], resident.map(|kilobytes| kilobytes * 1024));
    THREADS.show(&[], status.map(|status| status.threads));
    // Exclude the descriptor that `read_dir` itself opens.
    let open_fds = fs::read_dir("/proc/self/fd").map(|entries| entries.count().saturating_sub(1));
    OPEN_FDS.show(&[], open_fds.ok());
    let limit = getrlimit(Resource::RLIMIT_NOFILE).map(|(soft, _)| soft);
    MAX_FDS.show(&[], limit.ok());
}

fn to_duration(time: TimeVal) -> Duration {
    let whole = u64::try_from(time.tv_sec()).unwrap_or_default();
    let micros = u64::try_from(time.tv_usec()).unwrap_or_default();
    Duration::from_secs(whole) + Duration::from_micros(micros)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measure_reports_threads_memory_and_descriptors() {
        let shown = || {
            measure(true);
            let cpu = CPU.one(&[]).get();
            let gauges = [&RESIDENT, &THREADS, &OPEN_FDS, &MAX_FDS];
            (cpu, gauges.map(|gauge| gauge.one(&[]).get()))
        };
        let (cpu, [resident, threads, open_fds, max_fds]) = shown();
        let file = fs::File::open("/dev/null").unwrap();
        assert!(resident > 100_000.0 && threads >= 1.0);
        assert!(max_fds > open_fds && open_fds >= 3.0);
        assert!(shown().0 >= cpu, "processor time only grows");
        drop(file);
    }
}

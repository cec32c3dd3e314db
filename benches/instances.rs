//! Benchmarks instance polling:
//!
//! - Compares the bulk state query through `LibvirtLink`, which adds a thread, a deadline and safe types, with the bare
//!   libvirt call. The calls are interleaved in one process, and the limit is 1.2 times the bare call. A third variant
//!   also fetches each record's UUID, which is needed to identify the domain. That costs a microsecond per record,
//!   because libvirt formats every call's arguments for its log even when logging is off.
//! - Measures an idle agent that polls two gateways every second and fifty domains every 10 s. It may use at most 8 MB
//!   more memory than a bare libvirt and tokio client, and at most 0.5 % of a core over a minute.
//! - Measures the latency from a real guest's lifecycle event to the database row.
//!
//! Twenty guests are real QEMUs under a private libvirtd. Needs root. The argument `bulk` selects the first part.

// A benchmark reads the clock and may panic on the first error. The bare libvirt call needs `unsafe`.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs,
    unsafe_code
)]

#[path = "../tests/support/mod.rs"]
mod support;

use std::fmt::Write as _;
use std::fs;
use std::hint::black_box;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use ha_agent::pollsters::libvirt::link::LibvirtLink;
use ha_agent::pollsters::libvirt::sys::LibvirtConnection;
use ha_agent::pollsters::storage_memory::SharedMemory;
use support::guest::Guest;
use support::hypervisor::Hypervisor;
use support::loopback::{Loopback, SECRET};
use support::process::{Process, ticks};
use support::{query, wait_for, wall_clock};
use virt::connect::Connect;

const CALLS: usize = 2000;
const RATIO_LIMIT: f64 = 1.2;
const RUNNING: u32 = 20;
const DEFINED: u32 = 30;
const IDLE_PERIOD: Duration = Duration::from_secs(60);
/// Warm-up time for one-off allocations to finish.
const SETTLE: Duration = Duration::from_secs(15);
const EVENTS: usize = 50;

fn main() {
    let args: Vec<String> = std::env::args().collect();
    if let Some(at) = args.iter().position(|arg| arg == "--bare-client") {
        bare_client(&args[at + 1]);
    }
    let node = Hypervisor::new();
    for number in 0..RUNNING {
        node.run(&Guest::idle(&format!("guest-{number}")));
    }
    bulk(&node);
    if args.iter().any(|arg| arg == "bulk") {
        return;
    }
    events(&node);
    for number in 0..DEFINED {
        node.define(&Guest::idle(&format!("spare-{number}")));
    }
    idle_usage(&node);
}

fn bulk(node: &Hypervisor) {
    println!("bulk state of all domains, median of {CALLS} interleaved calls");
    println!(
        "{:>24} {:>12} {:>12} {:>12} {:>7} {:>12}",
        "domains", "bare call", "with UUIDs", "ours", "ratio", "to the latter"
    );
    compare(&format!("{RUNNING} QEMU"), &node.read_only_uri());
    let directory = tempfile::tempdir().unwrap();
    let uri = test_domains(&directory.path().join("node.xml"), 500);
    compare("500 of the test driver", &uri);
}

/// Writes a file with `count` running domains for libvirt's test driver, and returns its URI.
fn test_domains(path: &Path, count: u32) -> String {
    let mut xml = "<node>\n".to_owned();
    for number in 0..count {
        writeln!(
            xml,
            "<domain type='test'><name>instance-{number:08x}</name>\
             <uuid>00000000-0000-4000-8000-{number:012x}</uuid>\
             <memory>65536</memory><vcpu>1</vcpu><os><type>hvm</type></os></domain>"
        )
        .unwrap();
    }
    xml.push_str("</node>\n");
    fs::write(path, xml).unwrap();
    format!("test://{}", path.display())
}

fn compare(what: &str, uri: &str) {
    let mut link = LibvirtLink::new(uri, Duration::from_secs(30), SharedMemory::default());
    link.ask(LibvirtConnection::ping).expect("libvirt answers");
    let bare = Connect::open_read_only(Some(uri)).expect("libvirt answers");
    let mut took = [const { Vec::new() }; 3];
    for _ in 0..CALLS {
        for (which, took) in took.iter_mut().enumerate() {
            let start = Instant::now();
            match which {
                0 => drop(black_box(bare_call(&bare, false))),
                1 => drop(black_box(bare_call(&bare, true))),
                _ => drop(black_box(
                    link.ask(LibvirtConnection::states)
                        .expect("libvirt answers"),
                )),
            }
            took.push(start.elapsed());
        }
    }
    let [bare, named, linked] = took.map(median);
    println!(
        "{what:>24} {bare:>12.1?} {named:>12.1?} {linked:>12.1?} {:>7.2} {:>12.2}   limit {RATIO_LIMIT}",
        linked.as_secs_f64() / bare.as_secs_f64(),
        linked.as_secs_f64() / named.as_secs_f64(),
    );
}

/// Makes the bulk state call as a C client would, fetches each record's UUID if `named` is set, and frees the records.
/// Returns the last byte of each UUID.
fn bare_call(connect: &Connect, named: bool) -> Vec<u8> {
    let mut records = std::ptr::null_mut();
    let mut seen = Vec::new();
    unsafe {
        let count = virt_sys::virConnectGetAllDomainStats(
            connect.as_ptr(),
            virt_sys::VIR_DOMAIN_STATS_STATE,
            &raw mut records,
            0,
        );
        for at in 0..usize::try_from(count).expect("the bare call failed") {
            let mut uuid = [0; 16];
            if named {
                virt_sys::virDomainGetUUID((**records.add(at)).dom, uuid.as_mut_ptr());
                seen.push(uuid[15]);
            }
        }
        virt_sys::virDomainStatsRecordListFree(records);
    }
    seen
}

fn median(mut took: Vec<Duration>) -> Duration {
    took.sort();
    took[took.len() / 2]
}

/// Measures the time from starting `virsh` to the commit of the resulting reading. The polling interval is one hour, so
/// only the event can trigger that reading.
fn events(node: &Hypervisor) {
    let site = Loopback::new();
    let _collector = site.collector();
    let sources = source(3600, "instance.*");
    let _agent = agent(&site, &node.read_only_uri(), &sources);
    let database = site.database();
    let newest = |event: &str, since: f64| {
        let sql = format!(
            "SELECT min(at) AS at FROM (SELECT (julianday(s.recorded_at) - 2440587.5) * 86400.0 AS at \
             FROM sample s JOIN resource r ON r.internal_id = s.resource_id \
             WHERE r.resource_metadata LIKE '%\"event\": \"{event}\"%') WHERE at > {since}"
        );
        query(&database, &sql).first()?["at"].as_f64()
    };
    wait_for("the first round", || {
        let sql = "SELECT volume FROM ha_state WHERE meter = 'instance.round'";
        query(&database, sql).pop()
    });
    let mut took: Vec<f64> = Vec::new();
    for _ in 0..EVENTS / 2 {
        for (verb, event) in [("suspend", "suspended"), ("resume", "resumed")] {
            let start = wall_clock();
            node.virsh(&[verb, "guest-0"]);
            let stored = wait_for("the event to be stored", || newest(event, start));
            took.push(stored - start);
        }
    }
    took.sort_by(f64::total_cmp);
    let at = |percent: usize| took[(took.len() * percent).div_ceil(100) - 1];
    println!(
        "\n{EVENTS} events of a guest -> stored, the start of virsh included: p50 {:.3} s, p99 {:.3} s, worst {:.3} s (limit 1 s)",
        at(50),
        at(99),
        at(100)
    );
}

fn idle_usage(node: &Hypervisor) {
    println!(
        "\nat rest for {IDLE_PERIOD:?}, {} domains",
        RUNNING + DEFINED
    );
    println!(
        "{:>34} {:>10} {:>10} {:>8}",
        "", "resident", "private", "CPU"
    );
    let uri = node.read_only_uri();
    let site = Loopback::new();
    let _collector = site.collector();
    let gateways = source(
        1,
        "storage_connectivity, storage_gateway.*, compute.heartbeat",
    );
    let alone = measure_usage("agent, gateways alone", || agent(&site, &uri, &gateways));
    let with_instances = format!(
        "{gateways}{}{}",
        source(1, "hypervisor.connectivity"),
        source(10, "instance, power.state, instance.state, instance.round")
    );
    let whole = measure_usage("agent, gateways and instances", || {
        agent(&site, &uri, &with_instances)
    });
    let bare = measure_usage("bare client, libvirt and tokio", || {
        let program = std::env::current_exe().unwrap();
        let mut command = Command::new(program);
        Process::start(
            command.arg("--bare-client").arg(&uri),
            &site.path("bare.log"),
        )
    });
    println!(
        "agent - bare client: {:.1} MB resident, {:.1} MB private (limit 8 MB); instances cost {:.1} MB more",
        whole.resident - bare.resident,
        whole.private - bare.private,
        whole.resident - alone.resident
    );
    println!(
        "CPU of the agent: {:.2} % of a core (limit 0.5 %)",
        whole.cpu
    );
}

struct Usage {
    resident: f64,
    private: f64,
    cpu: f64,
}

/// Measures a process after its warm-up: memory in MB, and CPU in per cent of one core.
fn measure_usage(what: &str, start: impl FnOnce() -> Process) -> Usage {
    let process = start();
    std::thread::sleep(SETTLE);
    let before = ticks(process.pid());
    std::thread::sleep(IDLE_PERIOD);
    let used = ticks(process.pid()) - before;
    let cpu = used as f64 / IDLE_PERIOD.as_secs_f64();
    let rollup = fs::read_to_string(format!("/proc/{}/smaps_rollup", process.pid())).unwrap();
    let of = |name: &str| -> f64 {
        let line = rollup.lines().find(|line| line.starts_with(name)).unwrap();
        let kilobytes: f64 = line.split_whitespace().nth(1).unwrap().parse().unwrap();
        kilobytes / 1024.0
    };
    let usage = Usage {
        resident: of("Rss:"),
        private: of("Private_Clean:") + of("Private_Dirty:"),
        cpu,
    };
    println!(
        "{what:>34} {:>7.1} MB {:>7.1} MB {:>6.2} %",
        usage.resident, usage.private, usage.cpu
    );
    process.kill();
    usage
}

fn source(interval: u32, meters: &str) -> String {
    format!(
        "    - name: every_{interval}_{}\n      interval: {interval}\n      meters: [{meters}]\n      sinks: [ha_sink]\n",
        meters.len()
    )
}

/// Starts the site's agent with the given pipeline sources and libvirt URI.
fn agent(site: &Loopback, uri: &str, sources: &str) -> Process {
    let config = site.agent_config();
    let text = fs::read_to_string(&config).unwrap();
    let line = format!("[compute]\nlibvirt_uri = {uri}\n");
    fs::write(&config, text.replace("[compute]\n", &line)).unwrap();
    let pipeline = format!(
        "sources:\n{sources}sinks:\n    - name: ha_sink\n      publishers: ['{}']\n",
        site.url()
    );
    fs::write(site.path("pipeline_ha.yaml"), pipeline).unwrap();
    assert!(text.contains(SECRET), "the agent's file has the secret");
    let mut command = Command::new(support::program("ceilometer-polling-ha"));
    Process::start(
        command.arg("--config-file").arg(config),
        &site.path("agent.log"),
    )
}

/// Runs a minimal libvirt client on tokio: a runtime, the event loop, a connection with keepalive, and the bulk call
/// every 10 s. Never returns.
fn bare_client(uri: &str) -> ! {
    virt::error::clear_error_callback();
    virt::event::event_register_default_impl().unwrap();
    std::thread::spawn(|| while virt::event::event_run_default_impl().is_ok() {});
    let connect = Connect::open_read_only(Some(uri)).expect("libvirt answers");
    let _ = connect.set_keep_alive(1, 2);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let mut ticks = tokio::time::interval(Duration::from_secs(10));
        loop {
            ticks.tick().await;
            black_box(bare_call(&connect, false));
        }
    })
}

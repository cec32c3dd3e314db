//! Measures the load that a fleet puts on the controllers. Simulated hosts send realistic readings to new collectors
//! and a new database on the same machine. The decider runs, and a dashboard page is open.
//!
//! `cargo bench --bench fleet -- mariadb 1000 600 50 1` runs 1,000 hosts for 600 s, with 50 instances each and a
//! polling interval of 1 s; trailing numbers are optional. The alternatives to `mariadb` are `sqlite`, `galera` (three
//! nodes) and `rabbitmq` (RabbitMQ transport with SQLite). These words may follow:
//!
//! | word | effect |
//! |---|---|
//! | `two`, `three` | Every host sends to that many collectors. |
//! | `faults` | A database server is killed, and its replacement suspended. Standalone MariaDB is also made read-only for a while, and its disk is filled. |
//! | `ratio` | Compares the cost of one, two and three collectors instead, and kills one of them. |
//! | `deployed` | Measures the writes of an idle fleet as the playbook deploys it instead; needs root. With `loss`, 1 % of the datagrams are lost and five hosts are off. With `outage`, the database and then a collector fail. With `ceilometer`, the hosts send Ceilometer's format. The database is always MariaDB, also after `rabbitmq`. |
//! | `recovery` | Times the recovery from a fast start and from a database outage instead. |
//!
//! Collectors run with the packaged priority (if run as root) and the packaged allocator, which `make bench` installs.

// A benchmark reads the clock, sleeps to pace its work and may panic on the first error.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::cast_precision_loss,
    missing_docs
)]

mod backend;
mod binary_log;
mod controllers;
mod deployed;
mod load;
mod ratio;
mod reader;
mod recovery;
#[path = "../../tests/support/mod.rs"]
mod support;
mod timeline;

/// The parameters of a run.
#[derive(Clone, Copy)]
struct Run {
    backend: &'static str,
    collectors: usize,
    hosts: u32,
    seconds: u32,
    instances: u32,
    interval: u32,
}

impl Run {
    /// The options of `simulate-fleet` for this fleet.
    fn fleet(self) -> String {
        format!(
            "--hosts {} --instances {} --interval {}",
            self.hosts, self.instances, self.interval
        )
    }
}

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    let has = |word: &str| arguments.iter().any(|one| one == word);
    let mut numbers = arguments.iter().filter_map(|one| one.parse().ok());
    let [hosts, seconds, instances, interval] =
        [1000, 60, 50, 1].map(|default| numbers.next().unwrap_or(default));
    let backends = ["mariadb", "galera", "rabbitmq"];
    let run = Run {
        backend: backends.into_iter().find(|it| has(it)).unwrap_or("sqlite"),
        collectors: ["two", "three"]
            .into_iter()
            .position(has)
            .map_or(1, |it| it + 2),
        hosts,
        seconds,
        instances,
        interval,
    };
    println!(
        "{}, {hosts} hosts with {instances} instances, every {interval} s",
        run.backend
    );
    if has("deployed") {
        let format = if has("ceilometer") {
            "ceilometer"
        } else {
            "compact"
        };
        deployed::measure(run, format, has("loss"), has("outage"));
    } else if has("ratio") {
        ratio::measure(run);
    } else if has("recovery") {
        recovery::measure(run);
    } else {
        load::measure(run, has("faults"));
    }
}

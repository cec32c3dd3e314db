//! Reads the counters of CPU time, database traffic and requests, and prints what they show.

use std::array;
use std::time::Instant;

use ha_support::clock;

use crate::controller::{Controller, DECIDER_ACCOUNT};
use crate::openstack::OpenStack;
use crate::support::process::ticks;

/// The kernel counts CPU time in hundredths of a second.
const MILLISECONDS_PER_TICK: f64 = 10.0;

/// What is counted, in the order of [`Counters::read`].
const LABELS: [&str; 6] = [
    "decider: CPU time, ms",
    "decider: sent to MariaDB, kB",
    "decider: binary log, kB",
    "decider: API requests",
    "collector: CPU time, ms",
    "MariaDB: CPU time, ms",
];

type Values = [f64; LABELS.len()];

/// One reading of all counters.
pub(crate) struct Counters {
    at: Instant,
    values: Values,
}

/// The increase of the counters over a period.
pub(crate) struct Usage {
    pub(crate) seconds: f64,
    values: Values,
}

/// What a failover has cost.
pub(crate) struct Costs {
    pub(crate) guests: usize,
    pub(crate) idle: Usage,
    pub(crate) failover: Usage,
}

impl Counters {
    pub(crate) fn read(controller: &Controller, openstack: &OpenStack) -> Counters {
        let cpu_time = |pid| ticks(pid) as f64 * MILLISECONDS_PER_TICK;
        let kilobytes = |column: &str| {
            let query = format!(
                "SELECT {column} FROM information_schema.user_statistics WHERE user = '{DECIDER_ACCOUNT}'"
            );
            controller.database.number(&query) as f64 / 1e3
        };
        Counters {
            at: clock::now(),
            values: [
                cpu_time(controller.decider.pid()),
                kilobytes("bytes_received"),
                kilobytes("binlog_bytes_written"),
                openstack.requests() as f64,
                cpu_time(controller.collector.pid()),
                cpu_time(controller.database.pid()),
            ],
        }
    }

    pub(crate) fn since(&self, earlier: &Counters) -> Usage {
        Usage {
            seconds: (self.at - earlier.at).as_secs_f64(),
            values: array::from_fn(|index| self.values[index] - earlier.values[index]),
        }
    }
}

impl Costs {
    pub(crate) fn print(&self) {
        let titles = ["idle, per s", "total", "per guest", "without idle"];
        print_row("", titles.map(str::to_owned));
        for (index, label) in LABELS.into_iter().enumerate() {
            let figures = [
                self.idle_rate(index),
                self.failover.values[index],
                self.per_guest(index),
                self.per_guest_without_idle(index),
            ];
            print_row(label, figures.map(|figure| format!("{figure:.1}")));
        }
    }

    /// Prints the costs per guest as multiples of those of `other`.
    pub(crate) fn print_ratios(&self, other: &Costs) {
        print_row("", ["per guest", "without idle"].map(str::to_owned));
        for (index, label) in LABELS.into_iter().enumerate() {
            let ratios = [
                self.per_guest(index) / other.per_guest(index),
                self.per_guest_without_idle(index) / other.per_guest_without_idle(index),
            ];
            print_row(label, ratios.map(|ratio| format!("{ratio:.2}")));
        }
    }

    fn idle_rate(&self, index: usize) -> f64 {
        self.idle.values[index] / self.idle.seconds
    }

    fn per_guest(&self, index: usize) -> f64 {
        self.failover.values[index] / self.guests as f64
    }

    fn per_guest_without_idle(&self, index: usize) -> f64 {
        let idle = self.idle_rate(index) * self.failover.seconds;
        (self.failover.values[index] - idle) / self.guests as f64
    }
}

fn print_row<const N: usize>(label: &str, cells: [String; N]) {
    let cells = cells.map(|cell| format!("{cell:>14}"));
    println!("  {label:<30}{}", cells.concat());
}

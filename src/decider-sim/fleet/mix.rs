//! Draws random faults for the simulation.
//!
//! A [`Mix`] sets how frequent and how long faults are. [`Mix::draw`] makes one [`Fault`] in three steps:
//!
//! 1. It picks a [`Kind`] from the catalogue. A kind has a script, such as `$HOST isolated for $SHORT`.
//! 2. It draws the values of the placeholders, which turns that line into `n07 isolated for 3`.
//! 3. It may add *acts*: unrelated events at about the same time, such as an owner stopping a guest.
//!
//! The order of the random draws determines what a seed simulates.

use std::ops::RangeInclusive;

use fastrand::Rng;

use super::kinds::{KINDS, Kind, YearlyRate};
use crate::world::Seconds;
use crate::world::cloud::Cloud;

/// Hosts per rack. A rack shares a switch, and two neighbours share a power feed.
pub(super) const RACK_SIZE: usize = 4;
/// Maximum duration of a transient outage, in seconds.
const OUTAGE_MAX: f64 = 3600.0;
/// The shape parameter of the Pareto distribution of outage durations. With this value, the mean is five times the
/// minimum.
const PARETO_SHAPE: f64 = 1.25;

/// The fault rates and durations of a simulation.
#[derive(Debug, Clone, Copy)]
pub struct Mix {
    pub name: &'static str,
    /// The mean duration of a host's network outage in seconds. Shared outages last 30 times as long.
    pub mean_outage: f64,
    /// Multiplies the rates of real failures.
    pub failure_factor: f64,
    /// The chance that each fault is followed by another within the same burst, at most ten minutes later.
    pub coincidence: f64,
    /// The chance that a fault comes with an act: an extra event at about the same time, such as an owner stopping a
    /// guest. Each act is followed by another with the same chance, so 0.5 gives one act per fault on average.
    pub activity: f64,
}

impl Mix {
    pub const ORDINARY: Mix = Mix {
        name: "ordinary",
        mean_outage: 1.0,
        failure_factor: 1.0,
        coincidence: 0.05,
        activity: 0.1,
    };
    pub const HOSTILE: Mix = Mix {
        name: "hostile",
        mean_outage: 10.0,
        failure_factor: 30.0,
        coincidence: 0.5,
        activity: 0.5,
    };
}

/// The acts: what tenants and administrators do at about the time of a fault, and what else goes wrong with the host's
/// guests. Each entry is equally likely, so a line that is listed twice is drawn twice as often.
const ACTS: &[&str] = &[
    "$GUEST owner-stops",
    "$GUEST owner-stops",
    "$GUEST owner-starts",
    "$GUEST owner-starts",
    "$GUEST owner-resizes",
    "$GUEST halts",
    "$GUEST is-killed",
    "$GUEST launch-fails for 300",
    "$GUEST unlisted for 200",
    "$GUEST admin-migrates",
    "$HOST maintenance for 400",
    "operator abandon-on $HOST",
    "operator explain $HOST",
    "cloud backup",
];

/// Deleted instances are not replaced, so this act is rare.
const DELETION: &str = "$GUEST owner-deletes";
const DELETION_CHANCE: f64 = 0.01;

/// When an act happens, in seconds after the start of its fault. A negative delay puts it just before the fault.
const ACT_DELAY: RangeInclusive<Seconds> = -3..=150;

/// One randomly generated fault.
pub(super) struct Fault {
    pub kind: &'static Kind,
    pub lines: Vec<DelayedLine>,
    /// The number of acts among those lines.
    pub act_count: usize,
    /// The hosts that really fail; empty for a transient fault.
    pub failed_hosts: Vec<String>,
}

/// Returns the real failure among `faults` that has hit a host by `now`, with the time at which its script started.
pub(super) fn find_real_failure<'a>(
    faults: &'a [(Seconds, Fault)],
    host: &str,
    now: Seconds,
) -> Option<&'a (Seconds, Fault)> {
    faults.iter().find(|(started_at, fault)| {
        // The first line of a real failure is the one that makes the hosts fail.
        fault.failed_hosts.iter().any(|failed| failed == host)
            && started_at + fault.lines[0].delay <= now
    })
}

/// A script line, and how many seconds from now or from the start of its fault it runs.
pub(super) struct DelayedLine {
    pub delay: Seconds,
    pub text: String,
}

impl DelayedLine {
    pub(super) fn after(delay: Seconds, text: impl Into<String>) -> Self {
        DelayedLine {
            delay,
            text: text.into(),
        }
    }

    /// Parses a line such as `+8 n1 power-loss`. A line without such a prefix has no delay.
    fn parse(line: &str) -> Self {
        match line.strip_prefix('+').and_then(|rest| rest.split_once(' ')) {
            Some((delay, text)) => Self::after(delay.parse().unwrap(), text),
            None => Self::after(0, line),
        }
    }

    /// The comma-separated names with which the line begins.
    fn subjects(&self) -> Vec<String> {
        let first_word = self.text.split(' ').next().unwrap_or_default();
        first_word.split(',').map(str::to_owned).collect()
    }
}

/// The random values that replace the words with `$` in the script of one fault.
struct Placeholders {
    /// Each word with its value.
    values: Vec<(&'static str, String)>,
    /// The value of `$MINUTES`, to which `$STAGGERED` adds.
    minutes: Seconds,
}

impl Placeholders {
    /// Turns a line of a script into the lines to run.
    fn expand(&self, template: &str, rng: &mut Rng) -> Vec<DelayedLine> {
        let mut text = template.to_owned();
        for (word, value) in &self.values {
            text = text.replace(word, value);
        }
        if !text.contains("$STAGGERED") {
            return vec![DelayedLine::parse(&text)];
        }

        // Each host gets a line with a time of its own. For example, `n1,n2 feed-dead for $STAGGERED` may become
        // `n1 feed-dead for 130` and `n2 feed-dead for 245`.
        let hosts = text.split(' ').find(|word| !word.starts_with('+')).unwrap();
        let mut lines = Vec::new();
        for host in hosts.split(',') {
            let time = self.minutes + rng.i64(0..=180);
            let line = text
                .replace(hosts, host)
                .replace("$STAGGERED", &time.to_string());
            lines.push(DelayedLine::parse(&line));
        }
        lines
    }
}

impl Mix {
    /// How often a kind occurs in one cloud in a year.
    fn per_year(&self, kind: &Kind, host_count: usize) -> f64 {
        let factor = if kind.is_real_failure {
            self.failure_factor
        } else {
            1.0
        };
        match kind.rate {
            YearlyRate::PerHost(rate) => f64::from(rate) * factor * host_count as f64,
            YearlyRate::Per100Hosts(rate) => f64::from(rate) / 100.0 * factor * host_count as f64,
            YearlyRate::PerCloud(rate) => f64::from(rate) * factor,
        }
    }

    pub(super) fn total_per_year(&self, host_count: usize) -> f64 {
        KINDS
            .iter()
            .map(|kind| self.per_year(kind, host_count))
            .sum()
    }

    /// Draws one random fault.
    pub(super) fn draw(&self, rng: &mut Rng, hosts: &[String], cloud: &Cloud) -> Fault {
        let kind = self.draw_kind(rng, hosts.len());
        self.draw_fault_of(kind, rng, hosts, cloud)
    }

    /// Picks a kind with a probability in proportion to its rate.
    fn draw_kind(&self, rng: &mut Rng, host_count: usize) -> &'static Kind {
        let mut remaining_rate = rng.f64() * self.total_per_year(host_count);
        for kind in KINDS {
            remaining_rate -= self.per_year(kind, host_count);
            if remaining_rate <= 0.0 {
                return kind;
            }
        }
        // Only a rounding error leads here.
        &KINDS[0]
    }

    /// Chooses the hosts, times and acts of one fault.
    pub(super) fn draw_fault_of(
        &self,
        kind: &'static Kind,
        rng: &mut Rng,
        hosts: &[String],
        cloud: &Cloud,
    ) -> Fault {
        let placeholders = self.draw_placeholders(rng, hosts, cloud);
        let acts = if kind.is_never_combined {
            Vec::new()
        } else {
            self.draw_acts(rng)
        };

        let mut lines = Vec::new();
        for template in kind.script {
            lines.extend(placeholders.expand(template, rng));
        }
        for template in &acts {
            lines.extend(placeholders.expand(template, rng));
        }
        // `$GUEST` has no value if the host has no suitable guest. Its lines are then dropped.
        lines.retain(|line| !line.text.starts_with("$GUEST"));

        // The first line of a real failure names the hosts that fail.
        let failed_hosts = if kind.is_real_failure {
            lines[0].subjects()
        } else {
            Vec::new()
        };
        Fault {
            kind,
            lines,
            act_count: acts.len(),
            failed_hosts,
        }
    }

    /// Draws every value, whether or not the fault uses it.
    fn draw_placeholders(&self, rng: &mut Rng, hosts: &[String], cloud: &Cloud) -> Placeholders {
        let host_index = rng.usize(..hosts.len());
        let jump_sign = if rng.bool() { 1 } else { -1 };
        let guest = draw_guest(rng, cloud, &hosts[host_index]);
        let long = draw_duration(rng, self.mean_outage * 30.0);
        let minutes = rng.i64(60..=600);
        let short = draw_duration(rng, self.mean_outage);
        let extended = long + rng.i64(0..=600);
        let boot = rng.i64(20..=240);
        let jump = jump_sign * draw_duration(rng, 100.0);

        let mut values = vec![
            ("$SHORT", short.to_string()),
            ("$LONG", long.to_string()),
            ("$EXTENDED", extended.to_string()),
            ("$MINUTES", minutes.to_string()),
            ("$BOOT", boot.to_string()),
            ("$JUMP", jump.to_string()),
        ];
        values.extend(host_placeholders(hosts, host_index));
        if let Some(guest) = guest {
            values.push(("$GUEST", guest.to_owned()));
        }
        Placeholders { values, minutes }
    }

    /// Draws the acts around a fault, as script lines with their delays.
    fn draw_acts(&self, rng: &mut Rng) -> Vec<String> {
        let mut acts = Vec::new();
        while rng.f64() < self.activity {
            let act = if rng.f64() < DELETION_CHANCE {
                DELETION
            } else {
                ACTS[rng.usize(..ACTS.len())]
            };
            // The second draw makes early acts more likely than late ones.
            let latest = rng.i64(ACT_DELAY);
            let delay = rng.i64(*ACT_DELAY.start()..=latest);
            acts.push(format!("+{delay} {act}"));
        }
        acts
    }
}

/// Returns the values of the words that name hosts, for a fault of the host at `index`.
fn host_placeholders(hosts: &[String], index: usize) -> Vec<(&'static str, String)> {
    // Divides the hosts into consecutive groups of `size`, and lists the group that contains this host.
    let group_of = |size: usize| hosts.chunks(size).nth(index / size).unwrap().join(",");
    // In a cloud of only one rack, a whole rack further on would be the same host.
    let distance_to_other = RACK_SIZE.min(hosts.len() - 1);
    let other = &hosts[(index + distance_to_other) % hosts.len()];
    let mut rest = hosts.to_vec();
    rest.remove(index);
    vec![
        ("$HOST", hosts[index].clone()),
        ("$PAIR", group_of(2)),
        ("$RACK", group_of(RACK_SIZE)),
        ("$HALF", group_of(hosts.len() / 2)),
        ("$ALL", hosts.join(",")),
        ("$OTHER", other.clone()),
        ("$REST", rest.join(",")),
    ]
}

/// Picks one of the host's instances whose disks are on Ceph.
fn draw_guest<'a>(rng: &mut Rng, cloud: &'a Cloud, host: &str) -> Option<&'a str> {
    let candidates: Vec<&str> = cloud
        .nova
        .instances
        .iter()
        .filter(|(_, instance)| instance.host() == host && instance.is_on_ceph())
        .map(|(id, _)| id.as_str())
        .collect();
    // Forking consumes exactly one number of `rng`, however many guests the host has, so the later draws do not depend
    // on the state of the cloud.
    rng.fork().choice(candidates)
}

/// Returns a random duration from a Pareto distribution with the given mean, capped at `OUTAGE_MAX`. Most durations are
/// short, and a few are very long.
fn draw_duration(rng: &mut Rng, mean: f64) -> Seconds {
    let minimum = mean * (PARETO_SHAPE - 1.0) / PARETO_SHAPE;
    // Inverse transform sampling turns a uniform number in (0, 1] into a Pareto-distributed one.
    let uniform = 1.0 - rng.f64();
    let duration = minimum / uniform.powf(1.0 / PARETO_SHAPE);
    whole_seconds(duration.min(OUTAGE_MAX))
}

/// Rounds up, so that every outage affects at least one poll.
#[allow(clippy::cast_possible_truncation)] // Durations are far below 2^63 s.
pub(super) fn whole_seconds(seconds: f64) -> Seconds {
    seconds.ceil() as Seconds
}

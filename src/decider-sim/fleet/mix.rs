//! Generates random outages and failures. The rates are assumptions, not measurements.
//!
//! A *fault* is one random event from the table [`KINDS`], such as a power loss, written as lines of the simulator's
//! script language. It is either a *transient outage*, which ends by itself, or a *real failure* of a host. An *act* is
//! an extra event from [`ACTS`] that happens at about the same time, such as an owner stopping a guest while its host
//! fails. A [`Mix`] sets how often all of these occur.

use std::ops::RangeInclusive;

use fastrand::Rng;

use crate::world::Seconds;
use crate::world::cloud::Cloud;

/// Hosts per rack. A rack shares a switch, and two neighbours share a power feed.
pub(super) const RACK: usize = 4;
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

/// How often a kind of fault occurs, and whether it is a real failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rate {
    /// A transient outage, with its rate per host and year.
    Host(u32),
    /// A transient outage, with its rate per cloud and year.
    Cloud(u32),
    /// A real failure, with its rate per 100 hosts and year.
    Failure(u32),
}

/// A kind of fault. A script line may begin with `+SECONDS` to run later. In the lines:
///
/// - `HOST`, `PAIR`, `RACK`, `HALF` and `ALL` stand for a random host and the groups that it is in, `OTHER` for a
///   host of the next rack, and `REST` for all but `HOST`;
/// - `GUEST` stands for one of its instances;
/// - `SHORT` and `LONG` stand for the duration of a host's or a shared outage, and `EXTENDED` for more than `LONG`;
/// - `BOOT` stands for a boot time, and `JUMP` for a clock step;
/// - `MINUTES` stands for one to ten minutes, and `STAGGERED` for up to three more, which differ from host to host.
#[derive(Debug)]
pub(super) struct Kind {
    pub name: &'static str,
    pub rate: Rate,
    pub lines: &'static [&'static str],
    /// How many seconds a guest may stay down once it could be evacuated or restarted. This is checked only if the
    /// fault occurs without any other fault or act.
    pub limit: Option<Seconds>,
    /// Whether the decider must switch the fenced host on again by itself, if no other fault or act interferes.
    pub ends_with_return: bool,
    /// Whether no other fault coincides with it, because `decider.md` lists such a coincidence under "What it cannot
    /// know".
    pub is_alone: bool,
}

/// Builds a row of [`KINDS`] that has no time limit and may coincide with other faults.
const fn kind(name: &'static str, rate: Rate, lines: &'static [&'static str]) -> Kind {
    Kind {
        name,
        rate,
        lines,
        limit: None,
        ends_with_return: false,
        is_alone: false,
    }
}

impl Kind {
    /// Sets [`Kind::limit`].
    const fn within(mut self, limit: Seconds) -> Kind {
        self.limit = Some(limit);
        self
    }

    /// Sets [`Kind::ends_with_return`].
    const fn with_return(mut self) -> Kind {
        self.ends_with_return = true;
        self
    }

    /// Sets [`Kind::is_alone`].
    const fn alone(mut self) -> Kind {
        self.is_alone = true;
        self
    }
}

/// The limit for a host that is off, or a guest that has crashed. Neither has a grace period.
const AT_ONCE: Seconds = 45;
/// The limit after the usual grace period, even if that is doubled.
const AFTER_GRACE: Seconds = 100;
/// The limit after the long grace period and the end of the hosts' Ceph sessions.
const AFTER_LONG_GRACE: Seconds = 450;
/// The limit for a guest whose evacuation could not succeed at first, for example because Nova was down. It counts from
/// when that obstacle ends.
const AFTER_RETRY: Seconds = 180;

/// Every kind of fault. Each row gives a name, a rate and the script lines that cause the fault.
///
/// The number in the rate is how often the fault occurs in a year: for each host with `Rate::Host`, in the whole cloud
/// with `Rate::Cloud`, and for every 100 hosts with `Rate::Failure`.
///
/// The numbers in the script lines are seconds. `+8` delays a line by 8 s, and `for 600` ends its fault after 600 s.
/// For example, `+8 HOST isolated for 25` cuts a random host off from second 8 to second 33. `c1` and `c2` are the
/// controllers, and [`Kind`] explains the words in capitals. The first line of a real failure must name the hosts that
/// fail, even if another line runs earlier.
///
/// A row may end with these modifiers:
///
/// - `.within(LIMIT)`: the guests must run again within that many seconds.
/// - `.with_return()`: the decider must also switch the host on again.
/// - `.alone()`: no other fault or act is combined with this one.
#[rustfmt::skip]
pub(super) const KINDS: &[Kind] = &[
    kind("storage network outage", Rate::Host(6), &["HOST storage-cut for SHORT"]),
    kind("management network outage", Rate::Host(3), &["HOST management-cut for SHORT"]),
    kind("outage of all networks", Rate::Host(3), &["HOST isolated for SHORT"]),
    kind("agent crash", Rate::Host(1), &["HOST agent-crashed for LONG"]),
    kind("announced reboot", Rate::Host(1), &["HOST reboots BOOT"]),
    kind("BMC outage", Rate::Host(1), &["HOST bmc-dead for LONG"]),
    kind("outage of a host and its fence devices", Rate::Cloud(4),
        &["HOST isolated for LONG", "HOST bmc-dead for EXTENDED", "HOST pdu-dead for EXTENDED"]),
    kind("filtered pings", Rate::Cloud(4), &["HOST loses:ping for LONG"]),
    kind("shared storage outage", Rate::Cloud(4), &["cloud storage-down for LONG"]),
    kind("rack switch outage", Rate::Cloud(2), &["RACK isolated for LONG"]),
    kind("rack without its management network", Rate::Cloud(1), &["RACK management-cut for 600", "+MINUTES cloud monitor-election"]),
    kind("hung agent and nova-compute", Rate::Cloud(1), &["HOST agent-crashed for 600", "HOST nova-compute-stopped for 600", "+MINUTES cloud monitor-election"]),
    kind("monitor election", Rate::Cloud(4), &["cloud monitor-election"]),
    kind("rack switch reboot", Rate::Cloud(2), &["RACK isolated for 180"]),
    kind("rack outage with an evacuation by hand", Rate::Cloud(1), &["RACK isolated for 280", "+150 HOST admin-evacuates"]),
    kind("partition of half the hosts", Rate::Cloud(1), &["HALF isolated for LONG"]),
    kind("site power failure", Rate::Cloud(1), &["ALL,c1,c2 feed-dead for LONG"]),
    kind("site power cut that ends host by host", Rate::Cloud(1), &["ALL,c1,c2 feed-dead for STAGGERED"]),
    kind("power cut of all compute hosts", Rate::Cloud(1), &["ALL power-loss", "+STAGGERED ALL power-on"]),
    kind("rack power cut", Rate::Cloud(2), &["RACK feed-dead for STAGGERED"]),
    kind("power cord plugged in again", Rate::Cloud(4), &["HOST feed-dead for MINUTES"]).within(AFTER_GRACE),
    kind("upgrade of all agents", Rate::Cloud(12), &["ALL agent-stopped for 40"]),
    kind("full cloud", Rate::Cloud(4), &["ALL full for 1200"]),
    kind("controller isolated", Rate::Cloud(2), &["c1 isolated for LONG"]),
    kind("observer off the storage network", Rate::Cloud(2), &["c2 storage-cut for LONG"]),
    kind("collector outage", Rate::Cloud(4), &["cloud collector-down for LONG"]),
    kind("database outage", Rate::Cloud(4), &["cloud database-down for LONG"]),
    kind("failing commits", Rate::Cloud(12), &["cloud commits-fail for LONG"]),
    kind("Nova outage", Rate::Cloud(4), &["cloud nova-down for LONG"]),
    kind("Nova conductor outage", Rate::Cloud(2), &["cloud conductor-down for LONG"]),
    kind("Keystone outage", Rate::Cloud(2), &["cloud keystone-down for LONG"]),
    kind("decider crash", Rate::Cloud(4), &["decider crashes LONG"]),
    kind("clock jump", Rate::Cloud(2), &["cloud clock-jumps JUMP"]),
    kind("spurious crash entry, then an outage", Rate::Cloud(4), &["HOST bmc-log panic", "+8 HOST isolated for 25"]),
    kind("foreign log entries in an outage", Rate::Cloud(4),
        &["HOST isolated for 25", "+2 HOST bmc-log console-panic", "+2 HOST bmc-log enclosure-reset"]),
    kind("cleared log in an outage", Rate::Cloud(2), &["HOST isolated for 25", "+2 HOST bmc-log cleared"]),
    kind("wrapped log in an outage", Rate::Cloud(2), &["HOST isolated for 25", "+2 HOST bmc-log wraps"]),
    kind("drain", Rate::Cloud(12), &["operator drain HOST"]),
    kind("cancelled drain", Rate::Cloud(4), &["operator drain HOST", "+12 operator end-drain HOST"]),
    kind("outage during a drain", Rate::Cloud(4), &["operator drain HOST", "+8 HOST isolated for SHORT"]),
    kind("degraded host", Rate::Cloud(12), &["HOST loses:iscsi://a:3260 for 500"]),
    kind("degraded cloud", Rate::Cloud(2), &["ALL loses:iscsi://a:3260 for 500"]),
    kind("power loss during a drain", Rate::Failure(2), &["+8 HOST power-loss", "operator drain HOST"]),
    kind("power loss while another host is drained", Rate::Failure(2), &["+8 HOST power-loss", "operator drain OTHER"]),
    kind("recorded crash", Rate::Failure(3), &["HOST crashes panic BOOT"]).within(AFTER_GRACE),
    kind("power loss", Rate::Failure(5), &["HOST power-loss"]).within(AT_ONCE),
    kind("pulled power cord", Rate::Failure(5), &["HOST feed-dead"]).within(AFTER_GRACE),
    kind("power loss while Nova is down", Rate::Failure(1), &["HOST power-loss", "+8 cloud nova-down for MINUTES"]).within(AFTER_RETRY),
    kind("power loss while Nova refuses evacuations", Rate::Failure(1), &["HOST power-loss", "cloud nova-refuses-evacuations for MINUTES"]).within(AFTER_RETRY),
    kind("power loss while Neutron is down", Rate::Failure(1), &["HOST power-loss", "+8 cloud neutron-down for MINUTES"]).within(AFTER_RETRY),
    kind("pulled cord while port bindings fail", Rate::Failure(1), &["HOST feed-dead", "ALL fails-evacuations for MINUTES"]).within(AFTER_RETRY),
    kind("dead host during a backup", Rate::Failure(1), &["HOST frozen", "GUEST backing-up for MINUTES"]).within(AFTER_RETRY),
    kind("dead host, then a detach", Rate::Failure(1), &["HOST frozen", "+20 GUEST owner-detaches"]),
    kind("dead host whose evacuation fails after the ports", Rate::Failure(1), &["HOST frozen", "GUEST fails-after-ports for MINUTES"]),
    kind("dead host while cinder-volume is down", Rate::Failure(1), &["HOST frozen", "GUEST fails-after-reserving for MINUTES"]),
    kind("dead host whose evacuation fails after the volumes", Rate::Failure(1), &["HOST frozen", "GUEST fails-after-volumes for MINUTES"]),
    kind("power loss, then a killed conductor", Rate::Failure(1), &["HOST power-loss", "GUEST lost-before-scheduling for 60"]),
    kind("the same, after the scheduler's claim", Rate::Failure(1), &["HOST power-loss", "GUEST lost-after-scheduling for 60"]),
    kind("power loss, then a restart of the target's nova-compute", Rate::Failure(1), &["HOST power-loss", "GUEST lost-after-ports for 60"]),
    kind("the same, while the volumes are attached", Rate::Failure(1), &["HOST power-loss", "GUEST lost-while-attaching for 60"]),
    kind("power loss while Cinder is down", Rate::Failure(1), &["+70 HOST power-loss", "cloud cinder-down for MINUTES"]).within(AFTER_RETRY),
    kind("power loss while Ceph is down", Rate::Failure(1), &["HOST power-loss", "cloud storage-down for MINUTES"]),
    kind("crash in a full cloud", Rate::Failure(2), &["HOST resets BOOT", "ALL full for 1200"]),
    kind("power loss beside a pulled cord", Rate::Failure(1), &["HOST power-loss", "OTHER feed-dead for MINUTES"]),
    kind("dead host", Rate::Failure(5), &["HOST frozen"]).within(AFTER_GRACE).with_return(),
    kind("storage failure", Rate::Failure(5), &["HOST storage-cut"]).within(AFTER_GRACE),
    kind("crash and reboot", Rate::Failure(5), &["HOST resets BOOT"]),
    kind("dead power feed", Rate::Failure(1), &["PAIR feed-dead"]).within(AFTER_LONG_GRACE),
    kind("rack without power", Rate::Failure(1), &["RACK feed-dead"]).within(AFTER_LONG_GRACE),
    kind("dead power feed and PDU", Rate::Failure(1), &["HOST feed-dead", "HOST pdu-dead"]),
    kind("power loss, then a start by the owner", Rate::Failure(2),
        &["+20 HOST power-loss", "GUEST owner-stops", "+21 GUEST owner-starts"]),
    kind("hung host", Rate::Failure(2), &["HOST hung"]),
    kind("power loss after a failed live migration", Rate::Failure(2), &["+10 HOST power-loss", "GUEST strays-to OTHER"]),
    kind("the same, then a restart of the destination's agent", Rate::Failure(1),
        &["+10 HOST power-loss", "GUEST strays-to OTHER", "+120 OTHER agent-stopped for 40"]),
    kind("power loss after a migration that no agent saw fail", Rate::Failure(1),
        &["+20 HOST power-loss", "OTHER agent-crashed for 400", "HOST libvirt-hung", "+5 GUEST strays-to OTHER"]),
    kind("power loss under a stray guest", Rate::Failure(1), &["+10 OTHER power-loss", "GUEST strays-to OTHER"]),
    kind("reboot after a failed live migration", Rate::Cloud(1),
        &["+20 HOST reboots BOOT", "OTHER agent-crashed for 600", "+5 GUEST strays-to OTHER"]),
    kind("evacuation of a healthy host by hand", Rate::Cloud(1), &["HOST nova-compute-stopped for 400", "+100 HOST admin-evacuates"]),
    kind("reboot with an incomplete listing", Rate::Cloud(2), &["HOST reboots BOOT", "cloud nova-lists-nothing for 300"]),
    kind("reboot without the agent", Rate::Cloud(1), &["HOST reboots BOOT", "+1 HOST agent-crashed for 2000"]),
    kind("broken live migration", Rate::Cloud(2), &["operator drain HOST", "GUEST migration-breaks for 300"]),
    kind("drain with stopped instances", Rate::Cloud(4), &["operator drain HOST stopped", "+BOOT operator end-drain HOST"]),
    kind("live migration with lost events", Rate::Cloud(4), &["ALL loses-events for 60", "+1 GUEST admin-migrates"]),
    kind("second copy", Rate::Cloud(2), &["HOST bmc-log fan", "GUEST starts-again-on OTHER"]),
    kind("crashed guest", Rate::Cloud(12), &["HOST bmc-log fan", "GUEST is-killed"]).within(AT_ONCE),
    kind("reboot in a maintenance", Rate::Cloud(4), &["HOST maintenance for 400", "+20 HOST reboots BOOT"]),
    kind("power loss in a maintenance", Rate::Failure(1), &["+20 HOST power-loss", "HOST maintenance for 200"]).within(AT_ONCE),
    kind("slow boot after a power cut", Rate::Cloud(2), &["HOST feed-dead for 300", "+300 HOST fails-to-boot for 430"]),
    kind("dead host and fence devices", Rate::Failure(1),
        &["HOST frozen", "HOST bmc-dead for MINUTES", "HOST pdu-dead for MINUTES"]).within(AFTER_LONG_GRACE),
    kind("dead host whose BMC hangs", Rate::Failure(1), &["HOST frozen", "HOST bmc-hangs for MINUTES"]),
    kind("dead host whose BMC ignores off", Rate::Failure(1), &["HOST frozen", "HOST bmc-ignores-off for MINUTES"]),
    kind("dead host whose BMC reports off for a second", Rate::Failure(1), &["HOST frozen", "HOST bmc-glitches for MINUTES"]),
    kind("storage failure with a lying BMC", Rate::Failure(1), &["HOST storage-cut", "HOST bmc-lies"]).alone(),
    kind("pulled cord while Ceph is unreachable", Rate::Failure(1), &["HOST feed-dead", "cloud ceph-unreachable for MINUTES"]),
    kind("pulled cord while Ceph ignores changes", Rate::Failure(1), &["HOST feed-dead", "cloud ceph-ignores-changes for MINUTES"]),
    kind("power loss, then a lost reply", Rate::Failure(1), &["HOST power-loss", "GUEST reply-lost for 120"]).within(AT_ONCE),
    kind("power loss, then a request that never arrives", Rate::Failure(1), &["HOST power-loss", "GUEST request-lost for 60"]),
    kind("pulled cord, then refused requests", Rate::Failure(1), &["HOST feed-dead", "GUEST request-refused for MINUTES"]).within(AFTER_RETRY),
    kind("pulled cord, then unsent requests", Rate::Failure(1), &["HOST feed-dead", "GUEST request-not-sent for MINUTES"]).within(AFTER_RETRY),
    kind("dead host whose evacuation fails at once", Rate::Failure(1), &["HOST frozen", "GUEST migration-fails-early for MINUTES"]),
    kind("power loss, then an error in the conductor", Rate::Failure(1), &["HOST power-loss", "GUEST conductor-fails for 60"]),
    kind("power loss, then a slow launch", Rate::Failure(1), &["HOST power-loss", "GUEST spawn-stalls for 90"]),
    kind("power loss while Nova refuses to force down", Rate::Failure(1), &["HOST power-loss", "cloud nova-refuses-force-down for MINUTES"]),
    kind("dead host with guests that start on boot, switched on by hand", Rate::Failure(1),
        &["HOST stopped-guests-lack-autostart", "HOST frozen", "HOST guests-start-on-boot for 900", "+MINUTES HOST power-on"]).alone(),
    kind("cord plugged in again, with guests that start on boot", Rate::Cloud(2),
        &["HOST stopped-guests-lack-autostart", "HOST feed-dead for MINUTES", "HOST guests-start-on-boot for 900"]).alone(),
    kind("gateway that filters pings", Rate::Cloud(4), &["HOST gateway-filters-pings for 200"]).alone(),
    kind("shared storage outage that one agent reports", Rate::Cloud(2),
        &["REST agent-crashed for 300", "+60 cloud storage-down for 200"]).alone(),
    kind("unmeasured storage", Rate::Cloud(2), &["HOST storage-unmeasured for LONG"]).alone(),
    kind("agent crash behind a firewall", Rate::Cloud(2), &["HOST probes-blocked for 200", "HOST agent-crashed for 200"]).alone(),
    kind("wrong clock on a host", Rate::Cloud(1), &["HOST clock-off for LONG"]).alone(),
    kind("two hosts with one name", Rate::Cloud(1), &["HOST identity-conflict for LONG"]).alone(),
    kind("long partition of half the hosts", Rate::Cloud(1), &["HALF isolated for 500"]),
    kind("long outage of a host and its fence devices", Rate::Cloud(2),
        &["HOST isolated for 120", "HOST bmc-dead for 300", "HOST pdu-dead for 300", "cloud ceph-unreachable for 300"]),
    kind("slow reads of the evidence", Rate::Cloud(2), &["cloud evidence-lags for LONG"]),
    kind("stalled decider", Rate::Cloud(2), &["decider stalls LONG"]),
    kind("Placement outage", Rate::Cloud(2), &["cloud placement-down for LONG"]),
];

/// The acts: what tenants and administrators do at about the time of a fault, and what else goes wrong with the host's
/// guests. Each entry is equally likely, so a line that is listed twice is drawn twice as often.
const ACTS: &[&str] = &[
    "GUEST owner-stops",
    "GUEST owner-stops",
    "GUEST owner-starts",
    "GUEST owner-starts",
    "GUEST owner-resizes",
    "GUEST halts",
    "GUEST is-killed",
    "GUEST launch-fails for 300",
    "GUEST unlisted for 200",
    "GUEST admin-migrates",
    "HOST maintenance for 400",
    "operator abandon-on HOST",
    "operator explain HOST",
    "cloud backup",
];

/// Deleted instances are not replaced, so this act is rare.
const DELETION: &str = "GUEST owner-deletes";
const DELETION_CHANCE: f64 = 0.01;

/// When an act happens, in seconds after the start of its fault. A negative delay puts it just before the fault.
const ACT_DELAY: RangeInclusive<Seconds> = -3..=150;

/// One randomly generated fault.
pub(super) struct Fault {
    pub kind: &'static Kind,
    /// The fault's script lines, each with its delay.
    pub lines: Vec<(Seconds, String)>,
    /// The number of acts among those lines.
    pub acts: usize,
    /// The hosts that really fail.
    pub failed: Vec<String>,
}

/// The random values that replace the capitalised words in the lines of one fault. [`Kind`] lists them.
struct Placeholders {
    values: Vec<(&'static str, String)>,
    /// The value of `MINUTES`, to which `STAGGERED` adds.
    minutes: Seconds,
}

impl Placeholders {
    fn fill(&self, template: &str) -> String {
        let mut line = template.to_owned();
        for (word, value) in &self.values {
            line = line.replace(word, value);
        }
        line
    }
}

impl Mix {
    /// How often a kind occurs in one cloud in a year.
    pub(super) fn per_year(&self, kind: &Kind, hosts: usize) -> f64 {
        match kind.rate {
            Rate::Host(rate) => f64::from(rate) * hosts as f64,
            Rate::Cloud(rate) => f64::from(rate),
            Rate::Failure(rate) => f64::from(rate) / 100.0 * self.failure_factor * hosts as f64,
        }
    }

    pub(super) fn total_per_year(&self, hosts: usize) -> f64 {
        KINDS.iter().map(|kind| self.per_year(kind, hosts)).sum()
    }

    /// Draws one random fault.
    pub(super) fn draw(&self, rng: &mut Rng, hosts: &[String], cloud: &Cloud) -> Fault {
        // Each kind is chosen in proportion to its rate.
        let mut remaining_rate = rng.f64() * self.total_per_year(hosts.len());
        let is_chosen = |kind: &&Kind| {
            remaining_rate -= self.per_year(kind, hosts.len());
            remaining_rate <= 0.0
        };
        let kind = KINDS.iter().find(is_chosen).unwrap_or(&KINDS[0]);
        self.fault_of(kind, rng, hosts, cloud)
    }

    /// Chooses the hosts, times and acts of one fault.
    pub(super) fn fault_of(
        &self,
        kind: &'static Kind,
        rng: &mut Rng,
        hosts: &[String],
        cloud: &Cloud,
    ) -> Fault {
        let placeholders = self.draw_placeholders(rng, hosts, cloud);
        let acts = if kind.is_alone {
            Vec::new()
        } else {
            self.draw_acts(rng)
        };
        let templates = kind
            .lines
            .iter()
            .copied()
            .chain(acts.iter().map(String::as_str));
        let mut lines = Vec::new();
        for template in templates {
            for line in stagger(placeholders.fill(template), placeholders.minutes, rng) {
                lines.push(split_delay(&line));
            }
        }
        // The placeholder remains if the host has no suitable guest.
        lines.retain(|(_, line)| !line.starts_with("GUEST"));

        // The subjects of a real failure's first line are the hosts that fail.
        let mut failed = Vec::new();
        if matches!(kind.rate, Rate::Failure(_)) {
            let (_, first_line) = &lines[0];
            let subjects = first_line.split(' ').next().unwrap();
            failed = subjects.split(',').map(str::to_owned).collect();
        }
        Fault {
            kind,
            lines,
            acts: acts.len(),
            failed,
        }
    }

    /// Draws every value, whether or not the fault uses it. The order of the draws determines what a seed simulates.
    fn draw_placeholders(&self, rng: &mut Rng, hosts: &[String], cloud: &Cloud) -> Placeholders {
        let host = rng.usize(..hosts.len());
        // Divides the hosts into consecutive groups of `size`, and lists the group that contains the chosen host.
        let group = |size: usize| hosts.chunks(size).nth(host / size).unwrap().join(",");
        let sign = if rng.bool() { 1 } else { -1 };
        let guests: Vec<&str> = cloud
            .nova
            .instances
            .iter()
            .filter(|(_, instance)| instance.host() == hosts[host] && instance.is_on_ceph())
            .map(|(id, _)| id.as_str())
            .collect();
        // The guest is chosen with a forked generator. Forking consumes exactly one number of `rng`, however many
        // guests the host has, so the later draws do not depend on the state of the cloud.
        let guest = rng.fork().choice(guests);
        let long = draw_duration(rng, self.mean_outage * 30.0);
        let minutes = rng.i64(60..=600);
        // The host one rack further on. In a cloud of only one rack, the offset is reduced so that it does not wrap
        // around to the same host.
        let other = host + RACK.min(hosts.len() - 1);
        let mut rest = hosts.to_vec();
        rest.remove(host);
        let values = vec![
            ("REST", rest.join(",")),
            ("MINUTES", minutes.to_string()),
            ("HOST", group(1)),
            ("PAIR", group(2)),
            ("RACK", group(RACK)),
            ("HALF", group(hosts.len() / 2)),
            ("ALL", group(hosts.len())),
            ("OTHER", hosts[other % hosts.len()].clone()),
            ("GUEST", guest.unwrap_or("GUEST").to_owned()),
            ("SHORT", draw_duration(rng, self.mean_outage).to_string()),
            ("LONG", long.to_string()),
            ("EXTENDED", (long + rng.i64(0..=600)).to_string()),
            ("BOOT", rng.i64(20..=240).to_string()),
            ("JUMP", (sign * draw_duration(rng, 100.0)).to_string()),
        ];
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

/// Turns a line with `STAGGERED` into one line for each of its hosts, each with its own random time. For example,
/// `n1,n2 feed-dead for STAGGERED` may become `n1 feed-dead for 130` and `n2 feed-dead for 245`.
fn stagger(line: String, minutes: Seconds, rng: &mut Rng) -> Vec<String> {
    if !line.contains("STAGGERED") {
        return vec![line];
    }
    let hosts = line.split(' ').find(|word| !word.starts_with('+')).unwrap();
    let line_for_host = |host| {
        line.replace(hosts, host)
            .replace("STAGGERED", &(minutes + rng.i64(0..=180)).to_string())
    };
    hosts.split(',').map(line_for_host).collect()
}

/// Splits `+8 HOST power-loss` into the delay 8 and the rest. A line without that prefix has the delay 0.
fn split_delay(line: &str) -> (Seconds, String) {
    let delayed = line.strip_prefix('+').and_then(|rest| rest.split_once(' '));
    let (delay, line) = delayed.unwrap_or(("0", line));
    (delay.parse().unwrap(), line.to_owned())
}

/// Returns a random duration from a Pareto distribution with the given mean, capped at `OUTAGE_MAX`. Most durations are
/// short, and a few are very long.
fn draw_duration(rng: &mut Rng, mean: f64) -> Seconds {
    let minimum = mean * (PARETO_SHAPE - 1.0) / PARETO_SHAPE;
    whole_seconds((minimum / (1.0 - rng.f64()).powf(1.0 / PARETO_SHAPE)).min(OUTAGE_MAX))
}

/// Rounds up, so that every outage affects at least one poll.
#[allow(clippy::cast_possible_truncation)] // Durations are far below 2^63 s.
pub(super) fn whole_seconds(seconds: f64) -> Seconds {
    seconds.ceil() as Seconds
}

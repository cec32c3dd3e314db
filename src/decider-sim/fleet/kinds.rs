//! The catalogue of faults from which the simulation draws at random. The rates are assumptions, not measurements.
//!
//! Each [`Kind`] has a name, a yearly rate, and a script that causes the fault. A script line names its subjects and
//! what happens to them. `+8` in front delays it by 8 s, and `for 25` ends its effect after 25 s. So
//! `+8 $HOST isolated for 25` cuts a random host off from second 8 to second 33.
//!
//! `c1` and `c2` are the controllers. The words with `$` get random values for each fault:
//!
//! | word | value |
//! |---|---|
//! | `$HOST` | a compute host |
//! | `$PAIR`, `$RACK`, `$HALF`, `$ALL` | the hosts of its power feed, rack, half of the cloud, or whole cloud |
//! | `$OTHER` | another host, in the next rack if there is one |
//! | `$REST` | all compute hosts but `$HOST` |
//! | `$GUEST` | an instance on `$HOST` |
//! | `$SHORT`, `$LONG` | the duration of one host's outage, and of a shared outage |
//! | `$EXTENDED` | up to ten minutes more than `$LONG` |
//! | `$MINUTES` | one to ten minutes |
//! | `$STAGGERED` | up to three minutes more than `$MINUTES`, which differ from host to host |
//! | `$BOOT` | a boot time |
//! | `$JUMP` | a step of the clock, forwards or backwards |

use self::YearlyRate::{Per100Hosts, PerCloud, PerHost};
use crate::world::Seconds;

/// A kind of fault, such as a power loss.
#[derive(Debug)]
pub(super) struct Kind {
    pub name: &'static str,
    /// Whether hosts really fail. Otherwise the fault is transient, and ends by itself.
    pub is_real_failure: bool,
    pub rate: YearlyRate,
    pub script: &'static [&'static str],
    /// How many seconds a guest may stay down once it could be evacuated or restarted. This is checked only if nothing
    /// else happens at the same time.
    pub downtime_limit: Option<Seconds>,
    /// Whether the decider must switch the fenced host on again by itself, if nothing else happens at the same time.
    pub must_host_return: bool,
    /// Whether nothing else may happen at the same time, because `decider-limits.md` lists such a coincidence under
    /// "What it cannot know".
    pub is_never_combined: bool,
}

/// How often a kind of fault occurs in a year.
#[derive(Debug, Clone, Copy)]
pub(super) enum YearlyRate {
    PerHost(u32),
    Per100Hosts(u32),
    PerCloud(u32),
}

impl Kind {
    /// A fault that ends by itself.
    const fn transient(name: &'static str, rate: YearlyRate) -> Kind {
        Kind {
            name,
            is_real_failure: false,
            rate,
            script: &[],
            downtime_limit: None,
            must_host_return: false,
            is_never_combined: false,
        }
    }

    /// A real failure. The first line of its script must name the hosts that fail, even if another line runs earlier.
    const fn failure(name: &'static str, rate: YearlyRate) -> Kind {
        let mut kind = Kind::transient(name, rate);
        kind.is_real_failure = true;
        kind
    }

    const fn script(mut self, lines: &'static [&'static str]) -> Kind {
        self.script = lines;
        self
    }

    const fn guests_back_within(mut self, limit: Seconds) -> Kind {
        self.downtime_limit = Some(limit);
        self
    }

    const fn host_must_return(mut self) -> Kind {
        self.must_host_return = true;
        self
    }

    const fn never_combined(mut self) -> Kind {
        self.is_never_combined = true;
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

/// Every kind of fault. Their order determines which faults a seed draws.
pub(super) const KINDS: &[Kind] = &[
    // Outages of single hosts.
    Kind::transient("storage network outage", PerHost(6)).script(&["$HOST storage-cut for $SHORT"]),
    Kind::transient("management network outage", PerHost(3))
        .script(&["$HOST management-cut for $SHORT"]),
    Kind::transient("outage of all networks", PerHost(3)).script(&["$HOST isolated for $SHORT"]),
    Kind::transient("agent crash", PerHost(1)).script(&["$HOST agent-crashed for $LONG"]),
    Kind::transient("announced reboot", PerHost(1)).script(&["$HOST reboots $BOOT"]),
    Kind::transient("BMC outage", PerHost(1)).script(&["$HOST bmc-dead for $LONG"]),
    Kind::transient("outage of a host and its fence devices", PerCloud(4)).script(&[
        "$HOST isolated for $LONG",
        "$HOST bmc-dead for $EXTENDED",
        "$HOST pdu-dead for $EXTENDED",
    ]),
    Kind::transient("filtered pings", PerCloud(4)).script(&["$HOST loses:ping for $LONG"]),
    // Outages that affect several hosts, and routine work on the cloud.
    Kind::transient("shared storage outage", PerCloud(4)).script(&["cloud storage-down for $LONG"]),
    Kind::transient("rack switch outage", PerCloud(2)).script(&["$RACK isolated for $LONG"]),
    Kind::transient("rack without its management network", PerCloud(1)).script(&[
        "$RACK management-cut for 600",
        "+$MINUTES cloud monitor-election",
    ]),
    Kind::transient("hung agent and nova-compute", PerCloud(1)).script(&[
        "$HOST agent-crashed for 600",
        "$HOST nova-compute-stopped for 600",
        "+$MINUTES cloud monitor-election",
    ]),
    Kind::transient("monitor election", PerCloud(4)).script(&["cloud monitor-election"]),
    Kind::transient("rack switch reboot", PerCloud(2)).script(&["$RACK isolated for 180"]),
    Kind::transient("rack outage with an evacuation by hand", PerCloud(1))
        .script(&["$RACK isolated for 280", "+150 $HOST admin-evacuates"]),
    Kind::transient("partition of half the hosts", PerCloud(1))
        .script(&["$HALF isolated for $LONG"]),
    Kind::transient("site power failure", PerCloud(1)).script(&["$ALL,c1,c2 feed-dead for $LONG"]),
    Kind::transient("site power cut that ends host by host", PerCloud(1))
        .script(&["$ALL,c1,c2 feed-dead for $STAGGERED"]),
    Kind::transient("power cut of all compute hosts", PerCloud(1))
        .script(&["$ALL power-loss", "+$STAGGERED $ALL power-on"]),
    Kind::transient("rack power cut", PerCloud(2)).script(&["$RACK feed-dead for $STAGGERED"]),
    Kind::transient("power cord plugged in again", PerCloud(4))
        .script(&["$HOST feed-dead for $MINUTES"])
        .guests_back_within(AFTER_GRACE),
    Kind::transient("upgrade of all agents", PerCloud(12)).script(&["$ALL agent-stopped for 40"]),
    Kind::transient("full cloud", PerCloud(4)).script(&["$ALL full for 1200"]),
    // Outages of the control plane.
    Kind::transient("controller isolated", PerCloud(2)).script(&["c1 isolated for $LONG"]),
    Kind::transient("observer off the storage network", PerCloud(2))
        .script(&["c2 storage-cut for $LONG"]),
    Kind::transient("collector outage", PerCloud(4)).script(&["cloud collector-down for $LONG"]),
    Kind::transient("database outage", PerCloud(4)).script(&["cloud database-down for $LONG"]),
    Kind::transient("failing commits", PerCloud(12)).script(&["cloud commits-fail for $LONG"]),
    Kind::transient("Nova outage", PerCloud(4)).script(&["cloud nova-down for $LONG"]),
    Kind::transient("Nova conductor outage", PerCloud(2))
        .script(&["cloud conductor-down for $LONG"]),
    Kind::transient("Keystone outage", PerCloud(2)).script(&["cloud keystone-down for $LONG"]),
    Kind::transient("decider crash", PerCloud(4)).script(&["decider crashes $LONG"]),
    Kind::transient("clock jump", PerCloud(2)).script(&["cloud clock-jumps $JUMP"]),
    // Misleading entries in a BMC's event log.
    Kind::transient("spurious crash entry, then an outage", PerCloud(4))
        .script(&["$HOST bmc-log panic", "+8 $HOST isolated for 25"]),
    Kind::transient("foreign log entries in an outage", PerCloud(4)).script(&[
        "$HOST isolated for 25",
        "+2 $HOST bmc-log console-panic",
        "+2 $HOST bmc-log enclosure-reset",
    ]),
    Kind::transient("cleared log in an outage", PerCloud(2))
        .script(&["$HOST isolated for 25", "+2 $HOST bmc-log cleared"]),
    Kind::transient("wrapped log in an outage", PerCloud(2))
        .script(&["$HOST isolated for 25", "+2 $HOST bmc-log wraps"]),
    // Drains, and hosts that lose one of their storage paths.
    Kind::transient("drain", PerCloud(12)).script(&["operator drain $HOST"]),
    Kind::transient("cancelled drain", PerCloud(4))
        .script(&["operator drain $HOST", "+12 operator end-drain $HOST"]),
    Kind::transient("outage during a drain", PerCloud(4))
        .script(&["operator drain $HOST", "+8 $HOST isolated for $SHORT"]),
    Kind::transient("degraded host", PerCloud(12)).script(&["$HOST loses:iscsi://a:3260 for 500"]),
    Kind::transient("degraded cloud", PerCloud(2)).script(&["$ALL loses:iscsi://a:3260 for 500"]),
    Kind::failure("power loss during a drain", Per100Hosts(2))
        .script(&["+8 $HOST power-loss", "operator drain $HOST"]),
    Kind::failure("power loss while another host is drained", Per100Hosts(2))
        .script(&["+8 $HOST power-loss", "operator drain $OTHER"]),
    // Hosts that crash or lose their power.
    Kind::failure("recorded crash", Per100Hosts(3))
        .script(&["$HOST crashes panic $BOOT"])
        .guests_back_within(AFTER_GRACE),
    Kind::failure("power loss", Per100Hosts(5))
        .script(&["$HOST power-loss"])
        .guests_back_within(AT_ONCE),
    Kind::failure("pulled power cord", Per100Hosts(5))
        .script(&["$HOST feed-dead"])
        .guests_back_within(AFTER_GRACE),
    // Failures whose evacuation meets an obstacle.
    Kind::failure("power loss while Nova is down", Per100Hosts(1))
        .script(&["$HOST power-loss", "+8 cloud nova-down for $MINUTES"])
        .guests_back_within(AFTER_RETRY),
    Kind::failure("power loss while Nova refuses evacuations", Per100Hosts(1))
        .script(&[
            "$HOST power-loss",
            "cloud nova-refuses-evacuations for $MINUTES",
        ])
        .guests_back_within(AFTER_RETRY),
    Kind::failure("power loss while Neutron is down", Per100Hosts(1))
        .script(&["$HOST power-loss", "+8 cloud neutron-down for $MINUTES"])
        .guests_back_within(AFTER_RETRY),
    Kind::failure("pulled cord while port bindings fail", Per100Hosts(1))
        .script(&["$HOST feed-dead", "$ALL fails-evacuations for $MINUTES"])
        .guests_back_within(AFTER_RETRY),
    Kind::failure("dead host during a backup", Per100Hosts(1))
        .script(&["$HOST frozen", "$GUEST backing-up for $MINUTES"])
        .guests_back_within(AFTER_RETRY),
    Kind::failure("dead host, then a detach", Per100Hosts(1))
        .script(&["$HOST frozen", "+20 $GUEST owner-detaches"]),
    Kind::failure(
        "dead host whose evacuation fails after the ports",
        Per100Hosts(1),
    )
    .script(&["$HOST frozen", "$GUEST fails-after-ports for $MINUTES"]),
    Kind::failure("dead host while cinder-volume is down", Per100Hosts(1))
        .script(&["$HOST frozen", "$GUEST fails-after-reserving for $MINUTES"]),
    Kind::failure(
        "dead host whose evacuation fails after the volumes",
        Per100Hosts(1),
    )
    .script(&["$HOST frozen", "$GUEST fails-after-volumes for $MINUTES"]),
    Kind::failure("power loss, then a killed conductor", Per100Hosts(1))
        .script(&["$HOST power-loss", "$GUEST lost-before-scheduling for 60"]),
    Kind::failure("the same, after the scheduler's claim", Per100Hosts(1))
        .script(&["$HOST power-loss", "$GUEST lost-after-scheduling for 60"]),
    Kind::failure(
        "power loss, then a restart of the target's nova-compute",
        Per100Hosts(1),
    )
    .script(&["$HOST power-loss", "$GUEST lost-after-ports for 60"]),
    Kind::failure("the same, while the volumes are attached", Per100Hosts(1))
        .script(&["$HOST power-loss", "$GUEST lost-while-attaching for 60"]),
    Kind::failure("power loss while Cinder is down", Per100Hosts(1))
        .script(&["+70 $HOST power-loss", "cloud cinder-down for $MINUTES"])
        .guests_back_within(AFTER_RETRY),
    Kind::failure("power loss while Ceph is down", Per100Hosts(1))
        .script(&["$HOST power-loss", "cloud storage-down for $MINUTES"]),
    Kind::failure("crash in a full cloud", Per100Hosts(2))
        .script(&["$HOST resets $BOOT", "$ALL full for 1200"]),
    Kind::failure("power loss beside a pulled cord", Per100Hosts(1))
        .script(&["$HOST power-loss", "$OTHER feed-dead for $MINUTES"]),
    // Further failures of hosts and their power supply.
    Kind::failure("dead host", Per100Hosts(5))
        .script(&["$HOST frozen"])
        .guests_back_within(AFTER_GRACE)
        .host_must_return(),
    Kind::failure("storage failure", Per100Hosts(5))
        .script(&["$HOST storage-cut"])
        .guests_back_within(AFTER_GRACE),
    Kind::failure("crash and reboot", Per100Hosts(5)).script(&["$HOST resets $BOOT"]),
    Kind::failure("dead power feed", Per100Hosts(1))
        .script(&["$PAIR feed-dead"])
        .guests_back_within(AFTER_LONG_GRACE),
    Kind::failure("rack without power", Per100Hosts(1))
        .script(&["$RACK feed-dead"])
        .guests_back_within(AFTER_LONG_GRACE),
    Kind::failure("dead power feed and PDU", Per100Hosts(1))
        .script(&["$HOST feed-dead", "$HOST pdu-dead"]),
    Kind::failure("power loss, then a start by the owner", Per100Hosts(2)).script(&[
        "+20 $HOST power-loss",
        "$GUEST owner-stops",
        "+21 $GUEST owner-starts",
    ]),
    Kind::failure("hung host", Per100Hosts(2)).script(&["$HOST hung"]),
    // Migrations, reboots and manual work that can leave a guest in the wrong place or state.
    Kind::failure("power loss after a failed live migration", Per100Hosts(2))
        .script(&["+10 $HOST power-loss", "$GUEST strays-to $OTHER"]),
    Kind::failure(
        "the same, then a restart of the destination's agent",
        Per100Hosts(1),
    )
    .script(&[
        "+10 $HOST power-loss",
        "$GUEST strays-to $OTHER",
        "+120 $OTHER agent-stopped for 40",
    ]),
    Kind::failure(
        "power loss after a migration that no agent saw fail",
        Per100Hosts(1),
    )
    .script(&[
        "+20 $HOST power-loss",
        "$OTHER agent-crashed for 400",
        "$HOST libvirt-hung",
        "+5 $GUEST strays-to $OTHER",
    ]),
    Kind::failure("power loss under a stray guest", Per100Hosts(1))
        .script(&["+10 $OTHER power-loss", "$GUEST strays-to $OTHER"]),
    Kind::transient("reboot after a failed live migration", PerCloud(1)).script(&[
        "+20 $HOST reboots $BOOT",
        "$OTHER agent-crashed for 600",
        "+5 $GUEST strays-to $OTHER",
    ]),
    Kind::transient("evacuation of a healthy host by hand", PerCloud(1)).script(&[
        "$HOST nova-compute-stopped for 400",
        "+100 $HOST admin-evacuates",
    ]),
    Kind::transient("reboot with an incomplete listing", PerCloud(2))
        .script(&["$HOST reboots $BOOT", "cloud nova-lists-nothing for 300"]),
    Kind::transient("reboot without the agent", PerCloud(1))
        .script(&["$HOST reboots $BOOT", "+1 $HOST agent-crashed for 2000"]),
    Kind::transient("broken live migration", PerCloud(2))
        .script(&["operator drain $HOST", "$GUEST migration-breaks for 300"]),
    Kind::transient("drain with stopped instances", PerCloud(4)).script(&[
        "operator drain $HOST stopped",
        "+$BOOT operator end-drain $HOST",
    ]),
    Kind::transient("live migration with lost events", PerCloud(4))
        .script(&["$ALL loses-events for 60", "+1 $GUEST admin-migrates"]),
    Kind::transient("second copy", PerCloud(2))
        .script(&["$HOST bmc-log fan", "$GUEST starts-again-on $OTHER"]),
    Kind::transient("crashed guest", PerCloud(12))
        .script(&["$HOST bmc-log fan", "$GUEST is-killed"])
        .guests_back_within(AT_ONCE),
    Kind::transient("reboot in a maintenance", PerCloud(4))
        .script(&["$HOST maintenance for 400", "+20 $HOST reboots $BOOT"]),
    Kind::failure("power loss in a maintenance", Per100Hosts(1))
        .script(&["+20 $HOST power-loss", "$HOST maintenance for 200"])
        .guests_back_within(AT_ONCE),
    Kind::transient("slow boot after a power cut", PerCloud(2)).script(&[
        "$HOST feed-dead for 300",
        "+300 $HOST fails-to-boot for 430",
    ]),
    // Failures whose fence meets an obstacle.
    Kind::failure("dead host and fence devices", Per100Hosts(1))
        .script(&[
            "$HOST frozen",
            "$HOST bmc-dead for $MINUTES",
            "$HOST pdu-dead for $MINUTES",
        ])
        .guests_back_within(AFTER_LONG_GRACE),
    Kind::failure("dead host whose BMC hangs", Per100Hosts(1))
        .script(&["$HOST frozen", "$HOST bmc-hangs for $MINUTES"]),
    Kind::failure("dead host whose BMC ignores off", Per100Hosts(1))
        .script(&["$HOST frozen", "$HOST bmc-ignores-off for $MINUTES"]),
    Kind::failure(
        "dead host whose BMC reports off for a second",
        Per100Hosts(1),
    )
    .script(&["$HOST frozen", "$HOST bmc-glitches for $MINUTES"]),
    Kind::failure("storage failure with a lying BMC", Per100Hosts(1))
        .script(&["$HOST storage-cut", "$HOST bmc-lies"])
        .never_combined(),
    Kind::failure("pulled cord while Ceph is unreachable", Per100Hosts(1))
        .script(&["$HOST feed-dead", "cloud ceph-unreachable for $MINUTES"]),
    Kind::failure("pulled cord while Ceph ignores changes", Per100Hosts(1))
        .script(&["$HOST feed-dead", "cloud ceph-ignores-changes for $MINUTES"]),
    // Failures whose requests to Nova are lost, refused or slow.
    Kind::failure("power loss, then a lost reply", Per100Hosts(1))
        .script(&["$HOST power-loss", "$GUEST reply-lost for 120"])
        .guests_back_within(AT_ONCE),
    Kind::failure(
        "power loss, then a request that never arrives",
        Per100Hosts(1),
    )
    .script(&["$HOST power-loss", "$GUEST request-lost for 60"]),
    Kind::failure("pulled cord, then refused requests", Per100Hosts(1))
        .script(&["$HOST feed-dead", "$GUEST request-refused for $MINUTES"])
        .guests_back_within(AFTER_RETRY),
    Kind::failure("pulled cord, then unsent requests", Per100Hosts(1))
        .script(&["$HOST feed-dead", "$GUEST request-not-sent for $MINUTES"])
        .guests_back_within(AFTER_RETRY),
    Kind::failure("dead host whose evacuation fails at once", Per100Hosts(1))
        .script(&["$HOST frozen", "$GUEST migration-fails-early for $MINUTES"]),
    Kind::failure("power loss, then an error in the conductor", Per100Hosts(1))
        .script(&["$HOST power-loss", "$GUEST conductor-fails for 60"]),
    Kind::failure("power loss, then a slow launch", Per100Hosts(1))
        .script(&["$HOST power-loss", "$GUEST spawn-stalls for 90"]),
    Kind::failure(
        "power loss while Nova refuses to force down",
        Per100Hosts(1),
    )
    .script(&[
        "$HOST power-loss",
        "cloud nova-refuses-force-down for $MINUTES",
    ]),
    // Guests that libvirt starts by itself.
    Kind::failure(
        "dead host with guests that start on boot, switched on by hand",
        Per100Hosts(1),
    )
    .script(&[
        "$HOST stopped-guests-lack-autostart",
        "$HOST frozen",
        "$HOST guests-start-on-boot for 900",
        "+$MINUTES $HOST power-on",
    ])
    .never_combined(),
    Kind::transient(
        "cord plugged in again, with guests that start on boot",
        PerCloud(2),
    )
    .script(&[
        "$HOST stopped-guests-lack-autostart",
        "$HOST feed-dead for $MINUTES",
        "$HOST guests-start-on-boot for 900",
    ])
    .never_combined(),
    // Misleading or missing evidence.
    Kind::transient("gateway that filters pings", PerCloud(4))
        .script(&["$HOST gateway-filters-pings for 200"])
        .never_combined(),
    Kind::transient("shared storage outage that one agent reports", PerCloud(2))
        .script(&[
            "$REST agent-crashed for 300",
            "+60 cloud storage-down for 200",
        ])
        .never_combined(),
    Kind::transient("unmeasured storage", PerCloud(2))
        .script(&["$HOST storage-unmeasured for $LONG"])
        .never_combined(),
    Kind::transient("agent crash behind a firewall", PerCloud(2))
        .script(&[
            "$HOST probes-blocked for 200",
            "$HOST agent-crashed for 200",
        ])
        .never_combined(),
    Kind::transient("wrong clock on a host", PerCloud(1))
        .script(&["$HOST clock-off for $LONG"])
        .never_combined(),
    Kind::transient("two hosts with one name", PerCloud(1))
        .script(&["$HOST identity-conflict for $LONG"])
        .never_combined(),
    // Further outages.
    Kind::transient("long partition of half the hosts", PerCloud(1))
        .script(&["$HALF isolated for 500"]),
    Kind::transient("long outage of a host and its fence devices", PerCloud(2)).script(&[
        "$HOST isolated for 120",
        "$HOST bmc-dead for 300",
        "$HOST pdu-dead for 300",
        "cloud ceph-unreachable for 300",
    ]),
    Kind::transient("slow reads of the evidence", PerCloud(2))
        .script(&["cloud evidence-lags for $LONG"]),
    Kind::transient("stalled decider", PerCloud(2)).script(&["decider stalls $LONG"]),
    Kind::transient("Placement outage", PerCloud(2)).script(&["cloud placement-down for $LONG"]),
    // Requests that wait for a failed host.
    Kind::failure(
        "power loss and a start, while the broker is unreachable",
        Per100Hosts(1),
    )
    .script(&[
        "+20 $HOST power-loss",
        "$GUEST owner-stops",
        "+21 $GUEST owner-starts",
        "cloud broker-unreachable for $MINUTES",
    ]),
    // Evacuations whose target stalls during the rebuild, and then resumes it or reboots.
    Kind::failure("dead host whose target loses its storage", Per100Hosts(2)).script(&[
        "$HOST frozen",
        "$GUEST spawn-stalls for 110",
        "+100 $HALF storage-cut for $MINUTES",
    ]),
    Kind::failure(
        "dead host whose target is disabled and slow",
        Per100Hosts(2),
    )
    .script(&[
        "$HOST frozen",
        "$GUEST spawn-stalls for $MINUTES",
        "+100 $GUEST target admin-disables",
        "+800 $GUEST target admin-enables",
    ]),
    Kind::failure("dead host whose target reboots", Per100Hosts(1)).script(&[
        "$HOST frozen",
        "$GUEST spawn-stalls for 110",
        "+100 $GUEST target reboots $BOOT",
    ]),
    // Guests that go down on a working host without a crash.
    Kind::transient("destroyed domain", PerCloud(2)).script(&["$GUEST is-destroyed"]),
    Kind::transient("undefined domain", PerCloud(1)).script(&["$GUEST is-undefined"]),
    Kind::transient("paused guest", PerCloud(2)).script(&["$GUEST is-paused"]),
    Kind::transient("hung QEMU", PerCloud(1)).script(&["$GUEST hangs"]),
    Kind::transient("hard reboot that hangs", PerCloud(2)).script(&["$GUEST reboot-hangs"]),
    Kind::transient("guest that vanishes while no decider runs", PerCloud(1))
        .script(&["c1,c2 isolated for 2000", "+10 $GUEST is-undefined"]),
    Kind::transient("loss of storage without the agent", PerCloud(1)).script(&[
        "$HOST agent-crashed for 900",
        "+60 $HOST storage-cut for 600",
    ]),
    Kind::transient("start that the deciders cannot see", PerCloud(2)).script(&[
        "$GUEST owner-stops",
        "+30 cloud nova-unreachable for $MINUTES",
        "+60 $GUEST owner-starts",
    ]),
    Kind::transient("reset loop", PerCloud(1)).script(&[
        "$HOST resets 90",
        "+110 $HOST resets 90",
        "+220 $HOST resets 90",
        "+330 $HOST resets 90",
    ]),
    // People and programs that use a host's power switch.
    Kind::failure("host switched off by a person", Per100Hosts(5))
        .script(&["$HOST switched-off"])
        .guests_back_within(AT_ONCE),
    Kind::failure("thermal trip", Per100Hosts(1))
        .script(&["$HOST overheats"])
        .guests_back_within(AT_ONCE),
    Kind::failure("dead host, switched off by a person", Per100Hosts(2))
        .script(&["$HOST frozen", "+$BOOT $HOST switched-off"]),
    Kind::failure("returning host, switched off by a person", Per100Hosts(2)).script(&[
        "$HOST power-loss",
        "$HOST fails-to-boot for 900",
        "+$MINUTES $HOST switched-off",
        "+800 $HOST switched-off",
    ]),
    Kind::failure("power loss, then thermal trips", Per100Hosts(1)).script(&[
        "$HOST power-loss",
        "+$MINUTES $HOST overheats",
        "+900 $HOST overheats",
    ]),
    Kind::failure("dead host that Ironic switches on", Per100Hosts(1)).script(&[
        "$HOST frozen",
        "+60 $HOST power-on",
        "+120 $HOST power-on",
        "+180 $HOST power-on",
        "+240 $HOST power-on",
    ]),
];

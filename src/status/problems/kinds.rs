//! Defines the kinds of problem, their urgency and the advice for each.
//!
//! Pure: no I/O and no clock.

use serde::Serialize;

/// Generates the `ProblemKind` enum from a list of variants and their advice. For example:
///
/// ```text
/// kinds! {
///     /// A pollster failed because of a local error.
///     ProbeFailed => "run `ceilometer-polling-ha --check` on the host",
/// }
/// ```
macro_rules! kinds {
    ($($(#[$doc:meta])* $variant:ident => $advice:literal,)+) => {
        /// The kind of a problem, most urgent first. The JSON names are stable.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, utoipa::ToSchema)]
        #[serde(rename_all = "snake_case")]
        pub enum ProblemKind { $($(#[$doc])* $variant,)+ }

        impl ProblemKind {
            /// All kinds, most urgent first.
            pub const ALL: &'static [ProblemKind] = &[$(ProblemKind::$variant),+];

            /// Returns the advice for the operator. The documentation quotes it verbatim.
            pub fn advice(self) -> &'static str {
                match self { $(ProblemKind::$variant => $advice),+ }
            }
        }
    };
}

kinds! {
    /// A collector's heartbeat has stopped, so the state of its hosts is unknown.
    CollectorSilent =>
        "check the collector, not the compute nodes: verify that the service is running and query its \
         `/readyz`",
    /// A collector receives no readings or has only just started, so the state of its hosts is unknown.
    CollectorDeaf =>
        "check the collector, not the compute nodes: verify that the service is running and query its \
         `/readyz`",
    /// A gateway is down for all hosts that probe it, and at least two hosts do.
    GatewayDead =>
        "check the gateway and the storage network, not the compute nodes",
    /// An instance is active on two hosts and is not migrating.
    InstanceTwice =>
        "check immediately which host Nova assigns the instance to, and stop it on the other",
    /// A host cannot reach its storage.
    StorageLost =>
        "check shared equipment such as switches first, then follow the advice for the gateway status \
         (docs/guide/troubleshooting.md)",
    /// A host neither reports nor replies to external probes, and is neither in maintenance nor rebooting.
    HostDead =>
        "unless `compute-ha incidents` shows that it was fenced, check the host's power and console; remove a decommissioned host with `compute-ha forget HOST`",
    /// A host has stopped reporting.
    HostSilent =>
        "run `ceilometer-polling-ha --check` on the host; remove a decommissioned host with \
         `compute-ha forget HOST`",
    /// Two agents use the same host name, or the name in `subject` could refer to either this host or another host.
    IdentityConflict =>
        "give each machine a unique name in `[DEFAULT] host` and in probe lists, restart the agents \
         concerned, and remove an old name with `compute-ha forget HOST`",
    /// A host's storage state is unknown, but the host is not known to be silent.
    StorageUnknown =>
        "run `ceilometer-polling-ha --check` on the host and `compute-ha doctor` on a controller",
    /// A host cannot reach a gateway, or only with small packets, while other hosts reach it or do not probe it.
    GatewayLost =>
        "check shared equipment such as switches first, then follow the advice for the gateway status \
         (docs/guide/troubleshooting.md)",
    /// libvirt is not responding.
    HypervisorSilent =>
        "run `systemctl status libvirtd` on the host; its instances keep running but are not monitored",
    /// Instances have crashed or were paused by a fault.
    InstanceTrouble =>
        "list the instances with `compute-ha status`, then check their volumes and consoles",
    /// A running host does not reply to external probes on one network.
    NetworkLost =>
        "check the host's link, switch port and address on that network",
    /// A pollster failed because of a local error.
    ProbeFailed =>
        "run `ceilometer-polling-ha --check` on the host",
    /// One of a host's publishers delivers no readings while another does.
    PublisherQuiet =>
        "check for a firewall rule or network outage; if the publisher was removed from the pipeline, \
         clear it with `compute-ha forget HOST`",
    /// A collector's heartbeat has stopped, but other collectors cover its hosts.
    CollectorGone =>
        "restart the collector to restore redundancy; a decommissioned collector is removed automatically \
         after a day",
}

impl ProblemKind {
    /// Whether this kind normally warrants paging an operator. [`Problem::urgent`](crate::Problem::urgent) also takes the host's situation into
    /// account, such as maintenance.
    pub fn is_urgent(self) -> bool {
        // The kinds are declared most urgent first, and `IdentityConflict` is the last urgent one.
        self <= ProblemKind::IdentityConflict
    }
}

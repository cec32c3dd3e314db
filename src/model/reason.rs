//! Defines gateway statuses and pollster failure reasons, each with a description and advice.
//!
//! Codes are sent as sample volumes, and names appear in metric labels and metadata. Both are
//! stable interfaces and never change their meaning.
//!
//! Pure: no I/O and no clock.

use super::closed_list;

/// Declares an enum of reasons. Each entry has the form `Variant = code, "name", "description", "advice";`, as in
/// `Answered = 0, "answered", "answers", "no action is needed";`.
///
/// `closed_list!` declares the enum itself, with its names, its descriptions and the array `ALL` of its variants.
macro_rules! reasons {
    (
        $(#[$meta:meta])*
        $name:ident {
            $(
                $(#[$doc:meta])*
                $variant:ident = $code:literal, $label:literal, $description:literal, $advice:literal;
            )+
        }
    ) => {
        closed_list! {
            $(#[$meta])*
            pub $name { $($(#[$doc])* $variant = $label, $description;)+ }
        }

        impl $name {
            /// The number on the wire and in the database.
            pub fn code(self) -> i64 {
                match self { $($name::$variant => $code),+ }
            }

            /// Returns advice for the operator. The documentation uses the same text.
            pub fn advice(self) -> &'static str {
                match self { $($name::$variant => $advice),+ }
            }

            /// Returns the variant with this code, or `None` for a code from a newer agent.
            pub fn from_code(code: i64) -> Option<Self> {
                Self::ALL.into_iter().find(|member| member.code() == code)
            }
        }
    };
}

reasons! {
    /// The outcome of one poll of one gateway: the value of `storage_gateway.status`.
    GatewayStatus {
        /// Enough echo replies arrived.
        Answered = 0, "answered", "answers",
            "no action is needed";
        /// No reply arrived in time.
        Silent = 1, "silent", "silent",
            "test it with `ping -I INTERFACE GATEWAY`. If other gateways answer, check this \
             gateway; if none does, check this node's cable, switch port, VLAN and address";
        /// A router or the local network stack reported the host or network as unreachable.
        Unreachable = 2, "unreachable", "destination unreachable",
            "no host answers ARP or NDP for the address, or a router has no route to it: check \
             the gateway, its VLAN and `ip neigh show GATEWAY`";
        /// A firewall on the path rejected the probes.
        Prohibited = 3, "prohibited", "rejected by a firewall",
            "allow ICMP echo requests from this node in the firewalls on the path and on the \
             gateway";
        /// The gateway has answered before, but the local link, address or route to it is missing.
        LocalPathLost = 4, "local_path_lost", "local link, address or route is missing",
            "check this node's link, address and route to the gateway with `ip route get GATEWAY`";
        /// The TTL expired because the path loops or is too long.
        TimeExceeded = 5, "time_exceeded", "TTL exceeded in transit",
            "look for a routing loop with `traceroute GATEWAY`";
        /// Any other ICMP error from the path.
        PathError = 6, "path_error", "ICMP error on the path",
            "run `ping -v GATEWAY` to see which router rejects the packets and why";
        /// Replies arrive, but through a different network than before, because the more direct route is gone.
        CameAround = 7, "came_around", "answers only through another network",
            "the direct route to the storage is gone: check the storage link, its address and `ip \
             route get GATEWAY`. If the storage was moved on purpose, delete `agent.json` in \
             `state_path` and restart the agent";
        /// Replies arrived after the timeout.
        TooLate = 8, "too_late", "answers after the timeout",
            "check the load on the gateway and the network; raise `ping_timeout` only if this \
             latency is expected";
    }
}

reasons! {
    /// Why a pollster produced no reading: the value of `pollster.failed`. Every reason is local to the reporter and
    /// implies nothing about the probed target.
    FailReason {
        /// The kernel denied an ICMP socket (EPERM, EACCES).
        NoPermission = 1, "no_permission", "no permission for ICMP: grant CAP_NET_RAW or widen net.ipv4.ping_group_range",
            "widen `net.ipv4.ping_group_range` to include one of the agent's groups, or grant \
             CAP_NET_RAW and restart the agent";
        /// The local firewall blocks outgoing probes (EPERM from send).
        OutputBlocked = 2, "output_blocked", "the local firewall blocks the probes",
            "allow outgoing ICMP echo requests: look for DROP or REJECT in the node's OUTPUT \
             chain, or a cgroup or LSM rule";
        /// No gateway is configured.
        NotConfigured = 3, "not_configured", "storage_server_address is empty",
            "set `[compute] storage_server_address`";
        /// The gateway's name does not resolve, and no earlier address is known.
        NameUnresolved = 4, "name_unresolved", "the gateway's name does not resolve",
            "check the name and the resolver, or preferably configure an IP address";
        /// Out of file descriptors (EMFILE, ENFILE).
        DescriptorLimit = 5, "descriptor_limit", "out of file descriptors",
            "raise `LimitNOFILE` or `ulimit -n`, and check what holds the open files; a poll \
             needs up to two more";
        /// Out of socket memory (ENOBUFS, ENOMEM).
        NoBuffers = 6, "no_buffers", "out of socket buffers",
            "socket memory or the transmit queue is exhausted: check `net.ipv4.udp_mem`, `ip -s \
             link` and memory pressure";
        /// The local link, address or route is missing, and the gateway has never answered this node with the current
        /// settings.
        PathNeverSeen = 7, "path_never_seen", "no route to a gateway that never answered: check addresses, storage_interface and routes",
            "check the gateway's address, `storage_interface`, `storage_source_address` and `ip \
             route get GATEWAY`";
        /// Fewer than `ping_count` probes were actually sent.
        ProbesNotSent = 8, "probes_not_sent", "not all probes could be sent",
            "for `host_network`, check the probing host's link, address and `ip route get \
             ADDRESS`. Otherwise check the agent's log, and report a bug if it persists";
        /// The local socket's receive buffer overflowed and dropped packets.
        ReceiveOverflow = 9, "receive_overflow", "the local socket buffer overflowed and dropped replies",
            "grant CAP_NET_ADMIN or raise `net.core.rmem_max` to allow a larger receive buffer";
        /// The agent's timers fired late because it was stopped, paused or starved of CPU.
        TimersLate = 10, "timers_late", "the agent was stopped or starved of CPU",
            "the agent's timers were over 100 ms late: check the node's load, steal time, the \
             service's CPU limits and whether real-time scheduling is permitted. An occasional \
             occurrence is harmless";
        /// Too many gateways have no reading for the quorum to be decided.
        NoQuorum = 11, "no_quorum", "too few gateways could be probed to evaluate storage_quorum",
            "fix the failures reported for the individual gateways";
        /// Any other error from the local operating system.
        SystemError = 12, "system_error", "unexpected operating system error: see the agent's log",
            "check the agent's log for the failed system call and its error number";
        /// libvirt denied the agent access.
        HypervisorDenied = 13, "hypervisor_denied", "no permission for libvirt: check socket permissions and credentials",
            "give the agent's user access to libvirt's read-only socket: check its group, \
             `unix_sock_ro_perms`, polkit and SASL credentials";
        /// The configured libvirt URI is invalid or has no driver.
        HypervisorUnusable = 14, "hypervisor_unusable", "invalid or unsupported libvirt URI: check libvirt_uri",
            "correct `[compute] libvirt_uri`; the log and `--check` show libvirt's error";
        /// libvirt is not running and has never responded on this node.
        HypervisorNeverSeen = 15, "hypervisor_never_seen", "libvirt not found and never seen on this node: check that it is installed, and libvirt_uri",
            "install and start libvirtd, or correct `libvirt_uri`; on a node without instances, \
             remove the `instance` meters from the pipeline";
        /// libvirt is hung or down, so its data is unknown. `hypervisor.connectivity` reports the outage itself.
        HypervisorSilent = 16, "hypervisor_silent", "libvirt is not responding",
            "check `systemctl status libvirtd` and restart libvirtd; guests keep running and the \
             agent reconnects automatically";
        /// libvirt is running but returned an error.
        HypervisorError = 17, "hypervisor_error", "libvirt returned an error: see the agent's log",
            "check the agent's log for libvirt's error message";
        /// A guest's QEMU process does not respond to libvirt.
        InstanceSilent = 18, "instance_silent", "the guest's QEMU is not responding to libvirt",
            "check the guest's storage and try `virsh qemu-monitor-command`; its state is still \
             reported, but not its statistics";
        /// A plug-in exceeded its timeout.
        PluginTimeout = 19, "plugin_timeout", "the command timed out and was killed",
            "speed up the plug-in, or raise `[plugins] timeout` or its source's interval, \
             whichever is shorter";
        /// A plug-in exceeded its output limit.
        PluginOutput = 20, "plugin_output", "the command exceeded its output limit and was killed",
            "reduce the plug-in's output or raise `[plugins] output_max`";
        /// A plug-in was killed by a signal, possibly for exceeding its memory limit.
        PluginCrashed = 21, "plugin_crashed", "the command crashed or exceeded its memory limit",
            "run the command by hand as the plug-in user, and raise `[plugins] memory_max` if it \
             runs out of memory. A JSON plug-in must exit with status 0";
        /// A plug-in's output could not be parsed.
        PluginGarbage = 22, "plugin_garbage", "the command's output could not be parsed",
            "run the plug-in by hand and compare its output with the declared format \
             (docs/guide/plugins.md); the debug log shows the parse error. A Nagios plug-in must \
             print a status line";
        /// A plug-in could not be started.
        PluginMissing = 23, "plugin_missing", "the command failed to start: check that it is installed and executable",
            "check the command's path and permissions (`hardware.ipmi` needs ipmitool). `setsid`, \
             `setpriv`, `prlimit` and `[plugins] user` must exist, and a root agent must be \
             allowed to change user. The log shows the error";
        /// No host on a network answers, so the fault may lie with the probing host.
        NoWitness = 24, "no_witness", "too few hosts on this network answer to rule out a local fault",
            "a host counts as unreachable only while another address on its network \
             replies. Check the probing host's link, switch port and cable. On a small \
             network, add the router or the other controllers to `hosts_file`";
        /// No hosts are configured for external probes.
        NoHosts = 25, "no_hosts", "no hosts are configured for external probes",
            "run a collector with the same `state_path` and `[central] learn_hosts`, list \
             other hosts in `[central] hosts_file`, or remove `host.connectivity` from the pipeline";
        /// The BMC is unreachable or does not respond.
        BmcSilent = 26, "bmc_silent", "the BMC is not responding",
            "run `[ipmi] command` with the arguments `mc info` on the node. Reset a hung BMC, \
             raise `[ipmi] timeout` for a slow one, and check the address, password or device \
             permissions. The log shows ipmitool's error";
        /// The gateway does not answer and has never answered this node with the current settings.
        NeverAnswered = 27, "never_answered", "the gateway has never answered this node: check its address or name",
            "check `storage_server_address` for a mistyped address or name, and try `ping \
             GATEWAY`. A gateway counts only after its first reply";
        /// The gateway answers, but through a different local subnet than before.
        PathChanged = 28, "path_changed", "the route to the gateway has moved to another network",
            "check `ip route get GATEWAY`: the new route may bypass the storage network. If the \
             storage was moved on purpose, delete `agent.json` in `state_path` and restart the \
             agent";
        /// The gateway's address is a non-loopback address of this node.
        OwnAddress = 29, "own_address", "the gateway's address belongs to this node, so pinging it does not test the storage",
            "set `storage_server_address` to an address of another machine; a virtual IP cannot \
             be probed while this node holds it";
        /// The probes fail, but established connections to the storage exchange data.
        OnlyProbesFail = 30, "only_probes_fail", "the storage probes fail, although established storage connections work",
            "the guests work, but may fail at their next reconnect. Check this node's firewall, \
             and compare `nf_conntrack_count` with `nf_conntrack_max`; if other nodes report \
             the same, check the servers";
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn codes_and_names_are_unique_and_codes_round_trip() {
        let mut codes = BTreeSet::new();
        let mut names = BTreeSet::new();
        for status in GatewayStatus::ALL {
            assert_eq!(GatewayStatus::from_code(status.code()), Some(status));
            assert!(codes.insert(status.code()) && names.insert(status.as_str()));
        }
        codes.clear();
        for reason in FailReason::ALL {
            assert_eq!(FailReason::from_code(reason.code()), Some(reason));
            assert!(codes.insert(reason.code()) && names.insert(reason.as_str()));
        }
        assert_eq!(
            FailReason::from_code(0),
            None,
            "0 must not be a reason code, so that a reading of 0 is not mistaken for one"
        );
    }
}

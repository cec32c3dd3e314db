//! The codes of findings on a compute node.
//!
//! Each entry below reads `name: Severity, "remedy";`, and its doc comment is the code's description in the manual. The
//! entries of a group share the fields in the group's heading, which [`Code`] explains.
//!
//! Pure: no I/O and no clock.

use crate::Check;
use crate::code::{Code, Severity, catalogue};

catalogue! {
    list: NODE;

    check: Agent, subject: "", area: "" {
        /// The agent is ready.
        agent_ready: Pass;
        /// The agent runs, and its `/readyz` is disabled.
        agent_running: Pass;
        /// The agent's `/readyz` reports a fault.
        agent_unready: Fail, "see the /readyz messages in docs/guide/troubleshooting.md";
        /// No agent runs with this `state_path`.
        agent_not_running: Warn, "start ceilometer-polling-ha";
        /// An agent is ready, but has another `state_path`.
        agent_elsewhere: Warn, "run the check with the same configuration files as the running agent";
        /// The agent's readiness could not be read.
        agent_unchecked: Unchecked, "check the agent's log: it may be hung, or the port in `[agent] http_listen` may be in use";
        /// The agent's user is unknown, so its permissions could not be checked. It appears under each check that needs them.
        user_unchecked: Unchecked, "run the check as root";
    }

    check: Agent, subject: "panic event", area: "" {
        /// The kernel is set to report a panic to the BMC.
        panic_event_on: Pass;
        /// The machine has a BMC, but its driver is not loaded.
        ipmi_driver_missing: Warn, "load the module ipmi_si, and add ipmi_msghandler.panic_op=event to the kernel command line";
        /// The kernel does not report a panic to the BMC.
        panic_event_off: Warn, "write `event` to /sys/module/ipmi_msghandler/parameters/panic_op, and add ipmi_msghandler.panic_op=event to the kernel command line";
        /// kdump prevents the report of a panic.
        panic_event_preempted: Warn, "kdump starts before the event is sent; add crash_kexec_post_notifiers=1 to the kernel command line";
        /// The kernel's settings could not be read in time.
        panic_event_unchecked: Unchecked, "check the kernel log (`dmesg`) for a hung IPMI driver";
    }

    check: Icmp, subject: "", area: "" {
        /// The agent may ping in an address family.
        icmp_permitted: Pass;
        /// The agent may not ping.
        icmp_denied: Fail, "grant the agent CAP_NET_RAW, or add its group to net.ipv4.ping_group_range";
    }

    check: Gateway, subject: "", area: "" {
        /// A gateway answers every ping.
        gateway_ok: Pass;
        /// A gateway drops some pings.
        gateway_lossy: Warn, "check the interface (`ip -s link`) and its switch port for errors and drops";
        /// A gateway does not answer.
        gateway_down: Fail, "follow the advice for the gateway's status (docs/guide/troubleshooting.md)";
        /// A gateway cannot be probed as configured, or has never answered.
        gateway_unusable: Fail, "follow the advice for the pollster failure (docs/guide/troubleshooting.md)";
        /// A gateway could not be probed, because of a local fault or a timeout.
        gateway_unchecked: Unchecked, "check the DNS resolver, the mounts of `storage_paths` and the node's load";
        /// A service or path probe succeeds.
        probe_ok: Pass;
        /// A path probe reads a local disk.
        path_is_local: Warn, "mount the shared storage, or name a file on it in `storage_paths`";
        /// A Ceph monitor responds, but a `ceph.conf` of its cluster does not list it.
        monitor_unlisted: Warn, "list every monitor in `mon_host` of that ceph.conf, and restart the agent";
        /// A Ceph cluster that no instance on this node is known to use does not respond.
        unused_service_down: Warn, "if this node should run instances with volumes there, check that the service runs, and that firewalls allow its port from this node";
        /// A storage service does not respond.
        service_down: Fail, "check that the service runs, and that firewalls allow its port from this node";
        /// A path probe fails.
        path_down: Fail, "check the storage behind this path, and the kernel log";
        /// A service or path probe has never succeeded on this node.
        probe_never_answered: Fail, "check the entry for a typing error, and that its storage can be reached from this node";
        /// A path probe cannot run as configured.
        path_unusable: Fail, "name a block device or a non-empty file on mounted storage that the agent's user can read (docs/guide/storage.md)";
        /// The node blocks the agent's connections to a storage service.
        service_blocked: Fail, "allow the agent's outgoing TCP connections in the node's cgroup, LSM and routing rules";
        /// A service or path probe gave no verdict.
        probe_unchecked: Unchecked, "check that the storage can be reached from this node";
    }

    check: Storage, subject: "", area: "" {
        /// Enough gateways, services and path probes respond for `storage_quorum`.
        storage_reachable: Pass;
        /// Too few gateways, services and path probes respond.
        storage_unreachable: Fail, "this node is reported as having lost its storage; see the gateway checks";
        /// No storage is configured, and discovery is off.
        storage_unconfigured: Fail, "list the servers in `[compute] storage_server_address`";
        /// Discovery found no shared storage.
        storage_undiscovered: Warn, "until it has storage, this node is no witness and no target of a drain; list the servers in `[compute] storage_server_address`, or see docs/guide/storage.md";
        /// Instances use shared storage that has no service or path probe.
        storage_unprobed: Warn, "add it to `[compute] storage_server_address` or `storage_paths`";
        /// The probes gave no verdict on the storage.
        storage_unchecked: Unchecked, "follow the advice for the pollster failure (docs/guide/troubleshooting.md)";
        /// The instances' disks could not be read, so storage without a probe would be missed.
        disks_unchecked: Unchecked, "check libvirt's log, and run the check again";
    }

    check: Path, subject: "", area: "" {
        /// The route to a gateway is at least as direct as its saved route.
        route_ok: Pass;
        /// The route to a gateway has moved to another network.
        route_changed: Fail, "follow the advice for `path_changed` (docs/guide/troubleshooting.md)";
        /// The route to a gateway is less direct than before.
        route_indirect: Fail, "follow the advice for `came_around` (docs/guide/troubleshooting.md)";
        /// There is no route to a gateway that has never answered.
        route_never_seen: Fail, "check the addresses, `storage_interface` and the routes";
        /// The link, address or route to a gateway is gone.
        route_lost: Fail, "check this node's link, address and route with `ip route get GATEWAY`";
        /// The route to a gateway could not be looked up.
        route_unchecked: Unchecked, "look it up with `ip route get GATEWAY`";
    }

    check: Mtu, subject: "", area: "" {
        /// Full-size packets reach a host.
        mtu_ok: Pass;
        /// Path MTU discovery has lowered the MTU to a host.
        mtu_lowered: Pass;
        /// Full-size packets to a host are dropped.
        mtu_mismatch: Fail, "set the same MTU on INTERFACE, every switch port on the route and the remote host; as a workaround, run `ip link set dev INTERFACE mtu SIZE`";
        /// A host does not answer pings, so its MTU is unknown.
        mtu_no_reply: Unchecked, "the MTU check needs ping replies; if the host is up, allow ICMP echo requests to it";
        /// A host answers only small pings, so its MTU is unknown.
        mtu_only_small_pings: Unchecked, "check whether a firewall blocks large pings: `ping -M do -s 1472 ADDRESS`";
        /// The pings for the MTU could not be sent in time.
        mtu_unchecked: Unchecked, "check the DNS resolver and the node's load";
    }

    check: Libvirt, subject: "", area: "" {
        /// libvirt responds to the agent's user.
        libvirt_ok: Pass;
        /// The agent's user cannot connect to libvirt as configured.
        libvirt_inaccessible: Fail, "correct `libvirt_uri`, the socket's permissions or the credentials, as the finding says";
        /// libvirt does not respond, or returns an error.
        libvirt_failed: Fail, "run `systemctl status libvirtd`, and read its log";
        /// libvirt did not finish answering in time.
        libvirt_unchecked: Unchecked, "run `systemctl status libvirtd`, and check the storage of the instances";
    }

    check: Libvirt, subject: "autostart", area: "" {
        /// Nothing starts Nova's guests when the node boots.
        autostart_prevented: Pass;
        /// The rule that removes the autostart flags of Nova's guests at boot is missing.
        autostart_rule_missing: Warn, "nothing in observe mode; otherwise run the playbook, or copy /usr/share/ceilometer-ha/tmpfiles.d/ceilometer-polling-ha.conf to /etc/tmpfiles.d";
        /// libvirt-guests may start guests at boot.
        libvirt_guests_starts: Warn, "nothing in observe mode; otherwise run the playbook, or set ON_BOOT=ignore in /etc/default/libvirt-guests (/etc/sysconfig/libvirt-guests on RPM systems)";
        /// Nova starts guests at boot.
        nova_resumes_guests: Warn, "nothing in observe mode; otherwise set resume_guests_state_on_host_boot to false in nova.conf, and restart nova-compute and the agent";
        /// Nova's configuration is missing, unreadable or invalid, so Nova may start guests at boot, and an empty node is no target for evacuations.
        nova_config_unknown: Warn, "correct the file, or set `[compute] nova_config_files` to nova-compute's files or an excerpt of them; then restart the agent, whose unit copies what its user may not read";
    }

    check: Libvirt, subject: "instances directory", area: "" {
        /// nova-compute depends on the mount of its shared instances directory.
        mount_required: Pass;
        /// nova-compute can start without the mount of its shared instances directory, which can get disks deleted.
        mount_dependency_missing: Fail, "run the playbook, or `systemctl edit` nova-compute's unit and add RequiresMountsFor=PATH under [Unit]";
        /// The instances' disks could not be read, so a shared instances directory would be missed.
        mount_unchecked: Unchecked, "check libvirt's log, and run the check again";
    }

    check: Publisher, subject: "", area: "" {
        /// A collector or broker can be reached.
        publisher_ok: Pass;
        /// A collector's name does not resolve.
        publisher_unresolved: Fail, "check the host name and DNS, or preferably configure an IP address";
        /// There is no route to a collector.
        publisher_no_route: Fail, "add a route to the destination; verify it with `ip route get ADDRESS`";
        /// The local firewall blocks a collector's address.
        publisher_blocked: Fail, "allow outgoing UDP to ADDRESS: check the node's OUTPUT chain for DROP or REJECT rules";
        /// No collector listens at a publisher's address.
        publisher_refused: Fail, "start the collector on that host, or check its `[collector] udp_address` and `udp_port`";
        /// A test datagram could not be delivered.
        publisher_failed: Fail, "check the destination host, the network and `ip route get ADDRESS`";
        /// No RabbitMQ node accepts a publisher's messages.
        publisher_no_broker: Fail, "see the broker checks";
        /// It is unknown whether a publisher's readings arrive.
        publisher_unchecked: Unchecked, "run `compute-ha status` on a controller to see whether this publisher's readings arrive";
    }

    check: Ways, subject: "", area: "" {
        /// Readings leave through more than one physical interface.
        links_redundant: Pass;
        /// Readings are sent only to this machine.
        links_local_only: Warn, "list the controllers' addresses in `[publisher] collectors`";
        /// All readings depend on one interface or physical link.
        links_single: Warn, "add a controller address on another network to `[publisher] collectors`; duplicate readings are stored once";
    }

    check: Clock, subject: "this machine", area: "" {
        /// The offset from the collectors' clocks could not be measured. That needs CAP_NET_RAW and IPv4 ICMP timestamps.
        clock_unchecked: Unchecked, "run `compute-ha status` on a controller; it lists hosts whose clock is off by more than a second";
    }

    check: Buffer, subject: "", area: "" {
        /// The ICMP receive buffer holds one poll's replies.
        icmp_buffer_ok: Pass;
        /// The ICMP receive buffer is too small for one poll's replies.
        icmp_buffer_small: Warn, "raise net.core.rmem_max, or ping fewer addresses";
        /// The size of the ICMP receive buffer is unknown.
        icmp_buffer_unchecked: Unchecked, "check that the node has free memory and file descriptors";
    }

    check: Secret, subject: "", area: "" {
        /// The node has only a generated secret, and publishes only to itself.
        secret_local: Pass;
        /// The node has only a generated secret, which the collectors cannot verify.
        secret_unverifiable: Fail, "set `[publisher] telemetry_secret` to the collector's value";
    }

    check: Key, subject: "", area: "" {
        /// The agent can read its host key.
        host_key_ok: Pass;
        /// The agent's user cannot read its host key.
        host_key_unreadable: Fail, "`chown` FILE to the agent's user, or the agent will fail at its next start";
    }

    check: State, subject: "", area: "" {
        /// The agent can write to `state_path`.
        state_writable: Pass;
        /// `state_path` does not exist.
        state_missing: Warn, "create it for the agent's user: `install -d -m 750 -o USER DIRECTORY`";
        /// The agent cannot write to `state_path`.
        state_read_only: Fail, "`chown` it to the agent's user and check that it is not mounted read-only; otherwise a storage outage that spans a restart is reported as unknown";
        /// The disk of `state_path` does not respond.
        state_disk_hung: Fail, "check the disk and the kernel log (`dmesg`); polling continues, but state is not saved";
        /// `state_path` is on a network file system.
        state_on_network: Warn, "move `state_path` to a local disk";
        /// At least 64 MiB are free in `state_path`.
        state_space_ok: Pass;
        /// Less than 64 MiB are free in `state_path`.
        state_space_low: Warn, "free up space on that file system so that the agent can save its state";
        /// Less than 1 MiB is free in `state_path`.
        state_disk_full: Fail, "free up space on that file system so that the agent can save its state";
        /// The state file is intact, or does not exist yet.
        state_file_ok: Pass;
        /// The agent's user cannot read the state file.
        state_file_unreadable: Fail, "`chown` it to the agent's user; it may be left over from a test run as root";
        /// A later release wrote the state file.
        state_file_newer: Fail, "install the release that wrote it; or, while storage is healthy, move the file away and restart the agent";
        /// The state file is corrupt.
        state_file_corrupt: Fail, "restart the agent; it renames a corrupt `agent.json` and records the gateways again as they answer";
        /// `state_path` or the state file could not be examined.
        state_unchecked: Unchecked, "run the check as root; if you did, check the disk";
    }

    check: SelfFencing, subject: "", area: "" {
        /// The watchdog is usable and can be triggered.
        self_fencing_ok: Pass;
        /// Self-fencing is configured, but cannot work.
        self_fencing_unusable: Fail, "see the requirements in docs/guide/self-fencing.md";
    }

    check: Spool, subject: "", area: "" {
        /// A spool is intact and at most half full.
        spool_ok: Pass;
        /// A spool is more than half full.
        spool_filling: Warn, "restore the connection to the broker; when the spool is full, the oldest readings are dropped";
        /// A spool has corrupt segments.
        spool_damaged: Warn, "check the disk, then delete the `.damaged` files; they cannot be sent";
        /// A later release wrote a spool.
        spool_newer: Fail, "install the release that wrote the spool; until then, undelivered readings are kept in memory only";
        /// The disk of a spool does not respond.
        spool_disk_hung: Fail, "check the disk and the kernel log (`dmesg`); polling continues, but state is not saved";
        /// A spool could not be read.
        spool_unchecked: Unchecked, "run the check as root";
    }
}

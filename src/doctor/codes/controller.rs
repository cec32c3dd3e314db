//! The codes of findings on a controller.
//!
//! Each entry below reads `name: Severity, "remedy";`, and its doc comment is the code's description in the manual. The
//! entries of a group share the fields in the group's heading, which [`Code`] explains.
//!
//! Pure: no I/O and no clock.

use crate::Check;
use crate::code::{Code, Severity, catalogue};

catalogue! {
    list: CONTROLLER;

    check: Database, subject: "", area: "" {
        /// The database answers the status queries within 250 ms.
        database_ok: Pass;
        /// The database needs 250 ms or more for the status queries.
        database_slow: Warn, "check the database's load and disk latency; each collector batch needs more queries than this check";
        /// The database is down or hung, or refuses the login.
        database_unavailable: Fail, "check the database server, its log and disk, and the credentials in `[database] connection`";
        /// The database did not answer all queries in time.
        database_unchecked: Unconfirmed, "check the database server's load, locks and disk";
    }

    check: Database, subject: "binary log", area: "" {
        /// A server's binary log will stay below 50 GB.
        binary_log_ok: Pass;
        /// A server's binary log may grow to 50 GB or more.
        binary_log_large: Warn, "unless its disk has room for that, shorten `[mysqld] binlog_expire_logs_seconds` (kolla-ansible: in /etc/kolla/config/galera.cnf), or use a dedicated server; see docs/reference/database.md";
        /// A server's log settings could not be read.
        binary_log_unchecked: Unchecked, "check the database server";
    }

    check: Database, subject: "durability", area: "" {
        /// A decider is configured, and a server does not sync its commits to disk.
        commits_unsynced: Warn, "set `[mysqld] innodb_flush_log_at_trx_commit = 1` (kolla-ansible: in /etc/kolla/config/galera.cnf)";
    }

    check: Schema, subject: "", area: "" {
        /// The schema matches this program.
        schema_ok: Pass;
        /// The database or its tables are missing, or belong to an earlier release.
        schema_outdated: Fail, "stop the collectors, run `ceilometer-collector-ha dbsync`, and start them again";
        /// The schema belongs to a later release.
        schema_newer: Fail, "upgrade the package on this host; it does not support the newer schema";
    }

    check: Ids, subject: "", area: "" {
        /// `sample.id` has 64 bits, or at least 20% of its values left.
        ids_ok: Pass;
        /// Less than 20% of a 32-bit `sample.id` remains.
        ids_low: Warn, "run `ceilometer-collector-ha dbsync --widen` before IDs run out and inserts fail; it copies the table, which may take hours and stops all writes on Galera";
        /// Less than 1% of a 32-bit `sample.id` remains.
        ids_exhausted: Fail, "run `ceilometer-collector-ha dbsync --widen` before IDs run out and inserts fail; it copies the table, which may take hours and stops all writes on Galera";
    }

    check: Retention, subject: "", area: "" {
        /// History is kept for at least 480 s.
        retention_ok: Pass;
        /// History is kept for less than 480 s.
        retention_short: Warn, "set `[database] metering_time_to_live` to SECONDS or more, or expired samples may make a host look silent";
        /// The database was taken over from Ceilometer, and its history options are not set.
        retention_unset: Warn, "set both options; 0 keeps everything";
    }

    check: Quarantine, subject: "", area: "" {
        /// The database's quarantine is empty.
        quarantine_empty: Pass;
        /// Messages could not be stored.
        quarantine_used: Warn, "inspect them with `compute-ha quarantine list`, fix the senders, then run `compute-ha quarantine purge --all`";
        /// The database's quarantine could not be read.
        quarantine_unchecked: Unchecked, "check the database server's log and the user's privileges";
    }

    check: Collector, subject: "", area: "" {
        /// The local collector is ready.
        collector_ready: Pass;
        /// The local collector's `/readyz` reports a fault.
        collector_unready: Fail, "look up this /readyz message in docs/guide/troubleshooting.md";
        /// Nothing listens at the local collector's address.
        collector_not_running: Unchecked, "start ceilometer-collector-ha, or run doctor on the collector's host";
        /// The local collector gives no usable answer.
        collector_unchecked: Unchecked, "read the collector's log; it may be hung, or another service may have the port in `[collector] http_listen`";
        /// The local collector's `/readyz` is disabled.
        collector_no_readyz: Unchecked, "set `[collector] http_listen` to a loopback address to enable this check";
        /// A collector has rejected messages since it started.
        messages_rejected: Warn, "find the senders in the collector's log and the reasons in docs/reference/wire.md";
    }

    check: Buffer, subject: "", area: "" {
        /// The kernel granted the collector's UDP receive buffer.
        udp_buffer_ok: Pass;
        /// The kernel granted less than the requested UDP receive buffer.
        udp_buffer_small: Warn, "run `sysctl -w net.core.rmem_max=BYTES` or grant CAP_NET_ADMIN, then restart the collector";
        /// The collector does not report its UDP receive buffer.
        udp_buffer_unchecked: Unchecked, "check that `sysctl net.core.rmem_max` shows at least BYTES";
    }

    check: Broker, subject: "", area: "" {
        /// RabbitMQ did not answer all requests in time.
        broker_unchecked: Unchecked, "check RabbitMQ's log and load, and the DNS resolver";
    }

    check: Queue, subject: "", area: "" {
        /// A topic's quarantine queue is empty.
        queue_quarantine_empty: Pass;
        /// Messages from RabbitMQ could not be read or verified.
        queue_quarantine_used: Warn, "inspect their `ha_reason` header with `rabbitmqadmin get queue=QUEUE`; after fixing a secret mismatch, shovel them back to the topic's queue";
    }

    check: Host, subject: "", area: "" {
        /// Hosts report, and have no problem.
        hosts_ok: Pass;
        /// No host has ever reported.
        hosts_absent: Warn, "start ceilometer-polling-ha on the compute nodes with this collector's address and `telemetry_secret`; run it with `--check` to diagnose problems";
        /// Hosts are in maintenance, so their alerts are muted.
        hosts_in_maintenance: Warn, "list them with `compute-ha maintenance`, and run `compute-ha maintenance HOST --end` once the work is done";
        /// The hosts' state could not be read.
        hosts_unchecked: Unconfirmed, "check the database; the collector needs these tables too";
    }

    check: Identity, subject: "", area: "" {
        /// No two agents share a name.
        names_unique: Pass;
    }

    check: Gateway, subject: "", area: "" {
        /// A gateway drops some pings of at least ten hosts, and of at least 10% of those that probe it.
        gateway_rate_limited: Warn, "raise its ICMP rate limit (FreeBSD-based systems: `sysctl net.inet.icmp.icmplim`, 200 per second in total by default) or the agents' polling interval; otherwise check its links for errors and drops";
    }

    check: Ways, subject: "", area: "" {
        /// A publisher delivers readings from all of its hosts.
        delivery_ok: Pass;
        /// A publisher delivers no readings from some hosts, while another does.
        delivery_incomplete: Warn, "check for a firewall or network failure with `ceilometer-polling-ha --check` on an affected host; a publisher that was removed from the pipeline stays listed until `compute-ha forget HOST`";
    }

    check: Clock, subject: "the hosts", area: "" {
        /// The hosts' clocks are within 1 s of the database's.
        host_clocks_ok: Pass;
        /// Some hosts' clocks are off by more than 1 s.
        host_clocks_skewed: Warn, "correct their clocks and enable NTP; queueing or network delay can also appear as skew";
        /// Some hosts' clocks are off by more than `clock_tolerance`.
        host_clocks_wrong: Fail, "correct their clocks and enable NTP; queueing or network delay can also appear as skew";
    }

    check: Clock, subject: "the database server or this machine", area: "" {
        /// The hosts' clocks agree with each other, but not with the database's.
        database_clock_wrong: Fail, "correct its clock and enable NTP; the hosts' clocks need no change";
    }

    check: Secret, subject: "", area: "" {
        /// No shared secret is set, so only local agents can be verified.
        secret_unset: Warn, "set the same `[publisher] telemetry_secret` here and on every node";
    }

    check: Key, subject: "", area: "" {
        /// The key file is valid and private.
        key_file_ok: Pass;
        /// The key file is invalid or not private.
        key_file_invalid: Fail, "repair the file or copy it from another collector; until then this collector cannot start or reload";
        /// `require_proof` is set without host keys.
        proof_without_keys: Fail, "create the first key with `compute-ha key rotate` (docs/guide/security.md), or unset `[collector] require_proof`";
        /// `auto` mode is enabled without host keys.
        auto_without_keys: Fail, "give every host a key: run the playbook on all hosts, or use `compute-ha key rotate` and `compute-ha key issue HOST` as in docs/guide/security.md";
        /// A superseded key is accepted, but no host uses it.
        old_key_unused: Warn, "run `compute-ha key retire NUMBER`, copy the key file to the other collectors and reload them";
        /// Hosts still use a superseded key.
        old_key_in_use: Warn, "run `compute-ha key issue HOST` for each host, install the key and reload its agent";
        /// It is unknown which hosts use a superseded key.
        old_key_unchecked: Unchecked, "resolve the database and schema findings first";
    }

    check: Key, subject: "the hosts", area: "" {
        /// All reporting hosts use a host key.
        host_keys_ok: Pass;
        /// Some hosts use no host key. Outside `auto` mode, it only warns.
        host_keys_missing: Fail, "run `compute-ha key issue HOST` and set `[publisher] host_key_file` on each host (docs/guide/security.md)";
    }
}

catalogue! {
    list: FAILOVER;

    check: Host, subject: "decider", area: "decider" {
        /// A decider holds the lease.
        decider_ok: Pass;
        /// No decider has written to the database lately.
        decider_absent: Blocks, "run `systemctl status compute-ha-decider` on the controllers: start it if it is stopped, and otherwise read its log";
        /// Deciders run, but none holds the lease.
        decider_leaderless: Blocks, "a takeover lasts some seconds; if this persists, read the deciders' logs";
        /// The deciders could not be listed, so the stop file, incidents, coverage and device checks are unknown too.
        decider_unchecked: Unconfirmed, "resolve the database and schema findings first";
    }

    check: Host, subject: "stop file", area: "decider" {
        /// The leader's stop file exists.
        leader_stopped: Blocks, "to resume, remove `[decider] stop_file` there, by default /etc/ceilometer/decider/stop; if it does not exist, let the decider's user search its directory";
        /// The stop file of a standby, or of this host, exists.
        stop_file_present: Warn, "to resume, remove `[decider] stop_file` there, by default /etc/ceilometer/decider/stop; if it does not exist, let the decider's user search its directory";
    }

    check: Host, subject: "incidents", area: "decider" {
        /// No open incident needs an operator.
        incidents_ok: Pass;
        /// An incident needs an operator. While no decider runs, it only warns.
        incident_waiting: Fail, "run `compute-ha incidents`, which shows what to do";
        /// The open incidents could not be read.
        incidents_unchecked: Unconfirmed, "resolve the database and schema findings first";
    }

    check: Host, subject: "OpenStack", area: "openstack" {
        /// The named services answer requests from this host.
        openstack_ok: Pass;
        /// Keystone is down or hung, or refuses the decider's credential.
        keystone_unavailable: Blocks, "check Keystone, the route to it from this host, and the credential in `[decider] clouds_file`";
        /// Nova's API is down or hung.
        nova_unavailable: Blocks, "check Nova's API and databases, its endpoint in Keystone's catalog, and the route to it from this host";
        /// Placement is down or hung, so Nova cannot schedule an evacuation.
        placement_unavailable: Blocks, "check Placement's API, and the route to it from this host";
        /// Neutron's API is down or hung. It only warns if the leader has just confirmed its rights through Nova.
        neutron_unavailable: Blocks, "check Neutron's API, and the route to it from this host";
        /// Cinder's API is down or hung. It only warns if the leader has just confirmed its rights through Nova.
        cinder_unavailable: Blocks, "check Cinder's API, and the route to it from this host";
        /// Glance is down or hung. It only warns if the leader has just confirmed its rights through Nova.
        glance_unavailable: Blocks, "check Glance's API, and the route to it from this host";
        /// The decider's credential could not be loaded on this host, so only the leader's report shows OpenStack's state.
        clouds_file_unchecked: Unchecked, "run doctor as root on a decider's host; if you did, correct `[decider] clouds_file`";
        /// OpenStack's services could not be asked, for lack of a token or of time.
        openstack_unchecked: Unconfirmed, "run doctor again once Keystone accepts the decider's login";
    }

    check: Host, subject: "rights", area: "openstack" {
        /// The decider has every right that it tested.
        rights_ok: Pass;
        /// OpenStack denies the decider a right.
        rights_denied: Blocks, "give the decider a credential with `compute-ha setup ADMIN_FILE`; see docs/guide/credentials.md";
        /// The test of a right failed.
        rights_unverified: Blocks, "follow the remedy of the coverage reason `right_unverified`";
    }

    check: Host, subject: "coverage", area: "coverage" {
        /// Every instance is protected, unless an operator chose otherwise.
        coverage_ok: Pass;
        /// Some instances are not protected.
        coverage_gaps: Warn, "`compute-ha coverage` checks again, and shows what to do";
        /// A crash, a storage loss and a total power loss of any host would be recovered without a person.
        failures_covered: Pass;
        /// After a storage loss or a total power loss, some instances would wait for a person.
        failure_uncovered: Warn, "follow the remedy of the named coverage reason";
        /// The leader's latest attempt at a report failed.
        coverage_failed: Blocks, "repair the service that the error names; `compute-ha coverage` checks again";
        /// The leader made no new report within 16 s.
        coverage_late: Unconfirmed, "resolve any finding about OpenStack or the database first; otherwise run `compute-ha coverage`, which waits longer";
        /// The leader made no new report within 16 s, but the cloud has over 500 instances and the stored report is under 10 minutes old. It only warns if this host could ask OpenStack.
        coverage_slow: Unconfirmed, "run `compute-ha coverage`, which waits longer";
        /// The request for a new report could not be written to the database.
        coverage_not_requested: Unconfirmed, "run doctor as root on a decider's host; if you did, check that the database accepts writes";
        /// There is no report, or it could not be read.
        coverage_unchecked: Unconfirmed, "`compute-ha coverage` asks for a report, and shows why there is none";
    }

    check: Host, subject: "fence devices", area: "fencing" {
        /// The leader's latest checks of the devices passed.
        device_checks_ok: Pass;
        /// A fence level failed the leader's check. It only warns if the host has another verified level that works.
        device_check_failed: Fail, "check the device, its network and its credentials; the check is repeated every 5 minutes";
        /// The leader has checked no device for three hours.
        device_checks_stale: Warn, "reload the deciders if the file is new; only healthy hosts are checked";
        /// The leader's checks of the devices could not be read.
        device_checks_unchecked: Unconfirmed, "resolve the database and schema findings first";
        /// The devices report their power state to this host now.
        devices_answer: Pass;
        /// A fence level does not report its power state within 12 s. It only warns if another verified level does, or if the host is in maintenance or unknown.
        device_unavailable: Blocks, "check the BMC or PDU, its credentials, and the route to it from this host";
        /// A fence level takes over 8 s to report its power state. It only warns if the host is in maintenance or unknown.
        device_slow: Blocks, "remove that cause, and reload the deciders";
        /// There was no time to ask every device. The leader's hourly checks cover the rest.
        devices_unchecked: Unchecked, "`compute-ha explain HOST` shows the leader's latest check of a host's devices";
    }

    check: Identity, subject: "fence devices", area: "" {
        /// Every checked fence level is verified.
        levels_verified: Pass;
        /// Some fence levels are unverified, and so never used.
        levels_unverified: Warn, "make sure that the devices belong to the host, then run `compute-ha confirm-identity HOST`";
        /// A fence level controls another machine.
        device_wrong: Fail, "correct the host's entry in the fence devices file, and reload the deciders";
    }

    check: Host, subject: "fence devices file", area: "fencing" {
        /// The devices file is valid and private.
        devices_file_ok: Pass;
        /// The devices file is invalid, or open to other users.
        devices_file_invalid: Fail, "correct the file (docs/guide/fence-devices.md); until then the decider cannot start or reload";
        /// The devices file does not exist on this host.
        devices_file_missing: Warn, "a decider on this host needs it to fence (docs/guide/fence-devices.md)";
        /// The devices file could not be read.
        devices_file_unchecked: Unchecked, "run doctor as root to check this file";
        /// The devices file could not be compared with the hosts.
        devices_hosts_unchecked: Unchecked, "resolve the database and schema findings first";
        /// The decider's user cannot read a file beside the devices file.
        decider_file_unreadable: Warn, "if the decider needs them, set the group GROUP and mode 0640";
        /// A fence level cannot fence its host.
        level_defective: Fail, "correct or remove the fence level (docs/guide/fence-devices.md)";
        /// A fence agent is not known to cut the power.
        fence_agent_unknown: Warn, "watch the host go off in `compute-ha drill HOST`";
        /// Compute nodes have no entry in the devices file.
        devices_entry_missing: Warn, "add the hosts; without devices, each fence needs `compute-ha confirm-off ID --reason TEXT`";
        /// Entries of the devices file match no single agent.
        devices_entry_unmatched: Warn, "use the names that `compute-ha status` shows, or remove the entries";
    }

    check: Host, subject: "fence agents", area: "fencing" {
        /// The fence agents are installed and know their options.
        fence_agents_ok: Pass;
        /// A fence agent or its tool is missing, or an option is misspelt.
        fence_agent_unusable: Fail, "install the missing program, or correct the name in the fence devices file";
        /// The fence agents did not describe themselves in time.
        fence_agents_unchecked: Unconfirmed, "check this host's load and disk, and run each agent with `-o metadata`";
    }

    check: Host, subject: "Ceph locks", area: "ceph" {
        /// The Ceph users on the compute nodes may break locks.
        ceph_locks_ok: Pass;
        /// Hosts use Ceph, but the decider has no login.
        ceph_login_missing: Warn, "run `compute-ha setup ADMIN_FILE --ceph-conf FILE` (docs/guide/fence-devices.md)";
        /// Ceph's monitors are down or hung, or refuse the decider's login.
        ceph_unavailable: Blocks, "check the monitors with `ceph status`, and the route to them from this host; if Ceph is healthy, correct the decider's login (docs/guide/fence-devices.md)";
        /// A Ceph user on the compute nodes may not break locks.
        ceph_user_unable: Warn, "if Nova uses it, give it the monitor capability `profile rbd`, and live-migrate or restart its guests";
        /// No compute node is connected to a Ceph cluster, so its users are unknown.
        ceph_unused: Unchecked, "start an instance with a disk there";
        /// Ceph's clients could not be compared with the compute nodes.
        ceph_locks_unchecked: Unconfirmed, "resolve any database finding first; otherwise check the monitors with `ceph status`";
    }

    check: Host, subject: "autostart", area: "coverage" {
        /// libvirt starts a guest at boot.
        autostart_on: Warn, "run `virsh autostart --disable UUID` there; an evacuated guest would run twice when its host returns";
        /// The guests could not be read.
        autostart_unchecked: Unchecked, "resolve the database and schema findings first";
    }

    check: Host, subject: "database accounts", area: "database" {
        /// Only the decider's account can write the journal.
        accounts_ok: Pass;
        /// The collector or the dashboard can write the journal.
        accounts_shared: Warn, "use MariaDB or MySQL, and give the collector, the decider and the dashboard an account each with `compute-ha setup-database` (docs/reference/database.md)";
        /// The accounts' privileges could not be read.
        accounts_unchecked: Unchecked, "resolve any database finding first; otherwise run doctor as root";
    }
}

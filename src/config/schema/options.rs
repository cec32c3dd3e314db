//! Declares every configuration option: help, name, type, default and other [`OptionSpec`] fields.
//!
//! Pure: no I/O and no clock.

// The doc comments on options are plain text, not Markdown. They are copied to the option reference and the manual
// page, which add each option's type, range and default.
#![allow(rustdoc::all)]

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ha_model::Secret;

use super::spec::Form::Multi;
use super::spec::Reload::Restart;
use super::spec::{
    DEFAULT, Defaults, InvalidValue, OptionSpec, OptionType, Reader, TRANSPORT_URL, TypedOption,
    deferred, invalid, options,
};
use crate::Subnet;
use crate::types::command::{CommandLine, PluginSpec};
use crate::types::container_mount::ContainerMount;
use crate::types::decider::{ClusterMode, DeciderMode, DrainMode, EventSeverity, SmtpTls};
use crate::types::quorum::Quorum;
use crate::types::storage_entries;
use crate::types::transport::BrokerSettings;
use crate::types::value::{one_of, words};
use crate::validation::rules::{
    check_database_url, check_http_url, check_interface, check_keystone_url, check_source_addresses,
};

/// Maximum `ping_count`. At the shortest spacing, 100 pings take a second; more would flood the gateway.
const PING_COUNT_MAX: i64 = 100;

/// Maximum `batch_size`. Batches beyond a few thousand rows are no more efficient (measured on SQLite, MariaDB and
/// PostgreSQL), and a crash loses the whole batch.
const BATCH_SIZE_MAX: i64 = 10_000;

/// Maximum `output_max`, in KiB. A plug-in's whole output is buffered in memory and parsed before any of it is
/// accepted.
const PLUGIN_OUTPUT_KIB_MAX: i64 = 1024;

/// Maximum `prefetch`. Each unacknowledged delivery holds a body of up to 4 MiB.
const PREFETCH_MAX: i64 = 10_000;

/// Maximum `spool_max_mb`. It keeps the number of segments small enough for the agent to scan quickly at startup.
const SPOOL_MB_MAX: i64 = 1024;

words! {
    /// A set of pollsters.
    Namespace {
        /// Pollsters with which a compute node checks itself.
        #[default]
        Compute = "compute",
        /// Pollsters that probe the compute nodes from a controller.
        Central = "central",
        /// Sensors of the node's BMC.
        Ipmi = "ipmi",
    }

    /// A destination to which the collector writes samples.
    Dispatcher {
        /// The database.
        #[default]
        Database = "database",
        /// Gnocchi. Samples are written to the database first and exported from there.
        Gnocchi = "gnocchi",
    }

    /// What `ping_loss_ratio` counts.
    RatioMeaning {
        /// Lost probes.
        #[default]
        Loss = "loss",
        /// Answered probes.
        Success = "success",
    }

    /// The libvirt driver type.
    Hypervisor {
        /// KVM.
        #[default]
        Kvm = "kvm",
        /// Containers.
        Lxc = "lxc",
        /// QEMU without KVM.
        Qemu = "qemu",
        /// User-mode Linux.
        Uml = "uml",
        /// Xen.
        Xen = "xen",
        /// Parallels or Virtuozzo.
        Parallels = "parallels",
    }

    /// Whether a collector consumes from the message broker.
    ConsumeNotifier {
        /// Only if a broker is configured.
        #[default]
        Auto = "auto",
        /// Always.
        Yes = "yes",
        /// Never.
        No = "no",
    }
}

options! {
    /// The validated configuration.
    Settings in "DEFAULT" {
        /// This node's name in every reading; use Nova's host name, which fencing tools look up. Default: the
        /// kernel's host name. Agents and collectors reject generic names such as localhost.
        host: String, reload: Restart;
        /// The `source` field of every sample.
        sample_source: String = "openstack", deprecated: &[(DEFAULT, "counter_source")];
        /// Pollsters to run: compute checks this node, central probes other nodes, ipmi reads the BMC. Plug-ins
        /// always run.
        polling_namespaces: Vec<Namespace> = "compute";
        /// Where the collector sends samples. The database is always written: it holds current state and Gnocchi's
        /// backlog.
        meter_dispatchers: Vec<Dispatcher> = "database", form: Multi, reload: Restart,
            deprecated: &[(DEFAULT, "dispatcher"), ("collector", "dispatcher")];
        /// Pipeline file: meters, polling intervals and publishers.
        pipeline_cfg_file: PathBuf = "pipeline_ha.yaml";
        /// Reload the configuration when pipeline_cfg_file changes. SIGHUP always reloads.
        refresh_pipeline_cfg: bool = "false";
        /// Seconds between checks of pipeline_cfg_file for changes.
        pipeline_polling_interval: Duration = "20", range: 1.0..=86_400.0;
        /// Directory for the agent's epoch, known gateways, generated secret and default database.
        state_path: PathBuf = "/var/lib/ceilometer-ha", reload: Restart;
        /// Exchange on which Nova publishes its notifications: Nova's own control_exchange.
        nova_control_exchange: String = "nova", reload: Restart;
        and {
            /// Log level and destinations.
            log: LogSettings = LogSettings::read;
            /// Memory locking, scheduling and core dumps.
            process: ProcessSettings = ProcessSettings::read;
            /// Selection of the user metadata included in readings.
            reserved: Reserved = Reserved::read;
            /// Storage probes and node tags.
            compute: ComputeSettings = ComputeSettings::read;
            /// The libvirt connection.
            libvirt: LibvirtSettings = LibvirtSettings::read;
            /// External probes.
            central: CentralSettings = CentralSettings::read;
            /// Other agent settings.
            agent: AgentSettings = AgentSettings::read;
            /// Custom pollsters.
            plugins: PluginSettings = PluginSettings::read;
            /// BMC access.
            ipmi: IpmiSettings = IpmiSettings::read;
            /// Watchdog reset of an isolated node.
            self_fencing: SelfFencingSettings = SelfFencingSettings::read;
            /// Receiving and batching.
            collector: CollectorSettings = CollectorSettings::read;
            /// Database connection and retention.
            database: DatabaseSettings = DatabaseSettings::read;
            /// Export to Gnocchi.
            gnocchi: GnocchiSettings = GnocchiSettings::read;
            /// Keystone credentials.
            credentials: CredentialSettings = CredentialSettings::read;
            /// The web dashboard and API.
            dashboard: DashboardSettings = DashboardSettings::read;
            /// Signing and destinations of readings.
            publisher: PublisherSettings = PublisherSettings::read;
            /// Settings of `notifier://` publishers.
            publisher_notifier: NotifierSettings = NotifierSettings::read;
            /// The message broker.
            broker: BrokerSettings = deferred;
            /// Fencing and evacuation.
            decider: DeciderSettings = DeciderSettings::read;
            /// The decider's notifications.
            notify: NotifySettings = NotifySettings::read;
            /// The directory of the first configuration file.
            directory: PathBuf = deferred;
        }
    }

    /// Log level and destinations.
    LogSettings in "DEFAULT" {
        /// Set the log level to debug, which includes every polling round and batch.
        debug: bool = "false";
        /// Set the log level to info; with false, only warnings and errors are logged.
        verbose: bool = "true";
        /// Log to standard error (the journal under systemd).
        use_stderr: bool = "true", reload: Restart;
        /// Also log to this file, relative to log_dir or else to the configuration file.
        log_file: Option<String>, reload: Restart, deprecated: &[(DEFAULT, "logfile")];
        /// Log directory. Without log_file, each program writes PROGRAM.log there.
        log_dir: Option<String>, reload: Restart, deprecated: &[(DEFAULT, "logdir")];
        /// Also log to syslog at /dev/log.
        use_syslog: bool = "false", reload: Restart;
        /// syslog(3) facility, such as daemon or local0. Case and the LOG_ prefix are ignored.
        syslog_log_facility: String = "LOG_USER", reload: Restart;
        /// Send structured entries to the systemd journal instead of standard error.
        use_journal: bool = "false", reload: Restart;
        /// Write JSON lines to standard error and log_file.
        use_json: bool = "false", reload: Restart;
        and {
            /// The log file's path, derived from `log_file` and `log_dir`.
            file: Option<PathBuf> = deferred;
            /// The full syslog facility name, or `None` if syslog is disabled.
            syslog_facility: Option<String> = deferred;
        }
    }

    /// Memory locking, scheduling and core dumps.
    ProcessSettings in "DEFAULT" {
        /// Lock the agent's memory so that a swapping node still reports. Needs CAP_IPC_LOCK or unlimited
        /// RLIMIT_MEMLOCK to take effect.
        lock_memory: bool = "true", reload: Restart;
        /// Run probes, heartbeat and publishers (never plug-ins, libvirt, logging or disk I/O) at SCHED_RR priority
        /// 1 so that a busy node still reports. Needs CAP_SYS_NICE or RLIMIT_RTPRIO 1 to take effect.
        realtime_scheduling: bool = "true", reload: Restart;
        /// Allow core dumps and same-user debuggers, which expose secrets in memory.
        core_dumps: bool = "false", reload: Restart;
    }

    /// Message broker location.
    TransportSettings in "DEFAULT" {
        /// Broker for notifier:// publishers and the collector: rabbit://USER:PASSWORD@HOST:PORT[,...]/VHOST.
        /// Overrides [oslo_messaging_rabbit], as do query parameters such as ?ssl=1. [oslo_messaging_notifications]
        /// transport_url takes precedence.
        transport_url: Secret, reload: Restart;
        /// File containing transport_url; set only one of the two.
        transport_url_file: Option<PathBuf>, reload: Restart;
        /// Topic exchange; the default matches Ceilometer's. With durable, quorum or auto-delete queues,
        /// ceilometer_ha is used until Ceilometer has created that exchange.
        control_exchange: String = "ceilometer", reload: Restart;
    }

    /// Selects the instance metadata that readings include as `user_metadata`.
    Reserved in "DEFAULT" {
        /// Key prefixes of instance metadata to copy to user_metadata, with the prefix removed and dots as
        /// underscores. No effect at present: libvirt exposes no user metadata.
        reserved_metadata_namespace: Vec<String> = "metering.";
        /// Additional instance metadata keys to copy. To tag a node, use [compute] cluster or host_tags.
        reserved_metadata_keys: Vec<String>;
        /// Truncate user metadata values to this many characters.
        reserved_metadata_length: usize = "256", range: 0.0..=i32::MAX as f64;
    }

    /// Storage probes and node tags.
    ComputeSettings in "compute" {
        /// Storage gateways to ping, then services to probe: tcp://HOST:PORT, nfs://HOST, iscsi://HOST, or ceph://
        /// followed by Ceph's mon_host. Prefer IP addresses: DNS may fail in an outage.
        storage_server_address: Vec<String>, takes: "list of addresses, host names or services",
            rule: storage_entries::normalise_servers;
        /// Pings per gateway per round; only one is sent while there is no loss. Four distinguish packet loss from an
        /// outage within a second.
        ping_count: u16 = "4", range: 1.0..=PING_COUNT_MAX as f64;
        /// Highest loss ratio at which a gateway is reachable. If not 0.5, also set ping_ratio_meaning.
        ping_loss_ratio: f64 = "0.5", range: 0.0..=1.0;
        /// How ping_loss_ratio applies. loss: reachable if lost/sent <= ratio. success (the original agent): if answered/sent
        /// >= ratio. They agree only at 0.5.
        ping_ratio_meaning: Option<RatioMeaning>;
        /// Seconds between pings to one gateway. The default outlasts a short burst of loss.
        ping_interval: Duration = "0.1", range: 0.01..=10.0;
        /// Seconds to wait for a reply. Shortened to fit the polling interval, but not below 0.2.
        ping_timeout: Duration = "0.5", range: 0.2..=60.0;
        /// Gateways that must reply for storage to be reachable; it applies separately to the services of each
        /// scheme. any is the original agent's behaviour and the least likely to cause fencing.
        storage_quorum: Quorum = "any";
        /// Interface to probe from. Default: chosen by routing. A reply over a different network than before always
        /// counts as lost.
        storage_interface: Option<String>, takes: "interface name", rule: check_interface;
        /// Source addresses for probes. Default: chosen by routing.
        storage_source_address: Vec<IpAddr>, takes: "at most one IPv4 and one IPv6 address",
            rule: check_source_addresses;
        /// This node's cluster, published as metadata `cluster` and `user_metadata.cluster`.
        cluster: Option<String>;
        /// Extra node metadata. Use stable values: each change adds a row to the `resource` table.
        host_tags: Vec<(String, String)>, takes: "list of key:value";
        /// Also probe the Ceph, NFS and iSCSI servers that ceph.conf, Nova's instance directory and the guests' disks
        /// name. A scheme that storage_server_address lists is left alone.
        storage_discovery: bool = "true";
        /// Directories that the containers of Nova and libvirt see under another path, such as
        /// /srv/nova:/var/lib/nova. The agent needs them to find what a disk is stored on.
        container_mounts: Vec<ContainerMount>, takes: "list of HOST_PATH:CONTAINER_PATH";
        /// nova-compute's configuration files, directories of *.conf files, or an excerpt of them. They show whether Nova
        /// starts guests at boot, and where it keeps disks. Default: those in /etc/nova and kolla-ansible's.
        nova_config_files: Vec<PathBuf>, reload: Restart, takes: "list of paths";
        /// Files or block devices on shared storage, of which the agent reads the first 4 KiB with direct I/O.
        storage_paths: Vec<String>, takes: "list of absolute paths", rule: storage_entries::normalise_paths;
        /// Seconds between runs of a service or path probe while pings succeed. Otherwise it runs in every poll.
        storage_probe_interval: Duration = "2", range: 0.01..=3600.0;
        /// Seconds that a service or path probe may take before it counts as lost.
        storage_probe_timeout: Duration = "5", range: 0.5..=60.0;
        and {
            /// The entries that discovery has added to `storage_server_address` although nothing on this node uses them.
            unused_services: BTreeSet<String> = deferred;
        }
    }

    /// The libvirt connection and its timeout.
    LibvirtSettings in "compute" {
        /// Selects the default libvirt_uri; kvm and qemu mean qemu:///system.
        libvirt_type: Hypervisor = "kvm", deprecated: &[(DEFAULT, "libvirt_type")];
        /// libvirt URI, opened read-only. Avoid remote URIs, which fail in a network outage.
        libvirt_uri: Option<String>, deprecated: &[(DEFAULT, "libvirt_uri")];
        /// Seconds to wait for libvirt, including connecting, before hypervisor.connectivity becomes 0. A newly
        /// started libvirt may need a second.
        libvirt_timeout: Duration = "3", range: 1.0..=60.0;
    }

    /// Targets of the central namespace.
    CentralSettings in "central" {
        /// Hosts for the central namespace to probe besides the pipeline's resources, one `HOST NETWORK ADDRESS`
        /// per line. ADDRESS must be an IP address.
        hosts_file: Option<PathBuf>;
        /// Whether the collector passes the addresses that agents report to the observer that shares its state_path.
        /// The observer probes them in addition to hosts_file. Set this on the collector.
        learn_hosts: bool = "true";
    }

    /// Other agent settings.
    AgentSettings in "agent" {
        /// Address of the agent's unauthenticated /metrics, /healthz and /readyz; empty disables them.
        http_listen: Option<SocketAddr> = "127.0.0.1:9180", reload: Restart;
    }

    /// Custom pollsters and their limits.
    PluginSettings in "plugins" {
        /// A custom pollster. NAME (a-z, 0-9, _) prefixes its meters, FORMAT is nagios or json, COMMAND an absolute
        /// path. Double-quote arguments with spaces. Keep passwords out of arguments, which ps shows.
        pollster: Vec<PluginSpec>, form: Multi, takes: "NAME FORMAT COMMAND [ARGUMENTS]";
        /// Seconds until a plug-in and its children are killed; capped at the polling interval.
        timeout: Duration = "10", range: 0.1..=3600.0;
        /// Address space per plug-in process, in MiB. The default suits Python; Java needs thousands.
        memory_max: u64 = "256", range: 16.0..=65_536.0;
        /// KiB of output per run above which a plug-in is killed; 64 is about 500 samples.
        output_max: usize = "64", range: 1.0..=PLUGIN_OUTPUT_KIB_MAX as f64;
        /// User that runs plug-ins, ideally a dedicated one. Applies only if the agent is root.
        user: String = "nobody";
    }

    /// BMC access.
    IpmiSettings in "ipmi" {
        /// Run with the agent's privileges to query the BMC, e.g. `ipmitool -I lanplus -H HOST -U USER -f
        /// PASSWORD_FILE`.
        command: CommandLine = "ipmitool";
        /// Seconds allowed per BMC poll; capped at the polling interval.
        timeout: Duration = "10", range: 0.5..=600.0;
    }

    /// Watchdog reset of a node that can reach neither its storage nor a collector.
    SelfFencingSettings in "self_fencing" {
        /// Watchdog, such as /dev/watchdog0, armed to reset this node only once storage and all publishers are
        /// unreachable. Unset disables self-fencing. Read docs/guide/self-fencing.md first.
        watchdog_device: Option<PathBuf>, reload: Restart;
        /// Seconds of isolation until the watchdog is armed; its own timeout follows. The default outlasts a switch
        /// reboot.
        reset_after: Duration = "300", range: 10.0..=86_400.0, reload: Restart;
    }

    /// The collector's settings for receiving and batching readings.
    CollectorSettings in "collector" {
        /// UDP listen address; :: includes IPv6, empty disables UDP.
        udp_address: Option<IpAddr> = "0.0.0.0", reload: Restart;
        /// UDP listen port, distinct from Ceilometer's 4952.
        udp_port: u16 = "4953", reload: Restart;
        /// Maximum samples per transaction, except for unchanged datagrams. Large batches cost less than half as
        /// much per sample.
        batch_size: usize = "5000", range: 1.0..=BATCH_SIZE_MAX as f64;
        /// Seconds to wait for a batch to fill; a crash loses waiting samples. A changed state never waits over 0.5
        /// s.
        batch_timeout: Duration = "0.05", range: 0.001..=3600.0;
        /// Also consume samples from the broker. auto: if transport_url, rabbit_host or rabbit_hosts is set.
        notifier: ConsumeNotifier = "auto", reload: Restart;
        /// Topics to consume, from the queues TOPIC.sample.
        topics: Vec<String> = "$publisher_notifier.metering_topic", reload: Restart;
        /// Nova topics, such as `notifications, versioned_notifications`, from which instance changes and disabled
        /// hosts are recorded as events.
        notification_topics: Vec<String>, reload: Restart;
        /// Maximum unacknowledged deliveries. More means larger transactions and more redelivery after a crash.
        /// Allow two for each host that reports every second.
        prefetch: u16 = "2000", range: 1.0..=PREFETCH_MAX as f64, reload: Restart;
        /// Address of the collector's unauthenticated /metrics, /healthz and /readyz; empty disables them.
        http_listen: Option<SocketAddr> = "127.0.0.1:9181", reload: Restart;
        /// File with the URL that the collector uses instead of [database] connection.
        database_connection_file: Option<PathBuf>, reload: Restart;
        and {
            /// Message authentication beyond the shared signature.
            trust: TrustSettings = TrustSettings::read;
        }
    }

    /// Message authentication beyond the shared signature.
    TrustSettings in "collector" {
        /// Host keys from `compute-ha key`, mode 0600; limits each host to reporting on itself. Unset: anyone with
        /// telemetry_secret can report on any host.
        host_keys_file: Option<PathBuf>;
        /// Reject readings not authenticated by a host key. Enable once all hosts have keys; those with a key must
        /// use it regardless.
        require_proof: bool = "false";
        /// With host_keys_file, the hosts (central agents) allowed to report on others, besides those that run
        /// a collector and have a host key.
        observers: Vec<String>;
        /// Extra publisher URLs to accept when agents send to another address or port than the collector sees (NAT,
        /// virtual IP, container).
        accept_paths: Vec<String>;
        /// Maximum clock skew in seconds; 0 disables the check. Readings beyond it become history only; agent
        /// epochs that far ahead are rejected. Use the same value on agents.
        clock_tolerance: Option<Duration> = "300", range: 0.0..=86_400.0;
        /// Also accept messages signed with this secret while telemetry_secret is rotated. See
        /// docs/guide/security.md.
        secondary_secret: Option<Secret>;
        /// File containing secondary_secret; set only one of the two.
        secondary_secret_file: Option<PathBuf>;
    }

    /// Where Nova's notifications come from.
    NotificationSettings in "notification" {
        /// Further brokers or virtual hosts on which to listen for [collector] notification_topics, in the format
        /// of transport_url.
        messaging_urls: Vec<Secret>, form: Multi, takes: TRANSPORT_URL, reload: Restart;
    }

    /// Database connection and retention.
    DatabaseSettings in "database" {
        /// sqlite:////PATH or mysql+pymysql://USER:PASSWORD@HOST/DATABASE; see docs/reference/database.md for
        /// failover, sockets and TLS. metering_connection takes precedence.
        connection: Secret = "sqlite:///$state_path/ceilometer_ha.sqlite",
            takes: "SQLAlchemy URL", rule: check_database_url, reload: Restart,
            deprecated: &[
                (DEFAULT, "sql_connection"),
                (DEFAULT, "database_connection"),
                ("database", "sql_connection"),
                ("sql", "connection"),
            ];
        /// File containing connection; set only one of the two.
        connection_file: Option<PathBuf>, reload: Restart;
        /// Minimum seconds between stored samples per meter and resource; 0 stores all. State changes are always
        /// recorded. Default: 30, as fencing tools that count samples expect; 0 in an adopted Ceilometer database.
        history_interval: Option<i64>, range: 0.0..=3600.0;
        /// Seconds to keep samples after recording; 0 or less is forever. Use at least 480, twice the 240 s fencing
        /// window. Current state never expires. Default: 604800 (7 days); 0 in an adopted Ceilometer database.
        metering_time_to_live: Option<i64>, range: f64::NEG_INFINITY..=i32::MAX as f64,
            deprecated: &[("database", "time_to_live")];
        /// Sample heartbeats, host details, external probes, gateway states, hypervisor connectivity and instance counts
        /// every ten minutes instead of every history_interval. Their changes are always recorded.
        sparse_history: bool = "true";
    }

    /// Export to Gnocchi.
    GnocchiSettings in "dispatcher_gnocchi" {
        /// Gnocchi endpoint, such as http://controller:8041. Default: the metric service in Keystone's catalog.
        url: String, takes: "HTTP(S) URL", rule: check_http_url, reload: Restart;
        /// Archive policy for new metrics. If missing, it is created like medium: a point per minute for a week,
        /// per hour for a year.
        /// Meters shared with Ceilometer get its policies if Gnocchi has its resource types.
        archive_policy: String = "medium", reload: Restart;
        /// Project whose samples are not sent: its ID, or its name if it is the [service_credentials] project.
        filter_project: String = "gnocchi", reload: Restart;
        /// Apply filter_project.
        filter_service_activity: bool = "true", reload: Restart;
    }

    /// Keystone credentials, for Gnocchi.
    CredentialSettings in "service_credentials" {
        /// Keystone endpoint; version 3 is used even if the URL names another. Required for the gnocchi dispatcher.
        auth_url: String, takes: "HTTP(S) URL", rule: check_keystone_url, reload: Restart,
            deprecated: &[("service_credentials", "os_auth_url")];
        /// User allowed to create Gnocchi resources and metrics.
        username: String = "ceilometer", reload: Restart,
            deprecated: &[
                ("service_credentials", "os_username"),
                ("service_credentials", "user_name"),
            ];
        /// User's password.
        password: Secret, reload: Restart, deprecated: &[("service_credentials", "os_password")];
        /// User's domain ID.
        user_domain_id: String = "default", reload: Restart;
        /// Overrides user_domain_id.
        user_domain_name: Option<String>, reload: Restart;
        /// Project to scope to.
        project_name: String = "service", reload: Restart,
            deprecated: &[
                ("service_credentials", "os_tenant_name"),
                ("service_credentials", "tenant_name"),
            ];
        /// Project's domain ID.
        project_domain_id: String = "default", reload: Restart;
        /// Overrides project_domain_id.
        project_domain_name: Option<String>, reload: Restart;
        /// Application credential to use instead of user, password and project.
        application_credential_id: Option<String>, reload: Restart;
        /// Application credential secret.
        application_credential_secret: Secret, reload: Restart;
        /// PEM CA bundle for Keystone and Gnocchi; replaces the system CAs.
        cafile: Option<PathBuf>, reload: Restart, deprecated: &[("service_credentials", "os_cacert")];
        /// Gnocchi's catalog interface: public, internal or admin, with or without the suffix URL.
        interface: String = "public", reload: Restart,
            deprecated: &[("service_credentials", "os_endpoint_type")];
        /// Gnocchi's region. Required if the catalog has Gnocchi in several regions.
        region_name: Option<String>, reload: Restart,
            deprecated: &[("service_credentials", "os_region_name")];
    }

    /// The web dashboard and API of `compute-ha serve`.
    DashboardSettings in "dashboard" {
        /// Dashboard and API address; empty disables them. Beyond loopback, use a token and TLS, or a proxy.
        http_listen: Option<SocketAddr> = "127.0.0.1:8780", reload: Restart;
        /// Access token: the password (any user name) in browsers, or `Authorization: Bearer TOKEN`. Default:
        /// generated in $state_path/dashboard_token.
        token: Option<Secret>, reload: Restart;
        /// File containing token; set only one of the two.
        token_file: Option<PathBuf>, reload: Restart;
        /// Whether to generate a token if neither token nor proxies is set. false opens the dashboard to all local users.
        require_token: bool = "true", reload: Restart;
        /// PEM certificate chain; serves HTTPS only. Restart after renewal.
        cert_file: Option<PathBuf>, reload: Restart;
        /// PEM private key. Default: read from cert_file.
        key_file: Option<PathBuf>, reload: Restart;
        /// Addresses of authenticating proxies, whose requests with X-Forwarded-User need no token.
        proxies: Vec<IpAddr>, reload: Restart;
    }

    /// Settings for fencing and evacuation, used by `compute-ha decide`.
    DeciderSettings in "decider" {
        /// observe: change nothing, and record what would have been done. approve: fence after an operator's
        /// approval. auto: fence when all gates are open.
        mode: DeciderMode = "observe";
        /// Modes of single clusters, as named by [compute] cluster; they override mode.
        cluster_modes: Vec<ClusterMode>, takes: "list of CLUSTER:MODE";
        /// OpenStack credentials, as clouds.yaml or openrc; empty for none. Only observe mode works without them.
        clouds_file: Option<PathBuf> = "decider/clouds.yaml";
        /// Entry of clouds_file to use. Default: its only one.
        cloud: Option<String>;
        /// File with the URL that the decider uses instead of [database] connection, as does every compute-ha command
        /// that may read the file.
        database_connection_file: Option<PathBuf>, reload: Restart;
        /// Each host's fence devices; empty for none. The default file need not exist.
        fence_devices_file: Option<PathBuf> = "decider/fence_devices.yaml";
        /// File with the URL of Nova's RPC broker, one line for each cell, which other users must not be able to read. A
        /// fenced host's queues are purged there. The default file need not exist.
        nova_transport_url_file: Option<PathBuf> = "decider/nova_transport_url";
        /// While this file exists, or its directory cannot be searched, this decider changes nothing.
        stop_file: PathBuf = "decider/stop";
        /// Address of the decider's unauthenticated /metrics, /healthz and /readyz; empty disables them.
        http_listen: Option<SocketAddr> = "127.0.0.1:9182", reload: Restart;
        /// Subnets through which hosts reach routed storage. A subnet that contains one of a host's gateways needs
        /// no entry.
        storage_networks: Vec<Subnet>, takes: "list of ADDRESS/PREFIX";
        /// Keys of [compute] host_tags whose values name failure domains. Spaces also separate the keys, here and in
        /// role_tags.
        domain_tags: Vec<String> = "rack, chassis, power_feed";
        /// Keys of [compute] host_tags that mark a further role, as in storage:true. Fencing a host that is hung or has
        /// lost its storage needs approval while another host with the same role is down. A host that answers on no
        /// network is fenced without this approval.
        role_tags: Vec<String> = "storage, control";
        /// Seconds that a storage loss or a host's death must last before fencing; doubled with only one witness or
        /// observer. The default outlasts a bond failover or a firewall reload.
        grace_period: Duration = "30", range: 1.0..=3600.0;
        /// The grace period when hosts fail together, or several of one failure domain have failed. The default
        /// outlasts a switch reboot. It is also the time that a host gets for its first attempt to boot while a guest
        /// waits for it, so raise it for slow servers.
        domain_grace_period: Duration = "300", range: 1.0..=86_400.0;
        /// Seconds of continuous evidence needed before fencing, after a start, a database outage or a clock jump.
        startup_period: Duration = "30", range: 1.0..=3600.0;
        /// Nova's report_interval on the hosts whose agent cannot read nova.conf. A dead host's service must miss
        /// three reports; too low a value makes live services look stale.
        nova_report_interval: Duration = "10", range: 1.0..=600.0;
        /// Seconds without a Nova service report until a silent host that answers pings counts as hung.
        hung_after: Duration = "300", range: 1.0..=86_400.0;
        /// Fence hung hosts without approval even if Ceph does not show that their guests are gone. They may be working.
        fence_hung_hosts: bool = "false";
        /// Seconds that an unfenced host must be healthy again before its incident is cancelled.
        cancel_after: Duration = "60", range: 1.0..=86_400.0;
        /// Fencing needs approval if a cluster's failed hosts exceed both this number and mass_failure_percent, or reach
        /// half of the cluster. A fenced host counts until it is healthy, for 30 minutes at most.
        mass_failure_hosts: u16 = "2", range: 1.0..=10_000.0;
        /// Percentage of a cluster's hosts; see mass_failure_hosts.
        mass_failure_percent: u16 = "20", range: 0.0..=50.0;
        /// Maximum number of hosts that this decider powers off or blocklists within an hour; no approval lifts the
        /// limit. A host does not count if its fence device reports off, if Ceph and Nova show that it is gone, or if
        /// it has already been evacuated. Fences of hosts with a second copy of a guest have a count of their own.
        power_offs_per_hour: u16 = "10", range: 1.0..=10_000.0;
        /// Seconds to wait for approval when fencing would stop guests that do not need the lost storage. The fence
        /// then proceeds only if it recovers more guests than it stops, and none of those has ha_never_stop. Otherwise
        /// it keeps waiting.
        benefit_wait: Duration = "300", range: 0.0..=86_400.0;
        /// Maximum seconds by which a kdump notice delays the power-off.
        kdump_max: Duration = "600", range: 0.0..=3600.0;
        /// Seconds after fencing until instances with NFS disks are evacuated; use the server's NFSv4 lease time.
        nfs_lease: Duration = "90", range: 0.0..=3600.0;
        /// Evacuate only instances that their metadata, flavor, image, aggregate or project includes.
        opt_in: bool = "false";
        /// IDs of the only projects whose instances are evacuated. Default: all.
        included_projects: Vec<String>;
        /// IDs of the projects whose instances are never evacuated, whatever their metadata.
        excluded_projects: Vec<String>;
        /// IDs of the projects whose ha_priority and ha_never_stop also count against other projects' instances.
        trusted_projects: Vec<String>;
        /// Also evacuate instances with local or unknown disks. Nova rebuilds those disks from the image, which
        /// loses their data.
        evacuate_local_disks: bool = "false";
        /// Maximum evacuations in progress per failed host. With 0, the failed hosts of a cell share one limit: ten per
        /// healthy target host, or fewer while Nova is slow or refuses requests.
        parallel_evacuations: u16 = "0", range: 0.0..=100.0;
        /// Seconds that an instance waits for each one with a higher priority to run; 0 only orders the requests.
        priority_wait: Option<Duration> = "0", range: 0.0..=600.0;
        /// Seconds until an evacuated host is switched on again, if it was fenced or lost its mains; 0 means never.
        /// A host that a guest needs does not wait.
        return_fenced_after: Option<Duration> = "600", range: 0.0..=2_592_000.0;
        /// Seconds that a recovering host must reach its storage before it is enabled.
        recovery_probation: Duration = "300", range: 1.0..=86_400.0;
        /// How often per hour a guest is restarted in place after libvirt reports a crash; 0 never restarts one.
        /// Needs the right to reboot instances.
        crash_restarts_per_hour: u16 = "3", range: 0.0..=60.0;
        /// Whether a host is drained by live migration when one of its storage probes fails, but works on other hosts.
        /// The cluster's mode applies instead if it is more cautious.
        drain_mode: DrainMode = "off";
        /// Seconds for which a storage probe must fail or lose packets before its host is drained.
        drain_after: Duration = "300", range: 10.0..=86_400.0;
        /// Seconds allowed for one request to a fence level. An old leader's request may still be running, so a new
        /// leader waits at least the longer of this and api_timeout before it returns a host to service. Use the same
        /// values on all deciders.
        fence_timeout: Duration = "60", range: 1.0..=600.0;
        /// Seconds allowed for one request to Keystone or Nova.
        api_timeout: Duration = "30", range: 1.0..=600.0;
        /// Seconds to keep journal entries and closed incidents; 0 is forever. The default is 400 days.
        journal_time_to_live: Option<Duration> = "34560000", range: 0.0..=i32::MAX as f64;
    }

    /// Settings for the incident notifications that `compute-ha decide` sends.
    NotifySettings in "decider" {
        /// Up to 20 addresses that are notified of incidents; each gets its own mail.
        mail_to: Vec<String>;
        /// The least severity of the events that are mailed.
        mail_min_severity: EventSeverity = "info";
        /// Sender address. Default: compute-ha at this host's name.
        mail_from: Option<String>;
        /// Name or address of the SMTP server; required with mail_to.
        smtp_host: Option<String>;
        /// Default: 587 for starttls, 465 for implicit and 25 for none.
        smtp_port: Option<u16>, range: 1.0..=65_535.0;
        /// Encryption of the SMTP connection. starttls never falls back to plain text.
        smtp_tls: SmtpTls = "starttls";
        /// PEM CA bundle for the SMTP server; replaces the system CAs.
        smtp_ca_file: Option<PathBuf>;
        /// SMTP login name; requires TLS and smtp_password_file.
        smtp_user: Option<String>;
        /// File containing the SMTP password, which other users must not be able to read.
        smtp_password_file: Option<PathBuf>;
        /// File containing the URL to which incidents are posted, which other users must not be able to read.
        webhook_url_file: Option<PathBuf>;
        /// The least severity of the events that are posted.
        webhook_min_severity: EventSeverity = "info";
        /// PEM CA bundle for the webhook; replaces the system CAs.
        webhook_ca_file: Option<PathBuf>;
        /// Whether a Prometheus scrapes the deciders and sends the alerts of docs/alerts.yml to a person. Outside
        /// observe mode, this, mail_to or webhook_url_file is required.
        prometheus_alerts: bool = "false";
        /// What notifications call this cloud. Default: the name of the sending decider's host.
        cloud_name: Option<String>;
        /// The dashboard's address, such as https://ha.example.org:8780, under which notifications link to incidents.
        dashboard_url: Option<String>;
        /// Minimum seconds between two notifications to one recipient. Events in between are sent together.
        notification_interval: Duration = "30", range: 1.0..=3600.0;
        /// Seconds allowed for one attempt to send a notification.
        notification_timeout: Duration = "30", range: 1.0..=600.0;
        /// Seconds after its newest event until a notification that still fails is dropped. The default is a day.
        notification_retry_period: Duration = "86400", range: 1.0..=2_592_000.0;
    }

    /// Signing and destinations of readings.
    PublisherSettings in "publisher" {
        /// Signs every sample; must match on all hosts. Unset: generated in state_path, for single-machine use
        /// only.
        telemetry_secret: Option<Secret>,
            deprecated: &[
                (DEFAULT, "metering_secret"),
                ("publisher_rpc", "metering_secret"),
                ("publisher_meter", "metering_secret"),
                ("publisher", "metering_secret"),
            ];
        /// File containing telemetry_secret; set only one of the two.
        telemetry_secret_file: Option<PathBuf>;
        /// Only warn about an empty, default or published telemetry_secret, with which anyone can forge samples.
        allow_weak_secret: bool = "false";
        /// ADDRESS[:PORT] destinations of a bare udp:// publisher, one per network. Each gets every reading.
        /// Default port: 4953.
        collectors: Vec<String> = "127.0.0.1:4953";
        /// Key from `compute-ha key issue`, mode 0600, that authenticates this host's readings.
        host_key_file: Option<PathBuf>;
    }

    /// Settings of `notifier://` publishers.
    NotifierSettings in "publisher_notifier" {
        /// Default topic of notifier:// publishers and the collector. Separate from Ceilometer's metering, whose
        /// traffic could delay it.
        metering_topic: String = "metering_ha", reload: Restart,
            deprecated: &[
                (DEFAULT, "metering_topic"),
                ("publisher_rpc", "metering_topic"),
                ("publisher_meter", "metering_topic"),
            ];
        /// MiB under state_path for undelivered readings, per notifier:// publisher with policy=queue; 0 uses
        /// memory only. Kept across restarts for up to 23 hours, oldest dropped first. The default holds several
        /// hours.
        spool_max_mb: u64 = "64", range: 0.0..=SPOOL_MB_MAX as f64, reload: Restart;
    }

    /// Options of oslo.messaging's RabbitMQ driver.
    RabbitSettings in "oslo_messaging_rabbit" {
        /// Broker host.
        rabbit_host: String = "localhost", reload: Restart, deprecated: &[(DEFAULT, "rabbit_host")];
        /// Cluster members, as host:port.
        rabbit_hosts: Vec<String> = "$rabbit_host:$rabbit_port", reload: Restart,
            deprecated: &[(DEFAULT, "rabbit_hosts")];
        /// Broker port.
        rabbit_port: u16 = "5672", reload: Restart, deprecated: &[(DEFAULT, "rabbit_port")];
        /// Broker user.
        rabbit_userid: String = "guest", reload: Restart, deprecated: &[(DEFAULT, "rabbit_userid")];
        /// Broker password.
        rabbit_password: Secret = "guest", reload: Restart,
            deprecated: &[(DEFAULT, "rabbit_password")];
        /// Virtual host.
        rabbit_virtual_host: String = "/", reload: Restart,
            deprecated: &[(DEFAULT, "rabbit_virtual_host")];
        /// Use TLS, verifying the broker's certificate and host name.
        ssl: bool = "false", reload: Restart,
            deprecated: &[
                ("oslo_messaging_rabbit", "rabbit_use_ssl"),
                (DEFAULT, "rabbit_use_ssl"),
            ];
        /// PEM CA bundle; replaces the system CAs.
        ssl_ca_file: Option<PathBuf>, reload: Restart,
            deprecated: &[
                ("oslo_messaging_rabbit", "kombu_ssl_ca_certs"),
                (DEFAULT, "kombu_ssl_ca_certs"),
            ];
        /// PEM client certificate.
        ssl_cert_file: Option<PathBuf>, reload: Restart,
            deprecated: &[
                ("oslo_messaging_rabbit", "kombu_ssl_certfile"),
                (DEFAULT, "kombu_ssl_certfile"),
            ];
        /// PEM client key.
        ssl_key_file: Option<PathBuf>, reload: Restart,
            deprecated: &[
                ("oslo_messaging_rabbit", "kombu_ssl_keyfile"),
                (DEFAULT, "kombu_ssl_keyfile"),
            ];
        /// Request mirrored queues (RabbitMQ before 3.0).
        rabbit_ha_queues: bool = "false", reload: Restart,
            deprecated: &[(DEFAULT, "rabbit_ha_queues")];
        /// Use quorum queues, which are always durable.
        rabbit_quorum_queue: bool = "false", reload: Restart;
        /// Delete queues when unused.
        amqp_auto_delete: bool = "false", reload: Restart,
            deprecated: &[(DEFAULT, "amqp_auto_delete")];
        /// Keep queues across broker restarts.
        amqp_durable_queues: bool = "false", reload: Restart,
            deprecated: &[
                (DEFAULT, "amqp_durable_queues"),
                ("oslo_messaging_rabbit", "rabbit_durable_queues"),
                (DEFAULT, "rabbit_durable_queues"),
            ];
        /// AMQP heartbeat timeout in seconds; 0 disables it.
        heartbeat_timeout_threshold: u64 = "60", range: 0.0..=i32::MAX as f64, reload: Restart;
    }
}

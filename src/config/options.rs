//! Pure. Every option that is known here, by section. An option is one entry: its help, its name, its type, its
//! default as it is written in a file, and what else [`OptionSpec`] has.

// The help is for people who read docs/options.md, not for rustdoc.
#![allow(rustdoc::all)]

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::command::{CommandLine, PluginSpec};
use super::quorum::Quorum;
use super::rules::{database_url, gateways, http_url, interface, sources};
use super::spec::Form::Multi;
use super::spec::Reload::Restart;
use super::spec::{
    DEFAULT, Defaults, OptionSpec, OptionType, Reader, TypedOption, Wrong, later, options, wrong,
};
use super::transport::BrokerSettings;
use super::value::{one_of, words};
use crate::model::Secret;

/// The most probes a round may send to one gateway. A hundred at the shortest spacing take a second;
/// more would be a flood, not a probe.
const PING_COUNT_MAX: i64 = 100;

/// The most samples a batch may hold. Beyond some thousand rows a statement gains nothing (measured
/// on SQLite, MariaDB and PostgreSQL), and all of a batch is lost if the process dies.
const BATCH_SIZE_MAX: i64 = 10_000;

/// The most that a plug-in may be allowed to print in one round, in KiB. What is printed is held in
/// memory and read before anything of it is believed; a greater `output_max` is refused.
const PLUGIN_OUTPUT_KIB_MAX: i64 = 1024;

/// The most deliveries that wait for an acknowledgement: each holds a body of 1 MB at most.
const PREFETCH_MAX: i64 = 10_000;

/// The largest spool of a publisher, in MiB. It has no more segments than are looked at in a moment when an
/// agent starts; a greater `spool_max_mb` is refused.
const SPOOL_MB_MAX: i64 = 1024;

words! {
    /// A set of pollsters.
    Namespace {
        /// What a compute node sees of itself.
        #[default]
        Compute = "compute",
        /// What a controller sees of the nodes.
        Central = "central",
        /// What the node's BMC says.
        Ipmi = "ipmi",
    }

    /// Where a collector puts samples.
    Dispatcher {
        /// Into the database.
        #[default]
        Database = "database",
        /// From the database on to Gnocchi.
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

    /// What libvirt drives.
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
        /// If the configuration says where the broker is.
        #[default]
        Auto = "auto",
        /// Always.
        Yes = "yes",
        /// Never.
        No = "no",
    }
}

options! {
    /// What the files and the environment say, checked.
    Settings in "DEFAULT" {
        /// The name of this node in every reading. Default: what the kernel calls it. Deciders look a node up by this
        /// name, so it should be Nova's name of the host. An agent doesn't start under localhost and the like: many
        /// machines have that name, and collectors refuse it.
        host: String, reload: Restart;
        /// The `source` of every sample. Change it only if a consumer expects another.
        sample_source: String = "openstack", deprecated: &[(DEFAULT, "counter_source")];
        /// Which sets of pollsters the agent runs: compute, what a node sees of itself; central, what a controller sees
        /// of the nodes from outside; ipmi, what the node's BMC says. Plug-ins run in any.
        polling_namespaces: Vec<Namespace> = "compute";
        /// Where the collector puts samples. gnocchi: from the database on to Gnocchi as well. The database holds the present
        /// and what Gnocchi hasn't taken yet, so it is written to whether it is named or not.
        meter_dispatchers: Vec<Dispatcher> = "database", form: Multi, reload: Restart,
            deprecated: &[(DEFAULT, "dispatcher"), ("collector", "dispatcher")];
        /// The file that says which meters are polled how often and published where.
        pipeline_cfg_file: PathBuf = "pipeline_ha.yaml";
        /// Look at pipeline_cfg_file again and again, and reload the configuration when it has changed. SIGHUP reloads
        /// in any case.
        refresh_pipeline_cfg: bool = "false";
        /// Seconds between two such looks, 1 to 86400. A change by hand isn't urgent, and a look reads the whole file.
        pipeline_polling_interval: Duration = "20", range: 1.0..=86_400.0;
        /// The directory for what must outlive a restart: the agent's epoch, the gateways that have answered, a
        /// generated secret, the default database.
        state_path: PathBuf = "/var/lib/ceilometer-ha", reload: Restart;
        and {
            /// How much is logged, and where to.
            log: LogSettings = LogSettings::read;
            /// What the process asks of the system for itself.
            process: ProcessSettings = ProcessSettings::read;
            /// Which user metadata goes into readings.
            reserved: Reserved = Reserved::read;
            /// What the probes do.
            compute: ComputeSettings = ComputeSettings::read;
            /// Which libvirt is asked.
            libvirt: LibvirtSettings = LibvirtSettings::read;
            /// What is looked at from outside.
            central: CentralSettings = CentralSettings::read;
            /// What else concerns the agent alone.
            agent: AgentSettings = AgentSettings::read;
            /// Pollsters of the operator's own.
            plugins: PluginSettings = PluginSettings::read;
            /// The way to the BMC.
            ipmi: IpmiSettings = IpmiSettings::read;
            /// Whether this node resets itself.
            self_fencing: SelfFencingSettings = SelfFencingSettings::read;
            /// Receiving and batching.
            collector: CollectorSettings = CollectorSettings::read;
            /// Storing and forgetting.
            database: DatabaseSettings = DatabaseSettings::read;
            /// Where Gnocchi is, and what it gets.
            gnocchi: GnocchiSettings = GnocchiSettings::read;
            /// How Keystone is logged in at.
            credentials: CredentialSettings = CredentialSettings::read;
            /// The pages and the API.
            dashboard: DashboardSettings = DashboardSettings::read;
            /// How readings are signed, and where they go.
            publisher: PublisherSettings = PublisherSettings::read;
            /// What notifier:// publishers do.
            publisher_notifier: NotifierSettings = NotifierSettings::read;
            /// The message broker.
            broker: BrokerSettings = later;
        }
    }

    /// How much is logged, and where to.
    LogSettings in "DEFAULT" {
        /// Log at level debug. It shows every round and every batch; too much for every day.
        debug: bool = "false";
        /// Log at level info; false logs warnings and errors only.
        verbose: bool = "true";
        /// Log to standard error, which under systemd is the journal.
        use_stderr: bool = "true", reload: Restart;
        /// Log to this file as well; a relative path starts at log_dir. Default: no file, or one in log_dir where that
        /// is set.
        log_file: Option<String>, reload: Restart, deprecated: &[(DEFAULT, "logfile")];
        /// The directory where a relative log_file starts. Without log_file each program logs to a file there that has
        /// its name, such as ceilometer-polling-ha.log. Default: the directory of the configuration file that holds
        /// log_file.
        log_dir: Option<String>, reload: Restart, deprecated: &[(DEFAULT, "logdir")];
        /// Log to the syslog daemon at /dev/log as well.
        use_syslog: bool = "false", reload: Restart;
        /// The facility of lines to syslog: user, daemon, local0 or another of syslog(3), in any case, with or without
        /// LOG_ before it.
        syslog_log_facility: String = "LOG_USER", reload: Restart;
        /// Log to systemd's journal by its own protocol, with fields to filter by, instead of as text by standard
        /// error.
        use_journal: bool = "false", reload: Restart;
        /// Lines to standard error and to log_file are JSON objects.
        use_json: bool = "false", reload: Restart;
        and {
            /// The file that log_file and log_dir lead to.
            file: Option<PathBuf> = later;
            /// The full name of syslog's facility; None for no syslog.
            syslog_facility: Option<String> = later;
        }
    }

    /// What a process asks of the system for itself.
    ProcessSettings in "DEFAULT" {
        /// Keep the agent out of swap, where the system allows it (CAP_IPC_LOCK, or an unlimited RLIMIT_MEMLOCK): a
        /// node that swaps should still be told from a dead one.
        lock_memory: bool = "true", reload: Restart;
        /// Let the agent's probes, heartbeat and publishers go before all ordinary processes (SCHED_RR at priority 1),
        /// where the system allows it (an RLIMIT_RTPRIO of 1, or CAP_SYS_NICE): a node whose cores are taken should
        /// still be told from a dead one. Plug-ins, libvirt, logs and disks never have it.
        realtime_scheduling: bool = "true", reload: Restart;
        /// Let this process dump core and be attached to by a debugger of its user's. Its memory holds secrets, so it
        /// may not unless a fault is being looked for.
        core_dumps: bool = "false", reload: Restart;
    }

    /// Which message broker is spoken with.
    TransportSettings in "DEFAULT" {
        /// The message broker that notifier:// publishes to and the collector consumes from, as
        /// rabbit://USER:PASSWORD@HOST:PORT[,USER:PASSWORD@HOST:PORT]/VIRTUAL_HOST; what stands behind a ?, such as
        /// ssl=1&ssl_ca_file=/etc/ssl/ca.pem, takes the place of the options of [oslo_messaging_rabbit]. Unset: these
        /// name it. One of [oslo_messaging_notifications] comes before it, as in Ceilometer.
        transport_url: Secret, reload: Restart;
        /// A file that holds the value of transport_url, which then must not be set as well. Default: no file.
        transport_url_file: Option<PathBuf>, reload: Restart;
        /// The broker's topic exchange. The default is the one that Ceilometer's senders use.
        control_exchange: String = "ceilometer", reload: Restart;
    }

    /// Which of the metadata that users give their instances goes into readings, as `user_metadata`.
    Reserved in "DEFAULT" {
        /// Prefixes of keys of the metadata that users give their instances: such entries go into readings as
        /// user_metadata, without the prefix and with dots made underscores. libvirt knows no user metadata, so this
        /// version finds none; host_tags are there anyway.
        reserved_metadata_namespace: Vec<String> = "metering.";
        /// Whole keys of the metadata that users give their instances that go into readings beside those by prefix. To
        /// tag a node, say [compute] cluster or host_tags instead.
        reserved_metadata_keys: Vec<String>;
        /// Texts of user metadata are cut to so many characters, because they travel with every reading of their
        /// instance.
        reserved_metadata_length: usize = "256", range: 0.0..=i32::MAX as f64;
    }

    /// What the storage probes do.
    ComputeSettings in "compute" {
        /// The storage gateways this node must reach, separated by commas: addresses or host names. No default: nobody
        /// can guess it. Addresses need no resolver in an outage.
        storage_server_address: Vec<String>, takes: "a comma list of addresses or host names",
            rule: gateways;
        /// Probes sent to each gateway in a round, 1 to 100. Four tell one lost packet from a lost gateway and still
        /// end within a second. While none is lost, one is sent.
        ping_count: u16 = "4", range: 1.0..=PING_COUNT_MAX as f64;
        /// The share of lost probes, 0 to 1, up to which a gateway still counts as reachable. Any other value than 0.5
        /// needs ping_ratio_meaning.
        ping_loss_ratio: f64 = "0.5", range: 0.0..=1.0;
        /// What ping_loss_ratio counts. loss: reachable when lost/sent <= ratio, as its name says. success: reachable
        /// when answered/sent >= ratio, what older systems really did. The two agree only at 0.5.
        ping_ratio_meaning: Option<RatioMeaning>;
        /// Seconds between two probes to the same gateway, 0.01 to 10. A tenth spreads four probes over more than a
        /// burst of loss and leaves most of a second to wait.
        ping_interval: Duration = "0.1", range: 0.01..=10.0;
        /// Seconds to wait for the answer to a probe, 0.2 to 60. What does not fit into the source's interval is cut,
        /// down to 0.2. Half a second is a thousand times the round trip of a healthy storage network.
        ping_timeout: Duration = "0.5", range: 0.2..=60.0;
        /// How many gateways must answer for the storage to be reachable: any, majority, all, or a number. any is what
        /// the original did, and the one that fences least.
        storage_quorum: Quorum = "any";
        /// The network interface by which probes must leave. Default: the route that the kernel takes; an answer around
        /// another network than before is a loss in any case.
        storage_interface: Option<String>, takes: "an interface's name", rule: interface;
        /// The address from which probes leave; one IPv4 and one IPv6 at most, separated by a comma. Default: what the
        /// route says.
        storage_source_address: Vec<IpAddr>, takes: "one IPv4 and one IPv6 address at most",
            rule: sources;
        /// The name of the cluster this node belongs to, for the metadata `cluster` and `user_metadata.cluster`.
        /// Default: none.
        cluster: Option<String>;
        /// More metadata about this node, as `key:value, key:value`. What changes often does not belong here: every new
        /// value makes a row in the table `resource`.
        host_tags: Vec<(String, String)>, takes: "a comma list of key:value";
    }

    /// Which libvirt is asked, and for how long.
    LibvirtSettings in "compute" {
        /// The hypervisor, which chooses the URI where libvirt_uri is not set: kvm and qemu stand for qemu:///system.
        libvirt_type: Hypervisor = "kvm", deprecated: &[(DEFAULT, "libvirt_type")];
        /// The libvirt to ask, read-only. Default: what libvirt_type stands for. A remote one would be asked over the
        /// network that an outage takes away.
        libvirt_uri: Option<String>, deprecated: &[(DEFAULT, "libvirt_uri")];
        /// Seconds that libvirt may take for an answer, opening a connection included. A libvirt that takes longer
        /// counts as hung: hypervisor.connectivity is 0. A busy one answers within some hundredths, one that has just
        /// started may take a second.
        libvirt_timeout: Duration = "3", range: 1.0..=60.0;
    }

    /// What namespace central looks at.
    CentralSettings in "central" {
        /// The hosts that namespace central looks at from outside, one `HOST NETWORK ADDRESS` a line. Addresses, no
        /// names: there is no resolver in an outage. Unset: only those that pipeline_ha.yaml names under resources.
        /// Read at start.
        hosts_file: Option<PathBuf>;
    }

    /// What concerns the agent alone.
    AgentSettings in "agent" {
        /// Where the agent serves /metrics, /healthz and /readyz; empty switches it off. On loopback by default,
        /// because it asks for no password.
        http_listen: Option<SocketAddr> = "127.0.0.1:9180", reload: Restart;
    }

    /// Pollsters of the operator's own, and what they may.
    PluginSettings in "plugins" {
        /// A pollster of your own, as NAME FORMAT COMMAND [ARGUMENTS]: a name of lower-case letters, digits and '_'
        /// that begins its meters' names; nagios or json; an absolute path. Words are split at blanks, double quotes
        /// keep them together. Arguments show in the process list, so keep passwords in files.
        pollster: Vec<PluginSpec>, form: Multi, takes: "NAME FORMAT COMMAND [ARGUMENTS]";
        /// Seconds after which a plug-in is killed with everything it started, 0.1 to 3600. Where its source's interval
        /// is shorter, that holds.
        timeout: Duration = "10", range: 0.1..=3600.0;
        /// MiB of address space that each process of a plug-in may have, 16 to 65536. Enough for a Python script; a
        /// Java program needs some thousands.
        memory_max: u64 = "256", range: 16.0..=65_536.0;
        /// KiB that a plug-in may print in one round, 1 to 1024; with more it is killed. 64 KiB are some five hundred
        /// samples.
        output_max: usize = "64", range: 1.0..=PLUGIN_OUTPUT_KIB_MAX as f64;
        /// The user as whom plug-ins run if the agent is root; one of their own is better than a shared one. An agent
        /// that isn't root runs them as itself.
        user: String = "nobody";
    }

    /// The way to the BMC.
    IpmiSettings in "ipmi" {
        /// How to talk to this node's BMC: ipmitool, and what its own words stand behind, such as `ipmitool -I lanplus
        /// -H 10.0.0.9 -U monitor -f /etc/ceilometer/bmc-password`. It keeps the agent's privileges.
        command: CommandLine = "ipmitool";
        /// Seconds that a round with the BMC may take, 0.5 to 600. BMCs are slow: dozens of sensors take seconds. Where
        /// the source's interval is shorter, that holds.
        timeout: Duration = "10", range: 0.5..=600.0;
    }

    /// Whether a node resets itself that has lost its storage and every way to report.
    SelfFencingSettings in "self_fencing" {
        /// The watchdog, such as /dev/watchdog0, by which this node resets itself when it has lost its storage and
        /// every way to report. The agent opens it then and not before. Default: nothing, so that it never does. Read
        /// docs/operations.md first.
        watchdog_device: Option<PathBuf>, reload: Restart;
        /// Seconds without storage and without any way to report, 10 to 86400, after which the watchdog is opened; its
        /// own timeout comes on top. By default a switch has the time to start anew.
        reset_after: Duration = "300", range: 10.0..=86_400.0, reload: Restart;
    }

    /// Receiving and batching.
    CollectorSettings in "collector" {
        /// The address to receive samples at; empty switches UDP off, :: takes IPv6 as well.
        udp_address: Option<IpAddr> = "0.0.0.0", reload: Restart;
        /// The port to receive samples at. Ceilometer's own collector has 4952; this pipeline is kept apart from it.
        udp_port: u16 = "4953", reload: Restart;
        /// Samples written in one transaction at the most, 1 to 10000. Many together cost a database less than half of what few
        /// cost.
        batch_size: usize = "5000", range: 1.0..=BATCH_SIZE_MAX as f64;
        /// Seconds a sample may wait for its batch to fill, 0.001 to 3600. Its state doesn't wait for longer than 0.5
        /// s, whatever is set here; what waits is lost if the collector dies.
        batch_timeout: Duration = "0.05", range: 0.001..=3600.0;
        /// Whether to consume what notifier:// publishers send, beside UDP. auto: if transport_url, rabbit_host or
        /// rabbit_hosts is set.
        notifier: ConsumeNotifier = "auto", reload: Restart;
        /// The topics to consume from the message broker: the queues TOPIC.sample.
        topics: Vec<String> = "$publisher_notifier.metering_topic", reload: Restart;
        /// The topics of Nova's notifications to listen to, such as `notifications, versioned_notifications`: what became
        /// of instances, and which hosts were disabled, is shown among events then. Default: none. See
        /// docs/operations.md.
        notification_topics: Vec<String>, reload: Restart;
        /// Deliveries that the broker may hand out before the first of them is stored and acknowledged, 1 to 10000.
        /// More of them fill larger transactions, and come twice if the collector dies. Where more than 500 hosts report
        /// each second by the broker, give it two for each.
        prefetch: u16 = "500", range: 1.0..=PREFETCH_MAX as f64, reload: Restart;
        /// Where the collector serves /metrics, /healthz and /readyz; empty switches it off. On loopback by default,
        /// because it asks for no password.
        http_listen: Option<SocketAddr> = "127.0.0.1:9181", reload: Restart;
        and {
            /// What is asked of messages beside the signature.
            trust: TrustSettings = TrustSettings::read;
        }
    }

    /// What is asked of messages beside the signature.
    TrustSettings in "collector" {
        /// The keys by which hosts prove what they say, as compute-ha key writes them; for its owner alone. As soon as
        /// it is set, a host speaks for itself alone. See docs/security.md. Default: no file, and whoever knows
        /// telemetry_secret may say anything about any host.
        host_keys_file: Option<PathBuf>;
        /// Whether readings without a proof of their host's own key are refused. Set it once every host has a key:
        /// until then those that have one are held to it anyway.
        require_proof: bool = "false";
        /// Hosts that may say something about other hosts, where host_keys_file is set: those with polling_namespaces =
        /// central.
        observers: Vec<String>;
        /// Further ways by which readings may come: a publisher's URL as pipeline_ha.yaml has it, where its address or
        /// port is not the one that the collector sees, as behind NAT, a virtual address or a container's published
        /// port.
        accept_paths: Vec<String>;
        /// Seconds by which a reading's time may differ from the collector's clock and still count as one about now;
        /// beyond it is stored as history alone, and an agent's life that began so far in the future is refused. 0 to
        /// 86400, 0 for any time. Agents read it too: set it there as on the collector.
        clock_tolerance: Option<Duration> = "300", range: 0.0..=86_400.0;
    }

    /// Storing and forgetting.
    DatabaseSettings in "database" {
        /// The database, as an SQLAlchemy URL: sqlite:////path or mysql+pymysql://user:password@host/database. Several
        /// hosts, a socket and TLS: see "The database" in docs/options.md. A metering_connection comes before it, as in
        /// Ceilometer.
        connection: Secret = "sqlite:///$state_path/ceilometer_ha.sqlite",
            takes: "an SQLAlchemy URL", rule: database_url, reload: Restart,
            deprecated: &[
                (DEFAULT, "sql_connection"),
                (DEFAULT, "database_connection"),
                ("database", "sql_connection"),
                ("sql", "connection"),
            ];
        /// A file that holds the value of connection, which then must not be set as well: a file of its own can have
        /// narrower rights. Default: no file.
        connection_file: Option<PathBuf>, reload: Restart;
        /// Seconds from one sample in history to the next, of each meter and resource that is read more often. 0 keeps
        /// every reading. Deciders that count samples were made for 30. Changes of state are noted anyway. Default: 30; 0
        /// in a database that was taken over from Ceilometer.
        history_interval: Option<i64>, range: 0.0..=3600.0;
        /// Seconds that samples are kept after they were recorded; 0 and less keep them for ever. Should be 480 or
        /// more: twice the window of 240 s that a decider looks back over. Current state is kept anyway. Default: 604800,
        /// which is seven days; 0 in a database that was taken over from Ceilometer.
        metering_time_to_live: Option<i64>, range: f64::NEG_INFINITY..=i32::MAX as f64,
            deprecated: &[("database", "time_to_live")];
    }

    /// Where Gnocchi is, and what it gets.
    GnocchiSettings in "dispatcher_gnocchi" {
        /// The URL of Gnocchi's API, such as http://controller:8041. Needed with meter_dispatchers = gnocchi.
        url: String, takes: "a URL of http:// or https://", rule: http_url, reload: Restart;
        /// The archive policy of new metrics. Where Gnocchi has none of that name, it is made: one point a minute for a week and
        /// one an hour for a year, as medium has it, which is there from the start.
        archive_policy: String = "medium", reload: Restart;
        /// The project whose samples Gnocchi doesn't get: its id, or its name if it is that of [service_credentials].
        filter_project: String = "gnocchi", reload: Restart;
        /// Whether filter_project is left out.
        filter_service_activity: bool = "true", reload: Restart;
    }

    /// How Keystone is logged in at, for Gnocchi.
    CredentialSettings in "service_credentials" {
        /// The URL of Keystone, version 3 of its API. Needed with meter_dispatchers = gnocchi.
        auth_url: String, takes: "a URL of http:// or https://", rule: http_url, reload: Restart,
            deprecated: &[("service_credentials", "os_auth_url")];
        /// The user. One who may make resources and metrics in Gnocchi, such as ceilometer.
        username: String = "ceilometer", reload: Restart,
            deprecated: &[
                ("service_credentials", "os_username"),
                ("service_credentials", "user_name"),
            ];
        /// The user's password.
        password: Secret, reload: Restart, deprecated: &[("service_credentials", "os_password")];
        /// The id of the user's domain.
        user_domain_id: String = "default", reload: Restart;
        /// The name of the user's domain, in place of its id.
        user_domain_name: Option<String>, reload: Restart;
        /// The project that is logged in to.
        project_name: String = "service", reload: Restart,
            deprecated: &[
                ("service_credentials", "os_tenant_name"),
                ("service_credentials", "tenant_name"),
            ];
        /// The id of the project's domain.
        project_domain_id: String = "default", reload: Restart;
        /// The name of the project's domain, in place of its id.
        project_domain_name: Option<String>, reload: Restart;
        /// The id of an application credential, in place of user, password and project.
        application_credential_id: Option<String>, reload: Restart;
        /// Its secret.
        application_credential_secret: Secret, reload: Restart;
        /// A file of certificates (PEM) of which one must have signed those of Keystone and Gnocchi, and no other. Default:
        /// those that the system trusts.
        cafile: Option<PathBuf>, reload: Restart, deprecated: &[("service_credentials", "os_cacert")];
    }

    /// The pages and the API of compute-ha serve.
    DashboardSettings in "dashboard" {
        /// Where compute-ha serve shows the fleet, to browsers and to programs. Beyond loopback it needs a token, and a
        /// certificate or a proxy that has one. Empty: nowhere.
        http_listen: Option<SocketAddr> = "127.0.0.1:8780", reload: Restart;
        /// What whoever looks must know: browsers ask for it as a password, with any user; programs send it as
        /// "Authorization: Bearer TOKEN". Default: none, and everybody on this machine may look.
        token: Option<Secret>, reload: Restart;
        /// A file that holds the value of token, which then must not be set as well. Default: no file.
        token_file: Option<PathBuf>, reload: Restart;
        /// The certificate with those that vouch for it, in PEM: then only TLS is spoken. A new one holds after a restart.
        /// Default: none.
        cert_file: Option<PathBuf>, reload: Restart;
        /// Its private key, in PEM. Default: in cert_file.
        key_file: Option<PathBuf>, reload: Restart;
        /// Addresses of proxies that log people in: whoever comes from one of them with a header X-Forwarded-User may look
        /// without a token.
        proxies: Vec<IpAddr>, reload: Restart;
    }

    /// How readings are signed, and where they go.
    PublisherSettings in "publisher" {
        /// The secret that signs every sample; the same on all hosts. Unset: each host makes one of its own in
        /// state_path, which serves a single machine only.
        telemetry_secret: Option<Secret>,
            deprecated: &[
                (DEFAULT, "metering_secret"),
                ("publisher_rpc", "metering_secret"),
                ("publisher_meter", "metering_secret"),
                ("publisher", "metering_secret"),
            ];
        /// A file that holds the value of telemetry_secret, which then must not be set as well. Default: no file.
        telemetry_secret_file: Option<PathBuf>;
        /// Whether an empty telemetry_secret, Ceilometer's default or another one that was published is only warned
        /// about. Everybody can sign with these.
        allow_weak_secret: bool = "false";
        /// The collectors that a publisher udp:// without a host sends to, as ADDRESS or ADDRESS:PORT, one for each
        /// network that should carry readings: all of them get every reading. Without a port it is 4953.
        collectors: Vec<String> = "127.0.0.1:4953";
        /// This host's own key, as compute-ha key issue writes it; for its owner alone. With it readings carry a proof
        /// that no other host can make. Default: no file, no proof.
        host_key_file: Option<PathBuf>;
    }

    /// What notifier:// publishers do.
    NotifierSettings in "publisher_notifier" {
        /// The topic of notifier:// publishers whose URL names none, and of the collector. The default is the HA
        /// pipeline's own, so that nothing in normal telemetry delays it; metering is Ceilometer's.
        metering_topic: String = "metering_ha", reload: Restart,
            deprecated: &[
                (DEFAULT, "metering_topic"),
                ("publisher_rpc", "metering_topic"),
                ("publisher_meter", "metering_topic"),
            ];
        /// The most that undelivered readings of each notifier:// publisher with policy=queue may take of the disk
        /// below state_path, in MiB; the oldest go first. They outlive the agent, for 23 hours at most. A reading takes
        /// some hundred bytes, so the default holds hours of a node. 0: none, only what is in memory is kept.
        spool_max_mb: u64 = "64", range: 0.0..=SPOOL_MB_MAX as f64, reload: Restart;
    }

    /// Options of oslo.messaging's RabbitMQ driver.
    RabbitSettings in "oslo_messaging_rabbit" {
        /// The broker's host.
        rabbit_host: String = "localhost", reload: Restart, deprecated: &[(DEFAULT, "rabbit_host")];
        /// The brokers of a cluster, as host:port.
        rabbit_hosts: Vec<String> = "$rabbit_host:$rabbit_port", reload: Restart,
            deprecated: &[(DEFAULT, "rabbit_hosts")];
        /// The broker's port.
        rabbit_port: u16 = "5672", reload: Restart, deprecated: &[(DEFAULT, "rabbit_port")];
        /// The broker's user.
        rabbit_userid: String = "guest", reload: Restart, deprecated: &[(DEFAULT, "rabbit_userid")];
        /// The user's password.
        rabbit_password: Secret = "guest", reload: Restart,
            deprecated: &[(DEFAULT, "rabbit_password")];
        /// The broker's virtual host.
        rabbit_virtual_host: String = "/", reload: Restart,
            deprecated: &[(DEFAULT, "rabbit_virtual_host")];
        /// Whether to speak TLS with the broker; its certificate must then be trusted and be of its host.
        ssl: bool = "false", reload: Restart,
            deprecated: &[
                ("oslo_messaging_rabbit", "rabbit_use_ssl"),
                (DEFAULT, "rabbit_use_ssl"),
            ];
        /// A file of certificates (PEM) of which one must have signed the broker's, and no other. Default: those that
        /// the system trusts.
        ssl_ca_file: Option<PathBuf>, reload: Restart,
            deprecated: &[
                ("oslo_messaging_rabbit", "kombu_ssl_ca_certs"),
                (DEFAULT, "kombu_ssl_ca_certs"),
            ];
        /// A file with our own certificate (PEM), for brokers that ask for one.
        ssl_cert_file: Option<PathBuf>, reload: Restart,
            deprecated: &[
                ("oslo_messaging_rabbit", "kombu_ssl_certfile"),
                (DEFAULT, "kombu_ssl_certfile"),
            ];
        /// A file with the certificate's key (PEM).
        ssl_key_file: Option<PathBuf>, reload: Restart,
            deprecated: &[
                ("oslo_messaging_rabbit", "kombu_ssl_keyfile"),
                (DEFAULT, "kombu_ssl_keyfile"),
            ];
        /// Whether queues ask to be mirrored, as brokers before 3.0 want to be asked.
        rabbit_ha_queues: bool = "false", reload: Restart,
            deprecated: &[(DEFAULT, "rabbit_ha_queues")];
        /// Whether queues are quorum queues; they are durable then.
        rabbit_quorum_queue: bool = "false", reload: Restart;
        /// Whether queues go when nobody uses them any more.
        amqp_auto_delete: bool = "false", reload: Restart,
            deprecated: &[(DEFAULT, "amqp_auto_delete")];
        /// Whether queues outlive the broker.
        amqp_durable_queues: bool = "false", reload: Restart,
            deprecated: &[
                (DEFAULT, "amqp_durable_queues"),
                ("oslo_messaging_rabbit", "rabbit_durable_queues"),
                (DEFAULT, "rabbit_durable_queues"),
            ];
        /// Seconds of silence after which the broker counts as gone; 0 never.
        heartbeat_timeout_threshold: u64 = "60", range: 0.0..=i32::MAX as f64, reload: Restart;
    }
}

//! Checks options against each other and computes derived settings.
//!
//! Each option has already been parsed on its own. [`build`] fills the settings from those values, and then runs one
//! function per topic. A `check_*` function only reports problems. The others also change the settings, as their names
//! say. All problems go to `Values`, so that the operator sees them together.
//!
//! The file also has the methods that derive a value from several options of one section.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use ha_model::Secret;
use ha_model::storage_probe::{backend, is_ping};

use super::problem::Severity::{Error, Warning};
use super::weak_secret::{Weakness, weakness};
use crate::derived::broker;
use crate::derived::notification_brokers;
use crate::input::layers::CONNECTION_PARAMETERS;
use crate::input::values::Values;
use crate::schema::options::{
    CollectorSettings, ComputeSettings, ConsumeNotifier, CredentialSettings, DashboardSettings,
    DatabaseSettings, DeciderSettings, Dispatcher, Hypervisor, LibvirtSettings, LogSettings,
    NotifierSettings, PluginSettings, PublisherSettings, RatioMeaning, Settings, TrustSettings,
};
use crate::schema::spec::{OptionSpec, Reader, TypedOption};
use crate::types::connection::{Connection, join_host_port, parse_host_port};
use crate::types::decider::DeciderMode;
use crate::types::quorum::Quorum;

/// Minimum time to wait for a probe reply. With less, scheduling delays on either side would look like packet loss.
pub const EFFECTIVE_TIMEOUT_MIN: Duration = Duration::from_millis(200);

/// A `storage_probe_interval` above this value produces a warning. When a storage server hangs, each host notices only
/// at its next probe. With a long interval, the first host to notice reports the loss while the others still report
/// success, so that host looks faulty and may be fenced. The value is a third of the default grace period.
const SAFE_PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// The UDP receive buffer size that the collector requests, in bytes. At 200,000 datagrams per second it covers a
/// scheduling delay of 0.1 s. The kernel doubles the value for its bookkeeping.
pub const RECEIVE_BUFFER: usize = 25 * 1024 * 1024;

/// Maximum number of gateways per node, the largest count at which probing was measured. A longer list is rejected, not
/// truncated.
const GATEWAYS_MAX: usize = 1000;

/// Maximum number of services per node; a longer list is rejected. Each service address needs a thread.
pub const SERVICES_MAX: usize = 64;

/// Maximum number of `storage_paths`; a longer list is rejected. Each path needs a thread.
const PATHS_MAX: usize = 32;

/// Maximum number of tags per node; a longer list is rejected. Every reading carries the tags, and a datagram is
/// limited to 64 KB.
const HOST_TAGS_MAX: usize = 32;

/// The collector's default UDP port.
const COLLECTOR_PORT: u16 = 4953;

/// Maximum number of plug-ins per node; a longer list is rejected. Each needs a thread and, while it runs, a process.
const PLUGINS_MAX: usize = 64;

/// Metadata keys that the agent sets itself. A tag with such a key would override the agent's value.
const RESERVED_TAGS: &[&str] = &["node", "cluster", "user_metadata"];

/// Default interval between stored samples. It matches the original Ceilometer deployment, because fencing tools that
/// count samples assume that interval.
const HISTORY_INTERVAL: Duration = Duration::from_secs(30);

/// Default history retention. It is long enough to investigate an incident that happened over a weekend.
const HISTORY_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

/// Minimum recommended `metering_time_to_live`; a shorter one produces a warning. The documented external fencing tool
/// counts a host's samples of the last 240 s, and would take a host for silent if they had already expired. This value
/// is twice that window.
pub const RETENTION_CALM: Duration = Duration::from_secs(480);

/// Shorter secrets produce a warning. 16 hex digits are 64 bits, the minimum that resists an offline attack on a
/// captured datagram.
const SECRET_CHARS_MIN: usize = 16;

/// A `batch_timeout` above this value produces a warning. With more than a few hosts, a longer timeout does not make
/// batches larger. It also costs an extra transaction, because state updates are written without waiting for the batch.
const BATCH_TIMEOUT_ADVISED: Duration = Duration::from_millis(100);

/// A shorter grace period produces a warning, because link renegotiation and bond failover take several seconds.
const GRACE_PERIOD_ADVISED: Duration = Duration::from_secs(10);

/// The syslog(3) facility names without the `LOG_` prefix, indexed by number. Unassigned numbers are empty.
pub const FACILITIES: [&str; 24] = [
    "KERN", "USER", "MAIL", "DAEMON", "AUTH", "SYSLOG", "LPR", "NEWS", "UUCP", "CRON", "AUTHPRIV",
    "FTP", "", "", "", "", "LOCAL0", "LOCAL1", "LOCAL2", "LOCAL3", "LOCAL4", "LOCAL5", "LOCAL6",
    "LOCAL7",
];

/// `ping_ratio_meaning` selects whether `ping_loss_ratio` is the maximum share of lost pings or the minimum share of
/// answered pings. One half is the only ratio for which both meanings give the same result.
const UNAMBIGUOUS_RATIO: f64 = 0.5;

impl Settings {
    /// Returns the interval between checks of the pipeline file for changes, or `None` if disabled.
    pub fn pipeline_refresh(&self) -> Option<Duration> {
        self.refresh_pipeline_cfg
            .then_some(self.pipeline_polling_interval)
    }
}

impl NotifierSettings {
    /// Returns the maximum spool size per publisher, in bytes. 0 disables the spool.
    pub fn spool_bytes(&self) -> u64 {
        self.spool_max_mb << 20
    }
}

impl ComputeSettings {
    /// Returns the highest ratio of lost to sent pings, from 0 to 1, at which a gateway is reachable.
    pub fn accepted_loss(&self) -> f64 {
        match self.ping_ratio_meaning {
            // Round, because 1 - 0.9 is slightly below 0.1 in floating point, so one loss in ten would exceed the
            // limit.
            Some(RatioMeaning::Success) => ((1.0 - self.ping_loss_ratio) * 1e9).round() / 1e9,
            Some(RatioMeaning::Loss) | None => self.ping_loss_ratio,
        }
    }

    /// Returns the configured source address for probes to `target`, if any.
    pub fn source_for(&self, target: IpAddr) -> Option<IpAddr> {
        let mut sources = self.storage_source_address.iter().copied();
        sources.find(|source| source.is_ipv4() == target.is_ipv4())
    }
}

impl LibvirtSettings {
    /// Returns the libvirt URI to connect to.
    pub fn uri(&self) -> &str {
        let default = match self.libvirt_type {
            Hypervisor::Kvm | Hypervisor::Qemu => "qemu:///system",
            Hypervisor::Lxc => "lxc:///",
            Hypervisor::Xen => "xen:///",
            Hypervisor::Uml => "uml:///system",
            Hypervisor::Parallels => "parallels:///system",
        };
        self.libvirt_uri.as_deref().unwrap_or(default)
    }
}

impl DeciderSettings {
    /// Whether any cluster is in `approve` or `auto` mode.
    pub fn may_act(&self) -> bool {
        self.all_modes().any(|mode| mode != DeciderMode::Observe)
    }

    /// Whether any cluster is in `auto` mode.
    pub fn has_auto(&self) -> bool {
        self.all_modes().any(|mode| mode == DeciderMode::Auto)
    }

    /// Returns the mode of each listed cluster, and the mode of all other clusters.
    fn all_modes(&self) -> impl Iterator<Item = DeciderMode> {
        let cluster_modes = self.cluster_modes.iter().map(|entry| entry.mode);
        cluster_modes.chain([self.mode])
    }
}

/// The explicitly configured history interval and retention. The defaults depend on the database. One that was taken
/// over from Ceilometer or from this project's first release (`is_taken_over` in the methods) keeps every reading
/// forever.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HistorySettings {
    /// The value of `history_interval`, if set.
    pub interval: Option<Duration>,
    /// The value of `metering_time_to_live`, if set. Zero means forever.
    pub keep: Option<Duration>,
}

impl HistorySettings {
    /// Stores every reading and keeps it forever.
    pub const EVERYTHING: HistorySettings = HistorySettings {
        interval: Some(Duration::ZERO),
        keep: Some(Duration::ZERO),
    };

    /// The notice shown for an adopted database until both options are set.
    pub const OF_TAKEN_OVER: &str = "the database was taken over from Ceilometer or migrated from \
        ceilometer-ha's first release, so by default it keeps every reading forever; [database] \
        history_interval and metering_time_to_live limit its growth";

    /// Returns the minimum interval between stored samples. Zero stores every reading.
    pub fn interval(self, is_taken_over: bool) -> Duration {
        let default = if is_taken_over {
            Duration::ZERO
        } else {
            HISTORY_INTERVAL
        };
        self.interval.unwrap_or(default)
    }

    /// Returns the retention period, or `None` to keep samples forever.
    pub fn keep(self, is_taken_over: bool) -> Option<Duration> {
        let default = if is_taken_over {
            Duration::ZERO
        } else {
            HISTORY_RETENTION
        };
        let keep = self.keep.unwrap_or(default);
        (!keep.is_zero()).then_some(keep)
    }
}

impl DatabaseSettings {
    /// Returns the configured history interval and retention.
    pub fn history(&self) -> HistorySettings {
        // Like zero, a negative `metering_time_to_live` means forever.
        let duration = |seconds| Duration::from_secs(u64::try_from(seconds).unwrap_or_default());
        HistorySettings {
            interval: self.history_interval.map(duration),
            keep: self.metering_time_to_live.map(duration),
        }
    }

    /// Returns the URL for display, without the password and the query string.
    pub fn shown(&self) -> String {
        match Connection::parse(self.connection.expose()) {
            Ok(connection) => connection.to_string(),
            Err(_) => "(unsupported URL)".to_owned(),
        }
    }
}

/// Returns the timeout for the last ping of a poll: `ping_timeout`, capped at the remainder of the polling interval,
/// but at least [`EFFECTIVE_TIMEOUT_MIN`].
pub fn effective_timeout(interval: Duration, settings: &ComputeSettings) -> Duration {
    // Sending the pings takes one `ping_interval` between each two of them. The rest of the polling interval is
    // available for waiting for the last reply.
    let gaps = u32::from(settings.ping_count.saturating_sub(1));
    let sending = settings.ping_interval.saturating_mul(gaps);
    settings
        .ping_timeout
        .min(interval.saturating_sub(sending))
        .max(EFFECTIVE_TIMEOUT_MIN)
}

/// Builds the settings, and reports inconsistencies between options to `values`.
pub(crate) fn build(values: &mut Values<'_>, host_name: &str) -> Settings {
    let mut settings = Settings::read(values);
    if settings.host.is_empty() {
        host_name.clone_into(&mut settings.host);
    }
    settings.log.file = resolve_log_file(&settings.log, values);
    settings.log.syslog_facility = resolve_syslog_facility(&settings.log, values);
    settings.broker = broker::read(values);
    settings.directory = values.draft.base_directory(None);
    dedup_and_limit_gateways(&mut settings.compute, values);
    check_storage_probes(&settings.compute, values);
    check_quorum(&settings.compute, values);
    check_ping_loss_ratio(&settings.compute, values);
    check_host_tags(&settings.compute, values);
    check_plugins(&settings.plugins, values);
    check_collector(&settings.collector, values);
    select_consumed_topics(&mut settings.collector, values);
    check_history(settings.database.history(), values);
    append_connection_parameters(&mut settings.database, values);
    check_ignored_url_parameters(&settings.database, values);
    check_secrets(&settings.publisher, values);
    notification_brokers::check(&settings, values);
    normalise_collector_addresses(&mut settings.publisher, values);
    check_gnocchi(&settings, values);
    check_dashboard(&settings.dashboard, values);
    check_decider(&settings.decider, values);
    settings
}

/// Returns the log file's path. As in oslo.log, `log_dir` alone selects a file named after the program.
fn resolve_log_file(log: &LogSettings, values: &Values<'_>) -> Option<PathBuf> {
    let draft = values.draft;
    let file = log.log_file.as_deref();
    let Some(directory) = &log.log_dir else {
        return file.map(|file| draft.base_directory_of(&LogSettings::log_file).join(file));
    };
    let directory = draft
        .base_directory_of(&LogSettings::log_dir)
        .join(directory);
    Some(match file {
        Some(file) => directory.join(file),
        None => directory.join(format!("{}.log", draft.scope.program())),
    })
}

/// Returns the full facility name if syslog is enabled.
fn resolve_syslog_facility(log: &LogSettings, values: &mut Values<'_>) -> Option<String> {
    if !log.use_syslog {
        return None;
    }
    let text = &log.syslog_log_facility;
    let name = text.to_ascii_uppercase();
    let name = name.strip_prefix("LOG_").unwrap_or(&name);
    // `FACILITIES` has empty entries for the unassigned facility numbers.
    let mut known = FACILITIES.to_vec();
    known.retain(|name| !name.is_empty());
    if !known.contains(&name) {
        let message = format!("found {text:?}, expected one of {}", known.join(", "));
        values.report(Error, &LogSettings::syslog_log_facility, message);
    }
    Some(format!("LOG_{name}"))
}

/// Removes duplicates from `storage_server_address`, and limits the numbers of gateways and services.
fn dedup_and_limit_gateways(compute: &mut ComputeSettings, values: &mut Values<'_>) {
    let option = &ComputeSettings::storage_server_address;
    let mut entries: Vec<String> = Vec::new();
    for entry in std::mem::take(&mut compute.storage_server_address) {
        let is_duplicate = entries
            .iter()
            .any(|earlier| earlier.eq_ignore_ascii_case(&entry));
        if is_duplicate {
            let message = format!("duplicate gateway {entry} is counted once");
            values.report(Warning, option, message);
        } else {
            entries.push(entry);
        }
    }
    // A plain address is a gateway, which is pinged. An entry with a scheme, such as `nfs://filer`, is a service.
    let gateway_count = entries.iter().filter(|name| is_ping(name)).count();
    let service_count = entries.len() - gateway_count;
    values.check_count(option, gateway_count, "gateways", GATEWAYS_MAX);
    values.check_count(option, service_count, "services", SERVICES_MAX);
    compute.storage_server_address = entries;
}

fn check_storage_probes(probes: &ComputeSettings, values: &mut Values<'_>) {
    let option = &ComputeSettings::storage_paths;
    values.check_count(option, probes.storage_paths.len(), "paths", PATHS_MAX);
    if probes.storage_probe_interval > SAFE_PROBE_INTERVAL {
        let message = "above 10 s, hosts notice a hung server so far apart that the first may be fenced; \
            keep it well below [decider] grace_period";
        values.report(Warning, &ComputeSettings::storage_probe_interval, message);
    }
}

/// Rejects a quorum that no backend can reach, and warns about a majority of two.
fn check_quorum(compute: &ComputeSettings, values: &mut Values<'_>) {
    // The quorum is the number of servers that must respond, and applies to each backend separately. All pinged
    // gateways form one backend, as do all services with the same scheme. For a smaller backend, the quorum is capped
    // at its size, so a quorum is an error only if it exceeds even the largest backend.
    let mut backends: BTreeMap<&str, usize> = BTreeMap::new();
    for name in &compute.storage_server_address {
        *backends.entry(backend(name)).or_default() += 1;
    }
    let largest_backend = backends.values().copied().max().unwrap_or_default();
    let has_backend_of_two = backends.values().any(|members| *members == 2);
    let option = &ComputeSettings::storage_quorum;
    match compute.storage_quorum {
        Quorum::AtLeast(minimum) if minimum > largest_backend => {
            let message =
                format!("a quorum of {minimum} exceeds the number of gateways ({largest_backend})");
            values.report(Error, option, message);
        }
        Quorum::Majority if has_backend_of_two => {
            let message = "with two gateways, majority requires both: losing one marks storage as \
                unreachable";
            values.report(Warning, option, message);
        }
        Quorum::Any | Quorum::Majority | Quorum::All | Quorum::AtLeast(_) => {}
    }
}

/// Warns if the original agents would read `ping_loss_ratio` differently and `ping_ratio_meaning` is not set.
fn check_ping_loss_ratio(compute: &ComputeSettings, values: &mut Values<'_>) {
    let ratio = compute.ping_loss_ratio;
    let is_unambiguous = (ratio - UNAMBIGUOUS_RATIO).abs() <= f64::EPSILON;
    if compute.ping_ratio_meaning.is_none() && !is_unambiguous {
        let message = format!(
            "{ratio} is read as the maximum ratio of LOST pings, but legacy agents read it as the \
             minimum ratio of ANSWERED pings; set ping_ratio_meaning = loss to confirm, or \
             success for the legacy behaviour"
        );
        values.report(Warning, &ComputeSettings::ping_loss_ratio, message);
    }
}

fn check_host_tags(compute: &ComputeSettings, values: &mut Values<'_>) {
    let tags = &compute.host_tags;
    let option = &ComputeSettings::host_tags;
    values.check_count(option, tags.len(), "tags", HOST_TAGS_MAX);
    for (index, (key, value)) in tags.iter().enumerate() {
        if tags.iter().take(index).any(|(other, _)| other == key) {
            let message = format!("duplicate tag key in \"{key}:{value}\"");
            values.report(Error, option, message);
        }
        if RESERVED_TAGS.contains(&key.as_str()) {
            let message = format!(
                "tag key {key:?} is reserved: the agent sets {}; use [compute] cluster for the \
                 cluster name",
                RESERVED_TAGS.join(", ")
            );
            values.report(Error, option, message);
        }
    }
}

fn check_plugins(plugins: &PluginSettings, values: &mut Values<'_>) {
    let declared = plugins.pollster.len();
    values.check_count(&PluginSettings::pollster, declared, "plug-ins", PLUGINS_MAX);
    let user = &plugins.user;
    if matches!(user.as_str(), "" | "root" | "0") {
        let message = format!("found {user:?}, expected an unprivileged user");
        values.report(Error, &PluginSettings::user, message);
    }
}

fn check_collector(collector: &CollectorSettings, values: &mut Values<'_>) {
    let timeout = collector.batch_timeout;
    if timeout > BATCH_TIMEOUT_ADVISED {
        let advice = "or less: buffered samples are lost if the collector crashes";
        let option = &CollectorSettings::batch_timeout;
        recommend_duration(values, option, timeout, BATCH_TIMEOUT_ADVISED, advice);
    }
    if collector.trust.require_proof && collector.trust.host_keys_file.is_none() {
        let message = "requires host keys; set [collector] host_keys_file";
        values.report(Error, &TrustSettings::require_proof, message);
    }
}

/// Clears `topics` if the collector does not consume samples from the broker. Otherwise removes adjacent duplicates.
fn select_consumed_topics(collector: &mut CollectorSettings, values: &Values<'_>) {
    let consumes_from_broker = match collector.notifier {
        ConsumeNotifier::Yes => true,
        ConsumeNotifier::No => false,
        ConsumeNotifier::Auto => broker::is_configured(values),
    };
    if consumes_from_broker {
        collector.topics.dedup();
    } else {
        collector.topics.clear();
    }
}

/// Warns about a valid but inadvisable duration, and recommends another value.
fn recommend_duration(
    values: &mut Values<'_>,
    option: &OptionSpec,
    found: Duration,
    advised: Duration,
    advice: &str,
) {
    let found = found.as_secs_f64();
    let advised = advised.as_secs_f64();
    let message = format!("set to {found} s; use {advised} s {advice}");
    values.report(Warning, option, message);
}

/// Warns if the stored history is too sparse or too short for an external fencing tool that counts samples.
fn check_history(history: HistorySettings, values: &mut Values<'_>) {
    if let Some(interval) = history.interval
        && interval > HISTORY_INTERVAL
    {
        let advice = "or less: a fencing tool that counts samples over 240 s would find too few \
            and treat the host as silent";
        let option = &DatabaseSettings::history_interval;
        recommend_duration(values, option, interval, HISTORY_INTERVAL, advice);
    }
    if let Some(kept) = history.keep
        && !kept.is_zero()
        && kept < RETENTION_CALM
    {
        let advice = "or more: samples could expire within a fencing tool's 240 s window, making \
            the host look silent";
        let option = &DatabaseSettings::metering_time_to_live;
        recommend_duration(values, option, kept, RETENTION_CALM, advice);
    }
}

/// Appends `connection_parameters` to the database URL, as oslo.db does, and reports a URL that this makes invalid.
fn append_connection_parameters(database: &mut DatabaseSettings, values: &mut Values<'_>) {
    let (group, name) = CONNECTION_PARAMETERS;
    let Some(parameters) = values.draft.merged.last(group, name) else {
        return;
    };
    if parameters.text.is_empty() {
        return;
    }
    let url = database.connection.expose();
    let separator = if url.contains('?') { '&' } else { '?' };
    database.connection = Secret::new(format!("{url}{separator}{}", parameters.text));
    if let Err(expected) = Connection::parse(database.connection.expose()) {
        let message =
            format!("invalid once connection_parameters is appended, expected {expected}");
        values.report(Error, &DatabaseSettings::connection, message);
    }
}

fn check_ignored_url_parameters(database: &DatabaseSettings, values: &mut Values<'_>) {
    for warning in Connection::ignored_parameter_warnings(database.connection.expose()) {
        values.report(Warning, &DatabaseSettings::connection, warning);
    }
}

/// Checks the signing secret, and the secondary secret that is also accepted during a rotation.
fn check_secrets(publisher: &PublisherSettings, values: &mut Values<'_>) {
    let primary = publisher
        .telemetry_secret
        .as_ref()
        .map_or("", Secret::expose);
    check_secret(
        &PublisherSettings::telemetry_secret,
        primary,
        publisher,
        values,
    );
    let option = &TrustSettings::secondary_secret;
    match values.get(option) {
        Some(secret) if secret.expose() == primary => {
            let message = "equals [publisher] telemetry_secret, so only one secret is accepted";
            values.report(Warning, option, message);
        }
        Some(secret) => check_secret(option, secret.expose(), publisher, values),
        None => {}
    }
}

/// Reports a signing secret that is empty, publicly known or short.
fn check_secret(
    option: &OptionSpec,
    secret: &str,
    publisher: &PublisherSettings,
    values: &mut Values<'_>,
) {
    let count = secret.chars().count();
    // An option that is not set also has an empty secret, but only an explicitly empty one is a mistake.
    let is_set = values
        .set_options
        .iter()
        .any(|set| set.spec.key() == option.key());
    if is_set && let Some(weakness) = weakness(secret) {
        report_weak_secret(option, weakness, publisher, values);
    } else if !secret.is_empty() && count < SECRET_CHARS_MIN {
        let message = format!(
            "the secret has only {count} characters; use at least {SECRET_CHARS_MIN}, for example \
             from `openssl rand -hex 24`"
        );
        values.report(Warning, option, message);
    }
}

/// Reports an empty or publicly known secret. This is an error unless `allow_weak_secret` is set.
fn report_weak_secret(
    option: &OptionSpec,
    weakness: Weakness,
    publisher: &PublisherSettings,
    values: &mut Values<'_>,
) {
    let message = format!("{weakness}; generate one for all hosts with `openssl rand -hex 24`");
    // An example from the manual is only a warning unless `--strict` is set, so that installations that copied one
    // still start after an upgrade.
    let is_tolerated_example = weakness == Weakness::Example && !values.draft.strict;
    if publisher.allow_weak_secret || is_tolerated_example {
        values.report(Warning, option, message);
    } else {
        let message = format!("{message}, or set allow_weak_secret = true");
        values.report(Error, option, message);
    }
}

fn check_gnocchi(settings: &Settings, values: &mut Values<'_>) {
    let is_used = settings.meter_dispatchers.contains(&Dispatcher::Gnocchi);
    if is_used && settings.credentials.auth_url.is_empty() {
        let needed = CredentialSettings::auth_url.title();
        let message = format!("the gnocchi dispatcher requires {needed}");
        values.report(Error, &Settings::meter_dispatchers, message);
    }
}

/// Reports a dashboard that other hosts could reach without a token or without TLS, and a key without a certificate.
fn check_dashboard(dashboard: &DashboardSettings, values: &mut Values<'_>) {
    let has_token = dashboard.token.is_some() || dashboard.token_file.is_some();
    let is_behind_proxy = !dashboard.proxies.is_empty();
    if let Some(address) = dashboard.http_listen
        && !address.ip().is_loopback()
        && !is_behind_proxy
    {
        if !has_token {
            let message = format!(
                "{address} would expose the dashboard without authentication; set token or proxies"
            );
            values.report(Error, &DashboardSettings::http_listen, message);
        } else if dashboard.cert_file.is_none() {
            let message = format!(
                "clients would send the token to {address} unencrypted; set cert_file to enable TLS"
            );
            values.report(Warning, &DashboardSettings::http_listen, message);
        }
    }
    if dashboard.key_file.is_some() && dashboard.cert_file.is_none() {
        let message = "a private key requires its certificate; set cert_file";
        values.report(Error, &DashboardSettings::key_file, message.to_owned());
    }
}

fn check_decider(decider: &DeciderSettings, values: &mut Values<'_>) {
    let modes = &decider.cluster_modes;
    for (index, entry) in modes.iter().enumerate() {
        let mut earlier = modes.iter().take(index);
        if earlier.any(|other| other.cluster == entry.cluster) {
            let message = format!("duplicate cluster {:?}", entry.cluster);
            values.report(Error, &DeciderSettings::cluster_modes, message);
        }
    }
    if decider.clouds_file.is_none() && decider.may_act() {
        let message = "approve and auto modes require OpenStack credentials";
        values.report(Error, &DeciderSettings::clouds_file, message);
    }
    let grace = decider.grace_period;
    if grace < GRACE_PERIOD_ADVISED {
        let advice = "or more: a brief network outage would fence healthy hosts";
        let option = &DeciderSettings::grace_period;
        recommend_duration(values, option, grace, GRACE_PERIOD_ADVISED, advice);
    }
    check_project_ids(&DeciderSettings::included_projects, values);
    check_project_ids(&DeciderSettings::excluded_projects, values);
    check_project_ids(&DeciderSettings::trusted_projects, values);
}

fn check_project_ids(option: &TypedOption<Vec<String>>, values: &mut Values<'_>) {
    for project in values.get(option) {
        if !is_keystone_id(&project) {
            let message = format!(
                "{project:?} does not look like a project's ID, and a name matches no instance; separate IDs by \
                 commas, and find them with `openstack project list`"
            );
            values.report(Warning, option, message);
        }
    }
}

/// Whether Keystone could have generated this ID: a UUID or a longer hash, in hexadecimal.
fn is_keystone_id(text: &str) -> bool {
    let is_digit = |character: char| character.is_ascii_hexdigit() || character == '-';
    text.len() >= 32 && text.chars().all(is_digit)
}

/// Validates and normalises the collector addresses, with IPv6 addresses in brackets.
fn normalise_collector_addresses(publisher: &mut PublisherSettings, values: &mut Values<'_>) {
    let option = &PublisherSettings::collectors;
    let texts = std::mem::take(&mut publisher.collectors);
    if texts.is_empty() {
        values.report(Error, option, "found no collector, expected at least one");
    }
    for text in texts {
        match parse_host_port(&text, COLLECTOR_PORT) {
            Some((host, port)) => publisher.collectors.push(join_host_port(&host, port)),
            None => {
                let message = "invalid collector address, expected ADDRESS or ADDRESS:PORT (IPv6 \
                    in brackets, port 1 to 65535)";
                values.report(Error, option, message);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_gives_the_required_gateway_count() {
        for (quorum, needed) in [
            (Quorum::Any, [1, 1, 1, 1, 1]),
            (Quorum::Majority, [1, 1, 2, 2, 3]),
            (Quorum::All, [1, 1, 2, 3, 4]),
            (Quorum::AtLeast(2), [2, 2, 2, 2, 2]),
        ] {
            for (n, needed) in needed.into_iter().enumerate() {
                assert_eq!(quorum.needed(n), needed, "{quorum:?} of {n}");
            }
        }
    }

    #[test]
    fn effective_timeout_fits_the_polling_interval() {
        let settings = |count, spacing, timeout| ComputeSettings {
            ping_count: count,
            ping_interval: Duration::from_millis(spacing),
            ping_timeout: Duration::from_millis(timeout),
            ..ComputeSettings::default()
        };
        for (interval, count, spacing, timeout, expected) in [
            (1000, 4, 100, 500, 500),
            (1000, 4, 100, 1000, 700),
            (1000, 4, 300, 1000, 200),
            (1000, 4, 250, 1000, 250),
            (30_000, 4, 100, 500, 500),
            (1000, 1, 100, 5000, 1000),
            (100, 4, 100, 500, 200),
            (1000, u16::MAX, 10_000, 500, 200),
        ] {
            assert_eq!(
                effective_timeout(
                    Duration::from_millis(interval),
                    &settings(count, spacing, timeout)
                ),
                Duration::from_millis(expected),
                "{interval} {count} {spacing} {timeout}"
            );
        }
    }
}

//! Checks options against each other and computes derived settings.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::connection::{Connection, joined, server};
use super::decider::DeciderMode;
use super::layers::PARAMETERS;
use super::options::{
    CollectorSettings, ComputeSettings, ConsumeNotifier, CredentialSettings, DashboardSettings,
    DatabaseSettings, DeciderSettings, Dispatcher, Hypervisor, LibvirtSettings, LogSettings,
    NotifierSettings, PluginSettings, PublisherSettings, RatioMeaning, RotationSettings, Settings,
    StorageProbeSettings, TrustSettings,
};
use super::problem::Severity::{Error, Warning};
use super::quorum::Quorum;
use super::spec::OptionSpec;
use super::values::Values;
use super::weak_secret::{Weakness, weakness};
use super::{broker, notification_brokers};
use crate::model::Secret;
use crate::model::storage_probe::{backend, is_ping};

/// The shortest time that a probe is given to come back: below it, a busy scheduler on either side
/// looks like loss.
pub const EFFECTIVE_TIMEOUT_MIN: Duration = Duration::from_millis(200);

/// A third of the default grace period. Until its next probe, a host still counts as a witness for a hung server.
const SAFE_PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// What the collector asks of the kernel for datagrams, in bytes: at 200,000 a second this rides out a tenth
/// of a second of not being scheduled. The kernel doubles it for its own book-keeping.
pub const RECEIVE_BUFFER: usize = 25 * 1024 * 1024;

/// The most gateways of one node. A round to a thousand is what the probe was measured with; with
/// more, the surplus is not dropped silently but the configuration refused.
const GATEWAYS_MAX: usize = 1000;

/// The most services of one node. Each of their addresses has a thread; a longer list is refused.
const SERVICES_MAX: usize = 64;

/// The most entries of `storage_paths`. Each has a thread; a longer list is refused.
const PATHS_MAX: usize = 32;

/// The most tags of one node. They travel with every reading, and a datagram has 64 KB at most; a
/// configuration with more is refused.
const HOST_TAGS_MAX: usize = 32;

/// Where a collector of ours listens by default.
const COLLECTOR_PORT: u16 = 4953;

/// The most plug-ins of one node. Each has a thread and, while it runs, a process; a longer list is
/// refused.
const PLUGINS_MAX: usize = 64;

/// Metadata that the agent fills by itself; a tag of that name would hide it.
const RESERVED_TAGS: &[&str] = &["node", "cluster", "user_metadata"];

/// From one sample in history to the next: the interval of the original deployment, for which deciders that count
/// samples were made.
const HISTORY_INTERVAL: Duration = Duration::from_secs(30);

/// How long history is kept: long enough to look into what happened at the weekend.
const HISTORY_KEPT: Duration = Duration::from_secs(7 * 24 * 3600);

/// A shorter time to live is warned about: twice the window of 240 s over which the documented decider
/// looks back.
pub const RETENTION_CALM: Duration = Duration::from_secs(480);

/// Secrets shorter than this are warned about: 16 characters of `openssl rand -hex` are 64 bits,
/// the least that holds against somebody who recorded one datagram.
const SECRET_CHARS_MIN: usize = 16;

/// A batch that waits longer than this is no larger for it where a fleet has more than a few hosts, and
/// costs a transaction more, because its states don't wait with it.
const BATCH_TIMEOUT_CALM: Duration = Duration::from_millis(100);

/// A shorter grace period is warned about: link renegotiation and bond failover take several seconds.
const GRACE_PERIOD_ADVISED: Duration = Duration::from_secs(10);

/// The facilities of syslog(3), without the LOG_ before each, by their numbers. Some numbers have none.
pub const FACILITIES: [&str; 24] = [
    "KERN", "USER", "MAIL", "DAEMON", "AUTH", "SYSLOG", "LPR", "NEWS", "UUCP", "CRON", "AUTHPRIV",
    "FTP", "", "", "", "", "LOCAL0", "LOCAL1", "LOCAL2", "LOCAL3", "LOCAL4", "LOCAL5", "LOCAL6",
    "LOCAL7",
];

/// The ratio at which counting losses and counting answers are the same.
const RATIO_WITHOUT_DOUBT: f64 = 0.5;

impl Settings {
    /// How often the pipeline's file is looked at for changes; None for never.
    pub fn pipeline_refresh(&self) -> Option<Duration> {
        self.refresh_pipeline_cfg
            .then_some(self.pipeline_polling_interval)
    }
}

impl NotifierSettings {
    /// The most that the spool of a publisher may hold; 0 for no spool.
    pub fn spool_bytes(&self) -> u64 {
        self.spool_max_mb << 20
    }
}

impl ComputeSettings {
    /// A gateway is reachable when lost/sent is not above this, 0 to 1.
    pub fn accepted_loss(&self) -> f64 {
        match self.ping_ratio_meaning {
            // 1 - 0.9 is a little less than 0.1, and one lost of ten would be one too many.
            Some(RatioMeaning::Success) => ((1.0 - self.ping_loss_ratio) * 1e9).round() / 1e9,
            Some(RatioMeaning::Loss) | None => self.ping_loss_ratio,
        }
    }

    /// The address that probes to this target are to leave from, if one is configured.
    pub fn source_for(&self, target: IpAddr) -> Option<IpAddr> {
        let mut sources = self.storage_source_address.iter().copied();
        sources.find(|source| source.is_ipv4() == target.is_ipv4())
    }
}

impl LibvirtSettings {
    /// The libvirt to ask.
    pub fn uri(&self) -> &str {
        let usual = match self.libvirt_type {
            Hypervisor::Kvm | Hypervisor::Qemu => "qemu:///system",
            Hypervisor::Lxc => "lxc:///",
            Hypervisor::Xen => "xen:///",
            Hypervisor::Uml => "uml:///system",
            Hypervisor::Parallels => "parallels:///system",
        };
        self.libvirt_uri.as_deref().unwrap_or(usual)
    }
}

impl DeciderSettings {
    /// Whether any cluster is in `approve` or `auto` mode.
    pub fn may_act(&self) -> bool {
        let clusters = self.cluster_modes.iter().map(|entry| entry.mode);
        let mut modes = clusters.chain([self.mode]);
        modes.any(|mode| mode != DeciderMode::Observe)
    }
}

/// How much history a database gets and keeps, as far as somebody has said so. What was left open depends on whose
/// history it is: one that was taken over from Ceilometer loses nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HistorySettings {
    /// `history_interval`.
    pub interval: Option<Duration>,
    /// `metering_time_to_live`; zero for ever.
    pub keep: Option<Duration>,
}

impl HistorySettings {
    /// Every reading, for ever.
    pub const EVERYTHING: HistorySettings = HistorySettings {
        interval: Some(Duration::ZERO),
        keep: Some(Duration::ZERO),
    };

    /// What whoever runs a database has to know that was taken over, as long as not both are set.
    pub const OF_TAKEN_OVER: &str = "the database was taken over from Ceilometer or migrated from \
        ceilometer-ha's first release, so by default it keeps every reading forever; [database] \
        history_interval and metering_time_to_live limit its growth";

    /// From one sample to the next; zero for every reading.
    pub fn interval(self, is_taken_over: bool) -> Duration {
        let usual = Some(HISTORY_INTERVAL).filter(|_| !is_taken_over);
        self.interval.or(usual).unwrap_or_default()
    }

    /// How long samples are kept; None for ever.
    pub fn keep(self, is_taken_over: bool) -> Option<Duration> {
        let usual = Some(HISTORY_KEPT).filter(|_| !is_taken_over);
        self.keep.or(usual).filter(|keep| !keep.is_zero())
    }
}

impl DatabaseSettings {
    /// How much history it gets and keeps.
    pub fn history(&self) -> HistorySettings {
        let duration = |seconds| Duration::from_secs(u64::try_from(seconds).unwrap_or_default());
        HistorySettings {
            interval: self.history_interval.map(duration),
            keep: self.metering_time_to_live.map(duration),
        }
    }

    /// The URL for people: without a password, and without options.
    pub fn shown(&self) -> String {
        match Connection::parse(self.connection.expose()) {
            Ok(connection) => connection.to_string(),
            Err(_) => "(unsupported URL)".to_owned(),
        }
    }
}

/// How long the last probe of a round is really waited for: `ping_timeout`, or what the interval of
/// the round leaves after the last probe is sent, and never less than
/// [`EFFECTIVE_TIMEOUT_MIN`].
pub fn effective_timeout(interval: Duration, settings: &ComputeSettings) -> Duration {
    let gaps = u32::from(settings.ping_count.saturating_sub(1));
    let sending = settings.ping_interval.saturating_mul(gaps);
    settings
        .ping_timeout
        .min(interval.saturating_sub(sending))
        .max(EFFECTIVE_TIMEOUT_MIN)
}

/// Builds the settings from the values; what doesn't fit together is reported there.
pub(super) fn build(values: &mut Values<'_>, host_name: &str) -> Settings {
    let mut settings = Settings::read(values);
    if settings.host.is_empty() {
        host_name.clone_into(&mut settings.host);
    }
    settings.log.file = log_file(&settings.log, values);
    settings.log.syslog_facility = syslog_facility(&settings.log, values);
    settings.broker = broker::read(values);
    check_gateways(&mut settings.compute, values);
    check_ratio(&settings.compute, values);
    check_host_tags(&settings.compute, values);
    check_plugins(&settings.plugins, values);
    check_collector(&mut settings.collector, values);
    check_database(&mut settings.database, values);
    check_secrets(&settings.publisher, values);
    notification_brokers::check(&settings, values);
    check_collectors(&mut settings.publisher, values);
    check_gnocchi(&settings, values);
    check_dashboard(&settings.dashboard, values);
    check_decider(&DeciderSettings::read(values), values);
    settings
}

/// As in oslo.log, a directory alone asks for a file that is named after the program.
fn log_file(log: &LogSettings, values: &Values<'_>) -> Option<PathBuf> {
    let draft = values.draft;
    let file = log.log_file.as_deref();
    let Some(directory) = &log.log_dir else {
        return file.map(|file| draft.base_of(&LogSettings::log_file).join(file));
    };
    let directory = draft.base_of(&LogSettings::log_dir).join(directory);
    Some(match file {
        Some(file) => directory.join(file),
        None => directory.join(format!("{}.log", draft.program())),
    })
}

/// The facility by its full name, if syslog is used.
fn syslog_facility(log: &LogSettings, values: &mut Values<'_>) -> Option<String> {
    let text = &log.syslog_log_facility;
    let name = text.to_ascii_uppercase();
    let name = name.strip_prefix("LOG_").unwrap_or(&name);
    let mut known = FACILITIES.to_vec();
    known.retain(|name| !name.is_empty());
    if log.use_syslog && !known.contains(&name) {
        let message = format!("found {text:?}, expected one of {}", known.join(", "));
        values.report(Error, &LogSettings::syslog_log_facility, message);
    }
    log.use_syslog.then(|| format!("LOG_{name}"))
}

fn check_gateways(compute: &mut ComputeSettings, values: &mut Values<'_>) {
    let option = &ComputeSettings::storage_server_address;
    let mut gateways: Vec<String> = Vec::new();
    for gateway in std::mem::take(&mut compute.storage_server_address) {
        if gateways
            .iter()
            .any(|other| other.eq_ignore_ascii_case(&gateway))
        {
            let message = format!("duplicate gateway {gateway} is counted once");
            values.report(Warning, option, message);
        } else {
            gateways.push(gateway);
        }
    }
    let pinged = gateways.iter().filter(|name| is_ping(name)).count();
    values.limit(option, (pinged, "gateways"), GATEWAYS_MAX);
    values.limit(option, (gateways.len() - pinged, "services"), SERVICES_MAX);
    let probes = StorageProbeSettings::read(values);
    let option = &StorageProbeSettings::storage_paths;
    values.limit(option, (probes.storage_paths.len(), "paths"), PATHS_MAX);
    if probes.storage_probe_interval > SAFE_PROBE_INTERVAL {
        let message = "above 10 s, hosts notice a hung server so far apart that the first may be fenced; \
            keep it well below [decider] grace_period";
        values.report(
            Warning,
            &StorageProbeSettings::storage_probe_interval,
            message,
        );
    }
    let mut backends: BTreeMap<&str, usize> = BTreeMap::new();
    for name in &gateways {
        *backends.entry(backend(name)).or_default() += 1;
    }
    let count = backends.values().copied().max().unwrap_or_default();
    let has_pair = backends.values().any(|members| *members == 2);
    compute.storage_server_address = gateways;
    let option = &ComputeSettings::storage_quorum;
    match compute.storage_quorum {
        Quorum::AtLeast(least) if least > count => {
            let message = format!("a quorum of {least} exceeds the number of gateways ({count})");
            values.report(Error, option, message);
        }
        Quorum::Majority if has_pair => {
            let message = "with two gateways, majority requires both: losing one marks storage as \
                unreachable";
            values.report(Warning, option, message);
        }
        Quorum::Any | Quorum::Majority | Quorum::All | Quorum::AtLeast(_) => {}
    }
}

fn check_ratio(compute: &ComputeSettings, values: &mut Values<'_>) {
    let ratio = compute.ping_loss_ratio;
    let is_clear = (ratio - RATIO_WITHOUT_DOUBT).abs() <= f64::EPSILON;
    if compute.ping_ratio_meaning.is_none() && !is_clear {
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
    values.limit(option, (tags.len(), "tags"), HOST_TAGS_MAX);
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
    let declared = (plugins.pollster.len(), "plug-ins");
    values.limit(&PluginSettings::pollster, declared, PLUGINS_MAX);
    let user = &plugins.user;
    if matches!(user.as_str(), "" | "root" | "0") {
        let message = format!("found {user:?}, expected an unprivileged user");
        values.report(Error, &PluginSettings::user, message);
    }
}

fn check_collector(collector: &mut CollectorSettings, values: &mut Values<'_>) {
    let waits = collector.batch_timeout;
    if waits > BATCH_TIMEOUT_CALM {
        let words = "or less: buffered samples are lost if the collector crashes";
        let option = &CollectorSettings::batch_timeout;
        better(values, option, (waits, BATCH_TIMEOUT_CALM), words);
    }
    if collector.trust.require_proof && collector.trust.host_keys_file.is_none() {
        let message = "requires host keys; set [collector] host_keys_file";
        values.report(Error, &TrustSettings::require_proof, message);
    }
    let consumes = match collector.notifier {
        ConsumeNotifier::Yes => true,
        ConsumeNotifier::No => false,
        ConsumeNotifier::Auto => broker::is_chosen(values),
    };
    match consumes {
        true => collector.topics.dedup(),
        false => collector.topics.clear(),
    }
}

/// Warns of a time that can be used, and says which one would be better.
fn better(
    values: &mut Values<'_>,
    option: &OptionSpec,
    (found, better): (Duration, Duration),
    words: &str,
) {
    let (found, better) = (found.as_secs_f64(), better.as_secs_f64());
    let message = format!("set to {found} s; use {better} s {words}");
    values.report(Warning, option, message);
}

fn check_database(database: &mut DatabaseSettings, values: &mut Values<'_>) {
    let history = database.history();
    if let Some(interval) = history.interval.filter(|it| *it > HISTORY_INTERVAL) {
        let words = "or less: a fencing tool that counts samples over 240 s would find too few \
            and treat the host as silent";
        let option = &DatabaseSettings::history_interval;
        better(values, option, (interval, HISTORY_INTERVAL), words);
    }
    if let Some(kept) = history.keep(true).filter(|kept| *kept < RETENTION_CALM) {
        let words = "or more: samples could expire within a fencing tool's 240 s window, making \
            the host look silent";
        let option = &DatabaseSettings::metering_time_to_live;
        better(values, option, (kept, RETENTION_CALM), words);
    }
    let option = &DatabaseSettings::connection;
    // The options that oslo.db takes beside the URL.
    let more = values.draft.merged.last(PARAMETERS.0, PARAMETERS.1);
    if let Some(more) = more.filter(|more| !more.text.is_empty()) {
        let url = database.connection.expose();
        let sign = if url.contains('?') { '&' } else { '?' };
        database.connection = Secret::new(format!("{url}{sign}{}", more.text));
        if let Err(expected) = Connection::parse(database.connection.expose()) {
            let message =
                format!("invalid once connection_parameters is appended, expected {expected}");
            values.report(Error, option, message);
        }
    }
    for words in Connection::without_effect(database.connection.expose()) {
        values.report(Warning, option, words);
    }
}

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
    let option = &RotationSettings::secondary_secret;
    match RotationSettings::read(values).secondary_secret {
        Some(secret) if secret.expose() == primary => {
            let message = "equals [publisher] telemetry_secret, so only one secret is accepted";
            values.report(Warning, option, message);
        }
        Some(secret) => check_secret(option, secret.expose(), publisher, values),
        None => {}
    }
}

fn check_secret(
    option: &OptionSpec,
    secret: &str,
    publisher: &PublisherSettings,
    values: &mut Values<'_>,
) {
    let count = secret.chars().count();
    let is_set = values.set.iter().any(|set| set.spec.key() == option.key());
    if let Some(weakness) = weakness(secret).filter(|_| is_set) {
        // Installations that copied an example must still start after an upgrade.
        let was_accepted = weakness == Weakness::Example && !values.draft.strict;
        let (severity, way_out) = match publisher.allow_weak_secret || was_accepted {
            true => (Warning, ""),
            false => (Error, ", or set allow_weak_secret = true"),
        };
        let message =
            format!("{weakness}; generate one for all hosts with `openssl rand -hex 24`{way_out}");
        values.report(severity, option, message);
    } else if !secret.is_empty() && count < SECRET_CHARS_MIN {
        let message = format!(
            "the secret has only {count} characters; use at least {SECRET_CHARS_MIN}, for example \
             from `openssl rand -hex 24`"
        );
        values.report(Warning, option, message);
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

fn check_dashboard(dashboard: &DashboardSettings, values: &mut Values<'_>) {
    let has_token = dashboard.token.is_some() || dashboard.token_file.is_some();
    let is_open = !has_token && dashboard.proxies.is_empty();
    let address = dashboard.http_listen.filter(|it| !it.ip().is_loopback());
    if let Some(address) = address.filter(|_| is_open) {
        let message = format!(
            "{address} would expose the dashboard without authentication; set token or proxies"
        );
        values.report(Error, &DashboardSettings::http_listen, message);
    }
    let is_readable = dashboard.cert_file.is_none() && dashboard.proxies.is_empty();
    if let Some(address) = address.filter(|_| has_token && is_readable) {
        let message = format!(
            "clients would send the token to {address} unencrypted; set cert_file to enable TLS"
        );
        values.report(Warning, &DashboardSettings::http_listen, message);
    }
    if dashboard.key_file.is_some() && dashboard.cert_file.is_none() {
        let message = "a private key requires its certificate; set cert_file";
        values.report(Error, &DashboardSettings::key_file, message.to_owned());
    }
}

fn check_decider(decider: &DeciderSettings, values: &mut Values<'_>) {
    let modes = &decider.cluster_modes;
    for (index, entry) in modes.iter().enumerate() {
        if modes
            .iter()
            .take(index)
            .any(|it| it.cluster == entry.cluster)
        {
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
        let words = "or more: a brief network outage would fence healthy hosts";
        let option = &DeciderSettings::grace_period;
        better(values, option, (grace, GRACE_PERIOD_ADVISED), words);
    }
}

/// Each collector in its one spelling; an address of IPv6 stands in brackets.
fn check_collectors(publisher: &mut PublisherSettings, values: &mut Values<'_>) {
    let option = &PublisherSettings::collectors;
    let texts = std::mem::take(&mut publisher.collectors);
    if texts.is_empty() {
        values.report(Error, option, "found no collector, expected at least one");
    }
    for text in texts {
        match server(&text, COLLECTOR_PORT) {
            Some((host, port)) => publisher.collectors.push(joined(&host, port)),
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
    fn a_quorum_needs_so_many() {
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
    fn the_timeout_fits_into_the_interval() {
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

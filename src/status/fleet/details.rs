//! Collects the details about each agent's host that [`HostView`](crate::HostView) lacks: liveness, maintenance,
//! identity and evidence that contradicts the host's probes.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::sync::Arc;

use ha_model::{
    Liveness, LivenessRow, LivenessRows, Maintenance, ReadingStatus, Shutdown, UtcTime, meters,
};
use ha_support::text::printable;
use serde::{Serialize, Serializer};

use super::affected::{self, Impact, Resident};
use super::rows::{HostRows, is_valid, metadata_text, metadata_texts};
use crate::text::i18n::{Language, tr};

/// The details of each host that runs an agent, by name.
pub(crate) type Details = BTreeMap<String, HostDetails>;

/// Liveness, maintenance and identity of a host that runs an agent.
#[derive(Debug, Clone, Default, PartialEq, Serialize, utoipa::ToSchema)]
pub struct HostDetails {
    /// The host's state in the SQL view `ha_host`.
    pub liveness: Liveness,
    /// The time since which all conditions of `silent` or `dead` have held (ISO 8601, UTC, no zone suffix).
    #[serde(serialize_with = "ha_model::as_text")]
    #[schema(value_type = Option<String>)]
    pub(crate) since: Option<UtcTime>,
    /// Why the messages received from the host are not used: a rejection reason, or `delayed`.
    pub(crate) unusable: Option<String>,
    /// Whether the host kept reporting while it failed external probes. If so, failed probes are no evidence that the
    /// host is dead.
    pub(crate) ignores_pings: bool,
    /// The shutdown that the host's agent announced.
    pub(crate) announced: Option<Shutdown>,
    /// Whether maintenance or the announced shutdown explains the host's silence.
    pub excused: bool,
    /// The host's current maintenance period.
    pub maintenance: Option<Maintenance>,
    /// The kernel's boot ID, which changes with each reboot.
    pub boot_id: Option<String>,
    /// The SMBIOS system UUID, if the agent can read it.
    pub system_uuid: Option<String>,
    /// The host's IP addresses, as `ADDRESS/PREFIX`.
    pub addresses: Vec<String>,
    /// Other spellings of the host's name that observers use to probe it.
    pub(crate) aliases: Vec<String>,
    /// Names that could refer to either this host or another host. They are not assigned to any host.
    pub(crate) ambiguous_names: Vec<String>,
    /// Publishers that still deliver over the storage network although storage is reported lost.
    pub(crate) storage_network_paths: Vec<String>,
    /// Gateways that answer small pings but not those of the full MTU.
    pub(crate) mtu_failures: Vec<MtuFailure>,
    /// The backing storage of each instance's writable disks, by instance UUID, as `KIND:SOURCE`.
    pub disks: BTreeMap<String, Vec<String>>,
    // The impact of failed storage. It is shared between snapshots, because in a mass outage it names every instance.
    #[serde(flatten, serialize_with = "serialize_shared")]
    #[schema(value_type = Impact)]
    pub impact: Arc<Impact>,
    /// The instances that are or were on the host. They are needed to describe past events.
    #[serde(skip)]
    pub residents: Arc<[Resident]>,
}

fn serialize_shared<S: Serializer>(impact: &Arc<Impact>, serializer: S) -> Result<S::Ok, S::Error> {
    Impact::serialize(impact, serializer)
}

/// A gateway that full-size packets do not reach.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
pub(crate) struct MtuFailure {
    /// The gateway, as configured on the host.
    pub(crate) gateway: String,
    /// The probed packet size in bytes.
    pub(crate) mtu: Option<u64>,
    /// When the failure began (ISO 8601, UTC, no zone suffix).
    #[serde(serialize_with = "ha_model::as_text")]
    #[schema(value_type = String)]
    pub(crate) since: UtcTime,
}

impl HostDetails {
    /// Extracts the details from a host's own readings. Instance details are added separately by
    /// [`HostDetails::add_instances`].
    pub(super) fn from_rows(rows: &HostRows<'_>) -> Self {
        let info = rows.get(&meters::HOST, rows.host);
        let heartbeat = rows.get(&meters::HEARTBEAT, rows.host);
        HostDetails {
            impact: Arc::new(Impact::from_rows(rows)),
            boot_id: heartbeat.and_then(|row| metadata_text(row, "boot_id")),
            system_uuid: info.and_then(|row| metadata_text(row, "system_uuid")),
            addresses: metadata_texts(info, "addresses"),
            storage_network_paths: working_storage_network_paths(rows),
            mtu_failures: mtu_failures(rows),
            ..HostDetails::default()
        }
    }

    /// Adds the details whose size grows with the number of instances.
    pub(super) fn add_instances(&mut self, rows: &HostRows<'_>) {
        self.residents = Resident::all_on_host(rows).collect();
        self.disks.clear();
        for instance in self.residents.iter() {
            let is_still_on_host = instance.gone_after.is_none();
            if is_still_on_host
                && let Some(disks) = &instance.disks
                && !disks.is_empty()
            {
                self.disks.insert(instance.uuid.clone(), disks.clone());
            }
        }
    }

    /// Copies the host's row of the SQL view `ha_host`.
    fn copy_liveness_row(&mut self, row: LivenessRow) {
        self.liveness = row.state;
        self.since = row.since;
        self.unusable = row.unusable.as_deref().map(printable);
        self.ignores_pings = row.ignores_pings;
        self.announced = row.shutdown;
        self.excused = row.is_excused;
        self.maintenance = row.maintenance.map(|period| Maintenance {
            until: period.until,
            reason: printable(&period.reason),
            set_by: printable(&period.set_by),
        });
    }

    /// Whether the instance with this UUID depends on storage that has failed.
    pub fn is_affected(&self, uuid: &str) -> bool {
        self.impact
            .affected_instances
            .iter()
            .any(|instance| instance.uuid == uuid)
    }

    /// Whether the host is silent or dead.
    pub(crate) fn is_silent_or_dead(&self) -> bool {
        matches!(self.liveness, Liveness::Silent | Liveness::Dead)
    }

    /// Returns notices on the host's maintenance, shutdown, rejected messages and aliases, one sentence each.
    pub fn notices(&self, language: Language) -> Vec<String> {
        let mut notices = Vec::new();
        notices.extend(self.maintenance_words(language));
        notices.extend(self.shutdown_words(language));
        notices.extend(self.unusable_words(language));
        if !self.aliases.is_empty() {
            notices.push(tr!(
                language,
                "host-aliases",
                names = self.aliases.join(", ")
            ));
        }
        notices
    }

    /// Describes the host's maintenance period, if it is in one.
    pub fn maintenance_words(&self, language: Language) -> Option<String> {
        let Maintenance {
            until,
            reason,
            set_by,
        } = self.maintenance.as_ref()?;
        let until = until.to_second_text();
        Some(tr!(
            language,
            "host-maintenance",
            until = until,
            reason = reason,
            user = set_by
        ))
    }

    /// Describes the shutdown that the host's agent announced, if any.
    pub(crate) fn shutdown_words(&self, language: Language) -> Option<String> {
        // A reboot stops excusing the host's silence if it takes too long, and a power-off if it leaves instances.
        let key = match self.announced? {
            Shutdown::Stop => "shutdown-stop",
            Shutdown::Reboot if self.excused => "shutdown-reboot",
            Shutdown::Reboot => "shutdown-reboot-overdue",
            Shutdown::Poweroff if self.excused => "shutdown-poweroff",
            Shutdown::Poweroff => "shutdown-poweroff-with-instances",
        };
        Some(language.text(key))
    }

    /// Explains why the host's messages are not used, or returns `None` if they are.
    pub(crate) fn unusable_words(&self, language: Language) -> Option<String> {
        Some(match self.unusable.as_deref()? {
            "delayed" => language.text("evidence-delayed"),
            reason => tr!(language, "evidence-refused", reason = reason),
        })
    }
}

/// Returns the gateways that currently do not answer full-size pings, for which the reading is 0.
fn mtu_failures(rows: &HostRows<'_>) -> Vec<MtuFailure> {
    rows.readings_of_meter(&meters::GATEWAY_MTU)
        .into_iter()
        .filter(|row| is_valid(row) && row.volume == 0.0)
        .map(|row| MtuFailure {
            gateway: metadata_text(row, "gateway").unwrap_or_default(),
            mtu: metadata_text(row, "mtu").and_then(|mtu| mtu.parse().ok()),
            since: row.since,
        })
        .collect()
}

/// How much the ages of rows from different queries of one snapshot can differ, in seconds.
const SKEW_SECONDS: f64 = 0.1;

/// Returns the publishers that still deliver over the storage network although the host reports its storage as lost.
fn working_storage_network_paths(rows: &HostRows<'_>) -> Vec<String> {
    let storage = rows.get(&meters::STORAGE_CONNECTIVITY, rows.host);
    let Some(loss) = storage.filter(|row| row.verdict == ReadingStatus::Down) else {
        return Vec::new();
    };
    // Only a delivery since the loss began contradicts the loss.
    let max_age_seconds = rows.seconds_since_change(loss) + SKEW_SECONDS;
    let has_delivered_since_loss = |publisher: &String| {
        rows.paths
            .iter()
            .any(|row| row.path == *publisher && row.is_fresh && row.age_seconds <= max_age_seconds)
    };
    // The agent lists the publishers whose route leads over the storage network.
    let mut publishers = metadata_texts(Some(loss), "storage_network_paths");
    publishers.retain(has_delivered_since_loss);
    publishers
}

/// Sets every host's liveness from the rows of the SQL view `ha_host`. A host without a row is up.
pub(super) fn set_liveness(details: &mut Details, rows: LivenessRows) {
    // The keys of `details` are sanitised names, so the rows must be looked up by those too.
    let mut rows: LivenessRows = rows
        .into_iter()
        .map(|(host, row)| (printable(&host), row))
        .collect();
    for (host, details) in details {
        details.copy_liveness_row(rows.remove(host).unwrap_or_default());
    }
}

/// The details that a host's liveness alone gives.
impl From<LivenessRow> for HostDetails {
    fn from(row: LivenessRow) -> Self {
        let mut details = HostDetails::default();
        details.copy_liveness_row(row);
        details
    }
}

/// Appends the names of these hosts' affected instances to `words`, a sentence that describes the hosts.
pub(crate) fn append_affected(
    language: Language,
    words: &mut String,
    hosts: &[String],
    details: &Details,
) {
    let instances = hosts
        .iter()
        .filter_map(|host| details.get(host))
        .flat_map(|details| &details.impact.affected_instances);
    if let Some(clause) = affected::describe_instances(language, instances) {
        language.append_clause(words, &clause);
    }
}

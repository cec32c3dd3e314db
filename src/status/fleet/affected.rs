//! Identifies the instances that depend on failed storage.
//!
//! An agent names each disk by its storage, such as `rbd:vms` or `nfs:filer:/export`. What a host has lost is a list of
//! patterns for such names, such as `rbd:`, or `*` for all shared storage. An instance is affected if one of its disks
//! matches, or if it has I/O errors during the loss.
//!
//! Pure: no I/O and no clock.

use ha_model::Name;
use ha_model::storage_probe::{self, ANY_STORAGE, LOST_STORAGE, ProbeKind, UNKNOWN_DISK};
use ha_model::{Place, ReadingStatus, UtcTime, meters};
use ha_support::text::printable;
use serde::Serialize;

use super::instances::{is_shut_off, libvirt_fault};
use super::rows::{HostRows, has_answered, is_valid, metadata_text, metadata_texts};
use super::view::Trouble;
use crate::text::i18n::{Language, NAMED_MAX, tr};

/// An instance that depends on failed storage.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, utoipa::ToSchema)]
pub struct DependentInstance {
    /// Instance UUID.
    pub(crate) uuid: String,
    /// Instance name.
    pub(crate) name: Option<String>,
    /// The host that lost the storage.
    pub(crate) host: String,
    /// The instance's disks on the failed storage, as `KIND:SOURCE`. Empty if only `io_error` shows that it is
    /// affected.
    pub(crate) disks: Vec<String>,
    /// Whether the instance has I/O errors.
    pub(crate) io_error: bool,
}

/// An instance that is or was on a host.
#[derive(Debug, Clone, PartialEq)]
pub struct Resident {
    pub(crate) uuid: String,
    name: Option<String>,
    /// The instance's disks, or `None` if the agent does not report them.
    pub(crate) disks: Option<Vec<String>>,
    /// When the instance entered its last reported state.
    pub(crate) since: UtcTime,
    pub(crate) is_shut_off: bool,
    has_io_error: bool,
    /// When the instance was last reported, if it has left the host.
    pub(crate) gone_after: Option<UtcTime>,
}

impl Resident {
    /// Returns every instance that the host has reported, including those that have left it.
    pub(super) fn all_on_host(rows: &HostRows<'_>) -> impl Iterator<Item = Resident> {
        rows.readings_of_meter(&meters::INSTANCE_STATE)
            .into_iter()
            .map(|row| {
                let reports_disks = row.metadata.contains_key("disks");
                let is_gone = row.place == Some(Place::Gone);
                Resident {
                    uuid: printable(&row.resource_id),
                    name: metadata_text(row, "name"),
                    disks: reports_disks.then(|| metadata_texts(Some(row), "disks")),
                    since: row.since,
                    is_shut_off: is_shut_off(row),
                    has_io_error: libvirt_fault(row) == Some(Trouble::IoError),
                    gone_after: is_gone.then(|| rows.now.before(row.age_seconds)),
                }
            })
    }

    /// Returns how a storage outage affected this instance, or `None` if it did not. `lost` identifies the failed
    /// storage, and `outage_end` is the end of the outage, if it has ended.
    pub(crate) fn affected_by(
        &self,
        host: &str,
        lost: &[String],
        outage_end: Option<UtcTime>,
    ) -> Option<DependentInstance> {
        if lost.is_empty() {
            return None;
        }
        let disks = self.disks_on(lost);
        // I/O errors that began after the outage had ended must have another cause.
        let began_after_outage = outage_end.is_some_and(|end| self.since > end);
        let io_error = self.has_io_error && !began_after_outage;
        if disks.is_empty() && !io_error {
            return None;
        }
        Some(DependentInstance {
            uuid: self.uuid.clone(),
            name: self.name.clone(),
            host: host.to_owned(),
            disks,
            io_error,
        })
    }

    /// Returns the instance's disks that match one of the patterns in `lost`.
    fn disks_on(&self, lost: &[String]) -> Vec<String> {
        let mut matching = Vec::new();
        for disk in self.disks.as_deref().unwrap_or_default() {
            if lost
                .iter()
                .any(|pattern| storage_probe::depends_on(disk, pattern))
            {
                matching.push(disk.clone());
            }
        }
        matching
    }

    /// Whether the agent reports no disk list for the instance, or could not identify the storage of one of its disks.
    fn has_unknown_disks(&self) -> bool {
        match &self.disks {
            Some(disks) => disks.iter().any(|disk| disk.starts_with(UNKNOWN_DISK)),
            None => true,
        }
    }
}

/// The current impact of a host's failed storage on its instances.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, utoipa::ToSchema)]
pub struct Impact {
    /// The storage that has failed, as patterns that match entries of `disks`. An entry that ends in `:` is a prefix,
    /// and `*` stands for all shared storage. A failed NFS server is listed even if the verdict is still `reachable`
    /// because other servers respond.
    pub(crate) lost_storage: Vec<String>,
    /// The instances that have a disk on the failed storage or were paused by I/O errors, sorted by name.
    pub affected_instances: Vec<DependentInstance>,
    /// The UUIDs of additional instances that may be affected, because their disks are unknown.
    pub possibly_affected: Vec<String>,
}

impl Impact {
    /// Computes the impact from the last reported instances. Stale reports are used too, because hung storage often
    /// makes libvirt hang as well.
    pub(super) fn from_rows(rows: &HostRows<'_>) -> Self {
        let mut impact = Impact {
            lost_storage: find_lost_storage(rows),
            ..Impact::default()
        };
        if impact.lost_storage.is_empty() {
            return impact;
        }
        let host = printable(rows.host);
        let present = Resident::all_on_host(rows).filter(|resident| resident.gone_after.is_none());
        for resident in present {
            if let Some(affected) = resident.affected_by(&host, &impact.lost_storage, None) {
                impact.affected_instances.push(affected);
            } else if resident.has_unknown_disks() {
                impact.possibly_affected.push(resident.uuid.clone());
            }
        }
        impact
            .affected_instances
            .sort_by(|a, b| a.label().cmp(b.label()));
        impact
    }
}

impl DependentInstance {
    /// Returns the instance's name, or its UUID if it has no name.
    pub(crate) fn label(&self) -> &str {
        self.name.as_deref().unwrap_or(&self.uuid)
    }
}

/// Returns the storage that a host has lost, as patterns for [`Impact::lost_storage`].
fn find_lost_storage(rows: &HostRows<'_>) -> Vec<String> {
    let down_reading = rows
        .get(&meters::STORAGE_CONNECTIVITY, rows.host)
        .filter(|row| row.verdict == ReadingStatus::Down);
    let mut lost = metadata_texts(down_reading, LOST_STORAGE);
    // A loss that was detected by pings alone names no storage, so assume that all shared storage is lost.
    if down_reading.is_some() && lost.is_empty() {
        lost.push(ANY_STORAGE.to_owned());
    }
    let failed_probes = rows
        .readings_of_meter(&meters::GATEWAY_STATUS)
        .into_iter()
        .filter(|row| is_valid(row) && !has_answered(row))
        .filter_map(|row| rows.strip_host_prefix(&row.resource_id));
    add_storage_of_probes(&mut lost, failed_probes);
    lost
}

/// Extends `lost`, the list of patterns for a host's failed storage, based on the names of the host's failed probes.
pub(crate) fn add_storage_of_probes<'a>(
    lost: &mut Vec<String>,
    failed_probes: impl Iterator<Item = &'a str>,
) {
    let is_storage_unidentified = lost.iter().any(|storage| storage == ANY_STORAGE);
    for probe in failed_probes {
        let kind = ProbeKind::of(probe);
        if kind == ProbeKind::Nfs
            && let Some(server) = storage_probe::server(probe)
        {
            // A failed NFS server is added even if enough other servers respond for the host's storage to count as
            // reachable. Each server holds its own disks, so the others do not help the instances on it.
            lost.push(printable(&format!("nfs:{server}:")));
        } else if kind == ProbeKind::Path && is_storage_unidentified {
            // A mounted directory cannot be read, and it is unknown which storage is behind it. The disks whose storage
            // the agent could not identify are most likely in that directory.
            lost.push(UNKNOWN_DISK.to_owned());
        }
    }
    lost.sort();
    lost.dedup();
}

/// Returns a clause that names the first few instances, or `None` if there are none.
pub(crate) fn describe_instances<'a>(
    language: Language,
    instances: impl Iterator<Item = &'a DependentInstance> + Clone,
) -> Option<String> {
    let is_empty = instances.clone().next().is_none();
    if is_empty {
        return None;
    }
    let io_error_count = instances
        .clone()
        .filter(|instance| instance.io_error)
        .count();
    let labels = instances.map(|instance| Name(instance.label()).to_string());
    let names = language.short_list(labels, NAMED_MAX);
    if io_error_count == 0 {
        Some(tr!(language, "evidence-affected", names = names))
    } else {
        Some(tr!(
            language,
            "evidence-affected-paused",
            names = names,
            count = io_error_count
        ))
    }
}

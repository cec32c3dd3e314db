//! Adds the failed probes and the affected instances to storage loss events.
//!
//! The collector records which storage was lost, along with the state changes. An instance is considered if it was on
//! the host during the event. Whether it was affected is decided from its last reported disks.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use ha_model::storage_probe::{ANY_STORAGE, LOST_STORAGE, is_ping};
use ha_model::{ChangeRow, UtcTime, meters};
use ha_support::text::printable;

use super::event::{Event, EventKind, MERGE_WINDOW_SECONDS};
use crate::fleet::affected::{self, DependentInstance, Resident};
use crate::fleet::snapshot::FleetView;
use crate::text::i18n::{Language, NAMED_MAX, tr};

/// A running instance counts as present during an event if it was last reported at most this many seconds before the
/// event. The value equals two default polling intervals.
const LAST_POLL_SECONDS: f64 = 60.0;

/// Adds details to the storage losses among `events`, which were derived from `changes`. For the hosts that lost their
/// storage, `status` must have the instances, and `changes` also the instances' arrivals since the range began.
pub fn add_storage_details(
    language: Language,
    status: &FleetView,
    events: &mut [Event],
    changes: &[ChangeRow],
) {
    let mut losses = events
        .iter_mut()
        .filter(|event| event.kind == EventKind::StorageLost)
        .peekable();
    // Only storage losses need the histories.
    if losses.peek().is_none() {
        return;
    }
    let mut histories: BTreeMap<&str, HostHistory<'_>> = BTreeMap::new();
    for row in changes {
        histories.entry(&row.reporter).or_default().add(row);
    }
    for loss in losses {
        detail_storage_loss(language, status, &histories, loss);
    }
}

/// Returns the hosts whose instances [`add_storage_details`] needs.
pub fn hosts_that_lost_storage(events: &[Event]) -> BTreeSet<&str> {
    events
        .iter()
        .filter(|event| event.kind == EventKind::StorageLost)
        .flat_map(|event| &event.hosts)
        .map(String::as_str)
        .collect()
}

/// Names the failed probes and the affected instances of a storage loss.
fn detail_storage_loss(
    language: Language,
    status: &FleetView,
    histories: &BTreeMap<&str, HostHistory<'_>>,
    event: &mut Event,
) {
    let mut failed_probes = BTreeSet::new();
    let mut affected_instances = Vec::new();
    let empty_history = HostHistory::default();
    for host in &event.hosts {
        let history = histories.get(host.as_str()).unwrap_or(&empty_history);
        failed_probes.extend(history.failed_probes(event));
        affected_instances.extend(history.affected_instances(status, host, event));
    }

    if !failed_probes.is_empty() {
        let names = language.short_list(failed_probes.into_iter().map(printable), NAMED_MAX);
        let clause = tr!(language, "event-failed-probes", names = names);
        language.append_clause(&mut event.words, &clause);
    }
    if let Some(clause) = affected::describe_instances(language, affected_instances.iter()) {
        language.append_clause(&mut event.words, &clause);
    }
    event.affected_instances = affected_instances;
}

/// The changes of one host that concern its storage and instances.
#[derive(Default)]
struct HostHistory<'a> {
    /// The names of the lost storage, such as `rbd:`, with the times at which they were reported, oldest first.
    lost_storage: Vec<(UtcTime, &'a str)>,
    /// The status changes of services and paths with their times, oldest first.
    probe_changes: Vec<(UtcTime, ProbeChange<'a>)>,
    /// When each instance was first reported, by UUID, unless that was before the range.
    arrivals: BTreeMap<&'a str, UtcTime>,
}

/// The new status of a service or path probe.
#[derive(Clone, Copy)]
struct ProbeChange<'a> {
    name: &'a str,
    has_failed: bool,
}

impl<'a> HostHistory<'a> {
    /// Adds a change if it concerns lost storage, an instance, or a service or path probe.
    fn add(&mut self, row: &'a ChangeRow) {
        if row.meter == LOST_STORAGE {
            self.lost_storage.push((row.since, &row.resource_id));
        } else if row.meter == meters::INSTANCE_STATE.name {
            // A change without a previous value is the instance's first reading on this host.
            if row.before.is_none() {
                self.arrivals.entry(&row.resource_id).or_insert(row.since);
            }
        } else if row.meter == meters::GATEWAY_STATUS.name
            && let Some((_, name)) = row.resource_id.split_once('/')
            && !is_ping(name)
        {
            // Status 0 means that the probe was answered.
            let has_failed = row.volume != 0.0;
            self.probe_changes
                .push((row.since, ProbeChange { name, has_failed }));
        }
    }

    /// Returns the probes that failed during the event. Also includes probes that failed shortly before the event and
    /// had not recovered when it began.
    fn failed_probes(&self, event: &Event) -> impl Iterator<Item = &'a str> + use<'a> {
        let shortly_before = event.at.before(MERGE_WINDOW_SECONDS);
        let mut failed = BTreeSet::new();
        for (at, ProbeChange { name, has_failed }) in
            entries_between(&self.probe_changes, shortly_before, event.until)
        {
            let is_before_event = at <= event.at;
            if has_failed {
                failed.insert(name);
            } else if is_before_event {
                failed.remove(name);
            }
        }
        failed.into_iter()
    }

    /// Returns the instances on `host` that depended on the storage that was lost in the event.
    fn affected_instances(
        &self,
        status: &FleetView,
        host: &str,
        event: &Event,
    ) -> Vec<DependentInstance> {
        let Some(details) = status.host_details.get(host) else {
            return Vec::new();
        };
        let lost = self.storage_lost_in(event, &details.impact.lost_storage);
        let mut affected: Vec<DependentInstance> = details
            .residents
            .iter()
            .filter(|instance| self.arrived_before_end_of(instance, event))
            .filter(|instance| !left_before_start_of(instance, event))
            .filter_map(|instance| instance.affected_by(host, &lost, event.until))
            .collect();
        affected.sort_by(|a, b| a.label().cmp(b.label()));
        affected
    }

    /// Returns the names of the storage that the host lost in the event. `lost_now` is what it lacks at present.
    fn storage_lost_in(&self, event: &Event, lost_now: &[String]) -> Vec<String> {
        let mut lost: Vec<String> = entries_between(&self.lost_storage, event.at, event.until)
            .map(|(_, storage)| printable(storage))
            .collect();
        let is_ongoing = event.until.is_none();
        if is_ongoing {
            lost.extend_from_slice(lost_now);
        }
        // If there is no record of which storage was lost, assume that all shared storage was. Such a loss was detected
        // by pings alone, or was stored by an older collector.
        if lost.is_empty() && self.failed_probes(event).next().is_none() {
            lost.push(ANY_STORAGE.to_owned());
        }
        affected::add_storage_of_probes(&mut lost, self.failed_probes(event));
        lost
    }

    /// Whether the instance came to the host before the event ended.
    fn arrived_before_end_of(&self, instance: &Resident, event: &Event) -> bool {
        let Some(event_end) = event.until else {
            // The event is ongoing.
            return true;
        };
        let arrived_at = self.arrivals.get(instance.uuid.as_str());
        arrived_at.is_none_or(|at| *at <= event_end)
    }
}

/// Whether the instance had left the host when the event began.
fn left_before_start_of(instance: &Resident, event: &Event) -> bool {
    let Some(last_seen_at) = instance.gone_after else {
        // The instance is still on the host.
        return false;
    };
    // An instance that migrates or is deleted is last reported as shut off, so that report marks when it left. An
    // instance that was last reported in another state may have stayed on the host for some time after that report.
    let grace_seconds = if instance.is_shut_off {
        0.0
    } else {
        LAST_POLL_SECONDS
    };
    last_seen_at < event.at.before(grace_seconds)
}

/// Returns the entries from `from` to `until`, or to the end if `until` is `None`.
fn entries_between<T: Copy>(
    entries: &[(UtcTime, T)],
    from: UtcTime,
    until: Option<UtcTime>,
) -> impl Iterator<Item = (UtcTime, T)> {
    let first = entries.partition_point(|(at, _)| *at < from);
    entries
        .iter()
        .skip(first)
        .copied()
        .take_while(move |(at, _)| until.is_none_or(|until| *at <= until))
}

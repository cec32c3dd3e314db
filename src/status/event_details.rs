//! Adds the failed probes and the affected instances to storage loss events.
//!
//! The collector records which storage was lost, along with the state changes. An instance is considered if it was on
//! the host during the event. Whether it was affected is decided from its last reported disks.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use ha_model::storage_probe::{ANY_STORAGE, LOST_STORAGE, is_ping};
use ha_model::{ChangeRow, UtcTime, meters};
use ha_support::text::printable;
use serde::Serialize;

use super::affected::{self, DependentInstance, Resident};
use super::details::FleetStatus;
use super::event::{Event, EventKind, MERGE_WINDOW_SECONDS, NAMED_MAX};
use super::i18n::{Language, tr};

/// A running instance counts as present during an event if it was last reported at most this many seconds before the
/// event. The value equals two default polling intervals.
const LAST_POLL_SECONDS: f64 = 60.0;

/// A past or ongoing event, with the instances that it affected.
#[derive(Debug, Clone, PartialEq, Serialize, utoipa::ToSchema)]
pub struct DetailedEvent {
    #[serde(flatten)]
    pub event: Event,
    /// For `storage_lost`, the instances that depended on the lost storage, sorted by host and name. Otherwise empty.
    pub(crate) affected_instances: Vec<DependentInstance>,
}

impl Deref for DetailedEvent {
    type Target = Event;

    fn deref(&self) -> &Event {
        &self.event
    }
}

/// Adds details to events that were derived from `changes`, which cover the time up to `end`.
pub fn with_details(
    language: Language,
    status: &FleetStatus,
    events: Vec<Event>,
    changes: &[ChangeRow],
    end: UtcTime,
) -> Vec<DetailedEvent> {
    let mut histories: BTreeMap<&str, History<'_>> = BTreeMap::new();
    if events
        .iter()
        .any(|event| event.kind == EventKind::StorageLost)
    {
        for row in changes {
            histories.entry(&row.observer).or_default().add(row);
        }
    }
    let none = History::default();
    let detail = |mut event: Event| {
        let (mut failed, mut affected_instances) = (BTreeSet::new(), Vec::new());
        for host in event
            .hosts
            .iter()
            .filter(|_| event.kind == EventKind::StorageLost)
        {
            let history = histories.get(host.as_str()).unwrap_or(&none);
            failed.extend(history.failed_probes(&event));
            affected_instances.extend(history.affected(status, host, &event, end));
        }
        let failed = (!failed.is_empty()).then(|| {
            let names = failed.into_iter().map(|name| (printable(name), 1));
            tr!(
                language,
                "event-failed-probes",
                names = language.some_of(names, NAMED_MAX)
            )
        });
        let instances = affected::clause(language, affected_instances.iter());
        for clause in failed.into_iter().chain(instances) {
            event.words += &(language.text("list-clauses") + &clause);
        }
        DetailedEvent {
            event,
            affected_instances,
        }
    };
    events.into_iter().map(detail).collect()
}

/// The changes of one host that concern its storage and instances.
#[derive(Default)]
struct History<'a> {
    /// The entries of `lost_storage` with the times at which they were reported, oldest first.
    losses: Vec<(UtcTime, &'a str)>,
    /// The status changes of services and paths, each with its time and whether it is a failure, oldest first.
    statuses: Vec<(UtcTime, (&'a str, bool))>,
    /// The instances that have a state change in the range. The value is the time at which the instance arrived on the
    /// host, or `None` if the changes don't include its arrival.
    arrivals: BTreeMap<&'a str, Option<UtcTime>>,
}

impl<'a> History<'a> {
    fn add(&mut self, row: &'a ChangeRow) {
        if row.meter == LOST_STORAGE {
            self.losses.push((row.since, &row.resource_id));
        } else if row.meter == meters::INSTANCE_STATE.name {
            let arrival = row.before.is_none().then_some(row.since);
            self.arrivals.entry(&row.resource_id).or_insert(arrival);
        } else if row.meter == meters::GATEWAY_STATUS.name
            && let Some((_, name)) = row.resource_id.split_once('/')
            && !is_ping(name)
        {
            self.statuses.push((row.since, (name, row.volume != 0.0)));
        }
    }

    /// Returns the probes that failed during the event. Also includes probes that failed shortly before the event and
    /// had not recovered when it began.
    fn failed_probes(&self, event: &Event) -> impl Iterator<Item = &'a str> {
        let start = event.at.before(MERGE_WINDOW_SECONDS);
        let mut failed = BTreeSet::new();
        for (at, (name, has_failed)) in between(&self.statuses, start, event.until) {
            if has_failed {
                failed.insert(name);
            } else if at <= event.at {
                failed.remove(name);
            }
        }
        failed.into_iter()
    }

    fn affected(
        &self,
        status: &FleetStatus,
        host: &str,
        event: &Event,
        end: UtcTime,
    ) -> Vec<DependentInstance> {
        let Some(details) = status.host_details.get(host) else {
            return Vec::new();
        };
        let mut lost = Vec::from_iter(
            between(&self.losses, event.at, event.until).map(|(_, entry)| printable(entry)),
        );
        if event.until.is_none() {
            lost.extend(details.impact.lost_storage.iter().cloned());
        }
        // If there is no record of which storage was lost, assume that all shared storage was. Such a loss was detected
        // by pings alone, or was stored by an older collector.
        if lost.is_empty() && self.failed_probes(event).next().is_none() {
            lost.push(ANY_STORAGE.to_owned());
        }
        affected::widen(&mut lost, self.failed_probes(event));
        let residents = details.residents.iter();
        let present = residents.filter(|one| self.was_present(one, event, end));
        let mut affected =
            Vec::from_iter(present.filter_map(|one| one.affected_by(host, &lost, event.until)));
        affected.sort_by(|a, b| a.label().cmp(b.label()));
        affected
    }

    fn was_present(&self, resident: &Resident, event: &Event, end: UtcTime) -> bool {
        let has_arrived = match self.arrivals.get(resident.uuid.as_str()) {
            Some(Some(arrival)) => event.until.is_none_or(|until| *arrival <= until),
            Some(None) => true,
            // The instance has no state change in the range, so it arrived on the host either before the range or after
            // it.
            None => resident.since < end || event.until.is_none(),
        };
        // An instance that migrates or is deleted is last reported as shut off.
        let slack = if resident.is_shut_off {
            0.0
        } else {
            LAST_POLL_SECONDS
        };
        has_arrived
            && resident
                .gone_after
                .is_none_or(|seen| seen >= event.at.before(slack))
    }
}

/// Returns the entries from `from` to `until`, or to the end if `until` is `None`.
fn between<T: Copy>(
    all: &[(UtcTime, T)],
    from: UtcTime,
    until: Option<UtcTime>,
) -> impl Iterator<Item = (UtcTime, T)> {
    let later = all.iter().skip(all.partition_point(|(at, _)| *at < from));
    later
        .copied()
        .take_while(move |(at, _)| until.is_none_or(|until| *at <= until))
}

//! Holds the latest result of each kind of read about a host.
//!
//! The decider requests a read in one step, and finds its result here in a later one. A [`Finished`] holds the value or
//! the failure, with the request's ID and times. IDs only grow, so they show whether a read was requested before or
//! after an event.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ha_model::UtcTime;

use super::requests::Finished;
use crate::{
    Action, BmcLog, CephCluster, ConnectionQuery, Connections, Departure, GuestList, Host, Outcome,
    POWER_AGE_MAX, Power, Preflight, Resources, Survey, between,
};

/// The results of the reads about one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Reads {
    /// The latest power reading of each fence level.
    power: BTreeMap<String, Finished<Power>>,
    /// By level, when the current series of "off" readings began.
    off_since: BTreeMap<String, UtcTime>,
    /// By level, when the latest "on" reading was requested.
    last_on_at: BTreeMap<String, UtcTime>,
    /// The latest entries of the BMC's event log, which may show a crash.
    bmc_log: Option<Finished<BmcLog>>,
    /// The daemons and the blocklist of the host's Ceph cluster.
    ceph: Option<Finished<CephCluster>>,
    /// The addresses in Ceph's blocklist.
    blocklist: Option<Finished<BTreeSet<IpAddr>>>,
    survey: Option<Finished<Arc<Survey>>>,
    /// The additional instances that were requested in `survey`.
    looked_up_ids: Vec<String>,
    /// The guests that the host's agent reports, read without asking Nova.
    guests: Option<Finished<GuestList>>,
    /// For each instance that has left the host, whether a Nova request for it may still be queued for that host.
    queued: Option<Finished<BTreeMap<String, Departure>>>,
    /// Whether the host has announced that it is writing a kernel crash dump.
    kdump: Option<Finished<bool>>,
    /// The latest reading of each instance's ports and volumes. A failed read is stored as a reading that says so.
    connections: BTreeMap<String, Finished<Connections>>,
    /// The free resources of each of Placement's providers.
    room: Option<Finished<BTreeMap<String, Resources>>>,
    rights: Option<Finished<Arc<Preflight>>>,
    /// Reads with a request ID up to this value were sent before the incident's current phase began.
    last_request_before_phase: u64,
    /// Reads up to this ID are too old to act on. It is lower than `last_request_before_phase` if the current phase may
    /// use some reads of the previous one.
    last_outdated_request: u64,
}

impl Reads {
    pub(crate) fn bmc_log(&self) -> Option<&Finished<BmcLog>> {
        self.bmc_log.as_ref()
    }

    pub(crate) fn ceph(&self) -> Option<&Finished<CephCluster>> {
        self.ceph.as_ref()
    }

    pub(crate) fn blocklist(&self) -> Option<&Finished<BTreeSet<IpAddr>>> {
        self.blocklist.as_ref()
    }

    pub(crate) fn guests(&self) -> Option<&Finished<GuestList>> {
        self.guests.as_ref()
    }

    pub(crate) fn queued(&self) -> Option<&Finished<BTreeMap<String, Departure>>> {
        self.queued.as_ref()
    }

    pub(crate) fn kdump(&self) -> Option<&Finished<bool>> {
        self.kdump.as_ref()
    }

    pub(crate) fn room(&self) -> Option<&Finished<BTreeMap<String, Resources>>> {
        self.room.as_ref()
    }

    pub(crate) fn rights(&self) -> Option<&Finished<Arc<Preflight>>> {
        self.rights.as_ref()
    }

    pub(crate) fn last_request_before_phase(&self) -> u64 {
        self.last_request_before_phase
    }

    pub(crate) fn last_outdated_request(&self) -> u64 {
        self.last_outdated_request
    }

    pub(crate) fn power(&self, level: &str) -> Option<&Finished<Power>> {
        self.power.get(level)
    }

    pub(crate) fn off_since(&self, level: &str) -> Option<UtcTime> {
        self.off_since.get(level).copied()
    }

    pub(crate) fn last_on_at(&self, level: &str) -> Option<UtcTime> {
        self.last_on_at.get(level).copied()
    }

    pub(crate) fn is_any_level_off(&self) -> bool {
        !self.off_since.is_empty()
    }

    pub(crate) fn connections(&self, instance: &str) -> Option<&Finished<Connections>> {
        self.connections.get(instance)
    }

    /// The latest survey, even if it failed.
    pub(crate) fn last_survey(&self) -> Option<&Finished<Arc<Survey>>> {
        self.survey.as_ref()
    }

    /// The latest survey, if it succeeded.
    pub(crate) fn survey(&self) -> Option<&Arc<Survey>> {
        self.survey.as_ref()?.result.as_ref().ok()
    }

    /// The instances that the latest survey has looked up by ID. One of them that it lacks no longer exists.
    pub(crate) fn looked_up_ids(&self) -> &[String] {
        &self.looked_up_ids
    }

    /// The result of the latest permission test, if that test could be run.
    pub(crate) fn preflight(&self) -> Option<Arc<Preflight>> {
        self.rights.as_ref()?.result.clone().ok()
    }

    /// Stores the result of a read of this host. Ignores any other action.
    pub(crate) fn record(&mut self, action: Action, finished: Finished<Outcome>) {
        match action {
            Action::Survey { instances, .. } => {
                self.looked_up_ids = instances;
                self.survey = Some(finished.try_map(sorted_survey));
            }
            Action::ListGuests => self.guests = Some(finished.try_map(Outcome::try_as_guests)),
            Action::FindQueued { departures, .. } => {
                self.queued = Some(finished.try_map(|outcome| with_queued(departures, outcome)));
            }
            Action::PowerStatus { level } => {
                self.record_power(level, finished.try_map(Outcome::try_as_power));
            }
            Action::ReadBmcLog { .. } => {
                self.bmc_log = Some(finished.try_map(Outcome::try_as_bmc_log));
            }
            Action::InspectCeph { .. } => self.ceph = Some(finished.try_map(Outcome::try_as_ceph)),
            Action::ReadBlocklist { .. } => {
                self.blocklist = Some(finished.try_map(Outcome::try_as_blocked));
            }
            Action::AwaitKdump => self.kdump = Some(finished.try_map(Outcome::try_as_kdump)),
            Action::CheckRights { .. } => {
                self.rights =
                    Some(finished.try_map(|outcome| outcome.try_as_preflight().map(Arc::new)));
            }
            Action::MeasureRoom => self.room = Some(finished.try_map(Outcome::try_as_room)),
            Action::ReadConnections { queries } => {
                self.record_connections(queries, &finished.try_map(Outcome::try_as_connections));
            }
            _ => {}
        }
    }

    /// Stores a power reading of one fence level, and updates since when that level has reported off.
    fn record_power(&mut self, level: String, reading: Finished<Power>) {
        // `off_since` is the start of an unbroken series of "off" readings. Any other result ends the series. So does a
        // pause of over `POWER_AGE_MAX` between two readings, because the host may have been on meanwhile.
        let series_start = self.off_since.remove(&level);
        if reading.result == Ok(Power::Off) {
            let has_no_gap = self.power.get(&level).is_some_and(|previous| {
                let unobserved_for = between(previous.at, reading.sent_at);
                unobserved_for <= POWER_AGE_MAX
            });
            let off_since = match series_start {
                Some(start) if has_no_gap => start,
                _ => reading.at,
            };
            self.off_since.insert(level.clone(), off_since);
        } else if reading.result.is_ok() {
            self.last_on_at.insert(level.clone(), reading.sent_at);
        }
        self.power.insert(level, reading);
    }

    /// Splits one read into a reading for each instance that it asked for.
    fn record_connections(
        &mut self,
        queries: Vec<ConnectionQuery>,
        read: &Finished<BTreeMap<String, Connections>>,
    ) {
        for query in queries {
            let connections = match &read.result {
                Ok(found) => found
                    .get(&query.instance)
                    .cloned()
                    .unwrap_or_else(|| Connections::unavailable("no answer")),
                Err(failure) => Connections::unavailable(&failure.message),
            };
            let reading = Finished {
                id: read.id,
                sent_at: read.sent_at,
                at: read.at,
                result: Ok(connections),
            };
            self.connections.insert(query.instance, reading);
        }
    }

    /// Discards the stored results that newer evidence contradicts. For example, a BMC's "off" no longer counts once
    /// the host has sent a heartbeat after it.
    pub(crate) fn discard_contradicted(&mut self, host: &Host, now: UtcTime) {
        // A host that sends heartbeats has not crashed.
        if host.is_alive() {
            self.kdump = None;
            self.bmc_log = None;
        }
        // A host that responds is not off. But one that has just missed a heartbeat still counts as responding for some
        // seconds, although it may have lost power.
        if host.responds() && !host.is_late() {
            self.off_since.clear();
        }
        // The host was on at its last heartbeat or ping reply, so a series that began before that is wrong.
        let last_response_at = host.silent_since().max(host.late_since);
        if let Some(last_response_at) = last_response_at {
            self.off_since
                .retain(|_, off_since| *off_since >= last_response_at);
        }
        // A series that begins in the future predates a clock that was set back, so its length is unknown.
        self.off_since.retain(|_, at| *at <= now);
    }

    /// Notes that the incident has entered a new phase. The reads up to `last_request_id` count as outdated, unless
    /// `keeps_reads` is set.
    pub(crate) fn on_phase_change(&mut self, last_request_id: u64, keeps_reads: bool) {
        self.last_request_before_phase = last_request_id;
        if !keeps_reads {
            self.last_outdated_request = last_request_id;
        }
    }

    /// Counts the reads up to this request as outdated. Later ones may be used, even if an earlier phase has sent them.
    pub(crate) fn outdate_up_to(&mut self, last_request_id: u64) {
        self.last_outdated_request = last_request_id;
    }

    pub(crate) fn take_ceph(&mut self) -> Option<Finished<CephCluster>> {
        self.ceph.take()
    }

    pub(crate) fn discard_blocklist_up_to(&mut self, last_request_id: u64) {
        self.blocklist.take_if(|read| read.id <= last_request_id);
    }

    pub(crate) fn discard_connections(&mut self, instance: &str) {
        self.connections.remove(instance);
    }

    pub(crate) fn discard_off_series(&mut self) {
        self.off_since.clear();
    }

    pub(crate) fn discard_power(&mut self) {
        self.power.clear();
    }

    pub(crate) fn discard_survey(&mut self) {
        self.survey = None;
    }

    pub(crate) fn discard_rights(&mut self) {
        self.rights = None;
    }

    pub(crate) fn discard_room(&mut self) {
        self.room = None;
    }
}

/// Extracts the survey from a reply, sorted by instance; None if the reply is of another kind.
fn sorted_survey(outcome: Outcome) -> Option<Arc<Survey>> {
    let survey = outcome.try_as_survey()?;
    Some(Arc::new(survey.sorted()))
}

/// Stores in each departure what the reply found queued for its instance. None if the reply is of another kind, or
/// omits an instance.
fn with_queued(
    mut departures: BTreeMap<String, Departure>,
    outcome: Outcome,
) -> Option<BTreeMap<String, Departure>> {
    let mut queued_by_instance = outcome.try_as_queued()?;
    for (id, departure) in &mut departures {
        departure.queued = queued_by_instance.remove(id)?;
    }
    Some(departures)
}

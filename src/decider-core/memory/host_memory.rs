//! Holds the volatile state of a host that is not healthy. A new leader rebuilds it by repeating the reads.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ha_model::UtcTime;

use super::duplicates::Sightings;
use super::faulty_paths::FaultyPaths;
use super::requests::Finished;
use super::stopwatch::Stopwatch;
use super::storage_loss::Losses;
use super::waits::Waits;
use crate::{
    Action, BmcLog, CephCluster, ConnectionQuery, Connections, Departure, Gate, GuestList, Outcome,
    POWER_AGE_MAX, Power, Preflight, Resources, Survey, Verdict, between,
};

/// The volatile state of one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct HostMemory {
    pub(crate) since: UtcTime,
    /// The host's boot ID when the failure began.
    pub(crate) boot_id: Option<String>,
    /// When the host's current outage began. A gap in the evidence does not end an outage.
    pub(crate) down_since: Option<UtcTime>,
    /// The start of an outage that another host shared for the whole grace period. It counts as shared from then on,
    /// whatever becomes of that host.
    pub(crate) shared_outage: Option<UtcTime>,
    /// Whether the host has been unreachable or has announced a reboot since its agent last reported.
    pub(crate) may_have_rebooted: bool,
    /// When the host's service was last down, or the host was excused and so not surveyed, if that was recent.
    pub(crate) service_down_at: Option<UtcTime>,
    /// When the incident last had a need other than the watchdog's.
    pub(crate) needed_at: Option<UtcTime>,
    /// Whether a survey has shown that the host has no instances.
    pub(crate) is_empty: bool,
    /// When a new boot was first seen. It is set only until the guests to restart are known.
    pub(crate) booted_at: Option<UtcTime>,
    /// When a device, Ceph or an operator last confirmed to this leader that the host is fenced.
    pub(crate) confirmed_at: Option<UtcTime>,
    /// Whether Nova last showed an evacuation from the host that its nova-compute has not cleaned up.
    pub(crate) is_evacuated: bool,
    /// When the host was last in the state that `releasing` wants.
    pub(crate) restored_at: Option<UtcTime>,
    pub(crate) waits: Waits,
    /// The latest verdict and the time at which it was first reached.
    pub(crate) verdict: Option<(Verdict, UtcTime)>,
    /// The latest verdict in the journal.
    pub(crate) logged: Verdict,
    /// The gates that were closed when closed gates were last journalled.
    pub(crate) held_by: Vec<Gate>,
    pub(crate) healthy_since: Option<UtcTime>,
    /// When a ping was last answered.
    pub(crate) answered_at: Option<UtcTime>,
    pub(crate) unreachable: Stopwatch,
    /// When its loss of storage was last taken for filtered pings.
    pub(crate) filtered_at: Option<UtcTime>,
    /// Whether the silent host's BMC has reported off, or has not answered.
    pub(crate) was_unpowered: bool,
    /// When the host first showed power after that, in this outage or since its fence.
    pub(crate) powered_at: Option<UtcTime>,
    pub(crate) duplicates: Sightings,
    pub(crate) losses: Losses,
    pub(crate) faulty_paths: FaultyPaths,
    pub(crate) power: BTreeMap<String, Finished<Power>>,
    /// By level, when the current series of "off" readings began.
    pub(crate) off_since: BTreeMap<String, UtcTime>,
    pub(crate) bmc_log: Option<Finished<BmcLog>>,
    pub(crate) ceph: Option<Finished<CephCluster>>,
    pub(crate) blocked: Option<Finished<BTreeSet<IpAddr>>>,
    pub(crate) survey: Option<Finished<Arc<Survey>>>,
    /// The additional instances that were requested in `survey`.
    pub(crate) surveyed: Vec<String>,
    pub(crate) guests: Option<Finished<GuestList>>,
    /// The latest search for queued requests: the departures that it covered, each with its result.
    pub(crate) queued: Option<Finished<BTreeMap<String, Departure>>>,
    pub(crate) kdump: Option<Finished<bool>>,
    /// The latest reading of each instance's ports and volumes. A failed read is stored as a reading that says so.
    pub(crate) connections: BTreeMap<String, Finished<Connections>>,
    /// The latest attempt at each effect.
    pub(crate) attempts: BTreeMap<Action, Attempt>,
    /// How often each of those effects has been attempted in the current phase.
    pub(crate) attempt_counts: BTreeMap<Action, u32>,
    /// Reads with a request ID up to this value were sent before the incident's current phase began.
    pub(crate) phase_mark: u64,
    /// Like `phase_mark`, except that reads since the fence was confirmed remain valid for the evacuation.
    pub(crate) read_mark: u64,
    pub(crate) round: FenceRound,
    /// The survey that first showed nothing left to evacuate.
    pub(crate) settled_survey: Option<u64>,
    /// The number of target hosts in the previous step.
    pub(crate) targets: Option<usize>,
    /// When `explain` began to wait for a survey.
    pub(crate) explaining_since: Option<UtcTime>,
    /// When the checks of a drain started.
    pub(crate) planning_since: Option<UtcTime>,
    pub(crate) room: Option<Finished<BTreeMap<String, Resources>>>,
    /// When the checks of a drill started.
    pub(crate) drill_since: Option<UtcTime>,
    pub(crate) rights: Option<Finished<Arc<Preflight>>>,
}

/// An effect that was sent.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Attempt {
    Pending,
    /// The result, and the last request ID at the time the effect ended.
    Ended(Finished<()>, u64),
}

/// One pass through a host's fence levels.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct FenceRound {
    /// The levels that failed in this round.
    pub(crate) failed: Vec<String>,
    /// When the current level first reported off after its `off`. Unlike `HostMemory::off_since`, this dates a
    /// contradiction.
    pub(crate) off_at: Option<UtcTime>,
    /// Reads with a greater request ID were sent after the host was seen off, so the evacuation may use them.
    pub(crate) off_mark: Option<u64>,
    /// When the last remaining level of this round failed.
    pub(crate) exhausted_at: Option<UtcTime>,
    /// Whether this or an earlier round failed.
    pub(crate) has_failed: bool,
    /// Whether the storage level precedes the power levels.
    pub(crate) is_storage_first: bool,
    /// A power level that did not answer during the grace period, and is therefore tried last.
    pub(crate) deferred: Option<String>,
    /// When the storage level began to wait for Ceph to mark the host's daemons as down.
    pub(crate) awaits_ceph_since: Option<UtcTime>,
    /// When the last attempt to blocklist a host that is already off ended.
    pub(crate) reinforced_at: Option<UtcTime>,
}

impl HostMemory {
    /// Stores the result of an action on this host. `mark` is the last request ID so far.
    pub(crate) fn record(&mut self, action: Action, finished: Finished<Outcome>, mark: u64) {
        match action {
            Action::Survey { instances, .. } => {
                self.surveyed = instances;
                let survey = |outcome: Outcome| Some(Arc::new(outcome.try_as_survey()?.sorted()));
                self.survey = Some(finished.narrow(survey));
            }
            Action::ListGuests => self.guests = Some(finished.narrow(Outcome::try_as_guests)),
            Action::FindQueued { mut departures, .. } => {
                self.queued = Some(finished.narrow(|outcome| {
                    let mut found = outcome.try_as_queued()?;
                    for (id, departure) in &mut departures {
                        departure.queued = found.remove(id)?;
                    }
                    Some(departures)
                }));
            }
            Action::PowerStatus { level } => {
                self.record_power(level, finished.narrow(Outcome::try_as_power));
            }
            Action::ReadBmcLog { .. } => {
                self.bmc_log = Some(finished.narrow(Outcome::try_as_bmc_log));
            }
            Action::InspectCeph { .. } => self.ceph = Some(finished.narrow(Outcome::try_as_ceph)),
            Action::ReadBlocklist { .. } => {
                self.blocked = Some(finished.narrow(Outcome::try_as_blocked));
            }
            Action::AwaitKdump => self.kdump = Some(finished.narrow(Outcome::try_as_kdump)),
            Action::CheckRights { .. } => {
                self.rights =
                    Some(finished.narrow(|outcome| outcome.try_as_preflight().map(Arc::new)));
            }
            Action::MeasureRoom => self.room = Some(finished.narrow(Outcome::try_as_room)),
            Action::ReadConnections { queries } => {
                self.record_connections(queries, &finished.narrow(Outcome::try_as_connections));
            }
            effect => {
                if let Some(attempt) = self.attempts.get_mut(&effect) {
                    *attempt = Attempt::Ended(finished.narrow(|_| Some(())), mark);
                }
            }
        }
    }

    fn record_power(&mut self, level: String, reading: Finished<Power>) {
        // Any other result ends a series of "off" readings, and so does a gap, in which the host may have been on.
        let series_start = self.off_since.remove(&level);
        if reading.result == Ok(Power::Off) {
            let has_no_gap = self
                .power
                .get(&level)
                .is_some_and(|previous| between(previous.at, reading.sent_at) <= POWER_AGE_MAX);
            let off_since = match series_start {
                Some(start) if has_no_gap => start,
                _ => reading.at,
            };
            self.confirmed_at = Some(reading.at);
            self.off_since.insert(level.clone(), off_since);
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

    /// Records that an effect is being sent.
    pub(crate) fn begin_attempt(&mut self, action: &Action) {
        let count = self.attempt_count(action) + 1;
        self.attempt_counts.insert(action.clone(), count);
        self.attempts.insert(action.clone(), Attempt::Pending);
    }

    /// How often an effect has been attempted since it was last removed from `attempts`.
    pub(crate) fn attempt_count(&self, action: &Action) -> u32 {
        if self.attempts.contains_key(action) {
            self.attempt_counts.get(action).copied().unwrap_or(1)
        } else {
            0
        }
    }

    /// When a level last accepted `on` in the current phase.
    pub(crate) fn switched_on_at(&self) -> Option<UtcTime> {
        let times = self.attempts.iter().filter_map(|attempt| match attempt {
            (Action::PowerOn { .. }, Attempt::Ended(ended, _)) if ended.result.is_ok() => {
                Some(ended.at)
            }
            _ => None,
        });
        times.max()
    }

    pub(crate) fn verdict(&self) -> Option<Verdict> {
        self.verdict.map(|(verdict, _)| verdict)
    }

    pub(crate) fn preflight(&self) -> Option<Arc<Preflight>> {
        self.rights.as_ref()?.result.clone().ok()
    }

    /// The latest survey, if it succeeded.
    pub(crate) fn survey(&self) -> Option<&Arc<Survey>> {
        self.survey.as_ref()?.result.as_ref().ok()
    }
}

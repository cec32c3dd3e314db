//! Holds the volatile state of a host that is not healthy. A new leader rebuilds it by repeating the reads.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::actions::{Action, CephCluster, GuestList, Outcome, Power, Survey};
use super::bmc_log::BmcLog;
use super::cloud::Resources;
use super::explanation::Gate;
use super::faulty_paths::FaultyPaths;
use super::preflight::Preflight;
use super::records::Verdict;
use super::requests::Finished;
use super::storage_loss::Losses;
use super::timer::{POWER_AGE_MAX, between};
use super::waits::Waits;
use crate::model::UtcTime;

/// The volatile state of one host.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Watch {
    pub(super) since: UtcTime,
    /// The host's boot ID when the failure began.
    pub(super) boot_id: Option<String>,
    /// When the host's current outage began. A gap in the evidence does not end an outage.
    pub(super) down_since: Option<UtcTime>,
    /// Whether a survey has shown that the host has no instances.
    pub(super) is_empty: bool,
    /// When a new boot was first seen. It is set only until the guests to restart are known.
    pub(super) booted_at: Option<UtcTime>,
    /// When a device, Ceph or an operator last confirmed to this leader that the host is fenced.
    pub(super) confirmed_at: Option<UtcTime>,
    pub(super) waits: Waits,
    /// The latest verdict and the time at which it was first reached.
    pub(super) verdict: Option<(Verdict, UtcTime)>,
    /// The latest verdict in the journal.
    pub(super) logged: Verdict,
    /// The gates that were closed when closed gates were last journalled.
    pub(super) held_by: Vec<Gate>,
    pub(super) healthy_since: Option<UtcTime>,
    /// When a ping was last answered.
    pub(super) answered_at: Option<UtcTime>,
    pub(super) losses: Losses,
    pub(super) faulty_paths: FaultyPaths,
    pub(super) power: BTreeMap<String, Finished<Power>>,
    /// By level, when the current series of "off" readings began.
    pub(super) off_since: BTreeMap<String, UtcTime>,
    pub(super) bmc_log: Option<Finished<BmcLog>>,
    pub(super) ceph: Option<Finished<CephCluster>>,
    pub(super) blocked: Option<Finished<BTreeSet<IpAddr>>>,
    pub(super) survey: Option<Finished<Survey>>,
    /// The additional instances that were requested in `survey`.
    pub(super) surveyed: Vec<String>,
    pub(super) guests: Option<Finished<GuestList>>,
    pub(super) kdump: Option<Finished<bool>>,
    /// The latest attempt at each effect.
    pub(super) attempts: BTreeMap<Action, Attempt>,
    /// Reads with a request ID up to this value were sent before the incident's current phase began.
    pub(super) phase_mark: u64,
    /// Like `phase_mark`, except that reads since the fence was confirmed remain valid for the evacuation.
    pub(super) read_mark: u64,
    pub(super) round: FenceRound,
    /// The survey that first showed nothing left to evacuate.
    pub(super) settled_survey: Option<u64>,
    /// The number of target hosts in the previous step.
    pub(super) targets: Option<usize>,
    /// When `explain` began to wait for a survey.
    pub(super) explaining_since: Option<UtcTime>,
    /// When the checks of a drain started.
    pub(super) planning_since: Option<UtcTime>,
    pub(super) room: Option<Finished<BTreeMap<String, Resources>>>,
    /// When the checks of a drill started.
    pub(super) drill_since: Option<UtcTime>,
    pub(super) rights: Option<Finished<Arc<Preflight>>>,
}

/// An effect that was sent.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Attempt {
    Pending,
    /// The result, and the last request ID at the time the effect ended.
    Ended(Finished<()>, u64),
}

/// One pass through a host's fence levels.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct FenceRound {
    /// The levels that failed in this round, with the reason.
    pub(super) failed: Vec<(String, String)>,
    /// When the current level first reported off after its `off`. Unlike `Watch::off_since`, this dates a contradiction.
    pub(super) off_at: Option<UtcTime>,
    /// When the last remaining level of this round failed.
    pub(super) exhausted_at: Option<UtcTime>,
    /// Whether this or an earlier round failed.
    pub(super) has_failed: bool,
    /// Whether the storage level precedes the power levels.
    pub(super) is_storage_first: bool,
}

impl Watch {
    pub(super) fn new(now: UtcTime, boot_id: Option<String>) -> Watch {
        Watch {
            since: now,
            boot_id,
            down_since: None,
            is_empty: false,
            booted_at: None,
            confirmed_at: None,
            waits: Waits::default(),
            verdict: None,
            logged: Verdict::Healthy,
            held_by: Vec::new(),
            healthy_since: None,
            answered_at: None,
            losses: Losses::default(),
            faulty_paths: FaultyPaths::default(),
            power: BTreeMap::new(),
            off_since: BTreeMap::new(),
            bmc_log: None,
            ceph: None,
            blocked: None,
            survey: None,
            surveyed: Vec::new(),
            guests: None,
            kdump: None,
            attempts: BTreeMap::new(),
            phase_mark: 0,
            read_mark: 0,
            round: FenceRound::default(),
            settled_survey: None,
            targets: None,
            explaining_since: None,
            planning_since: None,
            room: None,
            drill_since: None,
            rights: None,
        }
    }

    /// Stores the result of an action on this host. `mark` is the last request ID so far.
    pub(super) fn record(&mut self, action: Action, finished: Finished<Outcome>, mark: u64) {
        match action {
            Action::Survey { instances, .. } => {
                self.surveyed = instances;
                self.survey = Some(finished.narrow(|outcome| match outcome {
                    Outcome::Survey(survey) => Some(survey),
                    _ => None,
                }));
            }
            Action::ListGuests => {
                self.guests = Some(finished.narrow(|outcome| match outcome {
                    Outcome::Guests(list) => Some(list),
                    _ => None,
                }));
            }
            Action::PowerStatus { level } => {
                let reading = finished.narrow(|outcome| match outcome {
                    Outcome::Power(power) => Some(power),
                    _ => None,
                });
                if reading.result == Ok(Power::Off) {
                    self.confirmed_at = Some(reading.at);
                }
                let previous = self.power.get(&level);
                let is_continued =
                    previous.is_some_and(|it| between(it.at, reading.sent_at) <= POWER_AGE_MAX);
                let since = self.off_since.remove(&level).filter(|_| is_continued);
                if reading.result == Ok(Power::Off) {
                    self.off_since
                        .insert(level.clone(), since.unwrap_or(reading.at));
                }
                self.power.insert(level, reading);
            }
            Action::ReadBmcLog { .. } => {
                self.bmc_log = Some(finished.narrow(|outcome| match outcome {
                    Outcome::BmcLog(log) => Some(log),
                    _ => None,
                }));
            }
            Action::InspectCeph { .. } => {
                self.ceph = Some(finished.narrow(|outcome| match outcome {
                    Outcome::Ceph(cluster) => Some(cluster),
                    _ => None,
                }));
            }
            Action::ReadBlocklist { .. } => {
                self.blocked = Some(finished.narrow(|outcome| match outcome {
                    Outcome::Blocked(addresses) => Some(addresses),
                    _ => None,
                }));
            }
            Action::AwaitKdump => {
                self.kdump = Some(finished.narrow(|outcome| Some(outcome == Outcome::Kdump(true))));
            }
            Action::CheckRights { .. } => {
                self.rights = Some(finished.narrow(|outcome| match outcome {
                    Outcome::Preflight(preflight) => Some(Arc::new(preflight)),
                    _ => None,
                }));
            }
            Action::MeasureRoom => {
                self.room = Some(finished.narrow(|outcome| match outcome {
                    Outcome::Room(free) => Some(free),
                    _ => None,
                }));
            }
            effect => {
                if let Some(attempt) = self.attempts.get_mut(&effect) {
                    *attempt = Attempt::Ended(finished.narrow(|_| Some(())), mark);
                }
            }
        }
    }

    pub(super) fn verdict(&self) -> Option<Verdict> {
        self.verdict.map(|(verdict, _)| verdict)
    }

    pub(super) fn preflight(&self) -> Option<Arc<Preflight>> {
        self.rights.as_ref()?.result.clone().ok()
    }

    /// The latest survey, if it succeeded.
    pub(super) fn survey(&self) -> Option<&Survey> {
        self.survey.as_ref()?.result.as_ref().ok()
    }
}

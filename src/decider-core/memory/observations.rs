//! Holds what successive steps have learnt about a host's outage, power and verdict.
//!
//! An *outage* lasts from the loss of a host's heartbeats or storage until it is healthy again.
//!
//! The `update_` methods and `observe` are called in each step with the current evidence, and the `on_` methods when
//! something has happened.

use std::time::Duration;

use ha_model::UtcTime;

use super::storage_loss::has_lost_storage;
use crate::{Failure, Heartbeat, Host, Incident, Power, Storage, Timer, Verdict, seconds};

/// How long the decider keeps reading a host's instances from Nova after its service is up again or its excuse has
/// ended. An administrator may have evacuated the host meanwhile.
const SERVICE_DOWN_SLACK: Duration = seconds(90);

/// What the leader has observed of one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Observations {
    /// The host's boot ID when the failure began.
    boot_id: Option<String>,
    /// When the host's current outage began. A gap in the evidence does not end an outage.
    down_since: Option<UtcTime>,
    /// The start of an outage that another host shared for the whole grace period. It counts as shared from then on,
    /// whatever becomes of that host.
    shared_outage_start: Option<UtcTime>,
    /// When Nova last showed the host's service as down.
    nova_down_at: Option<UtcTime>,
    /// When the host's Nova service was last down, or the host last had an excuse; None after `SERVICE_DOWN_SLACK`.
    service_down_at: Option<UtcTime>,
    /// Whether the latest reading of Nova's instances showed none on this host.
    has_no_instances: bool,
    /// When a new boot was first seen. It is set only until the guests to restart are known.
    new_boot_seen_at: Option<UtcTime>,
    /// When a device, Ceph or an operator last confirmed to this leader that the host is fenced.
    fence_confirmed_at: Option<UtcTime>,
    /// Whether Nova last showed an evacuation from the host that its nova-compute has not cleaned up.
    is_evacuated: bool,
    /// The latest verdict and the time at which it was first reached.
    verdict: Option<(Verdict, UtcTime)>,
    /// Since when the verdict has been `healthy`. A `suspect` verdict in between does not reset it.
    healthy_since: Option<UtcTime>,
    /// When a ping was last answered.
    ping_answered_at: Option<UtcTime>,
    /// Whether the silent host's BMC has reported off, or has not answered.
    was_unpowered: bool,
    /// Whether that BMC has failed to answer since the host last showed power.
    was_bmc_silent: bool,
    /// When the host first showed power after `was_unpowered` was set, in this outage or since its fence.
    power_returned_at: Option<UtcTime>,
}

impl Observations {
    pub(crate) fn boot_id(&self) -> Option<&String> {
        self.boot_id.as_ref()
    }

    pub(crate) fn down_since(&self) -> Option<UtcTime> {
        self.down_since
    }

    pub(crate) fn shared_outage_start(&self) -> Option<UtcTime> {
        self.shared_outage_start
    }

    pub(crate) fn service_down_at(&self) -> Option<UtcTime> {
        self.service_down_at
    }

    /// Whether the host's Nova service was down within `SERVICE_DOWN_SLACK`, and is up again.
    pub(crate) fn has_service_just_returned(&self, timer: Timer) -> bool {
        self.nova_down_at
            .is_some_and(|at| at < timer.now && timer.age(at) <= SERVICE_DOWN_SLACK)
    }

    pub(crate) fn has_no_instances(&self) -> bool {
        self.has_no_instances
    }

    pub(crate) fn new_boot_seen_at(&self) -> Option<UtcTime> {
        self.new_boot_seen_at
    }

    pub(crate) fn fence_confirmed_at(&self) -> Option<UtcTime> {
        self.fence_confirmed_at
    }

    pub(crate) fn is_evacuated(&self) -> bool {
        self.is_evacuated
    }

    pub(crate) fn healthy_since(&self) -> Option<UtcTime> {
        self.healthy_since
    }

    pub(crate) fn ping_answered_at(&self) -> Option<UtcTime> {
        self.ping_answered_at
    }

    pub(crate) fn power_returned_at(&self) -> Option<UtcTime> {
        self.power_returned_at
    }

    pub(crate) fn was_bmc_silent(&self) -> bool {
        self.was_bmc_silent
    }

    pub(crate) fn verdict(&self) -> Option<Verdict> {
        self.verdict.map(|(verdict, _)| verdict)
    }

    /// Records this step's evidence that the host is running.
    pub(crate) fn observe(&mut self, host: &Host, now: UtcTime) {
        if host.answers_pings() {
            self.ping_answered_at = Some(now);
        }
        if self.boot_id.is_none() {
            self.boot_id.clone_from(&host.boot_id);
        }
    }

    /// Notices when the power of a host without heartbeats returns, which suggests that it is booting. `reading` is its
    /// BMC's latest answer.
    ///
    /// The power has returned if the BMC first reported off or failed to answer, and now reports on or the host answers
    /// pings. Only the first such moment is kept, until the heartbeats resume.
    pub(crate) fn update_power(
        &mut self,
        host: &Host,
        reading: Option<&Result<Power, Failure>>,
        now: UtcTime,
    ) {
        if host.is_alive() {
            self.was_unpowered = false;
            self.was_bmc_silent = false;
            self.power_returned_at = None;
            return;
        }
        let shows_power = host.answers_pings() || reading == Some(&Ok(Power::On));
        if shows_power {
            self.was_bmc_silent = false;
            if self.was_unpowered {
                self.power_returned_at.get_or_insert(now);
            }
        } else if let Some(reading) = reading {
            // A failed reading counts like an "off", because a BMC dies with its host's power.
            self.was_unpowered = true;
            self.was_bmc_silent |= reading.is_err();
        }
    }

    /// Updates `down_since` from this step's readings. If the host has just recovered without being fenced, returns
    /// when that outage began, so that the caller can record it.
    ///
    /// A host that is down on purpose, or lacks only its agent, has no outage.
    pub(crate) fn update_outage(
        &mut self,
        host: &Host,
        incident: Option<&Incident>,
    ) -> Option<UtcTime> {
        if host.excuse.is_some() || self.verdict() == Some(Verdict::AgentDown) {
            self.down_since = None;
            return None;
        }
        if host.is_healthy() {
            let began = self.down_since.take();
            let was_fenced = incident.is_some_and(|incident| incident.fenced_at.is_some());
            return if was_fenced { None } else { began };
        }
        let failed_since = failure_start(host);
        // Unusable readings do not begin an outage, but the host may be in one that began earlier.
        let has_unusable_readings = matches!(host.heartbeat, Heartbeat::Unusable { .. });
        if failed_since.is_none() && !has_unusable_readings {
            return None;
        }
        // A new leader has no verdict for the host yet, and has not seen the outage begin. It takes that time from the
        // incident that its predecessor stored.
        let is_first_turn = self.verdict.is_none();
        if is_first_turn
            && let Some(incident) = incident
            && incident.returned_at.is_none()
            && !incident.is_draining()
        {
            self.down_since.get_or_insert(incident.failed_at);
        }
        if self.down_since.is_none() {
            self.down_since = failed_since;
        }
        None
    }

    /// Records this step's verdict, and returns when it was first reached.
    pub(crate) fn update_verdict(&mut self, verdict: Verdict, now: UtcTime) -> UtcTime {
        let since = match self.verdict {
            Some((previous, since)) if previous == verdict => since,
            _ => now,
        };
        self.verdict = Some((verdict, since));
        self.healthy_since = match verdict {
            Verdict::Healthy => self.healthy_since.or(Some(now)),
            Verdict::Suspect => self.healthy_since,
            _ => None,
        };
        since
    }

    /// Records when the host's Nova service was last down, or the host was last excused (in maintenance, for example).
    /// That time is forgotten after `SERVICE_DOWN_SLACK`.
    pub(crate) fn update_service_down(&mut self, is_down: bool, is_excused: bool, timer: Timer) {
        if is_down {
            self.nova_down_at = Some(timer.now);
        }
        if is_down || is_excused {
            self.service_down_at = Some(timer.now);
        } else if let Some(down_at) = self.service_down_at
            && timer.age(down_at) > SERVICE_DOWN_SLACK
        {
            self.service_down_at = None;
        }
    }

    /// Notes that another host has shared the outage for the whole grace period.
    pub(crate) fn on_outage_shared(&mut self, began: UtcTime) {
        self.shared_outage_start = Some(began);
    }

    pub(crate) fn on_instances_surveyed(&mut self, instances: usize) {
        self.has_no_instances = instances == 0;
    }

    pub(crate) fn on_evacuations_surveyed(&mut self, is_cleaned_up: bool) {
        self.is_evacuated = !is_cleaned_up;
    }

    /// Records that the host has a new boot ID, and returns when that was first seen.
    pub(crate) fn on_new_boot(&mut self, now: UtcTime) -> UtcTime {
        *self.new_boot_seen_at.get_or_insert(now)
    }

    pub(crate) fn forget_new_boot(&mut self) {
        self.new_boot_seen_at = None;
    }

    /// Records that a fence was confirmed now, and forgets any earlier return of power. Unless the host still
    /// `shows_power`, the next sign of power counts as a new return.
    pub(crate) fn on_fence_confirmed(&mut self, now: UtcTime, shows_power: bool) {
        self.fence_confirmed_at = Some(now);
        self.power_returned_at = None;
        self.was_unpowered = !shows_power;
    }

    /// Records a reading that shows the host off or blocklisted.
    pub(crate) fn on_seen_fenced(&mut self, at: UtcTime) {
        self.fence_confirmed_at = Some(at);
    }

    pub(crate) fn on_switched_on(&mut self) {
        self.was_bmc_silent = false;
    }

    /// Makes the next sign of power count as its return, although this leader has not seen the host without it.
    pub(crate) fn assume_unpowered(&mut self) {
        self.was_unpowered = true;
    }
}

/// Returns when the host's heartbeats stopped, or else when it lost its storage; None if neither has happened.
fn failure_start(host: &Host) -> Option<UtcTime> {
    if let Heartbeat::Silent { since } = host.heartbeat {
        return Some(since);
    }
    match host.storage {
        Storage::Lost { since, .. } if has_lost_storage(host) => Some(since),
        _ => None,
    }
}

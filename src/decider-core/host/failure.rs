//! Decides whether a host needs an incident, and provides what a failover and a drain share when it fails.
//!
//! An incident normally opens with a failure verdict, and leads to a fence. It also opens if a host has long been down
//! without such a verdict, so that an operator is notified. In `observe` mode, the decider only records what it would
//! do.

use std::time::Duration;

use ha_model::UtcTime;

use crate::turn::Turn;
use crate::{Entry, Goal, Incident, Mode, NeedCode, Phase, Verdict, WAIT_MAX};

impl Turn<'_> {
    /// Whether the host has failed, or may run guests that belong on another host.
    pub(crate) fn must_be_fenced(&self) -> bool {
        self.finding.verdict.is_failure() || self.case.has_duplicates()
    }

    /// Whether the host must be fenced, or has been in trouble for so long that an operator must be notified.
    pub(crate) fn needs_incident(&self) -> bool {
        self.must_be_fenced() || self.is_missing()
    }

    /// Whether the host has long been unreachable or hung, but the evidence is insufficient for a verdict.
    pub(crate) fn is_missing(&self) -> bool {
        let case = &self.case;
        if self.finding.verdict != Verdict::Unknown || !case.host.is_silent() {
            return false;
        }
        let is_long_unreachable =
            !case.host.answers_pings() && self.is_overdue_for_escalation(WAIT_MAX);
        is_long_unreachable || self.may_be_hung()
    }

    /// Whether the host has been down, and its Nova service silent, for twice `hung_after`.
    ///
    /// The verdict `hung` needs other compute services to keep reporting, since the fault could otherwise lie with
    /// Nova. If none does, a hung host never gets that verdict, and is caught here instead.
    fn may_be_hung(&self) -> bool {
        let period = 2 * self.case.policy.hung_after;
        let service_silent_for = self.case.time_without_nova_report();
        let is_service_silent = service_silent_for.is_some_and(|silent_for| silent_for >= period);
        is_service_silent && self.is_overdue_for_escalation(period)
    }

    /// Whether the host has been down for `period`, and an operator would want to know.
    pub(crate) fn is_overdue_for_escalation(&self, period: Duration) -> bool {
        let since = self.memory.observed.down_since();
        since.is_some_and(|at| self.timer.has_passed(at, period)) && self.is_worth_escalating()
    }

    /// Whether an operator should be notified of this host's trouble.
    fn is_worth_escalating(&self) -> bool {
        !self.is_idle() && self.case.mode() != Mode::Observe
    }

    /// Whether the host is known to have no guest that runs or should run.
    pub(crate) fn is_idle(&self) -> bool {
        self.memory.observed.has_no_instances()
            || self.case.impact.is_some_and(|impact| impact.is_idle)
    }

    pub(crate) fn new_incident(&self, id: u64, verdict: Verdict) -> Incident {
        let case = &self.case;
        let now = self.timer.now;
        Incident {
            id,
            host: case.name.clone(),
            cluster: case.host.cluster.clone(),
            verdict,
            failed_at: self.failed_at(),
            last_seen_at: Some(self.last_seen_at()),
            opened_at: now,
            phase_since: now,
            boot_id: self.memory.observed.boot_id().cloned(),
            ..Incident::default()
        }
    }

    /// When the host's failure began or, if that is unknown, when this leader began to watch it. It is never in the
    /// future.
    pub(crate) fn failed_at(&self) -> UtcTime {
        let since = self.case.failure_began_at().unwrap_or(self.memory.since());
        since.min(self.timer.now)
    }

    /// When both the host and its nova-compute were last seen working. The decider's own changes to the service alter
    /// its time, so this must be read when the failure is first seen.
    fn last_seen_at(&self) -> UtcTime {
        let failed_at = self.failed_at();
        let reported_at = self.service().and_then(|service| service.updated_at);
        reported_at.map_or(failed_at, |at| at.min(failed_at))
    }

    /// Whether a pause holds a power-off that protects no disk. An approval during the pause overrides that.
    pub(crate) fn is_power_off_paused(&self, incident: &Incident) -> bool {
        self.case.pause.as_ref().is_some_and(|pause| {
            let is_fence_approved = incident
                .approval
                .as_ref()
                .is_some_and(|approval| approval.at > pause.at);
            let is_evacuation_approved =
                incident.any_instance(|instance| instance.is_approved && instance.since > pause.at);
            !is_fence_approved && !is_evacuation_approved
        })
    }

    /// Whether this is the decider's own host and another decider can take over.
    pub(crate) fn is_handing_over(&self) -> bool {
        self.case.is_own_host()
            && self.case.mode() != Mode::Observe
            && !self.case.decider.standbys.is_empty()
    }

    /// Raises the need `own_host`, unless a standby can take over and fence this decider's host.
    pub(crate) fn report_own_host(&mut self) {
        if !self.is_handing_over() {
            let message =
                "the only decider runs on this host and never fences it; start one on another host";
            self.raise_need(NeedCode::OwnHost, message);
        }
    }

    /// Handles a repeated failure, or one during a drain, by returning the same incident to the `failed` phase. Reusing
    /// the incident lets the decider recognise its own earlier changes in Nova.
    pub(crate) fn fail_again(&mut self, incident: &mut Incident, why: &str) {
        incident.boot_id.clone_from(&self.case.host.boot_id);
        incident.failed_at = self.failed_at();
        incident.last_seen_at = Some(self.last_seen_at());
        incident.keep_only_unfinished_work();
        incident.forget_fence_and_return();
        // The survey of the host's instances, and the impact of a fence that follows from it, must be read again.
        self.memory.reads.discard_survey();
        self.case.impact = None;
        self.enter_phase(incident, Phase::Failed, why);
    }
}

impl Incident {
    /// Drops the progress of the earlier failover or drain, except for what still has to be finished.
    fn keep_only_unfinished_work(&mut self) {
        // A drain's running cold migrations still have to be confirmed.
        self.instances
            .retain(|_, instance| instance.is_cold && instance.is_in_flight());
        // A guest that has yet to be started keeps that goal, but its earlier starts no longer count.
        self.ledger.retain(|_, entry| entry.goal == Goal::Start);
        for entry in self.ledger.values_mut() {
            *entry = Entry::new(Goal::Start, entry.since);
        }
        // A drain that was interrupted continues later. A drill does not.
        if !self.resumes_drain() {
            self.drain = None;
        }
        self.drill = None;
        // A spare host that was enabled to make room may have to be disabled again.
        self.reserves.retain(|reserve| !reserve.is_released);
    }
}

//! Holds the core's state and its outstanding requests for the duration of one lease.
//!
//! A term lasts from the moment that this decider acquires the leader's lease until it loses or releases it. Each step
//! goes through this cycle:
//!
//! 1. [`Term::collect_replies`] gathers the results of the actions that earlier steps requested.
//! 2. [`Term::run_and_commit_step`] passes them to the core, and stores the core's report in the journal.
//! 3. [`Term::start_action`] starts each new action as a task, which sends its reply when it ends.

use std::collections::BTreeSet;
use std::sync::Arc;

use ha_decider_core::coverage::Blocker;
use ha_decider_core::{
    Action, Decision, EventKind, Facts, Phase, Policy, Preview, Reply, Report, Request, State,
    Stored, Verdict,
};
use ha_model::UtcTime;
use ha_support::clock;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;

use super::arrangement::Arrangement;
use super::audit::PendingAudit;
use super::blockers::{self, Blockers};
use super::coverage::Schedule;
use super::executor::Executor;
use super::guard::Permit;
use super::live::PreviewPublisher;
use super::{outages, telemetry};
use crate::journal::{Journal, JournalError};

/// One leadership term. Dropping the term cancels its read actions, revokes its permit and discards any later replies.
pub(super) struct Term {
    /// The number that identifies this lease. Every commit passes it, and fails if the lease has been lost.
    pub(super) token: u64,
    /// The permission to start effects, which are the actions that change a host or the cloud. It expires with the
    /// lease.
    pub(super) permit: Permit,
    /// The hosts whose evidence must be reread for the next step.
    pub(super) relied_on: BTreeSet<String>,
    /// The number of hosts whose verdict in the latest step was a shared storage outage.
    pub(super) hosts_in_shared_outage: usize,
    /// Whether the next step should follow sooner than usual, because a failover is about to advance.
    pub(super) is_time_critical: bool,
    /// The core's state; None after a step that could not be committed.
    pub(super) state: Option<State>,
    /// The background report on which instances a failover would protect.
    pub(super) coverage: Schedule,
    /// The background record of the guests' outages.
    pub(super) outages: outages::Schedule,
    /// The conditions that would currently block a failover.
    pub(super) blockers: Blockers,
    /// The running actions that only read. Unlike effects, they are cancelled when the term ends.
    reads: JoinSet<()>,
    /// The channel for replies. Each request sends one reply, so the core's limits on requests also bound the channel's
    /// length.
    sender: UnboundedSender<Reply>,
    receiver: UnboundedReceiver<Reply>,
    /// The replies that have been received for the next step.
    replies: Vec<Reply>,
    /// The latest step's previews of pending fences, which wait here until they are published for the dashboard.
    previews: Vec<Preview>,
    publisher: PreviewPublisher,
    /// None until it has been loaded.
    arrangement: Option<Arrangement>,
}

/// The result of a step whose report is in the journal.
pub(super) struct CommittedStep {
    /// The actions, which may now be started.
    pub(super) actions: Vec<Request>,
    /// The hosts that these actions fence while they may still be running.
    pub(super) powered_off: BTreeSet<String>,
    pub(super) fenced_copies: BTreeSet<String>,
}

impl Term {
    pub(super) fn new(token: u64, permit: Permit, stored: Stored) -> Self {
        let (sender, receiver) = unbounded_channel();
        Term {
            token,
            permit,
            outages: outages::Schedule::new(&stored),
            state: Some(State::restore(stored)),
            relied_on: BTreeSet::new(),
            hosts_in_shared_outage: 0,
            is_time_critical: false,
            coverage: Schedule::default(),
            blockers: Blockers::default(),
            reads: JoinSet::new(),
            sender,
            receiver,
            replies: Vec::new(),
            previews: Vec::new(),
            publisher: PreviewPublisher::default(),
            arrangement: None,
        }
    }

    /// Journals a change of mode, and notes which standbys run.
    pub(super) async fn update_arrangement(
        &mut self,
        journal: &Journal,
        policy: &Policy,
        facts: &Facts,
    ) -> Result<(), JournalError> {
        let arrangement = match &mut self.arrangement {
            Some(arrangement) => arrangement,
            None => self.arrangement.insert(Arrangement::load(journal).await?),
        };
        arrangement
            .update(journal, self.token, policy, &facts.decider)
            .await
    }

    pub(super) fn lost_standbys(&self, now: UtcTime) -> Vec<String> {
        let arrangement = self.arrangement.as_ref();
        arrangement.map_or_else(Vec::new, |arrangement| arrangement.lost_standbys(now))
    }

    /// The number of incidents in the phase `evacuating`.
    pub(super) fn evacuating_hosts(&self) -> u32 {
        let Some(state) = &self.state else { return 0 };
        let incidents = state.stored().incidents.values();
        let evacuating = incidents.filter(|incident| incident.phase == Phase::Evacuating);
        u32::try_from(evacuating.count()).unwrap_or(u32::MAX)
    }

    /// Waits for a reply, and keeps it for the next step. Cancel-safe.
    pub(super) async fn await_reply(&mut self) {
        if let Some(reply) = self.receiver.recv().await {
            self.replies.push(reply);
        }
    }

    /// Collects the replies for the next step. This runs before the evidence is read, so the evidence is newer than any
    /// reply.
    pub(super) fn collect_replies(&mut self) {
        while let Ok(reply) = self.receiver.try_recv() {
            self.replies.push(reply);
        }
        // Remove the finished tasks, so that the set does not grow.
        while self.reads.try_join_next().is_some() {}
    }

    /// Runs one decision step and commits its report. After an error, the caller must end the term.
    ///
    /// An operator's command may expire or be withdrawn between the step and its commit. The commit then fails, and the
    /// step is repeated without that command.
    pub(super) async fn run_and_commit_step(
        &mut self,
        journal: &Journal,
        policy: &Policy,
        facts: &mut Facts,
        now: UtcTime,
    ) -> Result<CommittedStep, JournalError> {
        facts.replies = std::mem::take(&mut self.replies);
        loop {
            // The state is missing only after a failed commit, which ends the term.
            let old_state = self.state.take().ok_or(JournalError::Deposed)?;
            // The step consumes the old state. Only a step with commands can be repeated, and so needs a copy.
            let state_for_retry = if facts.commands.is_empty() {
                None
            } else {
                Some(old_state.clone())
            };
            let Decision {
                state,
                actions,
                report,
            } = ha_decider_core::step(policy, old_state, facts, now);

            if let Err(error) = self.commit_unless_empty(journal, &report).await {
                let Some(id) = withdrawn_command(&error, facts) else {
                    return Err(error);
                };
                facts.commands.retain(|command| command.id != id);
                self.state = state_for_retry;
                continue;
            }

            report.events.iter().for_each(telemetry::log_event);
            telemetry::set_leader_metrics(policy, facts, &report, &state);
            self.state = Some(state);
            return Ok(self.adopt_report(report, actions));
        }
    }

    /// Keeps the parts of a committed report that later steps need, and returns the rest for the caller to act on.
    fn adopt_report(&mut self, report: Report, actions: Vec<Request>) -> CommittedStep {
        if has_device_event(&report) {
            self.coverage.note_change();
        }
        self.hosts_in_shared_outage = count_hosts_in_shared_outage(&report);
        self.relied_on = report.relied_on;
        self.previews = report.previews;
        self.is_time_critical = report.is_time_critical;
        CommittedStep {
            actions,
            powered_off: report.powered_off,
            fenced_copies: report.fenced_copies,
        }
    }

    /// Starts an action as a task. An action with side effects is added to `effects`, because it must not be cancelled
    /// when the term ends.
    pub(super) fn start_action(
        &mut self,
        request: Request,
        executor: &Arc<Executor>,
        effects: &mut JoinSet<()>,
    ) {
        if let Action::Audit { scope } = &request.action {
            self.coverage.audit = Some(PendingAudit {
                scope: scope.clone(),
                request,
                replies: self.sender.clone(),
            });
            return;
        }
        let tasks = if request.action.is_effect() {
            effects
        } else {
            &mut self.reads
        };
        let executor = Arc::clone(executor);
        let permit = self.permit.clone();
        let sender = self.sender.clone();
        tasks.spawn(async move {
            let result = executor.run(&request, &permit).await;
            telemetry::record_action_result(&request, &result);
            let id = request.id;
            // The receiver is gone if the term has ended.
            let _ = sender.send(Reply { id, result });
        });
    }

    /// Publishes the previews of the latest step. Call this after starting the step's actions, so that publishing
    /// cannot delay the actions.
    pub(super) async fn publish_previews(&mut self, journal: &Journal) {
        let previews = std::mem::take(&mut self.previews);
        self.publisher.publish(journal, self.token, previews).await;
    }

    /// Collects the conditions that would block a failover, and journals the changes.
    pub(super) async fn update_blockers(
        &mut self,
        journal: &Journal,
        policy: &Policy,
        facts: &Facts,
    ) -> Result<(), JournalError> {
        let current = self.current_blockers(policy, facts);
        telemetry::set_blocker_metrics(&current);
        let events = self
            .blockers
            .update(current, clock::now(), facts.decider.read_at);
        let report = Report {
            events,
            ..Report::default()
        };
        self.commit_unless_empty(journal, &report).await?;
        report.events.iter().for_each(telemetry::log_event);
        Ok(())
    }

    fn current_blockers(&self, policy: &Policy, facts: &Facts) -> Vec<Blocker> {
        // A decider that only observes has no failover that could be blocked, but must say which guests it cannot watch.
        if !policy.may_act() {
            return self.coverage.blockers.clone();
        }
        let mut current = Vec::new();
        // While Nova is unavailable, a failed coverage report is not a separate blocker.
        if let Some(error) = self.state.as_ref().and_then(State::nova_error) {
            current.push(blockers::openstack_unavailable(error));
        } else if let Some(error) = &self.coverage.error {
            current.push(blockers::cloud_unlisted(error));
        }
        if facts.decider.is_stopped {
            current.push(blockers::stop_file());
        }
        let pause = self
            .state
            .as_ref()
            .and_then(|state| state.stored().fleet.pause.as_ref());
        current.extend(pause.map(blockers::paused));
        current.extend(self.coverage.blockers.iter().cloned());
        current
    }

    async fn commit_unless_empty(
        &self,
        journal: &Journal,
        report: &Report,
    ) -> Result<(), JournalError> {
        if report.events.is_empty() && report.writes.is_empty() && report.answers.is_empty() {
            return Ok(());
        }
        journal.commit(self.token, report).await
    }
}

impl Drop for Term {
    fn drop(&mut self) {
        self.permit.revoke();
    }
}

/// If a commit failed because one of the step's commands was withdrawn, returns that command's ID.
fn withdrawn_command(error: &JournalError, facts: &Facts) -> Option<u64> {
    let JournalError::CommandWithdrawn(id) = error else {
        return None;
    };
    let is_of_this_step = facts.commands.iter().any(|command| command.id == *id);
    is_of_this_step.then_some(*id)
}

/// Whether the report journals a change of a fence device.
fn has_device_event(report: &Report) -> bool {
    report
        .events
        .iter()
        .any(|event| event.kind == EventKind::Device)
}

fn count_hosts_in_shared_outage(report: &Report) -> usize {
    report
        .verdicts
        .iter()
        .filter(|(_, verdict)| *verdict == Verdict::SharedStorageOutage)
        .count()
}

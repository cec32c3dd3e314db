//! Runs the decider's main loop. Each pass maintains the lease, reads commands and evidence, runs a decision step,
//! commits the result and starts the actions.
//!
//! A standby also reads the evidence, so that it does not have to repeat the startup period when it becomes the leader.
//!
//! Several deciders may run. The one that holds the lease, a row in the database, is the leader, and the others are
//! standbys. A term is one period of leadership. The evidence is what the database holds about each host. The startup
//! period is the time for which the evidence must have been read without interruption; see [`Continuity`].
//!
//! The executor runs the actions of a step in the background, and their replies are facts for a later step.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ha_config::Settings;
use ha_db::{Database, StoreError};
use ha_decider_core::{Action, Decider, Facts, LIMIT_PERIOD, Order};
use ha_model::{HostNames, Resolved, Secret, Shared, UtcTime};
use ha_support::clock;
use ha_support::log::{Chain, now_and_then};
use tokio::sync::oneshot;
use tokio::time::sleep_until;

use super::continuity::{Continuity, Interruption, Read, Span};
use super::executor::Executor;
use super::health::DeciderHealth;
use super::leadership::Leadership;
use super::outbox::Notifier;
use super::setup::Setup;
use super::term::Term;
use super::{guard, telemetry};
use crate::evidence::{Evidence, lacks_readings};
use crate::journal::{Journal, JournalError};

/// The interval between the starts of two loop passes. A reply to an action starts the next pass sooner.
const PASS_PERIOD: Duration = Duration::from_millis(500);

/// The shortest interval between the starts of two passes while the latest decision step reports that a failover is
/// about to advance (`Term::is_time_critical`).
const CRITICAL_PASS_PERIOD: Duration = Duration::from_millis(50);

/// During that time, the interval is this multiple of the last pass's duration, so that the database is still idle most
/// of the time.
const CRITICAL_PERIOD_FACTOR: u32 = 3;

/// The minimum pause between passes. It lets several replies accumulate for one pass.
const PAUSE_MIN: Duration = Duration::from_millis(20);

/// How much each host that is being evacuated adds to the pause between passes. Every pass examines the guests of all
/// these hosts, and their replies arrive continuously, so each reply would otherwise start another pass.
const PAUSE_PER_EVACUATING_HOST: Duration = Duration::from_millis(10);

/// The upper limit of the pause that evacuating hosts cause. An evacuation takes several passes, so a longer pause
/// would delay the guests noticeably.
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// The state of the main loop, which lasts across leadership terms.
pub(super) struct Driver {
    /// The current configuration, which a reload replaces.
    shared_setup: Shared<Setup>,
    health: Arc<DeciderHealth>,
    connection: Secret,
    /// The connection on which the evidence is read.
    database: Database,
    /// The executor's connection. It is separate from `database`, so that an action cannot delay the reading of
    /// evidence.
    executor_database: Arc<Database>,
    evidence: Evidence,
    continuity: Continuity,
    /// Whether the latest read succeeded. A decider that cannot read does not take or renew the lease.
    has_read_succeeded: bool,
    /// Whether the latest pass ended with an error.
    is_failing: bool,
    leadership: Leadership,
    executor: Arc<Executor>,
    notifier: Notifier,
    /// The input of the next decision step. It is kept between passes, so that only changed hosts have to be read
    /// again.
    facts: Facts,
    /// When each host was last powered off, as this machine's uptime. The core needs this for its limit on power-offs
    /// per hour. The map persists across leadership terms and does not depend on the database.
    powered_off: BTreeMap<String, Duration>,
    /// The same for the hosts that it has fenced for a second copy of a guest.
    fenced_copies: BTreeMap<String, Duration>,
}

/// A successful read of the evidence.
struct CompletedRead {
    /// When the read ended, by the database's clock. The decision step uses this as the current time.
    ended_at: UtcTime,
    /// Whether that clock has jumped since the previous read.
    has_clock_jumped: bool,
}

/// What the leader does with the lease after a step.
enum AfterStep {
    KeepLease,
    /// The core has asked this leader to give the lease to a standby.
    HandOver,
}

impl Driver {
    /// Creates the driver. Fails only if the database URL is invalid.
    pub(super) fn new(
        settings: &Settings,
        shared_setup: Shared<Setup>,
        health: Arc<DeciderHealth>,
    ) -> Result<Self, StoreError> {
        let connection = &settings.database.connection;
        let setup = shared_setup.get();
        // The executor writes maintenance windows, whereas the evidence is only read.
        let is_executor_database_written = true;
        let is_evidence_database_written = false;
        let executor_database = Arc::new(Database::new(connection, is_executor_database_written)?);
        telemetry::set_mode_metrics(&setup.policy);
        let mode = setup.policy.mode.as_str();
        let missing = setup.missing().join(", ");
        // The log line omits a field that is None.
        let missing = (!missing.is_empty()).then_some(missing.as_str());
        tracing::info!(mode, missing, "decider started");
        Ok(Driver {
            connection: connection.clone(),
            database: Database::new(connection, is_evidence_database_written)?,
            evidence: Evidence::new(setup.topology.clone()),
            continuity: Continuity::default(),
            has_read_succeeded: false,
            is_failing: false,
            leadership: Leadership::new(Journal::new(connection)?),
            executor: Arc::new(Executor::new(setup, vec![], Arc::clone(&executor_database))),
            notifier: Notifier::new(settings)?,
            facts: initial_facts(settings.host.clone()),
            powered_off: BTreeMap::new(),
            fenced_copies: BTreeMap::new(),
            shared_setup,
            health,
            executor_database,
        })
    }

    /// Runs until `stop` is signalled. A pass is never interrupted, so every journalled action is also attempted.
    pub(super) async fn run(mut self, mut stop: oneshot::Receiver<()>) {
        loop {
            let began = clock::now();
            let result = self.run_pass().await;
            telemetry::PASSES.observe(&[], clock::now().saturating_duration_since(began));
            let problem = result.as_ref().err().map(|error| Chain(error).to_string());
            self.notifier
                .record_pass(&self.executor.setup, began, problem.as_deref());
            match result {
                Ok(()) => self.handle_successful_pass(),
                Err(error) => self.handle_failed_pass(&error),
            }
            let period = self.pass_period(clock::now() - began);
            tokio::select! {
                biased;
                _ = &mut stop => break,
                () = self.pause(began + period) => {}
            }
        }
        if let Err(error) = self.leadership.shut_down().await {
            tracing::warn!("failed to release the lease: {}", Chain(&error));
        }
    }

    /// Returns the interval between pass starts, given the duration of the last pass. It is shorter while a failover is
    /// about to advance.
    fn pass_period(&self, took: Duration) -> Duration {
        match &self.leadership.term {
            Some(term) if term.is_time_critical => {
                (took * CRITICAL_PERIOD_FACTOR).clamp(CRITICAL_PASS_PERIOD, PASS_PERIOD)
            }
            _ => PASS_PERIOD,
        }
    }

    /// Returns the part of the pause between passes that a reply cannot cut short. It grows with the number of
    /// evacuating hosts, except in a time-critical step, so that evacuations never delay the fence of another host.
    fn shortest_pause(&self) -> Duration {
        match &self.leadership.term {
            Some(term) if !term.is_time_critical => PAUSE_PER_EVACUATING_HOST
                .saturating_mul(term.evacuating_hosts())
                .clamp(PAUSE_MIN, PAUSE_MAX),
            _ => PAUSE_MIN,
        }
    }

    /// Sleeps until `until`. On the leader, a reply to an action ends the sleep early.
    async fn pause(&mut self, until: Instant) {
        tokio::time::sleep(self.shortest_pause()).await;
        match &mut self.leadership.term {
            Some(term) => {
                // The pause ends at the first reply or at the timeout, which is not an error.
                let _ = tokio::time::timeout_at(until.into(), term.await_reply()).await;
            }
            None => sleep_until(until.into()).await,
        }
    }

    /// Updates the health status. The decider is still not ready if a problem with the cloud would block a failover.
    fn handle_successful_pass(&mut self) {
        if self.is_failing {
            tracing::info!("the decider can use the database again");
        }
        self.is_failing = false;

        let blockers = self.leadership.blockers();
        let cloud_blocker = blockers.iter().find(|blocker| blocker.is_of_cloud);
        let problem = cloud_blocker.map(|blocker| blocker.message.clone());
        self.health.record_pass(problem);
    }

    /// Ends the term if the lease was lost, logs the error and updates the health status.
    fn handle_failed_pass(&mut self, error: &JournalError) {
        self.is_failing = true;
        if matches!(error, JournalError::Deposed) {
            self.leadership.end_term(&error.to_string());
        }
        let problem = format!("the decider's pass failed: {}", Chain(error));
        // Limit the rate of this warning. The empty subject makes all failed passes share one limit, and `suppressed`
        // is the number of warnings that were skipped since the last one.
        if let Some(suppressed) = now_and_then("decider pass", "", clock::now()) {
            tracing::warn!(suppressed, "{problem}; retrying");
        }
        self.health.record_pass(Some(problem));
    }

    /// Runs one pass of the loop: lease, commands, evidence, decision step and pruning.
    async fn run_pass(&mut self) -> Result<(), JournalError> {
        self.leadership.forget_finished_effects();
        self.leadership.end_term_if_expired();
        let setup = self.apply_reloaded_setup();
        self.check_stop_file(&setup).await;

        // A lease or command error must not interrupt the reading of evidence, so it is returned only after the read.
        let lease_result = self.maintain_lease_and_collect_input(&setup).await;
        self.notifier.start_or_stop(&self.leadership, &setup).await;
        // This describes the previous pass. If its read failed, the lease has been neither taken nor renewed above.
        let was_lease_maintained = self.has_read_succeeded;
        let read_result = self.read_evidence().await;
        self.has_read_succeeded = read_result.is_ok();
        let read = read_result?;
        lease_result?;

        // The lease may have expired during a slow read.
        self.leadership.forget_finished_effects();
        self.leadership.end_term_if_expired();
        // After a clock jump, the step would compare times from before and after the jump.
        if was_lease_maintained && !read.has_clock_jumped {
            self.decide(&setup, read.ended_at).await?;
        }
        self.leadership.prune(&setup).await;
        Ok(())
    }

    /// Applies the new configuration if it has been reloaded, and returns the current configuration.
    fn apply_reloaded_setup(&mut self) -> Arc<Setup> {
        let setup = self.shared_setup.get();
        let was_reloaded = !Arc::ptr_eq(&setup, &self.executor.setup);
        if was_reloaded {
            self.evidence.configure(&setup.topology);
            self.rebuild_executor(Arc::clone(&setup));
            // The lease records the action timeouts. Renew it now, so that no effect runs with a longer timeout than
            // the lease records.
            self.leadership.renew_soon();
            telemetry::set_mode_metrics(&setup.policy);
        }
        self.facts.decider.has_nova = setup.files.nova.is_some();
        self.facts.decider.brokers = setup.files.brokers.ids();
        setup
    }

    /// Replaces the executor after the configuration or the list of hosts has changed, and updates the facts about the
    /// fence devices.
    fn rebuild_executor(&mut self, setup: Arc<Setup>) {
        let agents = self.facts.hosts.keys().cloned().collect();
        let executor = Executor::new(setup, agents, Arc::clone(&self.executor_database));
        let devices = executor.fencer.as_ref().map(|fencer| fencer.devices());
        self.facts.devices = devices.unwrap_or_default();
        self.executor = Arc::new(executor);
    }

    /// Checks for the stop file, with which an operator suspends all actions, and logs when it appears or disappears.
    async fn check_stop_file(&mut self, setup: &Setup) {
        let reason = guard::stop_reason(setup.stop_file.clone()).await;
        let was_stopped = self.facts.decider.is_stopped;
        match &reason {
            Some(reason) if !was_stopped => tracing::warn!("all actions are suspended: {reason}"),
            None if was_stopped => tracing::info!("the stop file is gone; actions resume"),
            _ => {}
        }
        self.facts.decider.is_stopped = reason.is_some();
        telemetry::STOPPED.set(&[], reason.is_some());
    }

    /// Acquires or renews the lease. On the leader, also collects action replies and pending operator commands.
    async fn maintain_lease_and_collect_input(
        &mut self,
        setup: &Setup,
    ) -> Result<(), JournalError> {
        self.facts.commands.clear();
        let leadership = &mut self.leadership;
        if self.has_read_succeeded {
            leadership.maintain(setup, &mut self.facts.decider).await?;
        }
        if let Some(term) = &mut leadership.term {
            term.collect_replies();
            self.facts.commands = leadership.journal.pending_commands().await?;
        }
        Ok(())
    }

    /// Updates the facts about the hosts from the database, and checks for a read gap or a clock jump.
    async fn read_evidence(&mut self) -> Result<CompletedRead, StoreError> {
        let wanted = self.hosts_to_reread();
        let began = clock::now();
        let uptime_before = clock::uptime();
        let hosts = &mut self.facts.hosts;
        self.evidence.is_standby = self.leadership.term.is_none();
        let pass = self.evidence.read(&self.database, hosts, wanted).await?;
        let (since, interruption) = self.continuity.record(Read {
            database: Span {
                start: pass.began_at,
                end: pass.ended_at,
            },
            uptime: Span {
                start: uptime_before,
                end: clock::uptime(),
            },
        });

        self.facts.decider.read_at = pass.began_at;
        self.facts.decider.continuous_since = since;
        telemetry::record_evidence_read(began, pass.hosts_read);
        if pass.is_list_changed {
            self.rebuild_executor(Arc::clone(&self.executor.setup));
        }
        if let Some(interruption) = interruption {
            tracing::warn!("restarting the startup period: {interruption}");
            telemetry::INTERRUPTIONS.inc(&[]);
        }
        // After a clock jump, the timestamps of the lease and of the hosts that were not reread predate the jump, so
        // both must be refreshed.
        let has_clock_jumped = matches!(interruption, Some(Interruption::ClockJump(_)));
        if has_clock_jumped {
            self.evidence.reset();
            self.leadership.renew_soon();
        }
        Ok(CompletedRead {
            ended_at: pass.ended_at,
            has_clock_jumped,
        })
    }

    /// Returns the hosts whose evidence must be reread for the next step.
    fn hosts_to_reread(&self) -> BTreeSet<String> {
        let mut wanted = BTreeSet::new();
        if let Some(term) = &self.leadership.term {
            for name in &term.relied_on {
                if !self.can_defer_read(term, name) {
                    wanted.insert(name.clone());
                }
            }
        }
        // These two commands concern one host, whose name the operator may spell differently from its agent.
        for command in &self.facts.commands {
            if let Order::Explain { host } | Order::ConfirmIdentity { host } = &command.order {
                let names: HostNames<'_> = self.facts.hosts.keys().map(String::as_str).collect();
                if let Resolved::Host(agent) = names.resolve(host) {
                    wanted.insert(agent.to_owned());
                }
            }
        }
        wanted
    }

    /// Whether a host need not be reread in every pass, because it only lacks readings and has no incident. The
    /// evidence reader reads such hosts in rotation.
    fn can_defer_read(&self, term: &Term, name: &str) -> bool {
        let Some(state) = &term.state else {
            return false;
        };
        let has_incident = state.stored().incidents.contains_key(name);
        !has_incident && self.facts.hosts.get(name).is_some_and(lacks_readings)
    }

    /// Runs one decision step. Ends the term afterwards if a commit has failed, or if the core asks for a hand-over.
    async fn decide(&mut self, setup: &Setup, now: UtcTime) -> Result<(), JournalError> {
        match self.step_and_act(setup, now).await {
            Ok(AfterStep::KeepLease) => Ok(()),
            Ok(AfterStep::HandOver) => self.leadership.hand_over().await,
            Err(error) => {
                self.leadership.end_term("a journal commit failed");
                Err(error)
            }
        }
    }

    /// Runs and commits one step, starts its actions, and then publishes what operators see. A standby does nothing.
    async fn step_and_act(
        &mut self,
        setup: &Setup,
        now: UtcTime,
    ) -> Result<AfterStep, JournalError> {
        let Some(term) = &mut self.leadership.term else {
            return Ok(AfterStep::KeepLease);
        };
        let journal = &self.leadership.journal;

        // Tell the core which hosts still count towards its limit on power-offs.
        let uptime = clock::uptime();
        for count in [&mut self.powered_off, &mut self.fenced_copies] {
            count.retain(|_, at| uptime.saturating_sub(*at) < LIMIT_PERIOD);
        }
        self.facts.decider.powered_off = self.powered_off.keys().cloned().collect();
        self.facts.decider.fenced_copies = self.fenced_copies.keys().cloned().collect();

        let step = term
            .run_and_commit_step(journal, &setup.policy, &mut self.facts, now)
            .await?;
        for host in step.powered_off {
            self.powered_off.insert(host, uptime);
        }
        for host in step.fenced_copies {
            self.fenced_copies.insert(host, uptime);
        }
        let is_hand_over_requested = step
            .actions
            .iter()
            .any(|request| request.action == Action::HandOver);
        for request in step.actions {
            term.start_action(request, &self.executor, &mut self.leadership.effects);
        }

        term.publish_previews(journal).await;
        if let Some(state) = &term.state {
            term.coverage.poll(
                &self.connection,
                journal,
                term.token,
                setup,
                state,
                &self.facts,
            );
            term.outages.poll(
                &self.connection,
                journal,
                term.token,
                setup,
                state,
                &self.facts,
            )?;
        }
        // If this commit fails, the next term detects the blockers again, so no journal entry is lost.
        term.update_blockers(journal, &setup.policy, &self.facts)
            .await?;
        term.update_arrangement(journal, &setup.policy, &self.facts)
            .await?;

        if is_hand_over_requested {
            Ok(AfterStep::HandOver)
        } else {
            Ok(AfterStep::KeepLease)
        }
    }
}

/// Returns the facts before the first pass. `host` is the machine on which this decider runs.
fn initial_facts(host: String) -> Facts {
    // A placeholder for the two times that the first successful read of the evidence sets.
    let never = UtcTime::from_unix_micros(0);
    Facts {
        decider: Decider {
            host,
            lease: None,
            standbys: Vec::new(),
            read_at: never,
            continuous_since: never,
            is_stopped: false,
            has_nova: false,
            powered_off: BTreeSet::new(),
            fenced_copies: BTreeSet::new(),
            brokers: Vec::new(),
        },
        hosts: BTreeMap::new(),
        devices: BTreeMap::new(),
        replies: Vec::new(),
        commands: Vec::new(),
    }
}

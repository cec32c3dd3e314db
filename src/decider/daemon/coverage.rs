//! Computes and publishes the coverage report while this decider is the leader.
//!
//! The coverage report shows which hosts and instances a failover would protect, and the reasons why the others are not
//! protected. It is published in the database as one row per host, plus a summary.
//!
//! [`Schedule`] runs in the leader's main loop, and decides when to start a report. [`Job`] computes and publishes one
//! report on a dedicated thread, with its own connections, from a copy of the leader's state. Making that copy is the
//! only work added to the main loop.
//!
//! The same thread answers the core's audits, also during a failover. A scheduled report waits for the next audit, and
//! uses its listing.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use ha_db::Database;
use ha_decider_core::coverage::{
    self, Blocker, Coverage, HOST_KIND, HostRow, Input, LATEST_KIND, LATEST_NAME, Latest,
    Protection, Reason,
};
use ha_decider_core::{Excuse, Facts, Failure, Mode, Order, Phase, Policy, State};
use ha_model::Secret;
use ha_support::clock;
use ha_support::log::{Chain, or_warn};
use ha_support::metrics::{self, metrics};
use tokio::sync::oneshot;

use super::audit::{Listing, PendingAudit};
use super::setup::Setup;
use crate::evidence;
use crate::evidence::Topology;
use crate::journal::{Journal, JournalError};
use crate::nova::Nova;

/// The pause between scheduled reports, as a multiple of the previous report's duration. It is clamped to between
/// `PAUSE_MIN` and `PAUSE_MAX`.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_secs(60);
/// The longest pause between scheduled reports.
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// How long after a change that outdates the report the next one starts. The delay lets it cover several changes.
const CHANGE_DELAY: Duration = Duration::from_secs(10);

/// Maximum number of rows and instances per transaction. A transaction locks the lease row, so a large transaction
/// could delay a decision step.
const BATCH_ITEMS_MAX: usize = 2500;

/// The pause after each transaction, which lets a decision step commit.
const BATCH_PAUSE: Duration = Duration::from_millis(10);

/// The timeout for reading a report's input.
const READ_TIMEOUT: Duration = Duration::from_secs(1800);

metrics! {
    /// The coverage report's metrics.
    METRICS:
    HOSTS = Gauge::new("ceilometer_ha_decider_coverage_hosts", &["mode", "protection"],
        "Compute hosts in the latest coverage report; in observe mode, by what auto would do; leader only")
        .last_label_is(protection_labels);
    INSTANCES = Gauge::new("ceilometer_ha_decider_coverage_instances", &["mode", "protection"],
        "Instances in the latest coverage report; in observe mode, by what auto would do; leader only")
        .last_label_is(protection_labels);
    GAPS = Gauge::new("ceilometer_ha_decider_coverage_gaps", &["mode", "reason"],
        "Instances that are unprotected or need approval, by coverage reason; only reasons that occur; leader only")
        .last_label_is(|| Reason::ALL.map(Reason::as_str).into());
    FAILING = Gauge::new("ceilometer_ha_decider_coverage_failing", &[],
        "1 if the latest attempt at a coverage report failed, otherwise 0; leader with credentials only");
}

type Error = Box<dyn std::error::Error + Send + Sync>;

/// A hash of each host's published row, by host name. A report writes only the rows whose hash has changed. The hash is
/// None if the row's contents are unknown, for example because an earlier leader published it.
pub type Digests = BTreeMap<String, Option<u64>>;

/// Schedules the coverage reports of one leadership term. Dropping it cancels the running report.
#[derive(Default)]
pub(super) struct Schedule {
    /// When the next report is due; None before the term's first step.
    due: Option<Instant>,
    /// Whether that report is a routine one, which waits for an audit.
    awaits_audit: bool,
    /// The audit that the next listing answers.
    pub(super) audit: Option<PendingAudit>,
    /// Whether an operator has asked for a report that has not been started yet.
    is_requested: bool,
    /// Whether something has changed since the latest report began.
    has_changed: bool,
    /// Whether the running report is the first to include such a change.
    is_renewing: bool,
    /// A hash of the operators' settings after the previous step; see [`hash_settings`].
    settings: Option<u64>,
    /// The report that is being computed, if any.
    running: Option<RunningReport>,
    /// The hashes of the published rows. They are None until the term's first report has been published, while the
    /// report thread has them, and after publishing has failed.
    digests: Option<Digests>,
    /// The conditions that would block a failover, according to the latest successful report.
    pub(super) blockers: Vec<Blocker>,
    /// Why the latest report failed, if it did.
    pub(super) error: Option<String>,
    /// The number of open incidents after the previous step.
    open_incidents: usize,
    /// Whether Nova could be used after the previous step.
    was_nova_usable: bool,
}

/// A report that is being computed.
struct RunningReport {
    /// It returns None if it has only answered an audit.
    thread: JoinHandle<Option<ReportResult>>,
    /// Dropping this sender cancels the report.
    _cancel: oneshot::Sender<()>,
}

/// The result of a report thread.
#[derive(Default)]
struct ReportResult {
    digests: Option<Digests>,
    /// None if the report failed.
    figures: Option<Figures>,
    error: Option<String>,
    took: Duration,
}

/// The metric values, keyed by their labels, and the blockers that one report found.
#[derive(Default)]
struct Figures {
    hosts: BTreeMap<(Mode, Protection), usize>,
    instances: BTreeMap<(Mode, Protection), usize>,
    /// The number of instances that each reason leaves unprotected or in need of approval.
    gaps: BTreeMap<(Mode, Reason), usize>,
    blockers: Vec<Blocker>,
}

/// Everything that one report needs.
pub struct Job {
    /// The leader's settings.
    pub policy: Policy,
    /// The settings that identify failure domains, roles and storage networks.
    pub topology: Topology,
    /// The leader's state after a decision step.
    pub state: State,
    /// The facts that were the input of the same decision step.
    pub facts: Facts,
    /// The Nova client; None without credentials.
    pub nova: Option<Arc<Nova>>,
    /// Whether the decider has a notification channel, or `prometheus_alerts` is set.
    pub is_watched: bool,
    /// The database that holds the evidence.
    pub database: Database,
    /// The journal handle that holds the lease.
    pub journal: Journal,
    /// The lease's token.
    pub token: u64,
}

impl Schedule {
    /// Schedules an early report, because something that it describes has changed.
    pub(super) fn note_change(&mut self) {
        self.has_changed = true;
        // A running report does not see the change, so another one is scheduled once it has finished.
        if self.running.is_none() {
            self.bring_next_report_forward();
        }
    }

    /// Whether the published report lacks a change.
    pub(super) fn is_outdated(&self) -> bool {
        self.has_changed || self.is_renewing
    }

    /// Makes the next report due within [`CHANGE_DELAY`]. The term's first report, and the retry after a failure
    /// to publish, keep their time.
    fn bring_next_report_forward(&mut self) {
        let has_published_rows = self.digests.is_some();
        if has_published_rows && let Some(due) = self.due {
            self.due = Some(due.min(clock::now() + CHANGE_DELAY));
            self.awaits_audit = false;
        }
    }

    /// Collects the result of a finished report, and starts the next report if it is due. Call this after each
    /// committed step.
    pub(super) fn poll(
        &mut self,
        connection: &Secret,
        journal: &Journal,
        token: u64,
        setup: &Setup,
        state: &State,
        facts: &Facts,
    ) {
        self.collect_finished_report(facts.decider.has_nova);
        self.reschedule_after_recovery(state);
        let settings = hash_settings(&setup.policy, state, facts);
        if self
            .settings
            .replace(settings)
            .is_some_and(|old| old != settings)
        {
            self.note_change();
        }

        if has_refresh_command(facts) {
            self.is_requested = true;
        }
        // Delay the first report until the startup period has ended, because the first device checks run during that
        // period.
        let due = *self.due.get_or_insert(clock::now() + setup.policy.startup);
        let is_due = if self.awaits_audit && facts.decider.has_nova {
            self.audit.is_some() && clock::now() + PAUSE_MIN / 2 >= due
        } else {
            clock::now() >= due
        };
        let is_wanted = self.is_requested || (is_due && !is_any_failover_running(state));
        if self.running.is_some() || (!is_wanted && self.audit.is_none()) {
            return;
        }

        if is_wanted {
            self.is_requested = false;
            self.is_renewing |= std::mem::take(&mut self.has_changed);
            // This is the time of the retry if the report cannot be started. A finished report replaces it.
            self.due = Some(clock::now() + PAUSE_MAX);
        }
        let audit = self.audit.take();
        let started = match Job::copy_input(connection, journal, token, setup, state, facts) {
            Ok(job) if is_wanted => {
                let digests = self.digests.take();
                spawn(move |cancelled| Some(report_thread(job, audit, digests, cancelled)))
            }
            Ok(job) => spawn(move |cancelled| {
                or_warn(
                    run_until_cancelled(job.answer_audit(audit), cancelled)
                        .map_err(std::io::Error::other),
                );
                None
            }),
            Err(error) => Err(error),
        };
        match started {
            Ok(running) => self.running = Some(running),
            Err(error) => {
                tracing::warn!("failed to start a coverage report: {}", Chain(&*error));
                update_metrics(None, facts.decider.has_nova);
            }
        }
    }

    /// If the report thread has finished, takes its result and schedules the next report.
    fn collect_finished_report(&mut self, has_nova: bool) {
        let Some(running) = self.running.take_if(|running| running.thread.is_finished()) else {
            return;
        };
        let joined = running.thread.join();
        let Some(finished) = joined.unwrap_or_else(|_| Some(ReportResult::default())) else {
            self.apply_change();
            return;
        };

        let pause = (finished.took * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
        self.digests = finished.digests;
        self.due = Some(clock::now() + pause);
        self.awaits_audit = finished.error.is_none();
        self.apply_change();

        update_metrics(finished.figures.as_ref(), has_nova);
        self.error = finished.error;
        if let Some(figures) = finished.figures {
            self.is_renewing = false;
            self.blockers = figures.blockers;
        }
    }

    fn apply_change(&mut self) {
        if self.has_changed {
            self.bring_next_report_forward();
        }
    }

    /// Makes a report due at once if an incident has ended, or if the last report failed and Nova is available again.
    fn reschedule_after_recovery(&mut self, state: &State) {
        let open_incidents = state.stored().incidents.len();
        let is_nova_usable = state.nova_error().is_none();

        let incident_ended = open_incidents < self.open_incidents;
        let nova_returned = is_nova_usable && !self.was_nova_usable;
        if incident_ended || (nova_returned && self.error.is_some()) {
            self.due = Some(clock::now());
            self.awaits_audit = false;
        }

        self.open_incidents = open_incidents;
        self.was_nova_usable = is_nova_usable;
    }
}

impl Drop for Schedule {
    fn drop(&mut self) {
        clear_metrics();
    }
}

impl Job {
    /// Copies what a report needs from the leader, and creates the report's own database handles.
    fn copy_input(
        connection: &Secret,
        journal: &Journal,
        token: u64,
        setup: &Setup,
        state: &State,
        facts: &Facts,
    ) -> Result<Job, Error> {
        let is_written = false;
        Ok(Job {
            policy: setup.policy.clone(),
            topology: setup.topology.clone(),
            state: state.clone(),
            facts: facts.clone(),
            nova: setup.files.nova.clone(),
            is_watched: !setup.files.channels.is_empty() || setup.notifications.prometheus_alerts,
            database: Database::new(connection, is_written)?,
            journal: journal.sibling(connection)?,
            token,
        })
    }

    /// Computes and publishes one report. It first publishes the host rows that have changed according to `digests`,
    /// and then the summary or the error.
    pub async fn run(self, digests: &mut Option<Digests>) -> Result<Coverage, Error> {
        self.run_with_audit(None, digests).await
    }

    /// Only lists the cloud and answers the audit.
    async fn answer_audit(self, audit: Option<PendingAudit>) -> Result<(), Error> {
        if let Some(nova) = &self.nova {
            // The core gets a failure as the audit's reply.
            let nova = nova.detached();
            let _ = tokio::time::timeout(READ_TIMEOUT, self.list(&nova, audit)).await;
        }
        self.database.close().await;
        Ok(())
    }

    async fn list(&self, nova: &Nova, audit: Option<PendingAudit>) -> Result<Listing, Failure> {
        let listing = Listing::read(nova, &self.database).await;
        if let Some(audit) = audit {
            audit.answer(listing.as_ref());
        }
        listing
    }

    async fn run_with_audit(
        self,
        audit: Option<PendingAudit>,
        digests: &mut Option<Digests>,
    ) -> Result<Coverage, Error> {
        let attempted_at = self.facts.decider.read_at;
        let result = self.compute(audit).await;
        let latest = match &result {
            Ok(coverage) => {
                // If publishing fails, `digests` stays None, because it is then unknown which rows were written.
                let old_digests = digests.take();
                *digests = Some(self.publish_rows(&coverage.hosts, old_digests).await?);
                Latest {
                    attempted_at,
                    error: None,
                    summary: Some(coverage.summary.clone()),
                }
            }
            Err(error) => {
                // Keep the summary of the last successful report, and publish the error with it.
                let previous = self.read_latest().await?;
                Latest {
                    attempted_at,
                    error: Some(Chain(&**error).to_string()),
                    summary: previous.and_then(|previous| previous.summary),
                }
            }
        };
        let documents = [(LATEST_NAME.to_owned(), latest)];
        self.journal
            .publish(self.token, LATEST_KIND, &documents, &[])
            .await?;
        if result.is_ok() {
            self.renew_project_names().await?;
        }
        self.journal.close().await;
        self.database.close().await;
        result
    }

    /// Stores the projects' current names. If Keystone refuses or fails, the earlier ones stay in use.
    async fn renew_project_names(&self) -> Result<(), JournalError> {
        let Some(nova) = &self.nova else {
            return Ok(());
        };
        match nova.detached().project_names().await {
            Ok(names) => self.journal.store_project_names(self.token, names).await,
            Err(failure) => {
                tracing::debug!("failed to list the projects: {}", Chain(&failure));
                Ok(())
            }
        }
    }

    /// Reads what the previous attempt at a report has published.
    async fn read_latest(&self) -> Result<Option<Latest>, JournalError> {
        let document = self.journal.published_one(LATEST_KIND, LATEST_NAME).await?;
        Ok(document.map(|(_, latest)| latest))
    }

    async fn compute(&self, audit: Option<PendingAudit>) -> Result<Coverage, Error> {
        match tokio::time::timeout(READ_TIMEOUT, self.read_input(audit)).await {
            Ok(input) => Ok(coverage::assess(&input?)),
            Err(_) => Err("timed out reading Nova and the database".into()),
        }
    }

    /// Reads the report's input, in a Keystone session that no failover uses.
    async fn read_input(&self, audit: Option<PendingAudit>) -> Result<Input, Error> {
        let nova = self.nova.as_ref();
        let nova = nova
            .ok_or("no OpenStack credentials are configured")?
            .detached();
        let Listing { servers, guests } = self.list(&nova, audit).await?;
        let cloud = nova.cloud_with(servers).await?;
        let names: Vec<String> = self.facts.hosts.keys().cloned().collect();
        let storage_observers =
            evidence::storage_observers(&self.database, &names, &self.topology).await?;
        // The preflight checks the decider's rights in OpenStack, using a few instances as samples.
        let samples = coverage::samples(&cloud, &guests, &self.policy);
        Ok(Input {
            preflight: nova.preflight(&samples).await,
            storage_observers,
            is_watched: self.is_watched,
            guests,
            policy: self.policy.clone(),
            state: self.state.clone(),
            facts: self.facts.clone(),
            cloud,
        })
    }

    /// Writes the rows that differ from `old`, deletes those of hosts that are gone, and returns the new digests.
    async fn publish_rows(
        &self,
        rows: &[HostRow],
        old: Option<Digests>,
    ) -> Result<Digests, JournalError> {
        let journal = &self.journal;
        let token = self.token;
        let mut old = match old {
            Some(old) => old,
            None => self.list_published_rows().await?,
        };
        let mut new = Digests::new();
        let mut batch = Vec::new();
        let mut batch_items = 0;
        for row in rows {
            let digest = hash_row(row);
            new.insert(row.host.clone(), Some(digest));
            let published_digest = old.remove(&row.host).flatten();
            if published_digest != Some(digest) {
                batch.push((row.host.clone(), row));
                batch_items += 1 + row.instances.len();
            }
            if batch_items >= BATCH_ITEMS_MAX {
                journal.publish(token, HOST_KIND, &batch, &[]).await?;
                batch.clear();
                batch_items = 0;
                tokio::time::sleep(BATCH_PAUSE).await;
            }
        }
        // The hosts that remain in `old` are not in this report.
        let removed: Vec<String> = old.into_keys().collect();
        if !batch.is_empty() || !removed.is_empty() {
            journal.publish(token, HOST_KIND, &batch, &removed).await?;
        }
        Ok(new)
    }

    /// Lists the published rows without their hashes. Every row is then written again, and the rows of hosts that are
    /// gone can still be deleted.
    async fn list_published_rows(&self) -> Result<Digests, JournalError> {
        let names = self.journal.published_names(HOST_KIND).await?;
        Ok(names.into_iter().map(|name| (name, None)).collect())
    }
}

impl Figures {
    fn from_coverage(coverage: &Coverage) -> Self {
        let mut figures = Figures {
            blockers: coverage::blockers(&coverage.hosts),
            ..Figures::default()
        };
        for row in &coverage.hosts {
            let counts = row.counts();
            for protection in Protection::ALL {
                let labels = (row.mode, protection);
                // The entry is also created for a count of 0, so that its metric is exported.
                let hosts = figures.hosts.entry(labels).or_default();
                if row.protection == protection {
                    *hosts += 1;
                }
                *figures.instances.entry(labels).or_default() += counts.get(protection);
            }
            for (reason, instances) in row.reasons() {
                if reason.effect() != Protection::Protected {
                    *figures.gaps.entry((row.mode, reason)).or_default() += instances;
                }
            }
        }
        figures
    }
}

/// Hashes what operators can change at any time: the modes, the stop file, the pause, and the hosts in maintenance.
fn hash_settings(policy: &Policy, state: &State, facts: &Facts) -> u64 {
    let mut hasher = DefaultHasher::new();
    let pause = &state.stored().fleet.pause;
    (
        policy.mode,
        &policy.cluster_modes,
        facts.decider.is_stopped,
        pause,
    )
        .hash(&mut hasher);
    for (name, host) in &facts.hosts {
        if host.excuse == Some(Excuse::Maintenance) {
            name.hash(&mut hasher);
        }
    }
    hasher.finish()
}

/// Whether an operator has asked for a new report.
fn has_refresh_command(facts: &Facts) -> bool {
    facts
        .commands
        .iter()
        .any(|command| command.order == Order::RefreshCoverage)
}

/// Whether any failover is in progress. Scheduled reports wait meanwhile, because listing the whole cloud could slow
/// the failover down.
fn is_any_failover_running(state: &State) -> bool {
    let phases = [Phase::Fencing, Phase::Fenced, Phase::Evacuating];
    state.stored().incidents.values().any(|incident| {
        let waits_for_operator = !incident.needs.is_empty();
        phases.contains(&incident.phase) && !waits_for_operator
    })
}

/// Runs `body` on a new thread. Its argument completes when it is cancelled.
fn spawn(
    body: impl FnOnce(oneshot::Receiver<()>) -> Option<ReportResult> + Send + 'static,
) -> Result<RunningReport, Error> {
    let (cancel, cancelled) = oneshot::channel();
    let thread = thread::Builder::new()
        .name("coverage".to_owned())
        .spawn(move || body(cancelled))?;
    Ok(RunningReport {
        thread,
        _cancel: cancel,
    })
}

/// The body of the report thread. It runs the job, logs a failure and computes the values of the metrics.
fn report_thread(
    job: Job,
    audit: Option<PendingAudit>,
    mut digests: Option<Digests>,
    cancelled: oneshot::Receiver<()>,
) -> ReportResult {
    let has_nova = job.nova.is_some();
    let began = clock::now();
    let result = run_until_cancelled(job.run_with_audit(audit, &mut digests), cancelled);

    // Without credentials every report fails, which is expected.
    let error = match &result {
        Err(error) if has_nova => Some(Chain(&**error).to_string()),
        _ => None,
    };
    if let Some(error) = &error {
        tracing::warn!("the coverage report failed: {error}");
    }
    let figures = match result {
        Ok(Some(coverage)) => Some(Figures::from_coverage(&coverage)),
        Ok(None) | Err(_) => None,
    };
    ReportResult {
        digests,
        figures,
        error,
        took: clock::now() - began,
    }
}

/// Runs the job on a runtime of its own. Returns None if it was cancelled.
fn run_until_cancelled<T>(
    job: impl Future<Output = Result<T, Error>>,
    cancelled: oneshot::Receiver<()>,
) -> Result<Option<T>, Error> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        tokio::select! {
            result = job => result.map(Some),
            _ = cancelled => Ok(None),
        }
    })
}

/// Updates the coverage metrics. After a failure, they keep the values of the last successful report.
fn update_metrics(figures: Option<&Figures>, has_nova: bool) {
    if !has_nova {
        clear_metrics();
        return;
    }
    metrics::change(|| {
        FAILING.set(&[], figures.is_none());
        let Some(figures) = figures else { return };
        for (gauge, counts) in [(&HOSTS, &figures.hosts), (&INSTANCES, &figures.instances)] {
            gauge.clear();
            for ((mode, protection), count) in counts {
                gauge.set(&[mode.as_str(), protection.as_str()], *count);
            }
        }
        GAPS.clear();
        for ((mode, reason), count) in &figures.gaps {
            GAPS.set(&[mode.as_str(), reason.as_str()], *count);
        }
    });
}

/// Clears the coverage metrics, because a standby does not export them.
fn clear_metrics() {
    metrics::change(|| {
        for gauge in [&HOSTS, &INSTANCES, &GAPS, &FAILING] {
            gauge.clear();
        }
    });
}

fn protection_labels() -> Vec<&'static str> {
    Protection::ALL.map(Protection::as_str).into()
}

/// Hashes a host's row, so that the next report can skip the row if it is unchanged.
fn hash_row(row: &HostRow) -> u64 {
    let mut hasher = DefaultHasher::new();
    row.hash(&mut hasher);
    hasher.finish()
}

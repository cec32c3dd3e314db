//! Waits for the checks of a drill or drain, and then shows its incident's progress.
//!
//! The leading decider carries out the operation. This module only polls the journal, so the operation continues if the
//! command is interrupted.

use std::time::Duration;

use ha_app::signals::ShutdownSignals;
use ha_app::{format, output};
use ha_decider::journal::{Entry, Journal, JournalError, ProjectNames};
use ha_decider_core::outages::Outage;
use ha_decider_core::{Incident, Order, Phase, Response};
use ha_support::clock;
use ha_support::log::Chain;
use ha_support::text::sanitize;

use super::Failure;
use super::leader::{self, NoAnswer, Reply};
use super::page::Page;

/// Interval for polling the result of the checks and the journal.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long to wait for the leader to finish its checks.
const CHECKS_TIMEOUT: Duration = Duration::from_secs(110);

/// The operator who sends an order, and the reason that they give.
pub(super) struct Requester<'a> {
    pub(super) user: String,
    pub(super) reason: &'a str,
}

/// The kind of operation whose progress is shown.
#[derive(Clone, Copy)]
pub(super) enum Operation {
    Drill,
    Drain,
}

impl Operation {
    fn name(self) -> &'static str {
        match self {
            Operation::Drill => "drill",
            Operation::Drain => "drain",
        }
    }

    /// Whether the command can stop waiting for the operation with this incident.
    fn has_finished(self, incident: &Incident) -> bool {
        let is_closed = incident.closed.is_some();
        match self {
            Operation::Drill => is_closed,
            // A drained host's incident stays open until the operator ends the drain, so do not wait for it to close.
            Operation::Drain => {
                let needs_operator = !incident.needs.is_empty();
                is_closed || incident.phase != Phase::Draining || needs_operator
            }
        }
    }
}

/// The state of a drill or drain that has started, as it was last read from the journal.
pub(super) struct Progress {
    pub(super) incident: Incident,
    pub(super) timeline: Vec<Entry>,
    pub(super) outages: Vec<Outage>,
    pub(super) projects: ProjectNames,
}

/// Sends a drill or drain order, and returns the leader's final response. The leader first checks the preconditions,
/// and responds with `Pending` meanwhile. The same order is therefore sent again until the result is ready.
pub(super) async fn await_checks(
    journal: &Journal,
    requester: &Requester<'_>,
    order: Order,
) -> Result<Response, Failure> {
    let deadline = clock::now() + CHECKS_TIMEOUT;
    let shutdown = ShutdownSignals::here()?.wait();
    tokio::pin!(shutdown);
    loop {
        match leader::send(journal, &requester.user, requester.reason, order.clone()).await? {
            Reply::Answered(Response::Pending) => {}
            Reply::Answered(Response::Refused(why)) => return Err(not_started(&sanitize(&why))),
            Reply::Answered(response) => return Ok(response),
            Reply::Unanswered(why @ NoAnswer::OutcomeUnknown(_)) => {
                return Err(format!("{why}; check compute-ha incidents").into());
            }
            Reply::Unanswered(why) => return Err(not_started(&why.to_string())),
        }
        if clock::now() >= deadline {
            return Err(not_started("the checks timed out"));
        }
        tokio::select! {
            // Check for an interruption first, so that the order is not sent again after one.
            biased;
            () = &mut shutdown => return Err(not_started(&NoAnswer::Interrupted.to_string())),
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

/// Builds the error for an order that is known to have had no effect.
fn not_started(why: &str) -> Failure {
    format!("{why}; nothing was changed").into()
}

/// Waits until the operation with the incident `id` has finished. With `shows_progress`, prints its timeline meanwhile.
pub(super) async fn follow(
    journal: &Journal,
    id: u64,
    operation: Operation,
    shows_progress: bool,
) -> Result<Progress, Failure> {
    let shutdown = ShutdownSignals::here()?;
    let kind = operation.name();
    if shows_progress {
        output::write(&format!(
            "\nIncident {id}. The {kind} continues if you interrupt this command.\n"
        ))?;
    }
    tokio::select! {
        progress = poll_until_finished(journal, id, operation, shows_progress) => progress,
        () = shutdown.wait() => {
            Err(format!("interrupted; the decider continues the {kind}, see compute-ha incidents {id}").into())
        }
    }
}

/// Polls the incident and prints its new timeline entries, until the operation has finished.
async fn poll_until_finished(
    journal: &Journal,
    id: u64,
    operation: Operation,
    shows_progress: bool,
) -> Result<Progress, Failure> {
    let mut last_shown_id = 0;
    loop {
        let Some(progress) = read_progress_with_retries(journal, id).await? else {
            return Err("its incident has disappeared".into());
        };
        if shows_progress {
            let new_entries = progress
                .timeline
                .iter()
                .filter(|entry| entry.id > last_shown_id);
            output::write(&render_entries(&progress.incident, new_entries))?;
        }
        if let Some(entry) = progress.timeline.last() {
            last_shown_id = entry.id;
        }
        if operation.has_finished(&progress.incident) {
            return Ok(progress);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Like [`read_progress`], but waits out a database outage, which it reports once.
async fn read_progress_with_retries(
    journal: &Journal,
    id: u64,
) -> Result<Option<Progress>, JournalError> {
    let mut is_outage_reported = false;
    loop {
        match read_progress(journal, id).await {
            Err(error) if error.is_transient() => {
                if !is_outage_reported {
                    is_outage_reported = true;
                    output::print_to_stderr(format_args!("{}; retrying", Chain(&error)));
                }
            }
            result => return result,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reads an incident and its timeline. Returns `None` if the incident does not exist.
async fn read_progress(journal: &Journal, id: u64) -> Result<Option<Progress>, JournalError> {
    // Read the incident first, so that the timeline of a closed incident is complete.
    let incident = journal.incident(id).await?;
    let timeline = journal.timeline(id).await?;
    let outages = journal.outages_of_incidents(&[id]).await?;
    let projects = journal.project_names().await?;
    Ok(incident.map(|incident| Progress {
        incident,
        timeline,
        outages,
        projects,
    }))
}

fn render_entries<'a>(incident: &Incident, entries: impl Iterator<Item = &'a Entry>) -> String {
    let mut page = Page::new(format::table_options().width);
    for entry in entries {
        let seconds = entry.at.seconds_since(incident.opened_at);
        page.field(&format!("{seconds:>8.1} s"), &entry.message);
    }
    page.finish()
}

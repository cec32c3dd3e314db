//! Waits for the checks of a drill or drain, and then shows its incident's progress.
//!
//! A *drill* rehearses a failover, and a *drain* empties a running host. The leading decider carries out both, and
//! records each as an *incident* with a timeline in the *journal*, its tables in the database. This module only polls
//! the journal, so the operation continues if the command is interrupted.

use std::time::Duration;

use ha_app::signals::ShutdownSignals;
use ha_app::{format, output};
use ha_decider::journal::{Entry, Journal, JournalError};
use ha_decider_core::{Incident, Order, Response};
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
pub(super) struct Sender<'a> {
    pub(super) by: String,
    pub(super) reason: &'a str,
}

/// A drill or drain as it was last read from the journal.
pub(super) struct Run {
    pub(super) incident: Incident,
    pub(super) timeline: Vec<Entry>,
}

/// Sends a drill or drain order, and returns the leader's final response. The leader first checks the preconditions,
/// and responds with `Pending` meanwhile. The same order is therefore sent again until the result is ready.
pub(super) async fn await_checks(
    journal: &Journal,
    sender: &Sender<'_>,
    order: Order,
) -> Result<Response, Failure> {
    let deadline = clock::now() + CHECKS_TIMEOUT;
    let shutdown = ShutdownSignals::here()?.wait();
    tokio::pin!(shutdown);
    loop {
        match leader::send(journal, &sender.by, sender.reason, order.clone()).await? {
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

/// Prints the incident's timeline until the incident is closed or `is_over`. `kind` names the operation.
pub(super) async fn follow(
    journal: &Journal,
    id: u64,
    kind: &str,
    shows_progress: bool,
    is_over: impl Fn(&Incident) -> bool,
) -> Result<Run, Failure> {
    let shutdown = ShutdownSignals::here()?;
    if shows_progress {
        output::write(&format!(
            "\nIncident {id}. The {kind} continues if you interrupt this command.\n"
        ))?;
    }
    tokio::select! {
        run = poll_timeline(journal, id, shows_progress, is_over) => run,
        () = shutdown.wait() => {
            Err(format!("interrupted; the decider continues the {kind}, see compute-ha incidents {id}").into())
        }
    }
}

/// Polls the incident and prints its new timeline entries, until it is closed or `is_over` returns true. Transient
/// database errors are retried.
async fn poll_timeline(
    journal: &Journal,
    id: u64,
    shows_progress: bool,
    is_over: impl Fn(&Incident) -> bool,
) -> Result<Run, Failure> {
    let mut last_shown_id = 0;
    let mut is_outage_reported = false;
    loop {
        match read_run(journal, id).await {
            Ok(None) => return Err("its incident has disappeared".into()),
            Ok(Some(Run { incident, timeline })) => {
                if shows_progress {
                    let new_entries = timeline.iter().filter(|entry| entry.id > last_shown_id);
                    output::write(&render_entries(&incident, new_entries))?;
                }
                if let Some(entry) = timeline.last() {
                    last_shown_id = entry.id;
                }
                is_outage_reported = false;
                if incident.closed.is_some() || is_over(&incident) {
                    return Ok(Run { incident, timeline });
                }
            }
            Err(error) if error.is_transient() => {
                // Report each outage only once.
                if !is_outage_reported {
                    is_outage_reported = true;
                    output::print_to_stderr(format_args!("{}; retrying", Chain(&error)));
                }
            }
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reads an incident and its timeline. Returns `None` if the incident does not exist.
async fn read_run(journal: &Journal, id: u64) -> Result<Option<Run>, JournalError> {
    // Read the incident first, so that the timeline of a closed incident is complete.
    let incident = journal.incident(id).await?;
    let timeline = journal.timeline(id).await?;
    Ok(incident.map(|incident| Run { incident, timeline }))
}

fn render_entries<'a>(incident: &Incident, entries: impl Iterator<Item = &'a Entry>) -> String {
    let mut page = Page::new(format::table_options().width);
    for entry in entries {
        let seconds = entry.at.seconds_since(incident.opened_at);
        page.field(&format!("{seconds:>8.1} s"), &entry.message);
    }
    page.finish()
}

//! Sends a command to the leading decider and waits for its answer.
//!
//! The command, or *order*, travels through the database. It is queued under a random *ticket*, and the leader stores
//! its response under the same ticket.

use std::time::Duration;

use ha_app::signals::ShutdownSignals;
use ha_decider::journal::{COMMAND_TIMEOUT, Journal, JournalError, Ticket};
use ha_decider_core::{Order, Response};
use ha_support::log::Chain;

use super::Failure;

/// Interval for polling the leader's response.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long to retry withdrawing an unanswered command while the database is unavailable.
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(15);

/// Why the leader did not respond.
#[derive(Debug, thiserror::Error)]
pub(super) enum NoAnswer {
    #[error("no decider is running")]
    NoDecider,
    #[error("no decider answered within {} s", COMMAND_TIMEOUT.as_secs())]
    Timeout,
    #[error("interrupted")]
    Interrupted,
    /// The command was not queued.
    #[error("{}", Chain(.0))]
    Database(JournalError),
    /// The command was queued, or may have been.
    #[error("failed to read the answer or withdraw the command: {}", Chain(.0))]
    OutcomeUnknown(JournalError),
}

/// Sends an order to the leader on behalf of the operator `by`, and waits for the response. If none arrives, the order
/// is withdrawn so that it cannot take effect later.
///
/// The result has two layers. The outer error means that this function failed before it tried to queue the order. The
/// inner error explains why there is no response, so that the caller can fall back to stored data.
pub(super) async fn send(
    journal: &Journal,
    by: &str,
    reason: &str,
    order: Order,
) -> Result<Result<Response, NoAnswer>, Failure> {
    if journal.deciders().await?.is_empty() {
        return Ok(Err(NoAnswer::NoDecider));
    }
    let ticket = Ticket::random();
    let shutdown = ShutdownSignals::here()?;
    // An answer returns from the function at once. `why` is set only if the order has to be withdrawn.
    let why = match journal.submit(ticket, by, reason, order).await {
        Ok(()) => tokio::select! {
            response = await_response(journal, ticket) => return Ok(Ok(response)),
            () = tokio::time::sleep(COMMAND_TIMEOUT) => NoAnswer::Timeout,
            () = shutdown.wait() => NoAnswer::Interrupted,
        },
        // The order may be queued despite the error, because a connection can fail after the server has committed.
        Err(error) if error.is_transient() => NoAnswer::Database(error),
        Err(error) => return Ok(Err(NoAnswer::Database(error))),
    };
    // The leader may have answered in the meantime. The withdrawal then returns that answer.
    Ok(match withdraw(journal, ticket).await {
        Ok(response) => response.ok_or(why),
        Err(error) => Err(NoAnswer::OutcomeUnknown(error)),
    })
}

/// Polls until a response arrives. Database errors are ignored here. If an error persists, `withdraw` reports it after
/// the timeout.
async fn await_response(journal: &Journal, ticket: Ticket) -> Response {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if let Ok(Some(response)) = journal.response(ticket).await {
            return response;
        }
    }
}

/// Withdraws an order, and retries transient errors. Returns the leader's response if it has answered after all.
async fn withdraw(journal: &Journal, ticket: Ticket) -> Result<Option<Response>, JournalError> {
    let deadline = ha_support::clock::now() + WITHDRAW_TIMEOUT;
    loop {
        match journal.withdraw(ticket).await {
            Err(error) if error.is_transient() && ha_support::clock::now() < deadline => {
                tokio::time::sleep(10 * POLL_INTERVAL).await;
            }
            result => return result,
        }
    }
}

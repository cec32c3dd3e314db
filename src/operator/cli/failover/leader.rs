//! Sends a command to the leading decider and waits for its answer.
//!
//! The order travels through the database. It is queued under a random ticket, and the leader stores its response under
//! the same ticket.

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
/// The pause between two attempts to withdraw a command.
const WITHDRAW_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The operator's reason for an order that changes nothing, and so needs none.
pub(super) const NO_REASON: &str = "";

/// What came of an order. A missing answer is not an error, because some callers fall back to stored data.
pub(super) enum Reply {
    Answered(Response),
    Unanswered(NoAnswer),
}

/// Why the leader did not respond.
#[derive(Debug, thiserror::Error)]
pub(super) enum NoAnswer {
    #[error("no decider is running")]
    NoDecider,
    #[error("no decider answered within {} s", COMMAND_TIMEOUT.as_secs())]
    Timeout,
    #[error("interrupted")]
    Interrupted,
    /// A database error kept the command from being queued.
    #[error("{}", Chain(.0))]
    Database(JournalError),
    /// The command may be queued and could not be withdrawn, so it may take effect.
    #[error("failed to read the answer or withdraw the command: {}", Chain(.0))]
    OutcomeUnknown(JournalError),
}

/// Sends an order to the leader on behalf of the operator `user`, and waits for the response. If none arrives, the
/// order is withdrawn so that it cannot take effect later.
///
/// `Err` means that the order was never submitted. Later failures are returned as [`Reply::Unanswered`].
pub(super) async fn send(
    journal: &Journal,
    user: &str,
    reason: &str,
    order: Order,
) -> Result<Reply, Failure> {
    if journal.deciders().await?.is_empty() {
        return Ok(Reply::Unanswered(NoAnswer::NoDecider));
    }
    let ticket = Ticket::random();
    let shutdown = ShutdownSignals::here()?;
    if let Err(error) = journal.submit(ticket, user, reason, order).await {
        // A connection can fail after the server has committed, so the order may be queued despite the error.
        let may_be_queued = error.is_transient();
        let why = NoAnswer::Database(error);
        if may_be_queued {
            return Ok(withdraw_order(journal, ticket, why).await);
        }
        return Ok(Reply::Unanswered(why));
    }
    let outcome = tokio::select! {
        response = await_response(journal, ticket) => Ok(response),
        () = tokio::time::sleep(COMMAND_TIMEOUT) => Err(NoAnswer::Timeout),
        () = shutdown.wait() => Err(NoAnswer::Interrupted),
    };
    match outcome {
        Ok(response) => Ok(Reply::Answered(response)),
        Err(why) => Ok(withdraw_order(journal, ticket, why).await),
    }
}

/// Withdraws an order that got no answer for the reason `why`.
async fn withdraw_order(journal: &Journal, ticket: Ticket, why: NoAnswer) -> Reply {
    match withdraw_with_retries(journal, ticket).await {
        Ok(None) => Reply::Unanswered(why),
        // The leader has answered in the meantime.
        Ok(Some(response)) => Reply::Answered(response),
        Err(error) => Reply::Unanswered(NoAnswer::OutcomeUnknown(error)),
    }
}

/// Polls until a response arrives. Database errors are ignored here. If an error persists, it is reported after the
/// timeout, when withdrawing the order fails too.
async fn await_response(journal: &Journal, ticket: Ticket) -> Response {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if let Ok(Some(response)) = journal.response(ticket).await {
            return response;
        }
    }
}

/// Withdraws an order, and retries transient errors. Returns the leader's response if it has answered after all.
async fn withdraw_with_retries(
    journal: &Journal,
    ticket: Ticket,
) -> Result<Option<Response>, JournalError> {
    let deadline = ha_support::clock::now() + WITHDRAW_TIMEOUT;
    loop {
        match journal.withdraw(ticket).await {
            Err(error) if error.is_transient() && ha_support::clock::now() < deadline => {
                tokio::time::sleep(WITHDRAW_RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
}

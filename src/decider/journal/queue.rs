//! Passes operator commands to the leader, and returns the leader's responses.
//!
//! The queue is the table `ha_command`. The operator's process inserts a row, and the leading decider writes its
//! response into that row.
//!
//! A command is pending while its row has no response and has not expired. The leader can answer a command, and the
//! operator can withdraw it, only while it is pending. A withdrawn command therefore never takes effect.

use std::time::Duration;

use ha_db::session::{DbSession, values};
use ha_decider_core::{Answer, Command, Order, Response};

use super::columns::{decode, encode, micros, number};
use super::error::JournalError;
use super::handle::{Journal, query, random, transaction};

/// Time after which an unanswered command expires.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of commands in one step. Any remaining commands wait for the next step.
const PENDING_MAX: i64 = 64;

/// The ID of a command. It is random, so that a late answer cannot be matched to a later command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticket(u64);

impl Ticket {
    /// A ticket for one call of [`Journal::submit`].
    pub fn random() -> Ticket {
        // Keep 53 bits, which every JSON parser can represent exactly.
        Ticket(random() >> 11)
    }
}

impl Journal {
    /// Queues a command, which expires after [`COMMAND_TIMEOUT`]. The caller must finish the command with
    /// [`Journal::withdraw`], even if this call fails.
    pub async fn submit(
        &self,
        Ticket(id): Ticket,
        by: &str,
        reason: &str,
        order: Order,
    ) -> Result<(), JournalError> {
        let command = encode(&Command {
            id,
            by: by.to_owned(),
            reason: reason.to_owned(),
            order,
        })?;
        transaction!(self, |session| {
            let expires_at = session.now().await?.saturating_add(micros(COMMAND_TIMEOUT));
            let sql = "INSERT INTO ha_command (id, expires_at, command) VALUES (?,?,?)";
            let values = values![number(id), expires_at, &command];
            let operation = "failed to queue the command";
            session.run(operation, sql, values).await?;
            Ok(())
        })
    }

    /// The leader's response, if it has answered.
    pub async fn response(&self, ticket: Ticket) -> Result<Option<Response>, JournalError> {
        query!(self.reader, |session| fetch_response(session, ticket).await)
    }

    /// Withdraws a command, or returns the response if it has already been answered. A result of None guarantees that
    /// the command has not taken effect and never will.
    pub async fn withdraw(&self, ticket: Ticket) -> Result<Option<Response>, JournalError> {
        transaction!(self, |session| {
            // Withdrawing sets `expires_at` to 0, unless there is a response. In a Galera cluster, the row may not have
            // reached this server yet. It is then inserted, so that Galera detects a conflict with the leader's answer.
            // The first statement is for SQLite, and the second for MySQL.
            let sql = session.engine().choose(
                "INSERT INTO ha_command (id, expires_at, command) VALUES (?, 0, '') \
                 ON CONFLICT DO UPDATE SET expires_at = 0 WHERE response IS NULL",
                "INSERT INTO ha_command (id, expires_at, command) VALUES (?, 0, '') \
                 ON DUPLICATE KEY UPDATE expires_at = IF(response IS NULL, 0, expires_at)",
            );
            let operation = "failed to withdraw the command";
            let values = values![number(ticket.0)];
            session.run(operation, sql, values).await?;
            fetch_response(session, ticket).await
        })
    }

    /// Returns the commands that await an answer, oldest first. A command that this version cannot parse is refused
    /// instead of returned.
    pub async fn pending_commands(&self) -> Result<Vec<Command>, JournalError> {
        // A new command expires `COMMAND_TIMEOUT` from now. One that expires much later was queued before the clock
        // jumped back, and must not become pending again.
        let time_left_max = 2 * micros(COMMAND_TIMEOUT);
        let sql = "SELECT id, command FROM ha_command CROSS JOIN ha_clock AS clock \
             WHERE response IS NULL AND expires_at > clock.now AND expires_at < clock.now + ? \
             ORDER BY expires_at, id LIMIT ?";
        let rows: Vec<(i64, String)> = query!(self.reader, |session| {
            let values = values![time_left_max, PENDING_MAX];
            Ok(session
                .fetch_all("failed to read commands", sql, values)
                .await?)
        })?;
        let mut commands = Vec::new();
        for (id, json) in rows {
            let id = id.cast_unsigned();
            match serde_json::from_str::<Command>(&json) {
                Ok(command) => commands.push(Command {
                    id,
                    // Messages quote the reason, and mark our own commands with backticks.
                    reason: command.reason.replace('`', "'"),
                    ..command
                }),
                Err(error) => self.refuse_unreadable(id, &error).await?,
            }
        }
        Ok(commands)
    }

    async fn refuse_unreadable(
        &self,
        id: u64,
        error: &serde_json::Error,
    ) -> Result<(), JournalError> {
        let response = Response::Refused(format!(
            "the leader, version {}, cannot read this command: {error}",
            env!("CARGO_PKG_VERSION")
        ));
        let refusal = Answer { id, response };
        transaction!(self, |session| {
            let now = session.now().await?;
            store_answer(session, &refusal, now).await
        })
    }
}

/// Stores the leader's answer, if the command is still pending.
///
/// If the command has changed something but was withdrawn or has expired meanwhile, this fails. The caller's
/// transaction is then rolled back, and the change with it.
pub(super) async fn store_answer(
    session: &mut DbSession,
    answer: &Answer,
    now: i64,
) -> Result<(), JournalError> {
    let sql =
        "UPDATE ha_command SET response = ? WHERE id = ? AND response IS NULL AND expires_at > ?";
    let values = values![encode(&answer.response)?, number(answer.id), now];
    let update = session
        .run("failed to answer a command", sql, values)
        .await?;
    let was_pending = update.changed > 0;
    if !was_pending && answer.response.has_effect() {
        return Err(JournalError::CommandWithdrawn(answer.id));
    }
    Ok(())
}

async fn fetch_response(
    session: &mut DbSession,
    Ticket(id): Ticket,
) -> Result<Option<Response>, JournalError> {
    let sql = "SELECT response FROM ha_command WHERE id = ? AND response IS NOT NULL";
    let fetch = session.fetch_all("failed to read the answer", sql, values![number(id)]);
    let responses: Vec<String> = fetch.await?;
    let Some(json) = responses.first() else {
        return Ok(None);
    };
    decode("ha_command", "the leader's answer", json).map(Some)
}

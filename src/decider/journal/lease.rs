//! Acquires, renews and releases the lease that makes one decider the leader.
//!
//! The lease is the only row of `ha_lease`. Its `token` increases with each acquisition, and its `revision` also with
//! each renewal. A former leader may still have a request in flight, such as a power-off. The row therefore records how
//! long one request of the holder can take (`longest_effect`), and when the requests of all earlier holders are certain
//! to have ended (`settled_at`). The row's times are in microseconds, by the database's clock.

use std::time::Duration;

use ha_db::error::StoreError;
use ha_db::schema::view;
use ha_db::session::{DbSession, values};
use ha_decider_core::Lease;
use ha_model::UtcTime;
use ha_support::clock;
use sqlx::AssertSqlSafe;

use super::columns::{micros, name, number};
use super::error::JournalError;
use super::handle::{Journal, query, transaction};
use super::takeover::{Clocks, LeaseRow, LeaseState};

/// How long the lease lasts after each renewal.
pub const LEASE_DURATION: Duration = Duration::from_secs(10);

/// The state of the lease after an acquisition or a renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tenure {
    /// The lease. A renewal adjusts its `settled_at` if the database's clock has jumped.
    pub lease: Lease,
    /// This machine's uptime at which the lease expires. After it, the decider must not start any effect, which is an
    /// action that changes a host or the cloud.
    pub valid_until: Duration,
}

impl Journal {
    /// Acquires the lease with a new token if the lease was released or has expired. A standby calls this about once a
    /// second.
    ///
    /// `longest_effect` is the maximum duration of any one request that this decider sends.
    pub async fn acquire(
        &self,
        host: &str,
        longest_effect: Duration,
    ) -> Result<Option<Tenure>, JournalError> {
        let uptime_before = clock::uptime();
        let (row, now) = query!(self.writer, |session| Ok(read_lease_row(session).await?))?;
        let LeaseState::Free { time_until_settled } = self.timers.lock().observe(&row, now) else {
            return Ok(None);
        };
        let token = row.token.saturating_add(1);
        let settled_at = now.database.saturating_add(micros(time_until_settled));
        // The update matches only if the row is unchanged since it was read, so at most one decider takes over.
        let has_taken_over = transaction!(self, |session| {
            let text = "UPDATE ha_lease SET token = ?, revision = revision + 1, holder = ?, host = ?, \
                 renewed_at = ?, expires_at = ?, settled_at = ?, longest_effect = ? \
                 WHERE id = 1 AND token = ? AND revision = ?";
            let values = values![
                token,
                &self.holder,
                name(host),
                now.database,
                now.database.saturating_add(micros(LEASE_DURATION)),
                settled_at,
                micros(longest_effect),
                row.token,
                row.revision,
            ];
            let done = session.run("failed to acquire the lease", text, values);
            Ok(done.await?.changed == 1)
        })?;
        if !has_taken_over {
            return Ok(None);
        }

        // Record the takeover by the monotonic clock too, so that `settled_at` survives a jump of the database's clock.
        let mut timers = self.timers.lock();
        timers.record_takeover(now, time_until_settled);
        timers.record_revision(row.revision.saturating_add(1), clock::now());
        Ok(Some(build_tenure(
            token.cast_unsigned(),
            settled_at,
            uptime_before,
        )))
    }

    /// Extends the lease, or fails with [`JournalError::Deposed`]. The stored `longest_effect` can be increased but is
    /// never decreased.
    pub async fn renew(
        &self,
        token: u64,
        longest_effect: Duration,
    ) -> Result<Tenure, JournalError> {
        let uptime_before = clock::uptime();
        transaction!(self, |session| {
            // `hold` extends the lease, so only `longest_effect` remains to be updated.
            let settled_at = self.hold(session, token).await?.settled_at;
            let text = "UPDATE ha_lease SET longest_effect = ? WHERE id = 1 AND longest_effect < ?";
            let values = values![micros(longest_effect), micros(longest_effect)];
            let operation = "failed to renew the lease";
            session.run(operation, text, values).await?;
            Ok(build_tenure(token, settled_at, uptime_before))
        })
    }

    /// Releases the lease immediately. The caller must not start any more effects. Pass true for `is_idle` if no effect
    /// is still in flight, so that the next leader does not have to wait.
    pub async fn release(&self, token: u64, is_idle: bool) -> Result<(), JournalError> {
        transaction!(self, |session| {
            self.hold(session, token).await?;
            // The database reads this flag as 1 or 0, so multiplying by it keeps or clears `longest_effect`.
            let has_effects_in_flight = !is_idle;
            let text = "UPDATE ha_lease SET holder = NULL, host = NULL, expires_at = renewed_at, \
                 longest_effect = longest_effect * ? WHERE id = 1";
            let operation = "failed to release the lease";
            let values = values![has_effects_in_flight];
            session.run(operation, text, values).await?;
            Ok(())
        })
    }

    /// Whether any decider has ever held the lease.
    pub async fn has_had_leader(&self) -> Result<bool, JournalError> {
        let text = "SELECT count(*) FROM ha_lease WHERE token > 0";
        let rows: i64 = query!(self.reader, |session| {
            let operation = "failed to read the lease";
            Ok(session.fetch_one(operation, text, vec![]).await?)
        })?;
        Ok(rows > 0)
    }

    /// Verifies within the open transaction that this decider holds the lease, and extends the lease. Returns the
    /// updated lease row.
    pub(super) async fn hold(
        &self,
        session: &mut DbSession,
        token: u64,
    ) -> Result<LeaseRow, JournalError> {
        self.lock_own_lease(session, token).await?;
        self.extend_lease(session).await
    }

    /// Locks the lease row by updating it. Fails if the lease has expired or passed to another decider.
    async fn lock_own_lease(
        &self,
        session: &mut DbSession,
        token: u64,
    ) -> Result<(), JournalError> {
        let operation = "failed to renew the lease";
        // Always increment the revision, because Galera does not check an update for conflicts if the row is unchanged.
        let text = format!(
            "UPDATE ha_lease SET revision = revision + 1 \
             WHERE id = 1 AND token = ? AND holder = ? AND expires_at > {}",
            view::clock(session.engine())
        );
        let values = values![number(token), &self.holder];
        let done = session.run(operation, AssertSqlSafe(text), values).await?;
        if done.changed == 0 {
            return Err(JournalError::Deposed);
        }
        Ok(())
    }

    /// Makes the locked lease last for another [`LEASE_DURATION`], and returns the updated row.
    async fn extend_lease(&self, session: &mut DbSession) -> Result<LeaseRow, JournalError> {
        let operation = "failed to renew the lease";
        let (mut row, now) = read_lease_row(session).await?;
        row.renewed_at = now.database;
        row.expires_at = now.database.saturating_add(micros(LEASE_DURATION));
        // This value changes only if the database's clock has jumped since the takeover.
        row.settled_at = self.timers.lock().settled_at(now);
        let text =
            "UPDATE ha_lease SET renewed_at = ?, expires_at = ?, settled_at = ? WHERE id = 1";
        let values = values![row.renewed_at, row.expires_at, row.settled_at];
        session.run(operation, text, values).await?;
        self.timers
            .lock()
            .record_revision(row.revision, now.monotonic);
        Ok(row)
    }
}

/// Builds a tenure. `uptime_before` is taken before the statement that extends the lease. The holder therefore stops
/// acting before other deciders see the lease expire.
fn build_tenure(token: u64, settled_at: i64, uptime_before: Duration) -> Tenure {
    let settled_at = UtcTime::from_unix_micros(settled_at);
    Tenure {
        lease: Lease { token, settled_at },
        valid_until: uptime_before.saturating_add(LEASE_DURATION),
    }
}

/// Reads the lease row, together with the current time on the database's clock and on the monotonic clock.
async fn read_lease_row(session: &mut DbSession) -> Result<(LeaseRow, Clocks), StoreError> {
    let text = format!(
        "SELECT token, revision, renewed_at, expires_at, settled_at, longest_effect, {} \
         FROM ha_lease WHERE id = 1",
        view::clock(session.engine())
    );
    let fetch = session.fetch_one("failed to read the lease", AssertSqlSafe(text), vec![]);
    let (token, revision, renewed_at, expires_at, settled_at, longest_effect, database) =
        fetch.await?;
    let row = LeaseRow {
        token,
        revision,
        renewed_at,
        expires_at,
        settled_at,
        longest_effect,
    };
    let now = Clocks {
        database,
        monotonic: clock::now(),
    };
    Ok((row, now))
}

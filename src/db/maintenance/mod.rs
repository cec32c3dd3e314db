//! Database maintenance: expires old data, removes hosts and manages quarantined messages.

mod departed;
pub(super) mod hosts;
mod quarantine;
pub(super) mod retention;
pub mod windows;

use ha_model::{Quarantined, QuarantinedMessage};

use self::hosts::{ForgetOptions, Forgetting, Resetting};
use self::retention::{Expired, Sweep};
use super::database::{Database, with_reader, with_writer};
use super::error::StoreError;

impl Database {
    /// Runs the next step of a retention pass and returns what it deleted, or in a dry run what it would delete.
    ///
    /// Steps are short and atomic, so a failed one can be retried or abandoned. Callers should
    /// pause between steps to let other writers in.
    pub async fn sweep(&self, sweep: &mut Sweep) -> Result<Expired, StoreError> {
        if sweep.is_over() {
            return Ok(Expired::default());
        }
        let step = with_reader!(self, |session| retention::plan_step(session, sweep))?;
        // The pass advances only after the deletion has succeeded, so that a failed step can be retried.
        let next = step.next.clone();
        let deleted = if sweep.is_dry || step.is_empty() {
            step.found
        } else {
            with_writer!(self, |transaction| transaction.delete(step))?
        };
        *sweep = next;
        Ok(deleted)
    }

    /// Removes a host's current state. Its history and deduplication records are kept.
    pub async fn forget(
        &self,
        host: &str,
        options: ForgetOptions,
    ) -> Result<Forgetting, StoreError> {
        let ForgetOptions { force, dry_run } = options;
        with_writer!(self, dry_run: dry_run, |transaction| transaction
            .forget_host(host, force))
    }

    /// Makes a host's most recently seen agent epoch the current one, even if a higher epoch
    /// exists.
    pub async fn reset_identity(&self, host: &str, dry_run: bool) -> Result<Resetting, StoreError> {
        with_writer!(self, dry_run: dry_run, |transaction| transaction
            .reset_identity(host))
    }

    /// Replaces the maintenance period of all these hosts, or of none. The names must be those of their agents.
    pub async fn start_maintenance(
        &self,
        hosts: &[String],
        window: &ha_model::Maintenance,
    ) -> Result<(), StoreError> {
        with_writer!(self, |transaction| windows::start(
            &mut transaction.session,
            hosts,
            window
        ))
    }

    /// Ends the maintenance of all these hosts, or of none. Returns those that were in maintenance.
    pub async fn end_maintenance(&self, hosts: &[String]) -> Result<Vec<String>, StoreError> {
        with_writer!(self, |transaction| windows::end(
            &mut transaction.session,
            hosts
        ))
    }

    /// The database's clock.
    pub async fn now(&self) -> Result<ha_model::UtcTime, StoreError> {
        with_reader!(self, |session| session.now()).map(ha_model::UtcTime::from_unix_micros)
    }

    /// Lists quarantined messages, newest first.
    pub async fn quarantined(&self) -> Result<Vec<Quarantined>, StoreError> {
        with_reader!(self, |session| quarantine::list(session))
    }

    /// One quarantined message, or `None` if the ID is unknown.
    pub async fn quarantined_message(
        &self,
        id: i64,
    ) -> Result<Option<QuarantinedMessage>, StoreError> {
        with_reader!(self, |session| quarantine::show(session, id))
    }

    /// Deletes the given quarantined messages, or all of them; returns the IDs deleted.
    pub async fn purge_quarantine(&self, ids: Option<Vec<i64>>) -> Result<Vec<i64>, StoreError> {
        let ids = ids.as_deref();
        with_writer!(self, |transaction| transaction.purge_quarantine(ids))
    }
}

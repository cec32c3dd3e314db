//! Acquires, renews and releases the lease, and prunes the journal on the leader.
//!
//! ```text
//! standby ── acquire, load ──► leader ── lease lost, commit failed, hand-over ──► standby
//! ```
//!
//! When a leadership term ends for any reason, its lease token is given up. The next leader, even if it is the same
//! process, therefore waits for the old term's in-flight effects before it returns a host to service.
//!
//! The token is a number that increases each time the lease is acquired.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ha_decider_core::coverage::Blocker;
use ha_decider_core::{Decider, Lease, State};
use ha_support::clock;
use ha_support::log::Chain;
use tokio::task::JoinSet;

use super::guard::Permit;
use super::setup::Setup;
use super::telemetry;
use super::term::Term;
use crate::journal::{DeciderStatus, Journal, JournalError};

/// Interval at which the decider renews the lease and publishes its status. Two renewals can fail before the lease
/// expires.
const RENEW_PERIOD: Duration = Duration::from_secs(3);

/// How often a standby tries to take the lease.
const ACQUIRE_PERIOD: Duration = Duration::from_secs(1);

/// How long a decider waits after a hand-over before it competes for the lease again.
const HAND_OVER_PAUSE: Duration = Duration::from_secs(10);

/// How long a leader that steps down waits for its in-flight effects. A shutdown may take 5 s, and the remaining time
/// is needed to release the lease.
const EFFECTS_TIMEOUT: Duration = Duration::from_secs(3);

/// How often expired journal entries are deleted.
const PRUNE_PERIOD: Duration = Duration::from_secs(3600);

pub(super) struct Leadership {
    pub(super) journal: Arc<Journal>,
    /// The current period of leadership; None on a standby.
    pub(super) term: Option<Term>,
    /// The effects in flight, including effects that were started in earlier terms.
    pub(super) effects: JoinSet<()>,
    /// The lease token of an ended term, until the token has been released in the database.
    unreleased_token: Option<u64>,
    /// The status that this decider last wrote to the list of running deciders.
    announced: Option<Announcement>,
    /// When to renew the lease or to try to acquire it.
    lease_due: Instant,
    prune_due: Instant,
}

struct Announcement {
    status: DeciderStatus,
    /// When the status must be written again, even if it has not changed.
    repeat_at: Instant,
}

impl Leadership {
    pub(super) fn new(journal: Journal) -> Self {
        Leadership {
            journal: Arc::new(journal),
            term: None,
            effects: JoinSet::new(),
            unreleased_token: None,
            announced: None,
            lease_due: clock::now(),
            prune_due: clock::now(),
        }
    }

    /// Renews or acquires the lease and publishes this decider's status, each only when it is due. Updates the lease
    /// and the standbys in `decider`.
    pub(super) async fn maintain(
        &mut self,
        setup: &Setup,
        decider: &mut Decider,
    ) -> Result<(), JournalError> {
        self.release_ended_lease().await?;
        self.announce_if_due(setup, decider).await?;
        if clock::now() < self.lease_due {
            return Ok(());
        }
        let Some(lease) = self.renew_or_acquire(setup, &decider.host).await? else {
            self.lease_due = clock::now() + ACQUIRE_PERIOD;
            return Ok(());
        };
        self.lease_due = clock::now() + RENEW_PERIOD;
        decider.lease = Some(lease);
        decider.standbys = self.journal.standbys().await?;
        Ok(())
    }

    /// Renews the leader's lease. A standby instead tries to acquire it, and begins a term if that succeeds. Returns
    /// None if another decider holds the lease.
    async fn renew_or_acquire(
        &mut self,
        setup: &Setup,
        host: &str,
    ) -> Result<Option<Lease>, JournalError> {
        // The lease records how long one of this decider's requests can take, so that the next leader knows how long to
        // wait for them.
        let longest_effect = setup.policy.longest_effect();
        if let Some(term) = &self.term {
            let tenure = self.journal.renew(term.token, longest_effect).await?;
            term.permit.extend_to(tenure.valid_until);
            return Ok(Some(tenure.lease));
        }

        let Some(tenure) = self.journal.acquire(host, longest_effect).await? else {
            return Ok(None);
        };
        let term = self.begin_term(tenure.lease.token).await?;
        term.permit.extend_to(tenure.valid_until);
        self.term = Some(term);
        Ok(Some(tenure.lease))
    }

    /// Returns the conditions that would block a failover; empty on a standby.
    pub(super) fn blockers(&self) -> &[Blocker] {
        self.term
            .as_ref()
            .map_or(&[], |term| &term.blockers.current)
    }

    /// Makes the leader renew its lease in the next pass. After a jump of the database's clock, the renewal also
    /// corrects the lease's `settled_at`, the time by which the previous leader's last request is certain to have
    /// ended.
    pub(super) fn renew_soon(&mut self) {
        if self.term.is_some() {
            self.lease_due = clock::now();
        }
    }

    /// Removes the finished tasks from `effects`, so that it holds only the effects in flight.
    pub(super) fn forget_finished_effects(&mut self) {
        while self.effects.try_join_next().is_some() {}
    }

    /// Ends the term if its lease could not be renewed in time.
    pub(super) fn end_term_if_expired(&mut self) {
        if self
            .term
            .as_ref()
            .is_some_and(|term| !term.permit.is_valid())
        {
            self.end_term("the lease expired before it could be renewed");
        }
    }

    /// Ends the leadership term, which discards the core's state and all outstanding replies.
    pub(super) fn end_term(&mut self, reason: &str) {
        if let Some(term) = self.term.take() {
            tracing::info!(token = term.token, "no longer the leader: {reason}");
            telemetry::set_standby_metrics();
            self.unreleased_token = Some(term.token);
            self.lease_due = clock::now() + ACQUIRE_PERIOD;
        }
    }

    /// Releases the lease and pauses acquisition, so that a standby can take over.
    pub(super) async fn hand_over(&mut self) -> Result<(), JournalError> {
        self.wait_for_effects().await;
        self.end_term("handing the lease over to a standby");
        self.lease_due = clock::now() + HAND_OVER_PAUSE;
        self.release_ended_lease().await
    }

    /// Releases the lease and deregisters this decider.
    pub(super) async fn shut_down(&mut self) -> Result<(), JournalError> {
        self.wait_for_effects().await;
        self.end_term("shutting down");
        // Release the lease before aborting the remaining effects, so that they still count as in flight.
        let released = self.release_ended_lease().await;
        self.effects.shutdown().await;
        released?;
        if self.announced.is_some() {
            self.journal.retire().await?;
        }
        self.journal.close().await;
        Ok(())
    }

    /// Deletes one batch of expired journal entries if pruning is due.
    pub(super) async fn prune(&mut self, setup: &Setup) {
        let Some(term) = &self.term else { return };
        if clock::now() < self.prune_due {
            return;
        }
        // Answered commands and stopped deciders are pruned even if journal entries never expire.
        let age = setup.journal_time_to_live.unwrap_or(Duration::MAX);
        match self.journal.prune(term.token, age).await {
            Ok(0) => {}
            Ok(rows) => {
                tracing::debug!(rows, "deleted expired journal entries");
                // More rows may have expired, so pruning stays due for the next pass.
                return;
            }
            Err(error) => tracing::warn!("failed to prune the journal: {}", Chain(&error)),
        }
        self.prune_due = clock::now() + PRUNE_PERIOD;
    }

    /// Loads the stored state under a newly acquired lease, and creates the term.
    async fn begin_term(&mut self, token: u64) -> Result<Term, JournalError> {
        // If loading fails, the token must still be released.
        self.unreleased_token = Some(token);
        let stored = self.journal.load(token).await?;
        self.unreleased_token = None;
        let open_incidents = stored.incidents.len();
        tracing::info!(token, open_incidents, "acquired the lease; now the leader");
        telemetry::LEADER.set(&[], true);
        Ok(Term::new(token, Permit::default(), stored))
    }

    /// Publishes this decider's status if the status has changed or [`RENEW_PERIOD`] has passed.
    async fn announce_if_due(
        &mut self,
        setup: &Setup,
        decider: &Decider,
    ) -> Result<(), JournalError> {
        let state = self.term.as_ref().and_then(|term| term.state.as_ref());
        let status = DeciderStatus {
            mode: setup.policy.mode,
            cluster_modes: setup.policy.cluster_modes.clone(),
            is_stopped: decider.is_stopped,
            missing: setup.missing(),
            hosts_in_shared_outage: self
                .term
                .as_ref()
                .map_or(0, |term| term.hosts_in_shared_outage),
            blockers: self.blockers().to_vec(),
            guests: state.and_then(State::guest_account).cloned(),
            left_disabled: state.map(State::hosts_left_disabled).unwrap_or_default(),
            lost_standbys: self
                .term
                .as_ref()
                .map_or_else(Vec::new, |term| term.lost_standbys(decider.read_at)),
            is_coverage_outdated: self
                .term
                .as_ref()
                .is_some_and(|term| term.coverage.is_outdated()),
        };
        let is_due = match &self.announced {
            Some(last) => last.status != status || clock::now() >= last.repeat_at,
            None => true,
        };
        if is_due {
            self.journal.announce(&decider.host, &status).await?;
            let repeat_at = clock::now() + RENEW_PERIOD;
            self.announced = Some(Announcement { status, repeat_at });
        }
        Ok(())
    }

    /// Releases the lease of the term that ended last, unless that has been done already.
    async fn release_ended_lease(&mut self) -> Result<(), JournalError> {
        if let Some(token) = self.unreleased_token {
            // If no effect is in flight, the next leader does not have to wait for any of this decider's requests.
            let is_idle = self.effects.is_empty();
            match self.journal.release(token, is_idle).await {
                // A lease that has expired or passed to another decider needs no release.
                Ok(()) | Err(JournalError::Deposed) => self.unreleased_token = None,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Waits briefly for the effects in flight.
    async fn wait_for_effects(&mut self) {
        let all = async { while self.effects.join_next().await.is_some() {} };
        if tokio::time::timeout(EFFECTS_TIMEOUT, all).await.is_err() {
            let requests = self.effects.len();
            tracing::warn!(
                requests,
                "requests are still in flight; the next leader will wait them out"
            );
        }
    }
}

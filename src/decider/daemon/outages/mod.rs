//! Records the guests' outages in the background, while this decider is the leader.
//!
//! | module | job |
//! |---|---|
//! | `recorder` | one pass: opens an outage for each sign of trouble, and ends those of guests that work again |
//! | `derivation` | adds the outages of the incidents that an earlier release has stored |

mod derivation;
mod recorder;

use std::sync::Arc;
use std::time::{Duration, Instant};

use ha_db::StoreError;
use ha_decider_core::outages::{Sign, SignWatch, Situation};
use ha_decider_core::{Facts, State, Stored};
use ha_model::Secret;
use ha_support::clock;
use ha_support::log::{Chain, now_and_then};
use tokio::task::JoinSet;

use self::recorder::Recorder;
use super::setup::Setup;
use crate::journal::Journal;

/// The interval between looks for signs. It is shorter than the life of any sign.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest pause between two passes.
const PAUSE_MIN: Duration = Duration::from_secs(2);

/// After a slow pass, the pause is this multiple of its time in the database, so that a mass outage leaves the database to the
/// failovers.
const PAUSE_FACTOR: u32 = 5;

/// The longest pause between two passes.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Runs the recorder's passes during one leadership term. Dropping it cancels the running pass.
pub(super) struct Schedule {
    watch: SignWatch,
    look_due: Instant,
    /// The signs that have appeared since the latest pass began, each with the situation at that time.
    signs: Vec<(Sign, Arc<Situation>)>,
    /// Whether some storage has changed since the latest pass began.
    has_storage_changed: bool,
    /// The recorder between two passes. It is None before the first one, and while `pass` has it.
    recorder: Option<Recorder>,
    /// The running pass, which returns the recorder and when the next pass is due.
    pass: JoinSet<(Recorder, Instant)>,
    pass_due: Instant,
    /// The ID of the newest incident from before this term.
    last_inherited_incident: u64,
}

impl Schedule {
    pub(super) fn new(stored: &Stored) -> Schedule {
        Schedule {
            watch: SignWatch::new(stored),
            look_due: clock::now(),
            signs: Vec::new(),
            has_storage_changed: false,
            recorder: None,
            pass: JoinSet::new(),
            pass_due: clock::now(),
            last_inherited_incident: stored.fleet.last_incident,
        }
    }

    /// Looks for signs, and starts a pass if one is due. It never waits. `journal` holds the lease with `token`.
    pub(super) fn poll(
        &mut self,
        connection: &Secret,
        journal: &Journal,
        token: u64,
        setup: &Setup,
        state: &State,
        facts: &Facts,
    ) -> Result<(), StoreError> {
        let now = clock::now();
        if now < self.look_due {
            return Ok(());
        }
        self.look_due = now + LOOK_INTERVAL;
        let new_signs = self.watch.new_signs(state, facts);
        if !new_signs.is_empty() {
            let situation = Arc::new(Situation::take(&setup.policy, state, facts));
            let signs = new_signs.into_iter();
            self.signs
                .extend(signs.map(|sign| (sign, Arc::clone(&situation))));
        }

        self.has_storage_changed |= self.watch.has_storage_changed(facts);

        if let Some(Ok((recorder, due))) = self.pass.try_join_next() {
            self.recorder = Some(recorder);
            self.pass_due = due;
        }
        let has_news = !self.signs.is_empty() || self.has_storage_changed;
        if !has_news
            && let Some(recorder) = self.recorder.as_mut().filter(|recorder| recorder.is_idle())
        {
            recorder.skip_to(facts.decider.read_at);
            return Ok(());
        }
        if !self.pass.is_empty() || now < self.pass_due {
            return Ok(());
        }
        let mut recorder = match self.recorder.take() {
            Some(recorder) => recorder,
            None => Recorder::new(connection, journal, token, self.last_inherited_incident)?,
        };
        recorder.add_signs(self.signs.drain(..));
        if std::mem::take(&mut self.has_storage_changed) {
            recorder.note_storage_change();
        }
        let situation = Situation::take(&setup.policy, state, facts);
        let nova = setup.files.nova.as_ref().map(Arc::clone);
        self.pass.spawn(async move {
            if let Err(error) = recorder.run_pass(&situation, nova.as_deref()).await
                && let Some(suppressed) = now_and_then("outages", "", clock::now())
            {
                let error = Chain(&error);
                tracing::warn!(suppressed, "failed to record outages: {error}; retrying");
            }
            let in_database = (clock::now() - now).saturating_sub(recorder.take_time_in_nova());
            let pause = (in_database * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
            (recorder, clock::now() + pause)
        });
        Ok(())
    }
}

//! Notifies operators of incidents, with the journal as the queue.
//!
//! A channel is a mail recipient or the webhook, and its cursor is its position in the journal. The leading decider
//! runs one task per channel. Each task reads the entries after its channel's cursor, sends them as one notification
//! and stores the new cursor. This gives at-least-once delivery, even across restarts and changes of leader.
//!
//! | module | job |
//! |---|---|
//! | `cursor` | which entries are sent, and a channel's position |
//! | `event` | the content of an entry's notification |
//! | `queue` | reads of the journal, and writes of cursors |
//! | `worker` | one channel's loop: batching, retries and metrics |
//! | `outage` | the notifications about the database itself |
//! | `test_command` | `compute-ha test-notification` |

mod cursor;
mod event;
mod outage;
mod queue;
mod test_command;
mod urgency;
mod worker;

use std::sync::Arc;
use std::time::{Duration, Instant};

use ha_config::Settings;
use ha_db::StoreError;
use ha_support::clock;
use ha_support::log::{Chain, now_and_then};
use tokio::task::JoinSet;

use self::outage::DatabaseOutage;
use self::queue::Queue;
pub use self::test_command::test_notification;
use self::worker::Worker;
pub(super) use self::worker::{METRICS, begin};
use super::leadership::Leadership;
use super::setup::Setup;
use crate::journal::{Journal, JournalError};

/// The pause between attempts to load the cursors.
const LOAD_PAUSE: Duration = Duration::from_secs(1);

/// Keeps the channels' tasks running while this decider is the leader.
pub(super) struct Notifier {
    host: String,
    /// A separate journal handle, so that a step never waits for a channel's reads.
    reader: Arc<Journal>,
    /// What the running tasks were started with; None while no task runs.
    started: Option<StartedWith>,
    /// The channel tasks. Dropping the set cancels them.
    tasks: JoinSet<()>,
    outage: DatabaseOutage,
}

struct StartedWith {
    /// The lease's token, which changes with each leadership term.
    token: u64,
    /// The configuration, which a reload replaces.
    setup: Arc<Setup>,
}

impl Notifier {
    pub(super) fn new(settings: &Settings) -> Result<Self, StoreError> {
        Ok(Notifier {
            host: settings.host.clone(),
            reader: Arc::new(Journal::new(&settings.database.connection)?),
            started: None,
            tasks: JoinSet::new(),
            outage: DatabaseOutage::default(),
        })
    }

    /// Restarts the tasks for a new term or after a reload, and stops them when a term ends.
    ///
    /// Call this before each step, so that a new channel misses none of that step's entries.
    pub(super) async fn start_or_stop(&mut self, leadership: &Leadership, setup: &Arc<Setup>) {
        let Some(term) = &leadership.term else {
            self.stop();
            return;
        };
        if let Some(started) = &self.started
            && started.token == term.token
            && Arc::ptr_eq(&started.setup, setup)
        {
            return;
        }
        self.stop();
        self.start(&leadership.journal, term.token, setup).await;
    }

    /// Takes in the result of the pass that started at `began`. `problem` says why it could not use the database.
    pub(super) fn record_pass(&mut self, setup: &Setup, began: Instant, problem: Option<&str>) {
        self.outage.record_pass(&self.host, setup, began, problem);
    }

    fn stop(&mut self) {
        self.started = None;
        // Dropping the old set cancels its tasks.
        self.tasks = JoinSet::new();
    }

    /// Starts the tasks. `journal` is the handle that holds the lease.
    async fn start(&mut self, journal: &Arc<Journal>, token: u64, setup: &Arc<Setup>) {
        let newest = match journal.last_entry_id().await {
            Ok(newest) => newest,
            Err(error) => {
                log_start_failure(&error);
                // `started` is None, so the next pass tries again.
                return;
            }
        };
        let queue = Queue {
            reader: Arc::clone(&self.reader),
            writer: Arc::clone(journal),
            token,
            setup: Arc::clone(setup),
        };
        self.tasks
            .spawn(run_channels(queue, self.host.clone(), newest));
        self.started = Some(StartedWith {
            token,
            setup: Arc::clone(setup),
        });
    }
}

/// Loads the cursors, retrying until that succeeds, and then runs one worker per channel. `newest` is the ID of the
/// newest journal entry, after which a new channel starts.
async fn run_channels(queue: Queue, host: String, newest: u64) {
    let cursors = loop {
        match queue.load_cursors(newest).await {
            Ok(cursors) => break cursors,
            Err(error) => log_start_failure(&error),
        }
        tokio::time::sleep(LOAD_PAUSE).await;
    };
    let mut workers = JoinSet::new();
    for (channel, cursor) in cursors {
        workers.spawn(Worker::new(queue.clone(), channel, cursor, host.clone()).run());
    }
    workers.join_all().await;
}

/// Logs a rate-limited warning. The empty subject makes all such failures share one limit, and `suppressed` is the
/// number of warnings that were skipped since the last one.
fn log_start_failure(error: &JournalError) {
    if let Some(suppressed) = now_and_then("notification start", "", clock::now()) {
        let error = Chain(error);
        tracing::warn!(
            suppressed,
            "failed to start notifications: {error}; retrying"
        );
    }
}

//! Runs libvirt calls in a worker thread, so that callers can time out.
//!
//! ```text
//!              request                       response or error
//!  closed ─────────────► connecting, waiting ◄───────────────► open
//!    ▲                      │        │
//!    │ refused, lost        │        │ timeout: the thread is abandoned
//!    └──── after a pause ◄──┴────────┘
//! ```
//!
//! An abandoned thread exits when its call returns, that is, when libvirtd resumes or is killed. At [`THREADS_MAX`]
//! threads no new connection is attempted, and libvirt is reported as not responding.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::sys::{EventListener, LibvirtConnection, LibvirtFailure};
use crate::clock;
use crate::metrics::metrics;
use crate::model::FailReason;
use crate::pollsters::storage::SharedMemory;

/// The most threads of one link: the one in use, and those that hang in a call. Nothing is lost
/// beyond it but the attempt to reconnect.
pub const THREADS_MAX: usize = 4;

/// How long an answer is still waited for once its time is over.
const GRACE: Duration = Duration::from_millis(500);
/// The pause before another attempt to connect: how much later than libvirt a node may be well again.
const PAUSE: Duration = Duration::from_millis(500);

metrics! {
    /// What pollsters that ask libvirt have.
    METRICS:
    ANSWER = Histogram::new("ceilometer_ha_libvirt_answer_seconds", &["source", "pollster"],
        "Slowest libvirt response time in each polling round")
        .buckets(&[0.001, 0.005, 0.02, 0.1, 0.5, 1.0, 3.0, 10.0]);
    CONNECTS = Counter::new("ceilometer_ha_libvirt_connects_total", &["source", "pollster"],
        "Attempts to connect to libvirt");
    ABANDONED = Counter::new("ceilometer_ha_libvirt_abandoned_total", &["source", "pollster"],
        "libvirt requests that timed out; each blocks a thread until libvirt or the guest responds");
    THREADS = Gauge::new("ceilometer_ha_libvirt_threads", &["source", "pollster"],
        "Threads connected to libvirt, including those blocked in a call");
}

/// A question, and the way back for its answer. It is told whether it may be asked once more over another
/// connection; false is returned if it has to be.
type Job = Box<dyn FnMut(&Result<LibvirtConnection, LibvirtFailure>, bool) -> bool + Send>;

/// Asks one libvirt.
#[derive(Default)]
pub struct LibvirtLink {
    uri: String,
    timeout: Duration,
    memory: SharedMemory,
    /// Where events go; those of a thread that was left behind as well, as long as libvirt holds it.
    pub(super) listener: Option<Arc<EventListener>>,
    /// The way to the thread that is in use.
    jobs: Option<Sender<Job>>,
    /// When the next attempt to connect may be made; None while there is a connection.
    pub(super) retry_at: Option<Instant>,
    last_failure: Option<LibvirtFailure>,
    /// Questions since the last round that were given up.
    abandoned: u32,
    /// The longest that an answer took since then.
    slowest: Option<Duration>,
    /// Attempts to connect that weren't counted yet. Each thread that lives keeps a reference.
    connects: Arc<AtomicU64>,
}

/// A question that was asked and not answered yet.
pub struct Pending<T> {
    answer: Receiver<Result<T, LibvirtFailure>>,
    asked: Instant,
}

impl<T> Pending<T> {
    /// Whether the answer is still to come; one that came is thrown away.
    pub fn is_open(&self) -> bool {
        matches!(self.answer.try_recv(), Err(TryRecvError::Empty))
    }
}

impl LibvirtLink {
    /// A link that opens its connection when it is first asked.
    pub fn new(uri: &str, timeout: Duration, memory: SharedMemory) -> Self {
        LibvirtLink {
            uri: uri.to_owned(),
            timeout,
            memory,
            ..LibvirtLink::default()
        }
    }

    /// Shows what it counted since it was asked last.
    pub fn record(&mut self, labels: [&str; 2]) {
        CONNECTS.add(&labels, self.connects.swap(0, Ordering::Relaxed));
        ABANDONED.add(&labels, std::mem::take(&mut self.abandoned));
        THREADS.set(&labels, Arc::strong_count(&self.connects).saturating_sub(1));
        if let Some(slowest) = self.slowest.take() {
            ANSWER.observe(&labels, slowest);
        }
    }

    /// Asks, and waits for the answer until the timeout.
    pub fn ask<T: Send + 'static>(
        &mut self,
        question: impl FnMut(&LibvirtConnection) -> Result<T, LibvirtFailure> + Send + 'static,
    ) -> Result<T, FailReason> {
        let pending = self.begin(question)?;
        let answer = self.finish(&pending, pending.asked + self.timeout);
        answer.unwrap_or(Err(FailReason::HypervisorSilent))
    }

    /// Asks without waiting.
    pub fn begin<T: Send + 'static>(
        &mut self,
        mut question: impl FnMut(&LibvirtConnection) -> Result<T, LibvirtFailure> + Send + 'static,
    ) -> Result<Pending<T>, FailReason> {
        let (sender, answer) = channel();
        let job: Job = Box::new(move |connection, may_be_repeated| {
            let connection = connection.as_ref().map_err(Clone::clone);
            let result = connection.and_then(&mut question);
            let is_cut = |failure: &LibvirtFailure| failure.reason == FailReason::HypervisorSilent;
            if may_be_repeated && result.as_ref().is_err_and(is_cut) {
                return false;
            }
            // Nobody listens any more when the time was over.
            let _ = sender.send(result);
            true
        });
        let asked = clock::now();
        let pending = Pending { answer, asked };
        let job = match &self.jobs {
            Some(jobs) => match jobs.send(job) {
                Ok(()) => return Ok(pending),
                // That thread has ended; another gets the job.
                Err(returned) => returned.0,
            },
            None => job,
        };
        self.start(job)?;
        Ok(pending)
    }

    /// Waits for the answer, at most until `until` or its own deadline; None while there is time left.
    pub fn finish<T>(
        &mut self,
        pending: &Pending<T>,
        until: Instant,
    ) -> Option<Result<T, FailReason>> {
        let deadline = pending.asked + self.timeout;
        let limit = until.min(deadline).saturating_duration_since(clock::now());
        let mut answer = pending.answer.recv_timeout(limit);
        if matches!(answer, Err(RecvTimeoutError::Timeout)) && clock::now() >= deadline {
            // Where it was this process that was stopped, the answer is on its way.
            answer = pending.answer.recv_timeout(GRACE);
        }
        let failure = match answer {
            Ok(Ok(answer)) => {
                self.answered(pending.asked);
                return Some(Ok(answer));
            }
            Ok(Err(failure)) => failure,
            Err(RecvTimeoutError::Timeout) if clock::now() < deadline => return None,
            // It hangs, or the thread ended without an answer because its question panicked.
            Err(_) => {
                self.abandoned += 1;
                let text = format!("no response within {:?}", self.timeout);
                LibvirtFailure::new(FailReason::HypervisorSilent, text)
            }
        };
        Some(Err(self.failed(failure)))
    }

    /// libvirt's own words for the last failure; empty once it answers.
    pub fn last_words(&self) -> &str {
        let last = self.last_failure.as_ref();
        last.map_or("", |failure| &failure.text)
    }

    /// Leaves a question without an answer, and its connection with it.
    pub fn abandon(&mut self) {
        self.abandoned += 1;
        self.jobs = None;
    }

    fn start(&mut self, job: Job) -> Result<(), FailReason> {
        if self.retry_at.is_some_and(|at| clock::now() < at) {
            let last = self.last_failure.as_ref();
            return Err(last.map_or(FailReason::HypervisorSilent, |failure| failure.reason));
        }
        if Arc::strong_count(&self.connects) > THREADS_MAX {
            let text = "not reconnecting: too many threads are blocked in libvirt calls";
            return Err(self.failed(LibvirtFailure::new(FailReason::HypervisorSilent, text)));
        }
        let (jobs, its_jobs) = channel();
        // The receiver is right here.
        let _ = jobs.send(job);
        let listener = self.listener.as_ref().map(Arc::downgrade);
        let (uri, connects) = (self.uri.clone(), Arc::clone(&self.connects));
        let thread = std::thread::Builder::new().name("libvirt".to_owned());
        let spawned = thread.spawn(move || serve(&uri, listener.as_ref(), &its_jobs, &connects));
        if let Err(error) = spawned {
            let failure = LibvirtFailure::new(FailReason::HypervisorError, error.to_string());
            return Err(self.failed(failure));
        }
        self.retry_at = None;
        self.jobs = Some(jobs);
        Ok(())
    }

    fn answered(&mut self, asked: Instant) {
        let took = clock::now().saturating_duration_since(asked);
        self.slowest = self.slowest.max(Some(took));
        self.memory.hypervisor_answers(&self.uri);
        let last = self.last_failure.take();
        if last.is_some_and(|failure| failure.reason != FailReason::HypervisorError) {
            tracing::info!(uri = self.uri, "libvirt connection restored");
        }
    }

    /// Says what is wrong once, and not again while it stays the same.
    fn failed(&mut self, failure: LibvirtFailure) -> FailReason {
        let reason = match failure.reason {
            // One that has answered this node and whose socket is gone is dead; one that never has may never
            // have been installed.
            FailReason::HypervisorNeverSeen if self.memory.hypervisor_answered(&self.uri) => {
                FailReason::HypervisorSilent
            }
            reason => reason,
        };
        // With an error for an answer the connection is good: only that question failed.
        if reason != FailReason::HypervisorError {
            self.jobs = None;
            self.retry_at = Some(clock::now() + PAUSE);
        }
        if self.last_words() != failure.text {
            tracing::warn!(
                uri = self.uri,
                error = failure.text,
                "libvirt request failed"
            );
        }
        self.last_failure = Some(LibvirtFailure { reason, ..failure });
        reason
    }
}

/// The thread: opens the connection, and answers until nobody asks any more.
fn serve(
    uri: &str,
    listener: Option<&Weak<EventListener>>,
    jobs: &Receiver<Job>,
    connects: &Arc<AtomicU64>,
) {
    let open = || {
        connects.fetch_add(1, Ordering::Relaxed);
        let mut connection = LibvirtConnection::open(uri)?;
        listener.map_or(Ok(()), |listener| connection.listen(listener))?;
        Ok(connection)
    };
    let (mut connection, mut has_answered) = (open(), false);
    while let Ok(mut job) = jobs.recv() {
        // A connection that had answered and has ended says that libvirtd ended, and nothing about the
        // one that may have been started since.
        if !job(&connection, has_answered) {
            connection = open();
            job(&connection, false);
        }
        if connection.is_err() {
            return;
        }
        has_answered = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;

    /// libvirt's own driver for tests, which lives in the process that asks and has one domain.
    const URI: &str = "test:///default";

    fn link(timeout: Duration) -> LibvirtLink {
        LibvirtLink::new(URI, timeout, SharedMemory::default())
    }

    /// Threads of the link that live.
    fn living(link: &LibvirtLink) -> usize {
        Arc::strong_count(&link.connects) - 1
    }

    /// Waits for threads to end, which they do by themselves.
    fn wait_for_threads(link: &LibvirtLink, count: usize) {
        let deadline = clock::now() + Duration::from_secs(30);
        while living(link) > count {
            assert!(clock::now() < deadline, "{} threads live", living(link));
            std::thread::yield_now();
        }
    }

    #[test]
    fn it_answers() {
        let mut link = link(Duration::from_secs(10));
        let states = link.ask(LibvirtConnection::states).unwrap();
        let seen: Vec<(String, i64)> = states
            .iter()
            .map(|domain| (domain.uuid.to_string(), domain.state))
            .collect();
        assert_eq!(
            seen,
            [("6695eb01-f6a4-8304-79aa-97f2502e193f".to_owned(), 1)]
        );
        assert_eq!(link.ask(LibvirtConnection::ping), Ok(()));
        assert_eq!(living(&link), 1, "one connection serves all questions");
    }

    #[test]
    fn what_hangs_costs_the_timeout_and_never_more_threads_than_stated() {
        let timeout = Duration::from_millis(20);
        let mut link = link(timeout);
        let (release, hold) = channel::<()>();
        let hold = Arc::new(Mutex::new(hold));
        for hanging in 0..THREADS_MAX {
            assert_eq!(living(&link), hanging);
            link.retry_at = None;
            let hold = Arc::clone(&hold);
            let answer = link.ask(move |_| {
                // Ends with the test's own end of the channel.
                let _ = hold.lock().unwrap().recv();
                Ok(())
            });
            assert_eq!(answer, Err(FailReason::HypervisorSilent));
        }
        link.retry_at = None;
        assert_eq!(
            link.ask(LibvirtConnection::ping),
            Err(FailReason::HypervisorSilent)
        );
        assert_eq!(living(&link), THREADS_MAX, "no thread too many was started");
        drop(release);
        wait_for_threads(&link, 0);
        link.retry_at = None;
        link.timeout = Duration::from_secs(10);
        assert_eq!(link.ask(LibvirtConnection::ping), Ok(()), "it heals");
    }

    #[test]
    fn attempts_are_put_off_and_an_answer_forgets_that() {
        let unusable = Err(FailReason::HypervisorUnusable);
        let timeout = Duration::from_secs(10);
        let memory = SharedMemory::default();
        let mut link = LibvirtLink::new("test:///no/such/file.xml", timeout, memory);
        assert_eq!(link.ask(LibvirtConnection::ping), unusable);
        let retry_at = link.retry_at.unwrap();
        link.uri = URI.to_owned();
        if link.ask(LibvirtConnection::ping).is_ok() {
            assert!(
                clock::now() >= retry_at,
                "the last failure stands until then"
            );
        }
        link.retry_at = None;
        assert_eq!(link.ask(LibvirtConnection::ping), Ok(()));
        assert_eq!((link.retry_at, link.last_words()), (None, ""));
    }

    #[test]
    fn a_question_that_fails_leaves_the_connection_alone() {
        let mut link = link(Duration::from_secs(10));
        let failure = LibvirtFailure::new(FailReason::HypervisorError, "no");
        let answer = link.ask(move |_| Err::<(), _>(failure.clone()));
        assert_eq!(answer, Err(FailReason::HypervisorError));
        assert_eq!(link.retry_at, None);
        assert_eq!(link.ask(LibvirtConnection::ping), Ok(()));
        assert_eq!(living(&link), 1);
    }

    #[test]
    fn a_question_that_a_cut_connection_failed_is_asked_over_another_one() {
        let mut link = link(Duration::from_secs(10));
        let cut = || Err::<u32, _>(LibvirtFailure::new(FailReason::HypervisorSilent, "cut"));
        assert_eq!(link.ask(move |_| cut()), Err(FailReason::HypervisorSilent));
        link.retry_at = None;
        assert_eq!(link.ask(LibvirtConnection::ping), Ok(()));
        let mut asked = 0;
        let second = link.ask(move |_| {
            asked += 1;
            if asked == 1 { cut() } else { Ok(asked) }
        });
        assert_eq!(second, Ok(2));
        assert_eq!(link.connects.load(Ordering::Relaxed), 3);
    }

    #[test]
    fn failures_are_told_apart() {
        for (uri, was_known, expected) in [
            (
                "test:///no/such/file.xml",
                true,
                FailReason::HypervisorUnusable,
            ),
            (
                "qemu+unix:///system?socket=/no/such/socket",
                false,
                FailReason::HypervisorNeverSeen,
            ),
            (
                "qemu+unix:///system?socket=/no/such/socket",
                true,
                FailReason::HypervisorSilent,
            ),
            ("not a uri", true, FailReason::HypervisorError),
            ("test:///de\0fault", true, FailReason::HypervisorUnusable),
        ] {
            let memory = SharedMemory::default();
            if was_known {
                memory.hypervisor_answers(uri);
            }
            let mut link = LibvirtLink::new(uri, Duration::from_secs(10), memory);
            let answer = link.ask(LibvirtConnection::ping);
            assert_eq!(answer, Err(expected), "{uri:?}: {}", link.last_words());
        }
    }

    #[test]
    fn an_answer_that_comes_right_after_its_time_counts() {
        let mut link = link(Duration::from_secs(10));
        let (release, hold) = channel::<()>();
        let question = move |_: &LibvirtConnection| {
            let _ = hold.recv();
            Ok(7)
        };
        let mut pending = link.begin(question).ok().unwrap();
        // As if this process had been stopped for a minute.
        pending.asked = clock::now().checked_sub(Duration::from_secs(60)).unwrap();
        drop(release);
        assert_eq!(link.finish(&pending, clock::now()), Some(Ok(7)));
    }

    #[test]
    fn a_question_may_outlast_a_wait() {
        let mut link = link(Duration::from_secs(10));
        let (release, hold) = channel::<()>();
        let question = move |_: &LibvirtConnection| {
            let _ = hold.recv();
            Ok(7)
        };
        let pending = link.begin(question).ok().unwrap();
        assert_eq!(link.finish(&pending, clock::now()), None);
        drop(release);
        let until = clock::now() + Duration::from_secs(10);
        assert_eq!(link.finish(&pending, until), Some(Ok(7)));
    }
}

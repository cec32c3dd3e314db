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
//!
//! A libvirt call cannot be cancelled. To *abandon* a thread means to stop waiting for it and leave it blocked in its
//! call. A later request then starts a new thread with a new connection.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SendError, Sender, TryRecvError, channel};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ha_model::FailReason;
use ha_support::clock;
use ha_support::metrics::metrics;

use super::sys::{EventListener, LibvirtConnection, LibvirtFailure};
use crate::pollsters::storage_memory::SharedMemory;

/// Maximum number of worker threads per link, counting the active thread and those blocked in a call. At the limit, the
/// link does not try to reconnect.
pub const THREADS_MAX: usize = 4;

/// Extra time to wait for a response after its timeout.
const RESPONSE_GRACE: Duration = Duration::from_millis(500);
/// Delay between connection attempts, which bounds how late a recovery of libvirt is noticed.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);

metrics! {
    /// Metrics of the pollsters that query libvirt.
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

/// A libvirt request for the worker thread, which calls it with the connection or with the error from connecting. The
/// job sends its response to the caller itself.
type Job =
    Box<dyn FnMut(&Result<LibvirtConnection, LibvirtFailure>, IfDisconnected) -> JobOutcome + Send>;

/// What a job does if the connection turns out to be dead.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfDisconnected {
    /// Send the failure to the caller.
    Fail,
    /// Send nothing, so that the worker can reconnect and call the job again.
    Retry,
}

#[derive(PartialEq, Eq)]
enum JobOutcome {
    Responded,
    NeedsRetry,
}

/// A client for one libvirt URI that reconnects and enforces timeouts.
#[derive(Default)]
pub struct LibvirtLink {
    uri: String,
    timeout: Duration,
    memory: SharedMemory,
    /// The listener for libvirt events. It also receives events from the connection of an abandoned thread while that
    /// connection stays open.
    pub(super) listener: Option<Arc<EventListener>>,
    /// The job channel of the active worker thread.
    jobs: Option<Sender<Job>>,
    /// Earliest time of the next connection attempt; `None` while connected.
    pub(super) retry_at: Option<Instant>,
    last_failure: Option<LibvirtFailure>,
    /// Requests abandoned since the last round.
    abandoned_requests: u32,
    /// The longest response time since the last round.
    slowest_response: Option<Duration>,
    /// The number of connection attempts not yet added to the metric.
    connects: Arc<AtomicU64>,
    /// Each worker thread holds a clone until it exits, so the reference count reveals how many are alive.
    thread_token: Arc<()>,
}

/// A request that awaits its response.
pub struct Pending<T> {
    answer: Receiver<Result<T, LibvirtFailure>>,
    sent_at: Instant,
}

impl<T> Pending<T> {
    /// Whether the response is still outstanding. A response that has arrived is discarded.
    pub fn is_open(&self) -> bool {
        matches!(self.answer.try_recv(), Err(TryRecvError::Empty))
    }
}

impl LibvirtLink {
    /// Creates a link that connects on its first request.
    pub fn new(uri: &str, timeout: Duration, memory: SharedMemory) -> Self {
        LibvirtLink {
            uri: uri.to_owned(),
            timeout,
            memory,
            ..LibvirtLink::default()
        }
    }

    /// Adds the counts accumulated since the previous call to the metrics.
    pub fn record(&mut self, labels: [&str; 2]) {
        CONNECTS.add(&labels, self.connects.swap(0, Ordering::Relaxed));
        ABANDONED.add(&labels, std::mem::take(&mut self.abandoned_requests));
        THREADS.set(&labels, self.thread_count());
        if let Some(slowest) = self.slowest_response.take() {
            ANSWER.observe(&labels, slowest);
        }
    }

    /// Sends a request and waits for the response, up to the timeout.
    pub fn ask<T: Send + 'static>(
        &mut self,
        request: impl FnMut(&LibvirtConnection) -> Result<T, LibvirtFailure> + Send + 'static,
    ) -> Result<T, FailReason> {
        let pending = self.begin(request)?;
        let answer = self.finish(&pending, pending.sent_at + self.timeout);
        answer.unwrap_or(Err(FailReason::HypervisorSilent))
    }

    /// Sends a request without waiting for the response.
    pub fn begin<T: Send + 'static>(
        &mut self,
        request: impl FnMut(&LibvirtConnection) -> Result<T, LibvirtFailure> + Send + 'static,
    ) -> Result<Pending<T>, FailReason> {
        let (sender, answer) = channel();
        let job = make_job(request, sender);
        let sent_at = clock::now();
        if let Err(unsent_job) = self.send_to_worker(job) {
            self.start_worker(unsent_job)?;
        }
        Ok(Pending { answer, sent_at })
    }

    /// Waits for the response until `until` or the request's timeout, whichever is earlier. Returns `None` if the
    /// request is still pending and has not timed out.
    pub fn finish<T>(
        &mut self,
        pending: &Pending<T>,
        until: Instant,
    ) -> Option<Result<T, FailReason>> {
        let deadline = pending.sent_at + self.timeout;
        let limit = until.min(deadline).saturating_duration_since(clock::now());
        let mut answer = pending.answer.recv_timeout(limit);
        if matches!(answer, Err(RecvTimeoutError::Timeout)) && clock::now() >= deadline {
            // The timeout may have expired because this process was paused, not libvirtd. In that case the response is
            // about to arrive, so wait a little longer.
            answer = pending.answer.recv_timeout(RESPONSE_GRACE);
        }
        // The outer result is whether the worker thread responded in time. The inner result is libvirt's response.
        let failure = match answer {
            Ok(Ok(answer)) => {
                self.record_response(pending.sent_at);
                return Some(Ok(answer));
            }
            Ok(Err(failure)) => failure,
            Err(RecvTimeoutError::Timeout) if clock::now() < deadline => return None,
            // The call hangs, or the request panicked and the thread exited without a response.
            Err(_) => {
                self.abandoned_requests += 1;
                let text = format!("no response within {:?}", self.timeout);
                LibvirtFailure::new(FailReason::HypervisorSilent, text)
            }
        };
        Some(Err(self.record_failure(failure)))
    }

    /// Returns libvirt's message for the last failure; empty after a successful request.
    pub(crate) fn last_words(&self) -> &str {
        let last = self.last_failure.as_ref();
        last.map_or("", |failure| &failure.text)
    }

    /// Abandons the pending request together with its connection.
    pub fn abandon(&mut self) {
        self.abandoned_requests += 1;
        self.jobs = None;
    }

    /// Returns the number of live worker threads, including the abandoned ones.
    fn thread_count(&self) -> usize {
        // One reference is the link's own.
        Arc::strong_count(&self.thread_token).saturating_sub(1)
    }

    /// Passes a job to the active worker thread. Gives the job back if there is no such thread, or if it has exited.
    fn send_to_worker(&self, job: Job) -> Result<(), Job> {
        match &self.jobs {
            Some(jobs) => jobs.send(job).map_err(|SendError(job)| job),
            None => Err(job),
        }
    }

    /// Starts a worker thread, which connects and then runs `job`.
    fn start_worker(&mut self, job: Job) -> Result<(), FailReason> {
        if self.retry_at.is_some_and(|at| clock::now() < at) {
            // It is too early to reconnect, so the previous failure still stands.
            let last = self.last_failure.as_ref();
            return Err(last.map_or(FailReason::HypervisorSilent, |failure| failure.reason));
        }
        if self.thread_count() >= THREADS_MAX {
            let text = "not reconnecting: too many threads are blocked in libvirt calls";
            return Err(
                self.record_failure(LibvirtFailure::new(FailReason::HypervisorSilent, text))
            );
        }
        let (jobs, receiver) = channel();
        // Cannot fail, because the receiver is still in scope.
        let _ = jobs.send(job);
        let listener = self.listener.as_ref().map(Arc::downgrade);
        let uri = self.uri.clone();
        let connects = Arc::clone(&self.connects);
        let thread = std::thread::Builder::new().name("libvirt".to_owned());
        let thread_token = Arc::clone(&self.thread_token);
        let spawned = thread.spawn(move || {
            run_worker(&uri, listener.as_ref(), &receiver, &connects);
            drop(thread_token);
        });
        if let Err(error) = spawned {
            let failure = LibvirtFailure::new(FailReason::HypervisorError, error.to_string());
            return Err(self.record_failure(failure));
        }
        self.retry_at = None;
        self.jobs = Some(jobs);
        Ok(())
    }

    /// Records the response time, remembers that libvirt has responded on this node, and clears the last failure.
    fn record_response(&mut self, sent_at: Instant) {
        let took = clock::now().saturating_duration_since(sent_at);
        self.slowest_response = self.slowest_response.max(Some(took));
        self.memory.hypervisor_answers(&self.uri);
        let last_failure = self.last_failure.take();
        if last_failure.is_some_and(|failure| ends_connection(failure.reason)) {
            tracing::info!(uri = self.uri, "libvirt connection restored");
        }
    }

    /// Records a failure, drops the connection if it is unusable, and returns the reason to report. The failure is
    /// logged unless it repeats the previous one.
    fn record_failure(&mut self, failure: LibvirtFailure) -> FailReason {
        let reason = match failure.reason {
            // A missing socket means that libvirtd is dead only if it has responded on this node before. Otherwise it
            // may not be installed.
            FailReason::HypervisorNeverSeen if self.memory.hypervisor_answered(&self.uri) => {
                FailReason::HypervisorSilent
            }
            reason => reason,
        };
        if ends_connection(reason) {
            // Closing the channel makes the worker thread exit as soon as its current call returns.
            self.jobs = None;
            self.retry_at = Some(clock::now() + RECONNECT_DELAY);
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

/// Whether the connection is unusable after this failure. An error response from libvirt fails only its request.
fn ends_connection(reason: FailReason) -> bool {
    reason != FailReason::HypervisorError
}

/// Wraps a request into a job that sends the result to `response`.
fn make_job<T: Send + 'static>(
    mut request: impl FnMut(&LibvirtConnection) -> Result<T, LibvirtFailure> + Send + 'static,
    response: Sender<Result<T, LibvirtFailure>>,
) -> Job {
    Box::new(
        move |connection: &Result<LibvirtConnection, LibvirtFailure>, if_disconnected| {
            let result = match connection {
                Ok(connection) => request(connection),
                Err(connect_failure) => Err(connect_failure.clone()),
            };
            let is_disconnected = result
                .as_ref()
                .is_err_and(|failure| failure.reason == FailReason::HypervisorSilent);
            if is_disconnected && if_disconnected == IfDisconnected::Retry {
                return JobOutcome::NeedsRetry;
            }
            // The receiver is gone if the request has timed out.
            let _ = response.send(result);
            JobOutcome::Responded
        },
    )
}

/// The worker thread: opens the connection and runs jobs until the channel closes.
fn run_worker(
    uri: &str,
    listener: Option<&Weak<EventListener>>,
    jobs: &Receiver<Job>,
    connects: &Arc<AtomicU64>,
) {
    let open = || {
        connects.fetch_add(1, Ordering::Relaxed);
        let mut connection = LibvirtConnection::open(uri)?;
        if let Some(listener) = listener {
            connection.listen(listener)?;
        }
        Ok(connection)
    };
    let mut connection = open();
    let mut if_disconnected = IfDisconnected::Fail;
    while let Ok(mut job) = jobs.recv() {
        if job(&connection, if_disconnected) == JobOutcome::NeedsRetry {
            connection = open();
            job(&connection, IfDisconnected::Fail);
        }
        if connection.is_err() {
            return;
        }
        // A connection that has served a job may die just because libvirtd restarts, so later jobs get one retry.
        if_disconnected = IfDisconnected::Retry;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// libvirt's in-process test driver, which has one domain.
    const URI: &str = "test:///default";

    fn link(timeout: Duration) -> LibvirtLink {
        LibvirtLink::new(URI, timeout, SharedMemory::default())
    }

    /// Returns the number of live worker threads.
    fn live_threads(link: &LibvirtLink) -> usize {
        link.thread_count()
    }

    /// Waits until at most `count` worker threads remain.
    fn wait_for_threads(link: &LibvirtLink, count: usize) {
        let deadline = clock::now() + Duration::from_secs(30);
        while live_threads(link) > count {
            assert!(
                clock::now() < deadline,
                "{} threads live",
                live_threads(link)
            );
            std::thread::yield_now();
        }
    }

    #[test]
    fn one_connection_serves_all_requests() {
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
        assert_eq!(live_threads(&link), 1, "one connection serves all requests");
    }

    #[test]
    fn hung_calls_time_out_and_threads_are_bounded() {
        let timeout = Duration::from_millis(20);
        let mut link = link(timeout);
        let (release, hold) = channel::<()>();
        let hold = Arc::new(Mutex::new(hold));
        for hanging in 0..THREADS_MAX {
            assert_eq!(live_threads(&link), hanging);
            link.retry_at = None;
            let hold = Arc::clone(&hold);
            let answer = link.ask(move |_| {
                // Returns when the test drops `release`.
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
        assert_eq!(
            live_threads(&link),
            THREADS_MAX,
            "no thread too many was started"
        );
        drop(release);
        wait_for_threads(&link, 0);
        link.retry_at = None;
        link.timeout = Duration::from_secs(10);
        assert_eq!(
            link.ask(LibvirtConnection::ping),
            Ok(()),
            "the link recovers"
        );
    }

    #[test]
    fn reconnects_are_delayed_and_success_clears_the_failure() {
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
    fn failed_request_keeps_the_connection() {
        let mut link = link(Duration::from_secs(10));
        let failure = LibvirtFailure::new(FailReason::HypervisorError, "no");
        let answer = link.ask(move |_| Err::<(), _>(failure.clone()));
        assert_eq!(answer, Err(FailReason::HypervisorError));
        assert_eq!(link.retry_at, None);
        assert_eq!(link.ask(LibvirtConnection::ping), Ok(()));
        assert_eq!(live_threads(&link), 1);
    }

    #[test]
    fn request_is_retried_on_a_new_connection_after_a_disconnect() {
        let mut link = link(Duration::from_secs(10));
        let cut = || Err::<u32, _>(LibvirtFailure::new(FailReason::HypervisorSilent, "cut"));
        assert_eq!(link.ask(move |_| cut()), Err(FailReason::HypervisorSilent));
        link.retry_at = None;
        assert_eq!(link.ask(LibvirtConnection::ping), Ok(()));
        let mut attempts = 0;
        let second = link.ask(move |_| {
            attempts += 1;
            if attempts == 1 { cut() } else { Ok(attempts) }
        });
        assert_eq!(second, Ok(2));
        assert_eq!(link.connects.load(Ordering::Relaxed), 3);
    }

    #[test]
    fn connection_failures_map_to_distinct_reasons() {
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
    fn response_within_the_grace_period_is_accepted() {
        let mut link = link(Duration::from_secs(10));
        let (release, hold) = channel::<()>();
        let request = move |_: &LibvirtConnection| {
            let _ = hold.recv();
            Ok(7)
        };
        let mut pending = link.begin(request).ok().unwrap();
        // As if this process had been stopped for a minute.
        pending.sent_at = clock::now().checked_sub(Duration::from_secs(60)).unwrap();
        drop(release);
        assert_eq!(link.finish(&pending, clock::now()), Some(Ok(7)));
    }

    #[test]
    fn request_stays_pending_across_waits() {
        let mut link = link(Duration::from_secs(10));
        let (release, hold) = channel::<()>();
        let request = move |_: &LibvirtConnection| {
            let _ = hold.recv();
            Ok(7)
        };
        let pending = link.begin(request).ok().unwrap();
        assert_eq!(link.finish(&pending, clock::now()), None);
        drop(release);
        let until = clock::now() + Duration::from_secs(10);
        assert_eq!(link.finish(&pending, until), Some(Ok(7)));
    }
}

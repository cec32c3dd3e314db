//! Checks, immediately before each effect, that the lease is valid and that the stop file is absent.
//!
//! The lease makes this decider the leader. An operator creates the stop file to suspend all effects.

use std::fs::Metadata;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use ha_decider_core::{Failure, FailureKind};
use ha_support::clock;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// Timeout for checking the stop file. After a timeout, the file is treated as present.
const STOP_FILE_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of concurrent stop file checks, which limits the threads that a hung file system can block.
/// Additional checks wait and time out.
const CHECKS_MAX: usize = 4;

static CHECK_SLOTS: Semaphore = Semaphore::const_new(CHECKS_MAX);

/// Permission to start effects until the lease expires. All clones share one expiry time.
#[derive(Debug, Clone, Default)]
pub(super) struct Permit {
    /// This machine's uptime at which the lease expires. The default of zero has always passed.
    expires_at_uptime: Arc<Mutex<Duration>>,
}

impl Permit {
    pub(super) fn extend_to(&self, uptime: Duration) {
        *self.expires_at_uptime.lock() = uptime;
    }

    pub(super) fn revoke(&self) {
        *self.expires_at_uptime.lock() = Duration::ZERO;
    }

    pub(super) fn is_valid(&self) -> bool {
        clock::uptime() < *self.expires_at_uptime.lock()
    }

    /// Fails unless an effect may start now. The lease is checked last, because the file check can be slow.
    pub(super) async fn check(&self, stop_file: &Path) -> Result<(), Failure> {
        let kind = FailureKind::NotSent;
        if let Some(message) = stop_reason(stop_file.to_owned()).await {
            return Err(Failure { kind, message });
        }
        if !self.is_valid() {
            let message = "the lease has expired".to_owned();
            return Err(Failure { kind, message });
        }
        Ok(())
    }

    /// Runs a series of requests. Once it has taken `allowance`, it continues only under a valid lease, because the
    /// next leader waits only that long for it to end.
    pub(super) async fn confine<T>(
        &self,
        series: impl Future<Output = Result<T, Failure>>,
        allowance: Duration,
    ) -> Result<T, Failure> {
        let allowed_until = clock::uptime() + allowance;
        let mut series = pin!(series);
        poll_fn(|context| {
            if clock::uptime() < allowed_until || self.is_valid() {
                return series.as_mut().poll(context);
            }
            Poll::Ready(Err(Failure {
                kind: FailureKind::Unknown,
                message: "the lease has expired".to_owned(),
            }))
        })
        .await
    }
}

/// Returns why the stop file counts as present, or None if it is certainly absent.
pub(super) async fn stop_reason(path: PathBuf) -> Option<String> {
    let shown = path.display().to_string();
    let metadata = match tokio::time::timeout(STOP_FILE_TIMEOUT, read_metadata(path)).await {
        Ok(result) => result,
        Err(_) => Err(ErrorKind::TimedOut.into()),
    };
    match metadata {
        Ok(_) => Some(format!("the stop file {shown} exists")),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => Some(format!("failed to check the stop file {shown}: {error}")),
    }
}

/// Reads a file's metadata on a blocking thread, once fewer than [`CHECKS_MAX`] such threads are running.
async fn read_metadata(path: PathBuf) -> io::Result<Metadata> {
    let slot = CHECK_SLOTS.acquire().await;
    let task = tokio::task::spawn_blocking(move || {
        // The thread owns the slot, because it keeps running after the caller has timed out.
        let _slot = slot;
        path.symlink_metadata()
    });
    task.await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_long_series_sends_nothing_after_its_lease_has_ended() {
        let permit = Permit::default();
        let series = async || {
            permit.revoke();
            tokio::task::yield_now().await;
            Ok("sent")
        };
        for (allowance, is_sent) in [(Duration::from_secs(3600), true), (Duration::ZERO, false)] {
            permit.extend_to(Duration::MAX);
            assert_eq!(permit.confine(series(), allowance).await.is_ok(), is_sent);
        }
    }

    async fn refusal(permit: &Permit, path: &Path) -> String {
        let failure = permit.check(path).await.unwrap_err();
        assert_eq!(failure.kind, FailureKind::NotSent);
        failure.message
    }

    #[tokio::test]
    async fn an_effect_needs_a_valid_lease_and_a_certainly_absent_stop_file() {
        let directory = tempfile::tempdir().unwrap();
        let permit = Permit::default();
        let path = directory.path().join("stop");
        assert_eq!(refusal(&permit, &path).await, "the lease has expired");
        permit.extend_to(clock::uptime() + Duration::from_secs(3600));
        assert_eq!(permit.check(&path).await, Ok(()));

        std::os::unix::fs::symlink("nowhere", &path).unwrap();
        assert!(refusal(&permit, &path).await.ends_with("stop exists"));
        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, "").unwrap();
        let below_a_file = path.join("stop");
        let message = refusal(&permit, &below_a_file).await;
        assert!(message.starts_with("failed to check the stop file"));

        std::fs::remove_file(&path).unwrap();
        permit.clone().revoke();
        assert_eq!(refusal(&permit, &path).await, "the lease has expired");
    }
}

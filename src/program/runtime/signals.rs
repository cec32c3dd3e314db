//! Creates the Tokio runtime and handles the shutdown and reload signals.

use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::program::DaemonError;
use crate::program::Stop;

/// The signals that end a program: heard from the moment this is made, so that one which comes
/// while everything starts is not lost.
pub(crate) struct End {
    term: Signal,
    interrupt: Signal,
}

impl End {
    /// Listens from now on. Without it the signals end a program as they do any other.
    pub(crate) fn listen(runtime: &Runtime) -> Result<Self, DaemonError> {
        let _inside = runtime.enter();
        End::here()
    }

    /// The same on the runtime that this is called on.
    pub(crate) fn here() -> Result<Self, DaemonError> {
        let listen = |kind| {
            signal(kind).map_err(|error| DaemonError::failed("installing signal handlers", error))
        };
        Ok(End {
            term: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
        })
    }

    /// Returns when SIGTERM or SIGINT comes.
    pub(crate) async fn wait(mut self) {
        tokio::select! {
            _ = self.term.recv() => tracing::info!("SIGTERM: draining"),
            _ = self.interrupt.recv() => tracing::info!("SIGINT: draining"),
        }
    }
}

/// A stop that SIGTERM and SIGINT ask for, for a program that does its work on threads.
pub(crate) fn stop_at_end(runtime: &Runtime) -> Result<Stop, DaemonError> {
    let (end, stop) = (End::listen(runtime)?, Stop::default());
    let asked = stop.clone();
    runtime.spawn(async move {
        end.wait().await;
        asked.stop();
    });
    Ok(stop)
}

/// SIGHUP: listened for from the very start, because it would end a program that doesn't. One that
/// comes before anybody waits for it is kept, and several are one.
pub(crate) struct Hangups(Signal);

impl Hangups {
    /// Listens from now on.
    pub(crate) fn listen(runtime: &Runtime) -> Result<Self, DaemonError> {
        let _inside = runtime.enter();
        signal(SignalKind::hangup())
            .map(Hangups)
            .map_err(|error| DaemonError::failed("installing signal handlers", error))
    }

    /// Returns when SIGHUP comes; false if none can come any more.
    pub(crate) async fn next(&mut self) -> bool {
        self.0.recv().await.is_some()
    }
}

/// The runtime of a program. Whatever still runs on it when it is over is left behind.
pub(crate) fn runtime() -> Result<Runtime, DaemonError> {
    Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .map_err(|error| DaemonError::failed("starting the async runtime", error))
}

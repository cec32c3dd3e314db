//! Creates the Tokio runtime and handles the shutdown and reload signals.

use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::DaemonError;
use crate::Stop;

/// Handlers for SIGTERM and SIGINT. They are installed on creation, so a signal during startup is not lost.
pub struct ShutdownSignals {
    term: Signal,
    interrupt: Signal,
}

impl ShutdownSignals {
    /// Installs the handlers on `runtime`. Until then, the signals terminate the process by default.
    pub fn listen(runtime: &Runtime) -> Result<Self, DaemonError> {
        let _runtime_context = runtime.enter();
        ShutdownSignals::here()
    }

    /// Installs the handlers on the current runtime.
    pub fn here() -> Result<Self, DaemonError> {
        Ok(ShutdownSignals {
            term: install_handler(SignalKind::terminate())?,
            interrupt: install_handler(SignalKind::interrupt())?,
        })
    }

    /// Waits for SIGTERM or SIGINT.
    pub async fn wait(mut self) {
        tokio::select! {
            _ = self.term.recv() => tracing::info!("SIGTERM: draining"),
            _ = self.interrupt.recv() => tracing::info!("SIGINT: draining"),
        }
    }
}

/// Returns a [`Stop`] flag that is set on SIGTERM or SIGINT. Intended for programs that use threads instead of async
/// tasks.
pub fn stop_on_signal(runtime: &Runtime) -> Result<Stop, DaemonError> {
    let signals = ShutdownSignals::listen(runtime)?;
    let stop = Stop::default();
    let on_signal = stop.clone();
    runtime.spawn(async move {
        signals.wait().await;
        on_signal.stop();
    });
    Ok(stop)
}

/// The SIGHUP handler. It is installed early in startup, because SIGHUP would otherwise terminate the process. Signals
/// that arrive between waits are coalesced into one and delivered to the next wait.
pub struct Hangups(Signal);

impl Hangups {
    /// Installs the handler on `runtime`.
    pub fn listen(runtime: &Runtime) -> Result<Self, DaemonError> {
        let _runtime_context = runtime.enter();
        install_handler(SignalKind::hangup()).map(Hangups)
    }

    /// Waits for SIGHUP. Returns false if no more signals can arrive.
    pub async fn next(&mut self) -> bool {
        self.0.recv().await.is_some()
    }
}

fn install_handler(kind: SignalKind) -> Result<Signal, DaemonError> {
    signal(kind).map_err(|error| DaemonError::failed("installing signal handlers", error))
}

/// Builds the program's Tokio runtime. Tasks that are still running at shutdown are abandoned.
pub fn runtime() -> Result<Runtime, DaemonError> {
    Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .map_err(|error| DaemonError::failed("starting the async runtime", error))
}

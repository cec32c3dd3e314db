//! Runs the decider: reads evidence, calls the pure core, journals its decisions and executes them.
//!
//! ```text
//! lease ─► commands ─► evidence ─► step ──────────► journal commit ─► executor
//!                                        ▲                               │
//!                                        └─────────── replies ───────────┘
//! ```
//!
//! The lease makes one decider the leader. Commands come from operators, and the evidence is what the database holds
//! about each host.
//!
//! | module | job |
//! |---|---|
//! | `driver` | the loop above |
//! | `leadership` | acquiring, renewing and releasing the lease |
//! | `term` | the state that lasts as long as one lease |
//! | `continuity` | detection of read gaps and clock jumps |
//! | `coverage` | makes and publishes the coverage report in the background |
//! | `audit` | lists the whole cloud for the core's audit and the coverage report |
//! | `blockers` | tracks conditions that would block a failover |
//! | `executor` | runs actions; makes no choices |
//! | `guard` | the checks before each effect: lease and stop file |
//! | `outbox` | sends journal entries by mail and webhook |
//! | `live` | publishes pending fences for the dashboard |
//! | `setup` | the settings that a reload replaces |
//! | `health`, `telemetry` | health endpoints, metrics and log lines |

mod arrangement;
mod audit;
mod blockers;
mod continuity;
pub mod coverage;
mod driver;
mod executor;
pub(crate) mod files;
mod guard;
mod health;
mod leadership;
pub mod live;
mod outages;
mod outbox;
mod policy;
mod setup;
mod telemetry;
mod term;

use std::sync::Arc;

use ha_app::health::Health;
use ha_app::reload::{Part, Reader, Reloads};
use ha_app::signals::{Hangups, ShutdownSignals};
use ha_app::systemd::Service;
use ha_app::{
    ConfigArgs, Configuration, DRAIN_LIMIT, DaemonError, check_config, http, logging, process,
    process_metrics, reload, signals,
};
use ha_config::Scope;
use ha_model::{Secret, Shared};
use ha_support::metrics::{self, Metrics};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use self::driver::Driver;
pub use self::files::DeciderFiles;
use self::health::DeciderHealth;
pub use self::live::PreviewPublisher;
pub use self::outbox::test_notification;
use self::setup::Setup;
pub use self::setup::print_plan;
pub use crate::evidence::{Evidence, Pass, Topology};

/// The metrics that the decider serves at `/metrics`.
pub const METRICS: &[Metrics] = &[
    logging::METRICS,
    reload::METRICS,
    process_metrics::METRICS,
    telemetry::METRICS,
    coverage::METRICS,
    outbox::METRICS,
];

/// Creates the reader of the decider's configuration, which also loads the files that the options name.
fn reader(args: &ConfigArgs) -> Reader {
    Reader::new(args, Scope::Decider).with_files(DeciderFiles::load)
}

/// Runs the decider until SIGTERM or SIGINT.
pub fn run(args: &ConfigArgs) -> Result<(), DaemonError> {
    let runtime = signals::runtime()?;
    let hangups = Hangups::listen(&runtime)?;
    let reader = reader(args);
    let configuration = reader.read()?;
    let settings = Arc::clone(&configuration.settings);
    if args.check_config {
        return print_configuration(&configuration);
    }
    let address = settings.decider.http_listen;
    let shutdown = ShutdownSignals::listen(&runtime)?;
    let log = Arc::new(process::begin(&settings, None, &[])?);
    runtime.block_on(async {
        let decider = Decider::start(&configuration)?;
        // Report readiness to systemd.
        let service = Arc::new(Service::ready(vec![decider.health()]));

        // Serve the health endpoints, and reload the configuration at each SIGHUP.
        let parts = vec![decider.part()];
        let reloads = Reloads::start(reader, configuration, &log, &service, parts)?;
        tokio::spawn(http::serve(address, reloads.watch(decider.health())));
        tokio::spawn(reloads.at(hangups));

        shutdown.wait().await;
        service.stopping();
        decider.stop().await;
        Ok(())
    })?;
    runtime.shutdown_background();
    Ok(())
}

/// Prints the output of `--check-config`.
fn print_configuration(configuration: &Configuration) -> Result<(), DaemonError> {
    print_plan(configuration)?;
    check_config::print_connection(&configuration.settings.database)?;
    check_config::print_log(&configuration.settings.log)?;
    check_config::print_options(&configuration.options)
}

/// A running decider.
pub struct Decider {
    setup: Shared<Setup>,
    health: Arc<DeciderHealth>,
    stop: oneshot::Sender<()>,
    driver: JoinHandle<()>,
}

impl Decider {
    /// Starts the loop on the current runtime. It does not wait for the database.
    pub fn start(configuration: &Configuration) -> Result<Self, DaemonError> {
        metrics::begin(METRICS, &[]);
        telemetry::begin();
        outbox::begin();
        let setup = Shared::new(Setup::new(configuration));
        let health = Arc::new(DeciderHealth::new(METRICS));
        let driver = Driver::new(&configuration.settings, setup.clone(), Arc::clone(&health))
            .map_err(|error| DaemonError::failed("starting the decider", error))?;
        let (stop, stopped) = oneshot::channel();
        Ok(Decider {
            setup,
            health,
            stop,
            driver: tokio::spawn(driver.run(stopped)),
        })
    }

    /// Returns the source of the responses to `/healthz`, `/readyz` and `/metrics`.
    pub fn health(&self) -> Arc<dyn Health> {
        self.health.clone()
    }

    /// Returns the hook through which a reload passes its new configuration to this decider.
    pub fn part(&self) -> Arc<dyn Part> {
        Arc::new(ReloadHook(self.setup.clone()))
    }

    /// Waits briefly for in-flight effects, and releases the lease.
    pub async fn stop(mut self) {
        // Sending fails only if the loop has already ended.
        let _ = self.stop.send(());
        let ended = tokio::time::timeout(DRAIN_LIMIT, &mut self.driver);
        if ended.await.is_err() {
            tracing::warn!("decider shutdown timed out; its lease will expire");
            // Aborting the driver drops its tasks, which kills their fence agent processes.
            self.driver.abort();
            let _ = self.driver.await;
        }
    }
}

/// Replaces the running decider's setup at each reload.
struct ReloadHook(Shared<Setup>);

impl Part for ReloadHook {
    fn reload(&self, configuration: &Configuration, _: &Secret) -> Result<(), DaemonError> {
        self.0.set(Setup::new(configuration));
        Ok(())
    }
}

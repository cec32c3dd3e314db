//! Serves the read-only dashboard and its JSON API (`compute-ha serve`).
//!
//! One task polls the database while clients are connected, and all requests share its result ([`snapshot`]). The task
//! reads only the hosts that have changed or are due for a refresh ([`tracker`]). Instances are read when a request
//! needs them. Pages work without JavaScript. With JavaScript, they update when the state changes ([`live`]).

mod access;
mod api;
mod api_response;
mod axis;
mod backpressure;
mod chart;
mod context;
mod coverage;
mod coverage_cache;
mod events;
mod failover;
mod failover_cache;
mod fleet;
mod host;
mod layout;
mod live;
mod outages;
mod pages;
mod pipeline;
mod reason_text;
mod series;
mod server;
mod snapshot;
mod timeline;
mod tls;
mod token;
mod tracker;

use ha_app::signals::{Hangups, ShutdownSignals};
use ha_app::systemd::Service;
use ha_app::{ConfigArgs, DaemonError, check_config, process, signals};
use ha_config::{Loaded, Scope};

pub use self::server::Dashboard;

/// Serves the dashboard until a termination signal arrives.
pub fn run(config: &ConfigArgs) -> Result<(), DaemonError> {
    let Some(Loaded { mut settings, .. }) = check_config::load(config, Scope::Operator)? else {
        return Ok(());
    };
    let Some(address) = settings.dashboard.http_listen else {
        let why = "[dashboard] http_listen is empty; set it to an address such as 127.0.0.1:8780";
        return Err(DaemonError::failed("serving the dashboard", why));
    };
    let runtime = signals::runtime()?;
    let shutdown = ShutdownSignals::listen(&runtime)?;
    // Ignore SIGHUP, so that a reload request does not disconnect clients. Reloading is unsupported, since a restart
    // takes only a second.
    let _hangups = Hangups::listen(&runtime)?;
    let _log = process::begin(&settings, None, &[])?;
    token::ensure(&mut settings.dashboard, &settings.state_path)?;
    runtime.block_on(async {
        let dashboard = Dashboard::bind(&settings, address).await?;
        let service = Service::ready(Vec::new());
        tokio::select! {
            () = shutdown.wait() => service.stopping(),
            never = dashboard.serve() => match never {},
        }
        Ok(())
    })?;
    runtime.shutdown_background();
    Ok(())
}

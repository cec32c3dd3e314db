//! Implements `compute-ha doctor`, which diagnoses a controller and the hosts in its database.
//!
//! The command is read-only and safe to run while a collector is running.

mod accounts;
mod before_auto;
mod broker;
mod ceph_locks;
mod collector;
mod coverage;
mod database;
mod decider;
mod failover_check;
mod fence_checks;
mod fence_file;
mod keys;
mod server_logs;

use std::path::Path;

use tokio::runtime::Handle;

use super::ntp::check_ntp;
use super::runner::{Group, examine};
use super::{Check, Subject};
use crate::app::{ConfigArgs, DaemonError, Format, check_config, signals};
use crate::config::AllSettings;
use crate::config::{Draft, Scope, SetOption};
use crate::support::clock;

/// The groups of checks, which run in parallel. Findings are shown in the order of [`Check`].
const GROUPS: &[Group<Controller>] = &[
    (Check::Database, database::check),
    (Check::Database, accounts::check),
    (Check::Database, server_logs::check),
    (Check::Collector, collector::check),
    (Check::Broker, broker::check),
    (Check::Secret, keys::check),
    (Check::Host, decider::check),
    (Check::Host, fence_file::check),
    (Check::Host, ceph_locks::check),
    (Check::Clock, |_| vec![check_ntp()]),
];

/// The context shared by the controller checks.
struct Controller {
    args: ConfigArgs,
    settings: AllSettings,
    options: Vec<SetOption>,
    texts: Draft,
    runtime: Handle,
}

impl Controller {
    /// Whether the decider may act or has a credential.
    fn has_decider(&self) -> bool {
        let decider = &self.settings.decider;
        decider.may_act() || decider.clouds_file.as_deref().is_some_and(Path::exists)
    }
}

/// Runs all controller checks and prints the report.
pub fn run(args: &ConfigArgs, format: Format) -> Result<(), DaemonError> {
    let Some(loaded) = check_config::load(args, Scope::Collector)? else {
        return Ok(());
    };
    let started = clock::now();
    let runtime = signals::runtime()?;
    let host = loaded.settings.host.clone();
    let controller = Controller {
        args: args.clone(),
        settings: AllSettings::new(loaded.settings, &loaded.texts),
        options: loaded.options,
        texts: loaded.texts,
        runtime: runtime.handle().clone(),
    };
    let subject = (Subject::Controller, host.as_str());
    let outcome = examine(
        subject,
        (GROUPS, before_auto::steps),
        controller,
        started,
        format,
    );
    runtime.shutdown_background();
    outcome
}

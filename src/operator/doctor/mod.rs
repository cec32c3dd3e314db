//! Implements `compute-ha doctor`, which findings a controller and the hosts in its database.
//!
//! The command changes nothing in the cloud. Its only writes ask the leader for a coverage report or a device check.
//!
//! A code that ends in `_unchecked` means that the check could not run.

mod accounts;
mod before_auto;
mod broker;
mod ceph_locks;
mod collector;
mod conclusion;
mod coverage;
mod database;
mod decider;
mod fence_checks;
mod fence_devices;
mod fence_file;
mod keys;
mod notifications;
mod openstack;
mod refresh;
mod server_logs;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use ha_app::{ConfigArgs, DaemonError, Format, check_config, files, signals};
use ha_config::{Account, Draft, Scope, SetOption, Settings};
use ha_db::Database;
use ha_db::error::StoreError;
use ha_decider::journal::Journal;
use ha_doctor::ntp::check_ntp;
use ha_doctor::runner::{Group, examine};
use ha_doctor::{Code, Subject, report};
use ha_status::FleetView;
use ha_support::clock;
use tokio::runtime::Handle;
use tokio::sync::OnceCell;

use crate::fleet_status;

/// The groups of checks, which run in parallel. Each entry has the code to report if the group does not finish, and the
/// function that runs it. Findings with the same verdict are shown in this order, so basic parts such as the database
/// come before those that depend on them.
const GROUPS: &[Group<Controller>] = &[
    (Code::database_unchecked, database::check),
    (Code::openstack_unchecked, openstack::check),
    (Code::ceph_locks_unchecked, ceph_locks::check),
    (Code::devices_unchecked, fence_devices::check),
    (Code::collector_unchecked, collector::check),
    (Code::broker_unchecked, broker::check),
    (Code::decider_unchecked, decider::check),
    (Code::fence_agents_unchecked, fence_file::check),
    (Code::secrets_unchecked, keys::check),
    (Code::accounts_unchecked, accounts::check),
    (Code::binary_log_unchecked, server_logs::check),
    (Code::ntp_unchecked, |_, findings| findings.add(check_ntp())),
];

/// The context shared by the controller checks.
struct Controller {
    args: ConfigArgs,
    settings: Settings,
    /// The options that the configuration sets explicitly, with their origins.
    options: Vec<SetOption>,
    /// The configuration's raw values, which show whether an option was set or left at its default.
    raw_values: Draft,
    runtime: Handle,
    /// When the command started. The checks' deadlines count from here.
    started: Instant,
    /// Whether this configuration, or a running decider, has a mode other than `observe`, in which nothing is changed.
    /// It starts from the configuration, and `decider::check` updates it once it has read the running deciders.
    is_failover_enabled: AtomicBool,
    /// The cached result of [`Controller::fleet`].
    fleet: OnceCell<Result<FleetView, StoreError>>,
}

impl Controller {
    /// Opens the journal with the decider's account, if its file is readable. No other account may give the leader an
    /// order, such as to check devices or coverage again.
    fn decider_journal(&self) -> Result<Journal, StoreError> {
        match files::connection_of(&self.args, Account::Decider) {
            Ok(decider_url) => Journal::new(&decider_url),
            Err(_) => Journal::new(&self.settings.database.connection),
        }
    }

    /// Whether the configuration suggests that a decider is in use: it has a mode other than `observe`, or the file
    /// with its OpenStack credential exists.
    fn has_decider(&self) -> bool {
        let decider = &self.settings.decider;
        decider.may_act() || decider.clouds_file.as_deref().is_some_and(Path::exists)
    }

    /// Returns the fleet's status, which is read once. If it cannot be read, the database check reports why.
    async fn fleet(&self) -> Result<&FleetView, &StoreError> {
        let read = async || {
            let database = Database::open_read_only(&self.settings.database.connection).await?;
            let status = fleet_status::read(&database).await;
            database.close().await;
            status
        };
        self.fleet.get_or_init(read).await.as_ref()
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
    let settings = loaded.settings;
    let controller = Arc::new(Controller {
        args: args.clone(),
        is_failover_enabled: settings.decider.may_act().into(),
        settings,
        options: loaded.options,
        raw_values: loaded.texts,
        runtime: runtime.handle().clone(),
        started,
        fleet: OnceCell::new(),
    });
    let findings = examine(GROUPS, &controller, started);
    // Don't wait for the tasks of checks that have timed out.
    runtime.shutdown_background();
    let mut findings = findings?;
    findings.extend(notifications::check(&controller.settings, &findings));
    let findings = conclusion::weigh(
        findings,
        controller.is_failover_enabled.load(Ordering::Relaxed),
    );
    let steps = before_auto::steps(&controller, &findings);
    report::print(
        Subject::Controller,
        &host,
        &findings,
        Some(&steps),
        started,
        format,
    )
}

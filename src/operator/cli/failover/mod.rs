//! The commands that inspect and direct the decider: `explain`, `incidents`, `approve` and others.
//!
//! These commands reach the decider only through the journal. To change something, a command queues an order there,
//! which the leader executes and answers.

mod coverage;
mod drain;
mod drill;
mod explain;
mod incident;
mod incident_name;
mod incidents;
mod leader;
mod markdown;
mod orders;
mod outages;
mod page;
pub(super) mod pause;
mod progress;

use ha_app::{ConfigArgs, DaemonError};
use ha_config::Settings;
use ha_decider::journal::Journal;
use ha_model::{Direction, parse_time};
use ha_support::clock;

pub use self::coverage::{CoverageArgs, coverage};
pub use self::drain::{DrainArgs, drain};
pub use self::drill::{DrillArgs, drill};
pub use self::explain::{ExplainArgs, explain};
pub use self::incidents::{IncidentsArgs, incidents};
pub use self::orders::{
    ApproveArgs, ConfirmIdentityArgs, JustifiedArgs, RecoverArgs, abandon, approve,
    confirm_identity, confirm_off, recover,
};
pub use self::outages::{OutagesArgs, outages};
pub use self::pause::{PauseArgs, pause};
use super::Failure;
use super::host_name::resolve_among;

/// Runs a command on the journal, and then prints its result. `what` names the command in errors.
fn run_with_journal<T>(
    config: &ConfigArgs,
    what: &str,
    command: impl AsyncFnOnce(&Settings, &Journal) -> Result<T, Failure>,
    print: impl FnOnce(&Settings, T) -> Result<(), DaemonError>,
) -> Result<(), DaemonError> {
    super::run(config, async |settings| {
        let journal = Journal::new(&settings.database.connection);
        let journal = journal.map_err(|error| DaemonError::failed(what, error))?;
        let result = command(settings, &journal).await;
        journal.close().await;
        let output = result.map_err(|error| DaemonError::failed(what, error))?;
        print(settings, output)
    })
}

/// Resolves any spelling of a host name to the name that its agent reports.
async fn resolve_host(journal: &Journal, name: &str) -> Result<String, Failure> {
    let hosts = journal.hosts().await?;
    resolve_among(hosts.iter().map(String::as_str), name, "unknown host")
}

/// Checks the syntax of a time argument. The value is evaluated later, relative to the database's clock.
fn validate_time(text: &str) -> Result<String, String> {
    match parse_time(text, clock::utc(), Direction::Past) {
        Ok(_) => Ok(text.to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

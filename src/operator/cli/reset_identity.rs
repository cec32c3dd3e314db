//! `compute-ha reset-identity`: accepts the new, lower epoch of a host that lost its state directory.
//!
//! Readings are ordered by epoch, so those of a new run with a lower epoch look outdated, and do not update the host's
//! state until this command makes that epoch the current one.

use ha_app::{ConfigArgs, DaemonError, output};
use ha_config::Settings;
use ha_db::{Database, Resetting};
use ha_support::text::{age, printable};

use super::host_name::stored_name;
use super::{Failure, journal_change, log, unknown_host, with_database};

/// The arguments of `compute-ha reset-identity`.
#[derive(Debug, clap::Args)]
pub struct ResetArgs {
    /// Host name, as shown by `compute-ha status`
    host: String,

    /// Apply the change instead of only describing it
    #[arg(long)]
    yes: bool,
}

/// Resets the host's identity. Without `--yes`, only describes what would change. If the reset is refused, prints the
/// reason and exits with code 1.
pub fn run(config: &ConfigArgs, args: &ResetArgs) -> Result<(), DaemonError> {
    super::run(config, async |settings| reset_host(settings, args).await)
}

async fn reset_host(settings: &Settings, args: &ResetArgs) -> Result<(), DaemonError> {
    let is_dry_run = !args.yes;
    let operation = format!("resetting the identity of {}", printable(&args.host));
    let database = Database::open(&settings.database.connection);
    let (host, outcome) = with_database(&operation, database, async |database| {
        let host = stored_name(database, &args.host).await?;
        let outcome = database.reset_identity(&host, is_dry_run).await?;
        Ok::<_, Failure>((host, outcome))
    })
    .await?;
    let name = printable(&host);

    match outcome {
        Resetting::Reset(reset) => {
            let summary = format!(
                "epoch {} (last seen {} ago) replaces {} as the current agent run; \
                 {} other runs no longer update the current state; \
                 {} current values are cleared until the agent reports again. History is kept",
                reset.epoch,
                age(reset.age_seconds),
                reset.was_epoch,
                reset.retired,
                reset.states
            );
            if is_dry_run {
                return output::print_line!("would reset {name}: {summary}. Use --yes to apply");
            }
            log(settings, || {
                tracing::warn!(host, "host identity reset: {summary}");
            })?;
            journal_change(settings, &host, "reset the host's identity", None).await;
            output::print_line!("reset {name}: {summary}")
        }
        Resetting::NotNeeded { epoch, age_seconds } => output::print_line!(
            "nothing to reset for {name}: its highest epoch {epoch} is also the most recently seen, {} ago",
            age(age_seconds)
        ),
        // The agent with the higher epoch is still reporting.
        Resetting::StillThere { epoch, age_seconds } => {
            let reason = format!(
                "two agents use this host name: epoch {epoch} was seen {} ago alongside a lower one; \
                 stop one of them and retry in a minute",
                age(age_seconds)
            );
            Err(DaemonError::failed(operation, reason))
        }
        Resetting::Unknown { nearest } => Err(unknown_host(operation, &nearest)),
    }
}

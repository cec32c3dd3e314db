//! `compute-ha reset-identity`: accepts the new, lower epoch of a host that lost its state directory.

use ha_app::{ConfigArgs, DaemonError, output};
use ha_db::{Database, Resetting};
use ha_support::text::{age, printable};

use super::{log, unknown_host, with_database};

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
    let ResetArgs { host, yes } = args;
    let shown = printable(host);
    let what = format!("resetting the identity of {shown}");
    super::run(config, async |settings| {
        let database = Database::open(&settings.database.connection);
        let outcome = with_database(&what, database, async |database| {
            let is_dry_run = !yes;
            database.reset_identity(host, is_dry_run).await
        });
        let reset = match outcome.await? {
            Resetting::Reset(reset) => reset,
            Resetting::NotNeeded { epoch, age_seconds } => {
                return output::print_line!(
                    "nothing to reset for {shown}: its highest epoch {epoch} is also the most recently seen, \
                     {} ago",
                    age(age_seconds)
                );
            }
            Resetting::StillThere { epoch, age_seconds } => {
                let why = format!(
                    "two agents use this host name: epoch {epoch} was seen {} ago alongside a lower one; \
                     stop one of them and retry in a minute",
                    age(age_seconds)
                );
                return Err(DaemonError::failed(what, why));
            }
            Resetting::Unknown { nearest } => return Err(unknown_host(what, &nearest)),
        };
        let summary = format!(
            "epoch {} (last seen {} ago) replaces {} as the current agent run; {} other runs no longer update the current state; \
             {} current values are cleared until the agent reports again. History is kept",
            reset.epoch,
            age(reset.age_seconds),
            reset.was_epoch,
            reset.retired,
            reset.states
        );
        if !yes {
            return output::print_line!("would reset {shown}: {summary}. Use --yes to apply");
        }
        log(settings, || {
            tracing::warn!(host, "host identity reset: {summary}");
        })?;
        output::print_line!("reset {shown}: {summary}")
    })
}

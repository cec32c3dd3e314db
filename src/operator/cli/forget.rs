//! `compute-ha forget`: removes a decommissioned host's current state.

use ha_app::{ConfigArgs, DaemonError, output};
use ha_db::{Database, ForgetOptions, Forgetting, StoreError};
use ha_support::text::{age, printable};

use super::host_name::stored_name;
use super::{log, unknown_host, with_database};

/// The arguments of `compute-ha forget`.
#[derive(Debug, clap::Args)]
pub struct ForgetArgs {
    /// Host name, as shown by `compute-ha status`
    host: String,

    /// Remove the host even if it was seen in the last minute; it reappears with its next reading
    #[arg(long)]
    force: bool,

    /// Why the host is removed, for the journal
    #[arg(long, value_parser = super::maintenance::reason)]
    reason: Option<String>,

    /// Report what would be removed, without removing it
    #[arg(long)]
    dry_run: bool,
}

/// Removes the host. If the removal is refused, prints the reason and exits with code 1.
pub fn run(config: &ConfigArgs, args: &ForgetArgs) -> Result<(), DaemonError> {
    let options = ForgetOptions {
        force: args.force,
        dry_run: args.dry_run,
    };
    let what = format!("removing host {}", printable(&args.host));
    super::run(config, async |settings| {
        let database = Database::open(&settings.database.connection);
        let (host, outcome) = with_database(&what, database, async |database| {
            // An ambiguous name removes nothing, unless observers have probed a host under exactly that name.
            let resolved = stored_name(database, &args.host).await;
            let host = resolved.unwrap_or_else(|_| args.host.clone());
            let outcome = database.forget(&host, options).await?;
            Ok::<_, StoreError>((host, outcome))
        })
        .await?;
        let shown = printable(&host);
        let forgotten = match outcome {
            Forgetting::Forgotten(forgotten) => forgotten,
            Forgetting::HeardLately {
                reporter,
                age_seconds,
            } => {
                let why = recently_seen_message(&host, &reporter, age_seconds);
                return Err(DaemonError::failed(what, why));
            }
            Forgetting::Unknown { nearest } => return Err(unknown_host(what, &nearest)),
        };
        let summary = format!(
            "{} states reported by it, {} reported by other hosts, {} transports, {} polling rounds; \
             last seen {} ago. History is kept",
            forgotten.states,
            forgotten.states_of_others,
            forgotten.paths,
            forgotten.rounds,
            age(forgotten.last_heard_seconds)
        );
        if args.dry_run {
            return output::print_line!("would remove {shown}: {summary}");
        }
        log(settings, || {
            tracing::warn!(host, "host removed: {summary}");
        })?;
        super::journal_change(settings, &host, "removed the host", args.reason.as_deref()).await;
        output::print_line!("removed {shown}: {summary}")
    })
}

/// Explains why a recently seen host is not removed. `reporter` is the host that last reported on it: either the host
/// itself, or another one that probes it.
fn recently_seen_message(host: &str, reporter: &str, age_seconds: f64) -> String {
    let age = age(age_seconds);
    if reporter == host {
        return format!(
            "it was last seen {age} ago and would reappear with its next reading; stop its agent first, \
             or use --force"
        );
    }
    let reporter = printable(reporter);
    format!(
        "{reporter} reported on it {age} ago and would add it again; remove it from the hosts that \
         {reporter} probes first, or use --force"
    )
}

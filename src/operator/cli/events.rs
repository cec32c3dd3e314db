//! `compute-ha events`: lists state changes, fences, outages and Nova's notifications in a time range.

use ha_app::format::{self, Format};
use ha_app::{ConfigArgs, DaemonError, output};
use ha_db::Database;
use ha_decider::journal::Journal;
use ha_model::{Resolved, TimeRangeError, parse_time_range};
use ha_status::i18n::Language;
use ha_status::{Contested, Event};
use ha_support::clock;

use super::{Failure, with_database};
use crate::{failover_events, fleet_status};

/// The arguments of `compute-ha events`.
#[derive(Debug, clap::Args)]
pub struct EventsArgs {
    /// Start of the range: a time such as "2026-03-01 02:00" (UTC unless it has an offset), yesterday, or an age such
    /// as 30min, -2h or "7 days ago"
    #[arg(long, value_name = "TIME", default_value = "24h", allow_hyphen_values = true, value_parser = validate_time)]
    since: String,

    /// End of the range, in the same format as --since
    #[arg(long, value_name = "TIME", default_value = "0s", allow_hyphen_values = true, value_parser = validate_time)]
    until: String,

    /// Show only events about this host or reported by it
    #[arg(long)]
    host: Option<String>,

    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
}

/// Checks the syntax of a time argument.
fn validate_time(text: &str) -> Result<String, TimeRangeError> {
    // The parser takes a range, so pass the argument as both of its bounds.
    parse_time_range(text, text, clock::utc())?;
    Ok(text.to_owned())
}

/// Prints the events, newest first.
pub fn run(config: &ConfigArgs, args: &EventsArgs) -> Result<(), DaemonError> {
    let what = "reading events";
    // Reject an invalid range before connecting to the database.
    parse_time_range(&args.since, &args.until, clock::utc())
        .map_err(|why| DaemonError::failed(what, why))?;
    super::run(config, async |settings| {
        let database = Database::open_read_only(&settings.database.connection);
        let events = with_database(what, database, async |database| {
            let journal = Journal::new(&settings.database.connection)?;
            let events = read_events(database, &journal, args).await;
            journal.close().await;
            events
        })
        .await?;
        let text = format::text(args.format, &events, |options| {
            ha_status::render_events(&events, options)
        })?;
        output::write(&text)
    })
}

/// Reads the events. Fails if `--host` is unknown or ambiguous.
async fn read_events(
    database: &Database,
    journal: &Journal,
    args: &EventsArgs,
) -> Result<Vec<Event>, Failure> {
    let status = fleet_status::read(database).await?;
    // `run` has validated the range against the local clock. Evaluate it again, because the stored times come from the
    // database's clock.
    let empty_range = (status.now, status.now);
    let range = parse_time_range(&args.since, &args.until, status.now).unwrap_or(empty_range);
    let (_, until) = range;
    // `host_name` returns the spelling under which the host is stored.
    let host = match args.host.as_deref() {
        Some(name) => Some(status.host_name(name).map_err(|why| why.to_string())?),
        None => None,
    };
    let changes = database.changes(range, host).await?;
    let changes = database.with_gaps_of_others(&changes, host).await?;
    let notifications = database.notifications(range).await?;
    let language = Language::English;
    let mut events = ha_status::events(
        language,
        &status,
        &status.problems,
        range,
        host,
        &changes,
        &notifications,
    );
    // The details of a storage loss need the host's instances, which the status may lack.
    let lost_hosts: Vec<String> = ha_status::hosts_that_lost_storage(&events)
        .into_iter()
        .map(str::to_owned)
        .collect();
    if !lost_hosts.is_empty() {
        let (hosts, liveness) =
            fleet_status::read_agents(database, &lost_hosts, &Contested::default()).await?;
        ha_status::add_storage_details(
            language,
            &hosts.into_fleet(liveness),
            &mut events,
            &changes,
            until,
        );
    }
    failover_events::add(&mut events, journal, language, range, host).await?;
    // A host that is not in the current state may still have events, so its name alone is not an error.
    if let Some(host) = host
        && status.resolve(host) == Resolved::Unknown
        && events.is_empty()
    {
        return Err(format!("unknown host {host}").into());
    }
    Ok(events)
}

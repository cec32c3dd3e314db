//! `compute-ha events`: lists state changes, fences, outages, operators' actions and Nova's notifications in a time range.

use ha_app::format::{self, Format};
use ha_app::{ConfigArgs, DaemonError, output};
use ha_db::Database;
use ha_decider::journal::Journal;
use ha_model::{ChangeRow, TimeRangeError, meters, parse_time_range};
use ha_status::i18n::Language;
use ha_status::{Event, EventKind};
use ha_support::clock;
use ha_support::text::printable;

use super::host_name::stored_among;
use super::{Failure, with_database};
use crate::event_list::{EventFilter, EventSources, parse_kind, retain_kind};
use crate::fleet_status;

/// The alias keeps clap from treating the value itself as optional.
type KindFilter = Option<EventKind>;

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

    /// Show only events of this kind, such as operator_action or host_fenced
    #[arg(long, default_value = "", hide_default_value = true, value_parser = parse_kind)]
    kind: KindFilter,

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
    // `run` has validated the range against the local clock. Evaluate it again, because the stored times come from the
    // database's clock.
    let now = database.now().await?;
    let range = parse_time_range(&args.since, &args.until, now).unwrap_or((now, now));
    let names = database.known_names().await?;
    let host = args.host.as_ref().map(|name| stored_among(&names, name));
    let host = host.transpose().map_err(|why| why.to_string())?;
    let filter = EventFilter {
        range,
        host: host.as_deref(),
    };
    let changes = database.changes(range, filter.host).await?;
    // Only the other hosts show whether a collector has caused a gap in this one's reporting.
    let is_gap = |row: &ChangeRow| row.meter == meters::HEARTBEAT.name && row.before.is_some();
    let view = if host.is_some() && !changes.iter().any(is_gap) {
        fleet_status::read_hosts(database, host.as_slice(), &names).await?
    } else {
        fleet_status::read_notable(database, host.as_slice()).await?
    };
    let sources = EventSources {
        database,
        journal,
        view: &view,
        problems: &view.problems,
        language: Language::English,
    };
    let mut events = sources.read(filter, &changes).await?;
    match filter.unknown_host(&view, &events) {
        Some(host) => Err(format!("unknown host {}", printable(host)).into()),
        None => {
            retain_kind(&mut events, args.kind);
            Ok(events)
        }
    }
}

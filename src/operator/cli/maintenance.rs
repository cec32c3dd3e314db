//! `compute-ha maintenance`: starts, ends or lists the maintenance of hosts.
//!
//! Maintenance is a period with an end time and a reason, stored in the database. While it lasts, the host's alerts are
//! muted and the host is not fenced.

use std::collections::BTreeSet;

use ha_app::format::{self, Format};
use ha_app::{ConfigArgs, DaemonError, output};
use ha_config::Settings;
use ha_db::Database;
use ha_decider::journal::Journal;
use ha_decider_core::{Incident, NextCommand, Phase};
use ha_model::{Direction, Maintenance, UtcTime, parse_time};
use ha_status::HostDetails;
use ha_status::i18n::Language::English;
use ha_support::clock;
use ha_support::text::printable;
use nix::unistd::{User, getuid};
use serde::Serialize;

use super::host_name::resolve_among;
use super::{Failure, log, with_database};

/// Maximum length of a reason, in characters. This is the size of the database column that stores it.
const REASON_CHARS_MAX: usize = 255;

/// Maximum maintenance period, in days, so that a mistyped year cannot mute a host indefinitely.
const MAINTENANCE_DAYS_MAX: u32 = 366;

/// Maximum length of the `user@host` name that is stored with a change, in characters.
const OPERATOR_CHARS_MAX: usize = 255;

const SECONDS_PER_DAY: f64 = 86_400.0;

/// The arguments of `compute-ha maintenance`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("action").args(["until", "end"]).requires("which"))]
#[command(group = clap::ArgGroup::new("which").args(["hosts", "tag"]).multiple(true).requires("action"))]
pub struct MaintenanceArgs {
    /// Host names; without one or a tag, lists the hosts in maintenance
    #[arg(value_name = "HOST")]
    hosts: Vec<String>,

    /// Also all hosts with this tag, such as rack:r1 or cluster:east
    #[arg(long, value_name = "KEY:VALUE", value_parser = parse_tag)]
    tag: Option<(String, String)>,

    /// When maintenance expires: a duration such as 2h, or a time such as "2026-03-01 06:00" (UTC unless it has an
    /// offset). Replaces an earlier period
    #[arg(long, value_name = "TIME", requires = "reason", allow_hyphen_values = true, value_parser = validate_time)]
    until: Option<String>,

    /// Why the host is in maintenance
    #[arg(long, requires = "until", conflicts_with = "end", value_parser = reason)]
    reason: Option<String>,

    /// End maintenance now
    #[arg(long)]
    end: bool,

    /// Output format of the list
    #[arg(long, value_enum, default_value_t = Format::Table, conflicts_with = "which")]
    format: Format,
}

/// Checks the syntax of `--until`. The value is evaluated later, relative to the database's clock.
fn validate_time(text: &str) -> Result<String, String> {
    match parse_time(text, clock::utc(), Direction::Future) {
        Ok(_) => Ok(text.to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

fn parse_tag(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once([':', '=']).ok_or("expected KEY:VALUE")?;
    Ok((key.trim().to_owned(), value.trim().to_owned()))
}

/// Parses a `--reason` argument: trims it, and checks that it is not empty and fits into the database.
pub(super) fn reason(text: &str) -> Result<String, String> {
    match text.trim().chars().count() {
        1..=REASON_CHARS_MAX => Ok(text.trim().to_owned()),
        _ => Err(format!("expected 1 to {REASON_CHARS_MAX} characters")),
    }
}

/// Runs the command.
pub fn run(config: &ConfigArgs, args: &MaintenanceArgs) -> Result<(), DaemonError> {
    super::run(config, async |settings| {
        if args.hosts.is_empty() && args.tag.is_none() {
            return list_maintenance(settings, args.format).await;
        }
        let what = "changing the maintenance";
        let database = Database::open_read_only(&settings.database.connection);
        let hosts = with_database(what, database, async |database| {
            select_hosts(database, args).await
        })
        .await?;
        if args.end {
            let check = refuse_drained_hosts(settings, &hosts).await;
            check.map_err(|why| DaemonError::failed(what, why))?;
        }
        let hosts: Vec<String> = hosts.into_iter().collect();
        let outcomes = change_maintenance(settings, &hosts, args)
            .await
            .map_err(|why| DaemonError::failed(what, why))?;
        log(settings, || {
            for Outcome { host, message, .. } in
                outcomes.iter().filter(|outcome| outcome.is_changed)
            {
                tracing::warn!(host, user = operator(settings), "{message}");
            }
        })?;
        let lines = outcomes
            .iter()
            .map(|outcome| format!("{}\n", outcome.message));
        output::write(&lines.collect::<String>())
    })
}

/// Returns the agents' names of all chosen hosts. One wrong name fails the command before anything has changed.
async fn select_hosts(
    database: &Database,
    args: &MaintenanceArgs,
) -> Result<BTreeSet<String>, Failure> {
    let tags_by_host = database.host_tags().await?;
    let mut hosts = BTreeSet::new();
    for name in &args.hosts {
        hosts.insert(resolve_among(
            tags_by_host.keys().map(String::as_str),
            name,
            "unknown host",
        )?);
    }
    if let Some((key, value)) = &args.tag {
        let tagged = tags_by_host
            .iter()
            .filter(|(_, tags)| tags.get(key) == Some(value));
        let tagged: Vec<&String> = tagged.map(|(host, _)| host).collect();
        if tagged.is_empty() {
            return Err(format!(
                "no host has the tag {}:{}",
                printable(key),
                printable(value)
            )
            .into());
        }
        hosts.extend(tagged.into_iter().cloned());
    }
    Ok(hosts)
}

/// Fails if one of the hosts is drained. The decider would start its maintenance again.
async fn refuse_drained_hosts(
    settings: &Settings,
    hosts: &BTreeSet<String>,
) -> Result<(), Failure> {
    let journal = Journal::new(&settings.database.connection)?;
    let incidents = journal.open_incidents().await;
    journal.close().await;
    let is_drained =
        |incident: &Incident| incident.phase == Phase::Drained && hosts.contains(&incident.host);
    match incidents?.into_iter().find(is_drained) {
        Some(Incident { id, host, .. }) => {
            let command = NextCommand::EndDrain.line(id, &host);
            Err(format!(
                "{} is drained; `{command}` ends its maintenance",
                printable(&host)
            )
            .into())
        }
        None => Ok(()),
    }
}

/// What the command has done to one host.
struct Outcome {
    host: String,
    is_changed: bool,
    message: String,
}

/// Starts or ends the maintenance of all `hosts`, and journals it, in one transaction.
async fn change_maintenance(
    settings: &Settings,
    hosts: &[String],
    args: &MaintenanceArgs,
) -> Result<Vec<Outcome>, Failure> {
    let journal = Journal::new(&settings.database.connection)?;
    let period = requested_period(settings, args, journal.now().await?)?;
    let (changed, new_state) = if let Some(period) = period {
        journal.start_maintenance(hosts, &period).await?;
        let until = period.until.to_second_text();
        let reason = printable(&period.reason);
        (
            hosts.to_vec(),
            format!("in maintenance until {until} UTC: {reason}"),
        )
    } else {
        let ended = journal.end_maintenance(hosts, &operator(settings)).await?;
        (ended, "no longer in maintenance".to_owned())
    };
    journal.close().await;
    let outcomes = hosts.iter().map(|name| {
        let is_changed = changed.contains(name);
        let state = if is_changed {
            &new_state
        } else {
            "not in maintenance"
        };
        let host = printable(name);
        Outcome {
            message: format!("{host} is {state}"),
            host,
            is_changed,
        }
    });
    Ok(outcomes.collect())
}

/// Returns the maintenance period to store, or `None` to end maintenance. `now` must come from the database's clock,
/// because that clock decides when the period expires.
fn requested_period(
    settings: &Settings,
    args: &MaintenanceArgs,
    now: UtcTime,
) -> Result<Option<Maintenance>, String> {
    // clap accepts either both `--until` and `--reason`, or `--end` without them.
    let (Some(until), Some(reason)) = (&args.until, &args.reason) else {
        return Ok(None);
    };
    let until = parse_time(until, now, Direction::Future).map_err(|error| error.to_string())?;
    let days = until.seconds_since(now) / SECONDS_PER_DAY;
    let shown = until.to_second_text();
    if days <= 0.0 {
        return Err(format!("--until {shown} UTC is not in the future"));
    }
    if days > f64::from(MAINTENANCE_DAYS_MAX) {
        return Err(format!(
            "--until {shown} UTC is more than {MAINTENANCE_DAYS_MAX} days away"
        ));
    }
    Ok(Some(Maintenance {
        until,
        reason: reason.clone(),
        set_by: operator(settings),
    }))
}

/// Returns the invoking user as `user@host`. Under sudo, this is the original user.
pub(super) fn operator(settings: &Settings) -> String {
    let user = if let Ok(sudo_user) = std::env::var("SUDO_USER") {
        sudo_user
    } else if let Ok(Some(account)) = User::from_uid(getuid()) {
        account.name
    } else {
        getuid().to_string()
    };
    let name = format!("{user}@{}", settings.host);
    name.chars().take(OPERATOR_CHARS_MAX).collect()
}

async fn list_maintenance(settings: &Settings, format: Format) -> Result<(), DaemonError> {
    #[derive(Serialize)]
    struct Entry<'a> {
        host: &'a str,
        #[serde(flatten)]
        maintenance: &'a Maintenance,
    }

    let database = Database::open_read_only(&settings.database.connection);
    let liveness = with_database("reading host status", database, Database::liveness).await?;
    let hosts: Vec<(String, HostDetails)> = liveness
        .into_iter()
        .map(|(host, row)| (printable(&host), HostDetails::from(row)))
        .collect();
    let mut json_entries = Vec::new();
    for (host, details) in &hosts {
        if let Some(maintenance) = &details.maintenance {
            json_entries.push(Entry { host, maintenance });
        }
    }
    format::print_result(format, &json_entries, |_| {
        let mut text = String::new();
        for (host, details) in &hosts {
            if let Some(words) = details.maintenance_words(English) {
                text += &format!("{host}: {words}\n");
            }
        }
        if text.is_empty() {
            "No host is in maintenance.\n".to_owned()
        } else {
            text
        }
    })
}

//! `compute-ha quarantine`: lists, shows and deletes messages that could not be stored.

use ha_app::format::{Format, print_result};
use ha_app::{ConfigArgs, DaemonError, output};
use ha_config::Settings;
use ha_db::Database;
use ha_status::quarantine::{list_table, message_text};
use ha_support::text::counted;

use super::{log, with_database};

/// The operation named in error messages.
const OPERATION: &str = "accessing quarantined messages";

/// The subcommands of `compute-ha quarantine`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List quarantined messages, newest first
    List {
        /// Output format
        #[arg(long, value_enum, default_value_t = Format::Table)]
        format: Format,
    },
    /// Show one message in full
    Show {
        /// Message ID, as shown by `compute-ha quarantine list`
        id: i64,

        /// Output format
        #[arg(long, value_enum, default_value_t = Format::Table)]
        format: Format,
    },
    /// Delete messages permanently
    Purge {
        /// Message IDs
        #[arg(required_unless_present = "all", conflicts_with = "all")]
        ids: Vec<i64>,

        /// Delete all quarantined messages
        #[arg(long)]
        all: bool,
    },
}

/// Runs a `compute-ha quarantine` subcommand. An unknown message ID gives exit code 1.
pub fn run(config: &ConfigArgs, command: &Command) -> Result<(), DaemonError> {
    super::run(config, async |settings| match command {
        Command::List { format } => list(settings, *format).await,
        Command::Show { id, format } => show(settings, *id, *format).await,
        Command::Purge { ids, .. } => purge(settings, ids).await,
    })
}

async fn list(settings: &Settings, format: Format) -> Result<(), DaemonError> {
    let database = Database::open_read_only(&settings.database.connection);
    let rows = with_database(OPERATION, database, async |database| {
        database.quarantined().await
    })
    .await?;
    print_result(format, &rows, |options| list_table(&rows, options))
}

async fn show(settings: &Settings, id: i64, format: Format) -> Result<(), DaemonError> {
    let database = Database::open_read_only(&settings.database.connection);
    let message = with_database(OPERATION, database, async |database| {
        database.quarantined_message(id).await
    })
    .await?;
    let message = message.ok_or_else(|| not_found(&[id]))?;
    print_result(format, &message, |_| message_text(&message))
}

/// Deletes the messages with these IDs. clap allows an empty list only with `--all`, so it stands for all messages.
async fn purge(settings: &Settings, ids: &[i64]) -> Result<(), DaemonError> {
    let only_ids = if ids.is_empty() {
        None
    } else {
        Some(ids.to_vec())
    };
    let database = Database::open(&settings.database.connection);
    let purged = with_database(OPERATION, database, async |database| {
        database.purge_quarantine(only_ids).await
    })
    .await?;
    if !purged.is_empty() {
        log(settings, || {
            tracing::warn!(messages = purged.len(), "quarantined messages deleted");
        })?;
    }
    output::print_line!("purged {}", counted(purged.len(), "message"))?;
    let mut missing = ids.to_vec();
    missing.retain(|id| !purged.contains(id));
    if missing.is_empty() {
        Ok(())
    } else {
        Err(not_found(&missing))
    }
}

fn not_found(ids: &[i64]) -> DaemonError {
    let ids: Vec<_> = ids.iter().map(i64::to_string).collect();
    DaemonError::failed(OPERATION, format!("no message with ID {}", ids.join(", ")))
}

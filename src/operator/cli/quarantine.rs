//! `compute-ha quarantine`: lists, shows and deletes messages that could not be stored.

use ha_app::format::{Format, print_result};
use ha_app::{ConfigArgs, DaemonError, output};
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
    super::run(config, async |settings| {
        let connection = &settings.database.connection;
        let readable = Database::open_read_only(connection);
        match command {
            Command::List { format } => {
                let rows = with_database(OPERATION, readable, async |database| {
                    database.quarantined().await
                });
                let rows = rows.await?;
                print_result(*format, &rows, |options| list_table(&rows, options))
            }
            Command::Show { id, format } => {
                let message = with_database(OPERATION, readable, async |database| {
                    database.quarantined_message(*id).await
                });
                let message = message.await?.ok_or_else(|| not_found(&[*id]))?;
                print_result(*format, &message, |_| message_text(&message))
            }
            Command::Purge { ids, .. } => {
                let wanted = (!ids.is_empty()).then(|| ids.clone());
                let purged =
                    with_database(OPERATION, Database::open(connection), async |database| {
                        database.purge_quarantine(wanted).await
                    });
                let purged = purged.await?;
                if !purged.is_empty() {
                    log(settings, || {
                        tracing::warn!(messages = purged.len(), "quarantined messages deleted");
                    })?;
                }
                output::print_line!("purged {}", counted(purged.len(), "message"))?;
                let mut missing = ids.clone();
                missing.retain(|id| !purged.contains(id));
                if missing.is_empty() {
                    Ok(())
                } else {
                    Err(not_found(&missing))
                }
            }
        }
    })
}

fn not_found(ids: &[i64]) -> DaemonError {
    let ids = Vec::from_iter(ids.iter().map(i64::to_string)).join(", ");
    DaemonError::failed(OPERATION, format!("no message with ID {ids}"))
}

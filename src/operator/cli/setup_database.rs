//! `compute-ha setup-database`: creates the database, its tables and the three accounts that the configuration names.

use std::path::PathBuf;

use clap::Args;
use ha_app::format::print_result;
use ha_app::{ConfigArgs, DaemonError, Format, check_config, files, signals};
use ha_config::{Account, Connection, MysqlConnection, SECRET_BYTES_MAX, Scope};
use ha_db::accounts;
use ha_fence::secret_file;
use ha_model::Secret;
use ha_support::files::{decode_text, read_bounded};
use serde::Serialize;

/// The arguments of `compute-ha setup-database`.
#[derive(Debug, Args)]
pub struct SetupDatabaseArgs {
    /// A user of the database server who may create databases and users
    #[arg(long, value_name = "NAME", default_value = "root")]
    admin_user: String,

    /// A file with that user's password, such as /dev/stdin; it is not stored
    #[arg(long, value_name = "FILE")]
    admin_password_file: Option<PathBuf>,

    /// Show what would change, and change nothing
    #[arg(long)]
    dry_run: bool,

    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Table)]
    format: Format,
}

/// The command's output. The JSON field name is a stable interface.
#[derive(Serialize)]
struct Outcome {
    changes: Vec<String>,
}

/// Runs the command.
pub fn run(config: &ConfigArgs, args: &SetupDatabaseArgs) -> Result<(), DaemonError> {
    if config.check_config {
        return check_config::load(config, Scope::Operator).map(drop);
    }
    let shared = read_login(config, Account::Shared)?;
    // The administrator connects to the same server as the configured accounts.
    let admin = MysqlConnection {
        user: args.admin_user.clone(),
        password: read_admin_password(args)?,
        ..shared.clone()
    };
    let logins = [
        (Account::Shared, shared),
        (Account::Collector, read_login(config, Account::Collector)?),
        (Account::Decider, read_login(config, Account::Decider)?),
    ];
    let changes = signals::runtime()?.block_on(accounts::set_up(&admin, &logins, args.dry_run));
    let outcome = Outcome {
        changes: changes.map_err(failed)?,
    };
    print_result(args.format, &outcome, |_| {
        describe_changes(&outcome.changes, args.dry_run)
    })
}

/// Returns the text output, with one line per change.
fn describe_changes(changes: &[String], is_dry_run: bool) -> String {
    if changes.is_empty() {
        return "unchanged: the database and its accounts are current\n".to_owned();
    }
    let prefix = if is_dry_run { "would" } else { "done:" };
    changes
        .iter()
        .map(|change| format!("{prefix} {change}\n"))
        .collect()
}

/// Returns the configured login of an account.
fn read_login(config: &ConfigArgs, account: Account) -> Result<MysqlConnection, DaemonError> {
    let url = files::connection_of(config, account)?;
    match Connection::parse(url.expose()) {
        Ok(Connection::Mysql(login)) => Ok(login),
        _ => Err(failed(
            "only MariaDB and MySQL have accounts; set [database] connection",
        )),
    }
}

fn read_admin_password(args: &SetupDatabaseArgs) -> Result<Option<Secret>, DaemonError> {
    let Some(path) = &args.admin_password_file else {
        return Ok(None);
    };
    let bytes =
        read_bounded(path, SECRET_BYTES_MAX).map_err(|error| files::read_error(path, error))?;
    let password = secret_file::secret_in(&decode_text(&bytes));
    Ok(Some(Secret::new(password)))
}

fn failed(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> DaemonError {
    DaemonError::failed("setting up the database", cause)
}

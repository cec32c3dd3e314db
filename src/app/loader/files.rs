//! Reads configuration files, secret files and the environment for the parsers in `config`, which do no I/O.
//!
//! Loading has three steps:
//!
//! 1. The configuration files, systemd's credentials and the environment are merged into a `Draft` of unparsed values.
//! 2. The secret files that the draft names are read.
//! 3. The draft is validated.
//!
//! A `Scope` tells which program the configuration is for. An `Account` is a database login: the collector and the
//! decider can each have their own, whose URL is in a secret file. Otherwise they share `[database] connection`.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ha_config::{
    Account, BrokerSettings, ConfigText, Draft, FILE_BYTES_MAX, Inputs, Loaded, Problem, Problems,
    SECRET_BYTES_MAX, Scope, SecretText, Settings, Severity,
};
use ha_support::files::{decode_text, read_bounded};

use super::args::SYSTEM_CONFIG;
use super::defaults;
use crate::{ConfigArgs, DaemonError, output};

/// The environment variable in which systemd passes the unit's credentials directory.
const CREDENTIALS_VARIABLE: &str = "CREDENTIALS_DIRECTORY";
/// The world-readable bit of a file mode.
const READ_BY_OTHERS: u32 = 0o004;

/// Whether `OS_*` variables and systemd's credentials override the files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Environment {
    Read,
    Ignored,
}

/// Loads the configuration from files, credentials and the environment, and prints its warnings to stderr.
pub fn load_settings(args: &ConfigArgs, scope: impl Into<Scope>) -> Result<Loaded, DaemonError> {
    let loaded = load(args, scope.into(), Environment::Read)?;
    print_warnings(&loaded.warnings);
    Ok(loaded)
}

/// Loads and validates the configuration without printing anything. The sources, in increasing order of precedence, are
/// the `--config-file` files, the `--config-dir` files, systemd credentials and environment variables.
pub(super) fn load(
    args: &ConfigArgs,
    scope: Scope,
    environment: Environment,
) -> Result<Loaded, DaemonError> {
    load_for_account(args, scope, environment, Account::of(scope))
}

/// Returns the database URL of this account.
pub fn connection_of(args: &ConfigArgs, account: Account) -> Result<ha_model::Secret, DaemonError> {
    let loaded = load_for_account(args, Scope::Decider, Environment::Read, account)?;
    Ok(loaded.settings.database.connection)
}

/// Like [`load`], with the database connection of this account.
fn load_for_account(
    args: &ConfigArgs,
    scope: Scope,
    environment: Environment,
    account: Account,
) -> Result<Loaded, DaemonError> {
    let files = texts(args)?;
    let (variables, credentials) = match environment {
        Environment::Read => (unicode_variables(), read_credentials()?),
        Environment::Ignored => (Vec::new(), Vec::new()),
    };
    let inputs = Inputs {
        files: &files,
        credentials: &credentials,
        environment: &variables,
        strict: args.strict,
    };

    let mut draft = Draft::read(scope, &inputs);
    select_database_account(&mut draft, account, scope);
    let secrets: Vec<SecretText> = draft
        .secret_files()
        .iter()
        .map(|path| read_secret_file(path))
        .collect();
    draft
        .check(&host_name(), &secrets)
        .map_err(DaemonError::Config)
}

/// Replaces the shared database URL in the draft with that of `account`, if the draft names a file for it.
fn select_database_account(draft: &mut Draft, account: Account, scope: Scope) {
    let Some(path) = draft.account_file(account) else {
        return;
    };
    let file = read_secret_file(&path);
    let is_unreadable = file.found.is_err();
    // The dashboard or the CLI may run as a user who cannot read the decider's file. They keep the shared account.
    if is_unreadable && scope == Scope::Operator {
        return;
    }
    // For any other program, `use_account` reports an unreadable file as a problem.
    draft.use_account(&file);
}

/// Reads the credentials that systemd has passed to this process, in name order.
fn read_credentials() -> Result<Vec<SecretText>, DaemonError> {
    let Some(directory) = std::env::var_os(CREDENTIALS_VARIABLE) else {
        return Ok(Vec::new());
    };
    let paths = sorted_entries(Path::new(&directory))?;
    Ok(paths.iter().map(|path| read_secret_file(path)).collect())
}

/// The environment variables whose names and values are valid Unicode. `std::env::vars` would panic on the others.
fn unicode_variables() -> Vec<(String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

/// Reads the configuration files, in increasing order of precedence.
pub fn texts(args: &ConfigArgs) -> Result<Vec<ConfigText>, DaemonError> {
    let mut paths = args.config_file.clone();
    for directory in &args.config_dir {
        paths.extend(list_conf_files(directory)?);
    }
    paths.iter().map(|path| read(path)).collect()
}

/// Returns the broker settings, or an error if they are invalid. Invalid broker settings cause only warnings at load
/// time, when it is not yet known whether the program needs the broker.
pub fn usable_broker(settings: &Settings) -> Result<Arc<BrokerSettings>, DaemonError> {
    if settings.broker.is_usable {
        return Ok(Arc::new(settings.broker.clone()));
    }
    let message = "notifier:// requires valid message broker settings; see the warnings about \
                   [DEFAULT] transport_url and [oslo_messaging_rabbit]";
    let problem = Problem::new(Severity::Error, message);
    Err(DaemonError::Config(Problems::new(vec![problem])))
}

/// Creates `state_path`, the default location of the SQLite database. A failure is only a warning, because code that
/// needs the directory reports a more specific error.
pub fn make_state_path(settings: &Settings) {
    if let Err(error) = fs::create_dir_all(&settings.state_path) {
        let path = settings.state_path.display();
        output::print_to_stderr(format_args!("warning: failed to create {path}: {error}"));
    }
}

/// Returns the error for an unreadable file, with a hint if the default configuration file is missing.
pub fn read_error(path: &Path, mut source: io::Error) -> DaemonError {
    if path == Path::new(SYSTEM_CONFIG) && source.kind() == io::ErrorKind::NotFound {
        let hint = "create it with `compute-ha init` or pass --config-file; \
                    to query ceilometer-ha-standalone on its defaults, use `compute-ha status --standalone`";
        source = io::Error::new(source.kind(), format!("{source}; {hint}"));
    }
    DaemonError::Read {
        path: path.to_owned(),
        source,
    }
}

/// Reads a configuration file, or returns the built-in text if `path` is a name such as `<built-in defaults>`.
pub fn read(path: &Path) -> Result<ConfigText, DaemonError> {
    if let Some(text) = defaults::text(path) {
        let text = text.map_err(|error| read_error(path, error))?;
        let path = path.to_owned();
        return Ok(ConfigText { path, text });
    }
    let bytes = read_bounded(path, FILE_BYTES_MAX).map_err(|error| read_error(path, error))?;
    // Decode lossily, because an invalid byte in a comment must not prevent monitoring. An invalid byte in a value is
    // reported later.
    let text = decode_text(&bytes);
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    Ok(ConfigText { path, text })
}

/// Reads a file that holds the value of one option. A failure is part of the result, for validation to report.
fn read_secret_file(path: &Path) -> SecretText {
    let metadata = fs::metadata(path);
    let is_public = metadata
        .as_ref()
        .is_ok_and(|metadata| metadata.permissions().mode() & READ_BY_OTHERS != 0);
    let contents = match metadata {
        Ok(metadata) if metadata.is_file() => read_bounded(path, SECRET_BYTES_MAX),
        // Reading a FIFO could block forever.
        Ok(_) => Err(io::Error::other("not a regular file")),
        Err(error) => Err(error),
    };
    SecretText {
        path: path.to_owned(),
        found: contents.map_err(|error| error.to_string()),
        is_public,
    }
}

/// Prints configuration warnings and notes to stderr.
pub(super) fn print_warnings<'p>(problems: impl IntoIterator<Item = &'p Problem>) {
    for problem in problems {
        output::print_to_stderr(format_args!("{}: {problem}", problem.severity));
    }
}

/// Lists a directory's `*.conf` files in name order. Hidden files, such as editor backups, are skipped.
fn list_conf_files(directory: &Path) -> Result<Vec<PathBuf>, DaemonError> {
    let mut paths = sorted_entries(directory)?;
    paths.retain(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.ends_with(".conf") && !name.starts_with('.')
    });
    Ok(paths)
}

fn sorted_entries(directory: &Path) -> Result<Vec<PathBuf>, DaemonError> {
    let entries = fs::read_dir(directory).map_err(|error| read_error(directory, error))?;
    let mut paths = entries
        .map(|entry| entry.map(|entry| entry.path()))
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| read_error(directory, error))?;
    paths.sort();
    Ok(paths)
}

pub fn host_name() -> String {
    nix::unistd::gethostname()
        .ok()
        .and_then(|name| name.into_string().ok())
        .unwrap_or_else(|| "localhost".to_owned())
}

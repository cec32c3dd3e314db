//! Reads configuration files, secret files and the environment for the parsers in `config`, which do no I/O.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ha_config::{
    Account, BrokerSettings, ConfigText, Draft, FILE_BYTES_MAX, Inputs, Loaded, Problem, Problems,
    SECRET_BYTES_MAX, Scope, SecretText, Settings, Severity,
};

use super::defaults;
use crate::cli::args::SYSTEM_CONFIG;
use crate::{ConfigArgs, DaemonError, output};

/// The environment variable in which systemd passes the unit's credentials directory.
const CREDENTIALS: &str = "CREDENTIALS_DIRECTORY";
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
    print(&loaded.warnings);
    Ok(loaded)
}

/// Loads and validates the configuration without printing anything. The sources, in increasing order of precedence, are
/// the `--config-file` files, the `--config-dir` files, systemd credentials and environment variables.
pub(super) fn load(
    args: &ConfigArgs,
    scope: Scope,
    environment: Environment,
) -> Result<Loaded, DaemonError> {
    load_as(args, scope, environment, Account::of(scope))
}

/// Returns the database URL of this account.
pub fn connection_of(args: &ConfigArgs, account: Account) -> Result<ha_model::Secret, DaemonError> {
    let loaded = load_as(args, Scope::Decider, Environment::Read, account)?;
    Ok(loaded.settings.database.connection)
}

fn load_as(
    args: &ConfigArgs,
    scope: Scope,
    environment: Environment,
    account: Account,
) -> Result<Loaded, DaemonError> {
    let files = texts(args)?;
    let is_read = environment == Environment::Read;
    let environment: Vec<(String, String)> = std::env::vars_os()
        .filter(|_| is_read)
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect();
    let credentials = match std::env::var_os(CREDENTIALS).filter(|_| is_read) {
        Some(directory) => sorted(Path::new(&directory))?
            .iter()
            .map(|path| secret(path))
            .collect(),
        None => Vec::new(),
    };
    let inputs = Inputs {
        files: &files,
        credentials: &credentials,
        environment: &environment,
        strict: args.strict,
    };
    let mut draft = Draft::read(scope, &inputs);
    if let Some(file) = draft.account_file(account).map(|path| secret(&path)) {
        // The dashboard and unprivileged users cannot read the decider's file, and use the shared account.
        if file.found.is_ok() || scope != Scope::Operator {
            draft.use_account(&file);
        }
    }
    let secrets: Vec<SecretText> = draft
        .secret_files()
        .iter()
        .map(|path| secret(path))
        .collect();
    draft
        .check(&host_name(), &secrets)
        .map_err(DaemonError::Config)
}

/// Reads the configuration files, in increasing order of precedence.
pub fn texts(args: &ConfigArgs) -> Result<Vec<ConfigText>, DaemonError> {
    let mut paths = args.config_file.clone();
    for directory in &args.config_dir {
        paths.extend(files_in(directory)?);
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

/// Reads a configuration file.
pub fn read(path: &Path) -> Result<ConfigText, DaemonError> {
    if let Some(text) = defaults::text(path) {
        let text = text.map_err(|error| read_error(path, error))?;
        let path = path.to_owned();
        return Ok(ConfigText { path, text });
    }
    let bytes = read_bounded(path, FILE_BYTES_MAX).map_err(|error| read_error(path, error))?;
    // Decode lossily, because an invalid byte in a comment must not prevent monitoring. An invalid byte in a value is
    // reported later.
    let text = decode_text(bytes);
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    Ok(ConfigText { path, text })
}

/// Reads at most `bytes_max` + 1 bytes of a file, so that the caller can detect an oversized one.
pub fn read_bounded(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let limit = u64::try_from(bytes_max)
        .unwrap_or(u64::MAX)
        .saturating_add(1);
    let mut bytes = Vec::new();
    File::open(path)?.take(limit).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Decodes a text file from UTF-8 or UTF-16, and converts all line endings to LF.
pub fn decode_text(bytes: Vec<u8>) -> String {
    String::from_utf8_lossy(&as_utf8(bytes))
        .replace("\r\n", "\n")
        .replace('\r', "\n")
}

/// Converts UTF-16 to UTF-8 and strips a byte order mark, for files saved on Windows.
pub(crate) fn as_utf8(bytes: Vec<u8>) -> Vec<u8> {
    let unit: fn([u8; 2]) -> u16 = match bytes.get(..2) {
        Some([0xff, 0xfe]) => u16::from_le_bytes,
        Some([0xfe, 0xff]) => u16::from_be_bytes,
        _ => {
            return bytes
                .strip_prefix(b"\xef\xbb\xbf")
                .map(<[u8]>::to_vec)
                .unwrap_or(bytes);
        }
    };
    let pairs = bytes.chunks_exact(2).skip(1);
    let units: Vec<u16> = pairs
        .filter_map(|pair| pair.try_into().ok())
        .map(unit)
        .collect();
    String::from_utf16_lossy(&units).into_bytes()
}

/// Reads a file that holds the value of one option.
fn secret(path: &Path) -> SecretText {
    let metadata = fs::metadata(path);
    let is_public = metadata
        .as_ref()
        .is_ok_and(|found| found.permissions().mode() & READ_BY_OTHERS != 0);
    let found = metadata.and_then(|metadata| {
        // Reading a FIFO could block forever.
        if metadata.is_file() {
            read_bounded(path, SECRET_BYTES_MAX)
        } else {
            Err(io::Error::other("not a regular file"))
        }
    });
    SecretText {
        path: path.to_owned(),
        found: found.map(as_utf8).map_err(|error| error.to_string()),
        is_public,
    }
}

/// Prints configuration warnings and notes to stderr.
pub(super) fn print<'p>(problems: impl IntoIterator<Item = &'p Problem>) {
    for problem in problems {
        output::print_to_stderr(format_args!("{}: {problem}", problem.severity));
    }
}

/// Lists a directory's `*.conf` files in name order. Hidden files, such as editor backups, are skipped.
fn files_in(directory: &Path) -> Result<Vec<PathBuf>, DaemonError> {
    let mut paths = sorted(directory)?;
    paths.retain(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.ends_with(".conf") && !name.starts_with('.')
    });
    Ok(paths)
}

fn sorted(directory: &Path) -> Result<Vec<PathBuf>, DaemonError> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf16_and_byte_order_marks_are_converted_to_plain_utf8() {
        for bytes in [
            &b"a\xc3\xb3"[..],
            b"\xef\xbb\xbfa\xc3\xb3",
            b"\xff\xfea\0\xf3\0",
            b"\xfe\xff\0a\0\xf3",
        ] {
            assert_eq!(as_utf8(bytes.to_vec()), "a\u{f3}".as_bytes(), "{bytes:?}");
        }
        for bytes in [&b""[..], b"\xff", b"\xff\xfe", b"\xff\xfea"] {
            as_utf8(bytes.to_vec());
        }
    }
}

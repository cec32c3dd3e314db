//! Provides the telemetry secret, generating a local one if none is configured.
//!
//! The secret authenticates the readings that agents send to collectors.
//!
//! There is no default secret. A generated secret works only if the agent and the collector share a state directory. On
//! separate hosts their secrets differ, so the collector rejects the agent's readings.

use std::fs::{self, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use ha_config::Settings;
use ha_model::Secret;
use ha_support::files::read_text;

use crate::DaemonError;

/// The name of the file in `state_path` that holds the generated secret.
const SECRET_FILE_NAME: &str = "telemetry_secret";

/// The size of a generated secret before it is encoded in hexadecimal.
const RANDOM_BYTES: usize = 24;

/// Returns the configured secret, or else the locally generated one, creating it if necessary.
pub fn telemetry_secret(settings: &Settings) -> Result<Secret, DaemonError> {
    if settings.publisher.telemetry_secret.is_none() {
        let path = settings.state_path.join(SECRET_FILE_NAME);
        let file = path.display();
        create_if_missing(&path).map_err(|error| {
            DaemonError::failed(format!("generating a secret in {file}"), error)
        })?;
        tracing::warn!(
            %file,
            "[publisher] telemetry_secret is not set; using a locally generated secret, which other hosts cannot verify"
        );
    }
    known_secret(settings)
}

/// Returns the configured secret, or else the locally generated secret if it exists. One-shot commands use this
/// function because they must not generate a secret.
pub fn known_secret(settings: &Settings) -> Result<Secret, DaemonError> {
    if let Some(secret) = &settings.publisher.telemetry_secret {
        return Ok(secret.clone());
    }
    let path = settings.state_path.join(SECRET_FILE_NAME);
    let action = || format!("reading the generated secret in {}", path.display());
    let text = read_text(&path).map_err(|error| {
        let why = format!("{error}; [publisher] telemetry_secret is not set");
        DaemonError::failed(action(), why)
    })?;
    let secret = text.trim();
    if secret.is_empty() {
        let why = "the file is empty; remove it to generate a new secret";
        return Err(DaemonError::failed(action(), why));
    }
    Ok(Secret::new(secret))
}

/// Generates a new telemetry secret, in hexadecimal.
pub fn generate() -> io::Result<String> {
    Ok(base16ct::lower::encode_string(&random::<RANDOM_BYTES>()?))
}

/// Cryptographically secure random bytes.
pub fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut random = [0; N];
    fs::File::open("/dev/urandom")?.read_exact(&mut random)?;
    Ok(random)
}

/// Creates the secret file unless it exists. It is written under a temporary name and hard-linked into place. Unlike a
/// rename, a link never replaces a file, so an agent and a collector that start together read the same secret.
fn create_if_missing(path: &Path) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    let text = generate()?;
    let temporary = path.with_extension(format!("{}.new", std::process::id()));
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&temporary)?;
    writeln!(file, "{text}")?;
    file.sync_all()?;
    let linked = fs::hard_link(&temporary, path);
    fs::remove_file(&temporary)?;
    match linked {
        // Another process created the secret first, and its secret applies.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn secret_is_generated_once_with_owner_only_permissions() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(SECRET_FILE_NAME);
        create_if_missing(&path).unwrap();
        let first = fs::read_to_string(&path).unwrap();
        assert_eq!(first.trim().len(), RANDOM_BYTES * 2);
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
        create_if_missing(&path).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), first);
        assert_eq!(
            fs::read_dir(directory.path()).unwrap().count(),
            1,
            "no temporary file remains"
        );
    }
}

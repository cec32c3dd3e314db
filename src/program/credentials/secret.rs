//! Provides the telemetry secret, generating a local one if none is configured.
//!
//! There is no default secret. A generated one works for an agent and a collector that share a state directory.
//! Between hosts it fails closed: the collector rejects what it cannot verify.

use std::fs::{self, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use crate::config::Settings;
use crate::model::Secret;
use crate::program::DaemonError;
use crate::program::files::decode_text;

/// The file in `state_path` with this host's own secret.
const FILE: &str = "telemetry_secret";

const RANDOM_BYTES: usize = 24;

/// The configured secret, or this host's own, which is made if it has none yet.
pub(crate) fn telemetry_secret(settings: &Settings) -> Result<Secret, DaemonError> {
    if settings.publisher.telemetry_secret.is_none() {
        let path = settings.state_path.join(FILE);
        let file = path.display();
        make(&path).map_err(|error| {
            DaemonError::failed(format!("generating a secret in {file}"), error)
        })?;
        tracing::warn!(
            %file,
            "[publisher] telemetry_secret is not set; using a locally generated secret, which other hosts cannot verify"
        );
    }
    known_secret(settings)
}

/// The configured secret, or this host's own if it has one already: a tool makes none.
pub(crate) fn known_secret(settings: &Settings) -> Result<Secret, DaemonError> {
    if let Some(secret) = &settings.publisher.telemetry_secret {
        return Ok(secret.clone());
    }
    let path = settings.state_path.join(FILE);
    let what = || format!("reading the generated secret in {}", path.display());
    let text = fs::read(&path).map(decode_text).map_err(|error| {
        let why = format!("{error}; [publisher] telemetry_secret is not set");
        DaemonError::failed(what(), why)
    })?;
    match text.trim() {
        "" => Err(DaemonError::failed(
            what(),
            "the file is empty; remove it to generate a new secret",
        )),
        text => Ok(Secret::new(text)),
    }
}

/// A new telemetry secret, in hexadecimal.
pub(crate) fn generate() -> io::Result<String> {
    Ok(base16ct::lower::encode_string(&random::<RANDOM_BYTES>()?))
}

/// Cryptographically secure random bytes.
pub(crate) fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut random = [0; N];
    fs::File::open("/dev/urandom")?.read_exact(&mut random)?;
    Ok(random)
}

/// Makes the file unless it is there. It is written under another name and linked into place, so
/// that an agent and a collector that start together end up with the same one, whole.
fn make(path: &Path) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder)?;
    }
    let text = generate()?;
    let draft = path.with_extension(format!("{}.new", std::process::id()));
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&draft)?;
    writeln!(file, "{text}")?;
    file.sync_all()?;
    let linked = fs::hard_link(&draft, path);
    fs::remove_file(&draft)?;
    match linked {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn made_once_and_for_the_owner_alone() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(FILE);
        make(&path).unwrap();
        let first = fs::read_to_string(&path).unwrap();
        assert_eq!(first.trim().len(), RANDOM_BYTES * 2);
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
        make(&path).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), first);
        assert_eq!(
            fs::read_dir(folder.path()).unwrap().count(),
            1,
            "no draft is left behind"
        );
    }
}

//! Generates the access token of a dashboard that has none configured.
//!
//! Every local user, and every container on the host's network, can connect to a loopback address, and the pages list
//! the instances of all tenants.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use ha_app::{DaemonError, secret};
use ha_config::DashboardSettings;
use ha_model::Secret;
use ha_support::files::{self, OWNER_ONLY, read_text};
use nix::unistd::geteuid;

const FILE_NAME: &str = "dashboard_token";

/// Gives the settings the token in the state directory, unless they have a token or a proxy, or waive the token.
pub(super) fn ensure(
    settings: &mut DashboardSettings,
    state_path: &Path,
) -> Result<(), DaemonError> {
    let has_authentication = settings.token.is_some() || !settings.proxies.is_empty();
    if has_authentication || !settings.require_token {
        return Ok(());
    }
    let path = state_path.join(FILE_NAME);
    let file = path.display();
    let token = read_or_generate(state_path, &path).map_err(|error| {
        let why = format!("{error}; to use another token, set [dashboard] token_file");
        DaemonError::failed(format!("preparing the dashboard's token in {file}"), why)
    })?;
    tracing::info!(%file, "log in to the dashboard with any user name, and the token in this file as the password");
    settings.token = Some(token);
    settings.token_file = Some(path);
    Ok(())
}

fn read_or_generate(directory: &Path, path: &Path) -> io::Result<Secret> {
    let text = match read_text(path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => generate(directory, path)?,
        Err(error) => return Err(error),
    };
    // An empty token would match an empty password.
    match text.trim() {
        "" => Err(io::Error::other(
            "the file is empty; remove it to generate a new token",
        )),
        token => Ok(Secret::new(token)),
    }
}

fn generate(directory: &Path, path: &Path) -> io::Result<String> {
    fs::create_dir_all(directory)?;
    // If root runs the dashboard by hand, the service's user must still be able to read the token afterwards.
    let metadata = fs::metadata(directory)?;
    let owner = geteuid()
        .is_root()
        .then(|| (metadata.uid(), metadata.gid()));
    let text = secret::generate()? + "\n";
    files::replace(path, &text, OWNER_ONLY, owner)?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_token_file_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE_NAME);
        fs::write(&path, " \n").unwrap();
        let error = read_or_generate(directory.path(), &path).unwrap_err();
        assert!(error.to_string().contains("empty"), "{error}");
    }
}

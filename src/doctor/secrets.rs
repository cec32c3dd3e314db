//! Checks for world-readable secret files and a publicly known signing secret.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use ha_config::spec::{Form, OptionSpec};
use ha_config::weak_secret::{Weakness, weakness};
use ha_config::{DatabaseSettings, Origin, PublisherSettings, SetOption};

use super::{Code, Diagnosis};

/// The permission bit that makes a file world-readable.
const READ_BY_OTHERS: u32 = 0o004;

/// Returns a finding for each file that holds a secret, plus one more if the signing secret is publicly known.
pub fn check_files(options: &[SetOption]) -> Vec<Diagnosis> {
    let mut files: BTreeMap<PathBuf, Vec<String>> = BTreeMap::new();
    for option in options.iter().filter(|option| is_secret(option)) {
        if let Origin::File(path, _) | Origin::SecretFile(path) = &option.origin {
            let titles = files.entry(path.clone()).or_default();
            titles.push(option.spec.title());
        }
    }
    files
        .into_iter()
        .map(|(path, options)| check_file_mode(&path, &options.join(", ")))
        .chain(check_signing_secret(options))
        .collect()
}

/// Returns a finding if the signing secret is weak. An empty secret is not reported here.
fn check_signing_secret(options: &[SetOption]) -> Option<Diagnosis> {
    let value = |spec: &OptionSpec| {
        let option = options
            .iter()
            .find(|option| option.spec.title() == spec.title());
        option.map(|option| option.value.expose())
    };
    let secret = &PublisherSettings::telemetry_secret;
    let weakness = weakness(value(secret)?)?;
    if weakness == Weakness::Empty {
        return None;
    }
    let is_allowed = value(&PublisherSettings::allow_weak_secret) == Some("true");
    let weak = Code::secret_weak.found(weakness.to_string());
    Some(weak.about(&secret.title()).tolerated_if(is_allowed))
}

/// Whether an option holds a secret. A database URL counts only if it contains credentials.
fn is_secret(option: &SetOption) -> bool {
    let is_url = option.spec.title() == DatabaseSettings::connection.title();
    option.spec.form == Form::Secret && (!is_url || option.value.expose().contains('@'))
}

/// Checks that a file is not world-readable. `options` names the secret options that the file contains.
fn check_file_mode(path: &Path, options: &str) -> Diagnosis {
    let name = path.display().to_string();
    let mode = fs::metadata(path).map(|metadata| metadata.permissions().mode() & 0o7777);
    let diagnosis = match mode {
        Ok(mode) if mode & READ_BY_OTHERS == 0 => Code::secret_file_private.found(format!(
            "contains {options} and is not world-readable (mode {mode:o})"
        )),
        Ok(mode) => Code::secret_file_exposed.found(format!(
            "contains {options} and is world-readable (mode {mode:o})"
        )),
        Err(error) => Code::secrets_unchecked.found(error.to_string()),
    };
    diagnosis.about(&name).filling("FILE", &name)
}

//! Checks for world-readable secret files and a publicly known signing secret.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use ha_config::spec::{Form, OptionSpec};
use ha_config::weak_secret::{Weakness, weakness};
use ha_config::{DatabaseSettings, Origin, PublisherSettings, SetOption};

use super::{Code, Finding};

/// The bits of a file's mode that hold its permissions, without its type.
const PERMISSION_BITS: u32 = 0o7777;
/// The permission bit that makes a file world-readable.
const READ_BY_OTHERS: u32 = 0o004;

/// Returns a finding for each file that holds a secret, plus one more if the signing secret is publicly known.
pub fn check_files(options: &[SetOption]) -> Vec<Finding> {
    let mut secrets_by_file: BTreeMap<PathBuf, Vec<String>> = BTreeMap::new();
    for option in options.iter().filter(|option| is_secret(option)) {
        if let Origin::File(path, _) | Origin::SecretFile(path) = &option.origin {
            let option_names = secrets_by_file.entry(path.clone()).or_default();
            option_names.push(option.spec.title());
        }
    }
    let mut findings = Vec::new();
    for (path, option_names) in secrets_by_file {
        findings.push(check_file_mode(&path, &option_names.join(", ")));
    }
    findings.extend(check_signing_secret(options));
    findings
}

/// Returns a finding if the signing secret is weak. An unset or empty secret is not reported here.
fn check_signing_secret(options: &[SetOption]) -> Option<Finding> {
    let secret_option = &PublisherSettings::telemetry_secret;
    let secret = value_of(options, secret_option)?;
    let description = match weakness(secret) {
        None | Some(Weakness::Empty) => return None,
        Some(flaw) => flaw.to_string(),
    };
    let is_allowed = value_of(options, &PublisherSettings::allow_weak_secret) == Some("true");
    let finding = Code::secret_weak.found(description);
    Some(
        finding
            .about(&secret_option.title())
            .tolerated_if(is_allowed),
    )
}

/// Returns the value of an option, or `None` if it is not set.
fn value_of<'a>(options: &'a [SetOption], spec: &OptionSpec) -> Option<&'a str> {
    options
        .iter()
        .find(|option| option.spec.title() == spec.title())
        .map(|option| option.value.expose())
}

/// Whether an option holds a secret.
fn is_secret(option: &SetOption) -> bool {
    if option.spec.form != Form::Secret {
        return false;
    }
    let is_database_url = option.spec.title() == DatabaseSettings::connection.title();
    if is_database_url {
        // A URL is secret only if it has credentials, as in `mysql://user:password@host`.
        return option.value.expose().contains('@');
    }
    true
}

/// Checks that a file is not world-readable. `options` names the secret options that the file contains.
fn check_file_mode(path: &Path, options: &str) -> Finding {
    let name = path.display().to_string();
    let mode = fs::metadata(path).map(|metadata| metadata.permissions().mode() & PERMISSION_BITS);
    let finding = match mode {
        Ok(mode) if mode & READ_BY_OTHERS == 0 => Code::secret_file_private.found(format!(
            "contains {options} and is not world-readable (mode {mode:o})"
        )),
        Ok(mode) => Code::secret_file_exposed.found(format!(
            "contains {options} and is world-readable (mode {mode:o})"
        )),
        Err(error) => Code::secrets_unchecked.found(error.to_string()),
    };
    // The advice for an exposed file has the placeholder `FILE`, as in `chmod o-r FILE`.
    finding.about(&name).filling("FILE", &name)
}

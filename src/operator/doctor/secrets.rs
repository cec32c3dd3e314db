//! Checks for world-readable secret files and a publicly known signing secret.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::{Check, Finding};
use crate::config::spec::{Form, OptionSpec};
use crate::config::weak_secret::{Weakness, weakness};
use crate::config::{DatabaseSettings, Origin, PublisherSettings, SetOption};

/// The permission bit that makes a file world-readable.
const READ_BY_OTHERS: u32 = 0o004;

/// Returns a finding for each file that holds a secret, plus one more if the signing secret is publicly known.
pub(super) fn check_files(options: &[SetOption]) -> Vec<Finding> {
    let mut files: BTreeMap<PathBuf, Vec<String>> = BTreeMap::new();
    for option in options.iter().filter(|option| is_secret(option)) {
        if let Origin::File(path, _) | Origin::SecretFile(path) = &option.origin {
            let titles = files.entry(path.clone()).or_default();
            titles.push(option.spec.title());
        }
    }
    files
        .into_iter()
        .filter_map(|(path, options)| finding(&path, &options.join(", ")))
        .chain(publicly_known(options))
        .collect()
}

fn publicly_known(options: &[SetOption]) -> Option<Finding> {
    let value = |spec: &OptionSpec| {
        let option = options.iter().find(|it| it.spec.title() == spec.title());
        option.map(|it| it.value.expose())
    };
    let secret = &PublisherSettings::telemetry_secret;
    let weakness = weakness(value(secret)?).filter(|it| *it != Weakness::Empty)?;
    let title = secret.title();
    let about = Check::Secret.about(&title);
    let advice = "generate a new secret with `openssl rand -hex 24` and set it on all hosts";
    Some(match value(&PublisherSettings::allow_weak_secret) {
        Some("true") => about.warn(weakness.to_string(), advice),
        _ => about.fail(weakness.to_string(), advice),
    })
}

/// Whether an option holds a secret. A database URL counts only if it contains credentials.
fn is_secret(option: &SetOption) -> bool {
    let is_url = option.spec.title() == DatabaseSettings::connection.title();
    option.spec.form == Form::Secret && (!is_url || option.value.expose().contains('@'))
}

fn finding(path: &Path, options: &str) -> Option<Finding> {
    let name = path.display().to_string();
    let about = Check::Secret.about(&name);
    let mode = fs::metadata(path).ok()?.permissions().mode() & 0o7777;
    Some(match mode & READ_BY_OTHERS {
        0 => about.pass(format!(
            "contains {options} and is not world-readable (mode {mode:o})"
        )),
        _ => about.warn(
            format!("contains {options} and is world-readable (mode {mode:o})"),
            format!(
                "`chgrp` the file to the daemon's group and run `chmod o-r {name}`, or move the \
                 secret to a separate file (docs/guide/security.md)"
            ),
        ),
    })
}

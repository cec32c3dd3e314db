//! Reads one cloud's settings from `clouds.yaml` or from an `openrc` file. Like openstacksdk, it also reads
//! `secure.yaml` and `clouds-public.yaml` from the same directory.
//!
//! `secure.yaml` holds further keys of the same clouds, usually their passwords. `clouds-public.yaml` defines profiles,
//! which are sets of defaults that a cloud can name.

mod cloud;
mod openrc;
mod shell;
mod yaml;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use ha_support::files::{decode_exactly, read_whole};
use ha_support::text::paste_hint;

use self::cloud::Cloud;
use super::client::Settings;

/// Maximum file size. One cloud takes a few hundred bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Maximum number of cloud names listed in an error, and of unknown keys that are reported.
const LISTED_MAX: usize = 12;

/// The bit of a file's mode that lets all users read it.
const READ_BY_OTHERS: u32 = 0o004;

/// The keys whose values are secrets. A file that sets one must not be readable by all users.
const SECRETS: [&str; 2] = ["password", "application_credential_secret"];

/// Why a cloud's settings cannot be used. It never quotes a secret.
#[derive(Debug, thiserror::Error)]
#[error("{}: {problem}", .path.display())]
pub struct CloudsError {
    path: PathBuf,
    problem: String,
}

type Clouds = BTreeMap<String, Cloud>;

/// Returns the settings of the cloud `name`, and warnings about keys that are ignored. If `name` is None, the file must
/// define exactly one cloud.
pub fn load(path: &Path, name: Option<&str>) -> Result<(Settings, Vec<String>), CloudsError> {
    let error = |problem| CloudsError {
        path: path.to_owned(),
        problem,
    };
    let mut clouds = read_clouds(path, name).map_err(error)?;
    for (cloud_name, secrets) in read_companion_file(path, "secure")? {
        clouds.entry(cloud_name).or_default().merge(secrets);
    }
    let (name, selected) = select_cloud(&clouds, name).map_err(error)?;

    // The profile supplies defaults, which the cloud's own keys and then those of its region override.
    let mut warnings = Vec::new();
    let mut cloud = read_profile(path, selected, &mut warnings)?;
    cloud.merge(selected.clone());
    cloud.apply_region();
    warnings.extend(cloud.warnings().take(LISTED_MAX));

    let directory = path.parent().unwrap_or(path);
    match cloud.settings(directory) {
        Ok(settings) => {
            let located = warnings
                .iter()
                .map(|warning| format!("{}: cloud {name:?}: {warning}", path.display()));
            Ok((settings, located.collect()))
        }
        Err(problem) => {
            // A misspelt key may be the cause, so the error includes the warnings.
            let problems = [vec![problem], warnings].concat().join("; ");
            Err(error(format!("cloud {name:?}: {problems}")))
        }
    }
}

/// Reads the profile that `cloud` names. The result is empty if it names none, or one that is not defined.
fn read_profile(
    main: &Path,
    cloud: &Cloud,
    warnings: &mut Vec<String>,
) -> Result<Cloud, CloudsError> {
    let Some(profile) = cloud.get("profile") else {
        return Ok(Cloud::default());
    };
    let mut profiles = read_companion_file(main, "clouds-public")?;
    let Some(defaults) = profiles.remove(&profile) else {
        warnings.push(format!(
            "ignoring the profile {profile:?}, which no clouds-public.yaml beside the file defines"
        ));
        return Ok(Cloud::default());
    };
    Ok(defaults)
}

/// Reads the YAML or JSON file with this stem from the directory of `main`, if one exists. If there are several, only
/// the first is read.
fn read_companion_file(main: &Path, stem: &str) -> Result<Clouds, CloudsError> {
    let paths =
        ["yaml", "yml", "json"].map(|extension| main.with_file_name(format!("{stem}.{extension}")));
    let Some(path) = paths.into_iter().find(|path| path != main && path.exists()) else {
        return Ok(Clouds::new());
    };
    read_clouds(&path, None).map_err(|problem| CloudsError { path, problem })
}

/// Reads the clouds that one file defines. An `openrc` file defines a single cloud, which is given the name `name`.
fn read_clouds(path: &Path, name: Option<&str>) -> Result<Clouds, String> {
    let (mode, bytes) =
        read_with_mode(path).map_err(|error| format!("cannot read the file: {error}"))?;
    let text = decode_exactly(&bytes).map_err(|error| format!("the file is {error}"))?;

    let clouds = if openrc::is_script(&text) {
        Clouds::from([(name.unwrap_or("openrc").to_owned(), openrc::parse(&text)?)])
    } else {
        // The hint names a character that may have slipped in when the text was pasted.
        yaml::parse(&text).map_err(|problem| problem + &paste_hint(&text))?
    };
    let has_secret = clouds
        .values()
        .any(|cloud| cloud.first_of(&SECRETS).is_some());
    if has_secret && mode & READ_BY_OTHERS != 0 {
        return Err(
            "the file contains a secret and all users can read it; run chmod o-r".to_owned(),
        );
    }
    Ok(clouds)
}

/// Returns a file's mode and contents.
fn read_with_mode(path: &Path) -> io::Result<(u32, Vec<u8>)> {
    let file = File::open(path)?;
    let mode = file.metadata()?.permissions().mode();
    Ok((mode, read_whole(file, FILE_BYTES_MAX)?))
}

/// Returns the cloud with this name, or the only cloud if no name is given.
fn select_cloud<'a>(
    clouds: &'a Clouds,
    name: Option<&str>,
) -> Result<(&'a String, &'a Cloud), String> {
    let Some(first) = clouds.first_key_value() else {
        return Err("no cloud is defined under the key \"clouds\"".to_owned());
    };
    let names: Vec<&String> = clouds.keys().take(LISTED_MAX).collect();
    match name {
        Some(name) => clouds
            .get_key_value(name)
            .ok_or_else(|| format!("cloud {name:?} is not defined; the file has {names:?}")),
        None if clouds.len() == 1 => Ok(first),
        None => Err(format!("several clouds are defined; name one of {names:?}")),
    }
}

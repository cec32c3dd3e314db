//! Loads the decider's OpenStack credentials, fence devices, brokers and notification channels.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use ha_app::DaemonError;
use ha_app::{ComponentFiles, Configuration};
use ha_config::Settings;
use ha_config::spec::OptionSpec;
use ha_config::{DeciderSettings, Draft, FILE_BYTES_MAX, Problem, Problems, Severity};
use ha_fence::DevicesFile;
use ha_support::files::read_bounded;
use ha_support::log::Chain;
use sha2::{Digest, Sha256};

use crate::brokers::Brokers;
use crate::notify::Channel;
use crate::nova::Nova;

/// Maximum number of warnings about individual devices. `doctor` lists them all.
const WARNINGS_MAX: usize = 20;

/// How a reload's report names each file.
const FILE_LABELS: [&str; 5] = [
    "OpenStack credentials",
    "fence devices",
    "Nova's brokers",
    "SMTP password",
    "webhook URL",
];

/// The clients and settings loaded from `clouds_file` and `fence_devices_file`. A field is None if its file is not
/// configured.
#[derive(Clone, Default)]
pub struct DeciderFiles {
    pub(crate) nova: Option<Arc<Nova>>,
    pub(crate) devices: Option<DevicesFile>,
    pub(crate) brokers: Arc<Brokers>,
    pub(crate) channels: Vec<Channel>,
    /// The SHA-256 digest of each file in [`FILE_LABELS`], to report what a reload changed.
    digests: [Option<[u8; 32]>; 5],
}

impl DeciderFiles {
    /// Reads the files and reports all their problems together. It contacts no server.
    ///
    /// `draft` shows which options the operator has set, and which have their default.
    pub fn load(
        all: &Settings,
        draft: &Draft,
        warnings: &mut Vec<Problem>,
    ) -> Result<Arc<dyn ComponentFiles>, DaemonError> {
        let settings = &all.decider;
        let clouds_option = &DeciderSettings::clouds_file;
        let devices_option = &DeciderSettings::fence_devices_file;
        let clouds_path = path_to_load(
            clouds_option,
            settings.clouds_file.as_deref(),
            draft,
            warnings,
        );
        let devices_path = path_to_load(
            devices_option,
            settings.fence_devices_file.as_deref(),
            draft,
            warnings,
        );
        let brokers_option = &DeciderSettings::nova_transport_url_file;
        let brokers_path = path_to_load(
            brokers_option,
            settings.nova_transport_url_file.as_deref(),
            draft,
            warnings,
        );

        let mut files = DeciderFiles::default();
        let mut errors = Vec::new();
        match load_nova(clouds_path, settings) {
            Ok(nova) => files.nova = nova,
            Err(message) => errors.push(error_about(clouds_option, message)),
        }
        if let Some(path) = devices_path {
            match DevicesFile::load(path) {
                Ok(devices) => files.devices = Some(devices),
                Err(error) => errors.push(error_about(devices_option, Chain(&error).to_string())),
            }
        }
        if let Some(path) = brokers_path {
            match Brokers::load(path, settings.api_timeout) {
                Ok(brokers) => files.brokers = Arc::new(brokers),
                Err(error) => errors.push(error_about(brokers_option, Chain(&error).to_string())),
            }
        }
        match Channel::load_all(&all.notify, &all.host) {
            Ok(channels) => files.channels = channels,
            Err(problems) => errors.extend(problems),
        }
        if !errors.is_empty() {
            return Err(DaemonError::Config(Problems::new(errors)));
        }

        files.add_warnings(settings, warnings);
        // The order is that of `FILE_LABELS`.
        let paths = [
            clouds_path,
            devices_path,
            brokers_path,
            all.notify.smtp_password_file.as_deref(),
            all.notify.webhook_url_file.as_deref(),
        ];
        files.digests = paths.map(|path| path.and_then(hash_file));
        Ok(Arc::new(files))
    }

    /// Returns the files that were loaded with a configuration. The result is empty unless the configuration was read
    /// with [`DeciderFiles::load`].
    pub(super) fn of(configuration: &Configuration) -> Self {
        configuration.files().cloned().unwrap_or_default()
    }

    fn add_warnings(&self, settings: &DeciderSettings, warnings: &mut Vec<Problem>) {
        if let Some(nova) = &self.nova {
            for message in nova.warnings() {
                warnings.push(warning_about(
                    &DeciderSettings::clouds_file,
                    message.clone(),
                ));
            }
        }

        let devices_option = &DeciderSettings::fence_devices_file;
        if let Some(devices) = &self.devices {
            let defects = devices.defects(settings.fence_timeout);
            for defect in defects.into_iter().take(WARNINGS_MAX) {
                warnings.push(warning_about(devices_option, defect.to_string()));
            }
            for message in devices.unknown_agents() {
                warnings.push(warning_about(devices_option, message));
            }
        } else if settings.may_act() {
            let message =
                "no fence devices are configured, so an operator has to confirm every fence";
            warnings.push(warning_about(devices_option, message.to_owned()));
        }
    }
}

impl ComponentFiles for DeciderFiles {
    fn changes_since(&self, previous: &Configuration) -> Vec<String> {
        let old = DeciderFiles::of(previous);
        let digests = self.digests.iter().zip(&old.digests);
        let mut changed = Vec::new();
        for (label, (new, old)) in FILE_LABELS.into_iter().zip(digests) {
            if new != old {
                changed.push(label.to_owned());
            }
        }
        changed
    }
}

/// Creates the Nova client from the credentials in `clouds_path`. Without that file there is no client.
fn load_nova(
    clouds_path: Option<&Path>,
    settings: &DeciderSettings,
) -> Result<Option<Arc<Nova>>, String> {
    if let Some(path) = clouds_path {
        let nova = Nova::from_clouds_yaml(path, settings.cloud.as_deref(), settings.api_timeout)
            .map_err(|error| Chain(&error).to_string())?;
        return Ok(Some(Arc::new(nova)));
    }
    // The file at the default path may be missing only if every cluster is in `observe` mode.
    if let Some(default_path) = &settings.clouds_file
        && settings.may_act()
    {
        let path = default_path.display();
        return Err(format!(
            "approve and auto modes require OpenStack credentials in {path}"
        ));
    }
    Ok(None)
}

/// Returns an option's path if its file must be loaded. A path that the operator has set is always loaded, so that a
/// missing file is an error. The default path is loaded only if the file exists.
fn path_to_load<'a>(
    option: &OptionSpec,
    path: Option<&'a Path>,
    draft: &Draft,
    warnings: &mut Vec<Problem>,
) -> Option<&'a Path> {
    let path = path?;
    if draft.is_set(option) || default_file_exists(option, path, warnings) {
        Some(path)
    } else {
        None
    }
}

/// Whether a file exists at an option's default path. If this user cannot search the directory, the file is skipped
/// with a warning.
fn default_file_exists(option: &OptionSpec, path: &Path, warnings: &mut Vec<Problem>) -> bool {
    let Err(error) = path.symlink_metadata() else {
        return true;
    };
    if error.kind() != ErrorKind::NotFound {
        let message = format!("ignoring {}: {error}", path.display());
        warnings.push(warning_about(option, message));
    }
    false
}

fn error_about(option: &OptionSpec, message: String) -> Problem {
    Problem::new(Severity::Error, message).about(option.title())
}

fn warning_about(option: &OptionSpec, message: String) -> Problem {
    Problem::new(Severity::Warning, message).about(option.title())
}

/// Returns the SHA-256 digest of a file, or None if the file cannot be read.
fn hash_file(path: &Path) -> Option<[u8; 32]> {
    let bytes = read_bounded(path, FILE_BYTES_MAX).ok()?;
    Some(Sha256::digest(bytes).into())
}

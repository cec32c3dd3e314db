//! Loads the decider's OpenStack credentials, fence devices and notification channels.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ha_app::DaemonError;
use ha_app::{ComponentFiles, Configuration};
use ha_config::AllSettings;
use ha_config::spec::OptionSpec;
use ha_config::{DeciderSettings, Draft, FILE_BYTES_MAX, Problem, Problems, Severity};
use ha_fence::DevicesFile;
use ha_support::files::read_bounded;
use ha_support::log::Chain;
use sha2::{Digest, Sha256};

use crate::notify::Channel;
use crate::nova::Nova;

/// Maximum number of warnings about individual devices. `doctor` lists them all.
const WARNINGS_MAX: usize = 20;

/// The clients and settings loaded from `clouds_file` and `fence_devices_file`. A field is None if its file is not
/// configured.
#[derive(Clone, Default)]
pub struct DeciderFiles {
    pub(crate) nova: Option<Arc<Nova>>,
    pub(crate) devices: Option<DevicesFile>,
    pub(crate) channels: Vec<Channel>,
    /// Digests of the files, to report what a reload changed.
    digests: [Option<[u8; 32]>; 4],
}

impl DeciderFiles {
    /// Reads the files and reports all their problems together. It contacts no server.
    pub fn load(
        all: &AllSettings,
        draft: &Draft,
        warnings: &mut Vec<Problem>,
    ) -> Result<Arc<dyn ComponentFiles>, DaemonError> {
        let settings = &all.decider;
        let (clouds_option, devices_option) = (
            &DeciderSettings::clouds_file,
            &DeciderSettings::fence_devices_file,
        );
        let mut find = |option: &OptionSpec, path: &Option<PathBuf>| {
            let path = path.clone()?;
            (draft.is_set(option) || exists(option, &path, warnings)).then_some(path)
        };
        let clouds = find(clouds_option, &settings.clouds_file);
        let devices = find(devices_option, &settings.fence_devices_file);
        let mut errors = Vec::new();
        let mut fail = |option: &OptionSpec, message: String| {
            errors.push(Problem::new(Severity::Error, message).about(option.title()));
        };
        if let (None, Some(path), true) = (&clouds, &settings.clouds_file, settings.may_act()) {
            let path = path.display();
            let message = format!("approve and auto modes require OpenStack credentials in {path}");
            fail(clouds_option, message);
        }
        let (cloud, timeout) = (settings.cloud.as_deref(), settings.api_timeout);
        let nova = clouds.as_deref().and_then(|path| {
            let nova = Nova::from_clouds_yaml(path, cloud, timeout).map(Arc::new);
            nova.map_err(|it| fail(clouds_option, Chain(&it).to_string()))
                .ok()
        });
        let file = devices.as_deref().and_then(|path| {
            let file = DevicesFile::load(path);
            file.map_err(|it| fail(devices_option, Chain(&it).to_string()))
                .ok()
        });
        let notifications = all.notify.clone();
        let channels = Channel::load_all(&notifications, &all.host);
        let channels = channels.map_err(|it| errors.extend(it)).unwrap_or_default();
        let (password, url) = (
            notifications.smtp_password_file,
            notifications.webhook_url_file,
        );
        if !errors.is_empty() {
            return Err(DaemonError::Config(Problems::new(errors)));
        }
        let mut warn = |option: &OptionSpec, message: String| {
            warnings.push(Problem::new(Severity::Warning, message).about(option.title()));
        };
        for message in nova.iter().flat_map(|it| it.warnings()) {
            warn(clouds_option, message.clone());
        }
        if let Some(file) = &file {
            let defects = file
                .defects(settings.fence_timeout)
                .into_iter()
                .take(WARNINGS_MAX);
            let messages = defects
                .map(|it| it.to_string())
                .chain(file.unknown_agents());
            messages.for_each(|it| warn(devices_option, it));
        }
        if file.is_none() && settings.may_act() {
            let message =
                "no fence devices are configured, so an operator has to confirm every fence";
            warn(devices_option, message.to_owned());
        }
        Ok(Arc::new(DeciderFiles {
            nova,
            devices: file,
            channels,
            digests: [clouds, devices, password, url].map(|path| digest(&path?)),
        }))
    }

    /// Returns the files that were loaded with a configuration. The result is empty unless the configuration was read
    /// with [`DeciderFiles::load`].
    pub(super) fn of(configuration: &Configuration) -> Self {
        configuration.files().cloned().unwrap_or_default()
    }
}

impl ComponentFiles for DeciderFiles {
    fn changes_since(&self, previous: &Configuration) -> Vec<String> {
        let old = DeciderFiles::of(previous);
        let names = [
            "OpenStack credentials",
            "fence devices",
            "SMTP password",
            "webhook URL",
        ]
        .into_iter();
        let files = names.zip(self.digests.iter().zip(&old.digests));
        let changed = files.filter(|(_, (new, old))| new != old);
        changed.map(|(name, _)| name.to_owned()).collect()
    }
}

/// Whether a file exists at an option's default path. If this user cannot search the directory, the file is skipped
/// with a warning.
fn exists(option: &OptionSpec, path: &Path, warnings: &mut Vec<Problem>) -> bool {
    let Err(error) = path.symlink_metadata() else {
        return true;
    };
    if error.kind() != ErrorKind::NotFound {
        let message = format!("ignoring {}: {error}", path.display());
        warnings.push(Problem::new(Severity::Warning, message).about(option.title()));
    }
    false
}

fn digest(path: &Path) -> Option<[u8; 32]> {
    let bytes = read_bounded(path, FILE_BYTES_MAX).ok()?;
    Some(Sha256::digest(bytes).into())
}

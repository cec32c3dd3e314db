//! Loads the settings, the host keys and any component-specific files together, at startup and on each reload.
//!
//! Each program gives its [`Reader`] the functions that load its own files, so this module depends on none of the
//! programs. For example, the agent adds its pipeline, and the decider its fence devices. [`Reader::read`] loads the
//! [`Configuration`] at startup. `read_for_reload` loads it again, and also lists what has changed.

use std::any::Any;
use std::path::PathBuf;
use std::sync::Arc;

use ha_config::pipeline::{self, Pipeline};
use ha_config::{Change, Draft, Loaded, Problem, Scope, SetOption, Settings};
use ha_model::Secret;
use sha2::{Digest, Sha256};

use super::files::{self, Environment};
use crate::keys::Keys;
use crate::{ConfigArgs, DaemonError, secret};

/// A function that loads the pipeline. `strict` is the `--strict` flag.
type PipelineLoader = fn(
    settings: &Settings,
    strict: bool,
    warnings: &mut Vec<Problem>,
) -> Result<Pipeline, DaemonError>;

/// A function that loads the files of one component.
type ComponentFilesLoader = fn(
    settings: &Settings,
    raw_options: &Draft,
    warnings: &mut Vec<Problem>,
) -> Result<Arc<dyn ComponentFiles>, DaemonError>;

/// The parsed contents of files that only one component uses. An error in these files invalidates the whole
/// configuration.
pub trait ComponentFiles: Any + Send + Sync {
    /// Lists the changes in these files since the previous load.
    fn changes_since(&self, previous: &Configuration) -> Vec<String>;
}

/// Loads one program's configuration, from the same files at startup and on each reload.
#[derive(Clone)]
pub struct Reader {
    args: ConfigArgs,
    /// Which program the configuration is for.
    scope: Scope,
    environment: Environment,
    /// Changes the settings after every load. See [`Reader::adjusting`].
    adjust: fn(&mut Settings),
    load_pipeline: PipelineLoader,
    load_component_files: Option<ComponentFilesLoader>,
}

/// The complete configuration in effect.
#[derive(Clone)]
pub struct Configuration {
    pub settings: Arc<Settings>,
    /// The pipeline. It has no sources if the process runs no agent.
    pub pipeline: Pipeline,
    /// The explicitly set options and their origins.
    pub options: Vec<SetOption>,
    /// The unparsed value of each option, with which a reload compares the new values.
    pub texts: Draft,
    /// The host keys.
    pub keys: Keys,
    component_files: Option<Arc<dyn ComponentFiles>>,
    /// The warnings and notes from loading.
    pub(crate) warnings: Vec<Problem>,
    /// The digest of the pipeline file, taken just before it was read.
    pub(crate) pipeline_digest: PipelineDigest,
}

impl Configuration {
    /// Returns the files loaded by the [`Reader::with_files`] function, if they are of type `F`.
    pub fn files<F: ComponentFiles>(&self) -> Option<&F> {
        let files: &dyn Any = self.component_files.as_deref()?;
        files.downcast_ref()
    }
}

/// The SHA-256 digest of the pipeline file. `None` if the file is unreadable or `refresh_pipeline_cfg` is off.
pub(crate) type PipelineDigest = Option<[u8; 32]>;

impl Reader {
    /// Creates a reader that loads the settings and host keys, but no pipeline and no component files.
    pub fn new(args: &ConfigArgs, scope: Scope) -> Self {
        Reader {
            args: args.clone(),
            scope,
            environment: Environment::Read,
            adjust: |_| {},
            load_pipeline: |_, _, _| Ok(Pipeline::default()),
            load_component_files: None,
        }
    }

    /// Creates a reader that loads only `file` and ignores environment variables.
    pub fn for_file_only(file: PathBuf, scope: Scope) -> Self {
        let args = ConfigArgs {
            config_file: vec![file],
            config_dir: Vec::new(),
            strict: false,
            check_config: false,
        };
        Reader {
            environment: Environment::Ignored,
            ..Reader::new(&args, scope)
        }
    }

    /// Sets the function that loads the agent's pipeline.
    pub fn with_pipeline(self, load_pipeline: PipelineLoader) -> Self {
        Reader {
            load_pipeline,
            ..self
        }
    }

    /// Sets the function that loads a component's own files.
    pub fn with_files(self, load: ComponentFilesLoader) -> Self {
        Reader {
            load_component_files: Some(load),
            ..self
        }
    }

    /// Sets a function that adjusts the settings after every load.
    pub fn adjusting(self, adjust: fn(&mut Settings)) -> Self {
        Reader { adjust, ..self }
    }

    /// Loads the configuration at startup. Prints warnings to stderr, because logging has not started yet.
    pub fn read(&self) -> Result<Configuration, DaemonError> {
        let loaded = files::load(&self.args, self.scope, self.environment)?;
        files::print_warnings(&loaded.warnings);
        // Loading the other files appends further warnings, which are printed if that succeeds.
        let printed_count = loaded.warnings.len();
        let configuration = self.load_referenced_files(loaded)?;
        files::print_warnings(configuration.warnings.iter().skip(printed_count));
        Ok(configuration)
    }

    /// Loads the configuration for a reload, and lists how it differs from `running`.
    pub(crate) fn read_for_reload(
        &self,
        running: &Configuration,
    ) -> Result<(Configuration, Change), DaemonError> {
        let loaded = files::load(&self.args, self.scope, self.environment)?;
        // `after` compares the new options with the running ones, and restores those that need a restart.
        let (effective, mut change) = loaded.after(&running.texts).map_err(DaemonError::Config)?;
        let new = self.load_referenced_files(effective)?;

        // `live` lists the changes that apply without a restart, as all changes in the referenced files do.
        let differences = pipeline::differences(&running.pipeline, &new.pipeline);
        change.live.extend(differences);
        if running.keys != new.keys {
            change.live.push("host keys".to_owned());
        }
        if let Some(component_files) = &new.component_files {
            change.live.extend(component_files.changes_since(running));
        }
        Ok((new, change))
    }

    /// The telemetry secret; empty for the decider, which neither signs nor verifies.
    pub(crate) fn secret(&self, settings: &Settings) -> Result<Secret, DaemonError> {
        match self.scope {
            Scope::Decider => Ok(Secret::default()),
            _ => secret::telemetry_secret(settings),
        }
    }

    /// Loads the files that the settings refer to: the host keys, the pipeline and any component-specific files.
    fn load_referenced_files(&self, loaded: Loaded) -> Result<Configuration, DaemonError> {
        let Loaded {
            mut settings,
            options,
            mut warnings,
            texts,
        } = loaded;
        (self.adjust)(&mut settings);
        let keys = Keys::load(&settings, self.scope)?;
        let has_agent = matches!(self.scope, Scope::Agent | Scope::Everything);
        // Only an agent has a pipeline file to watch.
        if !has_agent {
            settings.refresh_pipeline_cfg = false;
        }
        // Take the digest before reading, so that the next check detects any later change.
        let digest = pipeline_digest(&settings);
        let settings = Arc::new(settings);
        let pipeline = (self.load_pipeline)(&settings, self.args.strict, &mut warnings)?;
        let component_files = match self.load_component_files {
            Some(load) => Some(load(&settings, &texts, &mut warnings)?),
            None => None,
        };
        Ok(Configuration {
            component_files,
            settings,
            pipeline,
            options,
            texts,
            keys,
            warnings,
            pipeline_digest: digest,
        })
    }
}

/// Returns the current digest of the pipeline file, if it is watched for changes.
pub(crate) fn pipeline_digest(settings: &Settings) -> PipelineDigest {
    let is_watched = settings.pipeline_refresh().is_some();
    if !is_watched {
        return None;
    }
    let text = ha_support::files::read_text(&settings.pipeline_cfg_file).ok()?;
    Some(Sha256::digest(text).into())
}

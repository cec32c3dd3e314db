//! Loads the settings, pipeline and keys together, at startup and on each reload.

use std::path::PathBuf;
use std::sync::Arc;

use sha2::{Digest, Sha256};

use super::files::{self, Environment};
#[cfg(feature = "agent")]
use crate::agent::pipeline_file;
use crate::app::keys::Keys;
use crate::app::{ConfigArgs, DaemonError, secret};
#[cfg(feature = "agent")]
use crate::config::StorageProbeSettings;
#[cfg(feature = "agent")]
use crate::config::pipeline::{self, Pipeline};
use crate::config::{Change, Draft, Loaded, Problem, Purpose, SetOption, Settings};
#[cfg(feature = "decider")]
use crate::failover::daemon::files::DeciderFiles;
use crate::model::Secret;

/// Loads one program's configuration, from the same files at startup and on each reload.
#[derive(Clone)]
pub(crate) struct Reader {
    args: ConfigArgs,
    purpose: Purpose,
    scope: fn(Draft) -> Draft,
    environment: Environment,
    adjust: fn(&mut Settings),
}

/// The complete configuration in effect.
#[derive(Clone)]
pub(crate) struct Configuration {
    pub(crate) settings: Arc<Settings>,
    /// The pipeline. It has no sources if the process runs no agent.
    #[cfg(feature = "agent")]
    pub(crate) pipeline: Pipeline,
    #[cfg(feature = "agent")]
    pub(crate) storage_probes: StorageProbeSettings,
    /// The explicitly set options and their origins.
    pub(crate) options: Vec<SetOption>,
    /// The merged raw option values.
    pub(crate) texts: Draft,
    /// The host keys.
    pub(crate) keys: Keys,
    /// The decider's files. Empty if the process runs no decider.
    #[cfg(feature = "decider")]
    pub(crate) decider: DeciderFiles,
    /// The warnings and notes from loading.
    pub(in crate::app) warnings: Vec<Problem>,
    /// The digest of the pipeline file, taken just before it was read.
    pub(in crate::app) digest: PipelineDigest,
}

/// The SHA-256 digest of the pipeline file. `None` if the file is unreadable or `refresh_pipeline_cfg` is off.
pub(in crate::app) type PipelineDigest = Option<[u8; 32]>;

impl Reader {
    pub(crate) fn new(args: &ConfigArgs, purpose: Purpose) -> Self {
        Reader {
            args: args.clone(),
            purpose,
            scope: |draft| draft,
            environment: Environment::Read,
            adjust: |_| {},
        }
    }

    /// A reader of this file that ignores the environment.
    pub(crate) fn for_file_only(file: PathBuf, purpose: Purpose) -> Self {
        let args = ConfigArgs {
            config_file: vec![file],
            config_dir: Vec::new(),
            strict: false,
            check_config: false,
        };
        Reader {
            environment: Environment::Ignored,
            ..Reader::new(&args, purpose)
        }
    }

    /// The reader of `compute-ha decide`.
    #[cfg(feature = "decider")]
    pub(crate) fn for_decider(args: &ConfigArgs) -> Self {
        Reader::new(args, Purpose::Operator).deciding()
    }

    /// Makes an operator's reader read `[decider]` too.
    #[cfg(feature = "decider")]
    pub(crate) fn deciding(self) -> Self {
        let scope = Draft::for_decider;
        Reader { scope, ..self }
    }

    /// The telemetry secret; empty for the decider, which neither signs nor verifies.
    pub(in crate::app) fn secret(&self, settings: &Settings) -> Result<Secret, DaemonError> {
        match self.purpose {
            Purpose::Operator => Ok(Secret::default()),
            _ => secret::telemetry_secret(settings),
        }
    }

    /// Sets a function that adjusts the settings after every load.
    pub(crate) fn adjusting(self, adjust: fn(&mut Settings)) -> Self {
        Reader { adjust, ..self }
    }

    /// Loads the configuration at startup. Prints warnings to stderr, because logging has not started yet.
    pub(crate) fn read(&self) -> Result<Configuration, DaemonError> {
        let loaded = files::load(&self.args, self.purpose, self.scope, self.environment)?;
        files::print(&loaded.warnings);
        let printed = loaded.warnings.len();
        let configuration = self.complete(loaded)?;
        files::print(configuration.warnings.iter().skip(printed));
        Ok(configuration)
    }

    /// Loads the configuration for a reload. Options that need a restart keep their running values. The returned
    /// changes include those to the pipeline.
    pub(in crate::app) fn read_again(
        &self,
        running: &Configuration,
    ) -> Result<(Configuration, Change), DaemonError> {
        let loaded = files::load(&self.args, self.purpose, self.scope, self.environment)?;
        let (loaded, mut change) = loaded.after(&running.texts).map_err(DaemonError::Config)?;
        let new = self.complete(loaded)?;
        #[cfg(feature = "agent")]
        let differences = pipeline::differences(&running.pipeline, &new.pipeline);
        #[cfg(feature = "agent")]
        change.live.extend(differences);
        if running.keys != new.keys {
            change.live.push("host keys".to_owned());
        }
        #[cfg(feature = "decider")]
        change
            .live
            .extend(new.decider.changes_since(&running.decider));
        Ok((new, change))
    }

    /// Loads the files that the settings refer to: keys, pipeline and the decider's files.
    fn complete(&self, loaded: Loaded) -> Result<Configuration, DaemonError> {
        let Loaded {
            mut settings,
            options,
            mut warnings,
            texts,
        } = loaded;
        (self.adjust)(&mut settings);
        let keys = Keys::load(&settings, self.purpose)?;
        let has_agent = matches!(self.purpose, Purpose::Agent | Purpose::Everything);
        // Only an agent has a pipeline file to watch.
        settings.refresh_pipeline_cfg &= has_agent;
        // Take the digest before reading, so that the next check detects any later change.
        let digest = pipeline_digest(&settings);
        #[cfg(feature = "agent")]
        let storage_probes = StorageProbeSettings::from_draft(&texts);
        #[cfg(feature = "agent")]
        let pipeline = match has_agent {
            true => {
                pipeline_file::load(&settings, &storage_probes, self.args.strict, &mut warnings)?
            }
            false => Pipeline::default(),
        };
        #[cfg(feature = "decider")]
        let decider = DeciderFiles::load(&texts, &settings.host, &mut warnings)?;
        Ok(Configuration {
            #[cfg(feature = "decider")]
            decider,
            settings: Arc::new(settings),
            #[cfg(feature = "agent")]
            pipeline,
            #[cfg(feature = "agent")]
            storage_probes,
            options,
            texts,
            keys,
            warnings,
            digest,
        })
    }
}

/// Returns the current digest of the pipeline file, if it is watched for changes.
pub(in crate::app) fn pipeline_digest(settings: &Settings) -> PipelineDigest {
    settings.pipeline_refresh()?;
    let text = std::fs::read(&settings.pipeline_cfg_file).ok()?;
    Some(Sha256::digest(text).into())
}

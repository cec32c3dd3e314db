//! Loads the settings, pipeline and keys together, at startup and on each reload.

use std::path::PathBuf;
use std::sync::Arc;

use sha2::{Digest, Sha256};

#[cfg(feature = "decider")]
use super::decider_files::DeciderFiles;
use super::files::{self, Environment};
#[cfg(feature = "agent")]
use super::pipeline_file;
#[cfg(feature = "agent")]
use crate::config::StorageProbeSettings;
use crate::config::{Change, Draft, Loaded, Problem, Purpose, SetOption, Settings};
use crate::model::Secret;
#[cfg(feature = "agent")]
use crate::pipeline::{self, Pipeline};
use crate::program::keys::Keys;
use crate::program::{ConfigArgs, DaemonError, secret};

/// Reads the files of one program, the same ones each time.
#[derive(Clone)]
pub(crate) struct Reader {
    args: ConfigArgs,
    purpose: Purpose,
    scope: fn(Draft) -> Draft,
    environment: Environment,
    adjust: fn(&mut Settings),
}

/// What is in force.
#[derive(Clone)]
pub(crate) struct Configuration {
    pub(crate) settings: Arc<Settings>,
    /// Without sources where no agent runs.
    #[cfg(feature = "agent")]
    pub(crate) pipeline: Pipeline,
    #[cfg(feature = "agent")]
    pub(crate) storage_probes: StorageProbeSettings,
    /// The options that something sets, and where.
    pub(crate) options: Vec<SetOption>,
    /// What was read of them.
    pub(crate) texts: Draft,
    /// The keys of hosts.
    pub(crate) keys: Keys,
    /// Empty where no decider runs.
    #[cfg(feature = "decider")]
    pub(crate) decider: DeciderFiles,
    /// What is odd about it.
    pub(in crate::program) warnings: Vec<Problem>,
    /// The pipeline's file, as it was just before it was read.
    pub(in crate::program) seen: Seen,
}

/// What a file held at a look, shortened; None if it couldn't be read, or isn't looked at.
pub(in crate::program) type Seen = Option<[u8; 32]>;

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
    pub(in crate::program) fn secret(&self, settings: &Settings) -> Result<Secret, DaemonError> {
        match self.purpose {
            Purpose::Operator => Ok(Secret::default()),
            _ => secret::telemetry_secret(settings),
        }
    }

    /// The same, with a last word on every settings that are read.
    pub(crate) fn adjusting(self, adjust: fn(&mut Settings)) -> Self {
        Reader { adjust, ..self }
    }

    /// Reads everything, for a start, and says on stderr what is odd about it: there is no log yet.
    pub(crate) fn read(&self) -> Result<Configuration, DaemonError> {
        let loaded = files::load(&self.args, self.purpose, self.scope, self.environment)?;
        files::print(&loaded.warnings);
        let told = loaded.warnings.len();
        let configuration = self.complete(loaded)?;
        files::print(configuration.warnings.iter().skip(told));
        Ok(configuration)
    }

    /// Reads everything again, for a reload. What needs a start keeps its value. Parts of the pipeline are among what
    /// changes.
    pub(in crate::program) fn read_again(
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

    /// Adds what other files say.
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
        // Nobody else has a pipeline that could change.
        settings.refresh_pipeline_cfg &= has_agent;
        // First, so that the next look finds what changes after it.
        let seen = look(&settings);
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
            seen,
        })
    }
}

/// The pipeline's file as it is now, if it is to be looked at.
pub(in crate::program) fn look(settings: &Settings) -> Seen {
    settings.pipeline_refresh()?;
    let text = std::fs::read(&settings.pipeline_cfg_file).ok()?;
    Some(Sha256::digest(text).into())
}

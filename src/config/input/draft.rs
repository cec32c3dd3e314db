//! Merges files, credentials and environment variables by precedence, using the `config` crate.
//!
//! The result is a [`Draft`]: the raw text of each option, and the place where it is set. Loading has three steps,
//! because this crate cannot read files:
//!
//! 1. [`Draft::read`] parses and merges the sources.
//! 2. The caller reads the files that [`Draft::secret_files`] lists. Each holds the value of one secret option.
//! 3. [`Draft::check`] takes their contents, validates all values and returns the settings.
//!
//! Pure: no I/O and no clock.

use std::fmt;
use std::path::{Path, PathBuf};

use config::Config;

use super::layers::{Merged, RawValue};
use super::origin::Origin;
use super::secret_text::SecretText;
use super::sources::{IniFile, Overrides};
use crate::schema::lookup::find;
use crate::schema::options::OPTIONS;
use crate::schema::spec::OptionSpec;
use crate::validation::lint::Linter;
use crate::validation::problem::{Problem, Severity};
use crate::{ConfigText, FILE_BYTES_MAX, Scope};

/// Returns each option whose value can be read from a file, paired with the option that gives the path. One such pair
/// is `telemetry_secret` and `telemetry_secret_file`.
fn file_backed_options() -> Vec<(&'static OptionSpec, &'static OptionSpec)> {
    let mut pairs = Vec::new();
    for file_option in OPTIONS {
        if let Some(name) = file_option.name.strip_suffix("_file")
            && let Some(option) = find(file_option.group, name)
        {
            pairs.push((option, file_option));
        }
    }
    pairs
}

/// The configuration sources, in increasing order of precedence.
#[derive(Clone, Copy)]
pub struct Inputs<'a> {
    /// Configuration files. Later files override earlier ones.
    pub files: &'a [ConfigText],
    /// systemd's credentials: files with names such as `publisher.telemetry_secret`.
    pub credentials: &'a [SecretText],
    /// Environment variables. Only those named `OS_<GROUP>__<OPTION>` are used.
    pub environment: &'a [(String, String)],
    /// Whether unknown sections and options are errors.
    pub strict: bool,
}

/// A merged configuration that has not been validated yet.
#[derive(Clone, Default)]
pub struct Draft {
    /// The program that loads the configuration, which determines the options that matter.
    pub(crate) scope: Scope,
    /// Whether unknown sections and options are errors.
    pub(crate) strict: bool,
    /// The paths of the configuration files, in reading order.
    pub(crate) files: Vec<PathBuf>,
    /// The raw values of each option, from the source with the highest precedence.
    pub(crate) merged: Merged,
    /// The problems found while reading the sources. Values are validated later.
    pub(crate) problems: Vec<Problem>,
    /// The default for the `host` option.
    pub(crate) host_name: String,
}

impl fmt::Debug for Draft {
    /// Omits the values, which may be secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Draft of {:?}", self.files)
    }
}

impl Draft {
    /// Parses and merges the sources. Problems are collected here and reported by [`Draft::check`], together with
    /// validation problems.
    pub fn read(scope: impl Into<Scope>, inputs: &Inputs<'_>) -> Self {
        let mut problems = Vec::new();
        let mut linter = Linter::new(inputs.strict);
        let mut builder = Config::builder();
        for (position, file) in inputs.files.iter().enumerate() {
            let size = file.text.len();
            if size > FILE_BYTES_MAX {
                let message = format!("file is too large: {size} bytes, limit {FILE_BYTES_MAX}");
                problems.push(Problem::new(Severity::Error, message).in_file(&file.path, None));
                continue;
            }
            let source = IniFile::parse(position, file);
            linter.check_file(&source);
            builder = builder.add_source(source);
        }
        linter.check_credentials(inputs.credentials);
        linter.check_environment(inputs.environment);
        problems.extend(linter.finish());
        let config = builder
            .add_source(Overrides::credentials(inputs.credentials))
            .add_source(Overrides::environment(inputs.environment))
            .build();
        let merged = config.and_then(Merged::new).unwrap_or_else(|error| {
            let message = format!("failed to merge the configuration sources: {error}");
            problems.push(Problem::new(Severity::Error, message));
            Merged::default()
        });
        Draft {
            scope: scope.into(),
            strict: inputs.strict,
            files: inputs.files.iter().map(|file| file.path.clone()).collect(),
            merged,
            problems,
            host_name: String::new(),
        }
    }

    /// Returns the paths of the secret files that this program needs to read.
    pub fn secret_files(&self) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        for (option, file_option) in file_backed_options() {
            if self.scope.uses(&option.title())
                && let Some(path) = self.path_in_option(file_option)
            {
                paths.push(path);
            }
        }
        paths
    }

    /// Returns the path in a `*_file` option, if it is set and valid. An invalid one is reported by [`Draft::check`].
    pub(crate) fn path_in_option(&self, option: &OptionSpec) -> Option<PathBuf> {
        let values = self.resolve(option).unwrap_or_default();
        match values.last() {
            Some(path) if !path.text.is_empty() => Some(PathBuf::from(&path.text)),
            _ => None,
        }
    }

    /// Whether the problem concerns an option that this program does not use.
    pub(crate) fn is_about_unused_option(&self, problem: &Problem) -> bool {
        let option_title = problem.option.as_deref().unwrap_or_default();
        !self.scope.uses(option_title)
    }

    /// Whether an option is set explicitly, even to its default value. Callers use this to treat a missing file as an
    /// error only if its path was set explicitly.
    pub fn is_set(&self, option: &OptionSpec) -> bool {
        !self.raw_values(option).is_empty()
    }

    /// Returns an option's raw values: none if it is unset, several only if it is repeatable.
    pub(crate) fn raw_values(&self, spec: &OptionSpec) -> &[RawValue] {
        self.merged.get(spec.group, spec.name)
    }

    /// Returns the source of an option's value.
    pub(crate) fn origin(&self, spec: &OptionSpec) -> Option<&Origin> {
        self.raw_values(spec).last().map(|raw| &raw.origin)
    }

    /// Returns the base directory for a relative path in this option.
    pub(crate) fn base_directory_of(&self, spec: &OptionSpec) -> PathBuf {
        self.base_directory(self.origin(spec))
    }

    /// Returns the base directory for a relative path. This is the directory of the file that sets the value. If the
    /// value does not come from a file, it is the directory of the first configuration file.
    pub(crate) fn base_directory(&self, origin: Option<&Origin>) -> PathBuf {
        let file = match origin {
            Some(Origin::File(file, _) | Origin::SecretFile(file)) => Some(file),
            Some(Origin::Credential(_) | Origin::Variable(_)) | None => self.files.first(),
        };
        let directory = file.and_then(|file| file.parent());
        directory.map(Path::to_path_buf).unwrap_or_default()
    }

    /// Sets each secret option to the contents of the file that its `*_file` option names.
    pub(crate) fn apply_secret_files(&mut self, secrets: &[SecretText]) {
        for (option, file_option) in file_backed_options() {
            let Some(path) = self.path_in_option(file_option) else {
                continue;
            };
            if let Some(direct_value) = self.raw_values(option).last()
                && !direct_value.text.is_empty()
            {
                let message = format!(
                    "conflicts with {} at {}; set only one of them",
                    option.title(),
                    direct_value.origin
                );
                self.report(Severity::Error, file_option, message);
                continue;
            }
            // The caller has read only the files of options that this program uses.
            if let Some(secret) = secrets.iter().find(|secret| secret.path == path) {
                self.apply_secret_file(option, file_option, path, secret);
            }
        }
    }

    /// Sets `option` to the contents of the file at `path`. Problems are reported against `file_option`, which names
    /// that file.
    fn apply_secret_file(
        &mut self,
        option: &OptionSpec,
        file_option: &OptionSpec,
        path: PathBuf,
        secret: &SecretText,
    ) {
        let shown = path.display();
        if secret.is_public {
            let message = format!("{shown} is world-readable; restrict it with chmod 600");
            self.report(Severity::Warning, file_option, message);
        }
        match secret.text() {
            Ok(text) if text.is_empty() => {
                let message = format!("{shown} is empty, expected a secret");
                self.report(Severity::Error, file_option, message);
            }
            Ok(text) => {
                let origin = Origin::SecretFile(path);
                self.merged.set(option, vec![RawValue { text, origin }]);
            }
            Err(message) => self.report(Severity::Error, file_option, message),
        }
    }

    /// Records a problem with an option, at the place where the option is set.
    pub(crate) fn report(&mut self, severity: Severity, option: &OptionSpec, message: String) {
        let problem = Problem::new(severity, message);
        let problem = problem.about_option_from(self.origin(option), option.title());
        self.problems.push(problem);
    }
}

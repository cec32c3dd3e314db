//! Layers files, credentials and environment variables with the `config` crate.
//!
//! The caller then reads the secret files that the result names and calls [`Draft::check`].
//!
//! Pure: no I/O and no clock.

use std::fmt;
use std::path::{Path, PathBuf};

use config::Config;

use super::layers::{Merged, RawValue};
use super::lint::Linter;
use super::lookup::find;
use super::options::OPTIONS;
use super::origin::Origin;
use super::problem::{Problem, Severity};
use super::secret_text::SecretText;
use super::sources::{IniFile, Overrides};
use super::spec::OptionSpec;
use super::{ConfigText, FILE_BYTES_MAX, Purpose};

/// The options whose values may stand in files of their own, each with the option that names the file: it has the same
/// name, with `_file` behind it.
fn in_files() -> impl Iterator<Item = (&'static OptionSpec, &'static OptionSpec)> {
    let of_file = |file: &'static OptionSpec| {
        let option = find(file.group, file.name.strip_suffix("_file")?)?;
        Some((option, file))
    };
    OPTIONS.iter().filter_map(of_file)
}

/// What a configuration is made of, lowest first.
#[derive(Clone, Copy)]
pub struct Inputs<'a> {
    /// Configuration files, each above the one before it.
    pub files: &'a [ConfigText],
    /// systemd's credentials: files with names such as `publisher.telemetry_secret`.
    pub credentials: &'a [SecretText],
    /// The environment, of which `OS_<GROUP>__<OPTION>` counts.
    pub environment: &'a [(String, String)],
    /// Whether sections and options that nobody knows are errors.
    pub strict: bool,
}

/// A configuration whose layers have been put on top of each other.
#[derive(Clone, Default)]
pub struct Draft {
    pub(super) purpose: Purpose,
    pub(super) is_decider: bool,
    pub(super) strict: bool,
    pub(super) files: Vec<PathBuf>,
    pub(super) merged: Merged,
    pub(super) problems: Vec<Problem>,
    /// The node's name unless an option says otherwise.
    pub(super) host_name: String,
}

impl fmt::Debug for Draft {
    /// Leaves out what may be secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Draft of {:?}", self.files)
    }
}

impl Draft {
    /// Reads the layers. What is wrong is told by [`Draft::check`], with all that is still found.
    pub fn read(purpose: Purpose, inputs: &Inputs<'_>) -> Self {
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
            linter.file(&source);
            builder = builder.add_source(source);
        }
        linter.credentials(inputs.credentials);
        linter.environment(inputs.environment);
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
            purpose,
            is_decider: false,
            strict: inputs.strict,
            files: inputs.files.iter().map(|file| file.path.clone()).collect(),
            merged,
            problems,
            host_name: String::new(),
        }
    }

    /// The files that options name for their secrets, of those that this program uses.
    pub fn secret_files(&self) -> Vec<PathBuf> {
        let used = in_files().filter(|(secret, _)| self.uses(&secret.title()));
        used.filter_map(|(_, file)| self.named_file(file)).collect()
    }

    /// The file that an option names, if it names one and rightly.
    fn named_file(&self, option: &OptionSpec) -> Option<PathBuf> {
        let path = self.written(option).ok()?.pop()?.text;
        (!path.is_empty()).then(|| path.into())
    }

    /// What an option is set to: nothing, one text, or several if it takes several.
    pub(super) fn setting(&self, spec: &OptionSpec) -> &[RawValue] {
        self.merged.get(spec.group, spec.name)
    }

    /// Where an option is set.
    pub(super) fn origin(&self, spec: &OptionSpec) -> Option<&Origin> {
        self.setting(spec).last().map(|placed| &placed.origin)
    }

    /// The directory where a relative path in this option starts.
    pub(super) fn base_of(&self, spec: &OptionSpec) -> PathBuf {
        self.base(self.origin(spec))
    }

    /// The directory where a relative path starts: that of the file that holds it, else that of the first file.
    pub(super) fn base(&self, origin: Option<&Origin>) -> PathBuf {
        let file = match origin {
            Some(Origin::File(file, _) | Origin::SecretFile(file)) => Some(file),
            Some(Origin::Credential(_) | Origin::Variable(_)) | None => self.files.first(),
        };
        let directory = file.and_then(|file| file.parent());
        directory.map(Path::to_path_buf).unwrap_or_default()
    }

    /// Puts the texts of files in the place of the options whose values they are.
    pub(super) fn take_secrets(&mut self, secrets: &[SecretText]) {
        for (option, file) in in_files() {
            let Some(path) = self.named_file(file) else {
                continue;
            };
            let other = self.setting(option).last();
            if let Some(other) = other.filter(|other| !other.text.is_empty()) {
                let message = format!(
                    "conflicts with {} at {}; set only one of them",
                    option.title(),
                    other.origin
                );
                self.report(Severity::Error, file, message);
                continue;
            }
            let Some(secret) = secrets.iter().find(|secret| secret.path == path) else {
                continue;
            };
            let shown = path.display();
            if secret.is_public {
                let message = format!("{shown} is world-readable; restrict it with chmod 600");
                self.report(Severity::Warning, file, message);
            }
            match secret.text() {
                Ok("") => {
                    let message = format!("{shown} is empty, expected a secret");
                    self.report(Severity::Error, file, message);
                }
                Ok(text) => {
                    let text = text.to_owned();
                    let origin = Origin::SecretFile(path);
                    self.merged.set(option, vec![RawValue { text, origin }]);
                }
                Err(message) => self.report(Severity::Error, file, message),
            }
        }
    }

    fn report(&mut self, severity: Severity, option: &OptionSpec, message: String) {
        let problem = Problem::new(severity, message);
        let problem = problem.set_at(self.origin(option), option.title());
        self.problems.push(problem);
    }
}

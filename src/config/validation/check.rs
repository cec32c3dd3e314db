//! Validates a merged configuration and returns its settings or all of its problems.
//!
//! Several programs share one configuration file, and each uses only some of its options. The draft's `scope` names the
//! program that is loading the file. Unless `--strict` is given, an error that cannot affect this program becomes a
//! warning.
//!
//! Pure: no I/O and no clock.

use std::path::PathBuf;

use super::problem::{Problem, Problems, Severity, settle};
use super::settings;
use crate::input::draft::Draft;
use crate::input::secret_text::SecretText;
use crate::input::values::Values;
use crate::schema::options::Settings;
use crate::schema::scope::BROKER_OPTIONS;
use crate::{Loaded, Scope};

impl Draft {
    /// Validates the whole configuration. `host_name` is the default for the `host` option.
    pub fn check(mut self, host_name: &str, secrets: &[SecretText]) -> Result<Loaded, Problems> {
        self.apply_secret_files(secrets);
        host_name.clone_into(&mut self.host_name);
        self.validate()
    }

    /// Validates the merged values, once the secret files and the host name have been applied.
    pub(crate) fn validate(mut self) -> Result<Loaded, Problems> {
        let mut values = Values::read(&self);
        let mut settings = settings::build(&mut values, &self.host_name);
        let set_options = values.set_options;
        let value_problems = values.problems;

        // Start with the problems that were found while reading the sources, such as syntax errors.
        let mut problems = std::mem::take(&mut self.problems);
        problems.extend(value_problems);
        // `compute-ha` commands, including the decider, omit minor problems so as not to repeat them on every run.
        if matches!(self.scope, Scope::Operator | Scope::Decider) {
            problems.retain(|problem| self.is_essential(problem));
        }
        if !self.strict {
            self.downgrade_tolerable_errors(&mut problems, &mut settings);
        }
        problems.sort_by_cached_key(|problem| sort_key(problem, &self.files));
        // This fails if any error remains.
        let (settings, warnings) = settle(settings, problems)?;
        Ok(Loaded {
            settings,
            warnings,
            options: set_options,
            texts: self,
        })
    }

    /// Whether the problem is an error, or a warning about an option that this program uses.
    fn is_essential(&self, problem: &Problem) -> bool {
        match problem.severity {
            Severity::Error => true,
            Severity::Warning => !self.is_about_unused_option(problem),
            Severity::Note => false,
        }
    }

    /// Turns an error into a warning if this program can start without the option concerned.
    ///
    /// An error in the broker's options is fatal only if the program consumes from the broker. For other programs, the
    /// broker is marked as unusable, so that they fail later and only if they need it.
    fn downgrade_tolerable_errors(&self, problems: &mut [Problem], settings: &mut Settings) {
        let can_start_without_broker = !self.consumes_from_broker(settings);
        for problem in problems {
            if problem.severity != Severity::Error {
                continue;
            }
            if can_start_without_broker && problem.is_about(BROKER_OPTIONS) {
                settings.broker.is_usable = false;
                problem.severity = Severity::Warning;
            } else if self.is_about_unused_option(problem) {
                problem.severity = Severity::Warning;
            }
        }
    }

    fn consumes_from_broker(&self, settings: &Settings) -> bool {
        match self.scope {
            Scope::Agent | Scope::Operator | Scope::Decider | Scope::Wire => false,
            // A collector connects to the broker only if it has a topic to listen to.
            Scope::Collector | Scope::Everything => {
                let collector = &settings.collector;
                !collector.topics.is_empty() || !collector.notification_topics.is_empty()
            }
        }
    }
}

/// Sort key that orders problems by file, in the order of `files`, and then by line. Problems without a file come last.
fn sort_key(problem: &Problem, files: &[PathBuf]) -> (usize, usize) {
    // Compare lossily: a problem's path has passed through a string, which alters a name that is not UTF-8.
    let file_index = problem.file.as_ref().and_then(|file| {
        files
            .iter()
            .position(|known| known.to_string_lossy() == file.to_string_lossy())
    });
    (file_index.unwrap_or(usize::MAX), problem.line.unwrap_or(0))
}

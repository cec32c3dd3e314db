//! Validates a merged configuration and returns its settings or all of its problems.
//!
//! Pure: no I/O and no clock.

use std::path::{Path, PathBuf};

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
        self.take_secrets(secrets);
        host_name.clone_into(&mut self.host_name);
        self.check_texts()
    }

    /// Validates the merged values, once the secret files and the host name have been applied.
    pub(crate) fn check_texts(mut self) -> Result<Loaded, Problems> {
        let mut values = Values::read(&self);
        let mut settings = settings::build(&mut values, &self.host_name);
        let Values {
            set: options,
            problems: value_problems,
            ..
        } = values;
        let mut problems = std::mem::take(&mut self.problems);
        problems.extend(value_problems);
        // Operator commands run often, so their output is kept short: drop all notes, and drop warnings about options
        // that the command does not use. The same applies to the decider.
        if matches!(self.scope, Scope::Operator | Scope::Decider) {
            problems.retain(|problem| match problem.severity {
                Severity::Error => true,
                Severity::Warning => !self.ignores(problem),
                Severity::Note => false,
            });
        }
        let is_error = |problem: &&mut Problem| problem.severity == Severity::Error;
        for problem in problems.iter_mut().filter(is_error) {
            if !self.strict && self.tolerates(problem, &mut settings) {
                problem.severity = Severity::Warning;
            }
        }
        problems.sort_by_cached_key(|problem| sort_key(problem, &self.files));
        let (settings, warnings) = settle(settings, problems)?;
        Ok(Loaded {
            settings,
            warnings,
            options,
            texts: self,
        })
    }

    /// Whether this program can start despite the error. Errors in the broker settings are fatal only if the program
    /// consumes from the broker. The agent and one-shot commands fail later instead, and only if they need the broker.
    /// For that purpose, tolerating such an error also clears `settings.broker.is_usable`.
    fn tolerates(&self, problem: &Problem, settings: &mut Settings) -> bool {
        let consumes_from_broker = match self.scope {
            Scope::Agent | Scope::Operator | Scope::Decider | Scope::Wire => false,
            Scope::Collector | Scope::Everything => {
                let collector = &settings.collector;
                !collector.topics.is_empty() || !collector.notification_topics.is_empty()
            }
        };
        if !consumes_from_broker && problem.is_about(BROKER_OPTIONS) {
            settings.broker.is_usable = false;
            return true;
        }
        self.ignores(problem)
    }
}

/// Sort key that orders problems by file and line. Problems without a file come last.
fn sort_key(problem: &Problem, files: &[PathBuf]) -> (usize, usize) {
    let is_same_file =
        |known: &PathBuf, file: &Path| known.to_string_lossy() == file.to_string_lossy();
    let file = problem
        .file
        .as_ref()
        .and_then(|file| files.iter().position(|known| is_same_file(known, file)));
    (file.unwrap_or(usize::MAX), problem.line.unwrap_or(0))
}

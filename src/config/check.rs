//! Validates a merged configuration and returns its settings or all of its problems.
//!
//! Pure: no I/O and no clock.

use std::path::{Path, PathBuf};

use super::draft::Draft;
use super::options::Settings;
use super::problem::{Problem, Problems, Severity, settle};
use super::secret_text::SecretText;
use super::settings;
use super::values::Values;
use super::{Loaded, OF_BROKER, Purpose};

impl Draft {
    /// Checks everything. `host_name` is the node's name unless an option says otherwise.
    pub fn check(mut self, host_name: &str, secrets: &[SecretText]) -> Result<Loaded, Problems> {
        self.take_secrets(secrets);
        host_name.clone_into(&mut self.host_name);
        self.check_texts()
    }

    pub(super) fn check_texts(mut self) -> Result<Loaded, Problems> {
        let mut values = Values::read(&self);
        let mut settings = settings::build(&mut values, &self.host_name);
        let (options, more) = (values.set, values.problems);
        let mut problems = std::mem::take(&mut self.problems);
        problems.extend(more);
        // Who looks at a fleet again and again isn't told each time what is odd about a daemon's options.
        problems.retain(|problem| {
            let is_odd = match problem.severity {
                Severity::Error => false,
                Severity::Warning => self.ignores(problem),
                Severity::Note => true,
            };
            !(is_odd && self.purpose == Purpose::Operator)
        });
        let is_error = |problem: &&mut Problem| problem.severity == Severity::Error;
        for problem in problems.iter_mut().filter(is_error) {
            if !self.strict && self.tolerates(problem, &mut settings) {
                problem.severity = Severity::Warning;
            }
        }
        problems.sort_by_cached_key(|problem| place(problem, &self.files));
        let (settings, warnings) = settle(settings, problems)?;
        Ok(Loaded {
            settings,
            warnings,
            options,
            texts: self,
        })
    }

    /// Whether an error keeps this program from nothing. What is wrong about a message broker keeps nobody from
    /// starting who doesn't consume from it: an agent finds out in its pipeline, a tool by what it is asked to do.
    fn tolerates(&self, problem: &Problem, settings: &mut Settings) -> bool {
        let consumes = match self.purpose {
            Purpose::Agent | Purpose::Operator | Purpose::Wire => false,
            Purpose::Collector | Purpose::Everything => {
                let topics = [
                    &settings.collector.topics,
                    &settings.collector.notification_topics,
                ];
                topics.iter().any(|topics| !topics.is_empty())
            }
        };
        if !consumes && problem.is_about(OF_BROKER) {
            settings.broker.is_usable = false;
            return true;
        }
        self.ignores(problem)
    }
}

/// Problems are told in the order of files and lines, what is in no file last.
fn place(problem: &Problem, files: &[PathBuf]) -> (usize, usize) {
    let is_it = |known: &PathBuf, file: &Path| known.to_string_lossy() == file.to_string_lossy();
    let file = problem
        .file
        .as_ref()
        .and_then(|file| files.iter().position(|known| is_it(known, file)));
    (file.unwrap_or(usize::MAX), problem.line.unwrap_or(0))
}

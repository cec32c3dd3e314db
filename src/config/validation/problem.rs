//! Describes configuration errors and warnings, with file, line and option.
//!
//! Pure: no I/O and no clock.

use std::fmt;
use std::path::PathBuf;

use ha_model::closed_list;

use crate::input::origin::Origin;

closed_list! {
    /// The severity of a configuration problem.
    pub Severity {
        /// Informational: a setting is accepted but has no effect.
        Note = "note";
        /// Probably a mistake, but the daemon starts.
        Warning = "warning";
        /// The daemon does not start.
        Error = "error";
    }
}

/// An error, warning or note about a configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The problem's severity.
    pub severity: Severity,
    /// The file with the problem. `None` for environment variables and problems without a location.
    pub file: Option<PathBuf>,
    /// The line number in `file`, starting at 1.
    pub line: Option<usize>,
    /// The option or section, such as `[compute] ping_count`.
    pub option: Option<String>,
    /// Describes the value found and the value expected. Never contains a secret.
    pub message: String,
}

impl Problem {
    /// Creates a problem without a file or option.
    pub fn new(severity: Severity, message: impl Into<String>) -> Self {
        Problem {
            severity,
            file: None,
            line: None,
            option: None,
            message: message.into(),
        }
    }

    /// Sets the file and line of the problem.
    #[must_use]
    pub fn in_file(mut self, file: impl Into<PathBuf>, line: Option<usize>) -> Self {
        self.file = Some(file.into());
        self.line = line;
        self
    }

    /// Sets the option or section that the problem concerns.
    #[must_use]
    pub fn about(mut self, option: impl Into<String>) -> Self {
        self.option = Some(option.into());
        self
    }

    /// Whether the option's title starts with one of these prefixes.
    pub(super) fn is_about(&self, prefixes: &[&str]) -> bool {
        let title = self.option.as_deref().unwrap_or_default();
        prefixes.iter().any(|prefix| title.starts_with(prefix))
    }

    /// Sets the option that the problem concerns. The location is taken from `origin`, the source of the option's
    /// value.
    #[must_use]
    pub(crate) fn about_option_from(self, origin: Option<&Origin>, title: String) -> Self {
        match origin {
            None => self.about(title),
            Some(Origin::File(path, line)) => self.in_file(path, Some(*line)).about(title),
            Some(Origin::SecretFile(path)) => self.in_file(path, None).about(title),
            Some(Origin::Variable(name)) => self.about(format!("{title} from {name}")),
            Some(Origin::Credential(name)) => self.about(format!("{title} from credential {name}")),
        }
    }
}

impl fmt::Display for Problem {
    /// Formats as `ceilometer_ha.conf:12: [compute] ping_count: found "four", expected …`. The caller adds the
    /// severity.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(file) = &self.file {
            write!(f, "{}", file.display())?;
            if let Some(line) = self.line {
                write!(f, ":{line}")?;
            }
            f.write_str(": ")?;
        }
        if let Some(option) = &self.option {
            write!(f, "{option}: ")?;
        }
        f.write_str(&self.message)
    }
}

/// All problems of an invalid configuration: at least one error, plus any warnings and notes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problems(Vec<Problem>);

impl Problems {
    /// Wraps a list of problems without sorting or checking it.
    pub fn new(problems: Vec<Problem>) -> Self {
        Problems(problems)
    }

    /// Iterates over all problems, ordered by file and line.
    pub fn iter(&self) -> impl Iterator<Item = &Problem> {
        self.0.iter()
    }

    /// Iterates over the errors, which prevent a daemon from starting.
    pub fn errors(&self) -> impl Iterator<Item = &Problem> {
        self.iter()
            .filter(|problem| problem.severity == Severity::Error)
    }
}

impl fmt::Display for Problems {
    /// Writes one problem per line. Warnings and notes are prefixed with their severity.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, problem) in self.0.iter().enumerate() {
            if index > 0 {
                f.write_str("\n")?;
            }
            if problem.severity != Severity::Error {
                write!(f, "{}: ", problem.severity)?;
            }
            write!(f, "{problem}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Problems {}

/// Returns the value with its warnings and notes, or fails with all problems if any is an error.
pub fn settle<T>(value: T, problems: Vec<Problem>) -> Result<(T, Vec<Problem>), Problems> {
    if problems
        .iter()
        .any(|problem| problem.severity == Severity::Error)
    {
        Err(Problems(problems))
    } else {
        Ok((value, problems))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_displays_location_option_and_message() {
        let problem = Problem::new(Severity::Error, "found \"four\", expected a number")
            .in_file("ha.conf", Some(12))
            .about("[compute] ping_count");
        let note = Problem::new(Severity::Note, "nothing reads it");
        assert_eq!(
            Problems::new(vec![problem, note]).to_string(),
            "ha.conf:12: [compute] ping_count: found \"four\", expected a number\n\
             note: nothing reads it"
        );
    }

    #[test]
    fn only_errors_fail_validation() {
        let warning = Problem::new(Severity::Warning, "odd");
        let error = Problem::new(Severity::Error, "wrong");
        assert_eq!(
            settle(7, vec![warning.clone()]),
            Ok((7, vec![warning.clone()]))
        );
        let problems = settle(7, vec![warning, error.clone()]).unwrap_err();
        assert_eq!(problems.iter().count(), 2);
        assert_eq!(problems.errors().collect::<Vec<_>>(), [&error]);
    }
}

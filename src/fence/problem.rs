//! Describes what is wrong with a devices file.
//!
//! Pure: no I/O and no clock.

use std::fmt;
use std::io;
use std::path::PathBuf;

use ha_support::text::sanitize;

/// Why a devices file was not loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The file is missing, or this user may not read it.
    #[error("cannot read {}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The file's permissions or contents are invalid.
    #[error("{}: {}", path.display(), join_problems(problems))]
    Invalid {
        /// The file.
        path: PathBuf,
        /// All problems, ordered by line number.
        problems: Vec<Problem>,
    },
}

/// One error in a devices file. Its message never contains a secret.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    /// The line number, starting at 1.
    pub line: Option<usize>,
    /// The host whose entry contains the mistake.
    pub host: Option<String>,
    /// The description of the mistake.
    pub message: String,
}

impl Problem {
    pub(super) fn of_file(message: impl Into<String>) -> Self {
        Problem {
            line: None,
            host: None,
            message: message.into(),
        }
    }

    pub(super) fn at(line: usize, message: impl Into<String>) -> Self {
        Problem {
            line: Some(line),
            ..Problem::of_file(message)
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(line) = self.line {
            write!(f, "line {line}: ")?;
        }
        if let Some(host) = &self.host {
            write!(f, "host {host}: ")?;
        }
        f.write_str(&self.message)
    }
}

/// Maximum number of problems listed in one error message; the rest are counted.
const SHOWN_MAX: usize = 50;

fn join_problems(problems: &[Problem]) -> String {
    let shown = problems.iter().take(SHOWN_MAX);
    let mut parts: Vec<String> = shown.map(Problem::to_string).collect();
    if problems.len() > SHOWN_MAX {
        parts.push(format!("and {} more", problems.len() - SHOWN_MAX));
    }
    sanitize(&parts.join("; "))
}

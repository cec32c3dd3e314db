//! Records the value and origin of each set option, for messages and `--check-config`.
//!
//! Pure: no I/O and no clock.

use std::fmt;
use std::path::PathBuf;

use ha_model::Secret;

use crate::schema::spec::OptionSpec;

/// Where a value comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// A configuration file and a line number, starting at 1.
    File(PathBuf, usize),
    /// The name of a systemd credential.
    Credential(String),
    /// The name of an environment variable.
    Variable(String),
    /// A file that contains only the value, named by a `*_file` option.
    SecretFile(PathBuf),
}

impl Origin {
    /// Encodes the origin as a string, which is how the `config` crate stores a value's origin.
    pub(super) fn to_uri(&self) -> String {
        match self {
            Origin::File(path, line) => format!("file:{}:{line}", path.display()),
            Origin::Credential(name) => format!("credential:{name}"),
            Origin::Variable(name) => format!("variable:{name}"),
            Origin::SecretFile(path) => format!("secret:{}", path.display()),
        }
    }

    /// The inverse of [`Origin::to_uri`].
    pub(super) fn from_uri(uri: &str) -> Option<Self> {
        match uri.split_once(':')? {
            ("file", place) => {
                let (path, line) = place.rsplit_once(':')?;
                Some(Origin::File(path.into(), line.parse().ok()?))
            }
            ("credential", name) => Some(Origin::Credential(name.to_owned())),
            ("variable", name) => Some(Origin::Variable(name.to_owned())),
            ("secret", path) => Some(Origin::SecretFile(path.into())),
            _ => None,
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::File(path, line) => write!(f, "{}:{line}", path.display()),
            Origin::Credential(name) => write!(f, "credential {name}"),
            Origin::Variable(name) => write!(f, "variable {name}"),
            Origin::SecretFile(path) => write!(f, "{}", path.display()),
        }
    }
}

/// An explicitly set option. A repeatable option has one entry per value.
#[derive(Debug, Clone)]
pub struct SetOption {
    /// The option's declaration.
    pub spec: &'static OptionSpec,
    /// The effective value in canonical form: `$name` references expanded, relative paths resolved, numbers and lists
    /// normalised. It may be a secret.
    pub value: Secret,
    /// The value for display: on one line, with possible secrets redacted.
    pub shown: String,
    /// The source that set the value.
    pub origin: Origin,
    /// Whether the value equals the default.
    pub is_default: bool,
}

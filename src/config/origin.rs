//! Records which options are set, to what and where, for messages and `--check-config`.
//!
//! Pure: no I/O and no clock.

use std::fmt;
use std::path::PathBuf;

use super::spec::OptionSpec;
use crate::model::Secret;

/// Where a value comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// A line of a configuration file, from 1.
    File(PathBuf, usize),
    /// A credential of systemd's, by its name.
    Credential(String),
    /// A variable of the environment, by its name.
    Variable(String),
    /// A file that holds nothing but the value, named by another option.
    SecretFile(PathBuf),
}

impl Origin {
    /// Encodes the origin for a value of the `config` crate.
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

/// An option that something sets. An option that takes several values is here once for each.
#[derive(Debug, Clone)]
pub struct SetOption {
    /// Which.
    pub spec: &'static OptionSpec,
    /// The value in force, in the one way of writing it that its type has: `$other` replaced, relative
    /// paths made whole, numbers and lists in their plain form. It may be a secret.
    pub value: Secret,
    /// The value for people: on one line, and without what may be a secret.
    pub shown: String,
    /// Where it was set.
    pub origin: Origin,
    /// Whether it is what would hold anyway.
    pub is_default: bool,
}

//! Resolves section, variable and credential names, and suggests corrections for unknown ones.
//!
//! Pure: no I/O and no clock.

use super::foreign;
use super::lookup::{find_by_any_name, same_group};
use super::nearest::{all_nearest, nearest};
use super::options::OPTIONS;
use super::spec::{DEFAULT, OptionSpec};

/// A misspelt header in the legacy sample file, which must keep working.
pub(super) const MISSPELT_DEFAULT: &str = "DEAFULT";

/// Longer names are not repeated in a message: they are rather a line gone astray.
const NAME_CHARS_MAX: usize = 64;

/// How many unknown names of one configuration are compared with the known ones. A file with more is
/// no configuration of ours; further names are told without a suggestion.
const HINTS_MAX: usize = 200;

/// Whether options of ours stand in this section, older names included.
pub(super) fn is_own_section(name: &str) -> bool {
    OPTIONS.iter().any(|spec| {
        let old = spec.deprecated.iter().map(|(group, _)| *group);
        old.chain([spec.group]).any(|group| same_group(group, name))
    })
}

pub(super) fn is_known_section(name: &str) -> bool {
    is_own_section(name) || foreign::is_section(name)
}

/// Finds what unknown names were probably meant to be, so often and no more.
#[derive(Default)]
pub(super) struct Hints {
    given: usize,
}

impl Hints {
    /// `; the nearest known one is [compute]`, or nothing.
    pub(super) fn section(&mut self, name: &str) -> String {
        let own = OPTIONS.iter().map(|spec| spec.group);
        self.look(|| match nearest(name, own.chain(foreign::sections())) {
            Some(meant) => format!("; did you mean [{meant}]"),
            None => String::new(),
        })
    }

    /// `; the nearest known one is compute.ping_count` for the name of a credential, or nothing.
    pub(super) fn credential(&mut self, name: &str) -> String {
        self.look(|| {
            let known = OPTIONS
                .iter()
                .map(|spec| format!("{}.{}", spec.group, spec.name));
            let known: Vec<String> = known.collect();
            match nearest(name, known.iter().map(String::as_str)) {
                Some(meant) => format!("; did you mean {meant}"),
                None => String::new(),
            }
        })
    }

    /// What an unknown option of one of our sections was probably meant to be.
    pub(super) fn option(&mut self, group: &str, name: &str) -> String {
        let mut letters = name.chars();
        let hint = match letters.all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c)) {
            true => "",
            false => ", expected a name of letters, digits and '_' before the separator",
        };
        format!("{hint}{}", self.look(|| meant(group, name)))
    }

    /// The section that a line with a bracket was probably meant to open.
    pub(super) fn header(&mut self, line: &str) -> String {
        let name = line.trim_start_matches(['[', '(', '{']);
        let name = name.split([']', ')', '}', '#', ';']).next();
        self.section(name.unwrap_or_default().trim())
    }

    /// The option that the first word of a line was probably meant to be.
    pub(super) fn line(&mut self, group: &str, line: &str) -> String {
        let word = line.split_whitespace().next().unwrap_or_default();
        self.look(|| match neighbours(group, word).as_slice() {
            [] => String::new(),
            several => format!("; did you mean {}", several.join(" or ")),
        })
    }

    fn look(&mut self, hint: impl FnOnce() -> String) -> String {
        self.given += 1;
        match self.given <= HINTS_MAX {
            true => hint(),
            false => String::new(),
        }
    }
}

/// The same name in another section, else the nearest names of this one, else those of another.
fn meant(group: &str, name: &str) -> String {
    let elsewhere = |names: &[&str]| {
        let of_name = OPTIONS.iter().filter(|spec| names.contains(&spec.name));
        let titles: Vec<String> = of_name.map(|spec| spec.title()).collect();
        match titles.is_empty() {
            true => String::new(),
            false => format!(" here; did you mean {}", titles.join(" or ")),
        }
    };
    let same = elsewhere(&[name]);
    match neighbours(group, name).as_slice() {
        _ if !same.is_empty() => same,
        [] => elsewhere(&all_nearest(name, OPTIONS.iter().map(|spec| spec.name))),
        [one] => format!("; did you mean {one}"),
        several => format!("; did you mean one of {}", several.join(", ")),
    }
}

/// The nearest known names of a section: those that hold, older ones, and those of other services.
fn neighbours(group: &str, name: &str) -> Vec<&'static str> {
    let here = OPTIONS
        .iter()
        .filter(|spec| same_group(spec.group, group))
        .map(|spec| spec.name);
    let old = OPTIONS
        .iter()
        .flat_map(|spec| spec.deprecated)
        .filter(|(old, _)| same_group(old, group))
        .map(|(_, name)| *name);
    all_nearest(name, here.chain(old).chain(foreign::options_in(group)))
}

/// A name, if it is one; a line that went astray may hold a secret and is only counted.
pub(super) fn shorten(name: &str) -> String {
    let count = name.chars().count();
    let plain = |c: char| c.is_ascii_alphanumeric() || "_-.:/".contains(c);
    if count <= NAME_CHARS_MAX && name.chars().all(plain) {
        name.to_owned()
    } else {
        format!("(a name of {count} characters)")
    }
}

/// `OS_COMPUTE__PING_COUNT` is `[compute] ping_count`; most other variables are none of ours.
pub(super) fn option_of_variable(variable: &str) -> Option<(String, String)> {
    let (group, name) = variable.strip_prefix("OS_")?.split_once("__")?;
    let group = if group == DEFAULT {
        group.to_owned()
    } else {
        group.to_lowercase()
    };
    Some((group, name.to_lowercase()))
}

/// The option that a credential named `<group>.<option>` sets. Without a group it is in `DEFAULT`.
pub(super) fn option_of_credential(credential: &str) -> Option<&'static OptionSpec> {
    let (group, name) = credential.split_once('.').unwrap_or((DEFAULT, credential));
    find_by_any_name(group, name).map(|(spec, _)| spec)
}

/// The section that a header opens.
pub(super) fn real_section(name: &str) -> &str {
    match name {
        MISSPELT_DEFAULT => DEFAULT,
        name => name,
    }
}

//! Resolves section, variable and credential names, and suggests corrections for unknown ones.
//!
//! A suggestion, or hint, is a suffix for an error message, such as `; did you mean ping_count`. It is empty if no
//! known name is similar.
//!
//! Pure: no I/O and no clock.

use super::nearest::{all_nearest, nearest};
use crate::schema::foreign;
use crate::schema::lookup::{find_by_any_name, same_group};
use crate::schema::options::OPTIONS;
use crate::schema::spec::{DEFAULT, OptionSpec};

/// The misspelling of `DEFAULT` in the original sample file. Configurations copied from that file must keep working.
pub(super) const MISSPELT_DEFAULT: &str = "DEAFULT";

/// Maximum length of a name that is quoted in a message. A longer one is probably a stray line, which may contain a
/// secret.
const NAME_CHARS_MAX: usize = 64;

/// Maximum number of suggestions computed for one configuration. Additional unknown names are reported without a
/// suggestion. A file with that many unknown names is probably meant for another program.
const HINTS_MAX: usize = 200;

/// Whether this section contains a supported option, under a current or deprecated name.
pub(super) fn is_own_section(name: &str) -> bool {
    OPTIONS.iter().any(|spec| {
        let mut deprecated_groups = spec.deprecated.iter().map(|(group, _)| *group);
        same_group(spec.group, name) || deprecated_groups.any(|group| same_group(group, name))
    })
}

pub(super) fn is_known_section(name: &str) -> bool {
    is_own_section(name) || foreign::is_section(name)
}

/// Suggests corrections for unknown names, at most `HINTS_MAX` times.
#[derive(Default)]
pub(crate) struct Hints {
    /// How many suggestions have been requested so far.
    requested: usize,
}

impl Hints {
    /// Suggests a section, as in `; did you mean [compute]`. Empty if none is similar.
    pub(crate) fn suggest_section(&mut self, name: &str) -> String {
        let own = OPTIONS.iter().map(|spec| spec.group);
        self.within_budget(|| match nearest(name, own.chain(foreign::sections())) {
            Some(suggestion) => format!("; did you mean [{suggestion}]"),
            None => String::new(),
        })
    }

    /// Suggests a credential name, as in `; did you mean compute.ping_count`. Empty if none is similar.
    pub(crate) fn suggest_credential(&mut self, name: &str) -> String {
        self.within_budget(|| {
            let known: Vec<String> = OPTIONS
                .iter()
                .map(|spec| format!("{}.{}", spec.group, spec.name))
                .collect();
            match nearest(name, known.iter().map(String::as_str)) {
                Some(suggestion) => format!("; did you mean {suggestion}"),
                None => String::new(),
            }
        })
    }

    /// Returns the text that follows "unknown option" for a name in one of our sections. If the name has invalid
    /// characters, the text also states which ones are allowed.
    pub(crate) fn suggest_option(&mut self, group: &str, name: &str) -> String {
        let suggestion = self.within_budget(|| option_suggestion(group, name));
        let is_well_formed = name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c));
        if is_well_formed {
            suggestion
        } else {
            format!(", expected a name of letters, digits and '_' before the separator{suggestion}")
        }
    }

    /// Suggests a section for a malformed header line.
    pub(crate) fn suggest_for_header(&mut self, line: &str) -> String {
        // Extract `compute` from a line such as `[compute] # comment` or `(compute)`.
        let after_bracket = line.trim_start_matches(['[', '(', '{']);
        let name = after_bracket.split([']', ')', '}', '#', ';']).next();
        self.suggest_section(name.unwrap_or_default().trim())
    }

    /// Suggests an option for the first word of a line without a separator.
    pub(crate) fn suggest_for_line(&mut self, group: &str, line: &str) -> String {
        let word = line.split_whitespace().next().unwrap_or_default();
        self.within_budget(|| match similar_names_in_section(group, word).as_slice() {
            [] => String::new(),
            several => format!("; did you mean {}", several.join(" or ")),
        })
    }

    /// Computes a suggestion, or returns an empty one once `HINTS_MAX` have been requested.
    fn within_budget(&mut self, hint: impl FnOnce() -> String) -> String {
        self.requested += 1;
        if self.requested <= HINTS_MAX {
            hint()
        } else {
            String::new()
        }
    }
}

/// Suggests, in order of preference: the same name in another section, similar names in this section, or similar names
/// in other sections.
fn option_suggestion(group: &str, name: &str) -> String {
    if let Some(hint) = suggest_in_other_sections(&[name]) {
        return hint;
    }
    let similar_here = similar_names_in_section(group, name);
    if let [only] = similar_here.as_slice() {
        return format!("; did you mean {only}");
    }
    if !similar_here.is_empty() {
        return format!("; did you mean one of {}", similar_here.join(", "));
    }
    let similar_anywhere = all_nearest(name, OPTIONS.iter().map(|spec| spec.name));
    suggest_in_other_sections(&similar_anywhere).unwrap_or_default()
}

/// Suggests every option that has one of these names, with its section. The complete message then reads
/// `unknown option here; did you mean [compute] ping_count`.
fn suggest_in_other_sections(names: &[&str]) -> Option<String> {
    let matching = OPTIONS.iter().filter(|spec| names.contains(&spec.name));
    let titles: Vec<String> = matching.map(OptionSpec::title).collect();
    if titles.is_empty() {
        return None;
    }
    Some(format!(" here; did you mean {}", titles.join(" or ")))
}

/// Returns the most similar names in a section, among current, deprecated and foreign options.
fn similar_names_in_section(group: &str, name: &str) -> Vec<&'static str> {
    let current_names = OPTIONS
        .iter()
        .filter(|spec| same_group(spec.group, group))
        .map(|spec| spec.name);
    let deprecated_names = OPTIONS
        .iter()
        .flat_map(|spec| spec.deprecated)
        .filter(|(old_group, _)| same_group(old_group, group))
        .map(|(_, name)| *name);
    let candidates = current_names
        .chain(deprecated_names)
        .chain(foreign::options_in(group));
    all_nearest(name, candidates)
}

/// Returns `name` if it looks like a valid name. Otherwise returns a placeholder that gives only its length, because a
/// stray line may contain a secret.
pub(super) fn name_for_message(name: &str) -> String {
    let count = name.chars().count();
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || "_-.:/".contains(c);
    if count <= NAME_CHARS_MAX && name.chars().all(is_name_char) {
        name.to_owned()
    } else {
        format!("(a name of {count} characters)")
    }
}

/// Maps `OS_COMPUTE__PING_COUNT` to `[compute] ping_count`. Returns `None` for variables of any other form.
pub(crate) fn option_of_variable(variable: &str) -> Option<(String, String)> {
    let (group, name) = variable.strip_prefix("OS_")?.split_once("__")?;
    // `DEFAULT` is the only section whose name is in upper case.
    let group = if group == DEFAULT {
        group.to_owned()
    } else {
        group.to_lowercase()
    };
    Some((group, name.to_lowercase()))
}

/// Returns the option that is set by a credential named `<group>.<option>`. A name without a group refers to
/// `[DEFAULT]`.
pub(crate) fn option_of_credential(credential: &str) -> Option<&'static OptionSpec> {
    let (group, name) = credential.split_once('.').unwrap_or((DEFAULT, credential));
    find_by_any_name(group, name).map(|(spec, _)| spec)
}

/// Maps the original sample's misspelling of `DEFAULT` to the correct name. Other names are unchanged.
pub(crate) fn corrected_section(name: &str) -> &str {
    match name {
        MISSPELT_DEFAULT => DEFAULT,
        name => name,
    }
}

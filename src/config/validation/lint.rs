//! Reports syntax errors and unknown, deprecated, repeated or unused names in configuration sources.
//!
//! A foreign section or option is one that Ceilometer or another OpenStack component defines, but this project does not
//! use. Such names are expected in a shared configuration file, so most are only listed in one note. An unknown name is
//! neither ours nor foreign, and is probably a typo.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeSet, HashMap};

use super::names::{
    self, Hints, MISSPELT_DEFAULT, corrected_section, is_own_section, name_for_message,
};
use super::problem::{Problem, Severity};
use crate::input::ini::{Document, Entry, InvalidLine, SyntaxError, SyntaxErrorKind};
use crate::input::layers::{CONNECTION_PARAMETERS, OVERRIDING_OPTIONS};
use crate::input::origin::Origin;
use crate::input::secret_text::SecretText;
use crate::input::sources::{Assignment, IniFile};
use crate::schema::foreign;
use crate::schema::lookup::find_by_any_name;
use crate::schema::options::{OPTIONS, Settings};
use crate::schema::spec::{DEFAULT, Form, OptionSpec, group_key};

/// Collects the problems of all sources.
#[derive(Default)]
pub(crate) struct Linter {
    strict: bool,
    hints: Hints,
    problems: Vec<Problem>,
    /// The titles of the foreign sections that are ignored as a whole.
    ignored_sections: BTreeSet<String>,
    /// The titles of the foreign options that are ignored in other sections.
    ignored_options: BTreeSet<String>,
}

impl Linter {
    /// Creates a linter. With `strict`, unknown names are errors instead of warnings.
    pub(crate) fn new(strict: bool) -> Self {
        Linter {
            strict,
            ..Linter::default()
        }
    }

    /// Checks the syntax, sections and option names of one configuration file.
    pub(crate) fn check_file(&mut self, source: &IniFile) {
        let file = &*source.path.to_string_lossy();
        self.check_syntax(file, &source.document);
        self.check_sections(file, &source.document);
        for entry in source.unsupported_entries() {
            self.check_unsupported_option(file, corrected_section(&entry.section), entry);
        }
        let assignments = source.assignments();
        self.check_values(file, &assignments);
        self.check_deprecated_names(file, &assignments);
    }

    /// Warns about each option that is set under a deprecated name.
    fn check_deprecated_names(&mut self, file: &str, assignments: &[Assignment<'_>]) {
        for line in assignments.iter().filter(|line| line.is_deprecated) {
            let mut message = format!("deprecated, use {}", line.spec.title());
            if line.is_shadowed {
                message.push_str(", which is also set and takes precedence");
            }
            let title = format!("[{}] {}", line.entry.section, line.entry.key);
            self.report(Severity::Warning, message, file, line.entry.line, title);
        }
    }

    /// Reports credentials that cannot be read, or whose names match no option.
    pub(crate) fn check_credentials(&mut self, credentials: &[SecretText]) {
        for file in credentials {
            let name = file.name();
            match (names::option_of_credential(&name), file.text()) {
                (Some(_), Ok(_)) => {}
                (Some(spec), Err(message)) => {
                    let problem = Problem::new(Severity::Error, message);
                    let problem =
                        problem.about_option_from(Some(&Origin::Credential(name)), spec.title());
                    self.problems.push(problem);
                }
                (None, _) => {
                    let hint = self.hints.suggest_credential(&name);
                    let message =
                        format!("unknown credential, expected the name <group>.<option>{hint}");
                    self.report_unknown_name(
                        message,
                        format!("credential {}", name_for_message(&name)),
                    );
                }
            }
        }
    }

    /// Reports `OS_<GROUP>__<OPTION>` variables that seem meant for this project but match no option.
    pub(crate) fn check_environment(&mut self, variables: &[(String, String)]) {
        for (variable, _) in variables {
            let Some((group, name)) = names::option_of_variable(variable) else {
                continue;
            };
            if find_by_any_name(&group, &name).is_some() || foreign::is_option(&group, &name) {
                continue;
            }
            // Other OpenStack services use the same form, so a variable is reported only if it seems meant for us.
            if is_own_section(&group) || OPTIONS.iter().any(|spec| spec.name == name) {
                let message = format!("unknown option{}", self.hints.suggest_option(&group, &name));
                self.report_unknown_name(message, name_for_message(variable));
            }
        }
    }

    /// Adds one note that lists all ignored foreign names, and returns the collected problems.
    pub(crate) fn finish(mut self) -> Vec<Problem> {
        let ignored: Vec<String> = self
            .ignored_sections
            .into_iter()
            .chain(self.ignored_options)
            .collect();
        if !ignored.is_empty() {
            let message = format!(
                "unused sections and options are ignored: {}",
                ignored.join(", ")
            );
            self.problems.push(Problem::new(Severity::Note, message));
        }
        self.problems
    }

    fn severity_of_unknown(&self) -> Severity {
        if self.strict {
            Severity::Error
        } else {
            Severity::Warning
        }
    }

    fn report_unknown_name(&mut self, message: String, about: String) {
        let problem = Problem::new(self.severity_of_unknown(), message);
        self.problems.push(problem.about(about));
    }

    /// Adds a problem about a section or an option in a line of a file.
    fn report(
        &mut self,
        severity: Severity,
        message: impl Into<String>,
        file: &str,
        line: usize,
        about: String,
    ) {
        let problem = Problem::new(severity, message).in_file(file, Some(line));
        self.problems.push(problem.about(about));
    }

    /// Reports syntax errors, each with a suggested correction if one is found.
    fn check_syntax(&mut self, file: &str, document: &Document) {
        for error in &document.syntax_errors {
            let hint = self.suggest_correction(error);
            let problem = Problem::new(Severity::Error, format!("{}{hint}", error.kind));
            self.problems.push(problem.in_file(file, Some(error.line)));
        }
    }

    /// Returns a suffix such as `; did you mean [compute]` for the message of a syntax error, or an empty string.
    fn suggest_correction(&mut self, error: &SyntaxError) -> String {
        let Some(InvalidLine { section, text }) = &error.context else {
            return String::new();
        };
        match error.kind {
            SyntaxErrorKind::UnclosedHeader | SyntaxErrorKind::UnopenedHeader => {
                self.hints.suggest_for_header(text)
            }
            SyntaxErrorKind::NoSeparator => self
                .hints
                .suggest_for_line(corrected_section(section), text),
            _ => String::new(),
        }
    }

    /// Reports each unknown section once.
    fn check_sections(&mut self, file: &str, document: &Document) {
        // keystonemiddleware reads its options from the section that `auth_section` names, so that section is not
        // unknown.
        let auth_sections: BTreeSet<&str> = document
            .entries
            .iter()
            .filter(|entry| entry.key == "auth_section")
            .map(|entry| entry.value.as_str())
            .collect();
        let mut seen = BTreeSet::new();
        for section in &document.sections {
            let name = section.name.as_str();
            let is_repeated = !seen.insert(name);
            if is_repeated || auth_sections.contains(name) || names::is_known_section(name) {
                continue;
            }
            let (severity, message) = if section.name == MISSPELT_DEFAULT {
                // The original installation's sample file has this typo, so files copied from it must load even in strict mode.
                let message = format!("unknown section, read as [{DEFAULT}]; correct the header");
                (Severity::Warning, message)
            } else {
                let hint = self.hints.suggest_section(&section.name);
                let message = format!("unknown section, its options are ignored{hint}");
                (self.severity_of_unknown(), message)
            };
            let title = format!("[{}]", name_for_message(&section.name));
            self.report(severity, message, file, section.line, title);
        }
    }

    /// Reports options that are set twice in one file, and values with suspicious content.
    fn check_values(&mut self, file: &str, assignments: &[Assignment<'_>]) {
        let mut line_by_option = HashMap::new();
        for Assignment { spec, entry, .. } in assignments.iter().filter(|line| !line.is_shadowed) {
            if let Some((severity, message)) = suspicious_content(spec, entry) {
                self.report(severity, message, file, entry.line, spec.title());
            }
            let earlier_line = line_by_option.insert(spec.key(), entry.line);
            let is_repeatable = spec.form == Form::Multi;
            if !is_repeatable && let Some(line) = earlier_line {
                let message = format!("duplicate option; overrides the value on line {line}");
                self.report(Severity::Warning, message, file, entry.line, spec.title());
            }
        }
    }

    /// Handles an entry that sets none of this project's options. It is reported if an operator would expect an effect,
    /// or if it is an unknown name in one of this project's sections.
    fn check_unsupported_option(&mut self, file: &str, group: &str, entry: &Entry) {
        let title = || format!("[{group}] {}", name_for_message(&entry.key));
        if let Some(advice) = foreign::advice_for_unsupported(group, &entry.key, &entry.value) {
            let message = format!("ignored: {advice}");
            self.report(Severity::Warning, message, file, entry.line, title());
        } else if foreign::is_option(group, &entry.key) {
            self.list_as_ignored(group, &entry.key);
        } else if is_own_section(group) {
            let hint = self.hints.suggest_option(group, &entry.key);
            let message = format!("unknown option{hint}");
            self.report(
                self.severity_of_unknown(),
                message,
                file,
                entry.line,
                title(),
            );
        }
    }

    /// Remembers another service's option for the note that lists everything ignored, unless it has an effect.
    fn list_as_ignored(&mut self, group: &str, name: &str) {
        if foreign_option_has_effect(group, name) {
            return;
        }
        if foreign::is_section(group) {
            self.ignored_sections
                .insert(format!("[{}]", name_for_message(group)));
        } else {
            self.ignored_options
                .insert(format!("[{group}] {}", name_for_message(name)));
        }
    }
}

/// Whether we honour an option although it belongs to another service. `connection_parameters` is appended to the
/// database URL, and a few others override one of our options, as `metering_connection` overrides `connection`.
fn foreign_option_has_effect(group: &str, name: &str) -> bool {
    let group = group_key(group);
    let overrides_ours = OVERRIDING_OPTIONS
        .iter()
        .any(|option| option.group == group && option.name == name);
    overrides_ours || (group.as_str(), name) == CONNECTION_PARAMETERS
}

/// Detects probably unintended content in a value: invalid UTF-8 or an inline comment.
fn suspicious_content(spec: &OptionSpec, entry: &Entry) -> Option<(Severity, &'static str)> {
    // Bytes that are not UTF-8 were replaced by U+FFFD when the file was read.
    if entry.value.contains(char::REPLACEMENT_CHARACTER) {
        // An altered secret cannot work. Repeatable options hold URLs and commands, which may contain one.
        let may_be_secret = spec.form.is_secret() || spec.form == Form::Multi;
        let severity = if may_be_secret {
            Severity::Error
        } else {
            Severity::Warning
        };
        Some((severity, "invalid UTF-8; save the file as UTF-8"))
    } else if !entry.is_quoted && has_comment(spec, &entry.value) {
        Some((
            Severity::Warning,
            "inline comments are not supported, so this one is part of the value; move it to its \
             own line, or quote the value if the # or ; is intended",
        ))
    } else {
        None
    }
}

/// Whether a value seems to contain a comment, which oslo.config keeps as part of the value.
fn has_comment(spec: &OptionSpec, text: &str) -> bool {
    let markers: &[char] = match spec.form {
        // Semicolons are common in arguments.
        Form::Command | Form::Multi => &['#'],
        _ => &['#', ';'],
    };
    // In a host name, a marker is suspicious at any position.
    if spec.key() == Settings::host.key() {
        return text.contains(markers);
    }
    // `option = #value` looks like a value that was commented out. A secret, however, may start with any character.
    if text.starts_with(markers) && !spec.form.is_secret() {
        return true;
    }
    // Otherwise a marker counts only next to whitespace: in `4 #pings` or `4# pings`, but not in `a#b`.
    text.match_indices(markers).any(|(position, marker)| {
        let (before, from_marker) = text.split_at(position);
        let after = from_marker.strip_prefix(marker).unwrap_or_default();
        before.ends_with(char::is_whitespace) || after.starts_with(char::is_whitespace)
    })
}

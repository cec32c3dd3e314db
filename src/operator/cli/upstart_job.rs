//! Extracts a Ceilometer daemon's command line from an upstart job, without running the job.
//!
//! A job is a file such as `/etc/init/ceilometer-polling-ha.conf`. It mixes upstart's stanzas (`env`, `chdir`, `exec`)
//! with shell script. This module is no shell parser: it follows plain variable assignments, and looks for the line
//! that starts the daemon. What it cannot evaluate, such as an assignment inside an `if`, becomes a note for the
//! operator.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::path::PathBuf;

use ha_config::Scope;
use ha_config::lookup::find_by_any_name;
use ha_config::spec::{DEFAULT, Form, OptionSpec};

/// Maximum length of a variable's value, in bytes. A longer variable is not expanded, so that repeated self-references
/// cannot exhaust memory.
const VARIABLE_BYTES_MAX: usize = 4096;

/// The arguments that an upstart job passes to its daemon.
#[derive(Debug, Default)]
pub(super) struct Job {
    /// The daemon that the job starts, if it can be identified.
    pub(super) scope: Option<Scope>,
    /// The configuration files and directories, in the order in which oslo.config reads them.
    pub(super) sources: Vec<Source>,
    /// The other command-line options, in the syntax of a configuration file.
    pub(super) overrides: String,
    /// Notes on settings that could not be converted. They omit the values, which may be secrets.
    pub(super) notes: Vec<String>,
}

/// The argument of `--config-file` or `--config-dir`.
#[derive(Debug)]
pub(super) enum Source {
    File(PathBuf),
    Directory(PathBuf),
}

impl Job {
    /// Reads a job file, and converts the arguments of the command that starts the daemon.
    pub(super) fn parse(text: &str) -> Self {
        let mut script = Script::default();
        // Join lines that are continued with a backslash, and cut off each line's trailing comment.
        for line in text.replace("\\\n", " ").lines() {
            script.read_line(line.split(" #").next().unwrap_or_default().trim());
        }

        let mut job = Job {
            notes: script.notes,
            ..Job::default()
        };
        match daemon_command(&script.commands) {
            Some(words) => job.read_command(words),
            None => job
                .notes
                .push("the job's daemon command was not found".to_owned()),
        }
        // Relative paths are relative to the job's `chdir`.
        for Source::File(path) | Source::Directory(path) in &mut job.sources {
            *path = script.directory.join(&*path);
        }
        job
    }

    /// Finds the daemon's arguments among the words of its command, and applies each option.
    fn read_command(&mut self, words: &[String]) {
        self.scope = words.iter().rev().find_map(|word| daemon_named_by(word));
        let mut arguments = daemon_arguments(words).peekable();
        while let Some(argument) = arguments.next() {
            let (flag, attached_value) = argument.split_once('=').unwrap_or((argument, ""));
            self.note_if_variable(flag);
            if !flag.starts_with('-') {
                continue;
            }
            // An option's possible values are the text after `=`, and all words up to the next option.
            let mut values = vec![attached_value];
            while let Some(value) = arguments.next_if(|word| !word.starts_with('-')) {
                values.push(value);
            }
            values.retain(|value| !value.is_empty());
            self.read_option(flag, &values);
        }
    }

    /// Adds a note if `word` is a variable that could not be expanded.
    fn note_if_variable(&mut self, word: &str) {
        if word.starts_with('$') {
            self.notes
                .push(format!("the job's arguments in {word} are unknown"));
        }
    }

    /// Applies one command-line option, which may not need all of `values`.
    fn read_option(&mut self, flag: &str, values: &[&str]) {
        let name = match flag {
            "-d" => "debug".to_owned(),
            "-v" => "verbose".to_owned(),
            _ => flag.trim_start_matches('-').replace('-', "_"),
        };
        let first_value = values.first().copied().unwrap_or_default();
        let used_count = match name.as_str() {
            "config_file" => {
                self.sources.push(Source::File(first_value.into()));
                1
            }
            "config_dir" => {
                self.sources.push(Source::Directory(first_value.into()));
                1
            }
            _ => self.add_override(flag, &name, values),
        };
        // A variable among the remaining words may hide further options, as in `--debug $EXTRA_ARGS`.
        for word in values.iter().skip(used_count) {
            self.note_if_variable(word);
        }
    }

    /// Converts a command-line option to a line of configuration, or adds a note if that is not possible. Returns how
    /// many of `values` the option uses.
    fn add_override(&mut self, flag: &str, name: &str, values: &[&str]) -> usize {
        // oslo.config turns a Boolean option off with the prefix `no`, as in `--nodebug`.
        let negated_option = name.strip_prefix("no").and_then(find_option);
        let is_turned_on = negated_option.is_none();
        let option = find_option(name).or(negated_option);
        // A Boolean option takes no word as its value, a list takes all of them, and any other option takes one.
        let (value, used_count) = match option.map(|spec| spec.form) {
            Some(Form::Bool) => (is_turned_on.to_string(), 0),
            Some(Form::List) => (values.join(", "), values.len()),
            _ => (values.first().copied().unwrap_or_default().to_owned(), 1),
        };
        let depends_on_shell = value.contains(['$', '`']);
        if let Some(spec) = option
            && !depends_on_shell
        {
            self.overrides += &format!("[{}]\n{} = {value}\n", spec.group, spec.name);
        } else {
            self.notes
                .push(format!("the job's option {flag} was not converted"));
        }
        used_count
    }
}

/// Looks up an option in the two groups whose options are converted.
fn find_option(name: &str) -> Option<&'static OptionSpec> {
    let found = find_by_any_name(DEFAULT, name);
    let found = found.or_else(|| find_by_any_name("service_credentials", name));
    found.map(|(spec, _rank)| spec)
}

/// What the lines of a job file have established so far.
#[derive(Default)]
struct Script {
    variables: BTreeMap<String, String>,
    /// The argument of `chdir`.
    directory: PathBuf,
    /// The number of `if` and `case` blocks around the current line.
    open_blocks: usize,
    /// The words of each line that may be the one that starts the daemon.
    commands: Vec<Vec<String>>,
    /// See [`Job::notes`].
    notes: Vec<String>,
}

impl Script {
    /// Processes one trimmed line.
    fn read_line(&mut self, line: &str) {
        let (keyword, _) = split_first_word(line);
        let is_prose = keyword.starts_with('#') || matches!(keyword, "description" | "author");
        if is_prose {
            return;
        }
        let words = split_words(&expand_variables(line, &self.variables));

        // A block may begin and end on this line, so its end is counted only afterwards.
        if has_any_word(&words, &["if", "case"]) {
            self.open_blocks += 1;
        }
        let is_conditional = self.open_blocks > 0 || has_any_word(&words, &["&&", "||"]);
        if has_any_word(&words, &["fi", "esac"]) {
            self.open_blocks = self.open_blocks.saturating_sub(1);
        }

        match classify_line(line, &words, is_conditional) {
            Line::SourcesFile(file) => self
                .notes
                .push(format!("the job sources {file}, which was not read")),
            Line::Command => self.commands.push(words),
            Line::ChangesDirectory(directory) => self.directory = directory.into(),
            Line::Assignment { name, value } => self.assign(name, value, is_conditional),
            Line::AssignmentAfterTest => self.note_conditional_flags(&words),
            Line::Other => {}
        }
    }

    /// Sets a variable, or adds a note if the assignment cannot be converted.
    fn assign(&mut self, name: &str, value: &str, is_conditional: bool) {
        let value = split_words(&expand_variables(value, &self.variables)).join(" ");
        // A variable such as `OS_USERNAME` may configure the daemon through its environment.
        if name.starts_with("OS_") {
            self.notes
                .push(format!("the job sets {name}, which was not converted"));
        } else if is_conditional {
            self.notes.push(format!(
                "the job sets {name} conditionally, which was not converted"
            ));
        } else if value.len() <= VARIABLE_BYTES_MAX {
            self.variables.insert(name.to_owned(), value);
        }
    }

    /// Adds a note for each flag in a conditional assignment, since the condition cannot be evaluated here.
    fn note_conditional_flags(&mut self, words: &[String]) {
        for word in words.iter().filter(|word| word.starts_with("--")) {
            let flag = word.split('=').next().unwrap_or_default();
            self.notes.push(format!(
                "the job adds {flag} conditionally, which was not converted"
            ));
        }
    }
}

/// The kinds of line in a job file, each with an example.
enum Line<'a> {
    /// `. /etc/default/ceilometer`
    SourcesFile(String),
    /// `exec ceilometer-collector`, or any command with an option such as `--config-file`.
    Command,
    /// `chdir /var/run`
    ChangesDirectory(&'a str),
    /// `ARGS="--debug"`, also after `env` or `export`.
    Assignment {
        name: &'a str,
        value: &'a str,
    },
    /// `[ -n "$DEBUG" ] && ARGS="$ARGS --debug"`
    AssignmentAfterTest,
    Other,
}

/// Returns the first kind that fits a line. `words` are the line's words, with their variables expanded.
fn classify_line<'a>(line: &'a str, words: &[String], is_conditional: bool) -> Line<'a> {
    if let Some(file) = sourced_file(words) {
        return Line::SourcesFile(file.clone());
    }
    if has_any_word(words, &["exec"]) {
        return Line::Command;
    }
    let statement = match split_first_word(line) {
        ("chdir", directory) => return Line::ChangesDirectory(directory),
        ("env" | "export", assignment) => assignment,
        _ => line,
    };
    if let Some((name, value)) = statement.split_once('=')
        && is_variable_name(name)
    {
        return Line::Assignment { name, value };
    }
    if is_conditional && line.contains("=\"") {
        return Line::AssignmentAfterTest;
    }
    if line.contains("--config-") {
        return Line::Command;
    }
    Line::Other
}

/// Returns a line's first word and the trimmed rest.
fn split_first_word(line: &str) -> (&str, &str) {
    let (first, rest) = line.split_once([' ', '\t']).unwrap_or((line, ""));
    (first, rest.trim())
}

fn has_any_word(words: &[String], wanted: &[&str]) -> bool {
    words.iter().any(|word| wanted.contains(&word.as_str()))
}

/// Selects the command that starts the daemon, since the job's pre-start and post-stop scripts may contain others. The
/// best match names both a Ceilometer daemon and a `--config-` option. Failing that, the option alone is enough, and
/// then the name alone. Of equally good matches, the last one wins.
fn daemon_command(commands: &[Vec<String>]) -> Option<&Vec<String>> {
    let names_config = |words: &[String]| words.iter().any(|word| word.starts_with("--config-"));
    let names_daemon = |words: &[String]| words.iter().any(|word| daemon_named_by(word).is_some());
    commands
        .iter()
        .rfind(|words| names_daemon(words) && names_config(words))
        .or_else(|| commands.iter().rfind(|words| names_config(words)))
        .or_else(|| commands.iter().rfind(|words| names_daemon(words)))
}

/// Returns the words of a command that are passed to the daemon.
fn daemon_arguments(words: &[String]) -> impl Iterator<Item = &String> {
    // The options before `--` or the daemon's name belong to a wrapper such as start-stop-daemon or su.
    let separator = words.iter().position(|word| word == "--");
    let daemon = words
        .iter()
        .position(|word| daemon_named_by(word).is_some());
    let start = separator.or(daemon).map_or(0, |index| index + 1);
    // The daemon's arguments end at a redirection, a pipe or `&`.
    words
        .iter()
        .skip(start)
        .take_while(|word| !word.contains(['>', '|', '&']))
}

/// Returns the kind of Ceilometer daemon that a word names, if any.
fn daemon_named_by(word: &str) -> Option<Scope> {
    // Keep only the program's name from a word such as `--exec=/usr/bin/ceilometer-collector`.
    let name = word
        .rsplit(['/', '='])
        .next()?
        .strip_prefix("ceilometer-")?;
    match name.trim_end_matches("-ha") {
        "collector" => Some(Scope::Collector),
        "polling" | "agent-compute" => Some(Scope::Agent),
        _ => None,
    }
}

/// Returns the word after `.` or `source`, as in `. /etc/default/ceilometer`.
fn sourced_file(words: &[String]) -> Option<&String> {
    let command = words
        .iter()
        .position(|word| word == "." || word == "source")?;
    words.get(command + 1)
}

fn is_name_character(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

fn is_variable_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(is_name_character)
}

/// Splits a line into words. Quoting is ignored, so that a command nested in `su -c "…"` is split as well.
fn split_words(line: &str) -> Vec<String> {
    let line = line.replace(['"', '\''], "");
    let words = line
        .split_whitespace()
        .map(|word| word.trim_end_matches(';'));
    words.map(str::to_owned).collect()
}

/// Replaces `$NAME` and `${NAME}`, and keeps the references that it cannot resolve.
fn expand_variables(line: &str, variables: &BTreeMap<String, String>) -> String {
    let mut parts = line.split('$');
    let mut expanded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (name, rest) = split_variable_name(part);
        if let Some(value) = variables.get(name)
            && expanded.len() <= VARIABLE_BYTES_MAX
        {
            expanded.push_str(value);
            expanded.push_str(rest);
        } else {
            expanded.push('$');
            expanded.push_str(part);
        }
    }
    expanded
}

/// Splits the text after a `$` into the variable's name and the rest. `{DIR}/a` and `DIR/a` both give `DIR` and `/a`.
fn split_variable_name(text: &str) -> (&str, &str) {
    if let Some(after_brace) = text.strip_prefix('{')
        && let Some(name_and_rest) = after_brace.split_once('}')
    {
        return name_and_rest;
    }
    let name_length = text.find(|c| !is_name_character(c)).unwrap_or(text.len());
    text.split_at(name_length)
}

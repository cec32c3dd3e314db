//! Generates the reference of commands and flags from the programs' `--help`.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;

use super::{assert_generated, sentence};

const PROGRAMS: [&str; 4] = [
    env!("CARGO_BIN_EXE_compute-ha"),
    env!("CARGO_BIN_EXE_ceilometer-polling-ha"),
    env!("CARGO_BIN_EXE_ceilometer-collector-ha"),
    env!("CARGO_BIN_EXE_ceilometer-ha-standalone"),
];

/// clap indents a flag or a subcommand by at most this much, and the further lines of its help by more.
const ENTRY_INDENT: usize = 6;

#[test]
fn documented_commands_match_the_programs() {
    let helps = PROGRAMS.map(|program| Help::of(program, &[]));
    let mut shared = helps[0].flags.clone();
    shared.retain(|flag| helps.iter().all(|help| help.flags.contains(flag)));
    let sections = PROGRAMS.map(|program| section(program, &[], &shared));
    assert_generated(
        "docs/reference/commands.md",
        &[
            ("shared", flag_list(&shared)),
            ("commands", sections.concat()),
        ],
    );
}

/// Describes a command and, recursively, its subcommands. Flags in `described` are left out.
fn section(program: &str, words: &[&str], described: &[Entry]) -> String {
    let mut help = Help::of(program, words);
    let file = Path::new(program).file_name().unwrap().to_str().unwrap();
    let name = [&[file], words].concat().join(" ");
    let level = if words.is_empty() { "##" } else { "###" };
    let mut text = format!("\n{level} {name}\n\n");
    for paragraph in help.about.split("\n\n") {
        writeln!(text, "{}\n", sentence(paragraph)).unwrap();
    }
    writeln!(text, "```text\n{}\n```\n", help.usage).unwrap();
    help.flags.retain(|flag| !described.contains(flag));
    if !help.flags.is_empty() {
        writeln!(text, "{}", flag_list(&help.flags)).unwrap();
    }
    let described = [described, &help.flags].concat();
    let mut subsections = String::new();
    for (heading, commands) in &help.commands {
        let mut links = Vec::new();
        for command in commands {
            let anchor = format!("{name} {command}").replace(' ', "-");
            links.push(format!("[`{command}`](#{anchor})"));
            let words = [words, &[command.as_str()]].concat();
            subsections += &section(program, &words, &described);
        }
        writeln!(text, "**{heading}:** {}\n", links.join(", ")).unwrap();
    }
    format!("{}\n{subsections}", text.trim_end())
}

fn flag_list(flags: &[Entry]) -> String {
    let mut list = String::new();
    for Entry { name, lines } in flags {
        assert!(!lines.is_empty(), "{name} has no help");
        let lines = lines.iter().filter(|line| *line != "Possible values:");
        let help = Vec::from_iter(lines.map(|line| flag_help(line))).join(" ");
        writeln!(list, "- `{name}`: {help}").unwrap();
    }
    list
}

/// Converts one line of a flag's help: its default, one of its possible values, or plain text.
fn flag_help(line: &str) -> String {
    let default = line
        .strip_prefix("[default: ")
        .and_then(|it| it.strip_suffix(']'));
    let value = line.strip_prefix("- ").and_then(|it| it.split_once(": "));
    match (default, value) {
        (Some(default), _) => format!("Default: `{default}`."),
        (_, Some((value, meaning))) => format!("`{value}`: {}", sentence(meaning.trim())),
        _ => sentence(line),
    }
}

/// The parsed output of `--help`, without the flags and the subcommand that clap adds.
struct Help {
    about: String,
    usage: String,
    /// The positional arguments and the flags.
    flags: Vec<Entry>,
    /// The names of the subcommands, by heading.
    commands: Vec<(String, Vec<String>)>,
}

/// A flag, argument or subcommand with the lines of its help.
#[derive(Clone, PartialEq)]
struct Entry {
    name: String,
    lines: Vec<String>,
}

impl Help {
    fn of(program: &str, words: &[&str]) -> Help {
        let mut command = Command::new(program);
        // The width keeps clap from wrapping lines.
        command.env_clear().env("COLUMNS", "10000");
        let output = command.args(words).arg("--help").output().unwrap();
        assert!(output.status.success(), "{command:?} failed: {output:?}");
        let text = String::from_utf8(output.stdout).unwrap();
        let (about, rest) = text.split_once("\n\nUsage: ").unwrap();
        let (usage, lists) = rest.split_once("\n\n").unwrap();
        let mut help = Help {
            about: about.to_owned(),
            usage: Vec::from_iter(usage.lines().map(str::trim)).join("\n"),
            flags: Vec::new(),
            commands: Vec::new(),
        };
        for (heading, mut entries) in entries_by_heading(lists) {
            entries.retain(|it| !matches!(&*it.name, "help" | "-h, --help" | "-V, --version"));
            if matches!(heading, "Arguments" | "Options") {
                help.flags.extend(entries);
            } else {
                let names = entries.into_iter().map(|entry| entry.name);
                help.commands.push((heading.to_owned(), names.collect()));
            }
        }
        help
    }
}

/// Parses clap's lists, in which an entry's help is either beside its name or below it.
fn entries_by_heading(text: &str) -> Vec<(&str, Vec<Entry>)> {
    let mut lists: Vec<(&str, Vec<Entry>)> = Vec::new();
    for line in text.lines().filter(|line| !line.trim().is_empty()) {
        let indent = line.len() - line.trim_start().len();
        if indent == 0 {
            let heading = line.strip_suffix(':');
            let heading = heading.unwrap_or_else(|| panic!("{line:?} is not a heading"));
            lists.push((heading, Vec::new()));
            continue;
        }
        let (_, entries) = lists.last_mut().unwrap();
        let mut help = line.trim();
        if indent <= ENTRY_INDENT {
            let (name, beside) = help.split_once("  ").unwrap_or((help, ""));
            let (name, lines) = (name.to_owned(), Vec::new());
            entries.push(Entry { name, lines });
            help = beside;
        }
        // Below a flag, clap puts notes such as the default on lines of their own. Split them off in both layouts, so
        // that a shared flag compares equal.
        let help = help
            .replace(" [default: ", "\n[default: ")
            .replace(" [possible values: ", "\n[possible values: ");
        let lines = help.lines().map(|line| line.trim().to_owned());
        let entry = entries.last_mut().unwrap();
        entry.lines.extend(lines.filter(|line| !line.is_empty()));
    }
    lists
}

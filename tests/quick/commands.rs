//! Passes every command that our messages, manual and playbook suggest to the parser of its program.

use std::fs;
use std::path::Path;

use clap::CommandFactory;

#[allow(dead_code)] // Of each program, only the parser is used.
#[path = "../../src/bin/ceilometer-polling-ha.rs"]
mod agent;
#[allow(dead_code)]
#[path = "../../src/bin/ceilometer-collector-ha.rs"]
mod collector;
#[allow(dead_code)]
#[path = "../../src/bin/compute-ha.rs"]
mod compute_ha;
#[allow(dead_code)]
#[path = "../../src/bin/ceilometer-ha-standalone.rs"]
mod standalone;

/// The files and directories whose text reaches an operator.
const SOURCES: [&str; 8] = [
    "src",
    "docs",
    "packaging",
    "tests/real-cloud/README.md",
    "README.md",
    "CONTRIBUTING.md",
    "ceilometer_ha.conf",
    "pipeline_ha.yaml",
];

/// The words with which a sentence continues after a command that has no backticks.
const CONNECTIVES: [&str; 14] = [
    "and", "as", "for", "has", "if", "in", "is", "on", "once", "or", "shows", "then", "to", "with",
];

/// Placeholders that must become a number or an address. Others, such as `HOST`, are valid as they are.
const PLACEHOLDERS: [(&str, &str); 5] = [
    ("ID", "1"),
    ("NUMBER", "1"),
    ("N", "1"),
    ("PORT", "4999"),
    ("ADDRESS", "127.0.0.1:4999"),
];

fn programs() -> [clap::Command; 4] {
    [
        agent::Args::command(),
        collector::Args::command(),
        compute_ha::Args::command(),
        standalone::Args::command(),
    ]
}

fn files_below(path: &Path) -> Vec<String> {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flat_map(|it| files_below(&it.unwrap().path()))
            .collect(),
        Err(_) => vec![path.display().to_string()],
    }
}

/// Returns the lines that can reach an operator, and whether each is a message or an example, as opposed to prose.
fn lines_of(file: &str, text: &str) -> Vec<(String, bool)> {
    let is_rust = file.ends_with(".rs");
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let mut parts = code.split("\\\n");
    let first = parts.next().unwrap().to_owned();
    let joined = parts.fold(first, |text, part| text + part.trim_start());
    let (mut lines, mut is_in_block) = (Vec::new(), false);
    for line in joined.lines().map(str::trim) {
        is_in_block ^= line.starts_with("```");
        // A synopsis in the reference of commands.
        if line.contains(" [OPTIONS]") {
            continue;
        }
        if !is_rust {
            let is_prose = if file.ends_with(".md") {
                !is_in_block
            } else {
                line.starts_with('#')
            };
            lines.push((line.to_owned(), !is_prose));
        } else if line.starts_with("///") {
            // Doc comments become help texts.
            lines.push((line.to_owned(), false));
        } else if !line.starts_with("//") {
            let line = line.replace("\\\"", "'").replace("\\n", "\"");
            lines.extend(line.split('"').map(|it| (it.to_owned(), true)));
        }
    }
    lines
}

/// Splits the arguments as a shell would, and fills in placeholders. The command ends at a comment or an operator, and
/// unless it `is_delimited`, where its sentence continues.
fn words(text: &str, is_delimited: bool) -> Vec<String> {
    let (mut words, mut word, mut quote, mut depth) = (Vec::new(), String::new(), None, 0);
    for letter in text.chars() {
        match (letter, quote) {
            ('{', _) => depth += 1,
            ('}', _) if depth > 0 => {
                depth -= 1;
                word.extend((depth == 0).then_some('1'));
            }
            _ if depth > 0 => {}
            (_, Some(open)) if letter == open => quote = None,
            (_, Some(_)) => word.push(letter),
            ('\'' | '"', _) if word.is_empty() || word.ends_with('=') => quote = Some(letter),
            ('#' | '|' | '&' | '>' | '<' | ';' | '\'' | '"', _) => break,
            (',' | '(' | ')' | '，' | '。' | '；', _) if !is_delimited => break,
            ('[' | ']', _) => {}
            (' ', _) if !is_delimited && word.ends_with(['.', ':']) => break,
            (' ', _) => words.push(std::mem::take(&mut word)),
            _ => word.push(letter),
        }
    }
    words.push(word.trim_end_matches(['.', ':']).to_owned());
    let fill = |part| {
        PLACEHOLDERS
            .iter()
            .find(|it| it.0 == part)
            .map_or(part, |it| it.1)
    };
    let words = words.iter().filter(|it| !it.is_empty());
    let words = words.take_while(|it| is_delimited || !CONNECTIVES.contains(&it.as_str()));
    words
        .map(|it| Vec::from_iter(it.split(':').map(fill)).join(":"))
        .collect()
}

/// Returns each command of `program` in a line, with the parser's error if it cannot be pasted.
fn commands_in(
    program: &clap::Command,
    line: &str,
    is_message: bool,
) -> Vec<(String, Option<String>)> {
    let name = program.get_name();
    let mut commands = Vec::new();
    for (start, _) in line.match_indices(&format!("{name} ")) {
        let (before, rest) = (&line[..start], &line[start + name.len()..]);
        if before.ends_with(|it: char| it.is_ascii_alphanumeric() || "-_./".contains(it))
            && !before.ends_with("bin/")
        {
            continue;
        }
        let is_delimited = before.ends_with('`');
        let words = words(rest.split('`').next().unwrap(), is_delimited);
        let is_argument = |word: &String| {
            word.starts_with("--") && word != "--" || program.find_subcommand(word).is_some()
        };
        let lead = before.trim_end_matches('`').to_lowercase();
        let is_order = lead.ends_with("run ");
        let is_meant = is_delimited || is_order && program.is_subcommand_required_set();
        if !words.first().is_some_and(|it| is_meant || is_argument(it)) {
            continue;
        }
        // Prose may name a command without its arguments, unless it tells the reader to run it. A message may do so
        // only to say which command writes a file.
        let is_attribution = lead.ends_with("written by ") || rest.contains("` writes ");
        let named = words
            .iter()
            .try_fold(program, |command, word| command.find_subcommand(word));
        if named.is_some() && (!is_message || is_attribution) && !is_order {
            continue;
        }
        let parsed = program
            .clone()
            .try_get_matches_from([name].into_iter().chain(words.iter().map(|it| &**it)));
        let error = parsed
            .err()
            .filter(|it| it.exit_code() != 0)
            .map(|it| it.to_string());
        let error = error.map(|it| {
            Vec::from_iter(it.split("\n\n").next().unwrap().split_whitespace()).join(" ")
        });
        commands.push((format!("{name} {}", words.join(" ")), error));
    }
    commands
}

fn commands_of(
    programs: &[clap::Command],
    file: &str,
    text: &str,
) -> Vec<(String, Option<String>)> {
    let mut commands = Vec::new();
    for (line, is_message) in lines_of(file, text) {
        commands.extend(
            programs
                .iter()
                .flat_map(|it| commands_in(it, &line, is_message)),
        );
    }
    commands
}

#[test]
fn every_suggested_command_is_accepted_by_its_program() {
    let programs = programs();
    let (mut count, mut refused) = (0, Vec::new());
    let files = SOURCES.iter().flat_map(|it| files_below(Path::new(it)));
    for file in files.filter(|file| !file.ends_with("tests.rs") && !file.contains("/tests/")) {
        let bytes = fs::read(&file).unwrap();
        for (command, error) in commands_of(&programs, &file, &String::from_utf8_lossy(&bytes)) {
            count += 1;
            refused.extend(error.map(|error| format!("{file}: {command}: {error}")));
        }
    }
    assert!(count > 200, "found only {count} commands");
    assert!(refused.is_empty(), "{}", refused.join("\n"));
}

#[test]
fn commands_are_found_in_each_kind_of_text() {
    let programs = programs();
    for (file, text, accepted) in [
        ("a.rs", "\"run `compute-ha confirm-off {id}`\"", Some(false)),
        (
            "a.rs",
            "\"`compute-ha \\\n    confirm-off {} --reason \\\"a b\\\"`\"",
            Some(true),
        ),
        (
            "a.rs",
            "\"see compute-ha incidents {id} for more\", id",
            Some(true),
        ),
        ("a.rs", "\"run compute-ha docter, and wait\"", Some(false)),
        ("a.rs", "\"# Written by `compute-ha setup`.\"", None),
        ("a.rs", "// `compute-ha drill`", None),
        ("a.ftl", "a = `compute-ha abandon { $id }`", Some(false)),
        (
            "a.yml",
            "cmd: ceilometer-polling-ha --format=json",
            Some(false),
        ),
        ("a.yml", "msg: `compute-ha recover {{ it.id }}`", Some(true)),
        ("a.md", "`compute-ha drill` rehearses a failover.", None),
        ("a.md", "Run `compute-ha drill`.", Some(false)),
        ("a.md", "`compute-ha rehearse` does.", Some(false)),
        (
            "a.md",
            "```\ncompute-ha key retire  # the old one\n```",
            Some(false),
        ),
    ] {
        let found = commands_of(&programs, file, text);
        let results = Vec::from_iter(found.iter().map(|(_, error)| error.is_none()));
        assert_eq!(results, Vec::from_iter(accepted), "{text}: {found:?}");
    }
}

//! Checks the manual against the code: its reference is complete, its examples load, and its links resolve. `BLESS=1`
//! rewrites the generated parts. This file has the helpers that read and write Markdown.

mod commands;
mod diagnostics;
mod examples;
mod limits;
mod links;
mod meters;
mod metrics;
mod names;
mod options;
mod rejections;
mod waits;

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(name: &str) -> String {
    fs::read_to_string(root().join(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// The files below a directory, relative to the repository.
fn files_below(folder: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root().join(folder)).unwrap() {
        let name = format!("{folder}/{}", entry.unwrap().file_name().display());
        if root().join(&name).is_dir() {
            found.extend(files_below(&name));
        } else {
            found.push(name);
        }
    }
    found
}

/// The cells of each table row.
fn table_rows(text: &str) -> impl Iterator<Item = Vec<&str>> {
    let rows = text
        .lines()
        .filter_map(|line| line.strip_prefix("| ")?.strip_suffix('|'));
    rows.map(|row| row.split('|').map(str::trim).collect())
}

/// The parts of a text that are in backticks.
fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// The paths of all Markdown documents.
fn documents() -> Vec<String> {
    let mut names: Vec<String> = [
        "README.md",
        "ARCHITECTURE.md",
        "CONTRIBUTING.md",
        "CHANGELOG.md",
    ]
    .map(str::to_owned)
    .into();
    let pages = files_below("docs").into_iter();
    names.extend(pages.filter(|name| name.ends_with(".md")));
    names
}

/// Compares the marked parts of a document with the generated text. `BLESS=1` rewrites them instead.
fn assert_generated(document: &str, parts: &[(&str, String)]) {
    let before = read(document);
    let mut after = before.clone();
    for (name, expected) in parts {
        let mark = format!("<!-- from the code: {name} -->\n");
        let (head, rest) = after
            .split_once(&mark)
            .unwrap_or_else(|| panic!("{document} has no mark {mark}"));
        let (_, tail) = rest
            .split_once("<!-- end -->")
            .expect("a generated part has no end mark");
        after = format!("{head}{mark}{expected}<!-- end -->{tail}");
    }
    if std::env::var_os("BLESS").is_some() {
        fs::write(root().join(document), after).unwrap();
        return;
    }
    for (number, (actual, expected)) in before.lines().zip(after.lines()).enumerate() {
        assert_eq!(
            actual,
            expected,
            "{document}:{} is stale: run the test with BLESS=1",
            number + 1
        );
    }
    assert_eq!(before, after, "{document} is stale");
}

fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let mut text = format!("| {} |\n|{}\n", header.join(" | "), "-|".repeat(N));
    for row in rows {
        writeln!(text, "| {} |", row.join(" | ")).unwrap();
    }
    text
}

fn code(text: impl std::fmt::Display) -> String {
    format!("`{text}`")
}

fn code_list(items: impl IntoIterator<Item = impl std::fmt::Display>) -> String {
    Vec::from_iter(items.into_iter().map(code)).join(", ")
}

/// Converts plain help text to Markdown. Text in backticks stays code.
fn markdown(help: &str) -> String {
    let mut text = String::new();
    let mut is_code = false;
    for letter in help.chars() {
        is_code ^= letter == '`';
        if !is_code && matches!(letter, '\\' | '*' | '<' | '|' | '$' | '~') {
            text.push('\\');
        }
        text.push(letter);
    }
    text
}

/// Converts help to Markdown, and ends it with a full stop.
fn sentence(help: &str) -> String {
    let is_closed = help.ends_with(['.', ':', ']']);
    markdown(help) + if is_closed { "" } else { "." }
}

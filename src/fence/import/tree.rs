//! Looks values up in a parsed YAML or JSON file.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;

use crate::problem::Problem;
use crate::yaml::{Entry, Node, Value};

/// A mapping's entries, or none for any other value.
pub(super) fn mapping_entries(node: &Node) -> &[Entry] {
    match &node.value {
        Value::Map(entries) => entries,
        _ => &[],
    }
}

/// A list's items, or none for any other value.
pub(super) fn list_items(node: &Node) -> &[Node] {
    match &node.value {
        Value::List(items) => items,
        _ => &[],
    }
}

/// The value of a key. Programs disagree on which value a repeated key has, so that is an error.
pub(super) fn value_of<'a>(node: &'a Node, key: &str) -> Result<Option<&'a Node>, Problem> {
    let mut entries = mapping_entries(node)
        .iter()
        .filter(|entry| &*entry.key == key);
    let Some(first) = entries.next() else {
        return Ok(None);
    };
    if let Some(second) = entries.next() {
        return Err(repeated_key(first.line, second.line));
    }
    Ok(Some(&first.node))
}

/// A mapping's entries, if no key is repeated.
pub(super) fn unique_entries(node: &Node) -> Result<&[Entry], Problem> {
    let mut lines = BTreeMap::new();
    for entry in mapping_entries(node) {
        if let Some(first_line) = lines.insert(&*entry.key, entry.line) {
            return Err(repeated_key(first_line, entry.line));
        }
    }
    Ok(mapping_entries(node))
}

pub(super) fn repeated_key(first_line: usize, second_line: usize) -> Problem {
    Problem::at(
        second_line,
        format!("this key is also given on line {first_line}; remove one"),
    )
}

/// A scalar's text, which is empty for `null`. None for any other value.
pub(super) fn as_scalar(node: &Node) -> Option<&str> {
    match &node.value {
        Value::Empty => Some(""),
        Value::Text(text) if &**text == "null" => Some(""),
        Value::Text(text) => Some(text),
        Value::Tagged | Value::List(_) | Value::Map(_) => None,
    }
}

/// The text of a key, which is empty if the key is missing.
pub(super) fn text_of<'a>(node: &'a Node, key: &str) -> Result<&'a str, Problem> {
    match value_of(node, key)? {
        Some(value) => require_scalar(value),
        None => Ok(""),
    }
}

pub(super) fn require_scalar(node: &Node) -> Result<&str, Problem> {
    as_scalar(node)
        .ok_or_else(|| Problem::at(node.line, "expected a single value without a YAML tag"))
}

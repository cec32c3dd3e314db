//! Looks values up in a YAML or JSON source.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry as Slot;

use crate::problem::Problem;
use crate::yaml::{Entry, Node, Value};

/// A mapping's entries, or none for any other value.
pub(super) fn children(node: &Node) -> &[Entry] {
    match &node.value {
        Value::Map(entries) => entries,
        _ => &[],
    }
}

/// A list's items, or none for any other value.
pub(super) fn items(node: &Node) -> &[Node] {
    match &node.value {
        Value::List(items) => items,
        _ => &[],
    }
}

/// The value of a key. Programs disagree on which value a repeated key has, so that is an error.
pub(super) fn child<'a>(node: &'a Node, key: &str) -> Result<Option<&'a Node>, Problem> {
    let mut entries = children(node).iter().filter(|entry| &*entry.key == key);
    let Some(first) = entries.next() else {
        return Ok(None);
    };
    if let Some(second) = entries.next() {
        return Err(repeated(first.line, second.line));
    }
    Ok(Some(&first.node))
}

/// A mapping's entries, if no key is repeated.
pub(super) fn unique(node: &Node) -> Result<&[Entry], Problem> {
    let mut lines = BTreeMap::new();
    for entry in children(node) {
        match lines.entry(&*entry.key) {
            Slot::Occupied(first) => return Err(repeated(*first.get(), entry.line)),
            Slot::Vacant(slot) => slot.insert(entry.line),
        };
    }
    Ok(children(node))
}

pub(super) fn repeated(first: usize, second: usize) -> Problem {
    Problem::at(
        second,
        format!("this key is also given on line {first}; remove one"),
    )
}

/// A scalar's text, which is empty for `null`. None for any other value.
pub(super) fn scalar(node: &Node) -> Option<&str> {
    match &node.value {
        Value::Empty => Some(""),
        Value::Text(text) if &**text == "null" => Some(""),
        Value::Text(text) => Some(text),
        Value::Tagged | Value::List(_) | Value::Map(_) => None,
    }
}

/// The text of a key, which is empty if the key is missing.
pub(super) fn text<'a>(node: &'a Node, key: &str) -> Result<&'a str, Problem> {
    child(node, key)?.map_or(Ok(""), single)
}

pub(super) fn single(node: &Node) -> Result<&str, Problem> {
    scalar(node).ok_or_else(|| Problem::at(node.line, "expected a single value without a YAML tag"))
}

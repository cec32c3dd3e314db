//! Parses YAML into a tree with line numbers, in which every scalar is text.
//!
//! A typed deserializer is not used, because it would turn the password `0123` into a number and would quote values in
//! its error messages.
//!
//! The text is either our own devices file, or another program's list of devices that is being imported.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle, ScanError, StrInput};

use super::problem::Problem;

/// Maximum nesting depth. The format needs six levels.
const DEPTH_MAX: usize = 16;

/// Maximum size of a devices file after alias expansion; 10,000 hosts need about 10 MB.
const DEVICES_FILE_BYTES_MAX: usize = 64 << 20;

/// Maximum size of an imported file after alias expansion, which allows about 800,000 keys and values. A larger file is
/// refused.
const IMPORTED_BYTES_MAX: usize = 32 << 20;

/// Maximum number of items in one list or mapping of an imported file. A file with more is refused.
pub(super) const IMPORTED_ITEMS_MAX: usize = 50_000;

/// The fixed size that each node counts towards these limits, in addition to the length of its text.
const NODE_BYTES: usize = 32;

/// A value and its line number.
#[derive(Clone)]
pub(super) struct Node {
    pub(super) line: usize,
    pub(super) value: Value,
}

/// A YAML value. It has no `Debug`, because any text may be a password.
#[derive(Clone)]
pub(super) enum Value {
    /// An empty value or `~`.
    Empty,
    Text(Rc<str>),
    /// Text with a tag such as `!vault`, whose meaning only the file's own program knows.
    Tagged,
    List(Rc<[Node]>),
    /// A mapping in the file's order, including duplicate keys.
    Map(Rc<[Entry]>),
}

/// A mapping entry: the key, its line number and its value.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) key: Rc<str>,
    pub(super) line: usize,
    pub(super) node: Node,
}

/// Reads a single document, expanding aliases and merge keys.
pub(super) fn read(text: &str) -> Result<Node, Problem> {
    let mut documents = read_documents(text, FileKind::Devices)?.into_iter();
    let root = documents.next();
    if let Some(second) = documents.next() {
        return Err(Problem::at(
            second.line,
            "only one YAML document is allowed",
        ));
    }
    Ok(root.unwrap_or(Node {
        line: 1,
        value: Value::Empty,
    }))
}

/// Reads the documents of another program's file. It may have tagged values, as Ansible's files do.
pub(super) fn read_imported(text: &str) -> Result<Vec<Node>, Problem> {
    read_documents(text, FileKind::Imported)
}

/// Reads the documents that are not empty.
fn read_documents(text: &str, kind: FileKind) -> Result<Vec<Node>, Problem> {
    let mut reader = Reader {
        parser: Parser::new_from_str(text),
        kind,
        anchors: BTreeMap::new(),
        expanded_bytes: 0,
    };
    let mut documents = Vec::new();
    let top_level_depth = 0;
    while let Some(next) = reader.next_node(top_level_depth)? {
        if !matches!(next.value, Value::Empty) {
            documents.push(next);
        }
    }
    Ok(documents)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum FileKind {
    Devices,
    /// Another program's file. It may have tagged values, and has stricter size limits.
    Imported,
}

struct AnchoredNode {
    node: Node,
    /// The size of the node and its descendants, with aliases expanded.
    expanded_bytes: usize,
}

struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    kind: FileKind,
    /// The nodes that an alias (`*name`) can repeat, by the ID of their anchor (`&name`).
    anchors: BTreeMap<usize, AnchoredNode>,
    /// The size of the nodes that have been read so far, with aliases expanded.
    expanded_bytes: usize,
}

impl Reader<'_> {
    /// The next node; None at the end of a collection or of the text.
    fn next_node(&mut self, depth: usize) -> Result<Option<Node>, Problem> {
        while let Some(next) = self.parser.next() {
            let (event, span) = next.map_err(|error| syntax_problem(&error))?;
            if matches!(event, Event::SequenceEnd { .. } | Event::MappingEnd { .. }) {
                break;
            }
            if event.is_node() || event.is_alias() {
                return self.build_node(&event, span.start.line(), depth).map(Some);
            }
        }
        Ok(None)
    }

    /// Builds the node that starts with `event`, checks the limits on depth and size, and records the node's anchor.
    fn build_node(
        &mut self,
        event: &Event<'_>,
        line: usize,
        depth: usize,
    ) -> Result<Node, Problem> {
        if depth > DEPTH_MAX {
            return Err(Problem::at(line, "nested too deeply"));
        }
        let bytes_before = self.expanded_bytes;
        let has_tag = event
            .tag()
            .is_some_and(|tag| !tag.is_yaml_core_schema_tag("str"));
        let value = if has_tag {
            self.read_tagged_value(event, line)?
        } else {
            self.read_value(event, line, depth)?
        };
        self.expanded_bytes += NODE_BYTES;
        self.check_size(line)?;

        let node = Node { line, value };
        if let Some(anchor) = event.anchor_id() {
            let anchored = AnchoredNode {
                node: node.clone(),
                expanded_bytes: self.expanded_bytes - bytes_before,
            };
            self.anchors.insert(anchor, anchored);
        }
        Ok(node)
    }

    fn check_size(&self, line: usize) -> Result<(), Problem> {
        let bytes_max = match self.kind {
            FileKind::Devices => DEVICES_FILE_BYTES_MAX,
            FileKind::Imported => IMPORTED_BYTES_MAX,
        };
        if self.expanded_bytes > bytes_max {
            return Err(Problem::at(
                line,
                "too many values, or too large once aliases are expanded",
            ));
        }
        Ok(())
    }

    /// Accepts a tag only in an imported file, and only with text, as in `!vault TEXT`. A tag without text is probably
    /// an unquoted password that starts with `!`.
    fn read_tagged_value(&self, event: &Event<'_>, line: usize) -> Result<Value, Problem> {
        let has_text = matches!(event, Event::Scalar { value, .. } if !is_null(value));
        if self.kind == FileKind::Imported && has_text {
            return Ok(Value::Tagged);
        }
        let message = "YAML tags are not supported; quote a value that starts with !";
        Err(Problem::at(line, message))
    }

    /// Reads the untagged value that starts with `event`.
    fn read_value(
        &mut self,
        event: &Event<'_>,
        line: usize,
        depth: usize,
    ) -> Result<Value, Problem> {
        Ok(match event {
            Event::Scalar {
                value,
                style: ScalarStyle::Plain { .. },
                ..
            } if is_null(value) => Value::Empty,
            Event::Scalar { value: text, .. } => {
                self.expanded_bytes += text.len();
                Value::Text(Rc::from(&**text))
            }
            Event::SequenceStart { .. } => {
                let items = self.read_children(depth, IMPORTED_ITEMS_MAX)?;
                Value::List(items.into())
            }
            Event::MappingStart { .. } => {
                // Each item of a mapping is two nodes: a key and a value.
                let keys_and_values = self.read_children(depth, 2 * IMPORTED_ITEMS_MAX)?;
                Value::Map(pair_entries(keys_and_values)?.into())
            }
            _ => self.expand_alias(event, line)?,
        })
    }

    /// Reads the nodes of a list or mapping up to its end. `nodes_max` applies only to an imported file.
    fn read_children(&mut self, depth: usize, nodes_max: usize) -> Result<Vec<Node>, Problem> {
        let mut nodes = Vec::new();
        while let Some(node) = self.next_node(depth + 1)? {
            if self.kind == FileKind::Imported && nodes.len() >= nodes_max {
                let message = format!(
                    "a list or mapping has more than {IMPORTED_ITEMS_MAX} items; export only the compute hosts"
                );
                return Err(Problem::at(node.line, message));
            }
            nodes.push(node);
        }
        Ok(nodes)
    }

    fn expand_alias(&mut self, event: &Event<'_>, line: usize) -> Result<Value, Problem> {
        let anchor = event.alias_id().and_then(|id| self.anchors.get(&id));
        let message = "unknown alias; quote a value that starts with *";
        let anchored = anchor.ok_or_else(|| Problem::at(line, message))?;
        // Count the expanded size, so that nested aliases cannot multiply a small file without limit.
        self.expanded_bytes += anchored.expanded_bytes;
        Ok(anchored.node.value.clone())
    }
}

fn is_null(scalar: &str) -> bool {
    matches!(scalar, "" | "~")
}

/// Groups a mapping's nodes into key-value pairs and applies merge keys. Explicit keys override merged keys, and
/// earlier merges override later merges.
fn pair_entries(nodes: Vec<Node>) -> Result<Vec<Entry>, Problem> {
    let mut entries = Vec::new();
    let mut merged: Vec<Entry> = Vec::new();
    let mut nodes = nodes.into_iter();
    while let Some(Node { line, value }) = nodes.next()
        && let Some(node) = nodes.next()
    {
        match value {
            Value::Text(key) if &*key == "<<" => merged.extend(merged_entries(&node)?),
            Value::Text(key) => entries.push(Entry { key, line, node }),
            _ => return Err(Problem::at(line, "a key must be text")),
        }
    }
    let mut keys: BTreeSet<_> = entries.iter().map(|entry| entry.key.clone()).collect();
    for entry in merged {
        let is_new = keys.insert(entry.key.clone());
        if is_new {
            entries.push(entry);
        }
    }
    Ok(entries)
}

/// Returns the entries that a merge key `<<` adds. Its value is a mapping or a list of mappings.
fn merged_entries(node: &Node) -> Result<Vec<Entry>, Problem> {
    let maps = match &node.value {
        Value::List(maps) => maps,
        _ => std::slice::from_ref(node),
    };
    let mut all = Vec::new();
    for map in maps {
        let Value::Map(entries) = &map.value else {
            return Err(Problem::at(node.line, "<< needs a mapping"));
        };
        all.extend_from_slice(entries);
    }
    Ok(all)
}

fn syntax_problem(error: &ScanError) -> Problem {
    // One of the parser's messages quotes a character of the file, which may be part of a secret.
    let info = error.info();
    let reason = info.split(": `").next().unwrap_or_default();
    let column = error.marker().col() + 1;
    let message = format!("invalid YAML at column {column}: {reason}");
    Problem::at(error.marker().line(), message)
}

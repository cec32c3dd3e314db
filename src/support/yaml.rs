//! Parses YAML into a tree with line numbers, in which every scalar is text.
//!
//! A typed deserializer is not used, because it would turn the password `0123` into a number and would quote values in
//! its error messages.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use granit_parser::{Event, Parser, ScalarStyle, ScanError, StrInput};

/// Maximum nesting depth. Real files have six levels.
const DEPTH_MAX: usize = 16;

/// The fixed size that each node counts towards [`Rules::bytes_max`], in addition to the length of its text.
const NODE_BYTES: usize = 32;

/// What one kind of file may contain.
#[derive(Debug, Clone, Copy)]
pub struct Rules {
    /// The maximum size once aliases are expanded.
    pub bytes_max: usize,
    /// The maximum number of items in one list or mapping.
    pub items_max: usize,
    /// Whether values may be tagged, as in Ansible's files.
    pub allows_tags: bool,
    /// Whether an unquoted `null` is text and a key may repeat. The caller must then handle both.
    pub is_verbatim: bool,
}

impl Rules {
    /// The rules for a file of settings, which has at most a few hundred values.
    pub const SETTINGS: Rules = Rules {
        bytes_max: 2 << 20,
        items_max: 20_000,
        allows_tags: false,
        is_verbatim: false,
    };
}

/// A mistake in a file. The message quotes nothing from it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub line: usize,
    pub message: String,
}

impl Problem {
    pub fn at(line: usize, message: impl Into<String>) -> Self {
        let message = message.into();
        Problem { line, message }
    }
}

/// A value and its line number.
#[derive(Clone)]
pub struct Node {
    pub line: usize,
    pub value: Value,
}

/// A YAML value. It has no `Debug`, because any text may be a password.
#[derive(Clone)]
pub enum Value {
    /// An empty value or `~`.
    Empty,
    Text(Rc<str>),
    /// Text with a tag such as `!vault`, whose meaning only the file's own program knows.
    Tagged,
    List(Rc<[Node]>),
    /// A mapping in the file's order.
    Map(Rc<[Entry]>),
}

impl Value {
    /// The name of the value's type, for messages.
    pub fn type_name(&self) -> &'static str {
        match self {
            Value::Empty => "nothing",
            Value::Text(_) | Value::Tagged => "a string",
            Value::List(_) => "a list",
            Value::Map(_) => "a map",
        }
    }
}

/// A mapping entry: the key, its line number and its value.
#[derive(Clone)]
pub struct Entry {
    pub key: Rc<str>,
    pub line: usize,
    pub node: Node,
}

/// Reads a single document, expanding aliases and merge keys.
pub fn read(text: &str, rules: Rules) -> Result<Node, Problem> {
    let mut documents = read_documents(text, rules)?.into_iter();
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

/// Reads the documents that are not empty.
pub fn read_documents(text: &str, rules: Rules) -> Result<Vec<Node>, Problem> {
    let mut reader = Reader {
        parser: Parser::new_from_str(text),
        rules,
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

struct AnchoredNode {
    node: Node,
    /// The size of the node and its descendants, with aliases expanded.
    expanded_bytes: usize,
}

struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    rules: Rules,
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
        if self.expanded_bytes > self.rules.bytes_max {
            return Err(Problem::at(
                line,
                "too many values, or too large once aliases are expanded",
            ));
        }
        Ok(())
    }

    /// Accepts a tag only if the rules allow it, and only with text, as in `!vault TEXT`. A tag without text is probably
    /// an unquoted password that starts with `!`.
    fn read_tagged_value(&self, event: &Event<'_>, line: usize) -> Result<Value, Problem> {
        let has_text = matches!(event, Event::Scalar { value, .. } if !self.is_null(value));
        if self.rules.allows_tags && has_text {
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
            } if self.is_null(value) => Value::Empty,
            Event::Scalar { value: text, .. } => {
                self.expanded_bytes += text.len();
                Value::Text(Rc::from(&**text))
            }
            Event::SequenceStart { .. } => {
                let items = self.read_children(depth, 1)?;
                Value::List(items.into())
            }
            Event::MappingStart { .. } => {
                let keys_and_values = self.read_children(depth, 2)?;
                Value::Map(pair_entries(keys_and_values, self.rules)?.into())
            }
            _ => self.expand_alias(event, line)?,
        })
    }

    /// Reads the nodes of a list or mapping up to its end.
    fn read_children(&mut self, depth: usize, nodes_per_item: usize) -> Result<Vec<Node>, Problem> {
        let mut nodes = Vec::new();
        while let Some(node) = self.next_node(depth + 1)? {
            let items_max = self.rules.items_max;
            if nodes.len() / nodes_per_item >= items_max {
                let message = format!("a list or mapping has more than {items_max} items");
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

    fn is_null(&self, scalar: &str) -> bool {
        match scalar {
            "" | "~" => true,
            "null" | "Null" | "NULL" => !self.rules.is_verbatim,
            _ => false,
        }
    }
}

/// Groups a mapping's nodes into key-value pairs and applies merge keys as Ansible does. Explicit keys override merged
/// keys, and a later merge key overrides an earlier one. Within one merge key's list, the first mapping wins.
fn pair_entries(nodes: Vec<Node>, rules: Rules) -> Result<Vec<Entry>, Problem> {
    let mut entries = Vec::new();
    let mut merges = Vec::new();
    let mut nodes = nodes.into_iter();
    while let Some(Node { line, value }) = nodes.next()
        && let Some(node) = nodes.next()
    {
        match value {
            Value::Text(key) if &*key == "<<" => merges.push(node),
            Value::Text(key) => entries.push(Entry { key, line, node }),
            _ => return Err(Problem::at(line, "a key must be text")),
        }
    }
    let mut keys = BTreeSet::new();
    for entry in &entries {
        if !keys.insert(entry.key.clone()) && !rules.is_verbatim {
            return Err(Problem::at(entry.line, "duplicate mapping key"));
        }
    }
    for merge in merges.iter().rev() {
        for map in merged_maps(merge)? {
            // A key that this map repeats stays repeated, so that it is read as it is in that map.
            let added = map.iter().filter(|entry| !keys.contains(&entry.key));
            entries.extend(added.cloned());
            keys.extend(map.iter().map(|entry| entry.key.clone()));
        }
    }
    Ok(entries)
}

/// Returns the mappings of a merge key `<<`. Its value is a mapping or a list of mappings.
fn merged_maps(node: &Node) -> Result<Vec<&[Entry]>, Problem> {
    let nodes = match &node.value {
        Value::List(nodes) => nodes,
        _ => std::slice::from_ref(node),
    };
    let maps = nodes.iter().map(|map| match &map.value {
        Value::Map(entries) => Ok(&**entries),
        _ => Err(Problem::at(node.line, "<< needs a mapping")),
    });
    maps.collect()
}

fn syntax_problem(error: &ScanError) -> Problem {
    // One of the parser's messages quotes a character of the file, which may be part of a secret.
    let info = error.info();
    let reason = info.split(": `").next().unwrap_or_default();
    let column = error.marker().col() + 1;
    let message = format!("invalid YAML at column {column}: {reason}");
    Problem::at(error.marker().line(), message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(text: &str) -> Problem {
        read(text, Rules::SETTINGS).err().unwrap()
    }

    #[test]
    fn scalars_stay_text_and_keep_their_lines() {
        let root = read("a: 0123\nb:\n  true\nc: null\n", Rules::SETTINGS).unwrap();
        let Value::Map(entries) = root.value else {
            panic!("no map")
        };
        let found = entries.iter().map(|entry| match &entry.node.value {
            Value::Text(text) => (entry.node.line, &**text),
            other => (entry.node.line, other.type_name()),
        });
        assert_eq!(
            Vec::from_iter(found),
            [(1, "0123"), (3, "true"), (4, "nothing")]
        );
    }

    #[test]
    fn a_repeated_key_is_refused_where_it_repeats() {
        assert_eq!(
            problem("a: 1\nb: 2\na: 3"),
            Problem::at(3, "duplicate mapping key")
        );
    }

    #[test]
    fn merges_have_the_precedence_of_ansible() {
        let anchors = "a: &a {user: a, port: 1}\nb: &b {user: b}\n";
        for (merges, user) in [
            ("<<: *a, <<: *b", "b"),
            ("<<: *b, <<: *a", "a"),
            ("<<: [*a, *b]", "a"),
            ("<<: *a, <<: [*b, *a]", "b"),
            ("user: own, <<: *a, <<: *b", "own"),
        ] {
            let root = read(&format!("{anchors}host: {{{merges}}}"), Rules::SETTINGS).unwrap();
            let Value::Map(root) = root.value else {
                panic!("no map")
            };
            let Value::Map(host) = &root[2].node.value else {
                panic!("no map")
            };
            let users = host.iter().filter(|entry| &*entry.key == "user");
            let users = users.map(|entry| match &entry.node.value {
                Value::Text(text) => &**text,
                other => other.type_name(),
            });
            assert_eq!(Vec::from_iter(users), [user], "{merges}");
            assert_eq!(host.len(), 2, "{merges}");
        }
    }

    #[test]
    fn alias_bombs_and_oversized_documents_are_refused() {
        let mut aliases = "a0: &a0 [x, x, x, x, x, x, x, x, x]\n".to_owned();
        for level in 1..10 {
            let inner = format!("*a{}, ", level - 1).repeat(9);
            aliases.push_str(&format!("a{level}: &a{level} [{inner}]\n"));
        }
        assert!(problem(&aliases).message.contains("aliases"));
        let nested = format!("a: {}x{}", "[".repeat(20), "]".repeat(20));
        assert_eq!(problem(&nested).message, "nested too deeply");
        assert_eq!(problem(&"- x\n".repeat(20_001)).line, 20_001);
    }
}

//! Parses YAML into a tree with line numbers, so that validation can report every error at once.
//!
//! Pure: no I/O and no clock.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::Spanned;

/// Maximum nesting depth, which prevents stack overflow; deeper files are rejected. A pipeline has five levels.
const DEPTH_MAX: usize = 16;

/// Maximum number of values, including those repeated by aliases; larger files are rejected. A pipeline has a few
/// dozen.
const NODES_MAX: usize = 20_000;

/// Maximum length of the YAML parser's error message, in characters. Normal messages are one sentence; longer ones are
/// truncated.
const SHOWN_CHARS_MAX: usize = 200;

/// A YAML value with its source location.
pub(super) type Node = Spanned<Kind>;

/// A YAML value.
#[derive(Debug)]
pub(super) enum Kind {
    Null,
    Bool,
    Number(f64),
    Text(String),
    List(Vec<Node>),
    Map(Vec<(Spanned<String>, Node)>),
}

impl Kind {
    /// Returns the name of the value's type, for error messages.
    pub(super) fn type_name(&self) -> &'static str {
        match self {
            Kind::Null => "nothing",
            Kind::Bool => "a boolean",
            Kind::Number(_) => "a number",
            Kind::Text(_) => "a string",
            Kind::List(_) => "a list",
            Kind::Map(_) => "a map",
        }
    }
}

/// Returns the line number of a value, if the parser recorded one.
pub(super) fn line_of<T>(spanned: &Spanned<T>) -> Option<usize> {
    usize::try_from(spanned.referenced.line())
        .ok()
        .filter(|line| *line > 0)
}

/// A YAML syntax error.
pub(super) struct SyntaxError {
    pub(super) line: Option<usize>,
    pub(super) message: String,
}

/// Parses a YAML document. An empty one is [`Kind::Null`].
pub(super) fn read(text: &str) -> Result<Node, SyntaxError> {
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_depth: DEPTH_MAX,
            max_nodes: NODES_MAX,
            max_events: 2 * NODES_MAX,
            max_documents: 1,
        },
        alias_limits: serde_saphyr::alias_limits! {
            max_total_replayed_events: NODES_MAX,
        },
        with_snippet: false,
    };
    serde_saphyr::from_str_with_options(text, options).map_err(|error| {
        let line = error
            .location()
            .and_then(|location| usize::try_from(location.line()).ok());
        let message = error
            .without_snippet()
            .render_with_formatter(&serde_saphyr::UserMessageFormatter);
        SyntaxError {
            line,
            message: sanitise_message(&message),
        }
    })
}

/// Truncates the parser's message and removes control characters, because it may quote an arbitrary key.
fn sanitise_message(message: &str) -> String {
    let printable = |c: char| if c.is_control() { ' ' } else { c };
    message
        .chars()
        .take(SHOWN_CHARS_MAX)
        .map(printable)
        .collect()
}

impl<'de> Deserialize<'de> for Kind {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(KindVisitor)
    }
}

struct KindVisitor;

impl<'de> Visitor<'de> for KindVisitor {
    type Value = Kind;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<Kind, E> {
        Ok(Kind::Null)
    }

    fn visit_bool<E>(self, _: bool) -> Result<Kind, E> {
        Ok(Kind::Bool)
    }

    #[allow(clippy::cast_precision_loss)] // Precision is lost only above 2^53, and such an interval is rejected anyway.
    fn visit_i64<E>(self, number: i64) -> Result<Kind, E> {
        Ok(Kind::Number(number as f64))
    }

    #[allow(clippy::cast_precision_loss)] // Precision is lost only above 2^53, and such an interval is rejected anyway.
    fn visit_u64<E>(self, number: u64) -> Result<Kind, E> {
        Ok(Kind::Number(number as f64))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Kind, E> {
        Ok(Kind::Number(number))
    }

    fn visit_str<E>(self, text: &str) -> Result<Kind, E> {
        Ok(Kind::Text(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Kind, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(Kind::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut items: A) -> Result<Kind, A::Error> {
        let mut map = Vec::new();
        while let Some(entry) = items.next_entry()? {
            map.push(entry);
        }
        Ok(Kind::Map(map))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn line_numbers_are_kept_in_nested_lists_and_maps() {
        let root = read("a:\n  - x\n  - b: 1\n    c:\n").ok().unwrap();
        let Kind::Map(map) = &root.value else {
            panic!("{root:?}")
        };
        let (key, list) = &map[0];
        assert_eq!((key.value.as_str(), line_of(key)), ("a", Some(1)));
        let Kind::List(list) = &list.value else {
            panic!("{list:?}")
        };
        assert_eq!(
            list.iter().map(line_of).collect::<Vec<_>>(),
            [Some(2), Some(3)]
        );
        let Kind::Map(inner) = &list[1].value else {
            panic!("{list:?}")
        };
        assert_eq!(
            inner
                .iter()
                .map(|(key, _)| line_of(key))
                .collect::<Vec<_>>(),
            [Some(3), Some(4)]
        );
        assert!(matches!(inner[0].1.value, Kind::Number(n) if n == 1.0));
        assert!(matches!(inner[1].1.value, Kind::Null));
    }

    #[test]
    fn alias_bombs_and_oversized_documents_are_rejected() {
        let mut aliases = "a0: &a0 [x, x, x, x, x, x, x, x, x]\n".to_owned();
        for level in 1..10 {
            let inner = format!("*a{}, ", level - 1).repeat(9);
            aliases.push_str(&format!("a{level}: &a{level} [{inner}]\n"));
        }
        assert!(read(&aliases).is_err());
        assert!(read(&"[".repeat(100_000)).is_err());
        assert!(read(&format!("a: {}x{}", "[".repeat(20), "]".repeat(20))).is_err());
        assert!(read(&"- x\n".repeat(NODES_MAX + 1)).is_err());
    }

    proptest! {
        #[test]
        fn arbitrary_text_never_panics(text in any::<String>()) {
            let _ = read(&text);
        }

        #[test]
        fn arbitrary_yaml_punctuation_never_panics(text in "[-?:,\\[\\]{}#&*!|>'\"% \na<]{0,60}") {
            let _ = read(&text);
        }
    }
}

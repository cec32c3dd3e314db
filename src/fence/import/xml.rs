//! Parses XML in bounded time, memory and stack.
//!
//! Pure: no I/O and no clock.

use roxmltree::Document;

use crate::problem::Problem;

/// Maximum number of attributes in a tag, and of namespaces. The parser's time grows with their square, so a document
/// with more is refused.
const ATTRIBUTES_MAX: usize = 512;

/// Maximum number of tags and attributes in all; a device needs about 40. A document with more is refused.
const XML_ITEMS_MAX: usize = 1_000_000;

/// Maximum nesting depth, which limits the parser's stack use. A CIB has about ten levels.
const XML_DEPTH_MAX: usize = 64;

pub(super) fn parse(text: &str) -> Result<Document<'_>, Problem> {
    check_size(text).map_err(|what| {
        Problem::of_file(format!(
            "the XML has too many {what}; export only the configuration of the CIB"
        ))
    })?;
    // The parser's message is left out, because it can quote a character of a password.
    Document::parse(text).map_err(|error| Problem::at(error.pos().row as usize, "invalid XML"))
}

fn check_size(text: &str) -> Result<(), &'static str> {
    if text.matches("xmlns").nth(ATTRIBUTES_MAX).is_some() {
        return Err("namespaces");
    }
    let (mut rest, mut depth, mut items) = (text, 0_usize, 0);
    while let Some((_, tag)) = rest.split_once('<') {
        let opaque = [("!--", "-->"), ("![CDATA[", "]]>"), ("?", "?>")];
        let opaque = opaque
            .iter()
            .find_map(|it| Some((tag.strip_prefix(it.0)?, it.1)));
        let mut attributes = 0;
        if let Some((inside, end)) = opaque {
            rest = inside.split_once(end).unwrap_or_default().1;
        } else {
            let inside;
            (inside, rest, attributes) = split_tag(tag);
            if inside.starts_with('/') {
                depth = depth.saturating_sub(1);
            } else {
                depth += usize::from(!inside.ends_with('/'));
            }
        }
        items += 1 + attributes;
        if attributes > ATTRIBUTES_MAX || items > XML_ITEMS_MAX {
            return Err("tags and attributes");
        } else if depth > XML_DEPTH_MAX {
            return Err("nested elements");
        }
    }
    Ok(())
}

/// Splits the text at the `>` that ends its tag, and counts the tag's attributes.
fn split_tag(text: &str) -> (&str, &str, usize) {
    let (mut quote, mut attributes) = (None, 0);
    for (index, byte) in text.bytes().enumerate() {
        match (quote, byte) {
            (None, b'>') => {
                let (inside, rest) = text.split_at(index);
                return (inside, rest, attributes);
            }
            (None, b'"' | b'\'') => (quote, attributes) = (Some(byte), attributes + 1),
            (Some(open), _) if open == byte => quote = None,
            _ => {}
        }
    }
    (text, "", attributes)
}

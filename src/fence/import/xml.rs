//! Parses XML in bounded time, memory and stack.
//!
//! A quick scan first counts the tags, attributes and nesting depth, and only a text within the limits is passed to the
//! real parser. The expected input is a CIB, which is Pacemaker's configuration.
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

/// The start and end of comments, CDATA sections and processing instructions, after the `<`. They contain no tags.
const OPAQUE_SECTIONS: [(&str, &str); 3] = [("!--", "-->"), ("![CDATA[", "]]>"), ("?", "?>")];

/// A tag, without its `<`.
struct Tag<'a> {
    /// The text before the `>` that ends the tag.
    inside: &'a str,
    /// The text from that `>` on.
    rest: &'a str,
    attributes: usize,
}

pub(super) fn parse(text: &str) -> Result<Document<'_>, Problem> {
    check_size(text).map_err(|what| {
        Problem::of_file(format!(
            "the XML has too many {what}; export only the configuration of the CIB"
        ))
    })?;
    // The parser's message is left out, because it can quote a character of a password.
    Document::parse(text).map_err(|error| Problem::at(error.pos().row as usize, "invalid XML"))
}

/// Scans the text for anything that exceeds a limit. The error names what there is too much of.
fn check_size(text: &str) -> Result<(), &'static str> {
    if text.matches("xmlns").count() > ATTRIBUTES_MAX {
        return Err("namespaces");
    }
    let mut rest = text;
    let mut depth = 0_usize;
    let mut items = 0;
    while let Some((_, markup)) = rest.split_once('<') {
        let mut attributes = 0;
        if let Some(after) = skip_opaque_section(markup) {
            rest = after;
        } else {
            let tag = split_tag(markup);
            rest = tag.rest;
            attributes = tag.attributes;
            let is_end_tag = tag.inside.starts_with('/');
            let is_self_closing = tag.inside.ends_with('/');
            if is_end_tag {
                depth = depth.saturating_sub(1);
            } else if !is_self_closing {
                depth += 1;
            }
        }
        // The tag or section counts as one item, and so does each attribute.
        items += 1 + attributes;
        if attributes > ATTRIBUTES_MAX || items > XML_ITEMS_MAX {
            return Err("tags and attributes");
        }
        if depth > XML_DEPTH_MAX {
            return Err("nested elements");
        }
    }
    Ok(())
}

/// If the markup starts one of [`OPAQUE_SECTIONS`], returns the text after that section.
fn skip_opaque_section(markup: &str) -> Option<&str> {
    for (start, end) in OPAQUE_SECTIONS {
        if let Some(inside) = markup.strip_prefix(start) {
            let (_, after) = inside.split_once(end).unwrap_or_default();
            return Some(after);
        }
    }
    None
}

/// Splits the text at the `>` that ends its tag, and counts the tag's attributes.
fn split_tag(text: &str) -> Tag<'_> {
    let mut quote = None;
    let mut attributes = 0;
    for (index, byte) in text.bytes().enumerate() {
        match (quote, byte) {
            (None, b'>') => {
                let (inside, rest) = text.split_at(index);
                return Tag {
                    inside,
                    rest,
                    attributes,
                };
            }
            // Each attribute has exactly one quoted value.
            (None, b'"' | b'\'') => {
                quote = Some(byte);
                attributes += 1;
            }
            (Some(open), _) if open == byte => quote = None,
            _ => {}
        }
    }
    Tag {
        inside: text,
        rest: "",
        attributes,
    }
}

//! Sanitises, measures and wraps terminal text, and formats ages and counts.
//!
//! Pure: no I/O and no clock.

use std::borrow::Cow;
use std::fmt;

/// Returns the display width of a text in terminal columns. Colour escape sequences have no width.
pub use textwrap::core::display_width as columns;
use textwrap::{WordSeparator, WordSplitter};

/// Maximum displayed length of a text from the network, in characters. A host name has at most 253. Longer texts are
/// truncated with an ellipsis.
pub(super) const TEXT_CHARS_MAX: usize = 256;

/// Prevents a line break during wrapping. It is replaced by a normal space in the output.
pub const NO_BREAK_SPACE: &str = "\u{a0}";

/// Maximum displayed age, in days (about 27 years). Longer ages are capped so that they fit their column.
const AGE_DAYS_MAX: f64 = 9999.0;

/// Sanitises untrusted text for display and truncates it to `TEXT_CHARS_MAX`. Control characters, bidirectional
/// controls and invisible characters each become U+FFFD, so that a tampered name is recognizable.
///
/// A backtick becomes an apostrophe, because in a message it would begin a command.
pub fn printable(text: &str) -> String {
    let fits = text.chars().nth(TEXT_CHARS_MAX).is_none();
    let shown = if fits {
        sanitize(text)
    } else {
        let start: String = text.chars().take(TEXT_CHARS_MAX - 1).collect();
        sanitize(&start) + "…"
    };
    shown.replace('`', "'")
}

/// Like [`printable`], for a whole message: it keeps its length and its commands.
pub fn sanitize(text: &str) -> String {
    text.replace(is_unprintable, "\u{fffd}")
}

/// Pads the text with spaces to `width` columns.
pub fn pad_right(text: &str, width: usize) -> String {
    format!("{text}{}", " ".repeat(width.saturating_sub(columns(text))))
}

/// Wraps text into lines of at most `width` columns. Breaks at spaces, and inside a word only if the word alone is too
/// long. Returns at least one line.
///
/// A command in backticks is never broken, so that it can be copied. Its spaces become [`NO_BREAK_SPACE`].
pub fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut tied = String::with_capacity(text.len());
    for (prose, command) in split_commands(text) {
        tied += prose;
        if let Some(command) = command {
            tied += &format!("`{}`", command.replace(' ', NO_BREAK_SPACE));
        }
    }
    let options = textwrap::Options::new(width)
        .word_separator(WordSeparator::AsciiSpace)
        .word_splitter(WordSplitter::NoHyphenation)
        .break_words(!text.contains('`'));
    let lines = textwrap::wrap(&tied, options);
    lines.into_iter().map(Cow::into_owned).collect()
}

/// Splits a message into pairs: some prose, and the command in backticks that follows it, if one does.
pub fn split_commands(message: &str) -> Vec<(&str, Option<&str>)> {
    let mut parts = Vec::new();
    let mut rest = message;
    while let Some((prose, after_opening)) = rest.split_once('`')
        && let Some((command, after_closing)) = after_opening.split_once('`')
    {
        parts.push((prose, Some(command)));
        rest = after_closing;
    }
    parts.push((rest, None));
    parts
}

/// Serializes a value as pretty-printed JSON, with unprintable characters escaped.
pub fn json(value: &impl serde::Serialize) -> Result<String, serde_json::Error> {
    let json = serde_json::to_string_pretty(value)? + "\n";
    // The serializer has escaped all of ASCII's control characters but DEL.
    if json.is_ascii() && !json.contains('\x7f') {
        return Ok(json);
    }
    Ok(escaped(&json))
}

/// Escapes the unprintable characters in JSON text. Newlines are kept, because they are the only unprintable characters
/// that occur outside JSON strings.
pub fn escaped(json: &str) -> String {
    let mut text = String::with_capacity(json.len());
    for character in json.chars() {
        if character == '\n' || !is_unprintable(character) {
            text.push(character);
            continue;
        }
        // A JSON escape holds one UTF-16 code unit, so some characters need two.
        for unit in character.encode_utf16(&mut [0; 2]) {
            text.push_str(&format!("\\u{unit:04x}"));
        }
    }
    text
}

/// Formats a count with its noun: `1 host`, `2 hosts`.
pub fn counted<N: Copy + fmt::Display + PartialEq + From<u8>>(count: N, noun: &str) -> String {
    let plural = if count == N::from(1) { "" } else { "s" };
    format!("{count} {noun}{plural}")
}

/// Formats an age compactly: `0.4 s`, `12 s`, `3 min`, `2 h`, `5 d`.
pub fn age(seconds: f64) -> String {
    // A negative age that rounds to zero gets no sign.
    let sign = if seconds <= -0.05 { "-" } else { "" };
    let seconds = seconds.abs();
    let minutes = seconds / 60.0;
    let hours = seconds / 3600.0;
    let days = seconds / 86_400.0;
    // The format changes at 10 s, 120 s, 120 min and 48 h. Each threshold is lower by half of the last printed digit,
    // so that 119.6 s prints as `2 min` and not as `120 s`.
    let amount = if seconds < 9.95 {
        format!("{seconds:.1} s")
    } else if seconds < 119.5 {
        format!("{seconds:.0} s")
    } else if minutes < 119.5 {
        format!("{minutes:.0} min")
    } else if hours < 47.5 {
        format!("{hours:.0} h")
    } else {
        format!("{:.0} d", days.min(AGE_DAYS_MAX))
    };
    format!("{sign}{amount}")
}

/// Whether a character is a control character or is invisible on a terminal.
pub fn is_unprintable(character: char) -> bool {
    character.is_control()
        || matches!(u32::from(character),
            0x00AD                  // soft hyphen
            | 0x061C                // Arabic letter mark
            | 0x115F..=0x1160 | 0x3164 | 0xFFA0 // Hangul fillers
            | 0x17B4..=0x17B5       // Khmer inherent vowels
            | 0x180B..=0x180F       // Mongolian selectors and separator
            | 0x200B..=0x200F       // zero width, direction marks
            | 0x2028..=0x202E       // line separators, direction embeddings
            | 0x2060..=0x206F       // joiners, direction isolates
            | 0xFEFF                // byte order mark
            | 0xFFF9..=0xFFFB       // interlinear annotation
            | 0xE0000..=0xE0FFF     // tags, variation selectors
        )
}

/// Returns a hint to append to a parse error if the file contains artefacts of copying from a web page. Otherwise
/// returns an empty string.
pub fn paste_hint(file: &str) -> String {
    let fence_line = find_line(file, "```", |line| line.starts_with("```"));
    let space_line = find_line(file, "\u{a0}", |_| true);
    // Name only the artefact that comes first.
    match (fence_line, space_line) {
        (Some(fence), Some(line)) if line < fence => format!("; line {line} has a no-break space"),
        (Some(line), _) => format!("; line {line} has a Markdown code fence"),
        (None, Some(line)) => format!("; line {line} has a no-break space"),
        (None, None) => String::new(),
    }
}

/// Returns the number, counted from 1, of the first line that contains `part` and meets the condition.
pub fn find_line(file: &str, part: &str, condition: impl Fn(&str) -> bool) -> Option<usize> {
    // Most files lack `part`, and one search is much faster than splitting a huge file into lines.
    if !file.contains(part) {
        return None;
    }
    let index = file
        .lines()
        .position(|line| line.contains(part) && condition(line))?;
    Some(index + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_and_invisible_characters_are_replaced() {
        for (text, expected) in [
            ("node-1", "node-1"),
            ("żółw-東京", "żółw-東京"),
            ("a\u{1b}[31mb", "a\u{fffd}[31mb"),
            ("a\u{9b}2Jb", "a\u{fffd}2Jb"),
            (
                "a\nb\tc\rd\u{7f}\0",
                "a\u{fffd}b\u{fffd}c\u{fffd}d\u{fffd}\u{fffd}",
            ),
            ("abc\u{202e}cba", "abc\u{fffd}cba"),
            ("no\u{200b}de", "no\u{fffd}de"),
        ] {
            assert_eq!(printable(text), expected);
        }
    }

    #[test]
    fn long_texts_are_truncated_with_an_ellipsis() {
        let fits = "x".repeat(TEXT_CHARS_MAX);
        assert_eq!(printable(&fits), fits);
        let cut = printable(&format!("{fits}x"));
        assert_eq!(cut.chars().count(), TEXT_CHARS_MAX);
        assert!(cut.ends_with("x…"));
    }

    #[test]
    fn text_width_is_measured_in_terminal_columns() {
        for (text, expected) in [
            ("node", 4),
            ("żółw", 4),
            ("z\u{307}", 1),
            ("東京", 4),
            ("🔥", 2),
        ] {
            assert_eq!(columns(text), expected, "{text}");
        }
        assert_eq!(pad_right("東", 4), "東  ");
    }

    #[test]
    fn wrap_breaks_at_spaces_and_splits_only_overlong_words() {
        assert_eq!(wrap("one two three", 7), ["one two", "three"]);
        assert_eq!(wrap("a abcdefgh b", 3), ["a", "abc", "def", "gh", "b"]);
        assert_eq!(wrap("東京都", 5), ["東京", "都"]);
        assert_eq!(
            wrap("10\u{a0}s ago", 4),
            ["10\u{a0}s", "ago"],
            "tied by a no-break space"
        );
        assert_eq!(wrap("run `a b-c` now", 3), ["run", "`a\u{a0}b-c`", "now"]);
        assert_eq!(wrap("", 5), [""]);
        assert_eq!(wrap("東", 1), ["東"], "a wide character is kept");
    }

    #[test]
    fn ages_are_formatted_compactly() {
        for (seconds, expected) in [
            (0.0, "0.0 s"),
            (-0.04, "0.0 s"),
            (0.42, "0.4 s"),
            (9.94, "9.9 s"),
            (9.96, "10 s"),
            (12.4, "12 s"),
            (119.4, "119 s"),
            (119.6, "2 min"),
            (180.0, "3 min"),
            (7169.0, "119 min"),
            (7200.0, "2 h"),
            (170_000.0, "47 h"),
            (172_800.0, "2 d"),
            (-600.0, "-10 min"),
            (1e12, "9999 d"),
        ] {
            assert_eq!(age(seconds), expected, "{seconds}");
        }
    }
}

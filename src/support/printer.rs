//! Wraps and colours terminal output for all CLI tables.
//!
//! Pure: no I/O and no clock.

use crate::text::{NO_BREAK_SPACE, columns, wrap};

/// Options for terminal output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TableOptions {
    /// The terminal's width in columns. Values below [`WIDTH_MIN`] are raised to it.
    pub width: usize,
    /// Whether to use ANSI colours. No information is conveyed by colour alone.
    pub colour: bool,
}

/// Minimum output width, in columns.
const WIDTH_MIN: usize = 60;

/// The severity that a colour indicates. The values are ANSI colour codes.
#[derive(Debug, Clone, Copy)]
pub enum Tone {
    Good = 32,
    Doubtful = 33,
    Bad = 31,
}

/// A builder for wrapped, coloured terminal output.
#[derive(Debug)]
pub struct Printer {
    pub width: usize,
    colour: bool,
    /// The output so far, as newline-terminated lines.
    pub text: String,
}

impl Printer {
    /// Creates an empty printer.
    pub fn new(options: &TableOptions) -> Self {
        Printer {
            width: options.width.max(WIDTH_MIN),
            colour: options.colour,
            text: String::new(),
        }
    }

    /// Adds a line without wrapping it.
    pub fn line(&mut self, line: &str) {
        let line = line.trim_end().replace(NO_BREAK_SPACE, " ");
        self.text.push_str(&line);
        self.text.push('\n');
    }

    /// Adds wrapped text after a prefix. Continuation lines are aligned with the start of the text.
    pub fn paragraph(&mut self, prefix: &str, words: &str, tone: Option<Tone>) {
        self.hanging(prefix, columns(prefix), words, tone);
    }

    /// Like [`Self::paragraph`], with continuation lines indented by `indent` columns.
    pub fn hanging(&mut self, prefix: &str, indent: usize, words: &str, tone: Option<Tone>) {
        // The first line starts with the prefix, and the others with spaces.
        let mut margin = prefix.to_owned();
        let available = self.width.saturating_sub(indent.max(columns(prefix)));
        for line in wrap(words, available) {
            self.line(&format!("{margin}{}", self.paint(&line, tone)));
            margin = " ".repeat(indent);
        }
    }

    /// Colours the text, if colours are enabled.
    pub fn paint(&self, text: &str, tone: Option<Tone>) -> String {
        match tone {
            Some(tone) if self.colour => format!("\x1b[{}m{text}\x1b[0m", tone as u8),
            _ => text.to_owned(),
        }
    }
}

/// Replaces spaces with no-break spaces, so that the text is not wrapped.
pub fn unbreakable(words: &str) -> String {
    words.replace(' ', NO_BREAK_SPACE)
}

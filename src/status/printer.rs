//! Wraps and colours terminal output for all CLI tables.
//!
//! Pure: no I/O and no clock.

use super::text::{columns, wrap};

/// How a table is drawn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TableOptions {
    /// Columns of the terminal; below [`WIDTH_MIN`] the table is drawn for that many.
    pub width: usize,
    /// Whether to colour by ANSI escape sequences. Nothing is said by colour alone.
    pub colour: bool,
}

/// The narrowest terminal that tables are drawn for, in columns.
const WIDTH_MIN: usize = 60;

/// A blank at which no line is broken; only while lines are made, never in the output.
const NO_BREAK_SPACE: &str = "\u{a0}";

/// What a colour stands for; the numbers are ANSI's.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Tone {
    Good = 32,
    Doubtful = 33,
    Bad = 31,
}

/// Lines that become a text.
#[derive(Debug)]
pub(crate) struct Printer {
    pub(crate) width: usize,
    colour: bool,
    /// All lines, each with its line feed.
    pub(crate) text: String,
}

impl Printer {
    /// Begins with nothing.
    pub(crate) fn new(options: &TableOptions) -> Self {
        Printer {
            width: options.width.max(WIDTH_MIN),
            colour: options.colour,
            text: String::new(),
        }
    }

    /// Adds a line as it is.
    pub(crate) fn line(&mut self, line: &str) {
        let line = line.trim_end().replace(NO_BREAK_SPACE, " ");
        self.text.push_str(&line);
        self.text.push('\n');
    }

    /// Adds words behind a prefix. Where they need further lines, these begin below the words.
    pub(crate) fn paragraph(&mut self, prefix: &str, words: &str, tone: Option<Tone>) {
        self.hanging(prefix, columns(prefix), words, tone);
    }

    /// The same where further lines are indented by so many columns.
    pub(crate) fn hanging(&mut self, prefix: &str, indent: usize, words: &str, tone: Option<Tone>) {
        let mut margin = prefix.to_owned();
        let room = self.width.saturating_sub(indent.max(columns(prefix)));
        for line in wrap(words, room) {
            self.line(&format!("{margin}{}", self.paint(&line, tone)));
            margin = " ".repeat(indent);
        }
    }

    /// The text in a colour, if there are colours.
    pub(crate) fn paint(&self, text: &str, tone: Option<Tone>) -> String {
        match tone.filter(|_| self.colour) {
            Some(tone) => format!("\x1b[{}m{text}\x1b[0m", tone as u8),
            None => text.to_owned(),
        }
    }
}

/// Words between which no line ends.
pub(crate) fn tied(words: &str) -> String {
    words.replace(' ', NO_BREAK_SPACE)
}

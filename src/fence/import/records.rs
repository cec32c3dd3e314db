//! Splits CSV text into records, as RFC 4180 defines them.
//!
//! The usual CSV readers repair a quote that is misplaced or not closed, which would change a password. This one
//! reports it.
//!
//! Pure: no I/O and no clock.

use std::borrow::Cow;

use crate::problem::Problem;

/// One row of a table, which may span several lines.
pub(super) struct Record<'a> {
    pub(super) line: usize,
    pub(super) cells: Vec<Cow<'a, str>>,
}

/// A position in a text whose lines end with LF.
#[derive(Clone)]
pub(super) struct Records<'a> {
    /// The text that has not been read yet.
    pub(super) rest: &'a str,
    /// The number of the line on which `rest` starts.
    pub(super) line: usize,
    pub(super) delimiter: char,
    /// Whether a space follows each delimiter. That space is then not part of a value.
    pub(super) is_padded: bool,
}

impl<'a> Records<'a> {
    pub(super) fn is_at_end(&self) -> bool {
        self.rest.is_empty()
    }

    /// Skips the lines that have only spaces, delimiters and empty quotes, such as `,"",`.
    pub(super) fn skip_empty_lines(&mut self) {
        let mut line_start = 0;
        let mut is_quoted = false;
        let mut has_content = false;
        for (index, byte) in self.rest.bytes().enumerate() {
            let is_filler = byte == b' ' || byte == b'\t' || char::from(byte) == self.delimiter;
            if byte == b'"' {
                is_quoted = !is_quoted;
            } else if byte == b'\n' && !is_quoted {
                line_start = index + 1;
                self.line += 1;
            } else if is_quoted || !is_filler {
                has_content = true;
                break;
            }
        }
        // A last line that ends in an open quote is kept too, so that `read` reports it.
        self.rest = if has_content || is_quoted {
            self.rest.get(line_start..).unwrap_or_default()
        } else {
            ""
        };
    }

    pub(super) fn skip_line(&mut self) {
        self.rest = self.rest.split_once('\n').unwrap_or_default().1;
        self.line += 1;
    }

    /// Reads one record of a table with `width` columns. Any further cells must be empty, and are dropped.
    pub(super) fn read(&mut self, width: usize) -> Result<Record<'a>, Problem> {
        let line = self.line;
        let mut cells = Vec::new();
        loop {
            // Skip the empty cells beyond the table's width in one go.
            if cells.len() == width {
                self.rest = self.rest.trim_start_matches([self.delimiter, ' ']);
            }
            let cell = self.read_cell()?;
            if cells.len() < width {
                cells.push(cell);
            } else if !cell.trim().is_empty() {
                // A delimiter in an unquoted password would otherwise cut the password short.
                let message =
                    "more cells than the header has; quote values that contain the delimiter";
                return Err(Problem::at(line, message));
            }
            let Some(rest) = self.rest.strip_prefix(self.delimiter) else {
                self.skip_line();
                return Ok(Record { line, cells });
            };
            self.rest = if self.is_padded {
                rest.strip_prefix(' ').unwrap_or(rest)
            } else {
                rest
            };
        }
    }

    /// Reads one cell, and stops at the delimiter or line end after it.
    fn read_cell(&mut self) -> Result<Cow<'a, str>, Problem> {
        match self.rest.trim_start_matches(' ').strip_prefix('"') {
            Some(quoted) => self.read_quoted_cell(quoted),
            None => Ok(self.read_plain_cell().into()),
        }
    }

    fn read_plain_cell(&mut self) -> &'a str {
        let ends = [self.delimiter, '\n'];
        let end = self.rest.find(ends).unwrap_or(self.rest.len());
        let (cell, rest) = self.rest.split_at(end);
        self.rest = rest;
        cell
    }

    /// Reads a cell in quotes. `quoted` is the text after its opening quote.
    fn read_quoted_cell(&mut self, quoted: &'a str) -> Result<Cow<'a, str>, Problem> {
        let not_closed = || {
            let message = "a quote is not closed at the end of its cell; inside a quoted value, write it twice";
            Problem::at(self.line, message)
        };
        let (cell, after) = split_at_closing_quote(quoted).ok_or_else(not_closed)?;
        let after = after.trim_start_matches(' ');
        let is_at_cell_end = after.is_empty() || after.starts_with([self.delimiter, '\n']);
        if !is_at_cell_end {
            return Err(not_closed());
        }
        self.rest = after;
        self.line += cell.matches('\n').count();
        Ok(if cell.contains('"') {
            cell.replace("\"\"", "\"").into()
        } else {
            cell.into()
        })
    }
}

/// Returns the texts before and after the closing quote. Two quotes in a row stand for one within the value.
fn split_at_closing_quote(quoted: &str) -> Option<(&str, &str)> {
    let (_, mut after) = quoted.split_once('"')?;
    while let Some(after_pair) = after.strip_prefix('"') {
        (_, after) = after_pair.split_once('"')?;
    }
    let closing_quote = quoted.len() - after.len() - 1;
    Some((quoted.get(..closing_quote)?, after))
}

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
    pub(super) rest: &'a str,
    pub(super) line: usize,
    pub(super) delimiter: char,
    /// Whether a space follows each delimiter. That space is then not part of a value.
    pub(super) is_padded: bool,
}

impl<'a> Records<'a> {
    /// Moves to the next line that has more than spaces, delimiters and empty quotes. Returns false at the end.
    pub(super) fn skip_empty(&mut self) -> bool {
        let (mut start, mut is_quoted) = (0, false);
        for (index, byte) in self.rest.bytes().enumerate() {
            if byte == b'"' {
                is_quoted = !is_quoted;
            } else if byte == b'\n' && !is_quoted {
                (start, self.line) = (index + 1, self.line + 1);
            } else if is_quoted
                || (byte != b' ' && byte != b'\t' && char::from(byte) != self.delimiter)
            {
                self.rest = self.rest.get(start..).unwrap_or_default();
                return true;
            }
        }
        self.rest = self
            .rest
            .get(start..)
            .filter(|_| is_quoted)
            .unwrap_or_default();
        is_quoted
    }

    pub(super) fn skip_line(&mut self) {
        self.rest = self.rest.split_once('\n').unwrap_or_default().1;
        self.line += 1;
    }

    /// Reads one record. Any cells after the first `width` must be empty.
    pub(super) fn read(&mut self, width: usize) -> Result<Record<'a>, Problem> {
        let (line, mut cells) = (self.line, Vec::new());
        loop {
            if cells.len() == width {
                self.rest = self.rest.trim_start_matches([self.delimiter, ' ']);
            }
            let cell = self.cell()?;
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
            let unpadded = rest.strip_prefix(' ').filter(|_| self.is_padded);
            self.rest = unpadded.unwrap_or(rest);
        }
    }

    /// Reads one cell, and stops at the delimiter or line end after it.
    fn cell(&mut self) -> Result<Cow<'a, str>, Problem> {
        let ends = [self.delimiter, '\n'];
        let Some(quoted) = self.rest.trim_start_matches(' ').strip_prefix('"') else {
            let cell;
            (cell, self.rest) = self
                .rest
                .split_at(self.rest.find(ends).unwrap_or(self.rest.len()));
            return Ok(cell.into());
        };
        let not_closed = || {
            let message = "a quote is not closed at the end of its cell; inside a quoted value, write it twice";
            Problem::at(self.line, message)
        };
        let mut after = quoted;
        loop {
            after = after.split_once('"').ok_or_else(not_closed)?.1;
            match after.strip_prefix('"') {
                Some(rest) => after = rest,
                None => break,
            }
        }
        let cell = quoted.split_at(quoted.len() - after.len() - 1).0;
        let after = after.trim_start_matches(' ');
        if !after.is_empty() && !after.starts_with(ends) {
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

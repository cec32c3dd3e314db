//! Parses oslo.config's INI dialect, keeping line numbers and continuing after syntax errors.
//!
//! Pure: no I/O and no clock.
//!
//! The rules follow oslo.config's `iniparser.py`:
//! - `#` or `;` in the first column starts a comment; anywhere else it is part of the value;
//! - `[name]` opens a section, which may be reopened later;
//! - `key = value` or `key: value` sets an option, split at the first separator;
//! - an indented line continues the previous value after a line break; a blank line or a comment ends the value;
//! - a pair of quotes around the first line of a value is removed.

/// A parsed INI file. Each list is in line order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Document {
    /// Section headers. A section that is opened twice appears twice.
    pub(crate) sections: Vec<Section>,
    /// Assignments.
    pub entries: Vec<Entry>,
    /// Lines with syntax errors.
    pub(crate) syntax_errors: Vec<SyntaxError>,
}

impl Document {
    /// Whether the file has a section header.
    pub fn has_sections(&self) -> bool {
        !self.sections.is_empty()
    }

    /// Returns the number of the first line with a syntax error.
    pub fn first_invalid_line(&self) -> Option<usize> {
        self.syntax_errors.first().map(|error| error.line)
    }
}

/// A section header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Section {
    /// The name between the brackets.
    pub(crate) name: String,
    /// The line number, starting at 1.
    pub(crate) line: usize,
}

/// An assignment.
#[derive(Clone, PartialEq, Eq)]
pub struct Entry {
    /// The name of the enclosing section, as written.
    pub section: String,
    /// The option's name.
    pub key: String,
    /// The value, with continuation lines joined by line breaks.
    pub value: String,
    /// Whether the whole value was enclosed in quotes.
    pub(crate) is_quoted: bool,
    /// The line number of the option's name, starting at 1.
    pub(crate) line: usize,
}

impl std::fmt::Debug for Entry {
    /// Omits the value, which may be a secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: [{}] {}", self.line, self.section, self.key)
    }
}

/// A line with a syntax error.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct SyntaxError {
    /// The line number, starting at 1.
    pub(crate) line: usize,
    /// The kind of syntax error.
    pub(crate) kind: SyntaxErrorKind,
    /// The line itself. It is kept only for errors where a similar section or option name can be suggested.
    pub(crate) context: Option<InvalidLine>,
}

/// The text of a faulty line, from which a known name can be suggested. Messages may show only the suggested name,
/// never the text.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct InvalidLine {
    /// The enclosing section, or empty if there is none.
    pub(crate) section: String,
    pub(crate) text: String,
}

impl std::fmt::Debug for SyntaxError {
    /// Omits the text of the line, which may contain part of a secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {:?}", self.line, self.kind)
    }
}

/// A kind of syntax error. Messages never quote the line, which may contain part of a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SyntaxErrorKind {
    #[error("found neither '=' nor ':' in the line, expected `option = value`")]
    NoSeparator,
    #[error("missing option name, expected `option = value`")]
    NoKey,
    #[error(
        "found an option before the first section, expected a header such as [DEFAULT] above it"
    )]
    NoSection,
    #[error("unexpected indentation: options and comments must start in the first column")]
    NothingToContinue,
    #[error(
        "found a section header that does not end with ']', expected `[name]` and nothing after it"
    )]
    UnclosedHeader,
    #[error(
        "found a section header that does not begin with '[', expected `[name]` and nothing before it"
    )]
    UnopenedHeader,
    #[error("found a section header without a name, expected `[name]`")]
    NamelessHeader,
}

/// Parses an INI file.
pub fn read(text: &str) -> Document {
    let mut parser = Parser::default();
    for (index, line) in split_lines(text).enumerate() {
        // Strip a byte order mark from every line, because concatenated files have one at the start of each part.
        let line = line.trim_start_matches('\u{feff}');
        parser.parse_line(index + 1, line.trim_end());
    }
    parser.document
}

/// Splits lines like Python's universal newlines: at LF, CRLF or a lone CR.
fn split_lines(text: &str) -> impl Iterator<Item = &str> {
    text.split('\n').flat_map(|line| {
        let line = line.strip_suffix('\r').unwrap_or(line);
        line.split('\r')
    })
}

/// The parser's state between two lines.
#[derive(Default)]
struct Parser {
    document: Document,
    section: CurrentSection,
    previous: PreviousLine,
}

/// The section that the next assignment belongs to.
#[derive(Default)]
enum CurrentSection {
    /// Before the first section header.
    #[default]
    BeforeFirst,
    /// After a malformed header. The header was already reported, so its entries are skipped.
    Malformed,
    /// In the section with this name.
    Named(String),
}

/// The kind of the previous line, which determines how an indented line is handled.
#[derive(Default, Clone, Copy)]
enum PreviousLine {
    /// A blank line, a comment or a header, none of which can be continued.
    #[default]
    Nothing,
    /// The value of the last entry.
    Value,
    /// A skipped line. Its continuation lines are skipped too.
    Skipped,
}

impl Parser {
    fn parse_line(&mut self, number: usize, line: &str) {
        match line.chars().next() {
            None | Some('#' | ';') => self.previous = PreviousLine::Nothing,
            Some(' ' | '\t') => self.parse_continuation(number, line.trim_start()),
            Some('[') => self.parse_header(number, line),
            Some(_) => self.parse_assignment(number, line),
        }
    }

    /// Handles an indented line, which continues the previous value. `rest` is the line without its indentation.
    fn parse_continuation(&mut self, number: usize, rest: &str) {
        match (self.previous, self.document.entries.last_mut()) {
            (PreviousLine::Value, Some(entry)) => {
                entry.value.push('\n');
                entry.value.push_str(rest);
                entry.is_quoted = false;
            }
            (PreviousLine::Skipped, _) => {}
            (PreviousLine::Nothing | PreviousLine::Value, _) => {
                self.report_and_skip(number, SyntaxErrorKind::NothingToContinue, None);
            }
        }
    }

    fn parse_header(&mut self, number: usize, line: &str) {
        // Even a malformed header ends the previous section.
        self.section = CurrentSection::Malformed;
        let inside = line
            .strip_prefix('[')
            .and_then(|line| line.strip_suffix(']'));
        match inside {
            None => self.report_and_skip(number, SyntaxErrorKind::UnclosedHeader, Some(line)),
            Some("") => self.report_and_skip(number, SyntaxErrorKind::NamelessHeader, None),
            Some(name) => {
                self.previous = PreviousLine::Nothing;
                self.section = CurrentSection::Named(name.to_owned());
                self.document.sections.push(Section {
                    name: name.to_owned(),
                    line: number,
                });
            }
        }
    }

    fn parse_assignment(&mut self, number: usize, line: &str) {
        let Some((key, value)) = line.split_once(['=', ':']) else {
            return self.parse_bare_line(number, line);
        };
        let key = key.trim();
        if key.is_empty() {
            return self.report_and_skip(number, SyntaxErrorKind::NoKey, None);
        }
        match &self.section {
            CurrentSection::BeforeFirst => {
                self.report_and_skip(number, SyntaxErrorKind::NoSection, None);
            }
            CurrentSection::Malformed => self.previous = PreviousLine::Skipped,
            CurrentSection::Named(section) => {
                let unquoted = without_quotes(value.trim());
                self.document.entries.push(Entry {
                    section: section.clone(),
                    key: key.to_owned(),
                    value: unquoted.to_owned(),
                    is_quoted: unquoted != value.trim(),
                    line: number,
                });
                self.previous = PreviousLine::Value;
            }
        }
    }

    /// Handles a line that has neither a separator nor an opening bracket. If the line looks like a header with a
    /// missing `[`, the entries after it are skipped so that they do not end up in the previous section.
    fn parse_bare_line(&mut self, number: usize, line: &str) {
        let looks_like_header =
            line.ends_with([']', '}', ')']) && !line.contains(char::is_whitespace);
        if looks_like_header {
            self.section = CurrentSection::Malformed;
            self.report_and_skip(number, SyntaxErrorKind::UnopenedHeader, Some(line));
        } else {
            self.report_and_skip(number, SyntaxErrorKind::NoSeparator, Some(line));
        }
    }

    /// Records a syntax error, and skips the line with its continuation lines. `text` is the text from which a
    /// correction may be suggested.
    fn report_and_skip(&mut self, number: usize, kind: SyntaxErrorKind, text: Option<&str>) {
        let section = match &self.section {
            CurrentSection::Named(name) => name.clone(),
            CurrentSection::BeforeFirst | CurrentSection::Malformed => String::new(),
        };
        let context = text.map(|text| InvalidLine {
            section,
            text: text.to_owned(),
        });
        self.document.syntax_errors.push(SyntaxError {
            line: number,
            kind,
            context,
        });
        self.previous = PreviousLine::Skipped;
    }
}

/// Removes one pair of enclosing quotes. Like oslo.config, treats a lone quote as an empty quoted string.
fn without_quotes(value: &str) -> &str {
    for quote in ['"', '\''] {
        match value.strip_prefix(quote) {
            Some("") => return "",
            Some(rest) => return rest.strip_suffix(quote).unwrap_or(value),
            None => {}
        }
    }
    value
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entries(text: &str) -> Vec<(String, String, String, usize)> {
        let document = read(text);
        assert_eq!(document.syntax_errors, [], "{text:?}");
        document
            .entries
            .into_iter()
            .map(|entry| (entry.section, entry.key, entry.value, entry.line))
            .collect()
    }

    #[test]
    fn parses_assignments_like_oslo_config() {
        for (line, key, value) in [
            ("a = b", "a", "b"),
            ("a=b", "a", "b"),
            ("a: b", "a", "b"),
            ("a : b", "a", "b"),
            ("a = b: c", "a", "b: c"),
            ("a: b = c", "a", "b = c"),
            ("url = mysql://u:p@h/d?x=y", "url", "mysql://u:p@h/d?x=y"),
            ("a = b # c", "a", "b # c"),
            ("a = b ; c", "a", "b ; c"),
            ("a = #b", "a", "#b"),
            ("a =", "a", ""),
            ("a = \"\"", "a", ""),
            ("a = \"b c\"", "a", "b c"),
            ("a = 'b c'", "a", "b c"),
            ("a = ' b '", "a", " b "),
            ("a = \"b'", "a", "\"b'"),
            ("a = '", "a", ""),
            ("a = \"b\" c", "a", "\"b\" c"),
            ("a = C:\\new\\table", "a", "C:\\new\\table"),
            ("a = żółć", "a", "żółć"),
            ("a = b\r", "a", "b"),
            ("a = b\n  c\n\td", "a", "b\nc\nd"),
            ("a = b,\n  # not a comment", "a", "b,\n# not a comment"),
            ("a =\n  b", "a", "\nb"),
            ("a = \"b\"\n  \"c\"", "a", "b\n\"c\""),
        ] {
            let expected = [("S".to_owned(), key.to_owned(), value.to_owned(), 2)];
            assert_eq!(entries(&format!("[S]\n{line}")), expected, "{line:?}");
        }
    }

    #[test]
    fn comments_blank_lines_and_headers_produce_no_entries() {
        assert_eq!(entries("\u{feff}# a\n; b\n\n   \n[S]\n#c = d\n"), []);
    }

    #[test]
    fn repeated_sections_and_keys_are_all_kept() {
        let found = entries("[A]\nk = 1\nk = 2\n[B]\nk = 3\n[A]\nk = 4\n");
        let brief: Vec<_> = found
            .iter()
            .map(|(section, _, value, line)| (section.as_str(), value.as_str(), *line))
            .collect();
        assert_eq!(
            brief,
            [("A", "1", 2), ("A", "2", 3), ("B", "3", 5), ("A", "4", 7)]
        );
    }

    #[test]
    fn syntax_errors_are_reported_once_and_parsing_continues() {
        use SyntaxErrorKind::*;
        let text = "k = v\n[S\nlost = 1\n  more\n[]\nlost = 2\n[S] # c\n[S]\nnothing\n  more\n= v\n\n  x\n# c\n  x\nk = v";
        let document = read(text);
        let faults: Vec<_> = document
            .syntax_errors
            .iter()
            .map(|f| (f.line, f.kind))
            .collect();
        assert_eq!(
            faults,
            [
                (1, NoSection),
                (2, UnclosedHeader),
                (5, NamelessHeader),
                (7, UnclosedHeader),
                (9, NoSeparator),
                (11, NoKey),
                (13, NothingToContinue),
                (15, NothingToContinue),
            ]
        );
        assert_eq!(format!("{:?}", document.entries), "[16: [S] k]");
    }

    proptest! {
        #[test]
        fn arbitrary_text_never_panics(text in any::<String>()) {
            read(&text);
        }

        #[test]
        fn arbitrary_ini_punctuation_parses_with_valid_line_numbers(
            text in "[\\[\\]a= :#;\n\t\"'$,\u{feff}\r]{0,80}",
        ) {
            let document = read(&text);
            let lines = split_lines(&text).count();
            prop_assert!(document.entries.len() + document.syntax_errors.len() <= lines);
            prop_assert!(document.entries.iter().all(|entry| entry.line <= lines));
        }

        #[test]
        fn generated_files_round_trip(
            written in prop::collection::vec(
                ("[A-Za-z_]{1,8}", prop::collection::vec(
                    ("[a-z_]{1,12}", prop::collection::vec("[!-~]([ -~]{0,20}[!-~])?", 1..4)),
                    0..5,
                )),
                0..5,
            ),
        ) {
            let mut text = String::new();
            let mut expected = Vec::new();
            for (section, keys) in &written {
                text.push_str(&format!("[{section}]\n"));
                for (key, lines) in keys {
                    expected.push((section.clone(), key.clone(), lines.join("\n")));
                    // Enclose the first line in quotes, so that any quotes in the value itself are preserved.
                    let (first, rest) = lines.split_first().unwrap();
                    text.push_str(&format!("{key} = \"{first}\"\n"));
                    for line in rest {
                        text.push_str(&format!("    {line}\n"));
                    }
                }
            }
            let found: Vec<_> = entries(&text)
                .into_iter()
                .map(|(section, key, value, _)| (section, key, value))
                .collect();
            prop_assert_eq!(found, expected);
        }
    }
}

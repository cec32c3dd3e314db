//! Extracts the variables that a shell script sets, without running it. Values that cannot be determined statically are
//! marked as unknown.
//!
//! This is used for `openrc` files, which mostly consist of lines such as `export OS_USERNAME=admin`. A value is
//! unknown if it depends on user input (`read`), on a command (`$(…)`), on a variable that the script does not set, or
//! on whether a conditional assignment runs.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

/// Maximum length of a value. It keeps repeated variable expansion from exhausting memory.
const VALUE_BYTES_MAX: usize = 4096;

/// The characters that end an unquoted word.
const WORD_ENDS: &str = " \t\n;&|";

/// The last assignment to a variable.
pub(super) struct Variable {
    pub(super) line: usize,
    /// `None` if the value cannot be determined statically.
    pub(super) value: Option<String>,
}

/// The variables by name.
pub(super) type Variables = BTreeMap<String, Variable>;

/// Returns the variables that are set at the end of the script.
pub(super) fn variables(script: &str) -> Result<Variables, String> {
    let mut reader = Reader {
        chars: script.chars().peekable(),
        line: 1,
        depth: 0,
        variables: Variables::new(),
    };
    let mut is_conditional = false;
    while reader.chars.peek().is_some() {
        let line = reader.line;
        let command = reader
            .read_command()
            .ok_or(format!("line {line}: a quote or bracket is not closed"))?;
        reader.apply_command(&command.words, line, is_conditional)?;

        // In `test -n "$X" && export A=1`, the second command may not run, so its assignments are unknown. Each `&` or
        // `|` ends a command here, so `&&` yields an empty command between its two characters, as does a line break
        // after it. Empty commands therefore pass the flag on to the next one.
        if command.ends_with_operator {
            is_conditional = true;
        } else if !command.words.is_empty() {
            is_conditional = false;
        }
    }
    Ok(reader.variables)
}

struct Command {
    words: Vec<Word>,
    /// Whether the command ends with `&` or `|`, rather than with a semicolon or the end of its line.
    ends_with_operator: bool,
}

/// A word of a command, with its quotes removed and its variables expanded.
#[derive(Default)]
struct Word {
    text: String,
    /// Whether a part of the word is known only when the script runs.
    is_uncertain: bool,
}

/// The result of the expansion that a dollar sign starts.
enum Expansion {
    Known(String),
    /// The value cannot be determined statically.
    Unknown,
}

/// Reads a script command by command. Its parsing methods return `None` if the script ends within a word.
struct Reader<'a> {
    chars: Peekable<Chars<'a>>,
    line: usize,
    /// The nesting depth of conditionals, loops and functions.
    depth: usize,
    variables: Variables,
}

impl Reader<'_> {
    /// Applies a command's effect on the variables. `is_conditional` means that it follows `&&` or `||`.
    fn apply_command(
        &mut self,
        words: &[Word],
        line: usize,
        is_conditional: bool,
    ) -> Result<(), String> {
        let words = self.track_leading_keywords(words);
        let [command, arguments @ ..] = words else {
            return Ok(());
        };
        let is_certain_to_run = self.depth == 0 && !is_conditional;
        match command.text.as_str() {
            "export" | "declare" | "typeset" | "readonly" => {
                self.assign(arguments, line, is_certain_to_run)?;
            }
            text if text.contains('=') => self.assign(words, line, is_certain_to_run)?,
            "unset" if is_certain_to_run => {
                for name in arguments {
                    self.variables.remove(&name.text);
                }
            }
            "read" => {
                for name in arguments.iter().filter(|word| is_name(&word.text)) {
                    self.variables
                        .insert(name.text.clone(), Variable { line, value: None });
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the words after any leading keywords, function headers and `case` patterns, and tracks the nesting.
    fn track_leading_keywords<'w>(&mut self, mut words: &'w [Word]) -> &'w [Word] {
        while let [first, rest @ ..] = words {
            match first.text.as_str() {
                "if" | "case" | "for" | "while" | "until" | "{" => self.depth += 1,
                "fi" | "esac" | "done" | "}" => self.depth = self.depth.saturating_sub(1),
                "then" | "do" | "else" | "function" => {}
                text if text.ends_with("(){") => self.depth += 1,
                text => {
                    // `pattern)` in a `case`, or `name()` before a function's body.
                    let is_label = text.ends_with(')') && !text.contains('=');
                    let is_function_name = rest
                        .first()
                        .is_some_and(|next| next.text == "{" || next.text == "()");
                    if !is_label && !is_function_name {
                        break;
                    }
                }
            }
            words = rest;
        }
        words
    }

    /// Records the `NAME=value` words of a command. Unless the command `is_certain_to_run`, their values are unknown.
    ///
    /// A stray word beside an `OS_` variable is an error, because it suggests an unquoted space in the assignment.
    fn assign(
        &mut self,
        words: &[Word],
        line: usize,
        is_certain_to_run: bool,
    ) -> Result<(), String> {
        let stray_word =
            || format!("line {line}: write NAME='value', with no space outside the quotes");
        let is_os_word = |word: &Word| word.text.starts_with("OS_");
        let mut has_set_os_variable = false;
        for word in words {
            match word.text.split_once('=') {
                Some((name, value)) if is_name(name) => {
                    let is_known = is_certain_to_run && !word.is_uncertain;
                    let value = is_known.then(|| value.to_owned());
                    self.variables
                        .insert(name.to_owned(), Variable { line, value });
                    has_set_os_variable |= name.starts_with("OS_");
                }
                // For example, the `=` in `export OS_PASSWORD = secret`.
                Some(_) if words.iter().any(is_os_word) => return Err(stray_word()),
                // For example, `words` in `export OS_PASSWORD=two words`.
                None if has_set_os_variable && !is_os_word(word) => return Err(stray_word()),
                _ => {}
            }
        }
        Ok(())
    }

    /// Reads the next command, including the character that ends it.
    fn read_command(&mut self) -> Option<Command> {
        let mut words = Vec::new();
        loop {
            match self.chars.peek() {
                Some(' ' | '\t') => {
                    self.next_char();
                }
                Some('#') => self.skip_comment(),
                None | Some('\n' | ';' | '&' | '|') => {
                    let ends_with_operator = matches!(self.next_char(), Some('&' | '|'));
                    return Some(Command {
                        words,
                        ends_with_operator,
                    });
                }
                Some(_) => {
                    let word = self.read_word()?;
                    if word.is_uncertain || !word.text.is_empty() {
                        words.push(word);
                    }
                }
            }
        }
    }

    /// Skips to the end of the line, and leaves the line break to end the command.
    fn skip_comment(&mut self) {
        while self.chars.next_if(|c| *c != '\n').is_some() {}
    }

    /// Reads one word, removing its quotes and expanding its variables.
    fn read_word(&mut self) -> Option<Word> {
        let mut word = Word::default();
        // The quotation mark that is open, if any.
        let mut quote = None;
        while quote.is_some() || !self.is_at_word_end() {
            let next = self.next_char()?;
            match next {
                _ if quote == Some(next) => quote = None,
                // Nothing is special within single quotes.
                _ if quote == Some('\'') => word.text.push(next),
                '\'' | '"' if quote.is_none() => quote = Some(next),
                '\\' => self.read_escape(&mut word, quote.is_some())?,
                '`' => {
                    self.read_until_closed('`', '`')?;
                    word.is_uncertain = true;
                }
                '$' => match self.read_expansion(quote.is_some())? {
                    Expansion::Known(value) if word.text.len() <= VALUE_BYTES_MAX => {
                        word.text += &value;
                    }
                    _ => word.is_uncertain = true,
                },
                // The shell would take these as a redirection or a subshell.
                '<' | '>' | '(' | ')' if quote.is_none() => {
                    word.is_uncertain = true;
                    word.text.push(next);
                }
                _ => word.text.push(next),
            }
        }
        Some(word)
    }

    fn is_at_word_end(&mut self) -> bool {
        self.chars.peek().is_none_or(|c| WORD_ENDS.contains(*c))
    }

    /// Reads the character after a backslash into `word`.
    fn read_escape(&mut self, word: &mut Word, is_quoted: bool) -> Option<()> {
        match self.next_char()? {
            // The word continues on the next line.
            '\n' => {}
            // Within double quotes, a backslash escapes only a few characters, and is otherwise kept.
            next if is_quoted && !"$`\"\\".contains(next) => word.text.extend(['\\', next]),
            next => word.text.push(next),
        }
        Some(())
    }

    /// Parses the expansion after a dollar sign.
    fn read_expansion(&mut self, is_quoted: bool) -> Option<Expansion> {
        if self.chars.next_if_eq(&'(').is_some() {
            self.read_until_closed('(', ')')?;
            return Some(Expansion::Unknown);
        }
        let parameter = if self.chars.next_if_eq(&'{').is_some() {
            self.read_until_closed('{', '}')?
        } else {
            std::iter::from_fn(|| self.chars.next_if(|c| is_name_char(*c))).collect()
        };
        if !parameter.is_empty() {
            return Some(
                self.look_up(&parameter)
                    .map_or(Expansion::Unknown, Expansion::Known),
            );
        }

        // A dollar sign without a name is a literal character, unless it starts a special parameter such as `$?`.
        // Outside double quotes, it can also start `$'…'`, `$"…"` or `$[…]`.
        let special = if is_quoted { "$!?#*@-" } else { "$!?#*@-'\"[" };
        if self.chars.peek().is_some_and(|c| special.contains(*c)) {
            Some(Expansion::Unknown)
        } else {
            Some(Expansion::Known("$".to_owned()))
        }
    }

    /// The value of `NAME` or `NAME:-default`, if it is known.
    fn look_up(&self, parameter: &str) -> Option<String> {
        let (name, default) = match parameter.split_once(":-") {
            // A default that would itself need expanding is not used.
            Some((name, default)) if default.contains(['$', '`', '"', '\'', '\\']) => (name, None),
            Some((name, default)) => (name, Some(default)),
            None => (parameter, None),
        };
        let Some(variable) = self.variables.get(name) else {
            return default.map(str::to_owned);
        };
        // The default also replaces an empty value.
        if variable.value.as_deref() == Some("")
            && let Some(default) = default
        {
            return Some(default.to_owned());
        }
        variable.value.clone()
    }

    /// The text up to the matching bracket.
    fn read_until_closed(&mut self, open: char, close: char) -> Option<String> {
        let mut text = String::new();
        let mut depth = 0_usize;
        loop {
            let next = self.next_char()?;
            if next == close {
                if depth == 0 {
                    return Some(text);
                }
                depth -= 1;
            } else if next == open {
                depth += 1;
            }
            text.push(next);
        }
    }

    /// Consumes a character, and counts lines.
    fn next_char(&mut self) -> Option<char> {
        let next = self.chars.next();
        if next == Some('\n') {
            self.line += 1;
        }
        next
    }
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(is_name_char)
}

fn is_name_char(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

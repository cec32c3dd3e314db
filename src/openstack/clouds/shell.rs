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

/// The characters that make a dollar sign a special parameter, such as `$?`, within double quotes.
const SPECIAL_IN_QUOTES: &str = "$!?#*@-";

/// The same outside quotes, where a dollar sign can also start `$'…'`, `$"…"` or `$[…]`.
const SPECIAL_OUTSIDE_QUOTES: &str = "$!?#*@-'\"[";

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
        block_depth: 0,
        variables: Variables::new(),
    };
    // In `test -n "$X" && export A=1`, the second command follows an operator, so it may not run.
    let mut is_conditional = false;
    while reader.chars.peek().is_some() {
        let line = reader.line;
        let command = reader
            .read_command()
            .map_err(|UnexpectedEnd| format!("line {line}: a quote or bracket is not closed"))?;
        reader.apply_command(&command.words, line, is_conditional)?;

        // An empty command leaves the flag as it is, so that it survives a line break after `&&`.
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
    /// Whether the command ends with `&` or `|`, rather than with a semicolon or the end of its line. `&&` and `||` are
    /// read as two such operators, with an empty command between them.
    ends_with_operator: bool,
}

/// A word of a command, with its quotes removed and its variables expanded.
#[derive(Default)]
struct Word {
    text: String,
    /// Whether a part of the word is known only when the script runs.
    has_unknown_part: bool,
}

impl Word {
    fn append(&mut self, expansion: Expansion) {
        match expansion {
            Expansion::Known(value) if self.text.len() <= VALUE_BYTES_MAX => self.text += &value,
            _ => self.has_unknown_part = true,
        }
    }
}

/// The script ends within quotes or brackets, or after a backslash.
struct UnexpectedEnd;

/// The text that replaces a variable or a command substitution.
enum Expansion {
    Known(String),
    /// The value cannot be determined statically.
    Unknown,
}

/// Reads a script command by command.
struct Reader<'a> {
    chars: Peekable<Chars<'a>>,
    line: usize,
    /// The nesting depth of conditionals, loops and functions. A command inside one of them may not run.
    block_depth: usize,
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
        let words = self.consume_block_syntax(words);
        let [command, arguments @ ..] = words else {
            return Ok(());
        };
        let is_certain_to_run = self.block_depth == 0 && !is_conditional;
        match command.text.as_str() {
            "export" | "declare" | "typeset" | "readonly" => {
                self.assign(arguments, line, is_certain_to_run)?;
            }
            // An assignment without a keyword, such as `A=1`.
            text if text.contains('=') => self.assign(words, line, is_certain_to_run)?,
            "unset" if is_certain_to_run => {
                for name in arguments {
                    self.variables.remove(&name.text);
                }
            }
            // `read NAME` sets the variable from user input.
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

    /// Skips the words before the actual command, and updates `block_depth` for the blocks that they open or close.
    ///
    /// For example, it returns `export A=1` for `then export A=1`.
    fn consume_block_syntax<'w>(&mut self, mut words: &'w [Word]) -> &'w [Word] {
        while let [first, rest @ ..] = words {
            match first.text.as_str() {
                "if" | "case" | "for" | "while" | "until" | "{" => self.block_depth += 1,
                "fi" | "esac" | "done" | "}" => {
                    self.block_depth = self.block_depth.saturating_sub(1);
                }
                "then" | "do" | "else" | "function" => {}
                // The header of a function, written without spaces.
                text if text.ends_with("(){") => self.block_depth += 1,
                text if is_case_pattern_or_function_name(text, rest.first()) => {}
                _ => break,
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
                    let is_known = is_certain_to_run && !word.has_unknown_part;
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
    fn read_command(&mut self) -> Result<Command, UnexpectedEnd> {
        let mut words = Vec::new();
        loop {
            match self.chars.peek() {
                Some(' ' | '\t') => {
                    self.next_char();
                }
                Some('#') => self.skip_comment(),
                None | Some('\n' | ';' | '&' | '|') => {
                    let ends_with_operator = matches!(self.next_char(), Some('&' | '|'));
                    return Ok(Command {
                        words,
                        ends_with_operator,
                    });
                }
                Some(_) => {
                    let word = self.read_word()?;
                    if word.has_unknown_part || !word.text.is_empty() {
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
    fn read_word(&mut self) -> Result<Word, UnexpectedEnd> {
        let mut word = Word::default();
        while !self.is_at_word_end() {
            match self.require_char()? {
                '\'' => self.read_single_quoted(&mut word)?,
                '"' => self.read_double_quoted(&mut word)?,
                '`' => word.append(self.read_backticks()?),
                '$' => word.append(self.read_expansion(SPECIAL_OUTSIDE_QUOTES)?),
                '\\' => match self.require_char()? {
                    // The word continues on the next line.
                    '\n' => {}
                    escaped => word.text.push(escaped),
                },
                // The shell would take these as a redirection or a subshell.
                operator @ ('<' | '>' | '(' | ')') => {
                    word.has_unknown_part = true;
                    word.text.push(operator);
                }
                literal => word.text.push(literal),
            }
        }
        Ok(word)
    }

    fn is_at_word_end(&mut self) -> bool {
        self.chars.peek().is_none_or(|c| WORD_ENDS.contains(*c))
    }

    /// Appends the text up to the closing single quote. No character is special in it.
    fn read_single_quoted(&mut self, word: &mut Word) -> Result<(), UnexpectedEnd> {
        loop {
            match self.require_char()? {
                '\'' => return Ok(()),
                literal => word.text.push(literal),
            }
        }
    }

    /// Appends the text up to the closing double quote, and expands the variables in it.
    fn read_double_quoted(&mut self, word: &mut Word) -> Result<(), UnexpectedEnd> {
        loop {
            match self.require_char()? {
                '"' => return Ok(()),
                '`' => word.append(self.read_backticks()?),
                '$' => word.append(self.read_expansion(SPECIAL_IN_QUOTES)?),
                '\\' => match self.require_char()? {
                    // The word continues on the next line.
                    '\n' => {}
                    escaped @ ('$' | '`' | '"' | '\\') => word.text.push(escaped),
                    // Before any other character, the backslash is kept.
                    other => word.text.extend(['\\', other]),
                },
                literal => word.text.push(literal),
            }
        }
    }

    /// Reads a command up to its closing backtick. Its output is unknown, because it is not run.
    fn read_backticks(&mut self) -> Result<Expansion, UnexpectedEnd> {
        self.read_until_closed('`', '`')?;
        Ok(Expansion::Unknown)
    }

    /// Reads what follows a dollar sign: `(command)`, `{NAME}`, `NAME`, or one of the `special` characters.
    fn read_expansion(&mut self, special: &str) -> Result<Expansion, UnexpectedEnd> {
        if self.chars.next_if_eq(&'(').is_some() {
            self.read_until_closed('(', ')')?;
            return Ok(Expansion::Unknown);
        }
        let parameter = if self.chars.next_if_eq(&'{').is_some() {
            self.read_until_closed('{', '}')?
        } else {
            self.read_name()
        };
        if !parameter.is_empty() {
            return Ok(self.expand_parameter(&parameter));
        }
        if self.chars.peek().is_some_and(|c| special.contains(*c)) {
            return Ok(Expansion::Unknown);
        }
        // Any other dollar sign is a literal character.
        Ok(Expansion::Known("$".to_owned()))
    }

    fn read_name(&mut self) -> String {
        let mut name = String::new();
        while let Some(next) = self.chars.next_if(|c| is_name_char(*c)) {
            name.push(next);
        }
        name
    }

    /// Expands `NAME` or `NAME:-default`.
    fn expand_parameter(&self, parameter: &str) -> Expansion {
        let (name, default) = match parameter.split_once(":-") {
            // A default that would itself need expanding is not used.
            Some((name, default)) if default.contains(['$', '`', '"', '\'', '\\']) => (name, None),
            Some((name, default)) => (name, Some(default)),
            None => (parameter, None),
        };
        // The default replaces both an unset variable and an empty one.
        let value = match self.variables.get(name) {
            None => default,
            Some(variable) if variable.value.as_deref() == Some("") => Some(default.unwrap_or("")),
            Some(variable) => variable.value.as_deref(),
        };
        match value {
            Some(value) => Expansion::Known(value.to_owned()),
            None => Expansion::Unknown,
        }
    }

    /// Returns the text up to the matching bracket, and consumes that bracket.
    fn read_until_closed(&mut self, open: char, close: char) -> Result<String, UnexpectedEnd> {
        let mut text = String::new();
        let mut depth = 0_usize;
        loop {
            let next = self.require_char()?;
            if next == close {
                if depth == 0 {
                    return Ok(text);
                }
                depth -= 1;
            } else if next == open {
                depth += 1;
            }
            text.push(next);
        }
    }

    /// Consumes a character at a place where the script must not end.
    fn require_char(&mut self) -> Result<char, UnexpectedEnd> {
        self.next_char().ok_or(UnexpectedEnd)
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

/// Whether a word is `pattern)` in a `case`, or the name that begins a function's definition.
fn is_case_pattern_or_function_name(text: &str, next: Option<&Word>) -> bool {
    // This covers both `pattern)` and `name()`, but not an assignment such as `A=(1)`.
    if text.ends_with(')') && !text.contains('=') {
        return true;
    }
    next.is_some_and(|next| next.text == "{" || next.text == "()")
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(is_name_char)
}

fn is_name_char(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

//! Extracts the variables that a shell script sets, without running it. Values that cannot be determined statically are
//! marked as unknown.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

/// Maximum length of a value. It keeps repeated variable expansion from exhausting memory.
const VALUE_BYTES_MAX: usize = 4096;

/// Maps each variable name to the line that last set it and to its value. The value is None if it cannot be determined
/// statically.
pub(super) type Variables = BTreeMap<String, (usize, Option<String>)>;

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
        let (words, end) = reader
            .command()
            .ok_or(format!("line {line}: a quote or bracket is not closed"))?;
        reader.apply(&words, line, is_conditional)?;
        is_conditional = matches!(end, Some('&' | '|')) || is_conditional && words.is_empty();
    }
    Ok(reader.variables)
}

#[derive(Default)]
struct Word {
    text: String,
    is_uncertain: bool,
}

struct Reader<'a> {
    chars: Peekable<Chars<'a>>,
    line: usize,
    /// The nesting depth of conditionals, loops and functions.
    depth: usize,
    variables: Variables,
}

impl Reader<'_> {
    fn apply(
        &mut self,
        mut words: &[Word],
        line: usize,
        is_conditional: bool,
    ) -> Result<(), String> {
        while let [first, rest @ ..] = words {
            match first.text.as_str() {
                "if" | "case" | "for" | "while" | "until" | "{" => self.depth += 1,
                "fi" | "esac" | "done" | "}" => self.depth = self.depth.saturating_sub(1),
                "then" | "do" | "else" | "function" => {}
                name if name.ends_with("(){") => self.depth += 1,
                name if name.ends_with(')') && !name.contains('=') => {}
                _ if rest
                    .first()
                    .is_some_and(|it| it.text == "{" || it.text == "()") => {}
                _ => break,
            }
            words = rest;
        }
        let is_certain = self.depth == 0 && !is_conditional;
        let [command, arguments @ ..] = words else {
            return Ok(());
        };
        let assignments = match command.text.as_str() {
            "export" | "declare" | "typeset" | "readonly" => arguments,
            name if name.contains('=') => words,
            "unset" if is_certain => {
                arguments
                    .iter()
                    .for_each(|it| drop(self.variables.remove(&it.text)));
                return Ok(());
            }
            "read" => {
                let names = arguments.iter().filter(|it| is_name(&it.text));
                self.variables
                    .extend(names.map(|it| (it.text.clone(), (line, None))));
                return Ok(());
            }
            _ => return Ok(()),
        };
        let mut has_assigned = false;
        for word in assignments {
            match word.text.split_once('=') {
                Some((name, value)) if is_name(name) => {
                    let value = (is_certain && !word.is_uncertain).then(|| value.to_owned());
                    self.variables.insert(name.to_owned(), (line, value));
                    has_assigned |= name.starts_with("OS_");
                }
                None if !has_assigned || word.text.starts_with("OS_") => {}
                _ if has_assigned || assignments.iter().any(|it| it.text.starts_with("OS_")) => {
                    return Err(format!(
                        "line {line}: write NAME='value', with no space outside the quotes"
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The words of the next command, and the character that ends it. None if the script ends within a word.
    fn command(&mut self) -> Option<(Vec<Word>, Option<char>)> {
        let mut words = Vec::new();
        loop {
            match self.chars.peek() {
                Some(' ' | '\t') => drop(self.next()),
                Some('#') => while self.chars.next_if(|it| *it != '\n').is_some() {},
                None | Some('\n' | ';' | '&' | '|') => return Some((words, self.next())),
                Some(_) => words
                    .extend(Some(self.word()?).filter(|it| it.is_uncertain || !it.text.is_empty())),
            }
        }
    }

    fn word(&mut self) -> Option<Word> {
        let (mut word, mut quote) = (Word::default(), None);
        while quote.is_some()
            || self
                .chars
                .peek()
                .is_some_and(|it| !" \t\n;&|".contains(*it))
        {
            match (self.next()?, quote) {
                (next, Some(open)) if next == open => quote = None,
                (next, Some('\'')) => word.text.push(next),
                (next @ ('\'' | '"'), None) => quote = Some(next),
                ('\\', _) => match self.next()? {
                    '\n' => {}
                    next if quote.is_none() || "$`\"\\".contains(next) => word.text.push(next),
                    next => word.text.extend(['\\', next]),
                },
                ('`', _) => word.is_uncertain |= self.until('`', '`').map(|_| true)?,
                ('$', _) => match self.expansion(quote.is_some())? {
                    Some(value) if word.text.len() <= VALUE_BYTES_MAX => word.text += &value,
                    _ => word.is_uncertain = true,
                },
                (next, _) => {
                    word.is_uncertain |= quote.is_none() && "<>()".contains(next);
                    word.text.push(next);
                }
            }
        }
        Some(word)
    }

    /// Parses the expansion after a dollar sign. The inner Option is None if the value cannot be determined statically.
    fn expansion(&mut self, is_quoted: bool) -> Option<Option<String>> {
        let name = match self.chars.next_if(|it| "({".contains(*it)) {
            Some('(') => return self.until('(', ')').map(|_| None),
            Some(_) => self.until('{', '}')?,
            None => std::iter::from_fn(|| self.chars.next_if(|it| is_name_char(*it))).collect(),
        };
        if name.is_empty() {
            let special = if is_quoted { "$!?#*@-" } else { "$!?#*@-'\"[" };
            let is_special = self.chars.peek().is_some_and(|it| special.contains(*it));
            return Some((!is_special).then(|| "$".to_owned()));
        }
        let (name, default) = name
            .split_once(":-")
            .map_or((&*name, None), |it| (it.0, Some(it.1)));
        let default = default.filter(|it| !it.contains(['$', '`', '"', '\'', '\\']));
        Some(match self.variables.get(name) {
            Some((_, value)) if value.as_deref() != Some("") || default.is_none() => value.clone(),
            _ => default.map(str::to_owned),
        })
    }

    /// The text up to the matching bracket.
    fn until(&mut self, open: char, close: char) -> Option<String> {
        let (mut text, mut depth) = (String::new(), 0_usize);
        loop {
            match self.next()? {
                next if next == close && depth == 0 => return Some(text),
                next => {
                    depth = depth + usize::from(next == open) - usize::from(next == close);
                    text.push(next);
                }
            }
        }
    }

    fn next(&mut self) -> Option<char> {
        let next = self.chars.next();
        self.line += usize::from(next == Some('\n'));
        next
    }
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(is_name_char)
}

fn is_name_char(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

//! Puts other people's text into a message, so that it cannot be mistaken for the message's own words.
//!
//! In a message, backticks enclose a command, which each medium shows in its own way: a terminal never wraps it, and a
//! page sets it as code. Nothing that this module writes contains a backtick or an invisible character.
//!
//! Pure: no I/O and no clock.

use std::fmt::{self, Write as _};

/// A name that a tenant has chosen. Unless it is a single plain word, it is shown in double quotes.
#[derive(Debug, Clone, Copy)]
pub struct Name<'a>(pub &'a str);

/// One argument of a command, quoted for a shell.
#[derive(Debug, Clone, Copy)]
pub struct Argument<'a>(pub &'a str);

/// A command's last positional argument. If it looks like an option, `--` precedes it.
#[derive(Debug, Clone, Copy)]
pub struct Operand<'a>(pub &'a str);

fn is_plain(character: char) -> bool {
    character.is_ascii_alphanumeric() || "._-@/".contains(character)
}

fn is_plain_word(text: &str) -> bool {
    !text.is_empty() && text.chars().all(is_plain)
}

impl fmt::Display for Name<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if is_plain_word(self.0) {
            return f.write_str(self.0);
        }
        let inert = format!("{:?}", self.0.replace('"', "'"));
        f.write_str(&inert.replace('`', "'"))
    }
}

impl fmt::Display for Argument<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.0;
        if is_plain_word(text) {
            return f.write_str(text);
        }
        let fits_single_quotes = |byte| matches!(byte, b' '..=b'~') && !b"'`".contains(&byte);
        if text.bytes().all(fits_single_quotes) {
            return write!(f, "'{text}'");
        }
        f.write_str("$'")?;
        for byte in text.bytes() {
            match char::from(byte) {
                plain if is_plain(plain) => f.write_char(plain)?,
                _ => write!(f, "\\x{byte:02x}")?,
            }
        }
        f.write_char('\'')
    }
}

impl fmt::Display for Operand<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.starts_with('-') {
            f.write_str("-- ")?;
        }
        Argument(self.0).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_leave_its_quotes_or_enclose_a_command() {
        for (name, shown) in [
            ("web-1.example", "web-1.example"),
            ("", r#""""#),
            ("my server", r#""my server""#),
            ("云主机", r#""云主机""#),
            (r#"a": run `x`. "b"#, r#""a': run 'x'. 'b""#),
            ("a\n\u{202e}\\", r#""a\n\u{202e}\\""#),
        ] {
            assert_eq!(Name(name).to_string(), shown);
        }
    }

    #[test]
    fn a_real_shell_reads_an_operand_back_unchanged() {
        for name in [
            "node-1.example",
            "",
            "-node",
            "a b",
            "it's",
            "$HOME `echo x` $(echo y) *;\\!",
            "é\n\u{202e}'f",
        ] {
            let words = Operand(name).to_string();
            assert!(words.is_ascii() && !words.contains(['`', '\n']), "{words}");
            let mut bash = std::process::Command::new("bash");
            let output = bash
                .args(["-c", &format!("printf '<%s>' {words}")])
                .output();
            let separator = if name.starts_with('-') { "<-->" } else { "" };
            let expected = format!("{separator}<{name}>");
            assert_eq!(output.unwrap().stdout, expected.as_bytes());
        }
    }
}

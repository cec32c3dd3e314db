//! Parses command lines and plug-in declarations in option values.
//!
//! Pure: no I/O and no clock.

use std::path::Path;

use ha_model::Secret;

use super::value::{one_of, words};
use crate::schema::spec::{
    Form, InvalidValue, OptionSpec, OptionType, invalid, invalid_part, printable,
};

/// Maximum number of words in a command; longer commands are rejected. Even a wrapper command with all of its options
/// needs only a few dozen.
const WORDS_MAX: usize = 64;

/// Maximum length of a plug-in name; longer names are rejected. The name prefixes the plug-in's meter names, which the
/// database limits to 255 characters.
const PLUGIN_NAME_CHARS_MAX: usize = 32;

/// Names that plug-ins may not use: the prefixes of built-in and Ceilometer meters, and the names under which the agent
/// reports its own failures. This keeps a plug-in from imitating a built-in reading.
pub const TAKEN_NAMES: &[&str] = &[
    "central",
    "compute",
    "cpu",
    "cpu_util",
    "disk",
    "gateway",
    "hardware",
    "heartbeat",
    "host",
    "host_network",
    "hypervisor",
    "instance",
    "instances",
    "ipmi",
    "libvirt",
    "memory",
    "network",
    "node",
    "perf",
    "plugins",
    "pollster",
    "power",
    "statistics",
    "storage_connectivity",
    "storage_gateway",
    "vcpus",
];

/// A command and its arguments. The arguments may hold a password, so they are never printed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CommandLine {
    /// An absolute path, or a program name to look up in the standard directories.
    pub program: String,
    /// The program's arguments.
    pub arguments: Vec<Secret>,
}

words! {
    /// The output format of a plug-in.
    PluginFormat {
        /// An exit status and a line of text, as in the Nagios plug-in API.
        #[default]
        Nagios = "nagios",
        /// Samples as JSON objects.
        Json = "json",
    }
}

/// A plug-in declaration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PluginSpec {
    /// The plug-in's name. Each of its meters is named either `<name>` or `<name>.<suffix>`.
    pub name: String,
    /// The plug-in's output format.
    pub format: PluginFormat,
    /// The command to run. Its program is an absolute path.
    pub command: CommandLine,
}

/// `COMMAND [ARGUMENTS…]`
impl OptionType for CommandLine {
    const TYPE_NAME: &'static str = "command (arguments are never printed)";
    const FORM: Form = Form::Command;

    fn parse(text: &str, _: &OptionSpec, _: &Path) -> Result<Self, InvalidValue> {
        let mut words = split_words(text)?.into_iter();
        let program = words.next().unwrap_or_default();
        let is_bare_name = !program.is_empty() && !program.contains('/');
        if !is_bare_name && !is_absolute(&program) {
            let expected = "an absolute path or a program name, followed by arguments";
            return Err(invalid(expected));
        }
        let arguments = words.map(Secret::new).collect();
        Ok(CommandLine { program, arguments })
    }

    /// Quotes words that are empty or contain whitespace.
    fn text(&self) -> String {
        let arguments = self.arguments.iter().map(Secret::expose);
        let words = std::iter::once(self.program.as_str()).chain(arguments);
        let words = words.map(|word| {
            if word.is_empty() || word.contains(char::is_whitespace) {
                format!("\"{word}\"")
            } else {
                word.to_owned()
            }
        });
        words.collect::<Vec<_>>().join(" ")
    }

    fn shown(&self) -> String {
        let program = printable(&self.program);
        match self.arguments.len() {
            0 => program,
            1 => format!("{program}, 1 argument not shown"),
            more => format!("{program}, {more} arguments not shown"),
        }
    }
}

/// Parses `NAME FORMAT COMMAND [ARGUMENTS…]`. Error messages never include the arguments.
impl OptionType for PluginSpec {
    const TYPE_NAME: &'static str = "NAME FORMAT COMMAND [ARGUMENTS]";

    fn parse(text: &str, spec: &OptionSpec, base: &Path) -> Result<Self, InvalidValue> {
        let mut words = split_words(text)?.into_iter();
        let shape = "NAME FORMAT COMMAND [ARGUMENTS], such as `smart nagios /usr/lib/nagios/plugins/check_ide_smart -d /dev/sda`";
        let name = words.next().unwrap_or_default();
        if !is_plugin_name(&name) {
            let expected = format!(
                "{shape}, where NAME is at most {PLUGIN_NAME_CHARS_MAX} lower-case letters, \
                 digits and '_'"
            );
            return Err(invalid_part(&name, expected));
        }
        if TAKEN_NAMES.contains(&name.as_str()) {
            let expected = "another name: this one is reserved for built-in meters";
            return Err(invalid_part(&name, expected));
        }
        let format = words.next().unwrap_or_default();
        let format = PluginFormat::parse(&format, spec, base).map_err(|invalid| {
            invalid_part(
                &format,
                format!("{shape}, where FORMAT is {}", invalid.expected),
            )
        })?;
        let program = words.next().unwrap_or_default();
        if !is_absolute(&program) {
            let expected = format!("{shape}, where COMMAND is an absolute path");
            return Err(invalid_part(&program, expected));
        }
        let arguments = words.map(Secret::new).collect();
        Ok(PluginSpec {
            name,
            format,
            command: CommandLine { program, arguments },
        })
    }

    fn text(&self) -> String {
        format!("{} {} {}", self.name, self.format, self.command.text())
    }

    fn shown(&self) -> String {
        format!("{} {} {}", self.name, self.format, self.command.shown())
    }
}

/// Splits at whitespace. Double quotes group words, and `""` is an empty word. A literal double quote cannot be
/// escaped; use a wrapper script for more complex quoting.
fn split_words(text: &str) -> Result<Vec<String>, InvalidValue> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut is_quoted = false;
    for c in text.chars() {
        match c {
            '"' => {
                is_quoted = !is_quoted;
                // A quote starts a word, so that `""` is an empty one.
                word.get_or_insert_default();
            }
            blank if blank.is_whitespace() && !is_quoted => words.extend(word.take()),
            other => word.get_or_insert_default().push(other),
        }
    }
    if is_quoted {
        return Err(invalid_part("\"", "a closing double quote"));
    }
    words.extend(word);
    if words.len() > WORDS_MAX {
        let expected = format!("at most {WORDS_MAX} words; use a wrapper script");
        let first = words.first().map_or("", String::as_str);
        return Err(invalid_part(first, expected));
    }
    Ok(words)
}

fn is_absolute(program: &str) -> bool {
    program.starts_with('/') && !program.ends_with('/')
}

fn is_plugin_name(name: &str) -> bool {
    (1..=PLUGIN_NAME_CHARS_MAX).contains(&name.len())
        && name
            .chars()
            .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(text: &str) -> Result<CommandLine, InvalidValue> {
        CommandLine::parse(text, &OptionSpec::of::<CommandLine>(), Path::new(""))
    }

    fn plugin(text: &str) -> Result<PluginSpec, InvalidValue> {
        PluginSpec::parse(text, &OptionSpec::of::<PluginSpec>(), Path::new(""))
    }

    fn exposed(line: &CommandLine) -> Vec<&str> {
        line.arguments.iter().map(Secret::expose).collect()
    }

    #[test]
    fn whitespace_splits_words_except_inside_quotes() {
        for (text, expected) in [
            ("a b", &["a", "b"][..]),
            ("  a\t b  ", &["a", "b"]),
            ("a \"b c\" d", &["a", "b c", "d"]),
            ("a --x=\"b c\"", &["a", "--x=b c"]),
            ("a \"\"", &["a", ""]),
            ("a 'b c'", &["a", "'b", "c'"]),
            ("a \\\"b c\\\"", &["a", "\\b c\\"]),
            ("", &[]),
        ] {
            assert_eq!(split_words(text).ok().unwrap(), expected, "{text}");
        }
        assert!(split_words("a \"b").is_err());
        assert!(split_words(&"a ".repeat(WORDS_MAX)).is_ok());
        assert!(split_words(&"a ".repeat(WORDS_MAX + 1)).is_err());
    }

    #[test]
    fn plugin_declaration_requires_a_valid_name_format_and_command() {
        let spec = plugin("raid_1 nagios /opt/check \"a b\" -c 3")
            .ok()
            .unwrap();
        assert_eq!(spec.name, "raid_1");
        assert_eq!(spec.format, PluginFormat::Nagios);
        assert_eq!(spec.command.program, "/opt/check");
        assert_eq!(exposed(&spec.command), ["a b", "-c", "3"]);
        for text in [
            "",
            "raid",
            "raid nagios",
            "raid perl /opt/check",
            "raid nagios check_raid",
            "raid nagios ./check_raid",
            "raid nagios /opt/",
            "Raid nagios /opt/check",
            "ra.id nagios /opt/check",
            "ra-id nagios /opt/check",
            "instance nagios /opt/check",
            "storage_gateway json /opt/check",
            "pollster json /opt/check",
            "raid nagios /opt/check \"a",
        ] {
            assert!(plugin(text).is_err(), "{text}");
        }
        let name = "x".repeat(PLUGIN_NAME_CHARS_MAX);
        assert!(plugin(&format!("{name} json /x")).is_ok());
        assert!(plugin(&format!("{name}x json /x")).is_err());
    }

    #[test]
    fn command_needs_an_absolute_path_or_bare_name_and_debug_hides_arguments() {
        let line = command("ipmitool -P hunter2").ok().unwrap();
        assert_eq!(line.program, "ipmitool");
        assert_eq!(exposed(&line), ["-P", "hunter2"]);
        assert!(!format!("{line:?}").contains("hunter2"));
        assert!(command("/usr/bin/ipmitool").is_ok());
        for text in ["", "bin/ipmitool", "./ipmitool", "\"\""] {
            assert!(command(text).is_err(), "{text}");
        }
    }
}

//! Lays out labelled, wrapped text for a terminal.
//!
//! Pure: no I/O and no clock.

use ha_model::UtcTime;
use ha_support::text::{NO_BREAK_SPACE, age, columns, pad_right, sanitize, wrap};

/// Minimum width of the text beside a label, however narrow the terminal is.
const TEXT_COLUMNS_MIN: usize = 20;

/// The column in which the value of a field starts.
const FIELD_INDENT: usize = 12;

/// A builder for terminal output. Control characters in all added text are replaced.
pub(super) struct Page {
    text: String,
    width: usize,
}

impl Page {
    pub(super) fn new(width: usize) -> Self {
        let text = String::new();
        Page { text, width }
    }

    /// Adds wrapped text without a label.
    pub(super) fn line(&mut self, text: &str) {
        self.item("", 0, text);
    }

    /// Adds a line that starts a paragraph, after an empty line unless the page is empty.
    pub(super) fn heading(&mut self, text: &str) {
        if !self.text.is_empty() {
            self.text.push('\n');
        }
        self.line(text);
    }

    /// Adds a labelled value in the standard column.
    pub(super) fn field(&mut self, label: &str, text: &str) {
        self.item(label, FIELD_INDENT, text);
    }

    /// Adds a label followed by wrapped text. Every line of the text starts in column `indent`.
    pub(super) fn item(&mut self, label: &str, indent: usize, text: &str) {
        let label = pad_right(&sanitize(label), indent);
        // A label that is wider than `indent` moves the text to the right.
        let label_width = columns(&label);
        let blank_label = " ".repeat(label_width);
        let text_width = self.width.saturating_sub(label_width).max(TEXT_COLUMNS_MIN);
        let text = make_commands_unbreakable(&sanitize(text));
        for (index, wrapped) in wrap(&text, text_width).into_iter().enumerate() {
            let margin = if index == 0 { &label } else { &blank_label };
            // The no-break spaces were needed only for wrapping. A copied command must have ordinary ones.
            let line = format!("{margin}{}", wrapped.replace(NO_BREAK_SPACE, " "));
            self.text += line.trim_end();
            self.text.push('\n');
        }
    }

    pub(super) fn finish(self) -> String {
        self.text
    }
}

/// Formats a time as `2026-03-01 02:00:00 UTC`.
pub(super) fn format_utc(time: UtcTime) -> String {
    format!("{} UTC", time.to_second_text())
}

/// Formats the interval between two times, such as `45 s`.
pub(super) fn format_interval(start: UtcTime, end: UtcTime) -> String {
    age(end.seconds_since(start).max(0.0))
}

/// Appends `detail` after a colon, unless it is empty.
pub(super) fn with_detail(text: &str, detail: &str) -> String {
    match detail {
        "" => text.to_owned(),
        detail => format!("{text}: {detail}"),
    }
}

/// Keeps a command without backticks on one line. It is assumed to have one argument, as in `compute-ha approve 7`.
fn make_commands_unbreakable(text: &str) -> String {
    let mut parts = text.split("compute-ha ");
    let mut result = parts.next().unwrap_or_default().to_owned();
    for rest in parts {
        // The first space in `rest` is the one between the subcommand and its argument.
        let rest = rest.replacen(' ', NO_BREAK_SPACE, 1);
        result += &format!("compute-ha{NO_BREAK_SPACE}{rest}");
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_wraps_beside_its_label_but_not_within_a_command() {
        let mut page = Page::new(40);
        page.field(
            "Needs",
            "then run compute-ha approve 12 or\x1b wait a while",
        );
        let expected = [
            "Needs       then run\n",
            "            compute-ha approve 12 or\u{fffd}\n",
            "            wait a while\n",
        ];
        assert_eq!(page.finish(), expected.concat());
    }
}

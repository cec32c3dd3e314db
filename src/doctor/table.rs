//! Renders a report as text: one line per finding, its advice, and a summary.
//!
//! Pure: no I/O and no clock.

use super::{Finding, Report, Verdict};
use crate::status::printer::{Printer, TableOptions, Tone};

/// How many findings of one check with one verdict are shown: a node with a thousand gateways is no reason
/// for a thousand lines. The others are counted; JSON has them all.
const LINES_MAX: usize = 20;

impl Report {
    /// Lines of at most so many columns, each with its line feed.
    pub fn table(&self, options: &TableOptions) -> String {
        let mut printer = Printer::new(options);
        let mut findings: Vec<&Finding> = self.findings.iter().collect();
        let names = findings.iter().map(|one| one.check.to_string().len());
        let name_columns = names.max().unwrap_or(0);
        let kind = |finding: &Finding| (finding.check, finding.verdict);
        findings.sort_by_key(|finding| kind(finding));
        for alike in findings.chunk_by(|a, b| kind(a) == kind(b)) {
            let [first, ..] = alike else { continue };
            let (word, tone) = match first.verdict {
                Verdict::Pass => ("pass", Tone::Good),
                Verdict::Warn => ("warn", Tone::Doubtful),
                Verdict::Fail => ("fail", Tone::Bad),
            };
            let word = printer.paint(word, Some(tone));
            let prefix = format!("{word}  {:<name_columns$}  ", first.check);
            for finding in alike.iter().take(LINES_MAX) {
                let colon = if finding.subject.is_empty() { "" } else { ": " };
                let words = format!("{}{colon}{}", finding.subject, finding.found);
                printer.paragraph(&prefix, &words, None);
                if let Some(advice) = &finding.advice {
                    let arrow = format!("{}-> ", " ".repeat("pass    ".len() + name_columns));
                    printer.paragraph(&arrow, advice, None);
                }
            }
            if let more @ 1.. = alike.len().saturating_sub(LINES_MAX) {
                let words = format!("{more} more; use --format json to list all");
                printer.paragraph(&prefix, &words, None);
            }
        }
        printer.paragraph("", &self.sum(), None);
        printer.text
    }

    /// `node-1: 1 failed (gateway), 2 to look at (clock, ways), 14 passed, in 0.9 s`.
    fn sum(&self) -> String {
        let part = |verdict, words: &str| match self.with(verdict).count() {
            0 => None,
            count if verdict == Verdict::Pass => Some(format!("{count} {words}")),
            count => Some(format!(
                "{count} {words} ({})",
                self.names(verdict).join(", ")
            )),
        };
        let parts = [
            part(Verdict::Fail, "failed"),
            part(Verdict::Warn, "warned"),
            part(Verdict::Pass, "passed"),
        ];
        let parts = Vec::from_iter(parts.into_iter().flatten()).join(", ");
        format!("{}: {parts}, in {:.1} s", self.host, self.seconds)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Check, Subject};
    use super::*;

    fn table(findings: Vec<Finding>, width: usize) -> String {
        let options = TableOptions {
            width,
            colour: false,
        };
        Report::new("node-1", Subject::Node, 0.94, findings).table(&options)
    }

    #[test]
    fn a_line_for_each_finding_with_what_to_do_below_it() {
        let text = table(
            vec![
                Check::Icmp.about("IPv4").pass("by CAP_NET_RAW"),
                Check::Gateway.about("192.0.2.7").fail(
                    "silent: 0 of 4 probes answered",
                    "ping it as the agent does, and look at its cable",
                ),
                Check::Ways.itself().warn("all leave by mg0", "add another"),
            ],
            60,
        );
        let expected = "\
pass  icmp     IPv4: by CAP_NET_RAW
fail  gateway  192.0.2.7: silent: 0 of 4 probes answered
               -> ping it as the agent does, and look at its
                  cable
warn  ways     all leave by mg0
               -> add another
node-1: 1 failed (gateway), 1 warned (ways), 1 passed, in
0.9 s
";
        assert_eq!(text, expected);
    }

    #[test]
    fn a_thousand_gateways_are_no_thousand_lines() {
        let gateway = |number: usize| {
            let name = format!("g{number}");
            let about = Check::Gateway.about(&name);
            match number {
                500 => about.fail("silent", "look"),
                _ => about.pass("answers"),
            }
        };
        let text = table((0..1000).map(gateway).collect(), 80);
        assert_eq!(text.lines().count(), LINES_MAX + 1 + 2 + 1, "{text}");
        assert!(text.contains("pass  gateway  979 more; "), "{text}");
        assert!(text.contains("fail  gateway  g500: silent"), "{text}");
    }
}

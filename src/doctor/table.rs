//! Renders a report as text: one line per finding, its advice, and a summary.
//!
//! ```text
//! VERDICT  AREA  SUBJECT: OBSERVATION [CODE]
//!                -> ADVICE
//! HOST: 1 warned (clock), 14 passed, in 0.3 s
//! ```
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;

use ha_support::printer::{Printer, TableOptions, Tone};

use super::Check;
use super::finding::{CheckResult, Finding};

/// Maximum number of findings shown per code and verdict, so that a node with 1,000 gateways does not print 1,000
/// lines. The rest are counted, and the JSON output has all.
const LINES_MAX: usize = 20;

/// The single word under which a finding is shown.
fn area_label(finding: &Finding) -> String {
    if finding.area.is_empty() {
        finding.check.to_string()
    } else {
        finding.area.to_owned()
    }
}

/// Renders the findings and a summary as newline-terminated lines, wrapped to the width in `options`. Lines with the
/// same check, code and verdict must be adjacent. Scripts rely on the area in the second column, so the code comes last.
pub(super) fn render(
    findings: &[&Finding],
    host: &str,
    seconds: f64,
    options: &TableOptions,
) -> String {
    let mut printer = Printer::new(options);
    let label_widths = findings.iter().map(|finding| area_label(finding).len());
    let area_width = label_widths.max().unwrap_or(0);
    for group in findings.chunk_by(|a, b| have_same_outcome(a, b)) {
        render_group(&mut printer, group, area_width);
    }
    let summary = format!(
        "{host}: {}, in {seconds:.1} s",
        summarize_verdicts(findings)
    );
    printer.paragraph("", &summary, None);
    printer.text
}

fn have_same_outcome(a: &Finding, b: &Finding) -> bool {
    a.code == b.code && a.check == b.check && a.verdict == b.verdict
}

/// Renders lines that have the same check, code and verdict. `area_width` is the width of the areas' column.
fn render_group(printer: &mut Printer, group: &[&Finding], area_width: usize) {
    let Some(first) = group.first() else { return };
    let area = area_label(first);
    let code_suffix = format!(" [{}]", first.code);
    let (verdict, tone) = match first.verdict {
        CheckResult::Pass => ("pass", Tone::Good),
        CheckResult::Warn => ("warn", Tone::Doubtful),
        CheckResult::Fail => ("fail", Tone::Bad),
    };
    let coloured_verdict = printer.paint(verdict, Some(tone));
    let prefix = format!("{coloured_verdict}  {area:<area_width$}  ");
    // The advice is indented by the visible width of `prefix`, which excludes its colour codes.
    let indent = " ".repeat(verdict.len() + 2 + area_width + 2);
    let advice_prefix = format!("{indent}-> ");

    for finding in group.iter().take(LINES_MAX) {
        let text = observation_with_subject(finding, &area) + &code_suffix;
        printer.paragraph(&prefix, &text, None);
        if let Some(advice) = &finding.advice {
            printer.paragraph(&advice_prefix, advice, None);
        }
    }
    if group.len() > LINES_MAX {
        let more = group.len() - LINES_MAX;
        let words = format!("{more} more; use --format json to list all");
        printer.paragraph(&prefix, &words, None);
    }
}

/// Returns `SUBJECT: OBSERVATION`, or only the observation if the subject adds nothing to the line.
fn observation_with_subject(finding: &Finding, area: &str) -> String {
    let subject_repeats_area =
        finding.check == Check::Host && finding.subject.eq_ignore_ascii_case(area);
    if finding.subject.is_empty() || subject_repeats_area {
        finding.found.clone()
    } else {
        format!("{}: {}", finding.subject, finding.found)
    }
}

/// Lists the distinct areas of the lines with this verdict, such as `clock, fencing`.
pub(super) fn list_areas(findings: &[&Finding], verdict: CheckResult) -> String {
    let sorted_by_check: BTreeSet<(Check, String)> = findings
        .iter()
        .filter(|finding| finding.verdict == verdict)
        .map(|finding| (finding.check, area_label(finding)))
        .collect();
    // Several checks can share an area, which is listed only once.
    let mut areas = Vec::new();
    for (_, area) in sorted_by_check {
        if !areas.contains(&area) {
            areas.push(area);
        }
    }
    areas.join(", ")
}

/// Counts the verdicts, such as `1 failed (gateway), 2 warned (clock, ways), 14 passed`.
fn summarize_verdicts(findings: &[&Finding]) -> String {
    let labels = [
        (CheckResult::Fail, "failed"),
        (CheckResult::Warn, "warned"),
        (CheckResult::Pass, "passed"),
    ];
    let mut parts = Vec::new();
    for (verdict, label) in labels {
        let count = findings
            .iter()
            .filter(|finding| finding.verdict == verdict)
            .count();
        if count == 0 {
            continue;
        }
        if verdict == CheckResult::Pass {
            parts.push(format!("{count} {label}"));
        } else {
            parts.push(format!(
                "{count} {label} ({})",
                list_areas(findings, verdict)
            ));
        }
    }
    parts.join(", ")
}

/// Renders the numbered steps that remain before `auto` mode.
pub(super) fn render_steps_before_auto(steps: &[String], options: &TableOptions) -> String {
    let mut printer = Printer::new(options);
    printer.line("");
    let heading = match steps {
        [] => "These checks found nothing that stands in the way of automatic failover.",
        _ => "For automatic failover, in this order (docs/guide/get-protected.md):",
    };
    printer.paragraph("", heading, None);
    for (number, step) in (1..).zip(steps) {
        printer.paragraph(&format!("{number:>2}. "), step, None);
    }
    printer.text
}

#[cfg(test)]
mod tests {
    use super::super::code::Severity::{Fail, Pass, Warn};
    use super::*;

    fn table(findings: &[Finding], width: usize) -> String {
        let options = TableOptions {
            width,
            colour: false,
        };
        let findings: Vec<&Finding> = findings.iter().collect();
        render(&findings, "node-1", 0.94, &options)
    }

    #[test]
    fn each_finding_has_a_line_with_its_advice_below() {
        let text = table(
            &[
                Finding::foreign("a", Check::Icmp, Pass, "by CAP_NET_RAW", "").about("IPv4"),
                Finding::foreign(
                    "b",
                    Check::Gateway,
                    Fail,
                    "silent: 0 of 4 probes answered",
                    "ping it as the agent does, and look at its cable",
                )
                .about("192.0.2.7"),
                Finding::foreign("c", Check::Ways, Warn, "all leave by mg0", "add another"),
            ],
            60,
        );
        let expected = "\
pass  icmp     IPv4: by CAP_NET_RAW [a]
fail  gateway  192.0.2.7: silent: 0 of 4 probes answered [b]
               -> ping it as the agent does, and look at its
                  cable
warn  ways     all leave by mg0 [c]
               -> add another
node-1: 1 failed (gateway), 1 warned (ways), 1 passed, in
0.9 s
";
        assert_eq!(text, expected);
    }

    #[test]
    fn a_command_in_the_advice_is_not_wrapped() {
        let advice = "add the hosts, or run `compute-ha confirm-off ID --reason TEXT`";
        let text = table(&[Finding::foreign("a", Check::Host, Warn, "x", advice)], 60);
        assert!(
            text.contains("`compute-ha confirm-off ID --reason TEXT`"),
            "{text}"
        );
    }

    #[test]
    fn repeated_findings_are_truncated_and_counted() {
        let gateway = |number: usize| {
            let finding = match number {
                999 => Finding::foreign("a", Check::Gateway, Fail, "silent", "look"),
                _ => Finding::foreign("b", Check::Gateway, Pass, "answers", ""),
            };
            finding.about(&format!("g{number}"))
        };
        let findings: Vec<Finding> = (0..1000).map(gateway).collect();
        let text = table(&findings, 80);
        assert_eq!(text.lines().count(), LINES_MAX + 1 + 2 + 1, "{text}");
        assert!(text.contains("pass  gateway  979 more; "), "{text}");
        assert!(text.contains("fail  gateway  g999: silent"), "{text}");
    }
}

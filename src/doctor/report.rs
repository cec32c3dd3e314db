//! Prints the findings with an overall verdict, and turns that verdict into the command's result.

use std::cmp::Reverse;
use std::time::Instant;

use ha_app::DaemonError;
use ha_app::format::{Format, print_result};
use ha_support::clock;
use serde::Serialize;

use super::table;
use super::{CheckResult, Finding, Subject};

/// The output of `--format json`. The field names are a stable interface. The number of findings depends on the
/// gateways, publishers and brokers, and on failing fence devices, but not otherwise on the fleet's size.
#[derive(Serialize)]
struct Output<'a> {
    host: &'a str,
    subject: Subject,
    version: &'static str,
    /// How long the checks took.
    seconds: f64,
    /// The worst verdict of all findings.
    verdict: CheckResult,
    /// All findings, sorted by check.
    findings: Vec<&'a Finding>,
    /// The steps that remain before automatic failover can be enabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    before_auto: Option<&'a [String]>,
}

/// Prints the report of the checks that began at `started`. Returns an error if a check failed.
///
/// `before_auto` lists the steps that remain before automatic failover can be enabled. With `None`, the report has no
/// such section.
pub fn print(
    subject: Subject,
    host: &str,
    findings: &[Finding],
    before_auto: Option<&[String]>,
    started: Instant,
    format: Format,
) -> Result<(), DaemonError> {
    let mut by_check: Vec<&Finding> = findings.iter().collect();
    by_check.sort_by_key(|finding| finding.check);
    let worst = findings.iter().map(|finding| finding.verdict).max();
    let output = Output {
        host,
        subject,
        version: env!("CARGO_PKG_VERSION"),
        seconds: (clock::now() - started).as_secs_f64(),
        verdict: worst.unwrap_or(CheckResult::Pass),
        findings: by_check,
        before_auto,
    };
    let lines = worst_first(findings);
    print_result(format, &output, |options| {
        let mut text = table::render(&lines, host, output.seconds, options);
        if let Some(steps) = before_auto {
            text += &table::render_steps_before_auto(steps, options);
        }
        text
    })?;
    if output.verdict == CheckResult::Fail {
        let failed = table::list_areas(&lines, CheckResult::Fail);
        return Err(DaemonError::failed(format!("the check of {host}"), failed));
    }
    Ok(())
}

/// Orders the findings for the table: failures first, then warnings, then passes. Within a verdict, checks that could
/// not run come last, because a fault above them is often the cause. Findings with the same code are kept together, at
/// the place where that code first appears.
fn worst_first(findings: &[Finding]) -> Vec<&Finding> {
    let mut sorted: Vec<&Finding> = findings.iter().collect();
    sorted.sort_by_cached_key(|finding| {
        let worst_verdict_first = Reverse(finding.verdict);
        let unchecked_last = finding.is_unchecked();
        let first_index_of_code = findings.iter().position(|other| other.code == finding.code);
        (worst_verdict_first, unchecked_last, first_index_of_code)
    });
    sorted
}

#[cfg(test)]
mod tests {
    use super::super::Code;
    use super::*;

    #[test]
    fn the_table_leads_with_faults_and_keeps_each_code_together() {
        let codes = [
            Code::broker_ok,
            Code::ntp_unchecked,
            Code::queue_backlog,
            Code::queue_missing,
            Code::broker_hung,
            Code::queue_missing,
        ];
        let findings = codes.map(|code| code.found(""));
        let names: Vec<&str> = worst_first(&findings)
            .into_iter()
            .map(|finding| &*finding.code)
            .collect();
        let expected =
            "queue_missing queue_missing broker_hung queue_backlog ntp_unchecked broker_ok";
        assert_eq!(names.join(" "), expected);
    }

    #[test]
    fn a_line_has_the_verdict_and_the_area_first_and_the_code_last() {
        let findings = [Code::ntp_unchecked.found("why")];
        let options = ha_support::printer::TableOptions {
            width: 200,
            colour: false,
        };
        let table = table::render(&worst_first(&findings), "n1", 0.0, &options);
        let lines: Vec<&str> = table.lines().collect();
        assert_eq!(
            lines[0],
            "warn  clock  this machine: could not be checked: why [ntp_unchecked]"
        );
        assert_eq!(lines[2], "n1: 1 warned (clock), in 0.0 s");
    }

    #[test]
    fn a_finding_keeps_its_area_when_it_names_an_item() {
        let findings = [Code::device_checks_ok.found("why").about("node-1")];
        assert_eq!(
            table::list_areas(&worst_first(&findings), findings[0].verdict),
            "fencing"
        );
    }

    #[test]
    fn the_json_format_of_a_finding_is_stable() {
        let json = serde_json::to_value(Code::ntp_unchecked.found("why")).unwrap();
        let expected = serde_json::json!({
            "code": "ntp_unchecked", "check": "clock", "subject": "this machine", "verdict": "warn",
            "found": "could not be checked: why", "advice": "check with `chronyc tracking` or `ntpq -p`", "hosts": null,
        });
        assert_eq!(json, expected);
    }
}

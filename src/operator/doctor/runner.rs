//! Runs groups of read-only checks in parallel threads under one timeout and prints the report.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::table::steps;
use super::{Check, CheckResult, Finding, Report, Subject};
use crate::app::format::{Format, print_result};
use crate::app::workers::{begin, within};
use crate::app::{DaemonError, output};
use crate::support::clock;

/// Overall timeout; a group that has not finished by then is reported as timed out. Each check has a shorter timeout of
/// its own, except for disk and resolver calls, which can hang indefinitely.
pub(super) const OVERALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for resolving one host name.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);

/// A group of checks that runs on one thread. The tuple holds the group's first check, which serves as the group's
/// name, and the function that runs all its checks. Each check may yield any number of findings.
pub(super) type Group<C> = (Check, fn(&C) -> Vec<Finding>);

/// A function that lists what must still be done before `auto` mode, if that concerns the examined machine.
pub(super) type NextSteps<C> = fn(&C, &Report) -> Option<Vec<String>>;

/// The printed output. The JSON field names are a stable interface.
#[derive(Serialize)]
struct Output {
    #[serde(flatten)]
    report: Report,
    #[serde(skip_serializing_if = "Option::is_none")]
    before_auto: Option<Vec<String>>,
}

/// Runs all checks and prints the report. The timeout counts from `started`. Returns an error if a check failed.
pub(super) fn examine<C: Send + Sync + 'static>(
    (subject, host): (Subject, &str),
    (groups, next_steps): (&[Group<C>], NextSteps<C>),
    context: C,
    started: Instant,
    format: Format,
) -> Result<(), DaemonError> {
    let context = Arc::new(context);
    let mut pending = Vec::new();
    for (check, run_group) in groups.iter().copied() {
        let context = Arc::clone(&context);
        let answer = begin(&format!("check {check}"), move || run_group(&context));
        let failed = |error| DaemonError::failed(format!("starting the {check} check"), error);
        pending.push((check, answer.map_err(failed)?));
    }
    let mut findings = Vec::new();
    for (check, answer) in pending {
        output::progress(&format!("waiting for the {check} check"));
        let left = (started + OVERALL_TIMEOUT).saturating_duration_since(clock::now());
        findings.extend(answer.recv_timeout(left).unwrap_or_else(|_| {
            vec![check.itself().unseen(
                format!("timed out after {} s", OVERALL_TIMEOUT.as_secs()),
                "check for a hung disk, DNS resolver or daemon, then run this check again",
            )]
        }));
    }
    output::progress("");
    let seconds = (clock::now() - started).as_secs_f64();
    let report = Report::new(host, subject, seconds, findings);
    let before_auto = next_steps(&context, &report);
    let output = Output {
        report,
        before_auto,
    };
    print_result(format, &output, |options| {
        let list = output.before_auto.as_deref().map(|it| steps(it, options));
        output.report.table(options) + &list.unwrap_or_default()
    })?;
    let failed = output.report.names(CheckResult::Fail).join(", ");
    match failed.is_empty() {
        true => Ok(()),
        false => Err(DaemonError::failed(format!("the check of {host}"), failed)),
    }
}

/// Resolves a host name or IP address, waiting at most `RESOLVE_TIMEOUT`.
pub(super) fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let host = host.to_owned();
    within("resolve", RESOLVE_TIMEOUT, move || {
        (host.as_str(), port).to_socket_addrs().map(Vec::from_iter)
    })?
}

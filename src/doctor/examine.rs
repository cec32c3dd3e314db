//! Runs groups of read-only checks in parallel threads under one timeout and prints the report.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Check, Finding, Report, Subject, Verdict};
use crate::clock;
use crate::program::format::{Format, answer};
use crate::program::workers::{begin, within};
use crate::program::{DaemonError, output};

/// How long all of it may take. Who hasn't answered then is told as such; each has a shorter limit of its
/// own, but for disks and resolvers, which may hang for ever.
const EXAMINE_LIMIT: Duration = Duration::from_secs(20);
/// How long a resolver may take for a name.
const RESOLVE_LIMIT: Duration = Duration::from_secs(5);

/// What one thread does: the first of its checks, and the function that makes all of them. It may find several things
/// of each, or nothing to look at.
pub(super) type Group<C> = (Check, fn(&C) -> Vec<Finding>);

/// Makes all checks and shows what they found; `begun` is when whoever asks for it began to look. An error if
/// something failed.
pub(super) fn examine<C: Send + Sync + 'static>(
    (subject, host): (Subject, &str),
    groups: &[Group<C>],
    context: C,
    begun: Instant,
    format: Format,
) -> Result<(), DaemonError> {
    let context = Arc::new(context);
    let mut asked = Vec::new();
    for (check, look) in groups.iter().copied() {
        let context = Arc::clone(&context);
        let answer = begin(&format!("check {check}"), move || look(&context));
        let failed = |error| DaemonError::failed(format!("starting the {check} check"), error);
        asked.push((check, answer.map_err(failed)?));
    }
    let mut findings = Vec::new();
    for (check, answer) in asked {
        output::progress(&format!("waiting for the {check} check"));
        let left = (begun + EXAMINE_LIMIT).saturating_duration_since(clock::now());
        findings.extend(answer.recv_timeout(left).unwrap_or_else(|_| {
            vec![check.itself().unseen(
                format!("timed out after {} s", EXAMINE_LIMIT.as_secs()),
                "check for a hung disk, DNS resolver or daemon, then run this check again",
            )]
        }));
    }
    output::progress("");
    let seconds = (clock::now() - begun).as_secs_f64();
    let report = Report::new(host, subject, seconds, findings);
    answer(format, &report, |options| report.table(options))?;
    let failed = report.names(Verdict::Fail).join(", ");
    match failed.is_empty() {
        true => Ok(()),
        false => Err(DaemonError::failed(format!("the check of {host}"), failed)),
    }
}

/// The addresses of a host, which may be one itself. A resolver that hangs costs its limit.
pub(super) fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let host = host.to_owned();
    within("resolve", RESOLVE_LIMIT, move || {
        (host.as_str(), port).to_socket_addrs().map(Vec::from_iter)
    })?
}

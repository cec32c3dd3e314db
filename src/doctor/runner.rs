//! Runs groups of checks in parallel threads under one timeout.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use ha_app::workers;
use ha_app::{DaemonError, output};
use ha_support::clock;

use super::{Code, Finding};

/// Overall timeout; a group that has not finished by then is reported as timed out. Each check has a shorter timeout of
/// its own, except for disk and resolver calls, which can hang indefinitely.
pub const OVERALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for resolving one host name.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);

/// A group of checks that runs on one thread: the code to report if it does not finish in time, and the function that
/// runs its checks. `C` is the context that all groups share.
pub type Group<C> = (Code, fn(&C, &Findings));

/// Receives a group's findings as they are made, so that a later check that hangs cannot hide them.
pub struct Findings(Sender<Finding>);

impl Findings {
    pub fn add(&self, finding: Finding) {
        // The send fails once the report has been made without this finding.
        drop(self.0.send(finding));
    }

    pub fn extend(&self, findings: impl IntoIterator<Item = Finding>) {
        for finding in findings {
            self.add(finding);
        }
    }
}

/// Runs all checks, and returns their findings in the order of the groups. The timeout counts from `started`.
pub fn examine<C: Send + Sync + 'static>(
    groups: &[Group<C>],
    context: &Arc<C>,
    started: Instant,
) -> Result<Vec<Finding>, DaemonError> {
    let mut running = Vec::new();
    for group in groups {
        running.push(RunningGroup::start(*group, Arc::clone(context))?);
    }
    let mut findings = Vec::new();
    for group in running {
        findings.extend(group.wait_until(started + OVERALL_TIMEOUT));
    }
    // An empty message clears the progress line.
    output::progress("");
    Ok(findings)
}

/// A group of checks whose thread has been started.
struct RunningGroup {
    /// The code to report if the group misses the deadline.
    timeout_code: Code,
    /// Receives a message when the thread has run all its checks.
    finished: Receiver<()>,
    findings: Receiver<Finding>,
}

impl RunningGroup {
    fn start<C: Send + Sync + 'static>(
        group: Group<C>,
        context: Arc<C>,
    ) -> Result<Self, DaemonError> {
        let (timeout_code, run_checks) = group;
        let check = timeout_code.check;
        let (sender, findings) = channel();
        let thread_name = format!("check {check}");
        let finished = workers::begin(&thread_name, move || {
            run_checks(&context, &Findings(sender));
        })
        .map_err(|error| DaemonError::failed(format!("starting the {check} check"), error))?;
        Ok(RunningGroup {
            timeout_code,
            finished,
            findings,
        })
    }

    /// Waits for the group, and returns its findings. If it misses the deadline, returns those that it has made so far,
    /// and one about the timeout.
    fn wait_until(self, deadline: Instant) -> Vec<Finding> {
        let check = self.timeout_code.check;
        output::progress(&format!("waiting for the {check} check"));
        let time_left = deadline.saturating_duration_since(clock::now());
        let is_late = self.finished.recv_timeout(time_left).is_err();
        let mut findings: Vec<Finding> = self.findings.try_iter().collect();
        if is_late {
            let why = format!("timed out after {} s", OVERALL_TIMEOUT.as_secs());
            findings.push(self.timeout_code.found(why));
        }
        findings
    }
}

/// Resolves a host name or IP address, waiting at most `RESOLVE_TIMEOUT`.
pub fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let host = host.to_owned();
    // The resolver call cannot be cancelled, so it runs on a thread that is abandoned after the timeout.
    workers::within("resolve", RESOLVE_TIMEOUT, move || {
        let addresses = (host.as_str(), port).to_socket_addrs()?;
        Ok(addresses.collect())
    })?
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn a_hung_check_is_reported_and_hides_neither_its_group_nor_the_next() {
        let groups: [Group<Barrier>; 2] = [
            (Code::queue_unchecked, |hang, findings| {
                findings.add(Code::broker_ok.found(""));
                hang.wait();
            }),
            (Code::ntp_unchecked, |_, findings| {
                findings.add(Code::ntp_ok.found(""));
            }),
        ];
        let hang = Arc::new(Barrier::new(2));
        let started = clock::now() + Duration::from_secs(2) - OVERALL_TIMEOUT;
        let findings = examine(&groups, &hang, started).unwrap();
        hang.wait();
        let codes: Vec<_> = findings.iter().map(|finding| &finding.code).collect();
        assert_eq!(codes, ["broker_ok", "queue_unchecked", "ntp_ok"]);
    }
}

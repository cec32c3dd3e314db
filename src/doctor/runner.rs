//! Runs groups of checks in parallel threads under one timeout.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

use ha_app::workers::{begin, within};
use ha_app::{DaemonError, output};
use ha_support::clock;

use super::{Code, Diagnosis};

/// Overall timeout; a group that has not finished by then is reported as timed out. Each check has a shorter timeout of
/// its own, except for disk and resolver calls, which can hang indefinitely.
pub const OVERALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for resolving one host name.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);

/// A group of checks that runs on one thread: the code to report if it does not finish in time, and the function that
/// runs its checks.
pub type Group<C> = (Code, fn(&C, &Findings));

/// Receives a group's findings as they are made, so that a later check that hangs cannot hide them.
pub struct Findings(Sender<Diagnosis>);

impl Findings {
    pub fn add(&self, diagnosis: Diagnosis) {
        // The send fails once the report has been made without this finding.
        drop(self.0.send(diagnosis));
    }

    pub fn extend(&self, diagnoses: impl IntoIterator<Item = Diagnosis>) {
        for diagnosis in diagnoses {
            self.add(diagnosis);
        }
    }
}

/// Runs all checks, and returns their findings in the order of the groups. The timeout counts from `started`.
pub fn examine<C: Send + Sync + 'static>(
    groups: &[Group<C>],
    context: &Arc<C>,
    started: Instant,
) -> Result<Vec<Diagnosis>, DaemonError> {
    let mut pending = Vec::new();
    for (timeout_code, run_group) in groups.iter().copied() {
        let check = timeout_code.check;
        let context = Arc::clone(context);
        let (sender, findings) = channel();
        let finished = begin(&format!("check {check}"), move || {
            run_group(&context, &Findings(sender));
        });
        let failed = |error| DaemonError::failed(format!("starting the {check} check"), error);
        pending.push((timeout_code, finished.map_err(failed)?, findings));
    }
    let mut diagnoses = Vec::new();
    for (timeout_code, finished, findings) in pending {
        output::progress(&format!("waiting for the {} check", timeout_code.check));
        let left = (started + OVERALL_TIMEOUT).saturating_duration_since(clock::now());
        // `finished` receives a message when the group's thread has run all its checks.
        let is_late = finished.recv_timeout(left).is_err();
        // A group that hangs still contributes the findings that it has made so far.
        diagnoses.extend(findings.try_iter());
        if is_late {
            let why = format!("timed out after {} s", OVERALL_TIMEOUT.as_secs());
            diagnoses.push(timeout_code.found(why));
        }
    }
    output::progress("");
    Ok(diagnoses)
}

/// Resolves a host name or IP address, waiting at most `RESOLVE_TIMEOUT`.
pub fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let host = host.to_owned();
    within("resolve", RESOLVE_TIMEOUT, move || {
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
        let diagnoses = examine(&groups, &hang, started).unwrap();
        hang.wait();
        let codes: Vec<_> = diagnoses.iter().map(|diagnosis| &diagnosis.code).collect();
        assert_eq!(codes, ["broker_ok", "queue_unchecked", "ntp_ok"]);
    }
}

//! Checks the local collector's readiness and UDP receive buffer.

use std::io::ErrorKind;

use ha_config::RECEIVE_BUFFER;
use ha_doctor::runner::Findings;
use ha_doctor::{Code, Finding, ready};

use super::Controller;

/// The metric for the receive buffer size that the kernel granted.
const BUFFER_METRIC: &str = "ceilometer_ha_receive_buffer_bytes";

/// Runs the collector checks.
pub(super) fn check(controller: &Controller, findings: &Findings) {
    let settings = &controller.settings.collector;
    let Some(address) = settings.http_listen else {
        findings
            .add(Code::collector_no_readyz.found("the collector's /readyz endpoint is disabled"));
        return;
    };
    match ready::readiness_problems(address) {
        Ok(problems) if problems.is_empty() => {
            findings.add(Code::collector_ready.found("the collector is ready"));
        }
        Ok(problems) => {
            for problem in &problems {
                findings.add(Code::collector_unready.found(problem));
            }
        }
        Err(error) => {
            let code = match error.kind() {
                ErrorKind::ConnectionRefused => Code::collector_not_running,
                _ => Code::collector_unchecked,
            };
            findings.add(code.found(format!(
                "failed to query the collector at {address}: {error}"
            )));
            return;
        }
    }
    if settings.udp_address.is_some() {
        // A failed request is treated like a missing metric.
        let granted_bytes = ready::metric(address, BUFFER_METRIC).ok().flatten();
        // The remedy has the placeholder BYTES for the size to allow.
        findings.add(judge_receive_buffer(granted_bytes).filling("BYTES", RECEIVE_BUFFER));
    }
}

fn judge_receive_buffer(granted: Option<f64>) -> Finding {
    let requested = RECEIVE_BUFFER;
    let Some(granted) = granted else {
        return Code::udp_buffer_unchecked
            .found("the collector does not report its receive buffer size");
    };
    // Linux doubles the size that it grants, to allow for its own bookkeeping.
    let share = granted / 2.0 / requested as f64;
    let found = format!(
        "the kernel granted {:.0} % of the requested {requested}-byte UDP receive buffer",
        share * 100.0
    );
    if share < 1.0 {
        Code::udp_buffer_small.found(format!(
            "{found}: datagrams may be dropped when many hosts send at once"
        ))
    } else {
        Code::udp_buffer_ok.found(found)
    }
}

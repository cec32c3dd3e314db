//! Checks the local collector's readiness and UDP receive buffer.

use super::Controller;
use crate::config::RECEIVE_BUFFER;
use crate::operator::doctor::{Check, Finding, ready};

/// The metric for the receive buffer size that the kernel granted.
const BUFFER: &str = "ceilometer_ha_receive_buffer_bytes";

/// Runs the collector checks.
pub(super) fn check(controller: &Controller) -> Vec<Finding> {
    let about = Check::Collector.itself();
    let settings = &controller.settings.collector;
    let Some(address) = settings.http_listen else {
        let advice = "set `[collector] http_listen` to a loopback address to enable this check";
        return vec![about.unseen("the collector's /readyz endpoint is disabled", advice)];
    };
    let mut findings = match ready::readiness_problems(address) {
        Ok(lines) if lines.is_empty() => vec![about.pass("the collector is ready")],
        Ok(lines) => {
            let advice = "look up this /readyz message in docs/guide/troubleshooting.md";
            lines.iter().map(|line| about.fail(line, advice)).collect()
        }
        Err(error) => {
            return vec![about.unseen(
                format!("failed to query the collector at {address}: {error}"),
                "start ceilometer-collector-ha, or run doctor on the collector's host",
            )];
        }
    };
    if settings.udp_address.is_some() {
        let granted = ready::metric(address, BUFFER);
        findings.push(buffer(granted.ok().flatten()));
    }
    findings
}

fn buffer(granted: Option<f64>) -> Finding {
    let about = Check::Buffer.itself();
    let requested = RECEIVE_BUFFER;
    let advice = format!(
        "run `sysctl -w net.core.rmem_max={requested}` or grant CAP_NET_ADMIN, then restart the \
         collector"
    );
    let Some(granted) = granted else {
        return about.unseen(
            "the collector does not report its receive buffer size",
            advice,
        );
    };
    // Linux reports twice the requested size.
    let share = granted / 2.0 / requested as f64;
    let found = format!(
        "the kernel granted {:.0} % of the requested {requested}-byte UDP receive buffer",
        share * 100.0
    );
    match share < 1.0 {
        true => about.warn(
            format!("{found}: datagrams may be dropped when many hosts send at once"),
            advice,
        ),
        false => about.pass(found),
    }
}

//! Derives host liveness by the rule of release 0.2.
//!
//! Pure: no I/O and no clock.

use ha_model::{Liveness, LivenessRow, LivenessRows};

use super::view::{FleetView, OutsideView};

/// Approximates the SQL view `ha_host` where it is unavailable. That is the case in the public function
/// [`view`](crate::view()), which receives no `ha_host` rows, and in a database whose migration is pending. The
/// approximation ignores maintenance and announced shutdowns.
pub(super) fn derived_liveness(fleet: &FleetView) -> LivenessRows {
    let mut rows = LivenessRows::new();
    for host in &fleet.hosts {
        if host.is_silent() {
            rows.insert(host.host.clone(), silent_or_dead(&host.outside));
        }
    }

    let is_collector_blamed = fleet
        .collectors
        .iter()
        .any(|collector| collector.trouble.is_some());
    for observer in &fleet.observers {
        let is_silent = match &observer.heartbeat {
            Some(heartbeat) => heartbeat.silent,
            // Without heartbeats, stale probes are the only evidence, and a collector problem would explain them too.
            None => observer.stale && !is_collector_blamed,
        };
        if is_silent && !observer.is_host {
            rows.insert(observer.observer.clone(), silent_or_dead(&observer.outside));
        }
    }
    rows
}

/// Returns the row for a host that has stopped reporting. It is dead if some probe fails and none succeeds.
fn silent_or_dead(probes: &[OutsideView]) -> LivenessRow {
    let any_failed = probes.iter().any(|probe| probe.answers == Some(false));
    let any_answered = probes.iter().any(|probe| probe.answers == Some(true));
    let state = if any_failed && !any_answered {
        Liveness::Dead
    } else {
        Liveness::Silent
    };
    LivenessRow {
        state,
        ..LivenessRow::default()
    }
}

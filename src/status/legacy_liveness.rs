//! Derives host liveness by the rule of release 0.2.
//!
//! Pure: no I/O and no clock.

use ha_model::{Liveness, LivenessRow, LivenessRows};

use super::view::{FleetView, OutsideView};

/// Approximates the SQL view `ha_host` where it is unavailable. That is the case in the public function
/// [`view`](super::view()), which receives no `ha_host` rows, and in a database whose migration is pending. The
/// approximation ignores maintenance and announced shutdowns.
pub(super) fn derived_liveness(fleet: &FleetView) -> LivenessRows {
    let row = |name: &String, outside: &[OutsideView]| {
        let has = |answers| outside.iter().any(|view| view.answers == Some(answers));
        let state = if has(false) && !has(true) {
            Liveness::Dead
        } else {
            Liveness::Silent
        };
        let row = LivenessRow {
            state,
            ..LivenessRow::default()
        };
        (name.clone(), row)
    };
    let is_collector_blamed = fleet.collectors.iter().any(|it| it.trouble.is_some());
    let observers = fleet.observers.iter().filter(|it| match &it.heartbeat {
        Some(heartbeat) => heartbeat.silent,
        None => it.stale && !is_collector_blamed,
    });
    let observers = observers.filter(|it| !it.is_host);
    let hosts = fleet.hosts.iter().filter(|host| host.is_silent());
    hosts
        .map(|it| row(&it.host, &it.outside))
        .chain(observers.map(|it| row(&it.observer, &it.outside)))
        .collect()
}

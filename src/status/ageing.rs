//! Advances all ages in a fleet view without reading the database again.
//!
//! Pure: no I/O and no clock.

use super::view::{
    CollectorView, ConflictView, FailureView, FleetView, GatewayView, HeartbeatView, HostView,
    HypervisorView, InstanceView, InstancesView, ObserverView, OutsideView, PathView,
    PlacedInstanceView, StorageView,
};

/// Adds `seconds` to each age.
fn grow<'a>(seconds: f64, ages: impl IntoIterator<Item = &'a mut f64>) {
    for age in ages {
        *age += seconds;
    }
}

impl FleetView {
    /// Advances all ages by `seconds`. Already formatted texts are not updated.
    pub(super) fn advance_ages(&mut self, seconds: f64) {
        for CollectorView {
            age_seconds,
            heard_seconds,
            ..
        } in &mut self.collectors
        {
            grow(seconds, [age_seconds].into_iter().chain(heard_seconds));
        }
        self.hosts
            .iter_mut()
            .for_each(|host| host.advance_ages(seconds));
        for observer in &mut self.observers {
            observer.advance_ages(seconds);
        }
        for instance in &mut self.instances {
            instance.advance_ages(seconds);
        }
    }
}

impl PlacedInstanceView {
    pub(super) fn advance_ages(&mut self, seconds: f64) {
        let ages = [&mut self.age_seconds].into_iter();
        grow(seconds, ages.chain(&mut self.confirmed_age_seconds));
    }
}

impl HostView {
    pub(super) fn advance_ages(&mut self, seconds: f64) {
        let StorageView {
            age_seconds,
            held_seconds,
            verdict_seconds,
            ..
        } = &mut self.storage;
        let ages = [
            age_seconds,
            held_seconds,
            verdict_seconds,
            &mut self.heard_seconds,
        ];
        grow(seconds, ages.into_iter().flatten());
        advance_conflict(&mut self.conflict, seconds);
        advance_heartbeat(&mut self.heartbeat, seconds);
        for GatewayView {
            age_seconds,
            held_seconds,
            ..
        } in &mut self.gateways
        {
            grow(seconds, [age_seconds, held_seconds]);
        }
        if let Some(HypervisorView {
            age_seconds,
            held_seconds,
            ..
        }) = &mut self.hypervisor
        {
            grow(seconds, [age_seconds, held_seconds]);
        }
        if let Some(instances) = &mut self.instances {
            instances.advance_ages(seconds);
        }
        advance_external_probes(&mut self.outside, seconds);
        advance_failures(&mut self.failures, seconds);
        advance_paths(&mut self.paths, seconds);
    }
}

impl ObserverView {
    pub(super) fn advance_ages(&mut self, seconds: f64) {
        grow(seconds, [&mut self.age_seconds]);
        advance_conflict(&mut self.conflict, seconds);
        advance_heartbeat(&mut self.heartbeat, seconds);
        advance_external_probes(&mut self.outside, seconds);
        advance_failures(&mut self.failures, seconds);
        advance_paths(&mut self.paths, seconds);
    }
}

impl InstancesView {
    fn advance_ages(&mut self, seconds: f64) {
        for InstanceView {
            age_seconds,
            held_seconds,
            confirmed_age_seconds,
            ..
        } in self.troubled.iter_mut().chain(&mut self.unconfirmed)
        {
            let ages = [age_seconds, held_seconds].into_iter();
            grow(seconds, ages.chain(confirmed_age_seconds));
        }
        let complete = self.complete_round.iter_mut();
        let complete = complete.map(|round| &mut round.age_seconds);
        grow(seconds, complete.chain([&mut self.age_seconds]));
    }
}

fn advance_conflict(conflict: &mut Option<ConflictView>, seconds: f64) {
    grow(seconds, conflict.iter_mut().map(|one| &mut one.age_seconds));
}

fn advance_heartbeat(heartbeat: &mut Option<HeartbeatView>, seconds: f64) {
    grow(
        seconds,
        heartbeat.iter_mut().map(|one| &mut one.age_seconds),
    );
}

pub(super) fn advance_external_probes<'a>(
    views: impl IntoIterator<Item = &'a mut OutsideView>,
    seconds: f64,
) {
    for view in views {
        let networks = view.networks.iter_mut();
        let networks = networks.flat_map(|it| [&mut it.age_seconds, &mut it.held_seconds]);
        grow(seconds, networks.chain([&mut view.age_seconds]));
    }
}

fn advance_failures(failures: &mut [FailureView], seconds: f64) {
    let ages = failures.iter_mut();
    grow(
        seconds,
        ages.flat_map(|one| [&mut one.age_seconds, &mut one.held_seconds]),
    );
}

fn advance_paths(paths: &mut [PathView], seconds: f64) {
    grow(seconds, paths.iter_mut().map(|one| &mut one.age_seconds));
}

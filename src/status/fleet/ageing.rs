//! Advances all ages in a fleet view without reading the database again.
//!
//! Pure: no I/O and no clock.

use super::view::{
    ConflictView, FailureView, HeartbeatView, HostView, InstancesView, ObserverView, OutsideView,
    PathView, PlacedInstanceView,
};

impl PlacedInstanceView {
    pub(super) fn advance_ages(&mut self, seconds: f64) {
        self.age_seconds += seconds;
        advance_if_known(&mut self.confirmed_age_seconds, seconds);
    }
}

impl HostView {
    pub(super) fn advance_ages(&mut self, seconds: f64) {
        advance_if_known(&mut self.storage.age_seconds, seconds);
        advance_if_known(&mut self.storage.held_seconds, seconds);
        advance_if_known(&mut self.storage.verdict_seconds, seconds);
        advance_if_known(&mut self.heard_seconds, seconds);
        advance_conflict(&mut self.conflict, seconds);
        advance_heartbeat(&mut self.heartbeat, seconds);
        for gateway in &mut self.gateways {
            gateway.age_seconds += seconds;
            gateway.held_seconds += seconds;
        }
        if let Some(hypervisor) = &mut self.hypervisor {
            hypervisor.age_seconds += seconds;
            hypervisor.held_seconds += seconds;
        }
        if let Some(instances) = &mut self.instances {
            instances.advance_ages(seconds);
        }
        for probe in &mut self.outside {
            probe.advance_ages(seconds);
        }
        advance_failures(&mut self.failures, seconds);
        advance_paths(&mut self.paths, seconds);
    }
}

impl ObserverView {
    pub(super) fn advance_ages(&mut self, seconds: f64) {
        self.age_seconds += seconds;
        advance_conflict(&mut self.conflict, seconds);
        advance_heartbeat(&mut self.heartbeat, seconds);
        for probe in &mut self.outside {
            probe.advance_ages(seconds);
        }
        advance_failures(&mut self.failures, seconds);
        advance_paths(&mut self.paths, seconds);
    }
}

impl OutsideView {
    pub(super) fn advance_ages(&mut self, seconds: f64) {
        self.age_seconds += seconds;
        for network in &mut self.networks {
            network.age_seconds += seconds;
            network.held_seconds += seconds;
        }
    }
}

impl InstancesView {
    fn advance_ages(&mut self, seconds: f64) {
        self.age_seconds += seconds;
        for instance in self.troubled.iter_mut().chain(&mut self.unconfirmed) {
            instance.age_seconds += seconds;
            instance.held_seconds += seconds;
            advance_if_known(&mut instance.confirmed_age_seconds, seconds);
        }
        if let Some(round) = &mut self.complete_round {
            round.age_seconds += seconds;
        }
    }
}

fn advance_if_known(age: &mut Option<f64>, seconds: f64) {
    if let Some(age) = age {
        *age += seconds;
    }
}

fn advance_conflict(conflict: &mut Option<ConflictView>, seconds: f64) {
    if let Some(conflict) = conflict {
        conflict.age_seconds += seconds;
    }
}

fn advance_heartbeat(heartbeat: &mut Option<HeartbeatView>, seconds: f64) {
    if let Some(heartbeat) = heartbeat {
        heartbeat.age_seconds += seconds;
    }
}

fn advance_failures(failures: &mut [FailureView], seconds: f64) {
    for failure in failures {
        failure.age_seconds += seconds;
        failure.held_seconds += seconds;
    }
}

fn advance_paths(paths: &mut [PathView], seconds: f64) {
    for path in paths {
        path.age_seconds += seconds;
    }
}

//! Builds the [`Case`] that the decider would face if a host died now and stayed powered.
//!
//! The coverage report runs the real gates on this made-up case to predict whether the host would be fenced. A dead
//! host that stays powered is the failure that requires the most evidence. Conditions that end with time, such as the
//! startup period, are assumed to have ended.

use std::collections::BTreeMap;
use std::time::Duration;

use ha_model::{UtcTime, is_same_host};

use super::input::Input;
use crate::judge::census::Census;
use crate::memory::hosts_to_process::HostsToProcess;
use crate::memory::targets::{Targets, matching_reserves};
use crate::{
    Case, CephClients, Decider, FenceImpact, Heartbeat, History, Host, KdumpWait, Listing, Mode,
    NovaView, Peers, Policy, ProbeResult, Service, Timer,
};

/// A time so early that every waiting period has elapsed.
const LONG_AGO: UtcTime = UtcTime::from_unix_micros(0);

/// The data shared by the simulated cases of all hosts.
pub(super) struct CaseBuilder<'a> {
    pub(super) input: &'a Input,
    pub(super) services: &'a BTreeMap<String, Service>,
    policy: Policy,
    pub(super) decider: Decider,
    /// Which hosts of the fleet have really failed.
    census: Census<'a>,
    timer: Timer,
    /// The hosts that can receive evacuated instances.
    targets: &'a Targets,
    /// The disabled spare hosts that a failover may enable.
    reserved: Vec<(&'a String, &'a Service)>,
}

impl<'a> CaseBuilder<'a> {
    pub(super) fn new(
        input: &'a Input,
        services: &'a BTreeMap<String, Service>,
        targets: &'a Targets,
    ) -> Self {
        let Input { facts, state, .. } = input;
        let timer = Timer {
            now: facts.decider.read_at,
            continuous_since: LONG_AGO,
        };
        let to_process = HostsToProcess::find(facts, None);
        // Assume `auto` mode and no stop file. A gate reports only its first cause, so these two would hide the others.
        let stored_power_offs = state.stored.fleet.power_offs.keys();
        CaseBuilder {
            policy: Policy {
                mode: Mode::Auto,
                cluster_modes: BTreeMap::new(),
                ..input.policy.clone()
            },
            decider: Decider {
                continuous_since: LONG_AGO,
                is_stopped: false,
                powered_off: stored_power_offs
                    .chain(&facts.decider.powered_off)
                    .cloned()
                    .collect(),
                ..to_process.with_usable_standbys(&facts.decider)
            },
            census: Census::take(&input.policy, facts, &to_process, state, timer),
            reserved: services
                .iter()
                .filter(|(_, service)| service.is_reserved())
                .collect(),
            targets,
            input,
            services,
            timer,
        }
    }

    /// Builds the case of the host's death. `impact` counts the instances that its fence would recover and stop.
    pub(super) fn case_after_death(&self, name: &str, host: &Host, impact: FenceImpact) -> Case {
        let Input { facts, state, .. } = self.input;
        let mut decider = self.decider.clone();
        // If the leader's own host dies, a standby takes over.
        if is_same_host(&decider.host, name)
            && let Some(standby) = decider.standbys.pop()
        {
            decider.host = standby;
        }
        Case {
            at: self.timer.now,
            policy: self.policy.clone(),
            decider,
            name: name.to_owned(),
            host: self.evidence_after_death(name, host),
            devices: facts.devices.get(name).cloned().unwrap_or_default(),
            record: state.stored.hosts.get(name).cloned().unwrap_or_default(),
            peers: self.peers_after_death(name, host),
            nova: self.nova_after_death(name, host),
            impact: Some(impact),
            // Nothing else has been learned about the failure from the BMC or from Ceph, and no incident is open.
            power: None,
            powered_at: None,
            crash: None,
            answered_at: None,
            unreachable_for: Duration::ZERO,
            misplaced: 0,
            ceph_clients: CephClients::Unknown,
            is_gone: false,
            kdump: KdumpWait::Over,
            auto_since: None,
            pause: None,
            incident: None,
        }
    }

    /// Whether the host counts as failed in reality, without any simulated death.
    pub(super) fn has_already_failed(&self, name: &str) -> bool {
        self.census.counts_as_failed(name)
    }

    /// Returns the evidence after the host's death: no heartbeat, and no answer to any observer that gets one now.
    fn evidence_after_death(&self, name: &str, host: &Host) -> Host {
        let mut host = host.clone();
        host.read_at = self.timer.now;
        if host.is_alive() {
            host.heartbeat = Heartbeat::Silent { since: LONG_AGO };
        }
        let storage_observers = self.input.storage_observers.get(name);
        for probe in &mut host.probes {
            if probe.result == ProbeResult::Answers {
                let on_storage =
                    storage_observers.is_some_and(|names| names.contains(&probe.observer));
                probe.result = ProbeResult::Down {
                    since: LONG_AGO,
                    on_storage,
                };
            }
        }
        host
    }

    /// Returns the state of the host's cluster, with the host itself among the failed ones.
    fn peers_after_death(&self, name: &str, host: &Host) -> Peers {
        let mut peers = self.census.peers(name, host, self.timer.now);
        if !self.has_already_failed(name) {
            peers.failed += 1;
        }
        peers
    }

    /// Returns what Nova would show: a listing from just now, in which the host's service has long stopped reporting.
    fn nova_after_death(&self, name: &str, host: &Host) -> NovaView {
        let service = self.services.get(name);
        let reserves = match service {
            Some(service) => {
                let reserved = self.reserved.iter().copied();
                matching_reserves(reserved, &self.input.facts.hosts, host, service).len()
            }
            None => 0,
        };
        let now = self.timer.now;
        NovaView {
            listing: Some(Listing {
                id: 0,
                sent_at: now,
                at: now,
            }),
            history: service.map(|service| History::new(service, LONG_AGO)),
            targets: self.targets.count(&host.hosting, service),
            reserves,
            ..NovaView::default()
        }
    }
}

//! Tests the storage pollster on a simulated node with a storage and a management network.
//!
//! One gateway is on the storage subnet, and the other is behind a router. The management network can provide an
//! indirect route to both gateways.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ha_config::ComputeSettings;
use ha_model::FailReason;
use proptest::prelude::*;

use super::super::ping::path::{Directness, LocalPath, PathState, Route, SourceNetwork};
use super::super::ping::prober::ProbeResults;
use super::super::ping::round::{ProbeTally, ProbeTarget};
use super::round::{Network, Rounds};
use crate::pollsters::storage_memory::MemorySnapshot;
use crate::pollsters::storage_memory::SharedMemory;

const GATEWAYS: [(&str, Directness); 2] = [
    ("10.77.1.11", Directness::Neighbour),
    ("10.9.0.5", Directness::OwnRoute),
];
const NAMES: [&str; 4] = ["st0", "mg0", "ens5", "bond0"];
const STORAGE: usize = 0;
const MANAGEMENT: usize = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Link {
    Up,
    /// The link has no carrier, but its routes remain.
    Unplugged,
    /// The link is administratively down, and its routes are gone.
    Off,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    /// Renames a network's interface. If the other interface has that name, the two swap names.
    Rename(usize, usize),
    /// Adds the storage interface to a bond, which takes over its address.
    Bond,
    SetLink(usize, Link),
    /// Sets whether the storage switch forwards traffic. Links stay up.
    Switch(bool),
    Gateway(usize, bool),
    /// Sets whether the management network has a default route to the gateways.
    Detour(bool),
    /// Sets or clears `storage_interface`.
    Configure(Option<usize>),
    Restart,
    LoseState,
    /// Injects a send failure or late timers for this round only.
    Fault(FailReason),
    Nothing,
}

#[derive(Debug, Clone)]
struct Node {
    /// The name of each network's interface.
    names: [&'static str; 2],
    /// A bond member: an interface that exists but has no address.
    member: Option<&'static str>,
    links: [Link; 2],
    switch: bool,
    gateways: [bool; 2],
    detour: bool,
    fault: Option<FailReason>,
}

impl Node {
    fn new() -> Self {
        Node {
            names: ["st0", "mg0"],
            member: None,
            links: [Link::Up; 2],
            switch: true,
            gateways: [true; 2],
            detour: false,
            fault: None,
        }
    }

    fn is_routed(&self, network: usize) -> bool {
        self.links[network] != Link::Off && (network == STORAGE || self.detour)
    }

    /// Whether a gateway answers probes sent through a network.
    fn answers(&self, gateway: usize, network: usize) -> bool {
        let is_connected = match network {
            STORAGE => self.switch,
            _ => self.detour,
        };
        self.gateways[gateway] && is_connected && self.links[network] == Link::Up
    }

    /// Returns the outgoing network, for this interface or the kernel's choice of route.
    fn leaves_by(&self, interface: Option<&str>) -> Result<usize, PathState> {
        let networks = [STORAGE, MANAGEMENT];
        let Some(name) = interface else {
            let mut routed = networks
                .into_iter()
                .filter(|network| self.is_routed(*network));
            return routed.next().ok_or(PathState::NoRoute);
        };
        match networks
            .into_iter()
            .find(|network| self.names[*network] == name)
        {
            Some(network) if self.is_routed(network) => Ok(network),
            None if self.member != Some(name) => Err(PathState::NoInterface),
            _ => Err(PathState::NoRoute),
        }
    }

    fn apply(&mut self, step: Step) {
        self.fault = None;
        match step {
            Step::Rename(network, name) => {
                let name = NAMES[name];
                let other = 1 - network;
                if self.names[other] == name {
                    self.names.swap(0, 1);
                } else {
                    self.names[network] = name;
                }
                self.member = self.member.filter(|member| !self.names.contains(member));
            }
            Step::Bond if !self.names.contains(&"bond0") => {
                self.member = Some(self.names[STORAGE]);
                self.names[STORAGE] = "bond0";
            }
            Step::SetLink(network, link) => self.links[network] = link,
            Step::Switch(works) => self.switch = works,
            Step::Gateway(gateway, is_up) => self.gateways[gateway] = is_up,
            Step::Detour(has_detour) => self.detour = has_detour,
            Step::Fault(reason) => self.fault = Some(reason),
            Step::Bond | Step::Configure(_) | Step::Restart | Step::LoseState | Step::Nothing => {}
        }
    }
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn our_address(network: usize) -> IpAddr {
    ip(["10.77.1.2", "10.77.2.2"][network])
}

fn gateway(address: IpAddr) -> usize {
    let mut all = GATEWAYS.iter();
    all.position(|(known, _)| ip(known) == address).unwrap()
}

impl Network for Node {
    fn path(&mut self, target: IpAddr, interface: Option<&str>) -> Result<LocalPath, FailReason> {
        let by = self.leaves_by(interface);
        Ok(LocalPath {
            state: match by {
                Ok(network) if self.links[network] == Link::Up => PathState::Usable,
                Ok(_) => PathState::LinkDown,
                Err(state) => state,
            },
            interface: by.ok().map(|network| u32::try_from(network).unwrap()),
            mtu: None,
            route: by.ok().map(|network| Route {
                directness: match network {
                    STORAGE => GATEWAYS[gateway(target)].1,
                    _ => Directness::DefaultRoute,
                },
                from: our_address(network),
            }),
        })
    }

    fn probe(&mut self, targets: Vec<ProbeTarget>) -> ProbeResults {
        let tally = |target: &ProbeTarget| {
            let network = usize::try_from(target.interface).unwrap();
            let answers = self.answers(gateway(target.address), network);
            let sent = if answers && target.is_well { 1 } else { 4 };
            ProbeTally {
                sent,
                spared: 4 - sent,
                answered: if answers { sent } else { 0 },
                fault: self.fault.filter(|reason| *reason == FailReason::NoBuffers),
                ..ProbeTally::default()
            }
        };
        ProbeResults {
            tallies: targets.iter().map(tally).collect(),
            void: self
                .fault
                .filter(|reason| *reason == FailReason::TimersLate),
        }
    }

    fn subnet_of(&mut self, local: IpAddr) -> SourceNetwork {
        SourceNetwork::of(local, 24)
    }
}

/// The agent under test, and an independent model of what it has observed.
struct Agent {
    interface: Option<&'static str>,
    memory: SharedMemory,
    rounds: Rounds,
    /// The gateways that have answered, keyed by gateway and `storage_interface`. The value is true if the gateway has
    /// answered over the storage network, and false if it has answered only over the management network.
    seen: BTreeMap<(usize, Option<&'static str>), bool>,
}

impl Agent {
    fn new() -> Self {
        let memory = SharedMemory::default();
        Agent {
            interface: None,
            rounds: Rounds::new(settings(None), memory.clone()),
            memory,
            seen: BTreeMap::new(),
        }
    }

    fn apply(&mut self, step: Step) {
        match step {
            Step::Configure(name) => self.interface = name.map(|name| NAMES[name]),
            Step::LoseState => {
                self.memory = SharedMemory::default();
                self.seen.clear();
            }
            Step::Restart => {
                // Only the saved state survives.
                let saved = self.memory.snapshot().1.memory;
                self.memory = SharedMemory::new(saved);
            }
            _ => return,
        }
        self.rounds = Rounds::new(settings(self.interface), self.memory.clone());
    }

    /// Runs a round, and returns each gateway's reading: up, down or unknown.
    fn round(&mut self, node: &mut Node) -> [Option<bool>; 2] {
        let Ok(gateways) = self.rounds.round(node) else {
            return [None; 2];
        };
        let readings = gateways.iter().map(|gateway| gateway.verdict.ok());
        let values = readings.map(|reading| Some(reading?.is_up()));
        values.collect::<Vec<_>>().try_into().unwrap()
    }

    /// Returns the readings that the model allows for a gateway.
    fn allowed(&self, node: &Node, gateway: usize) -> &'static [Option<bool>] {
        const UP: Option<bool> = Some(true);
        const DOWN: Option<bool> = Some(false);
        let seen = self.seen.get(&(gateway, self.interface)).copied();
        let by_settings = node.leaves_by(self.interface).ok();
        // A probe without the configured interface may still reach the gateway over its previous network.
        let by_itself = node.leaves_by(None).ok();
        let as_before = match seen {
            Some(true) => by_itself.filter(|network| *network == STORAGE),
            Some(false) => by_itself.filter(|network| *network == MANAGEMENT),
            None => None,
        };
        let answers = |network| node.answers(gateway, network);
        match (seen, node.fault) {
            (_, Some(FailReason::TimersLate)) => &[None],
            // Without any route, the loss is known without sending, so a buffer shortage does not matter.
            (_, Some(_)) if by_settings.or(as_before).is_some() => &[None],
            (_, _) if as_before.is_some_and(answers) => &[UP],
            // Once a gateway has answered over the storage network, no other route counts.
            (Some(true), _) => &[DOWN],
            (_, _) if by_settings.is_some_and(answers) => &[UP],
            (Some(false), _) => &[DOWN],
            (None, _) => &[None],
        }
    }

    fn learn(&mut self, node: &Node) {
        let Ok(network) = node.leaves_by(self.interface) else {
            return;
        };
        for gateway in 0..GATEWAYS.len() {
            if node.fault.is_none() && node.answers(gateway, network) {
                let by_storage = self.seen.entry((gateway, self.interface)).or_default();
                *by_storage |= network == STORAGE;
            }
        }
    }
}

#[test]
fn gateways_of_a_format_1_state_file_count_as_having_answered() {
    let off = Step::SetLink(STORAGE, Link::Off);
    for (steps, interface, expected) in [
        (&[Step::Nothing][..], None, Some(true)),
        (&[Step::Switch(false)], None, Some(false)),
        (&[Step::Switch(false)], Some("st0"), Some(false)),
        (&[off], None, Some(false)),
        (&[off, Step::Detour(true)], None, Some(false)),
        (&[Step::Rename(STORAGE, 2)], None, Some(true)),
        (
            &[Step::Rename(STORAGE, 1), Step::Detour(true)],
            None,
            Some(true),
        ),
        (&[Step::Rename(STORAGE, 2)], Some("st0"), None),
        (&[Step::Nothing], Some("mg0"), None),
    ] {
        let mut node = Node::new();
        let mut agent = Agent::new();
        let memory = SharedMemory::restore(MemorySnapshot {
            legacy_interfaces: GATEWAYS
                .map(|(address, _)| (ip(address), "st0".to_owned()))
                .into(),
            ..MemorySnapshot::default()
        });
        agent.rounds = Rounds::new(settings(interface), memory.clone());
        for step in steps {
            node.apply(*step);
        }
        assert_eq!(
            agent.round(&mut node),
            [expected; 2],
            "{steps:?} {interface:?}"
        );
        let (_, saved) = memory.snapshot_since(u64::MAX).unwrap();
        let entries = (saved.memory.routes.len(), saved.legacy_interfaces.len());
        let is_converted = expected == Some(true);
        assert_eq!(
            entries,
            if is_converted { (2, 0) } else { (0, 2) },
            "{steps:?}"
        );
    }
}

fn any_step() -> impl Strategy<Value = Step> {
    let link = prop_oneof![Just(Link::Up), Just(Link::Unplugged), Just(Link::Off)];
    prop_oneof![
        (0..2usize, 0..NAMES.len()).prop_map(|(network, name)| Step::Rename(network, name)),
        Just(Step::Bond),
        (0..2usize, link).prop_map(|(network, link)| Step::SetLink(network, link)),
        any::<bool>().prop_map(Step::Switch),
        (0..2usize, any::<bool>()).prop_map(|(gateway, is_up)| Step::Gateway(gateway, is_up)),
        any::<bool>().prop_map(Step::Detour),
        proptest::option::of(0..NAMES.len()).prop_map(Step::Configure),
        Just(Step::Restart),
        Just(Step::LoseState),
        prop_oneof![Just(FailReason::NoBuffers), Just(FailReason::TimersLate)]
            .prop_map(Step::Fault),
        Just(Step::Nothing),
    ]
}

proptest! {
    /// A gateway is never reported as lost (0) while it answers over a route as direct as before, and is never reported
    /// as up (1) otherwise. A real loss is never reported as unknown.
    #[test]
    fn random_network_changes_cause_no_false_storage_verdict(
        steps in proptest::collection::vec(any_step(), 1..60),
    ) {
        let mut node = Node::new();
        let mut agent = Agent::new();
        for (at, step) in steps.into_iter().enumerate() {
            node.apply(step);
            agent.apply(step);
            let allowed = [0, 1].map(|gateway| agent.allowed(&node, gateway));
            let readings = agent.round(&mut node);
            for (allowed, reading) in allowed.iter().zip(readings) {
                prop_assert!(
                    allowed.contains(&reading),
                    "step {at}, {step:?}: {reading:?} and not {allowed:?}\n{node:?} by {:?}",
                    agent.interface
                );
            }
            agent.learn(&node);
        }
    }
}

pub(crate) fn settings(interface: Option<&str>) -> ComputeSettings {
    ComputeSettings {
        storage_server_address: GATEWAYS.map(|(address, _)| address.to_owned()).into(),
        storage_interface: interface.map(str::to_owned),
        ..ComputeSettings::default()
    }
}

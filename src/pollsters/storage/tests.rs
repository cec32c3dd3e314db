//! Tests the storage pollster on a simulated node with a storage and a management network.
//!
//! One gateway is on the storage subnet and one behind a router. The management network can offer a detour to both.

use std::collections::BTreeMap;
use std::net::IpAddr;

use proptest::prelude::*;

use super::super::ping::path::{Directness, LocalPath, PathState, Route, Subnet};
use super::super::ping::prober::ProbeResults;
use super::super::ping::round::{ProbeTally, ProbeTarget};
use super::SharedMemory;
use super::memory::MemorySnapshot;
use super::round::{Network, Rounds};
use crate::config::ComputeSettings;
use crate::model::FailReason;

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
    /// Without a carrier, but its routes stay.
    Unplugged,
    /// Switched off, and its routes are gone.
    Off,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    /// The interface of a network gets this name; whoever has it gets the other's.
    Rename(usize, usize),
    /// The interface of the storage becomes a member of a bond, which has the address from now on.
    Bond,
    SetLink(usize, Link),
    /// The storage's switch works, or doesn't; links stay up.
    Switch(bool),
    Gateway(usize, bool),
    /// Management has a default route that leads to the gateways, or not.
    Detour(bool),
    /// `storage_interface` is set to this name, or to nothing.
    Configure(Option<usize>),
    Restart,
    LoseState,
    /// Nothing changes, but the node can't send, or runs late, for this round.
    Fault(FailReason),
    Nothing,
}

#[derive(Debug, Clone)]
struct Node {
    /// The name of each network's interface.
    names: [&'static str; 2],
    /// A member of a bond: it is there and has no address.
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

    /// Whether a gateway answers what leaves by a network.
    fn answers(&self, gateway: usize, network: usize) -> bool {
        let leads_there = match network {
            STORAGE => self.switch,
            _ => self.detour,
        };
        self.gateways[gateway] && leads_there && self.links[network] == Link::Up
    }

    /// The network that packets leave by, by this interface or by the kernel's own choice.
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

    fn take(&mut self, step: Step) {
        self.fault = None;
        match step {
            Step::Rename(network, name) => {
                let (name, other) = (NAMES[name], 1 - network);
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
            Step::Gateway(gateway, lives) => self.gateways[gateway] = lives,
            Step::Detour(is_there) => self.detour = is_there,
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

    fn probe(&mut self, aims: Vec<ProbeTarget>) -> ProbeResults {
        let tally = |aim: &ProbeTarget| {
            let network = usize::try_from(aim.interface).unwrap();
            let answers = self.answers(gateway(aim.address), network);
            let sent = if answers && aim.is_well { 1 } else { 4 };
            ProbeTally {
                sent,
                spared: 4 - sent,
                answered: if answers { sent } else { 0 },
                fault: self.fault.filter(|reason| *reason == FailReason::NoBuffers),
                ..ProbeTally::default()
            }
        };
        ProbeResults {
            tallies: aims.iter().map(tally).collect(),
            void: self
                .fault
                .filter(|reason| *reason == FailReason::TimersLate),
        }
    }

    fn subnet_of(&mut self, ours: IpAddr) -> Subnet {
        Subnet::of(ours, 24)
    }
}

/// The agent, and what an outsider who sees both networks knows it has seen.
struct Agent {
    interface: Option<&'static str>,
    memory: SharedMemory,
    rounds: Rounds,
    /// For each gateway and `storage_interface`: whether it ever answered by the storage network, or only around it.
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

    fn take(&mut self, step: Step) {
        match step {
            Step::Configure(name) => self.interface = name.map(|name| NAMES[name]),
            Step::LoseState => {
                self.memory = SharedMemory::default();
                self.seen.clear();
            }
            Step::Restart => {
                // What is on the disk is all that is left.
                let (_, saved) = self.memory.changed_since(u64::MAX).unwrap();
                self.memory = SharedMemory::new(saved);
            }
            _ => return,
        }
        self.rounds = Rounds::new(settings(self.interface), self.memory.clone());
    }

    /// What the round says of each gateway: 1, 0 or nothing.
    fn round(&mut self, node: &mut Node) -> [Option<bool>; 2] {
        let Ok(gateways) = self.rounds.round(node) else {
            return [None; 2];
        };
        let readings = gateways.iter().map(|one| one.verdict.ok());
        let values = readings.map(|reading| Some(reading?.is_up()));
        values.collect::<Vec<_>>().try_into().unwrap()
    }

    /// What the round may say of a gateway.
    fn allowed(&self, node: &Node, gateway: usize) -> &'static [Option<bool>] {
        const UP: Option<bool> = Some(true);
        const DOWN: Option<bool> = Some(false);
        let seen = self.seen.get(&(gateway, self.interface)).copied();
        let by_settings = node.leaves_by(self.interface).ok();
        // Without its interface it may be found where it was before.
        let by_itself = node.leaves_by(None).ok();
        let as_before = match seen {
            Some(true) => by_itself.filter(|network| *network == STORAGE),
            Some(false) => by_itself.filter(|network| *network == MANAGEMENT),
            None => None,
        };
        let answers = |network| node.answers(gateway, network);
        match (seen, node.fault) {
            (_, Some(FailReason::TimersLate)) => &[None],
            // A node that has nothing to send by needs no buffers to know it.
            (_, Some(_)) if by_settings.or(as_before).is_some() => &[None],
            (_, _) if as_before.is_some_and(answers) => &[UP],
            // It worked by the storage network: nothing else will do.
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

pub(super) fn settings(interface: Option<&str>) -> ComputeSettings {
    ComputeSettings {
        storage_server_address: GATEWAYS.map(|(address, _)| address.to_owned()).into(),
        storage_interface: interface.map(str::to_owned),
        ..ComputeSettings::default()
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
        let (mut node, mut agent) = (Node::new(), Agent::new());
        let memory = SharedMemory::restore(MemorySnapshot {
            legacy_interfaces: GATEWAYS
                .map(|(address, _)| (ip(address), "st0".to_owned()))
                .into(),
            ..MemorySnapshot::default()
        });
        agent.rounds = Rounds::new(settings(interface), memory.clone());
        for step in steps {
            node.take(*step);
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
        (0..2usize, any::<bool>()).prop_map(|(gateway, lives)| Step::Gateway(gateway, lives)),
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
    /// Never 0 while the storage answers by a route as direct as before, never 1 while it doesn't, and no real loss
    /// unknown.
    #[test]
    fn whatever_befalls_a_node_its_storage_is_neither_lost_nor_there_by_mistake(
        steps in proptest::collection::vec(any_step(), 1..60),
    ) {
        let (mut node, mut agent) = (Node::new(), Agent::new());
        for (at, step) in steps.into_iter().enumerate() {
            node.take(step);
            agent.take(step);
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

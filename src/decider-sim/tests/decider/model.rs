//! Model-checks the real `step` with two deciders and one failed host.
//!
//! A state is the whole simulated world, paused during a step that writes to the journal or queries the failed host.
//! From each state, the run either proceeds normally or gets an injected fault (a mishap). The search covers every
//! placement of up to `Check::mishaps` faults. Between the faults, time and the cloud advance deterministically.

use ha_decider_core::{Action, InstanceState, NeedCode, Phase};
use ha_decider_sim::world::cloud::timed_out;
use ha_decider_sim::world::faults::HostFault;
use ha_decider_sim::world::invariants::Rule;
use ha_decider_sim::world::machine::Run;
use ha_decider_sim::world::trace::Trace;
use ha_decider_sim::world::{Call, CrashPoint, Seconds, World, seconds};
use stateright::{Checker, Model, Property};

const CLOUD: [&str; 13] = [
    "c1,c2 controller",
    "n1,n2,n3 compute",
    "vm1 on n1",
    "n1 guests-start-on-boot",
    "c1,c2 decider",
    "policy grace 4s",
    "policy startup 4s",
    "policy cancel_after 4s",
    "policy fence_timeout 6s",
    "policy api_timeout 6s",
    "policy parallel_evacuations 1",
    "policy hung_after 20s",
    "policy recovery_probation 4s",
];
/// A run that has not ended by this time counts as stuck.
const HORIZON: Seconds = 600;
/// The crash lasts longer than the lease, so the other decider takes over.
const CRASH: &str = "decider crashes 15";
const STALL: &str = "decider stalls 15";
/// The delay of a late reply or effect, longer than any timeout.
const LATE: Seconds = 40;
const CHANGES: [&str; 4] = [
    "n1 power-on",
    "n1 storage-cut ends",
    "n1 bmc-ignores-off for 20",
    "cloud stop-file for 10",
];

#[test]
fn invariants_hold_with_one_fault_in_each_kind_of_failure() {
    for failure in ["n1 storage-cut", "n1 isolated", "n1 power-loss"] {
        Check::new(&["vm2 on n1"], failure, 1).run();
    }
}

#[test]
fn invariants_hold_with_one_fault_in_a_storage_fence() {
    Check::new(&["n1 ceph-level"], "n1 bmc-dead; n1 storage-cut", 1).run();
}

mod long {
    use super::Check;

    #[test]
    fn invariants_hold_with_two_faults_in_a_storage_failure() {
        Check::new(&[], "n1 storage-cut", 2).run();
    }

    #[test]
    fn invariants_hold_with_two_faults_in_a_power_loss() {
        Check::new(&[], "n1 power-loss", 2).run();
    }
}

struct Check {
    start: World,
    failure: &'static str,
    mishaps: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Node {
    world: World,
    mishaps: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Move {
    Proceed,
    /// The leader crashes or stalls, or the cloud changes.
    Interrupt(CrashPoint, &'static str),
    /// A fault hits the step's action with this ID.
    Call(u64, CallMishap),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CallMishap {
    RequestLost,
    ReplyLost,
    ReplyLate,
    /// The action takes effect just before the executor's timeout.
    EffectSlow,
    /// The executor times out, and Nova starts the evacuation later.
    EffectLate,
}

impl Check {
    fn new(cloud: &[&str], failure: &'static str, mishaps: u8) -> Self {
        let mut start = World::new(CLOUD.iter().chain(cloud).copied(), &mut Trace::default());
        start.is_thorough = false;
        for line in failure.split("; ") {
            start.schedule(0, line);
        }
        Check {
            start,
            failure,
            mishaps,
        }
    }

    fn run(self) {
        let checker = self.checker().threads(2).spawn_dfs().join();
        let Check {
            failure, mishaps, ..
        } = checker.model();
        println!(
            "{failure}, up to {mishaps} mishaps: {} states",
            checker.unique_state_count()
        );
        for property in checker.model().properties() {
            let is_wanted = property.expectation == stateright::Expectation::Sometimes;
            if !is_wanted && let Some(path) = checker.discovery(property.name) {
                panic!(
                    "violated: {}\n{}",
                    property.name,
                    checker.model().replay(path.into_actions())
                );
            }
        }
        for property in checker.model().properties() {
            let is_wanted = property.expectation == stateright::Expectation::Sometimes;
            assert_eq!(
                checker.discovery(property.name).is_some(),
                is_wanted,
                "{}",
                property.name
            );
        }
    }

    /// Replays a counterexample and returns its log.
    fn replay(&self, moves: Vec<Move>) -> String {
        let mut world = self.start.clone();
        let mut trace = Trace::default();
        run_to_choice(&mut world, &mut trace);
        for chosen in moves {
            make_move(&mut world, chosen, &mut trace);
        }
        format!("{}{:?}", trace.text(), world.auditor.violations)
    }
}

impl Model for Check {
    type State = Node;
    type Action = Move;

    fn init_states(&self) -> Vec<Node> {
        let mut world = self.start.clone();
        run_to_choice(&mut world, &mut Trace::default());
        vec![Node { world, mishaps: 0 }]
    }

    fn actions(&self, node: &Node, moves: &mut Vec<Move>) {
        use CallMishap::{EffectLate, EffectSlow, ReplyLate, ReplyLost, RequestLost};
        if is_over(&node.world) {
            return;
        }
        moves.push(Move::Proceed);
        if node.mishaps >= self.mishaps {
            return;
        }
        let Some(pending) = node.world.pending() else {
            return;
        };
        if pending.is_journalled() {
            moves.extend(CrashPoint::ALL.map(|point| Move::Interrupt(point, CRASH)));
            moves.extend(CrashPoint::ALL.map(|point| Move::Interrupt(point, STALL)));
            let changes = CHANGES
                .into_iter()
                .filter(|line| !is_unstoppable(&node.world, line));
            moves.extend(changes.map(|line| Move::Interrupt(CrashPoint::AfterActions, line)));
        }
        for request in &pending.actions {
            let mishaps: &[CallMishap] = match &request.action {
                Action::ListServices => &[],
                Action::Evacuate { .. } => {
                    &[RequestLost, ReplyLost, ReplyLate, EffectSlow, EffectLate]
                }
                action if action.is_effect() => &[RequestLost, ReplyLost, ReplyLate, EffectSlow],
                _ => &[ReplyLost, ReplyLate],
            };
            moves.extend(mishaps.iter().map(|mishap| Move::Call(request.id, *mishap)));
        }
    }

    fn next_state(&self, node: &Node, chosen: Move) -> Option<Node> {
        let mut world = node.world.clone();
        make_move(&mut world, chosen, &mut Trace::default());
        let mishaps = if chosen == Move::Proceed {
            node.mishaps
        } else {
            node.mishaps + 1
        };
        Some(Node { world, mishaps })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        fn keeps(node: &Node, rules: &[Rule]) -> bool {
            !rules
                .iter()
                .any(|rule| node.world.auditor.violations.contains_key(rule))
        }
        vec![
            Property::always("no evacuation without a confirmed fence", |_, node| {
                keeps(node, &[Rule::Fence, Rule::OneCopy])
            }),
            Property::always("no second request", |_, node| {
                keeps(node, &[Rule::OneRequest])
            }),
            Property::always("no effect without the lease", |_, node| {
                keeps(node, &[Rule::Permission])
            }),
            Property::always("the other invariants", |_, node| {
                keeps(node, &[Rule::Journal, Rule::PowerOn, Rule::Harm])
            }),
            Property::always("every run ends", |_, node: &Node| {
                node.world.now() < HORIZON
            }),
            Property::sometimes("the first decider evacuates", |_, node: &Node| {
                is_evacuated(&node.world) && node.world.database.token == 1
            }),
            Property::sometimes("the second decider evacuates", |_, node: &Node| {
                is_evacuated(&node.world) && node.world.leader() == Some(1)
            }),
            Property::sometimes("a request stays unanswered", |_, node: &Node| {
                instance_states(&node.world).any(|state| state == InstanceState::Unanswered)
            }),
        ]
    }
}

/// Whether a change would leave the host booting while its BMC ignores power-off requests. In that case the decider can
/// only raise an alert. See the scenario `limit-power-returns-and-bmc-fails`.
fn is_unstoppable(world: &World, change: &str) -> bool {
    let machine = &world.cloud.machines["n1"];
    let is_booting = matches!(machine.run, Run::Booting { .. }) || change.contains("power-on");
    is_booting
        && (machine.faults.has(HostFault::BmcIgnoresOff) || change.contains("bmc-ignores-off"))
}

fn make_move(world: &mut World, chosen: Move, trace: &mut Trace) {
    if let Move::Interrupt(point, line) = chosen {
        world.interrupt(point, line, trace);
    } else {
        world.commit(trace);
        world.act(trace);
    }
    if let Move::Call(id, mishap) = chosen {
        let index = world
            .calls
            .iter()
            .rposition(|call| call.request.id == id)
            .unwrap();
        trace.note(
            world.now(),
            &format!("{mishap:?}: {:?}", world.calls[index].request.action),
        );
        disturb(world, index, mishap);
    }
    run_to_choice(world, trace);
}

fn disturb(world: &mut World, index: usize, mishap: CallMishap) {
    let call = &mut world.calls[index];
    match mishap {
        CallMishap::RequestLost => {
            world.calls.remove(index);
        }
        CallMishap::ReplyLost => call.sender = None,
        CallMishap::ReplyLate => call.reply_delay = LATE,
        CallMishap::EffectSlow => {
            call.due_at = call.sent_at + seconds(world.policy.longest_effect());
        }
        CallMishap::EffectLate => {
            let late = Call {
                sender: None,
                due_at: call.sent_at + LATE,
                ..call.clone()
            };
            let (result, delay) = timed_out(&world.policy);
            call.result = Some(result);
            call.due_at += delay;
            world.calls.push(late);
        }
    }
}

/// Runs the simulation and pauses it during the next step at which an injected fault can affect the result.
fn run_to_choice(world: &mut World, trace: &mut Trace) {
    loop {
        world.decide(trace);
        let incident = world.database.stored.incidents.get("n1");
        let is_fencing = incident.is_none_or(|incident| incident.phase != Phase::Evacuating);
        let is_choice = world.pending().is_some_and(|pending| {
            let asks = pending.actions.iter().any(|request| request.host == "n1");
            pending.is_journalled() || (asks && is_fencing)
        });
        if is_choice || is_over(world) {
            return;
        }
        world.commit(trace);
        world.act(trace);
    }
}

fn instance_states(world: &World) -> impl Iterator<Item = InstanceState> {
    let incidents = world.database.stored.incidents.values();
    incidents.flat_map(|incident| incident.instances.values().map(|instance| instance.state))
}

/// Whether every instance really runs on another host, and the decider has recorded each move.
fn is_evacuated(world: &World) -> bool {
    let has_moved =
        |state: &InstanceState| [InstanceState::Moved, InstanceState::Recovered].contains(state);
    let runs_elsewhere =
        |id: &String| matches!(world.cloud.hosts_writing(id)[..], [host] if host != "n1");
    let instances = &world.cloud.nova.instances;
    instance_states(world).filter(has_moved).count() == instances.len()
        && instances.keys().all(runs_elsewhere)
}

/// Whether a run has ended: the instances have moved, the incident was escalated to an operator, or the host is back in
/// service.
fn is_over(world: &World) -> bool {
    let cloud = &world.cloud;
    let stored = &world.database.stored;
    let is_quiet = !world
        .calls
        .iter()
        .any(|call| call.request.action.is_effect());
    let mut needs = stored
        .incidents
        .values()
        .flat_map(|incident| &incident.needs);
    let is_referred =
        needs.any(|need| [NeedCode::EvacuationUnanswered, NeedCode::Approval].contains(&need.code));
    let has_returned = world.now() > 0 && stored.incidents.is_empty() && cloud.is_in_service("n1");
    let has_failed = world.now() >= HORIZON || !world.auditor.violations.is_empty();
    if has_failed {
        return true;
    }
    is_quiet && (is_evacuated(world) || is_referred || has_returned)
}

//! Parses and runs one scenario file: a cloud, the changes that happen to it, and what the decider must do about them.
//!
//! ```text
//! cloud:
//!   standard
//! timeline:
//!   10 n1 storage-cut
//!   120 end
//! expect:
//!   once n1 power_off in 40..44
//!   finally vm1 runs on n2
//! log:
//! ```
//!
//! Here the host `n1` loses its storage at second 10. It must be powered off between seconds 40 and 44, and its
//! instance `vm1` must end up on `n2`. The section `log:` holds the journal of an earlier run, for comparison.
//! `tests/fixtures/scenarios/README.md` describes the format in full.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::{fs, io};

use ha_decider_core::{Mode, NextCommand};

use crate::expectation::{Expectation, Recording};
use crate::vocabulary::Vocabulary;
use crate::world::cloud::Cloud;
use crate::world::faults::HostFault;
use crate::world::machine::Run;
use crate::world::nova::{ComputeService, Instance};
use crate::world::script::panic_message;
use crate::world::trace::{Trace, starts_with_words};
use crate::world::{Seconds, World};

/// The latest end of a scenario: a day. A later one is refused, because every second is simulated.
pub(crate) const END_MAX: Seconds = 86_400;

/// A parsed scenario file.
#[derive(Debug, Default)]
pub struct Scenario {
    /// The script lines that build the cloud.
    pub cloud: Vec<String>,
    /// The script lines that change it, each with its time.
    pub timeline: Vec<(Seconds, String)>,
    pub end: Seconds,
    pub expectations: Vec<String>,
    /// The file's text before the log section.
    pub head: String,
    /// The text of the log section.
    pub log: String,
}

/// Why a file is not a scenario.
#[derive(Debug, thiserror::Error)]
pub enum ScenarioError {
    #[error("cannot read the file: {0}")]
    Read(io::Error),
    #[error("line {0} is in none of the sections `cloud:`, `timeline:`, `expect:` and `log:`")]
    NoSection(usize),
    #[error("line {0} is not a time from 0 to {END_MAX} s followed by a change")]
    NoTime(usize),
    #[error("the timeline has no line such as `300 end`")]
    NoEnd,
    #[error("the timeline has a change at {0} s, after its end")]
    AfterEnd(Seconds),
    #[error("the section `cloud:` is missing or empty")]
    NoCloud,
}

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    /// The broken invariants and unmet expectations, or the line that could not be run.
    pub problems: Vec<String>,
    /// The journal, in the form of the section `log:`.
    pub log: String,
}

/// The part of a scenario file that a line belongs to.
#[derive(Clone, Copy)]
enum Section {
    Cloud,
    Timeline,
    Expect,
}

impl Scenario {
    pub fn load(path: &Path) -> Result<Self, ScenarioError> {
        Self::parse(&fs::read_to_string(path).map_err(ScenarioError::Read)?)
    }

    pub fn parse(text: &str) -> Result<Self, ScenarioError> {
        // An editor on Windows may have added a byte order mark and carriage returns.
        let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
        let (head, log) = text.split_once("\nlog:\n").unwrap_or((&text, ""));
        let mut scenario = Scenario {
            head: head.to_owned(),
            log: log.to_owned(),
            ..Scenario::default()
        };
        let mut section = None;
        let mut end = None;
        for (number, line) in (1..).zip(head.lines()) {
            let line = normalize(line);
            match line.as_str() {
                "" => {}
                "cloud:" => section = Some(Section::Cloud),
                "timeline:" => section = Some(Section::Timeline),
                "expect:" => section = Some(Section::Expect),
                // The split above misses this heading if it has a comment, or no newline after it.
                "log:" => break,
                other if is_heading(other) => return Err(ScenarioError::NoSection(number)),
                _ => match section.ok_or(ScenarioError::NoSection(number))? {
                    Section::Cloud => scenario.cloud.push(line),
                    Section::Expect => scenario.expectations.push(line),
                    Section::Timeline => {
                        let (at, change) =
                            split_time(&line).ok_or(ScenarioError::NoTime(number))?;
                        if change == "end" {
                            end = Some(at);
                        } else {
                            scenario.timeline.push((at, change.to_owned()));
                        }
                    }
                },
            }
        }
        if scenario.cloud.is_empty() {
            return Err(ScenarioError::NoCloud);
        }
        scenario.end = end.ok_or(ScenarioError::NoEnd)?;
        match scenario.timeline.iter().find(|(at, _)| *at > scenario.end) {
            Some((at, _)) => Err(ScenarioError::AfterEnd(*at)),
            None => Ok(scenario),
        }
    }

    /// Runs the scenario and checks its expectations.
    ///
    /// The simulated cloud is test code, and panics on a script line that it cannot run. Such a panic is caught here
    /// and becomes the outcome's only problem, so that the caller still gets the log and can go on to the next file.
    pub fn run(&self) -> Outcome {
        let mut trace = Trace::default();
        let problems = match catch_unwind(AssertUnwindSafe(|| self.simulate_and_check(&mut trace)))
        {
            Ok(problems) => problems,
            Err(panic) => vec![panic_message(&*panic).to_owned()],
        };
        Outcome {
            problems,
            log: trace.text(),
        }
    }

    /// Runs the timeline to its end, and returns the problems.
    fn simulate_and_check(&self, trace: &mut Trace) -> Vec<String> {
        let mut world = World::new(self.cloud.iter().map(String::as_str), trace);
        // The timeline can add and delete instances, so their names are collected both before and after it.
        let mut vocabulary = Vocabulary::default();
        vocabulary.learn(&world);
        for (at, change) in &self.timeline {
            world.schedule(*at, change);
        }
        world.run_until(self.end, trace);
        vocabulary.learn(&world);

        let (expected_violations, mut problems): (Vec<_>, Vec<_>) = broken_invariants(&world)
            .into_iter()
            .partition(|violation| self.expects(violation));

        let recording = Recording {
            trace,
            final_facts: &final_facts(&world),
            expected_violations: &expected_violations,
        };
        for line in &self.expectations {
            let expectation = match Expectation::parse(line, &vocabulary, self.end) {
                Ok(expectation) => expectation,
                Err(mistake) => return vec![format!("cannot run `{line}`: {mistake}")],
            };
            if let Err(found) = expectation.check(&recording) {
                problems.push(format!("expected `{line}`, found {found}"));
            }
        }

        problems.extend(refused_suggestions(&world));
        problems
    }

    /// Whether a line such as `violates OneCopy` announces this broken invariant, which is then no problem.
    fn expects(&self, violation: &str) -> bool {
        self.expectations
            .iter()
            .any(|line| starts_with_words(violation, line))
    }
}

fn broken_invariants(world: &World) -> Vec<String> {
    world
        .auditor
        .violations
        .iter()
        .map(|(rule, problem)| format!("violates {rule:?} ({problem})"))
        .collect()
}

/// An open incident may suggest that the operator runs `compute-ha recover`. This tries each such suggestion, and
/// describes those that the decider refuses.
fn refused_suggestions(world: &World) -> Vec<String> {
    let mut refusals = Vec::new();
    for incident in world.database.stored.incidents.values() {
        if world.policy.mode_of(&incident.cluster) == Mode::Observe {
            continue;
        }
        let mut commands = incident.next_commands().into_iter();
        if let Some(recover) = commands.find(|next| matches!(next, NextCommand::Recover { .. })) {
            let line = recover.line(incident.id, &incident.host);
            if is_refused(world, &line) {
                refusals.push(format!("the suggested `{line}` is refused"));
            }
        }
    }
    refusals
}

/// Whether the decider refuses an operator's command line. The command runs in a copy of the world.
fn is_refused(world: &World, command_line: &str) -> bool {
    // A script writes `compute-ha recover 1 --accept-disks` as `operator recover 1 accept-disks`.
    let script_line = command_line
        .replace("compute-ha", "operator")
        .replace("--", "");
    let mut copy = world.clone();
    let mut trace = Trace::default();
    copy.timeline.clear();
    copy.run_line(&script_line);
    copy.tick(&mut trace);
    trace.has("command refused")
}

/// Removes a line's comment, and separates its words by single spaces.
fn normalize(line: &str) -> String {
    let content = line.split('#').next().unwrap_or_default();
    let words: Vec<&str> = content.split_whitespace().collect();
    words.join(" ")
}

/// Returns whether a line looks like the heading of a section. A longer line can end with a colon too, in an address.
fn is_heading(line: &str) -> bool {
    line.ends_with(':') && line.split(' ').count() <= 2
}

/// Splits a line of the timeline into its time and its change.
fn split_time(line: &str) -> Option<(Seconds, &str)> {
    let (at, change) = line.split_once(' ')?;
    let at = at.parse().ok().filter(|at| (0..=END_MAX).contains(at))?;
    Some((at, change))
}

/// Describes the simulation's true state and the stored incidents at the end of a run, in short lines such as
/// `vm1 runs on n2`. The expectations that start with `finally` are matched against these.
pub fn final_facts(world: &World) -> Vec<String> {
    let nova = &world.cloud.nova;
    let mut facts = Vec::new();
    for (host, service) in &nova.services {
        facts.extend(host_facts(world, host, service));
    }
    for (id, instance) in &nova.instances {
        facts.extend(instance_facts(&world.cloud, id, instance));
    }
    facts
}

fn host_facts(world: &World, host: &str, service: &ComputeService) -> Vec<String> {
    let machine = &world.cloud.machines[host];
    let power = if machine.run == Run::Off { "off" } else { "on" };
    let status = if service.disabled.is_some() {
        "disabled"
    } else {
        "enabled"
    };
    let forced = negate_unless(service.is_forced_down, "forced-down");
    let blocklisted = negate_unless(world.cloud.is_blocklisted(host), "blocklisted");
    let maintenance = negate_unless(machine.faults.has(HostFault::Maintenance), "in-maintenance");

    let mut facts = vec![format!("{host} {power} {status} {forced}")];
    if let Some(power) = machine.power_at("bmc") {
        facts.push(format!("{host} device {power}"));
    }
    facts.push(format!("{host} {blocklisted}"));
    facts.push(format!("{host} {maintenance}"));
    if let Some(reason) = &service.disabled {
        facts.push(format!("{host} reason {reason}"));
    }
    let stored = &world.database.stored;
    match stored.incidents.get(host).or(stored.alarms.get(host)) {
        Some(incident) => {
            facts.push(format!("{host} incident {}", incident.state()));
            for need in &incident.needs {
                facts.push(format!("{host} needs {}", need.code));
            }
        }
        None => facts.push(format!("{host} incident none")),
    }
    facts
}

/// Returns `word` if `is_true`, and otherwise `not-WORD`.
fn negate_unless(is_true: bool, word: &str) -> String {
    if is_true {
        word.to_owned()
    } else {
        format!("not-{word}")
    }
}

fn instance_facts(cloud: &Cloud, id: &str, instance: &Instance) -> Vec<String> {
    let mut facts = Vec::new();
    let host = instance.host();
    let is_usable = cloud.machines[host].may_run(id)
        && instance.has_network_on(host)
        && instance.has_volumes_on(host);
    if is_usable {
        facts.push(format!("{id} is usable on {host}"));
    }

    let records = &instance.records;
    let allocations: Vec<&str> = records.allocations.iter().map(String::as_str).collect();
    facts.push(format!("{id} is allocated on {}", allocations.join(",")));
    facts.push(format!("{id} has {} reservations", records.reservations));

    let running_on = cloud.hosts_running(id);
    if running_on.is_empty() {
        facts.push(format!("{id} down"));
    } else {
        facts.push(format!("{id} runs on {}", running_on.join(",")));
    }
    let writing_on = cloud.hosts_writing(id);
    facts.push(format!("{id} writes on {}", writing_on.join(",")));
    facts
}

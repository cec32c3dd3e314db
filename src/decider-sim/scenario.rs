//! Parses and runs one scenario file. `tests/fixtures/scenarios/README.md` describes the format.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::{fs, io};

use ha_decider_core::{Mode, NextCommand};

use crate::vocabulary::Vocabulary;
use crate::world::cloud::Cloud;
use crate::world::faults::HostFault;
use crate::world::machine::Run;
use crate::world::nova::{ComputeService, Instance};
use crate::world::script::{panic_message, time, with_line};
use crate::world::trace::{Trace, starts_with_words};
use crate::world::{Seconds, World};

/// The latest end of a scenario: a day. A later one is refused, because every second is simulated.
pub const END_MAX: Seconds = 86_400;

/// A parsed scenario file.
#[derive(Debug, Default)]
pub struct Scenario {
    pub cloud: Vec<String>,
    pub timeline: Vec<(Seconds, String)>,
    pub end: Seconds,
    pub expectations: Vec<String>,
    /// The file's text before the log section.
    pub head: String,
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

    pub fn run(&self) -> Outcome {
        let mut trace = Trace::default();
        let result = catch_unwind(AssertUnwindSafe(|| {
            let mut world = World::new(self.cloud.iter().map(String::as_str), &mut trace);
            let mut vocabulary = Vocabulary::default();
            vocabulary.learn(&world);
            for (at, change) in &self.timeline {
                world.schedule(*at, change);
            }
            world.run_until(self.end, &mut trace);
            vocabulary.learn(&world);
            let mut problems = self.find_problems(&world, &trace, &vocabulary);
            problems.extend(refused_suggestions(&world));
            problems
        }));
        Outcome {
            problems: result.unwrap_or_else(|panic| vec![panic_message(&*panic).to_owned()]),
            log: trace.text(),
        }
    }

    /// The invariants and expectations that a finished run did not meet.
    fn find_problems(&self, world: &World, trace: &Trace, vocabulary: &Vocabulary) -> Vec<String> {
        let final_facts = final_facts(world);
        // A broken invariant is no problem if the scenario expects it.
        let is_expected = |violation: &String| {
            self.expectations
                .iter()
                .any(|line| starts_with_words(violation, line))
        };
        let (expected_violations, mut problems): (Vec<_>, Vec<_>) = world
            .auditor
            .violations
            .iter()
            .map(|(rule, problem)| format!("violates {rule:?} ({problem})"))
            .partition(is_expected);
        for line in &self.expectations {
            let result = with_line(line, || {
                match line.split_once(' ').expect("it has no fact") {
                    ("violates", _) => check_fact_exists(&expected_violations, line),
                    ("finally", fact) => check_fact_exists(&final_facts, fact),
                    ("order", facts) => check_order(trace, facts),
                    (quantifier, rest) => {
                        check_occurrences(trace, vocabulary, self.end, quantifier, rest)
                    }
                }
            });
            if let Err(found) = result {
                problems.push(format!("expected `{line}`, found {found}"));
            }
        }
        problems
    }
}

/// Tries each `recover` that an incident suggests in a copy of the world, and describes those that are refused.
fn refused_suggestions(world: &World) -> Vec<String> {
    let mut refusals = Vec::new();
    for incident in world.database.stored.incidents.values() {
        if world.policy.mode_of(&incident.cluster) == Mode::Observe {
            continue;
        }
        let mut commands = incident.next_commands().into_iter();
        let recover = commands.find(|command| matches!(command, NextCommand::Recover { .. }));
        let Some(recover) = recover else {
            continue;
        };
        let line = recover.line(incident.id, &incident.host);
        let mut copy = world.clone();
        let mut trace = Trace::default();
        copy.timeline.clear();
        copy.run_line(&line.replace("compute-ha", "operator").replace("--", ""));
        copy.tick(&mut trace);
        if trace.has("command refused") {
            refusals.push(format!("the suggested `{line}` is refused"));
        }
    }
    refusals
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

/// Describes the simulation's true state and the stored incidents at the end of a run.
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
    match world.database.stored.incidents.get(host) {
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

/// Checks that a fact starts with these words. Fails with the facts about the same subject.
fn check_fact_exists(facts: &[String], words: &str) -> Result<(), String> {
    if facts.iter().any(|fact| starts_with_words(fact, words)) {
        return Ok(());
    }
    let subject = words.split(' ').next().unwrap();
    let related: Vec<&String> = facts
        .iter()
        .filter(|fact| starts_with_words(fact, subject))
        .collect();
    Err(format!("{related:?}"))
}

/// Checks an expectation such as `order A < B < C` against the first occurrence of each fact.
fn check_order(trace: &Trace, facts: &str) -> Result<(), String> {
    let first_position = |words| {
        trace
            .facts
            .iter()
            .position(|(_, fact)| starts_with_words(fact, words))
    };
    let positions: Vec<Option<usize>> = facts.split(" < ").map(first_position).collect();
    // None sorts first, so a missing fact would otherwise count as early.
    if positions.is_sorted_by(|earlier, later| earlier.is_some() && earlier < later) {
        Ok(())
    } else {
        Err(format!("them at positions {positions:?}"))
    }
}

/// Checks an expectation of the form `QUANTIFIER FACT [in FROM..TO]`. `rest` is what follows the quantifier.
fn check_occurrences(
    trace: &Trace,
    vocabulary: &Vocabulary,
    end: Seconds,
    quantifier: &str,
    rest: &str,
) -> Result<(), String> {
    let (fact, range) = rest.split_once(" in ").unwrap_or((rest, "0.."));
    let (from, to) = range.split_once("..").expect("its range is not FROM..TO");
    let from = time(from);
    let to = if to.is_empty() {
        Seconds::MAX
    } else {
        time(to)
    };
    let range = from..=to;
    assert!(!range.is_empty(), "its range ends before it begins");
    assert!(from <= end, "its range begins after the end at {end} s");
    if let Err(mistake) = vocabulary.check(fact) {
        panic!("{mistake}");
    }
    let times = trace.times(fact);
    let count = times.iter().filter(|at| range.contains(at)).count();
    let is_met = match quantifier {
        "never" => count == 0,
        "seen" => count > 0,
        "first" => times.first().is_some_and(|at| range.contains(at)),
        "once" => count == 1 && times.iter().filter(|at| **at >= 0).count() == 1,
        other => {
            let number = other
                .strip_suffix('x')
                .expect("it does not start with a quantifier such as `seen`");
            count == number.parse::<usize>().unwrap()
        }
    };
    if is_met {
        Ok(())
    } else {
        Err(format!("it at {times:?}"))
    }
}

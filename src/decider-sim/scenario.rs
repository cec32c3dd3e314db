//! Parses and runs one scenario file. `tests/fixtures/scenarios/README.md` describes the format.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::{fs, io};

use ha_decider_core::{Mode, NextCommand};

use crate::vocabulary::Vocabulary;
use crate::world::faults::HostFault;
use crate::world::machine::Run;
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
        let (mut section, mut end) = ("", None);
        for (number, line) in (1..).zip(head.lines()) {
            let words = line
                .split('#')
                .next()
                .unwrap_or_default()
                .split_whitespace();
            let line = Vec::from_iter(words).join(" ");
            match (line.as_str(), section) {
                ("", _) => {}
                ("cloud:", _) => section = "cloud",
                ("timeline:", _) => section = "timeline",
                ("expect:", _) => section = "expect",
                ("log:", _) => break,
                _ if is_heading(&line) => return Err(ScenarioError::NoSection(number)),
                (_, "cloud") => scenario.cloud.push(line),
                (_, "expect") => scenario.expectations.push(line),
                (_, "timeline") => match timed(&line).ok_or(ScenarioError::NoTime(number))? {
                    (at, "end") => end = Some(at),
                    (at, change) => scenario.timeline.push((at, change.to_owned())),
                },
                _ => return Err(ScenarioError::NoSection(number)),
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
            let mut problems = self.problems(&world, &trace, &vocabulary);
            problems.extend(refused_suggestions(&world));
            problems
        }));
        Outcome {
            problems: result.unwrap_or_else(|panic| vec![panic_message(&*panic).to_owned()]),
            log: trace.text(),
        }
    }

    /// The invariants and expectations that a finished run did not meet.
    fn problems(&self, world: &World, trace: &Trace, vocabulary: &Vocabulary) -> Vec<String> {
        let (expectations, last) = (&self.expectations, final_facts(world));
        let violations = world.auditor.violations.iter();
        let violations = violations.map(|(rule, problem)| format!("violates {rule:?} ({problem})"));
        let is_expected = |it: &String| expectations.iter().any(|line| starts_with_words(it, line));
        let (expected, mut problems): (Vec<_>, Vec<_>) = violations.partition(is_expected);
        for line in expectations {
            let result = with_line(line, || {
                match line.split_once(' ').expect("it has no fact") {
                    ("violates", _) => has(&expected, line),
                    ("finally", fact) => has(&last, fact),
                    (quantifier, rest) => occurs(trace, vocabulary, self.end, quantifier, rest),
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
        if !trace.times("command refused").is_empty() {
            refusals.push(format!("the suggested `{line}` is refused"));
        }
    }
    refusals
}

/// Returns whether a line looks like the heading of a section. A longer line can end with a colon too, in an address.
fn is_heading(line: &str) -> bool {
    line.ends_with(':') && line.split(' ').count() <= 2
}

/// Splits a line of the timeline into its time and its change.
fn timed(line: &str) -> Option<(Seconds, &str)> {
    let (at, change) = line.split_once(' ')?;
    let at = at.parse().ok().filter(|at| (0..=END_MAX).contains(at))?;
    Some((at, change))
}

/// Describes the simulation's true state and the stored incidents at the end of a run.
pub fn final_facts(world: &World) -> Vec<String> {
    let (cloud, mut facts) = (&world.cloud, Vec::new());
    for (host, service) in &cloud.nova.services {
        let power = if cloud.machines[host].run == Run::Off {
            "off"
        } else {
            "on"
        };
        let status = if service.disabled.is_some() {
            "disabled"
        } else {
            "enabled"
        };
        let forced = if service.is_forced_down {
            "forced-down"
        } else {
            "not-forced-down"
        };
        facts.push(format!("{host} {power} {status} {forced}"));
        let device = cloud.machines[host].power_at("bmc");
        facts.extend(device.map(|power| format!("{host} device {power}")));
        let not = if cloud.is_blocklisted(host) {
            ""
        } else {
            "not-"
        };
        facts.push(format!("{host} {not}blocklisted"));
        let is_excused = cloud.machines[host].faults.has(HostFault::Maintenance);
        facts.push(format!(
            "{host} {}",
            if is_excused {
                "in-maintenance"
            } else {
                "not-in-maintenance"
            }
        ));
        facts.extend(
            cloud.nova.services[host]
                .disabled
                .iter()
                .map(|why| format!("{host} reason {why}")),
        );
        let incident = world.database.stored.incidents.get(host);
        facts.push(format!(
            "{host} incident {}",
            incident.map_or("none", |it| it.state())
        ));
        let needs = incident.iter().flat_map(|incident| &incident.needs);
        facts.extend(needs.map(|need| format!("{host} needs {}", need.code)));
    }
    for (id, instance) in &cloud.nova.instances {
        let host = instance.host();
        let is_usable = cloud.machines[host].may_run(id)
            && instance.has_network_on(host)
            && instance.has_volumes_on(host);
        if is_usable {
            facts.push(format!("{id} is usable on {host}"));
        }
        let allocations: Vec<&str> = instance
            .records
            .allocations
            .iter()
            .map(String::as_str)
            .collect();
        facts.push(format!("{id} is allocated on {}", allocations.join(",")));
        facts.push(format!(
            "{id} has {} reservations",
            instance.records.reservations
        ));
        facts.push(match cloud.hosts_running(id)[..] {
            [] => format!("{id} down"),
            ref hosts => format!("{id} runs on {}", hosts.join(",")),
        });
        facts.push(format!(
            "{id} writes on {}",
            cloud.hosts_writing(id).join(",")
        ));
    }
    facts
}

fn has(facts: &[String], words: &str) -> Result<(), String> {
    if facts.iter().any(|fact| starts_with_words(fact, words)) {
        return Ok(());
    }
    let subject = words.split(' ').next().unwrap();
    let related = facts.iter().filter(|fact| starts_with_words(fact, subject));
    Err(format!("{:?}", Vec::from_iter(related)))
}

fn occurs(
    trace: &Trace,
    vocabulary: &Vocabulary,
    end: Seconds,
    quantifier: &str,
    rest: &str,
) -> Result<(), String> {
    if let ("order", facts) = (quantifier, rest.split(" < ")) {
        let first = |words| {
            trace
                .facts
                .iter()
                .position(|(_, fact)| starts_with_words(fact, words))
        };
        let firsts = Vec::from_iter(facts.map(first));
        let is_ordered = firsts.is_sorted_by(|a, b| a.is_some() && a < b);
        return is_ordered
            .then_some(())
            .ok_or(format!("them at positions {firsts:?}"));
    }
    let (fact, range) = rest.split_once(" in ").unwrap_or((rest, "0.."));
    let (from, to) = range.split_once("..").expect("its range is not FROM..TO");
    let range = time(from)..=if to.is_empty() {
        Seconds::MAX
    } else {
        time(to)
    };
    assert!(!range.is_empty(), "its range ends before it begins");
    assert!(
        *range.start() <= end,
        "its range begins after the end at {end} s"
    );
    if let Err(mistake) = vocabulary.check(fact) {
        panic!("{mistake}");
    }
    let times = trace.times(fact);
    let count = times.iter().filter(|at| range.contains(at)).count();
    let holds = match quantifier {
        "never" => count == 0,
        "seen" => count > 0,
        "first" => times.first().is_some_and(|at| range.contains(at)),
        "once" => count == 1 && times.iter().filter(|at| **at >= 0).count() == 1,
        number => {
            count
                == number
                    .strip_suffix('x')
                    .expect("it does not start with a quantifier such as `seen`")
                    .parse::<usize>()
                    .unwrap()
        }
    };
    holds.then_some(()).ok_or(format!("it at {times:?}"))
}

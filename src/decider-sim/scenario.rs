//! Parses and runs one scenario file. `tests/fixtures/scenarios/README.md` describes the format.

use std::fs;
use std::path::{Path, PathBuf};

use super::world::faults::HostFault;
use super::world::machine::Run;
use super::world::script::time;
use super::world::trace::{Trace, starts_with_words};
use super::world::{Seconds, World};

pub(crate) struct Scenario {
    pub path: PathBuf,
    /// The file's text before the log section.
    pub head: String,
    pub log: String,
}

impl Scenario {
    /// All scenarios whose file name starts with this text.
    pub(crate) fn named(prefix: &str) -> Vec<Scenario> {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/scenarios");
        let mut paths = Vec::from_iter(
            fs::read_dir(directory)
                .unwrap()
                .map(|it| it.unwrap().path()),
        );
        paths.retain(|path| {
            let name = path.file_name().unwrap().to_str().unwrap();
            name.starts_with(prefix) && name.ends_with(".txt")
        });
        paths.sort();
        assert!(!paths.is_empty(), "no scenario is named {prefix}*.txt");
        paths.into_iter().map(Scenario::load).collect()
    }

    fn load(path: PathBuf) -> Self {
        let text = fs::read_to_string(&path).unwrap();
        assert!(
            text.starts_with("# "),
            "{} does not state its intent",
            path.display()
        );
        let (head, log) = text.split_once("\nlog:\n").unwrap_or((&text, ""));
        let (head, log) = (head.to_owned(), log.to_owned());
        Scenario { path, head, log }
    }

    pub(crate) fn name(&self) -> &str {
        self.path.file_stem().unwrap().to_str().unwrap()
    }

    /// The indented lines below a heading, without comments.
    pub(crate) fn section(&self, heading: &str) -> Vec<&str> {
        let lines = self
            .head
            .lines()
            .skip_while(|line| line.strip_suffix(':') != Some(heading));
        let lines = lines.skip(1).take_while(|line| line.starts_with(' '));
        let lines = lines.map(|line| line.split('#').next().unwrap().trim());
        let lines = Vec::from_iter(lines.filter(|line| !line.is_empty()));
        assert!(
            !lines.is_empty(),
            "{} has no section {heading:?}",
            self.name()
        );
        lines
    }

    /// Returns the world just before time 0, and the time at which the scenario ends.
    pub(crate) fn start(&self, trace: &mut Trace) -> (World, Seconds) {
        let mut world = World::new(self.section("cloud"), trace);
        let mut end = None;
        for line in self.section("timeline") {
            match line.split_once(' ').unwrap() {
                (at, "end") => end = Some(time(at)),
                (at, change) => world.schedule(time(at), change),
            }
        }
        (
            world,
            end.unwrap_or_else(|| panic!("{} has no end", self.name())),
        )
    }

    /// The invariants and expectations that a finished run did not meet.
    pub(crate) fn problems(&self, world: &World, trace: &Trace) -> Vec<String> {
        let (expectations, last) = (self.section("expect"), final_facts(world));
        let violations = world.auditor.violations.iter();
        let violations = violations.map(|(rule, problem)| format!("violates {rule:?} ({problem})"));
        let is_expected = |it: &String| expectations.iter().any(|line| starts_with_words(it, line));
        let (expected, mut problems): (Vec<_>, Vec<_>) = violations.partition(is_expected);
        for line in &expectations {
            let result = match line.split_once(' ').unwrap() {
                ("violates", _) => has(&expected, line),
                ("finally", fact) => has(&last, fact),
                (quantifier, rest) => occurs(trace, quantifier, rest),
            };
            if let Err(found) = result {
                problems.push(format!("expected `{line}`, found {found}"));
            }
        }
        problems
    }
}

/// Describes the simulation's true state and the stored incidents at the end of a run.
pub(crate) fn final_facts(world: &World) -> Vec<String> {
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
    for id in cloud.nova.instances.keys() {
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

fn occurs(trace: &Trace, quantifier: &str, rest: &str) -> Result<(), String> {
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
    let (from, to) = range.split_once("..").unwrap();
    let range = time(from)..=if to.is_empty() {
        Seconds::MAX
    } else {
        time(to)
    };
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
                    .expect("a quantifier")
                    .parse::<usize>()
                    .unwrap()
        }
    };
    holds.then_some(()).ok_or(format!("it at {times:?}"))
}

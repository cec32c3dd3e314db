//! Parses the lines of a scenario's section `expect:`, and checks them against a finished run.
//!
//! An expectation is a statement about *facts*. A fact is a short line of words that describes the run, such as
//! `n1 power_off bmc`. An expectation names only the first words of a fact, so `n1 power_off` matches that one too.

use std::ops::RangeInclusive;

use crate::vocabulary::Vocabulary;
use crate::world::Seconds;
use crate::world::trace::{Trace, starts_with_words};

/// One parsed line of the section `expect:`.
pub(crate) enum Expectation<'a> {
    /// `violates RULE`: the run breaks this invariant. The value is the whole line.
    Violates(&'a str),
    /// `finally FACT`: the fact is true at the end of the run.
    Finally(&'a str),
    /// `order A < B < C`: the facts first occur in this order.
    Order(Vec<&'a str>),
    /// `QUANTIFIER FACT`, or `QUANTIFIER FACT in FROM..TO`, such as `once n1 power_off in 40..44`.
    Occurs {
        quantifier: Quantifier,
        fact: &'a str,
        period: RangeInclusive<Seconds>,
    },
}

/// How often a fact must occur within a period.
#[derive(Clone, Copy)]
pub(crate) enum Quantifier {
    /// `never`: not at all.
    Never,
    /// `seen`: at least once.
    Seen,
    /// `first`: its first occurrence is within the period.
    First,
    /// `once`: exactly once, and at no other time from 0 on.
    Once,
    /// `2x`: exactly this many times.
    Exactly(usize),
}

/// What a finished run has recorded.
pub(crate) struct Recording<'a> {
    /// The facts that occurred during the run, with their times.
    pub trace: &'a Trace,
    /// The facts that are true at its end.
    pub final_facts: &'a [String],
    /// The broken invariants that the scenario has announced.
    pub expected_violations: &'a [String],
}

impl<'a> Expectation<'a> {
    /// Parses a line of a scenario that ends at `end`. The error explains the mistake to the scenario's author.
    pub(crate) fn parse(
        line: &'a str,
        vocabulary: &Vocabulary,
        end: Seconds,
    ) -> Result<Self, String> {
        let (keyword, rest) = line.split_once(' ').ok_or("it has no fact")?;
        match keyword {
            "violates" => Ok(Self::Violates(line)),
            "finally" => Ok(Self::Finally(rest)),
            "order" => Ok(Self::Order(rest.split(" < ").collect())),
            _ => {
                let (fact, period) = rest.split_once(" in ").unwrap_or((rest, "0.."));
                let period = parse_period(period, end)?;
                vocabulary.check(fact)?;
                let quantifier = Quantifier::parse(keyword)
                    .ok_or("it does not start with a quantifier such as `seen`")?;
                Ok(Self::Occurs {
                    quantifier,
                    fact,
                    period,
                })
            }
        }
    }

    /// Checks the expectation. The error describes what was found instead, and follows the word "found" in a report.
    pub(crate) fn check(&self, recording: &Recording<'_>) -> Result<(), String> {
        match self {
            Self::Violates(line) => check_fact_exists(recording.expected_violations, line),
            Self::Finally(fact) => check_fact_exists(recording.final_facts, fact),
            Self::Order(facts) => check_order(recording.trace, facts),
            Self::Occurs {
                quantifier,
                fact,
                period,
            } => {
                let times = recording.trace.times(fact);
                if quantifier.is_met(&times, period) {
                    Ok(())
                } else {
                    Err(format!("it at {times:?}"))
                }
            }
        }
    }
}

impl Quantifier {
    fn parse(word: &str) -> Option<Self> {
        match word {
            "never" => Some(Self::Never),
            "seen" => Some(Self::Seen),
            "first" => Some(Self::First),
            "once" => Some(Self::Once),
            _ => {
                let count = word.strip_suffix('x')?.parse().ok()?;
                Some(Self::Exactly(count))
            }
        }
    }

    /// Whether a fact that occurred at these times meets the quantifier.
    fn is_met(self, times: &[Seconds], period: &RangeInclusive<Seconds>) -> bool {
        let count_in_period = times.iter().filter(|at| period.contains(*at)).count();
        match self {
            Self::Never => count_in_period == 0,
            Self::Seen => count_in_period > 0,
            Self::First => times.first().is_some_and(|at| period.contains(at)),
            Self::Once => {
                // Negative times belong to the warm-up before the scenario begins.
                let count_in_scenario = times.iter().filter(|at| **at >= 0).count();
                count_in_period == 1 && count_in_scenario == 1
            }
            Self::Exactly(count) => count_in_period == count,
        }
    }
}

/// Parses `FROM..TO`, which includes both ends, or `FROM..`. A period in which nothing could occur is an error.
fn parse_period(text: &str, end: Seconds) -> Result<RangeInclusive<Seconds>, String> {
    let (from, to) = text.split_once("..").ok_or("its range is not FROM..TO")?;
    let from = parse_seconds(from)?;
    let to = if to.is_empty() {
        Seconds::MAX
    } else {
        parse_seconds(to)?
    };
    if to < from {
        return Err("its range ends before it begins".to_owned());
    }
    if from > end {
        return Err(format!("its range begins after the end at {end} s"));
    }
    Ok(from..=to)
}

fn parse_seconds(text: &str) -> Result<Seconds, String> {
    text.parse()
        .map_err(|_| format!("{text:?} is not a number of seconds"))
}

/// Checks that a fact starts with these words. The error lists the facts about the same subject.
fn check_fact_exists(facts: &[String], words: &str) -> Result<(), String> {
    if facts.iter().any(|fact| starts_with_words(fact, words)) {
        return Ok(());
    }
    let subject = words.split(' ').next().unwrap_or(words);
    let related: Vec<&String> = facts
        .iter()
        .filter(|fact| starts_with_words(fact, subject))
        .collect();
    Err(format!("{related:?}"))
}

/// Checks that each fact first occurs after the one before it in the list.
fn check_order(trace: &Trace, facts: &[&str]) -> Result<(), String> {
    let mut positions = Vec::new();
    for words in facts {
        let first = trace
            .facts
            .iter()
            .position(|(_, fact)| starts_with_words(fact, words));
        positions.push(first);
    }
    let is_in_order = positions.is_sorted_by(|earlier, later| match (earlier, later) {
        (Some(earlier), Some(later)) => earlier < later,
        _ => false,
    });
    if is_in_order {
        Ok(())
    } else {
        Err(format!("them at positions {positions:?}"))
    }
}

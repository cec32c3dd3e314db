//! Matches the spellings of host names, and describes name conflicts and clock skew.
//!
//! When two agents use one host name, their readings cannot be told apart and none of them is trusted.
//!
//! Pure: no I/O and no clock.

use std::borrow::Borrow;
use std::collections::BTreeMap;

use super::details::Details;
use super::i18n::{Language, tr};
use super::text::{age, printable};
use super::view::{ConflictView, OutsideView};
use crate::model::{HostNames, ObserverRow, Resolved};

/// How far a clock, or what its readings take to be stored, may be off before it is shown, in seconds.
/// A batch and a busy database take less.
pub(crate) const CLOCK_OFF_SECONDS: f64 = 1.0;

/// Moves external probe results to the agent's spelling of each name, and records aliases and ambiguous names.
pub(super) fn match_names<'a>(
    agents: impl Iterator<Item = &'a str> + Clone,
    outside: &mut BTreeMap<&'a str, Vec<OutsideView>>,
    details: &mut Details,
) {
    let names: HostNames<'a> = agents.clone().collect();
    let mut ambiguous = Vec::new();
    for (name, resolved) in names.resolve_all(outside.keys().copied()) {
        match resolved {
            Resolved::Host(agent) => {
                let views = outside.remove(name).into_iter().flatten();
                let views = views.filter(|view| view.observer != agent);
                outside.entry(agent).or_default().extend(views);
                let known = details.entry(printable(agent)).or_default();
                known.aliases.push(printable(name));
            }
            Resolved::Ambiguous(agents) => {
                ambiguous.extend(agents.into_iter().map(|it| (it, name)));
            }
            Resolved::Unknown => {}
        }
    }
    for agent in agents {
        let uuid = |name: &str| details.get(name)?.system_uuid.as_ref();
        let is_other_machine = |other| uuid(agent).zip(uuid(other)).is_some_and(|(a, b)| a != b);
        let similar = names.similar(agent).into_iter();
        let similar = similar.filter(|other| *other != agent && !is_other_machine(other));
        ambiguous.extend(similar.map(|other| (agent, other)));
    }
    for (agent, name) in ambiguous {
        let known = details.entry(printable(agent)).or_default();
        known.ambiguous_names.push(printable(name));
    }
}

/// Explains that a name fits several hosts.
pub(crate) fn ambiguous_words(name: &str, hosts: &[impl Borrow<str>]) -> String {
    let (name, hosts) = (printable(name), printable(&hosts.join(", ")));
    format!("{name} fits several hosts: {hosts}")
}

/// The conflict that an observer is in, if it is in one.
pub(super) fn conflict_view(row: &ObserverRow) -> Option<ConflictView> {
    let rival = row.rival?;
    Some(ConflictView {
        epoch: row.epoch,
        rival_epoch: rival.epoch,
        age_seconds: rival.age_seconds,
    })
}

/// What to tell a person of a conflict, and what to do.
pub(super) fn conflict_words(language: Language, conflict: &ConflictView) -> String {
    tr!(
        language,
        "unknown-conflict",
        epoch = conflict.epoch.to_string(),
        rival = conflict.rival_epoch.to_string(),
        age = age(conflict.age_seconds)
    )
}

/// What to tell of a clock that is off.
pub(super) fn clock_words(behind_seconds: f64) -> Option<String> {
    let way = match behind_seconds > 0.0 {
        true => "behind the database clock, or readings are delayed",
        false => "ahead of the database clock",
    };
    let off = behind_seconds.abs();
    (off > CLOCK_OFF_SECONDS).then(|| format!("host clock is {} {way}", age(off)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_is_told_when_it_is_off_by_more_than_a_second() {
        for (behind, word) in [
            (0.0, None),
            (1.0, None),
            (-1.0, None),
            (1.1, Some("1.1 s behind")),
            (-1.1, Some("1.1 s ahead")),
            (7200.0, Some("2 h behind")),
        ] {
            let words = clock_words(behind);
            assert_eq!(words.is_some(), word.is_some(), "{behind}");
            assert!(words.is_none_or(|words| words.contains(word.unwrap())));
        }
    }
}

//! Matches the spellings of host names, and describes name conflicts and clock skew.
//!
//! An observer, which pings other hosts, may spell a host's name differently from that host's own agent, for example
//! without the domain. Such a spelling is an *alias* if it fits one agent, and *ambiguous* if it fits several.
//!
//! When two agents use one host name, their readings cannot be told apart and none of them is trusted.
//!
//! Pure: no I/O and no clock.

use std::borrow::Borrow;
use std::collections::BTreeMap;

use ha_model::{HostNames, ObserverRow, Resolved};
use ha_support::text::{age, printable};

use super::details::Details;
use super::view::{ConflictView, OutsideView};
use crate::text::i18n::{Language, tr};

/// Clock skew above this many seconds is reported. The measured skew includes the time taken to store a reading, but
/// batching and a busy database add less than this threshold.
pub const CLOCK_OFF_SECONDS: f64 = 1.0;

/// Files external probe results under the host name that the probed host's agent reports. Also records aliases and
/// ambiguous names. `outside` holds the results by the name that the observers use.
pub(super) fn match_names<'a>(
    agents: impl Iterator<Item = &'a str> + Clone,
    outside: &mut BTreeMap<&'a str, Vec<OutsideView>>,
    details: &mut Details,
) {
    let names: HostNames<'a> = agents.clone().collect();
    // Pairs of an agent and a name that could mean either it or another host.
    let mut ambiguous = Vec::new();
    for (name, resolved) in names.resolve_all(outside.keys().copied()) {
        match resolved {
            Resolved::Host(agent) => {
                let mut views = outside.remove(name).unwrap_or_default();
                // An agent's probes of its own host are ignored, under any spelling of its name.
                views.retain(|view| view.observer != agent);
                outside.entry(agent).or_default().extend(views);
                let agent_details = details.entry(printable(agent)).or_default();
                agent_details.aliases.push(printable(name));
            }
            Resolved::Ambiguous(agents) => {
                ambiguous.extend(agents.into_iter().map(|agent| (agent, name)));
            }
            Resolved::Unknown => {}
        }
    }
    for agent in agents {
        for other in names.similar(agent) {
            // Similar names are not ambiguous if they are known to belong to different machines.
            if other != agent && !are_different_machines(details, agent, other) {
                ambiguous.push((agent, other));
            }
        }
    }
    for (agent, name) in ambiguous {
        let agent_details = details.entry(printable(agent)).or_default();
        agent_details.ambiguous_names.push(printable(name));
    }
}

/// Whether both agents report a system UUID, and the UUIDs differ.
fn are_different_machines(details: &Details, agent: &str, other: &str) -> bool {
    let system_uuid = |name: &str| details.get(name)?.system_uuid.as_ref();
    match (system_uuid(agent), system_uuid(other)) {
        (Some(uuid), Some(other_uuid)) => uuid != other_uuid,
        _ => false,
    }
}

/// A name that fits several hosts.
#[derive(Debug, thiserror::Error)]
#[error("{}", ambiguous_words(name, hosts))]
pub struct AmbiguousHost {
    pub(crate) name: String,
    pub(crate) hosts: Vec<String>,
}

/// Explains that a name matches several hosts.
pub fn ambiguous_words(name: &str, hosts: &[impl Borrow<str>]) -> String {
    let name = printable(name);
    let hosts = printable(&hosts.join(", "));
    format!("{name} fits several hosts: {hosts}")
}

/// Returns the agent's host name conflict, if it has one.
pub(super) fn conflict_view(row: &ObserverRow) -> Option<ConflictView> {
    let rival = row.rival?;
    Some(ConflictView {
        epoch: row.epoch,
        rival_epoch: rival.epoch,
        age_seconds: rival.age_seconds,
    })
}

/// Describes a host name conflict and its remedy.
pub(crate) fn conflict_words(language: Language, conflict: &ConflictView) -> String {
    tr!(
        language,
        "unknown-conflict",
        epoch = conflict.epoch.to_string(),
        rival = conflict.rival_epoch.to_string(),
        age = age(conflict.age_seconds)
    )
}

/// Describes a clock's skew, or returns `None` if it is within `CLOCK_OFF_SECONDS`.
pub(crate) fn clock_words(behind_seconds: f64) -> Option<String> {
    let direction = if behind_seconds > 0.0 {
        "behind the database clock, or readings are delayed"
    } else {
        "ahead of the database clock"
    };
    let skew = behind_seconds.abs();
    if skew > CLOCK_OFF_SECONDS {
        Some(format!("host clock is {} {direction}", age(skew)))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_skew_above_one_second_is_reported() {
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

//! Matches the spellings of host names, and describes name conflicts and clock skew.
//!
//! An observer may spell a host's name differently from that host's own agent, for example without the domain. Such a
//! spelling is an alias if it fits one agent, and ambiguous if it fits several.
//!
//! When two agents use one host name, their readings cannot be told apart and none of them is trusted.
//!
//! Pure: no I/O and no clock.

use std::borrow::Borrow;
use std::collections::BTreeMap;

use ha_model::{HostNames, ReporterRow, Resolved};
use ha_support::text::{age, printable};

use super::details::{Details, HostDetails};
use super::view::{ConflictView, OutsideView};
use crate::text::i18n::{Language, tr};

/// Clock skew above this many seconds is reported. The measured skew includes the time taken to store a reading, but
/// batching and a busy database add less than this threshold.
pub const CLOCK_OFF_SECONDS: f64 = 1.0;

/// Moves the results of external probes from the name that an observer uses to the name that the probed host's own
/// agent reports. Records the aliases and ambiguous names in each agent's `details`.
pub(super) fn match_names<'a>(
    agents: &[&'a str],
    probes_by_target: &mut BTreeMap<&'a str, Vec<OutsideView>>,
    details: &mut Details,
) {
    let agent_names: HostNames<'a> = agents.iter().copied().collect();
    // `resolve_all` omits the targets that are spelled exactly like an agent.
    for (target, resolved) in agent_names.resolve_all(probes_by_target.keys().copied()) {
        match resolved {
            Resolved::Host(agent) => {
                let mut probes = probes_by_target.remove(target).unwrap_or_default();
                // An agent's probes of its own host are ignored, under any spelling of its name.
                probes.retain(|probe| probe.observer != agent);
                probes_by_target.entry(agent).or_default().extend(probes);
                details_of(details, agent).aliases.push(printable(target));
            }
            Resolved::Ambiguous(candidates) => {
                for agent in candidates {
                    details_of(details, agent)
                        .ambiguous_names
                        .push(printable(target));
                }
            }
            Resolved::Unknown => {}
        }
    }

    // Two agents' names, such as `node-1` and `node-1.example.org`, are ambiguous too, because they may be one machine.
    for &agent in agents {
        for other in agent_names.similar(agent) {
            if other != agent && !are_different_machines(details, agent, other) {
                details_of(details, agent)
                    .ambiguous_names
                    .push(printable(other));
            }
        }
    }
}

fn details_of<'d>(details: &'d mut Details, agent: &str) -> &'d mut HostDetails {
    details.entry(printable(agent)).or_default()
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

/// Returns the agent's host name conflict, if it has one. Each run of an agent has a number, its epoch. The `rival` is
/// an older run under the same host name that is still reporting.
pub(super) fn conflict_view(row: &ReporterRow) -> Option<ConflictView> {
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

/// Returns the spelling under which a host is stored, or `name` itself if it is unknown. An ambiguous name is an error.
pub fn stored_spelling<'a>(names: &HostNames<'a>, name: &'a str) -> Result<&'a str, AmbiguousHost> {
    match names.resolve(name) {
        Resolved::Host(host) => Ok(host),
        Resolved::Unknown => Ok(name),
        Resolved::Ambiguous(hosts) => Err(AmbiguousHost {
            name: name.to_owned(),
            hosts: hosts.into_iter().map(str::to_owned).collect(),
        }),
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

//! Groups problems of one kind that started together, and describes each group in one sentence.
//!
//! A switch failure that affects 300 hosts is thus reported in a single line.
//!
//! Pure: no I/O and no clock.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ha_model::UtcTime;
use ha_support::text::age;

use super::codes::ProblemCode;
use super::kinds::ProblemKind;
use super::problem::Problem;
use crate::fleet::details::append_affected;
use crate::fleet::rows::tally;
use crate::fleet::snapshot::FleetView;
use crate::text::i18n::{Language, NAMED_MAX, tr};

/// Maximum time, in seconds, between the starts of consecutive problems in one group. The window is this wide because
/// hosts that poll every 30 s detect the same loss at different times.
const MERGE_WINDOW_SECONDS: f64 = 30.0;

/// Maximum number of groups per code, so that all groups fit on a screen. Any additional groups are merged into the
/// last group. The JSON output lists every problem.
const GROUPS_MAX: usize = 3;

/// Maximum number of distinct pieces of evidence in a sentence. The most common ones are kept.
const EVIDENCE_MAX: usize = 2;

/// Problems with one code that began together.
#[derive(Debug, Clone, PartialEq)]
pub struct ProblemGroup {
    pub code: ProblemCode,
    /// The kind to which the code belongs.
    pub kind: ProblemKind,
    /// Whether any of the problems is urgent.
    pub is_urgent: bool,
    /// A one-sentence description.
    pub words: String,
    /// The affected hosts, sorted by name. Empty for a problem of a shared component.
    pub hosts: Vec<String>,
}

/// Groups the problems, the most urgent first and, within a kind, the newest first. `problems` must be some or
/// all of the fleet's problems in `language`.
pub fn problem_groups(
    language: Language,
    fleet: &FleetView,
    problems: &[Problem],
) -> Vec<ProblemGroup> {
    let cluster_sizes = tally(
        fleet
            .hosts
            .iter()
            .filter_map(|host| host.cluster.as_deref()),
    );
    // `problems` is sorted by kind, so each chunk holds all problems of one kind.
    let mut groups: Vec<ProblemGroup> = problems
        .chunk_by(|a, b| a.kind == b.kind)
        .flat_map(groups_of_one_kind)
        .filter_map(|group| describe_group(language, &group, &cluster_sizes, fleet.now))
        .collect();
    for group in &mut groups {
        if group.kind == ProblemKind::StorageLost {
            append_affected(
                language,
                &mut group.words,
                &group.hosts,
                &fleet.host_details,
            );
        }
    }
    groups
}

/// Describes one problem in a sentence.
pub(crate) fn describe_problem(language: Language, problem: &Problem, now: UtcTime) -> String {
    // One host is never named as a whole cluster, so the sizes of the clusters are not needed.
    let no_cluster_sizes = BTreeMap::new();
    let group_of_one = describe_group(language, &[problem], &no_cluster_sizes, now);
    group_of_one.map_or_else(String::new, |group| group.words)
}

/// Groups problems of one kind by code, so that one remedy fits each group. Urgent groups come first, then the newest.
fn groups_of_one_kind(same_kind: &[Problem]) -> Vec<Vec<&Problem>> {
    let codes: BTreeSet<ProblemCode> = same_kind.iter().map(|problem| problem.code).collect();
    let mut groups = Vec::new();
    for code in codes {
        groups.extend(groups_of_one_code(
            same_kind.iter().filter(|problem| problem.code == code),
        ));
    }
    sort_urgent_and_newest_first(&mut groups);
    groups
}

/// Sorts urgent groups first, then the newest.
fn sort_urgent_and_newest_first(groups: &mut [Vec<&Problem>]) {
    groups
        .sort_by_key(|group| Reverse(group.first().map(|problem| (problem.urgent, problem.since))));
}

/// Groups problems with one code by urgency, subject and start time.
fn groups_of_one_code<'p>(same_code: impl Iterator<Item = &'p Problem>) -> Vec<Vec<&'p Problem>> {
    let mut by_urgency_and_subject: BTreeMap<(bool, Option<&String>), Vec<&Problem>> =
        BTreeMap::new();
    for problem in same_code {
        by_urgency_and_subject
            .entry((problem.urgent, problem.subject.as_ref()))
            .or_default()
            .push(problem);
    }
    let mut groups = Vec::new();
    for problems in by_urgency_and_subject.values() {
        // The problems are sorted newest first, so a long pause between two neighbours separates two groups.
        let began_together =
            problems.chunk_by(|a, b| seconds_apart(a.since, b.since) <= MERGE_WINDOW_SECONDS);
        groups.extend(began_together.map(|group| group.to_vec()));
    }
    sort_urgent_and_newest_first(&mut groups);
    if groups.len() > GROUPS_MAX {
        // The last group takes all problems that do not fit into the others.
        let overflow = groups.split_off(GROUPS_MAX - 1);
        groups.push(overflow.concat());
    }
    groups
}

/// Returns the seconds between two start times. An unknown start is infinitely far from every known one.
fn seconds_apart(newer: Option<UtcTime>, older: Option<UtcTime>) -> f64 {
    match (newer, older) {
        (Some(newer), Some(older)) => newer.seconds_since(older),
        (None, None) => 0.0,
        _ => f64::INFINITY,
    }
}

/// Describes a group of problems with one code in a sentence. `cluster_sizes` holds the number of hosts in each
/// cluster. Returns `None` for an empty group.
fn describe_group(
    language: Language,
    problems: &[&Problem],
    cluster_sizes: &BTreeMap<&str, usize>,
    now: UtcTime,
) -> Option<ProblemGroup> {
    let code = problems.first()?.code;
    // The affected hosts, each with its cluster.
    let hosts: BTreeMap<&str, Option<&str>> = problems
        .iter()
        .filter_map(|problem| Some((problem.host.as_deref()?, problem.cluster.as_deref())))
        .collect();
    let host_list = format_host_list(language, &hosts, cluster_sizes);
    let summary = format_sentence(language, code, problems, &host_list, hosts.len(), now);
    let evidence = summarize_evidence(language, problems);
    Some(ProblemGroup {
        code,
        kind: code.kind(),
        is_urgent: problems.iter().any(|problem| problem.urgent),
        words: if evidence.is_empty() {
            summary
        } else {
            tr!(
                language,
                "text-with-detail",
                text = summary,
                detail = evidence
            )
        },
        hosts: hosts.into_keys().map(str::to_owned).collect(),
    })
}

/// Describes the problem, the affected hosts and the duration.
fn format_sentence(
    language: Language,
    code: ProblemCode,
    problems: &[&Problem],
    host_list: &str,
    host_count: usize,
    now: UtcTime,
) -> String {
    let duration_text = describe_duration(language, problems, now);
    let subjects: BTreeSet<String> = problems
        .iter()
        .filter_map(|problem| problem.subject.clone())
        .collect();
    // Name one subject and count the others.
    let subject = language.short_list(subjects.into_iter(), 1);
    tr!(
        language,
        &code.sentence_key(),
        hosts = host_list,
        count = host_count,
        subject = subject,
        duration = duration_text
    )
}

/// If the oldest and the newest problem have the same age after rounding, gives that age. Otherwise, gives the age of
/// the oldest as an upper limit. Returns an empty string if no start is known.
fn describe_duration(language: Language, problems: &[&Problem], now: UtcTime) -> String {
    let starts = problems.iter().filter_map(|problem| problem.since);
    let Some(oldest) = starts.clone().min() else {
        return String::new();
    };
    let newest = starts.max().unwrap_or(oldest);
    let longest = age(now.seconds_since(oldest));
    let shortest = age(now.seconds_since(newest));
    if longest == shortest {
        tr!(language, "duration-exact", age = longest)
    } else {
        tr!(language, "duration-up-to", age = longest)
    }
}

/// Lists the hosts, such as `all 12 hosts of cluster rack-a, node-7 and 3 more`.
fn format_host_list(
    language: Language,
    hosts: &BTreeMap<&str, Option<&str>>,
    cluster_sizes: &BTreeMap<&str, usize>,
) -> String {
    // A cluster is named instead of its hosts if it has several, and all of them are affected.
    let mut whole_clusters = tally(hosts.values().flatten().copied());
    whole_clusters.retain(|cluster, count| *count > 1 && cluster_sizes.get(cluster) == Some(count));

    // Each entry of the list is a name, and the number of hosts that it stands for.
    let mut entries: Vec<(String, usize)> = Vec::new();
    for (&cluster, &count) in &whole_clusters {
        let name = tr!(language, "list-cluster", count = count, cluster = cluster);
        entries.push((name, count));
    }
    for (&host, cluster) in hosts {
        let is_in_whole_cluster =
            cluster.is_some_and(|cluster| whole_clusters.contains_key(cluster));
        if !is_in_whole_cluster {
            entries.push((host.to_owned(), 1));
        }
    }
    language.some_of(entries.into_iter(), NAMED_MAX)
}

/// Summarizes the evidence. If the hosts have different evidence, each piece is followed by the number of hosts that it
/// applies to.
fn summarize_evidence(language: Language, problems: &[&Problem]) -> String {
    let pieces = tally(
        problems
            .iter()
            .filter_map(|problem| problem.evidence.as_deref()),
    );
    let mut pieces: Vec<(&str, usize)> = pieces.into_iter().collect();
    // All problems have the same evidence, so no count is needed.
    if let [(evidence, count)] = pieces[..]
        && count == problems.len()
    {
        return evidence.to_owned();
    }
    pieces.sort_by_key(|(_, count)| Reverse(*count));
    let has_more = pieces.len() > EVIDENCE_MAX;
    let pieces = pieces
        .iter()
        .take(EVIDENCE_MAX)
        .map(|(evidence, count)| format!("{evidence} ({count})"));
    if has_more {
        tr!(language, "list-truncated", items = language.list(pieces))
    } else {
        language.list(pieces)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_problem_code_has_a_sentence_and_a_remedy_in_both_languages() {
        let now = UtcTime::from_unix_micros(0);
        for &(code, _) in ProblemCode::ALL {
            let problems = ["n7", "n8"].map(|host| Problem {
                code,
                kind: code.kind(),
                urgent: true,
                host: Some(host.to_owned()),
                cluster: None,
                subject: Some("10.0.0.1".to_owned()),
                since: Some(now.before(42.0)),
                words: String::new(),
                evidence: None,
            });
            let problems = problems.each_ref();
            for group in [&problems[..1], &problems] {
                for language in Language::ALL {
                    let text = describe_group(language, group, &BTreeMap::new(), now)
                        .unwrap()
                        .words;
                    assert!(text.contains("n7") || text.contains("10.0.0.1"), "{text}");
                    assert_eq!(text.is_ascii(), language == Language::English, "{text}");
                    let remedy = code.remedy(language);
                    assert_eq!(remedy.is_ascii(), language == Language::English, "{remedy}");
                }
            }
        }
    }
}

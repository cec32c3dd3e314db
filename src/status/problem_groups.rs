//! Groups problems of one kind that started together, and describes each group in one sentence.
//!
//! A switch failure that affects 300 hosts is thus reported in a single line.
//!
//! Pure: no I/O and no clock.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use ha_model::UtcTime;
use ha_support::text::age;

use super::codes::{CodedProblem, ProblemCode};
use super::details::{Details, append_affected};
use super::i18n::{Language, tr};
use super::problem::ProblemKind;
use super::rows::tally;
use super::view::FleetView;

/// Maximum time, in seconds, between the starts of consecutive problems in one group. The window is this wide because
/// hosts that poll every 30 s detect the same loss at different times.
const MERGE_WINDOW_SECONDS: f64 = 30.0;

/// Maximum number of groups per code, so that all groups fit on a screen. Any additional groups are merged into the
/// last group. The JSON output lists every problem.
const GROUPS_MAX: usize = 3;

/// Maximum number of hosts or clusters named in a sentence. The rest are counted.
const NAMED_MAX: usize = 5;

/// Maximum number of distinct pieces of evidence in a sentence. The most common ones are kept.
const EVIDENCE_MAX: usize = 2;

/// Problems of one kind that began together.
#[derive(Debug, Clone, PartialEq)]
pub struct ProblemGroup {
    /// The kind of the grouped problems.
    pub kind: ProblemKind,
    /// A one-sentence description.
    pub words: String,
    /// The affected hosts, sorted by name. Empty for a problem of a shared component.
    pub hosts: Vec<String>,
}

/// Problems with one code that began together.
#[derive(Debug, Clone, PartialEq)]
pub struct CodedGroup {
    pub code: ProblemCode,
    /// Whether any of the problems is urgent.
    pub is_urgent: bool,
    pub(crate) group: ProblemGroup,
}

impl Deref for CodedGroup {
    type Target = ProblemGroup;

    fn deref(&self) -> &ProblemGroup {
        &self.group
    }
}

/// Groups the problems, the most urgent first and, within a kind, the newest first. `problems` must be the fleet's
/// problems in `language`. `details` supplies the affected instances.
pub fn problem_groups_in(
    language: Language,
    fleet: &FleetView,
    problems: &[CodedProblem],
    details: &Details,
) -> Vec<CodedGroup> {
    // The number of hosts per cluster.
    let clusters = fleet
        .hosts
        .iter()
        .filter_map(|host| host.cluster.as_deref());
    let clusters = tally(clusters);
    let kinds = problems.chunk_by(|a, b| a.kind == b.kind);
    let groups = kinds.flat_map(group_by_code);
    let mut described = Vec::from_iter(
        groups.filter_map(|group| describe_group(language, &group, &clusters, fleet.now)),
    );
    for one in described
        .iter_mut()
        .filter(|one| one.kind == ProblemKind::StorageLost)
    {
        append_affected(language, &mut one.group.words, &one.group.hosts, details);
    }
    described
}

/// Describes one problem in a sentence.
pub(super) fn sentence(language: Language, problem: &CodedProblem, now: UtcTime) -> String {
    let alone = describe_group(language, &[problem], &BTreeMap::new(), now);
    alone.map_or_else(String::new, |it| it.group.words)
}

/// Groups problems of one kind by code, so that one remedy fits each group. Urgent groups come first, then the newest.
fn group_by_code(same_kind: &[CodedProblem]) -> Vec<Vec<&CodedProblem>> {
    let codes = BTreeSet::from_iter(same_kind.iter().map(|it| it.code));
    let of_code = |code| group_by_start(same_kind.iter().filter(move |it| it.code == code));
    let mut groups = Vec::from_iter(codes.into_iter().flat_map(of_code));
    groups.sort_by_key(|group| Reverse(group.first().map(|it| (it.urgent, it.since))));
    groups
}

/// Groups problems with one code by urgency, subject and start time.
fn group_by_start<'p>(
    same_code: impl Iterator<Item = &'p CodedProblem>,
) -> Vec<Vec<&'p CodedProblem>> {
    let mut by_subject: BTreeMap<(bool, Option<&String>), Vec<&CodedProblem>> = BTreeMap::new();
    for problem in same_code {
        by_subject
            .entry((problem.urgent, problem.subject.as_ref()))
            .or_default()
            .push(problem);
    }
    let is_next = |a: &&CodedProblem, b: &&CodedProblem| {
        seconds_apart(a.since, b.since) <= MERGE_WINDOW_SECONDS
    };
    let groups = by_subject
        .values()
        .flat_map(|problems| problems.chunk_by(is_next));
    let mut groups: Vec<Vec<&CodedProblem>> = groups.map(<[_]>::to_vec).collect();
    groups.sort_by_key(|group| Reverse(group.first().map(|it| (it.urgent, it.since))));
    if groups.len() > GROUPS_MAX {
        let rest = groups.split_off(GROUPS_MAX - 1);
        groups.push(rest.concat());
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

fn describe_group(
    language: Language,
    problems: &[&CodedProblem],
    clusters: &BTreeMap<&str, usize>,
    now: UtcTime,
) -> Option<CodedGroup> {
    let code = problems.first()?.code;
    let hosts = problems.iter();
    let hosts = hosts.filter_map(|one| Some((one.host.as_deref()?, one.cluster.as_deref())));
    let hosts: BTreeMap<&str, Option<&str>> = hosts.collect();
    let fact = fact(
        language,
        problems,
        &host_list(language, &hosts, clusters),
        hosts.len(),
        now,
    )?;
    let evidence = evidence(language, problems);
    let group = ProblemGroup {
        kind: code.kind(),
        words: if evidence.is_empty() {
            fact
        } else {
            tr!(language, "text-with-detail", text = fact, detail = evidence)
        },
        hosts: hosts.into_keys().map(str::to_owned).collect(),
    };
    let is_urgent = problems.iter().any(|it| it.urgent);
    Some(CodedGroup {
        code,
        is_urgent,
        group,
    })
}

/// Describes the problem, the affected hosts and the duration.
fn fact(
    language: Language,
    problems: &[&CodedProblem],
    host_list: &str,
    count: usize,
    now: UtcTime,
) -> Option<String> {
    let since = problems.iter().filter_map(|problem| problem.since);
    let ages = [since.clone().min(), since.max()];
    let ages = ages.map(|since| since.map(|since| age(now.seconds_since(since))));
    let duration_text = match ages {
        [Some(first), Some(last)] if first == last => tr!(language, "duration-exact", age = first),
        [Some(first), Some(_)] => tr!(language, "duration-up-to", age = first),
        _ => String::new(),
    };
    let subjects = problems.iter().filter_map(|one| one.subject.clone());
    let subjects: BTreeSet<String> = subjects.collect();
    let subject = language.some_of(subjects.into_iter().map(|subject| (subject, 1)), 1);
    let key = problems.first()?.code.sentence_key();
    Some(tr!(
        language,
        &key,
        hosts = host_list,
        count = count,
        subject = subject,
        duration = duration_text
    ))
}

/// Lists the hosts, such as `all 12 hosts of cluster rack-a, node-7 and 3 more`.
fn host_list(
    language: Language,
    hosts: &BTreeMap<&str, Option<&str>>,
    clusters: &BTreeMap<&str, usize>,
) -> String {
    let mut whole_clusters = tally(hosts.values().flatten().copied());
    whole_clusters.retain(|cluster, count| *count > 1 && clusters.get(cluster) == Some(count));
    let is_other = |cluster: &Option<&str>| {
        cluster.is_none_or(|cluster| !whole_clusters.contains_key(cluster))
    };
    let others = hosts.iter().filter(|(_, cluster)| is_other(cluster));
    let others = others.map(|(host, _)| ((*host).to_owned(), 1));
    let whole = |(cluster, count): (&&str, &usize)| {
        (
            tr!(language, "list-cluster", count = *count, cluster = *cluster),
            *count,
        )
    };
    language.some_of(whole_clusters.iter().map(whole).chain(others), NAMED_MAX)
}

/// Summarizes the evidence. If the hosts have different evidence, each piece is followed by the number of hosts that it
/// applies to.
fn evidence(language: Language, problems: &[&CodedProblem]) -> String {
    let pieces = tally(problems.iter().filter_map(|one| one.evidence.as_deref()));
    let mut pieces: Vec<(&str, usize)> = pieces.into_iter().collect();
    if let [(evidence, count)] = pieces[..]
        && count == problems.len()
    {
        return evidence.to_owned();
    }
    pieces.sort_by_key(|(_, count)| Reverse(*count));
    let has_more = pieces.len() > EVIDENCE_MAX;
    let pieces = pieces.iter().take(EVIDENCE_MAX);
    let pieces = pieces.map(|(evidence, count)| format!("{evidence} ({count})"));
    if has_more {
        tr!(language, "list-truncated", items = language.list(pieces))
    } else {
        language.list(pieces)
    }
}

#[cfg(test)]
mod tests {
    use super::super::problem::Problem;
    use super::*;

    #[test]
    fn every_problem_code_has_a_sentence_and_a_remedy_in_both_languages() {
        let now = UtcTime::from_unix_micros(0);
        for &(code, _) in ProblemCode::ALL {
            let problems = ["n7", "n8"].map(|host| Problem {
                kind: code.kind(),
                urgent: true,
                host: Some(host.to_owned()),
                cluster: None,
                subject: Some("10.0.0.1".to_owned()),
                since: Some(now.before(42.0)),
                words: String::new(),
                evidence: None,
            });
            let problems = problems.map(|problem| CodedProblem { code, problem });
            let problems = problems.each_ref();
            for group in [&problems[..1], &problems] {
                for language in Language::ALL {
                    let text = describe_group(language, group, &BTreeMap::new(), now)
                        .unwrap()
                        .group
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

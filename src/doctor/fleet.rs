//! Checks the fleet for silent hosts, failed paths, clock skew, duplicate names and missing keys.
//!
//! A host counts as reporting if its readings currently arrive over at least one publisher. [`diagnose`] runs all
//! checks.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ha_status::i18n::{Language, code_name};
use ha_status::identity::CLOCK_OFF_SECONDS;
use ha_status::{FleetView, HostView, ProblemGroup, ProblemKind, problem_groups};
use ha_support::text::{age, counted};

use super::code::Severity;
use super::{Check, Code, Finding, some_of};

/// Maximum number of hosts named in a finding's text. The rest are counted, and the JSON output names more.
const HOSTS_IN_TEXT_MAX: usize = 5;
/// Maximum number of findings about publishers, and likewise about gateways. A fleet usually has two or three of each,
/// but every host could configure different names.
const FINDINGS_MAX: usize = 16;

/// A gateway is reported only if at least this many hosts see partial packet loss to it at the same time.
const LOSSY_HOSTS_MIN: usize = 10;
/// Those hosts must also be at least this percentage of the hosts that probe the gateway.
const LOSSY_HOSTS_PERCENT_MIN: usize = 10;
/// Host clocks count as agreeing with each other if they differ by at most this many seconds.
const CLOCK_SPREAD_SECONDS_MAX: f64 = 5.0;

/// The inputs that the fleet checks need in addition to the fleet view.
#[derive(Debug, Clone, Default)]
pub struct FleetContext {
    /// For each host that is currently sending, the seconds by which its clock is behind the database's clock,
    /// according to the sample history.
    pub clocks: BTreeMap<String, f64>,
    /// Maximum accepted clock skew of a reading, or `None` for no limit.
    pub tolerance: Option<Duration>,
    /// Whether the collector has host keys, with which hosts can authenticate their readings.
    pub has_keys: bool,
    /// Whether readings without a host key MAC are rejected.
    pub require_proof: bool,
    /// Whether `auto` mode is in use. A host without a host key is then a failure instead of a warning.
    pub has_auto: bool,
}

/// Runs the fleet checks and returns all findings, including those that passed.
pub fn diagnose(view: &FleetView, context: &FleetContext) -> Vec<Finding> {
    let reporting: Vec<&HostView> = view
        .hosts
        .iter()
        .filter(|host| host.paths.iter().any(|path| path.fresh))
        .collect();
    let mut findings = check_known_problems(view, reporting.len());
    findings.extend(check_rejected_messages(view));
    findings.extend(check_publishers(&reporting));
    findings.extend(check_gateway_loss(&reporting));
    findings.extend(check_clocks(&reporting, context));
    if let Some(finding) = check_host_keys(&reporting, context) {
        // A host without a key can be impersonated, and so be fenced in `auto` mode while it is healthy.
        findings.push(finding.tolerated_if(!context.has_auto));
    }
    findings
}

/// Reports the problems that `compute-ha status` shows, and a pass for each kind of problem that is absent.
fn check_known_problems(view: &FleetView, reporting_count: usize) -> Vec<Finding> {
    let groups = problem_groups(Language::English, view, &view.problems);
    let mut findings: Vec<Finding> = groups.iter().filter_map(diagnose_problem_group).collect();
    let has_host_problem = has_finding_of(&findings, Check::Host);
    let has_duplicate_name = has_finding_of(&findings, Check::Identity);

    let has_any_host_ever_reported = view.hosts.iter().any(|host| !host.paths.is_empty());
    if !has_any_host_ever_reported {
        findings.push(Code::hosts_absent.found("no host has reported yet"));
    } else if !has_host_problem && reporting_count > 0 {
        let hosts = counted(reporting_count, "host");
        findings.push(Code::hosts_ok.found(format!("{hosts} reporting")));
    }
    if !has_duplicate_name {
        findings.push(Code::names_unique.found("no duplicate host names"));
    }
    findings
}

fn has_finding_of(findings: &[Finding], check: Check) -> bool {
    findings.iter().any(|finding| finding.check == check)
}

/// How the host's latest reading was authenticated: `host_key` or `shared_secret`.
fn authentication(host: &HostView) -> Option<&str> {
    host.quality.as_deref()
}

/// Warns about rejected messages, which may come from hosts that are not known yet.
fn check_rejected_messages(view: &FleetView) -> impl Iterator<Item = Finding> {
    let refusing = view
        .collectors
        .iter()
        .filter(|collector| !collector.refused.is_empty());
    refusing.map(|collector| {
        let name = &collector.collector;
        let refused = collector.refusals();
        Code::messages_rejected.found(format!(
            "collector {name} has rejected messages since it started: {refused}"
        ))
    })
}

/// Converts a problem group, as shown by `compute-ha status`, into a finding with advice. Skips publishers that deliver
/// no readings, because [`check_publishers`] reports them for the whole fleet.
fn diagnose_problem_group(group: &ProblemGroup) -> Option<Finding> {
    let check = match group.kind {
        ProblemKind::CollectorSilent | ProblemKind::CollectorDeaf | ProblemKind::CollectorGone => {
            Check::Collector
        }
        ProblemKind::IdentityConflict => Check::Identity,
        ProblemKind::PublisherQuiet => return None,
        _ => Check::Host,
    };
    let severity = if group.is_urgent {
        Severity::Fail
    } else {
        Severity::Warn
    };
    let code = code_name(group.code);
    let remedy = group.code.remedy(Language::English);
    let finding = Finding::foreign(&code, check, severity, &group.words, &remedy);
    Some(finding.of_hosts(&group.hosts))
}

/// Counts the hosts that use one publisher or gateway.
#[derive(Default)]
struct HostTally {
    total: usize,
    /// The names of the hosts that have a problem with the publisher or gateway.
    affected: Vec<String>,
}

/// Returns one finding per publisher, the most widely used first.
fn check_publishers(reporting: &[&HostView]) -> Vec<Finding> {
    let mut by_publisher: BTreeMap<&str, HostTally> = BTreeMap::new();
    for host in reporting {
        for path in &host.paths {
            let tally = by_publisher.entry(&path.path).or_default();
            tally.total += 1;
            if !path.fresh {
                tally.affected.push(host.host.clone());
            }
        }
    }
    let mut publishers: Vec<_> = by_publisher.into_iter().collect();
    publishers.sort_by_key(|(_, tally)| std::cmp::Reverse(tally.total));
    publishers
        .iter()
        .take(FINDINGS_MAX)
        .map(|(url, tally)| delivery_finding(tally).about(url))
        .collect()
}

fn delivery_finding(tally: &HostTally) -> Finding {
    let all = counted(tally.total, "host");
    let undelivered = &tally.affected;
    if undelivered.is_empty() {
        return Code::delivery_ok.found(format!("delivers readings from {all}"));
    }
    let affected = if undelivered.len() == tally.total {
        format!("any of its {all}")
    } else {
        format!("{} of its {all}", undelivered.len())
    };
    let names = some_of(undelivered, HOSTS_IN_TEXT_MAX);
    let found =
        format!("delivers no readings from {affected}, although another path does: {names}");
    Code::delivery_incomplete.found(found).of_hosts(undelivered)
}

/// Finds gateways to which many hosts see partial packet loss at the same time. This indicates ICMP rate limiting or a
/// bad link near the gateway. A dead gateway would answer no host at all, and a host's bad cable would affect only that
/// host.
fn check_gateway_loss(reporting: &[&HostView]) -> Vec<Finding> {
    let mut by_address: BTreeMap<&str, HostTally> = BTreeMap::new();
    for host in reporting {
        for gateway in host.gateways.iter().filter(|gateway| !gateway.stale) {
            let tally = by_address.entry(&gateway.address).or_default();
            tally.total += 1;
            let loss = gateway.loss_ratio.unwrap_or(0.0);
            let has_partial_loss = loss > 0.0 && loss < 1.0;
            if has_partial_loss {
                tally.affected.push(host.host.clone());
            }
        }
    }

    let mut findings = Vec::new();
    for (address, tally) in by_address {
        let lossy = tally.affected.len();
        let lossy_percent = 100 * lossy / tally.total;
        let is_widespread = lossy >= LOSSY_HOSTS_MIN && lossy_percent >= LOSSY_HOSTS_PERCENT_MIN;
        if is_widespread && findings.len() < FINDINGS_MAX {
            let found = format!(
                "{lossy} of {} see partial packet loss at the same time: the gateway may be rate-limiting ICMP",
                counted(tally.total, "host")
            );
            let finding = Code::gateway_rate_limited.found(found);
            findings.push(finding.about(address).of_hosts(&tally.affected));
        }
    }
    findings
}

/// How far one host's clock is from the database's.
struct HostSkew {
    host: String,
    /// Negative if the host's clock is ahead.
    behind_seconds: f64,
}

impl HostSkew {
    /// The size of the skew, regardless of its direction.
    fn seconds(&self) -> f64 {
        self.behind_seconds.abs()
    }

    fn is_ahead(&self) -> bool {
        self.behind_seconds < 0.0
    }

    fn is_within(&self, tolerance: Option<Duration>) -> bool {
        tolerance.is_none_or(|limit| self.seconds() <= limit.as_secs_f64())
    }
}

/// Returns the hosts whose clocks are off, the worst first.
fn skewed_hosts(reporting: &[&HostView], context: &FleetContext) -> Vec<HostSkew> {
    let mut skews = Vec::new();
    for host in reporting {
        if let Some(behind_seconds) = host.clock_behind_seconds {
            skews.push(HostSkew {
                host: host.host.clone(),
                behind_seconds,
            });
        }
    }
    // A host whose clock is off by minutes keeps sending readings, but it appears silent or unknown. Take the skew of
    // such a host from the sample history.
    let reporting_names: BTreeSet<&String> = reporting.iter().map(|host| &host.host).collect();
    for (host, &behind_seconds) in &context.clocks {
        if !reporting_names.contains(host) {
            skews.push(HostSkew {
                host: host.clone(),
                behind_seconds,
            });
        }
    }
    skews.retain(|skew| skew.seconds() > CLOCK_OFF_SECONDS);
    skews.sort_by(|a, b| b.seconds().total_cmp(&a.seconds()));
    skews
}

/// Reports the hosts whose clocks are off. If all hosts are off by about the same amount, it reports the database's
/// clock instead.
fn check_clocks(reporting: &[&HostView], context: &FleetContext) -> Vec<Finding> {
    let skewed = skewed_hosts(reporting, context);
    if skewed.is_empty() {
        // Without a reporting host, no clock has been checked.
        if reporting.is_empty() {
            return Vec::new();
        }
        return vec![Code::host_clocks_ok.found("no clock is off by more than a second")];
    }
    if let Some(finding) = check_database_clock(reporting, &skewed) {
        return vec![finding];
    }
    let (tolerated, excessive): (Vec<_>, Vec<_>) = skewed
        .into_iter()
        .partition(|skew| skew.is_within(context.tolerance));

    let mut findings = Vec::new();
    if !excessive.is_empty() {
        let extent = "above clock_tolerance, so readings do not update current state";
        findings.push(skew_finding(Code::host_clocks_wrong, extent, &excessive));
    }
    if !tolerated.is_empty() {
        findings.push(skew_finding(
            Code::host_clocks_skewed,
            "above one second",
            &tolerated,
        ));
    }
    findings
}

fn skew_finding(code: Code, extent: &str, skewed: &[HostSkew]) -> Finding {
    let mut hosts = Vec::new();
    let mut descriptions = Vec::new();
    for skew in skewed {
        let direction = if skew.is_ahead() { "ahead" } else { "behind" };
        descriptions.push(format!("{} {} {direction}", skew.host, age(skew.seconds())));
        hosts.push(skew.host.clone());
    }
    let listed = some_of(&descriptions, HOSTS_IN_TEXT_MAX);
    code.found(format!("clock skew {extent}: {listed}"))
        .of_hosts(&hosts)
}

/// Reports the database's clock as wrong if the clocks of several hosts agree with each other and none agrees with the
/// database.
fn check_database_clock(reporting: &[&HostView], skewed: &[HostSkew]) -> Option<Finding> {
    // With a single host, either of the two clocks could be the wrong one.
    if skewed.len() < 2 {
        return None;
    }
    let mut min_behind = f64::INFINITY;
    let mut max_behind = f64::NEG_INFINITY;
    for skew in skewed {
        min_behind = min_behind.min(skew.behind_seconds);
        max_behind = max_behind.max(skew.behind_seconds);
    }
    let do_hosts_agree = max_behind - min_behind <= CLOCK_SPREAD_SECONDS_MAX;
    if !do_hosts_agree {
        return None;
    }
    let is_every_host_skewed = reporting
        .iter()
        .all(|host| skewed.iter().any(|skew| skew.host == host.host));
    if !is_every_host_skewed {
        return None;
    }
    let is_database_behind = skewed.iter().all(HostSkew::is_ahead);
    let direction = if is_database_behind {
        "behind"
    } else {
        "ahead of"
    };
    let found = format!(
        "its clock is {} {direction} the clocks of all {}, which agree with each other",
        age(max_behind.abs()),
        counted(skewed.len(), "host")
    );
    Some(Code::database_clock_wrong.found(found))
}

/// Reports which hosts authenticate with a host key. Returns `None` if no keys are configured or no host is reporting.
fn check_host_keys(reporting: &[&HostView], context: &FleetContext) -> Option<Finding> {
    if !context.has_keys || reporting.is_empty() {
        return None;
    }

    let without_key: Vec<String> = reporting
        .iter()
        .filter(|host| authentication(host) != Some("host_key"))
        .map(|host| host.host.clone())
        .collect();
    let all = reporting.len();
    if without_key.is_empty() {
        let setting = if context.require_proof {
            "is set"
        } else {
            "is not set"
        };
        return Some(Code::host_keys_ok.found(format!(
            "all reporting hosts ({all}) authenticate with host keys; require_proof {setting}"
        )));
    }
    let found = format!(
        "{} of {all} hosts use no host key, so anyone with the shared secret can impersonate \
         them: {}",
        without_key.len(),
        some_of(&without_key, HOSTS_IN_TEXT_MAX)
    );
    Some(Code::host_keys_missing.found(found).of_hosts(&without_key))
}

#[cfg(test)]
mod tests {
    use ha_model::{
        Fleet, PathRow, ReadingStatus as RowVerdict, ReporterRow, Rival, StateRow, UnknownReason,
        UtcTime, meters,
    };

    use super::super::CheckResult;
    use super::*;

    /// Builds a fleet with one heartbeat per second. Each tuple holds the host name, the seconds since the host was
    /// last seen on path A and on path B, and the seconds by which its clock is behind.
    fn fleet_of(hosts: &[(&str, u32, u32, i32)]) -> Fleet {
        let mut fleet = Fleet {
            counted: Default::default(),
            now: UtcTime::from_unix_micros(0),
            states: Vec::new(),
            paths: Vec::new(),
            rounds: Vec::new(),
            reporters: Vec::new(),
            collectors: Vec::new(),
        };
        for (host, by_a, by_b, behind) in hosts {
            let last = f64::from(*by_a.min(by_b));
            let is_fresh = |age: f64| age < 3.0;
            let host_states =
                [meters::HEARTBEAT, meters::STORAGE_CONNECTIVITY].map(|meter| StateRow {
                    reporter: (*host).into(),
                    meter: meter.name.to_string(),
                    resource_id: (*host).into(),
                    epoch: 1,
                    seq: 1,
                    volume: 1.0,
                    since: UtcTime::from_unix_micros(0),
                    rounds: 1,
                    age_seconds: last,
                    verdict: if !is_fresh(last) {
                        RowVerdict::Unknown(UnknownReason::Silent)
                    } else if *host == "lost" && meter == meters::STORAGE_CONNECTIVITY {
                        RowVerdict::Down
                    } else {
                        RowVerdict::Up
                    },
                    place: None,
                    cluster: None,
                    quality: if *host == "a" {
                        "host_key"
                    } else {
                        "shared_secret"
                    }
                    .into(),
                    observed_at: UtcTime::from_unix_micros(0),
                    metadata: [].into(),
                    paths: [].into(),
                    confirmed_age_seconds: None,
                });
            fleet.states.extend(host_states);
            for (path, age) in [("udp://a", by_a), ("udp://b", by_b)] {
                fleet.paths.push(PathRow {
                    reporter: (*host).into(),
                    path: path.into(),
                    age_seconds: f64::from(*age),
                    is_fresh: is_fresh(f64::from(*age)),
                });
            }
            fleet.reporters.push(ReporterRow {
                reporter: (*host).into(),
                epoch: 1,
                seq: 1,
                age_seconds: last,
                clock_behind_seconds: f64::from(*behind),
                rival: (*host == "twin").then_some(Rival {
                    epoch: 0,
                    age_seconds: last,
                }),
                collector: String::new(),
            });
        }
        fleet
    }

    fn found(rows: &Fleet, context: &FleetContext, check: Check) -> Vec<(CheckResult, String)> {
        let findings = diagnose(
            &FleetView::new(rows, ha_model::LivenessRows::new()),
            context,
        )
        .into_iter();
        let matching = findings.filter(|finding| finding.check == check);
        matching
            .map(|finding| (finding.verdict, finding.found))
            .collect()
    }

    #[track_caller]
    fn expect(found: &[(CheckResult, String)], verdict: CheckResult, words: &str) {
        let is_match =
            |(actual, text): &(CheckResult, String)| *actual == verdict && text.contains(words);
        assert!(
            found.iter().any(is_match),
            "no {verdict:?} {words:?}: {found:#?}"
        );
    }

    #[test]
    fn host_check_fails_for_lost_or_silent_hosts_and_counts_healthy_hosts() {
        let context = FleetContext::default();
        for (hosts, verdict, words) in [
            (&[][..], CheckResult::Warn, "no host has reported yet"),
            (
                &[("a", 1, 1, 0), ("b", 1, 900, 0)],
                CheckResult::Pass,
                "2 hosts reporting",
            ),
            (
                &[("a", 1, 1, 0), ("b", 900, 900, 0)],
                CheckResult::Fail,
                "b has not reported for 15 min",
            ),
            (
                &[("a", 1, 1, 0), ("lost", 1, 1, 0)],
                CheckResult::Fail,
                "lost has had no storage connectivity",
            ),
        ] {
            expect(
                &found(&fleet_of(hosts), &context, Check::Host),
                verdict,
                words,
            );
        }
    }

    #[test]
    fn dead_path_is_reported_while_another_path_delivers() {
        let none = fleet_of(&[("a", 1, 900, 0), ("b", 1, 900, 0), ("c", 900, 900, 0)]);
        let paths = found(&none, &FleetContext::default(), Check::Ways);
        expect(&paths, CheckResult::Pass, "delivers readings from 2 hosts");
        expect(
            &paths,
            CheckResult::Warn,
            "delivers no readings from any of its 2 hosts, although another path does: a, b",
        );
        let some = fleet_of(&[("a", 1, 900, 0), ("b", 1, 1, 0)]);
        let paths = found(&some, &FleetContext::default(), Check::Ways);
        expect(
            &paths,
            CheckResult::Warn,
            "no readings from 1 of its 2 hosts",
        );
    }

    #[test]
    fn partial_loss_on_many_hosts_suggests_gateway_rate_limiting() {
        let names: Vec<String> = (0..100).map(|number| format!("n{number}")).collect();
        let hosts: Vec<_> = names.iter().map(|name| (name.as_str(), 1, 1, 0)).collect();
        for (what, losing, loss, is_reported) in [
            ("no loss", 100, 0.0, false),
            ("the gateway is down", 100, 1.0, false),
            ("some hosts have bad cables", 9, 0.5, false),
            ("the gateway limits its rate", 10, 0.5, true),
        ] {
            let mut rows = fleet_of(&hosts);
            for (number, name) in names.iter().enumerate() {
                let of_host = |row: &&StateRow| row.reporter == *name;
                let mut row = rows.states.iter().find(of_host).unwrap().clone();
                row.meter = meters::GATEWAY_LOSS_RATIO.name.to_string();
                row.resource_id = format!("{name}/10.0.0.9");
                row.volume = if number < losing { loss } else { 0.0 };
                rows.states.push(row);
            }
            let findings = found(&rows, &FleetContext::default(), Check::Gateway);
            assert_eq!(!findings.is_empty(), is_reported, "{what}");
            if is_reported {
                expect(
                    &findings,
                    CheckResult::Warn,
                    "10 of 100 hosts see partial packet loss",
                );
            }
        }
    }

    #[test]
    fn clock_skew_is_sorted_descending_and_fails_beyond_the_tolerance() {
        let context = FleetContext {
            clocks: [("gone".to_owned(), 3600.0), ("dead".to_owned(), 0.1)].into(),
            tolerance: Some(Duration::from_secs(300)),
            ..FleetContext::default()
        };
        let hosts = [
            ("a", 1, 1, 0),
            ("b", 1, 1, 2),
            ("c", 1, 1, -20),
            ("gone", 900, 900, 0),
            ("dead", 900, 900, 0),
        ];
        let clocks = found(&fleet_of(&hosts), &context, Check::Clock);
        expect(
            &clocks,
            CheckResult::Fail,
            "above clock_tolerance, so readings do not update current state: gone 60 min behind",
        );
        expect(
            &clocks,
            CheckResult::Warn,
            "clock skew above one second: c 20 s ahead, b 2.0 s behind",
        );
        let clocks = found(
            &fleet_of(&hosts[..1]),
            &FleetContext::default(),
            Check::Clock,
        );
        expect(&clocks, CheckResult::Pass, "no clock is off");
    }

    #[test]
    fn duplicate_names_and_hosts_without_keys_are_reported() {
        let twins = fleet_of(&[("a", 1, 1, 0), ("twin", 1, 1, 0)]);
        let context = FleetContext {
            has_keys: true,
            ..FleetContext::default()
        };
        expect(
            &found(&twins, &context, Check::Identity),
            CheckResult::Fail,
            "the host name twin",
        );
        expect(
            &found(&twins, &context, Check::Key),
            CheckResult::Warn,
            "1 of 2 hosts use no host key",
        );
        assert_eq!(
            found(&twins, &FleetContext::default(), Check::Key),
            [],
            "no finding without host keys"
        );
    }

    #[test]
    fn report_for_ten_thousand_hosts_stays_small() {
        let names: Vec<String> = (0..10_000).map(|number| format!("n{number}")).collect();
        let hosts: Vec<_> = names
            .iter()
            .map(|name| (name.as_str(), 1, 900, 9))
            .collect();
        let findings = diagnose(
            &FleetView::new(&fleet_of(&hosts), ha_model::LivenessRows::new()),
            &FleetContext::default(),
        );
        assert!(findings.len() < 8, "{findings:?}");
        let bytes = serde_json::to_string(&findings).unwrap().len();
        assert!(bytes < 10_000, "{bytes} bytes");
    }
}

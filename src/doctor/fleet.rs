//! Checks the fleet for silent hosts, failed paths, clock skew, duplicate names and missing keys.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Check, Finding, some_of};
use crate::status::i18n::Language;
use crate::status::identity::CLOCK_OFF_SECONDS;
use crate::status::text::{age, counted};
use crate::status::{FleetView, HostView, Incident, ProblemKind, incidents};

/// How many hosts a line names; the others are counted, and JSON names more.
const NAMED: usize = 5;
/// The most publishers, or gateways, that have a line each. A fleet has two or three; each host may have names of its own.
const LINES_MAX: usize = 16;

/// Hosts that must lose a part of their probes to one gateway at once before it is the gateway's doing.
const LOSING_HOSTS_FEWEST: usize = 10;
/// And what part of the hosts that ask it: one in so many.
const LOSING_ONE_IN: usize = 10;
/// How far apart the clocks of hosts may be that agree with each other, in seconds.
const AGREE_SECONDS: f64 = 5.0;

/// What else is known.
#[derive(Debug, Clone, Default)]
pub struct FleetContext {
    /// By how many seconds the clocks of those that send just now are behind the database's, as history
    /// has it.
    pub clocks: BTreeMap<String, f64>,
    /// How far a reading's time may be off; None for any time.
    pub tolerance: Option<Duration>,
    /// Whether hosts could prove what they say, and whether they have to.
    pub has_keys: bool,
    /// Whether what isn't proven is refused.
    pub require_proof: bool,
}

/// Everything that the fleet's state says is wrong, and what it says is well.
pub fn check_fleet(view: &FleetView, context: &FleetContext) -> Vec<Finding> {
    let hosts = view.hosts.iter();
    let heard = hosts
        .clone()
        .filter(|host| host.paths.iter().any(|path| path.fresh));
    let heard: Vec<&HostView> = heard.collect();
    let incidents = incidents(view);
    let mut findings: Vec<Finding> = incidents
        .iter()
        .filter_map(|it| problem(it, view))
        .collect();
    let is_told = |check| findings.iter().any(|finding| finding.check == check);
    let (is_host_told, is_conflict_told) = (is_told(Check::Host), is_told(Check::Identity));
    if hosts.clone().all(|host| host.paths.is_empty()) {
        findings.push(Check::Host.itself().warn(
            "no host has reported yet",
            "start ceilometer-polling-ha on the compute nodes with this collector's address and \
             `telemetry_secret`; run it with `--check` to diagnose problems",
        ));
    } else if !is_host_told && !heard.is_empty() {
        let heard = counted(heard.len(), "host");
        findings.push(Check::Host.itself().pass(format!("{heard} reporting")));
    }
    if !is_conflict_told {
        findings.push(Check::Identity.itself().pass("no duplicate host names"));
    }
    findings.extend(refusals(view));
    findings.extend(publishers(&heard));
    findings.extend(limiting_gateways(&heard));
    findings.extend(clocks(&heard, context));
    findings.extend(proofs(&heard, context));
    findings.extend(legacy_agents(&heard));
    findings
}

/// Hosts whose readings are accepted only under `accept_legacy_agents`.
fn legacy_agents(hosts: &[&HostView]) -> Option<Finding> {
    let legacy = hosts
        .iter()
        .filter(|host| host.quality.as_deref() == Some("legacy"));
    let legacy: Vec<String> = legacy.map(|host| host.host.clone()).collect();
    if legacy.is_empty() {
        return None;
    }
    let (count, names) = (counted(legacy.len(), "host"), some_of(&legacy, NAMED));
    let found = format!(
        "readings from {count} with an outdated agent are weakly authenticated and unfit for fencing: {names}"
    );
    let advice = "upgrade these agents (docs/guide/upgrade.md)";
    Some(Check::Key.itself().warn(found, advice).of_hosts(&legacy))
}

/// Rejected messages, which may come from hosts that are not known yet.
fn refusals(view: &FleetView) -> impl Iterator<Item = Finding> {
    let refusing = view.collectors.iter().filter(|one| !one.refused.is_empty());
    refusing.map(|collector| {
        let (name, refused) = (&collector.collector, collector.refusals());
        Check::Collector.itself().warn(
            format!("collector {name} has rejected messages since it started: {refused}"),
            "find the senders in the collector's log and the reasons in docs/reference/wire.md",
        )
    })
}

/// What status begins with, and what to do about it. Publishers are looked at as a whole below.
fn problem(incident: &Incident, view: &FleetView) -> Option<Finding> {
    let check = match incident.kind {
        ProblemKind::CollectorSilent | ProblemKind::CollectorDeaf | ProblemKind::CollectorGone => {
            Check::Collector
        }
        ProblemKind::IdentityConflict => Check::Identity,
        ProblemKind::PublisherQuiet => return None,
        _ => Check::Host,
    };
    let (about, advice) = (
        check.itself(),
        view.incident_advice(Language::English, incident),
    );
    let finding = match incident.is_urgent(&view.problems) {
        true => about.fail(&incident.words, advice),
        false => about.warn(&incident.words, advice),
    };
    Some(finding.of_hosts(&incident.hosts))
}

/// Of each name, how many hosts have it, and those for which it is in trouble.
fn troubled<'v>(
    parts: impl Iterator<Item = (&'v HostView, &'v str, bool)>,
) -> Vec<(&'v str, (usize, Vec<String>))> {
    let mut names: BTreeMap<&str, (usize, Vec<String>)> = BTreeMap::new();
    for (host, name, is_troubled) in parts {
        let (count, hosts) = names.entry(name).or_default();
        *count += 1;
        hosts.extend(is_troubled.then(|| host.host.clone()));
    }
    names.into_iter().collect()
}

/// A line for each publisher, those that the most hosts have first.
fn publishers(heard: &[&HostView]) -> Vec<Finding> {
    let paths = heard.iter().flat_map(|host| {
        let paths = host.paths.iter();
        paths.map(|path| (*host, path.path.as_str(), !path.fresh))
    });
    let mut publishers = troubled(paths);
    publishers.sort_by_key(|(_, (count, _))| std::cmp::Reverse(*count));
    let publishers = publishers.into_iter().take(LINES_MAX);
    let finding = |(path, (count, quiet)): (&str, (usize, Vec<String>))| {
        let about = Check::Ways.about(path);
        let all = counted(count, "host");
        let whose = match quiet.len() {
            0 => return about.pass(format!("delivers readings from {all}")),
            some if some == count => format!("any of its {all}"),
            some => format!("{some} of its {all}"),
        };
        let some = some_of(&quiet, NAMED);
        let found =
            format!("delivers no readings from {whose}, although another path does: {some}");
        let advice = "check for a firewall or network failure with `ceilometer-polling-ha \
            --check` on an affected host; a path removed from the pipeline stays listed until \
            `compute-ha forget HOST`";
        about.warn(found, advice).of_hosts(&quiet)
    };
    publishers.map(finding).collect()
}

/// Gateways that answer a part of what many hosts ask at once. A dead one answers nobody, and a host with a bad cable is
/// alone with it; what remains is a gateway that limits how many pings it answers, or a bad link right before it.
fn limiting_gateways(heard: &[&HostView]) -> Vec<Finding> {
    let gateways = heard.iter().flat_map(|host| {
        let gateways = host.gateways.iter().filter(|gateway| !gateway.stale);
        gateways.map(|gateway| {
            let loss = gateway.loss_ratio.unwrap_or(0.0);
            (*host, gateway.address.as_str(), loss > 0.0 && loss < 1.0)
        })
    });
    let mut gateways = troubled(gateways);
    gateways.retain(|(_, (asking, losing))| {
        losing.len() >= LOSING_HOSTS_FEWEST && losing.len() * LOSING_ONE_IN >= *asking
    });
    let finding = |(gateway, (asking, losing)): (&str, (usize, Vec<String>))| {
        let found = format!(
            "{} of {} see partial packet loss at the same time: the gateway may be rate-limiting \
             ICMP",
            losing.len(),
            counted(asking, "host")
        );
        let advice = "raise its ICMP rate limit (FreeBSD-based systems: `sysctl \
            net.inet.icmp.icmplim`, 200 per second in total by default) or the agents' polling \
            interval; otherwise check its links for errors and drops";
        let about = Check::Gateway.about(gateway);
        about.warn(found, advice).of_hosts(&losing)
    };
    gateways.into_iter().take(LINES_MAX).map(finding).collect()
}

/// A host, and by how many seconds its clock is behind.
type Off = (String, f64);

fn clocks(heard: &[&HostView], context: &FleetContext) -> Vec<Finding> {
    let shown = heard.iter();
    let shown = shown.filter_map(|host| Some((host.host.clone(), host.clock_behind_seconds?)));
    // Whose clock is off by minutes sends, and is silent all the same, or isn't known at all.
    let known: BTreeSet<&String> = heard.iter().map(|host| &host.host).collect();
    let of_history = context.clocks.clone().into_iter();
    let mut off: Vec<Off> = shown
        .chain(of_history.filter(|(host, _)| !known.contains(host)))
        .filter(|(_, behind)| behind.abs() > CLOCK_OFF_SECONDS)
        .collect();
    off.sort_by(|(_, a), (_, b)| b.abs().total_cmp(&a.abs()));
    let about = Check::Clock.about("the hosts");
    if off.is_empty() {
        let pass = || about.pass("no clock is off by more than a second");
        return (!heard.is_empty()).then(pass).into_iter().collect();
    }
    if let Some(finding) = own_clock(&known, &off) {
        return vec![finding];
    }
    let most = context.tolerance.unwrap_or(Duration::MAX).as_secs_f64();
    let moves_state = |(_, behind): &Off| behind.abs() <= most;
    let finding = |off: &[Off]| {
        let words = off.iter().map(|(host, behind)| {
            let way = if *behind < 0.0 { "ahead" } else { "behind" };
            format!("{host} {} {way}", age(behind.abs()))
        });
        let some = some_of(&Vec::from_iter(words), NAMED);
        let found = |by| format!("clock skew {by}: {some}");
        let mend = "correct their clocks and enable NTP; queueing or network delay can also appear as \
             skew";
        let finding = match off.iter().all(moves_state) {
            true => about.warn(found("above one second"), mend),
            false => about.fail(
                found("above clock_tolerance, so readings do not update current state"),
                mend,
            ),
        };
        finding.of_hosts(&Vec::from_iter(off.iter().map(|(host, _)| host.clone())))
    };
    // The worst come first.
    let alike = off.chunk_by(|a, b| moves_state(a) == moves_state(b));
    alike.map(finding).collect()
}

/// Where several hosts agree with each other and none with the database, it isn't their clocks that are wrong.
fn own_clock(heard: &BTreeSet<&String>, off: &[Off]) -> Option<Finding> {
    let behind = off.iter().map(|(_, behind)| *behind);
    let (least, most) = (behind.clone().reduce(f64::min)?, behind.reduce(f64::max)?);
    let is_off = |host: &&String| off.iter().any(|(name, _)| name == *host);
    if off.len() < 2 || most - least > AGREE_SECONDS || !heard.iter().all(is_off) {
        return None;
    }
    let way = if most < 0.0 { "behind" } else { "ahead of" };
    let found = format!(
        "its clock is {} {way} the clocks of all {}, which agree with each other",
        age(most.abs()),
        counted(off.len(), "host")
    );
    let about = Check::Clock.about("the database server or this machine");
    Some(about.fail(
        found,
        "correct its clock and enable NTP; the hosts' clocks need no change",
    ))
}

/// Who proves what it says by a key of its own; nothing where there are no keys.
fn proofs(heard: &[&HostView], context: &FleetContext) -> Option<Finding> {
    if !context.has_keys || heard.is_empty() {
        return None;
    }
    let about = Check::Key.about("the hosts");
    let proves = |host: &&&HostView| host.quality.as_deref() == Some("host_key");
    let unproven = heard.iter().filter(|host| !proves(host));
    let unproven: Vec<String> = unproven.map(|host| host.host.clone()).collect();
    let all = heard.len();
    if unproven.is_empty() {
        let is = if context.require_proof {
            "is"
        } else {
            "is not"
        };
        return Some(about.pass(format!(
            "all reporting hosts ({all}) authenticate with host keys; require_proof {is} set"
        )));
    }
    let found = format!(
        "{} of {all} hosts use no host key, so anyone with the shared secret can impersonate \
         them: {}",
        unproven.len(),
        some_of(&unproven, NAMED)
    );
    let advice = "run `compute-ha key issue HOST` and set `[publisher] host_key_file` on each host \
         (docs/guide/security.md)";
    Some(about.warn(found, advice).of_hosts(&unproven))
}

#[cfg(test)]
mod tests {
    use super::super::Verdict;
    use super::*;
    use crate::model::{
        Fleet, ObserverRow, PathRow, Rival, StateRow, UnknownReason, UtcTime, Verdict as Judged,
        meters,
    };
    use crate::status;

    /// Hosts with a heartbeat each second, heard so many seconds ago by each of two ways, whose clocks are so
    /// many seconds behind.
    fn fleet_of(hosts: &[(&str, u32, u32, i32)]) -> Fleet {
        let mut fleet = Fleet {
            now: UtcTime::from_unix_micros(0),
            states: Vec::new(),
            paths: Vec::new(),
            rounds: Vec::new(),
            observers: Vec::new(),
            collectors: Vec::new(),
        };
        for (host, by_a, by_b, behind) in hosts {
            let last = f64::from(*by_a.min(by_b));
            let is_fresh = |age: f64| age < 3.0;
            let said = [meters::HEARTBEAT, meters::STORAGE_CONNECTIVITY].map(|meter| StateRow {
                observer: (*host).into(),
                meter: meter.name.to_string(),
                resource_id: (*host).into(),
                epoch: 1,
                seq: 1,
                volume: 1.0,
                since: UtcTime::from_unix_micros(0),
                rounds: 1,
                age_seconds: last,
                verdict: match is_fresh(last) {
                    true if *host == "lost" && meter == meters::STORAGE_CONNECTIVITY => {
                        Judged::Down
                    }
                    true => Judged::Up,
                    false => Judged::Unknown(UnknownReason::Silent),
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
            fleet.states.extend(said);
            for (path, age) in [("udp://a", by_a), ("udp://b", by_b)] {
                fleet.paths.push(PathRow {
                    observer: (*host).into(),
                    path: path.into(),
                    age_seconds: f64::from(*age),
                    is_fresh: is_fresh(f64::from(*age)),
                });
            }
            fleet.observers.push(ObserverRow {
                observer: (*host).into(),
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

    fn found(rows: &Fleet, context: &FleetContext, check: Check) -> Vec<(Verdict, String)> {
        let findings = check_fleet(&status::view(rows), context).into_iter();
        let its = findings.filter(|finding| finding.check == check);
        its.map(|finding| (finding.verdict, finding.found))
            .collect()
    }

    #[track_caller]
    fn expect(found: &[(Verdict, String)], verdict: Verdict, words: &str) {
        let is_it = |(is, text): &(Verdict, String)| *is == verdict && text.contains(words);
        assert!(
            found.iter().any(is_it),
            "no {verdict:?} {words:?}: {found:#?}"
        );
    }

    #[test]
    fn lost_and_silent_hosts_fail_and_others_are_counted() {
        let context = FleetContext::default();
        for (hosts, verdict, words) in [
            (&[][..], Verdict::Warn, "no host has reported yet"),
            (
                &[("a", 1, 1, 0), ("b", 1, 900, 0)],
                Verdict::Pass,
                "2 hosts reporting",
            ),
            (
                &[("a", 1, 1, 0), ("b", 900, 900, 0)],
                Verdict::Fail,
                "b has not reported for 15 min",
            ),
            (
                &[("a", 1, 1, 0), ("lost", 1, 1, 0)],
                Verdict::Fail,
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
    fn a_way_that_brings_nothing_while_another_does_is_told() {
        let none = fleet_of(&[("a", 1, 900, 0), ("b", 1, 900, 0), ("c", 900, 900, 0)]);
        let ways = found(&none, &FleetContext::default(), Check::Ways);
        expect(&ways, Verdict::Pass, "delivers readings from 2 hosts");
        expect(
            &ways,
            Verdict::Warn,
            "delivers no readings from any of its 2 hosts, although another path does: a, b",
        );
        let some = fleet_of(&[("a", 1, 900, 0), ("b", 1, 1, 0)]);
        let ways = found(&some, &FleetContext::default(), Check::Ways);
        expect(&ways, Verdict::Warn, "no readings from 1 of its 2 hosts");
    }

    #[test]
    fn a_gateway_that_answers_a_part_of_what_many_ask_is_told() {
        let names: Vec<String> = (0..100).map(|number| format!("n{number}")).collect();
        let hosts: Vec<_> = names.iter().map(|name| (name.as_str(), 1, 1, 0)).collect();
        for (what, losing, loss, is_told) in [
            ("all is well", 100, 0.0, false),
            ("it is dead", 100, 1.0, false),
            ("some hosts have bad cables", 9, 0.5, false),
            ("it limits", 10, 0.5, true),
        ] {
            let mut rows = fleet_of(&hosts);
            for (number, name) in names.iter().enumerate() {
                let of_host = |row: &&StateRow| row.observer == *name;
                let mut row = rows.states.iter().find(of_host).unwrap().clone();
                row.meter = meters::GATEWAY_LOSS_RATIO.name.to_string();
                row.resource_id = format!("{name}/10.0.0.9");
                row.volume = if number < losing { loss } else { 0.0 };
                rows.states.push(row);
            }
            let told = found(&rows, &FleetContext::default(), Check::Gateway);
            assert_eq!(!told.is_empty(), is_told, "{what}");
            if is_told {
                expect(
                    &told,
                    Verdict::Warn,
                    "10 of 100 hosts see partial packet loss",
                );
            }
        }
    }

    #[test]
    fn the_worst_clocks_come_first_and_those_that_move_no_state_fail() {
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
            Verdict::Fail,
            "above clock_tolerance, so readings do not update current state: gone 60 min behind",
        );
        expect(
            &clocks,
            Verdict::Warn,
            "clock skew above one second: c 20 s ahead, b 2.0 s behind",
        );
        let clocks = found(
            &fleet_of(&hosts[..1]),
            &FleetContext::default(),
            Check::Clock,
        );
        expect(&clocks, Verdict::Pass, "no clock is off");
    }

    #[test]
    fn twins_and_hosts_that_prove_nothing_are_named() {
        let twins = fleet_of(&[("a", 1, 1, 0), ("twin", 1, 1, 0)]);
        let context = FleetContext {
            has_keys: true,
            ..FleetContext::default()
        };
        expect(
            &found(&twins, &context, Check::Identity),
            Verdict::Fail,
            "the host name twin",
        );
        expect(
            &found(&twins, &context, Check::Key),
            Verdict::Warn,
            "1 of 2 hosts use no host key",
        );
        assert_eq!(
            found(&twins, &FleetContext::default(), Check::Key),
            [],
            "without keys nobody could"
        );
    }

    #[test]
    fn legacy_agents_are_reported_even_without_host_keys() {
        let mut fleet = fleet_of(&[("a", 1, 1, 0), ("old", 1, 1, 0)]);
        for row in fleet.states.iter_mut().filter(|row| row.observer == "old") {
            row.quality = "legacy".into();
        }
        let findings = found(&fleet, &FleetContext::default(), Check::Key);
        let expected =
            "1 host with an outdated agent are weakly authenticated and unfit for fencing: old";
        expect(&findings, Verdict::Warn, expected);
    }

    #[test]
    fn ten_thousand_hosts_are_a_few_lines() {
        let names: Vec<String> = (0..10_000).map(|number| format!("n{number}")).collect();
        let hosts: Vec<_> = names
            .iter()
            .map(|name| (name.as_str(), 1, 900, 9))
            .collect();
        let findings = check_fleet(&status::view(&fleet_of(&hosts)), &FleetContext::default());
        assert!(findings.len() < 8, "{findings:?}");
        let bytes = serde_json::to_string(&findings).unwrap().len();
        assert!(bytes < 10_000, "{bytes} bytes");
    }
}

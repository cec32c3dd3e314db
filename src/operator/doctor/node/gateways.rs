//! Checks each storage gateway, its route and the resulting verdict, using the agent's own pollster.

use std::net::IpAddr;

use super::{Node, pings, probes};
use crate::agent;
use crate::agent::pollsters::ping::path::{LocalPath, PathState};
use crate::agent::pollsters::ping::routes::interface_name;
use crate::agent::pollsters::storage::judge::GatewayVerdict;
use crate::agent::pollsters::storage::probes::verdict::{Storage, combine};
use crate::agent::pollsters::storage::{self, StoragePollster, VERDICT};
use crate::agent::pollsters::storage_memory::Compared;
use crate::config::Quorum;
use crate::model::{FailReason, GatewayStatus};
use crate::operator::doctor::{About, Check, Finding};

/// Maximum number of poll attempts. A poll is repeated if this process's timers fired too late to give a reliable
/// verdict. That can happen on a busy machine, where an agent would just poll again a second later.
const ROUNDS_MAX: usize = 3;

/// Runs the gateway, route and storage checks.
pub(super) fn check(node: &Node) -> Vec<Finding> {
    let Some(source) = node.source_of(&[VERDICT]) else {
        return Vec::new();
    };
    let context = agent::context(&node.configuration, source, &node.memory, &node.stop);
    let mut pollster = StoragePollster::new(&context).thorough();
    let late = Err(FailReason::TimersLate);
    let mut rounds = (0..ROUNDS_MAX).map(|_| pollster.round());
    let round = rounds.find(|round| *round != late).unwrap_or(late);
    let about = Check::Storage.itself();
    let ping_verdict = round.as_ref().map_err(|reason| *reason);
    let ping_verdict = ping_verdict.and_then(|verdicts| pollster.ping_verdict(verdicts));
    let verdicts = round.unwrap_or_default();
    let reports = probes::run(node, &context);
    let gateways = || pollster.gateways().iter().zip(&verdicts);
    let paths = gateways().filter_map(|(name, it)| path(node, name, it.address?));
    let mut findings: Vec<Finding> = paths.collect();
    findings.extend(gateways().map(|(name, it)| gateway(node, name, it)));
    findings.extend(reports.iter().map(probes::finding));
    let quorum = node.settings().compute.storage_quorum;
    let verdict = combine(ping_verdict, &reports, quorum);
    let rule = match reports.is_empty() {
        true => quorum_rule(&verdicts, quorum),
        false => format!("by pings, services and paths (storage_quorum = {quorum})"),
    };
    let discovers = node.configuration.settings.storage_probes.storage_discovery;
    findings.push(match verdict {
        Err(FailReason::NotConfigured) if discovers => nothing_found(about, &node.discovery_misses),
        _ => storage(about, &verdict, &rule),
    });
    findings
}

/// Returns the finding for a node on which discovery has nothing to probe, such as an empty one.
fn nothing_found(about: About<'_>, misses: &[String]) -> Finding {
    let found = "discovery found no shared storage that responds in the instances' disks, Nova's instance \
                 directory or Ceph's configuration";
    about.warn(
[&[found.to_owned()], misses].concat().join("; "),
"until it has storage, this node is no witness and no target of a drain; list the servers in \
         `[compute] storage_server_address`, or see docs/guide/storage.md",
)
}

/// Returns the finding for one gateway's ping result.
fn gateway(node: &Node, name: &str, gateway_verdict: &GatewayVerdict) -> Finding {
    let about = Check::Gateway.about(name);
    let result = match gateway_verdict.verdict {
        Ok(result) => result,
        Err(reason) => {
            let advice = pings::advice(reason).replace("GATEWAY", name);
            return match reason {
                FailReason::NameUnresolved
                | FailReason::PathNeverSeen
                | FailReason::NeverAnswered
                | FailReason::PathChanged
                | FailReason::OwnAddress
                | FailReason::OutputBlocked => about.fail(reason.words(), advice),
                _ => about.unseen(reason.words(), advice),
            };
        }
    };
    let mut found = match gateway_verdict.address {
        Some(address) if address.to_string() != name => format!("at {address}, "),
        _ => String::new(),
    };
    let count = f64::from(node.settings().compute.ping_count);
    let answered = (1.0 - result.loss_ratio) * count;
    found += &format!("{answered:.0} of {count} probes answered");
    if let Some(rtt) = result.rtt {
        found += &format!(" in {:.2} ms", rtt.as_secs_f64() * 1000.0);
    }
    match result.status {
        GatewayStatus::Answered if result.loss_ratio == 0.0 => about.pass(found),
        GatewayStatus::Answered => about.warn(
            format!("{found}: some packet loss, within the accepted threshold"),
            "check the interface (`ip -s link`) and its switch port for errors and drops",
        ),
        other => {
            let path = gateway_verdict
                .address
                .and_then(|address| path_to(node, address));
            let interface = path.and_then(interface_name);
            let interface = interface.unwrap_or("INTERFACE".to_owned());
            let advice = other.advice().replace("INTERFACE", &interface);
            let found = format!("{}: {found}", other.words());
            about.fail(found, advice.replace("GATEWAY", name))
        }
    }
}

fn quorum_rule(gateways: &[GatewayVerdict], quorum: Quorum) -> String {
    let known = gateways.iter().filter(|gateway| gateway.has_answered);
    let known = known.count();
    let needed = quorum.needed(known);
    format!("{needed} of {known} gateways must answer (storage_quorum = {quorum})")
}

fn storage(about: About<'_>, verdict: &Result<Storage, FailReason>, rule: &str) -> Finding {
    match verdict {
        Ok(Storage::Reachable) => about.pass(format!("reachable: {rule}")),
        Ok(Storage::Lost(_)) => about.fail(
            format!("lost: {rule}"),
            "this node is reported as having lost its storage; see the gateway checks",
        ),
        Err(reason @ FailReason::NotConfigured) => about.fail(reason.words(), reason.advice()),
        Err(reason) => about.unseen(reason.words(), pings::advice(*reason)),
    }
}

/// Compares the route to a gateway with the best route seen so far.
fn path(node: &Node, name: &str, gateway: IpAddr) -> Option<Finding> {
    let about = Check::Path.about(name);
    let found = storage::check_route(gateway, &node.settings().compute, &node.memory);
    let (path, best) = found.ok()?;
    let now = interface_name(path).unwrap_or("none".to_owned());
    let is_legacy = node.memory.legacy_interface(gateway).is_some();
    let before = match best {
        Some(best) => format!(
            "it previously answered {}, from {}",
            best.directness.words(),
            best.subnet
        ),
        None if is_legacy => "it answered before the upgrade".to_owned(),
        None => "it has never answered with the current settings".to_owned(),
    };
    let how = path.route.map_or("", |route| route.directness.words());
    let compared = best
        .zip(path.route)
        .map(|(best, route)| best.compare(&route));
    let problem = match (path.state, compared) {
        (PathState::Usable, None | Some(Compared::Better | Compared::Same)) => {
            return Some(about.pass(format!("via {now}, {how}")));
        }
        (PathState::Usable | PathState::Elsewhere, _) => format!("via {now}, {how}"),
        (PathState::LinkDown, _) => format!("{now} has no link"),
        (PathState::NoRoute, _) => "no route to the gateway".to_owned(),
        (PathState::NoInterface, _) => "storage_interface does not exist".to_owned(),
        (PathState::NoAddress, _) => {
            "storage_source_address is not assigned to this node".to_owned()
        }
    };
    let advice = match (compared, best) {
        (Some(Compared::Changed), _) => FailReason::PathChanged.advice(),
        (Some(Compared::Around), _) => GatewayStatus::CameAround.advice(),
        (_, None) if !is_legacy => FailReason::PathNeverSeen.advice(),
        _ => GatewayStatus::LocalPathLost.advice(),
    };
    let advice = advice.replace("GATEWAY", &gateway.to_string());
    Some(about.fail(format!("{problem}; {before}"), advice))
}

/// Looks up the route to a gateway.
pub(super) fn path_to(node: &Node, gateway: IpAddr) -> Option<LocalPath> {
    let found = storage::check_route(gateway, &node.settings().compute, &node.memory);
    found.ok().map(|(path, ..)| path)
}

//! Checks each storage gateway, its route and the resulting verdict, using the agent's own pollster.

use std::net::IpAddr;

use ha_config::Quorum;
use ha_doctor::runner::Findings;
use ha_doctor::{Code, Finding};
use ha_model::{FailReason, GatewayStatus};

use super::{Node, pings, probes};
use crate::pollsters::ping::path::{LocalPath, PathState};
use crate::pollsters::ping::routes::interface_name;
use crate::pollsters::storage::judge::GatewayVerdict;
use crate::pollsters::storage::probes::verdict::{Storage, combine};
use crate::pollsters::storage::{self, StoragePollster, VERDICT as STORAGE_POLLSTER};
use crate::pollsters::storage_memory::{BestRoute, Compared};

/// Maximum number of poll attempts. A poll is repeated if this process's timers fired too late to give a reliable
/// verdict. That can happen on a busy machine, where an agent would just poll again a second later.
const ROUNDS_MAX: usize = 3;

/// Runs the gateway, route and storage checks.
pub(super) fn check(node: &Node, findings: &Findings) {
    let Some(source) = node.source_of(&[STORAGE_POLLSTER]) else {
        return;
    };
    let context = crate::context(&node.configuration, source, &node.memory, &node.stop);
    // A thorough pollster sends all its pings even after the first reply, which measures the packet loss.
    let mut pollster = StoragePollster::new(&context).thorough();
    let round = poll_until_on_time(&mut pollster);
    let ping_verdict = match &round {
        Ok(gateways) => pollster.ping_verdict(gateways),
        Err(reason) => Err(*reason),
    };
    // A failed round has no results for single gateways. Its reason is in `ping_verdict`.
    let gateways = round.unwrap_or_default();

    for (name, gateway) in pollster.gateways().iter().zip(&gateways) {
        if let Some(address) = gateway.address {
            findings.add(route_finding(node, address).about(name));
        }
    }
    for (name, gateway) in pollster.gateways().iter().zip(&gateways) {
        findings.add(gateway_finding(node, name, gateway).about(name));
    }

    let probe_reports = probes::run(node, &context);
    findings.extend(
        probe_reports
            .iter()
            .map(|probe| probes::finding(node, probe)),
    );

    let quorum = node.settings().compute.storage_quorum;
    let storage_verdict = combine(ping_verdict, &probe_reports, quorum);
    let rule = if probe_reports.is_empty() {
        quorum_rule(&gateways, quorum)
    } else {
        format!("by pings, services and paths (storage_quorum = {quorum})")
    };
    let is_discovery_enabled = node.configuration.settings.compute.storage_discovery;
    findings.add(match storage_verdict {
        Err(FailReason::NotConfigured) if is_discovery_enabled => {
            nothing_discovered_finding(&node.discovery_misses)
        }
        _ => storage_finding(&storage_verdict, &rule),
    });
}

/// Returns the first round whose timers were not late, out of at most [`ROUNDS_MAX`].
fn poll_until_on_time(pollster: &mut StoragePollster) -> Result<Vec<GatewayVerdict>, FailReason> {
    for _ in 0..ROUNDS_MAX {
        let round = pollster.round();
        if round != Err(FailReason::TimersLate) {
            return round;
        }
    }
    Err(FailReason::TimersLate)
}

/// Returns the finding for a node on which discovery has nothing to probe, such as one without instances.
fn nothing_discovered_finding(misses: &[String]) -> Finding {
    let found = "discovery found no shared storage that responds in the instances' disks, Nova's instance \
                 directory or Ceph's configuration";
    let mut parts = vec![found.to_owned()];
    parts.extend_from_slice(misses);
    Code::storage_undiscovered.found(parts.join("; "))
}

/// Returns the finding for one gateway's ping result.
fn gateway_finding(node: &Node, name: &str, gateway_verdict: &GatewayVerdict) -> Finding {
    let result = match gateway_verdict.verdict {
        Ok(result) => result,
        Err(reason) => return inconclusive_gateway_finding(name, reason),
    };

    // The address is shown only for a gateway that is configured by host name.
    let mut message = match gateway_verdict.address {
        Some(address) if address.to_string() != name => format!("at {address}, "),
        _ => String::new(),
    };
    let count = f64::from(node.settings().compute.ping_count);
    let answered = (1.0 - result.loss_ratio) * count;
    message += &format!("{answered:.0} of {count} probes answered");
    if let Some(rtt) = result.rtt {
        message += &format!(" in {:.2} ms", rtt.as_secs_f64() * 1000.0);
    }
    match result.status {
        GatewayStatus::Answered if result.loss_ratio == 0.0 => Code::gateway_ok.found(message),
        GatewayStatus::Answered => Code::gateway_lossy.found(format!(
            "{message}: some packet loss, within the accepted threshold"
        )),
        status => {
            let advice = advice_for_down_gateway(node, name, gateway_verdict.address, status);
            let message = format!("{}: {message}", status.words());
            Code::gateway_down.found(message).advising(advice)
        }
    }
}

/// Returns the advice for `status`, with its `GATEWAY` and `INTERFACE` placeholders filled in as far as they are known.
fn advice_for_down_gateway(
    node: &Node,
    name: &str,
    address: Option<IpAddr>,
    status: GatewayStatus,
) -> String {
    let mut advice = status.advice().to_owned();
    if let Some(address) = address
        && let Some(path) = path_to(node, address)
        && let Some(interface) = interface_name(path)
    {
        advice = advice.replace("INTERFACE", &interface);
    }
    advice.replace("GATEWAY", name)
}

/// Returns the finding for a gateway whose pings gave no result.
fn inconclusive_gateway_finding(name: &str, reason: FailReason) -> Finding {
    let code = match reason {
        FailReason::NameUnresolved
        | FailReason::PathNeverSeen
        | FailReason::NeverAnswered
        | FailReason::PathChanged
        | FailReason::OwnAddress
        | FailReason::OutputBlocked => Code::gateway_unusable,
        _ => Code::gateway_unchecked,
    };
    let advice = pings::advice(reason).replace("GATEWAY", name);
    code.found(reason.words()).advising(advice)
}

/// Describes the quorum, such as "2 of 3 gateways must answer".
fn quorum_rule(gateways: &[GatewayVerdict], quorum: Quorum) -> String {
    // A gateway that has never answered is excluded from the quorum.
    let known = gateways
        .iter()
        .filter(|gateway| gateway.has_answered)
        .count();
    let needed = quorum.needed(known);
    format!("{needed} of {known} gateways must answer (storage_quorum = {quorum})")
}

/// Returns the finding for the overall storage verdict. `rule` describes how the verdict was reached.
fn storage_finding(verdict: &Result<Storage, FailReason>, rule: &str) -> Finding {
    match verdict {
        Ok(Storage::Reachable) => Code::storage_reachable.found(format!("reachable: {rule}")),
        Ok(Storage::Lost(_)) => Code::storage_unreachable.found(format!("lost: {rule}")),
        Err(reason @ FailReason::NotConfigured) => Code::storage_unconfigured
            .found(reason.words())
            .advising(reason.advice()),
        Err(reason) => Code::storage_unchecked
            .found(reason.words())
            .advising(pings::advice(*reason)),
    }
}

/// Compares the route to a gateway with the best route seen so far.
fn route_finding(node: &Node, gateway: IpAddr) -> Finding {
    let lookup = storage::check_route(gateway, &node.settings().compute, &node.memory);
    let (path, best) = match lookup {
        Ok(path_and_best) => path_and_best,
        Err(error) => {
            return Code::route_unchecked
                .found(error.to_string())
                .filling("GATEWAY", gateway);
        }
    };
    let current_route = describe_path(path);
    let comparison = match (best, path.route) {
        (Some(best), Some(route)) => Some(best.compare(&route)),
        _ => None,
    };
    let deviates_from_best = matches!(comparison, Some(Compared::Around | Compared::Changed));
    if path.state == PathState::Usable && !deviates_from_best {
        return Code::route_ok.found(current_route);
    }

    // An older release saved only the interface on which a gateway answered, and no route.
    let answered_before_upgrade = node.memory.legacy_interface(gateway).is_some();
    let has_ever_answered = best.is_some() || answered_before_upgrade;
    let (code, advice) = match comparison {
        Some(Compared::Changed) => (Code::route_changed, FailReason::PathChanged.advice()),
        // The traffic goes around the storage network, for example over the default route.
        Some(Compared::Around) => (Code::route_indirect, GatewayStatus::CameAround.advice()),
        _ if has_ever_answered => (Code::route_lost, GatewayStatus::LocalPathLost.advice()),
        _ => (Code::route_never_seen, FailReason::PathNeverSeen.advice()),
    };
    let history = describe_history(best, answered_before_upgrade);
    let finding = code.found(format!("{current_route}; {history}"));
    finding.advising(advice).filling("GATEWAY", gateway)
}

/// Describes the current route to a gateway, or why there is no working one.
fn describe_path(path: LocalPath) -> String {
    let interface = interface_name(path).unwrap_or("none".to_owned());
    match path.state {
        PathState::Usable | PathState::Elsewhere => {
            let route_kind = path.route.map_or("", |route| route.directness.words());
            format!("via {interface}, {route_kind}")
        }
        PathState::LinkDown => format!("{interface} has no link"),
        PathState::NoRoute => "no route to the gateway".to_owned(),
        PathState::NoInterface => "storage_interface does not exist".to_owned(),
        PathState::NoAddress => "storage_source_address is not assigned to this node".to_owned(),
    }
}

/// Describes whether a gateway has answered in the past, and over which route.
fn describe_history(best: Option<BestRoute>, answered_before_upgrade: bool) -> String {
    match best {
        Some(best) => format!(
            "it previously answered {}, from {}",
            best.directness.words(),
            best.subnet
        ),
        None if answered_before_upgrade => "it answered before the upgrade".to_owned(),
        None => "it has never answered with the current settings".to_owned(),
    }
}

/// Looks up the route to a gateway.
pub(super) fn path_to(node: &Node, gateway: IpAddr) -> Option<LocalPath> {
    let lookup = storage::check_route(gateway, &node.settings().compute, &node.memory);
    lookup.ok().map(|(path, ..)| path)
}

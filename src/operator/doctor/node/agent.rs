//! Checks the running agent: readiness, ICMP permission, receive buffer size and self-fencing.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use nix::sys::socket::{getsockopt, setsockopt, sockopt};

use super::Node;
use super::user::{AgentUser, NET_ADMIN, NET_RAW};
use crate::agent::pollsters::hosts;
use crate::agent::pollsters::hosts::list::HostAddress;
use crate::agent::pollsters::ping::icmp::{Family, SocketKind};
use crate::agent::pollsters::ping::socket::RECEIVE_BUFFER;
use crate::agent::pollsters::storage::VERDICT;
use crate::agent::self_fencing;
use crate::model::FailReason;
use crate::operator::doctor::{Check, Finding, ready};

/// Number of receive buffer bytes that the kernel accounts for one small packet.
const REPLY_BYTES: usize = 768;

/// Runs the agent checks.
pub(super) fn check(node: &Node) -> Vec<Finding> {
    let mut findings = readiness(node);
    let addresses = pinged(node);
    let families: BTreeSet<Family> = addresses.iter().copied().map(Family::of).collect();
    findings.extend(families.into_iter().map(|family| permission(node, family)));
    findings.extend(buffer(node, addresses.len()));
    if let Some(plan) = self_fencing::plan(&node.configuration.pipeline, node.settings()) {
        let about = Check::SelfFencing.itself();
        let advice = "see the requirements in docs/guide/self-fencing.md";
        findings.push(match plan {
            Ok(plan) => about.pass(plan),
            Err(why_not) => about.fail(why_not, advice),
        });
    }
    findings
}

/// Returns one finding per problem in the agent's `/readyz`. If there are no such problems, returns a single finding
/// that reports whether the agent is running.
fn readiness(node: &Node) -> Vec<Finding> {
    let about = Check::Agent.itself();
    let listens = node.settings().agent.http_listen;
    let answer = listens.map(|address| (address, ready::readiness_problems(address)));
    vec![match (answer, node.user(about)) {
        (Some((_, Ok(lines))), _) if !lines.is_empty() => {
            let line = |line: &String| about.fail(line, advice_for_line(line));
            return lines.iter().map(line).collect();
        }
        (Some((address, Ok(_))), Ok(user)) if user.pid.is_none() => about.warn(
            format!("an agent is ready at {address}, but it does not use this state_path"),
            "run the check with the same configuration files as the running agent",
        ),
        (Some((_, Ok(_))), Ok(user)) => about.pass(format!("{user} is ready")),
        (Some((address, Ok(_))), Err(_)) => about.pass(format!("an agent is ready at {address}")),
        (_, Err(unseen)) => unseen,
        (_, Ok(user)) if user.pid.is_none() => about.warn(
            "no agent is running with this state_path",
            "start ceilometer-polling-ha",
        ),
        (Some((address, Err(error))), Ok(user)) => about.unseen(
            format!("{user} is running, but the readiness request to {address} failed: {error}"),
            "check the agent's log: the port in `[agent] http_listen` may have been in use at startup",
        ),
        (None, Ok(user)) => about.pass(format!("{user} is running; /readyz is disabled")),
    }]
}

/// Returns the advice for a line of `/readyz`.
fn advice_for_line(line: &str) -> &'static str {
    let mut reasons = FailReason::ALL.iter();
    let reason = reasons.find(|reason| line.contains(&format!(": {reason} for ")));
    reason.map_or(
        "see the /readyz messages in docs/guide/troubleshooting.md",
        |reason| reason.advice(),
    )
}

/// Every address that the agent pings.
fn pinged(node: &Node) -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    if node.source_of(&[VERDICT]).is_some() {
        let configured = node.settings().compute.storage_server_address.iter();
        addresses.extend(configured.flat_map(|gateway| node.memory.addresses_of(gateway)));
    }
    if let Some(source) = node.source_of(&[hosts::NAME]) {
        let targets = source.resources.iter();
        let targets = targets.filter_map(|url| HostAddress::from_url(url).ok());
        addresses.extend(targets.map(|target| target.address));
    }
    addresses
}

fn permission(node: &Node, family: Family) -> Finding {
    let about = Check::Icmp.about(match family {
        Family::V4 => "IPv4",
        Family::V6 => "IPv6",
    });
    let user = match node.user(about) {
        Ok(user) => user,
        Err(unseen) => return unseen,
    };
    match kind_for(user) {
        Some(SocketKind::Datagram) => about.pass(format!(
            "net.ipv4.ping_group_range allows unprivileged ICMP for {user}"
        )),
        Some(SocketKind::Raw) => about.pass(format!("CAP_NET_RAW allows ICMP for {user}")),
        None => about.fail(
            format!("ICMP is not permitted for {user}: neither a group within net.ipv4.ping_group_range nor CAP_NET_RAW"),
            FailReason::NoPermission.advice(),
        ),
    }
}

/// Returns the kind of ICMP socket that the agent may open. The rules are the same for IPv4 and IPv6.
fn kind_for(user: &AgentUser) -> Option<SocketKind> {
    let range = fs::read_to_string("/proc/sys/net/ipv4/ping_group_range").unwrap_or_default();
    let mut ends = range.split_whitespace().filter_map(|end| end.parse().ok());
    let range = ends.next().zip(ends.next());
    if range.is_some_and(|(first, last)| user.is_in_group(first..=last)) {
        return Some(SocketKind::Datagram);
    }
    user.has(NET_RAW).then_some(SocketKind::Raw)
}

/// Checks that the receive buffer can hold all replies of one poll, even if the agent reads none of them during the
/// poll.
fn buffer(node: &Node, addresses: usize) -> Option<Finding> {
    let replies = addresses * usize::from(node.settings().compute.ping_count);
    let about = Check::Buffer.itself();
    if replies == 0 {
        return None;
    }
    let user = match node.user(about) {
        Ok(user) => user,
        Err(unseen) => return Some(unseen),
    };
    let granted = match user.has(NET_ADMIN) {
        true => Ok(RECEIVE_BUFFER * 2),
        false => granted(),
    };
    Some(match granted {
        Err(error) => about.unseen(error.to_string(), FailReason::NoBuffers.advice()),
        Ok(bytes) => {
            let capacity = bytes / REPLY_BYTES;
            let found = format!(
                "the ICMP receive buffer of {user} is {bytes} bytes: room for {capacity} replies, one poll needs {replies}"
            );
            about.warn_if(
                replies > capacity,
                found,
                FailReason::ReceiveOverflow.advice(),
            )
        }
    })
}

/// Returns the receive buffer size that an ICMP socket gets without `CAP_NET_ADMIN`: the requested size, capped by
/// `net.core.rmem_max` and doubled by the kernel.
fn granted() -> io::Result<usize> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    setsockopt(&socket, sockopt::RcvBuf, &RECEIVE_BUFFER)?;
    Ok(getsockopt(&socket, sockopt::RcvBuf)?)
}

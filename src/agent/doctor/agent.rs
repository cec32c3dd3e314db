//! Checks the running agent: readiness, ICMP permission, receive buffer size and self-fencing.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use ha_doctor::runner::Findings;
use ha_doctor::{Check, Code, Finding, ready};
use ha_model::FailReason;
use nix::sys::socket::{getsockopt, setsockopt, sockopt};

use super::Node;
use super::user::{AgentUser, NET_ADMIN, NET_RAW};
use crate::pollsters::hosts;
use crate::pollsters::hosts::list::HostAddress;
use crate::pollsters::ping::icmp::{Family, SocketKind};
use crate::pollsters::ping::socket::RECEIVE_BUFFER;
use crate::pollsters::storage::VERDICT as STORAGE_POLLSTER;
use crate::self_fencing;

/// Number of receive buffer bytes that the kernel accounts for one small packet.
const REPLY_BYTES: usize = 768;

/// Runs the agent checks.
pub(super) fn check(node: &Node, findings: &Findings) {
    findings.extend(check_readiness(node));
    let addresses = pinged_addresses(node);
    let families: BTreeSet<Family> = addresses.iter().copied().map(Family::of).collect();
    for family in families {
        findings.add(check_icmp_permission(node, family));
    }
    findings.extend(check_receive_buffer(node, addresses.len()));
    if let Some(plan) = self_fencing::plan(&node.configuration.pipeline, node.settings()) {
        findings.add(match plan {
            Ok(plan) => Code::self_fencing_ok.found(plan),
            Err(why_not) => Code::self_fencing_unusable.found(why_not),
        });
    }
}

/// Returns one finding per problem in the agent's `/readyz`. If there are no such problems, returns a single finding
/// that reports whether the agent is running.
fn check_readiness(node: &Node) -> Vec<Finding> {
    let Some(address) = node.settings().agent.http_listen else {
        return vec![match running_agent(node) {
            Ok(agent) => {
                Code::agent_running.found(format!("{agent} is running; /readyz is disabled"))
            }
            Err(why_not) => *why_not,
        }];
    };
    match ready::readiness_problems(address) {
        Ok(problems) if problems.is_empty() => vec![diagnose_ready_agent(node, address)],
        Ok(problems) => problems
            .iter()
            .map(|line| diagnose_readyz_line(line))
            .collect(),
        Err(error) => vec![match running_agent(node) {
            Ok(agent) => Code::agent_unchecked.found(format!(
                "{agent} is running, but the readiness request to {address} failed: {error}"
            )),
            Err(why_not) => *why_not,
        }],
    }
}

/// Returns the finding for an agent that is ready at `address`. It may belong to another configuration.
fn diagnose_ready_agent(node: &Node, address: SocketAddr) -> Finding {
    match node.user(Check::Agent) {
        Ok(user) if user.is_agent_running() => Code::agent_ready.found(format!("{user} is ready")),
        Ok(_) => Code::agent_elsewhere.found(format!(
            "an agent is ready at {address}, but it does not use this state_path"
        )),
        Err(_) => Code::agent_ready.found(format!("an agent is ready at {address}")),
    }
}

/// Returns the agent that holds the lock file. Otherwise returns the finding that none does, or that this is unknown.
fn running_agent(node: &Node) -> Result<&AgentUser, Box<Finding>> {
    let user = node.user(Check::Agent)?;
    if !user.is_agent_running() {
        let found = "no agent is running with this state_path";
        return Err(Box::new(Code::agent_not_running.found(found)));
    }
    Ok(user)
}

/// Reports a line of `/readyz`. A line of the form `SUBJECT: REASON_CODE …` gets the advice for that reason code.
fn diagnose_readyz_line(line: &str) -> Finding {
    let finding = Code::agent_unready.found(line);
    let Some((_subject, details)) = line.split_once(": ") else {
        return finding;
    };
    let first_word = details.split(' ').next().unwrap_or_default();
    match FailReason::ALL
        .iter()
        .find(|reason| reason.as_str() == first_word)
    {
        Some(reason) => finding.advising(reason.advice()),
        None => finding,
    }
}

/// Every address that the agent pings.
fn pinged_addresses(node: &Node) -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    if node.source_of(&[STORAGE_POLLSTER]).is_some() {
        for gateway in &node.settings().compute.storage_server_address {
            addresses.extend(node.memory.addresses_of(gateway));
        }
    }
    if let Some(source) = node.source_of(&[hosts::NAME]) {
        for url in &source.resources {
            if let Ok(target) = HostAddress::from_url(url) {
                addresses.push(target.address);
            }
        }
    }
    addresses
}

/// Checks that the agent's user may open an ICMP socket for this address family.
fn check_icmp_permission(node: &Node, family: Family) -> Finding {
    let finding = match node.user(Check::Icmp) {
        Ok(user) => diagnose_icmp_permission(user),
        Err(unchecked) => *unchecked,
    };
    finding.about(match family {
        Family::V4 => "IPv4",
        Family::V6 => "IPv6",
    })
}

fn diagnose_icmp_permission(user: &AgentUser) -> Finding {
    match permitted_socket_kind(user) {
        Some(SocketKind::Datagram) => Code::icmp_permitted.found(format!(
            "net.ipv4.ping_group_range allows unprivileged ICMP for {user}"
        )),
        Some(SocketKind::Raw) => {
            Code::icmp_permitted.found(format!("CAP_NET_RAW allows ICMP for {user}"))
        }
        None => {
            let found = format!(
                "ICMP is not permitted for {user}: neither a group within net.ipv4.ping_group_range nor CAP_NET_RAW"
            );
            Code::icmp_denied
                .found(found)
                .advising(FailReason::NoPermission.advice())
        }
    }
}

/// Returns the kind of ICMP socket that the agent may open. The rules are the same for IPv4 and IPv6.
fn permitted_socket_kind(user: &AgentUser) -> Option<SocketKind> {
    let range = fs::read_to_string("/proc/sys/net/ipv4/ping_group_range").unwrap_or_default();
    let mut bounds = range.split_whitespace().filter_map(|end| end.parse().ok());
    if let Some(first) = bounds.next()
        && let Some(last) = bounds.next()
        && user.is_in_group(first..=last)
    {
        return Some(SocketKind::Datagram);
    }
    user.has(NET_RAW).then_some(SocketKind::Raw)
}

/// Checks that the receive buffer can hold all replies of one poll, even if the agent reads none of them during the
/// poll.
fn check_receive_buffer(node: &Node, address_count: usize) -> Option<Finding> {
    let replies = address_count * usize::from(node.settings().compute.ping_count);
    if replies == 0 {
        return None;
    }
    let user = match node.user(Check::Buffer) {
        Ok(user) => user,
        Err(unchecked) => return Some(*unchecked),
    };
    // With `CAP_NET_ADMIN`, `net.core.rmem_max` does not apply. The kernel doubles the requested size.
    let granted = if user.has(NET_ADMIN) {
        Ok(RECEIVE_BUFFER * 2)
    } else {
        unprivileged_buffer_bytes()
    };
    Some(match granted {
        Ok(bytes) => diagnose_buffer_size(user, bytes, replies),
        Err(error) => Code::icmp_buffer_unchecked
            .found(error.to_string())
            .advising(FailReason::NoBuffers.advice()),
    })
}

fn diagnose_buffer_size(user: &AgentUser, bytes: usize, replies: usize) -> Finding {
    let capacity = bytes / REPLY_BYTES;
    let message = format!(
        "the ICMP receive buffer of {user} is {bytes} bytes: room for {capacity} replies, one poll needs {replies}"
    );
    if replies > capacity {
        Code::icmp_buffer_small
            .found(message)
            .advising(FailReason::ReceiveOverflow.advice())
    } else {
        Code::icmp_buffer_ok.found(message)
    }
}

/// Returns the receive buffer size that an ICMP socket gets without `CAP_NET_ADMIN`: the requested size, capped by
/// `net.core.rmem_max` and doubled by the kernel.
fn unprivileged_buffer_bytes() -> io::Result<usize> {
    // The cap is the same for every socket, so ask with a UDP socket, which needs no permission.
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    setsockopt(&socket, sockopt::RcvBuf, &RECEIVE_BUFFER)?;
    Ok(getsockopt(&socket, sockopt::RcvBuf)?)
}

//! Drives one probe round on ICMP sockets, blocking the calling thread until it completes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::time::Duration;

use ha_model::FailReason;
use ha_support::clock;
use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::time::TimeSpec;

use super::icmp::Family;
use super::round::{BURST, Plan, ProbeRound, ProbeTally, ProbeTarget, SendFault};
use super::socket::{IcmpSocket, reason_of};

/// The results of a probe round.
#[derive(Debug, Clone, PartialEq)]
pub struct ProbeResults {
    /// The probe results of each target, in order.
    pub tallies: Vec<ProbeTally>,
    /// The reason why all results of the round must be discarded, if any.
    pub void: Option<FailReason>,
}

/// Probes all targets concurrently. `sources` holds the optional source address for each address family.
pub fn probe(plan: Plan, targets: Vec<ProbeTarget>, sources: &[IpAddr]) -> ProbeResults {
    run(plan, targets, sources, None)
}

/// Runs one round. With `packet_bytes`, sends unfragmentable packets of that size instead of small ones.
pub(super) fn run(
    plan: Plan,
    targets: Vec<ProbeTarget>,
    sources: &[IpAddr],
    packet_bytes: Option<usize>,
) -> ProbeResults {
    let mut sockets = Sockets::open(&targets, sources, packet_bytes);
    let mut round = ProbeRound::new(plan, targets, clock::now());
    loop {
        send_due(&mut round, &sockets);
        // Read the clock before the socket, so that every reply that had arrived by `now` is processed before the round
        // can end. Otherwise a process pause between the two would leave replies unread and the target marked as down.
        let now = clock::now();
        // This marks the round as late if the thread has overslept.
        round.looked_at(now);
        sockets.drain(&mut round);
        if round.is_over(now) {
            break;
        }
        let wake_at = round.wake_at();
        if now < wake_at {
            sockets.wait(wake_at - now);
        }
    }
    ProbeResults {
        tallies: round.tallies(),
        void: sockets.void_reason(&round),
    }
}

/// Sends the probes that are due, at most [`BURST`] of them.
fn send_due(round: &mut ProbeRound, sockets: &Sockets) {
    let mut now = clock::now();
    for _ in 0..BURST {
        round.looked_at(now);
        let Some((target, seq)) = round.due(now) else {
            return;
        };
        match sockets.send(target, seq) {
            Ok(()) => round.sent(now),
            Err(fault) => round.not_sent(fault),
        }
        // If the process was paused during the send, the round-trip time would be inflated. Treat the send as a wake-up
        // that was due at `now`, so that a long pause marks the round as late and its results are discarded.
        let after = clock::now();
        round.woke(now, after);
        now = after;
    }
}

/// The sockets of one round: one for each family that has a target. If a socket could not be opened, each probe of that
/// family fails with the stored reason.
struct Sockets(BTreeMap<Family, Result<IcmpSocket, FailReason>>);

impl Sockets {
    fn open(targets: &[ProbeTarget], sources: &[IpAddr], packet_bytes: Option<usize>) -> Self {
        let families: BTreeSet<Family> = targets
            .iter()
            .map(|target| Family::of(target.address))
            .collect();
        let open = |family| (family, open_socket(family, sources, packet_bytes));
        Sockets(families.into_iter().map(open).collect())
    }

    /// Returns the sockets that were opened successfully.
    fn opened(&self) -> impl Iterator<Item = &IcmpSocket> {
        self.0.values().flatten()
    }

    fn send(&self, target: ProbeTarget, seq: u16) -> Result<(), SendFault> {
        match self.0.get(&Family::of(target.address)) {
            Some(Ok(socket)) => socket.send(target.address, target.interface, seq),
            Some(Err(reason)) => Err(SendFault::Ours(*reason)),
            // Cannot happen, because `open` covers the family of every target.
            None => Err(SendFault::Ours(FailReason::SystemError)),
        }
    }

    /// Passes all replies and ICMP errors that have arrived to the round.
    fn drain(&mut self, round: &mut ProbeRound) {
        let mut replies = Vec::new();
        for socket in self.0.values_mut().flatten() {
            socket.drain(&mut replies);
        }
        for (reply, arrived) in replies {
            round.heard(reply, arrived);
        }
    }

    /// Sleeps until something arrives, at most for `limit`.
    fn wait(&self, limit: Duration) {
        let mut fds: Vec<PollFd<'_>> = self
            .opened()
            .map(|socket| PollFd::new(socket.socket.as_fd(), PollFlags::POLLIN))
            .collect();
        // An interrupted or failed sleep only causes an early check.
        let _ = ppoll(&mut fds, Some(TimeSpec::from_duration(limit)), None);
    }

    /// Returns why the round's results must be discarded, if they must.
    fn void_reason(&self, round: &ProbeRound) -> Option<FailReason> {
        if round.is_late {
            return Some(FailReason::TimersLate);
        }
        // A dropped reply would look like packet loss on the network.
        let has_dropped = self.opened().any(|socket| socket.dropped > 0);
        has_dropped.then_some(FailReason::ReceiveOverflow)
    }
}

fn open_socket(
    family: Family,
    sources: &[IpAddr],
    packet_bytes: Option<usize>,
) -> Result<IcmpSocket, FailReason> {
    let mut socket = IcmpSocket::open(family)?;
    if let Some(source) = sources.iter().find(|source| Family::of(**source) == family) {
        socket.source = *source;
    }
    if let Some(bytes) = packet_bytes {
        socket
            .fill_up_to(bytes)
            .map_err(|errno| reason_of("padding a probe", errno))?;
    }
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use nix::sched::{CloneFlags, unshare};
    use nix::sys::socket::{setsockopt, sockopt};

    use super::*;
    use crate::pollsters::ping::icmp::SocketKind;

    /// Opens a real ICMP socket, and so needs root or a group within net.ipv4.ping_group_range.
    #[test]
    fn receive_buffer_overflow_invalidates_the_probe_round() {
        if overflow_voids_the_round() == SocketKind::Raw
            && unshare(CloneFlags::CLONE_NEWNET).is_ok()
        {
            // When running as root, repeat the test with an unprivileged socket, which reports dropped packets
            // differently.
            let allow = "ip link set lo up && echo 0 0 >/proc/sys/net/ipv4/ping_group_range";
            let mut shell = std::process::Command::new("sh");
            assert!(shell.args(["-c", allow]).status().unwrap().success());
            assert_eq!(overflow_voids_the_round(), SocketKind::Datagram);
        }
    }

    /// Checks that a receive overflow voids the round, and returns the kind of socket tested.
    fn overflow_voids_the_round() -> SocketKind {
        let plan = Plan {
            count: 1,
            spacing: Duration::from_millis(10),
            timeout: Duration::from_millis(500),
            enough: 1,
        };
        let target = ProbeTarget {
            address: "127.0.0.1".parse().unwrap(),
            interface: 1,
            is_well: false,
        };
        let mut sockets = Sockets::open(&[target], &[], None);
        let mut round = ProbeRound::new(plan, vec![target], clock::now());
        assert_eq!(sockets.void_reason(&round), None);
        // The minimum buffer size holds only a few replies.
        let socket = sockets.0[&Family::V4].as_ref().unwrap();
        let kind = socket.kind;
        setsockopt(&socket.socket, sockopt::RcvBuf, &1).unwrap();
        for seq in 0..64 {
            sockets.send(target, seq).unwrap();
        }
        sockets.drain(&mut round);
        // The kernel reports the drop count with the next packet.
        sockets.send(target, 64).unwrap();
        sockets.drain(&mut round);
        assert_eq!(
            sockets.void_reason(&round),
            Some(FailReason::ReceiveOverflow)
        );
        kind
    }
}

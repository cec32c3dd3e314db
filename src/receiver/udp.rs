//! The UDP socket: a large receive buffer, the kernel's own count of drops, and a loop that only
//! receives, verifies and hands over.

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, SockaddrStorage, getsockopt, recvmsg, setsockopt, sockopt,
};
use nix::sys::time::TimeValLike;

use super::delay::Delays;
use super::health::ReceiverHealth;
use super::intake::{Inlet, Lost};
use super::lines::{Lines, Load, Sender};
use super::verdicts::Verdicts;
use crate::clock;
use crate::config::RECEIVE_BUFFER;
use crate::log::now_and_then;
use crate::metrics::metrics;
use crate::model::{Shared, UtcTime};
use crate::wire::{self, Verifier, Via};

/// The transport, in labels.
pub const TRANSPORT: &str = "udp";

metrics! {
    /// What the UDP socket has.
    METRICS:
    DATAGRAMS = Counter::new("ceilometer_ha_datagrams_total", &["transport"], "Datagrams received");
    DROPPED = Counter::new("ceilometer_ha_datagrams_dropped_total", &["transport"],
        "Datagrams that were dropped unread: more came than can be read and stored, the kernel's buffer was full, or their address sent more than its share");
    ERRORS = Counter::new("ceilometer_ha_receive_errors_total", &["transport"],
        "Times that the kernel failed to hand a datagram over");
    BUFFER = Gauge::new("ceilometer_ha_receive_buffer_bytes", &[],
        "The receive buffer that the kernel granted");
}

/// The largest datagram there is.
const DATAGRAM_MAX: usize = 65_536;
/// What a host says of its storage at once, if it has no more than eight gateways.
const USUAL_MAX: usize = 16_384;
/// How long a datagram may have waited unread among those of a crowd. Then more come than can be read or stored, and others
/// are dropped.
const LATE_AFTER: Duration = Duration::from_secs(1);
/// How long, once it is time to stop, what the kernel has taken in already is still read. The whole
/// buffer takes half a second; more comes only from somebody who doesn't stop sending, and is lost.
const DRAIN_MAX: Duration = Duration::from_secs(2);
/// How many datagrams are read ahead before some are verified, so that the kernel drops none where more come than can be.
const READ_AHEAD: usize = 256;
/// How many are verified before more are read.
const VERIFIED_AT_ONCE: usize = 16;
/// Datagrams that may wait unverified, and their bytes: as much as the kernel's buffer holds. Who floods fills no more than a
/// share of it; where all of it is full, whatever comes is lost.
const UNREAD_MAX: usize = 65_536;
/// Their bytes; beyond it likewise.
const UNREAD_BYTES_MAX: usize = 16 << 20;
/// How many of one address are verified before the next one's. What a host says in a second stays together: in several
/// batches it would cost several times as much.
const TURN: usize = 8;
/// Who has more than so many datagrams unread floods: no agent says as much in several seconds. He waits for himself, and
/// nobody is dropped for him.
const FLOOD: usize = 256;
/// How many addresses at least a crowd has. What fewer sent and waits came all at once, and is read all the same.
const CROWD: usize = 16;
/// How long a stop may go unnoticed on a quiet socket.
const STOP_CHECK: Duration = Duration::from_millis(100);

/// An open socket.
pub struct UdpReceiver {
    socket: UdpSocket,
    local: SocketAddr,
    control: Vec<u8>,
    dropped: u32,
    /// The address of [`UdpReceiver::own_sender`].
    own: Option<SocketAddr>,
}

impl UdpReceiver {
    /// Receives from a bound socket, and asks for the large buffer: with CAP_NET_ADMIN the kernel grants it, without it
    /// gives up to `net.core.rmem_max`.
    pub fn new(socket: UdpSocket) -> io::Result<Self> {
        let local = socket.local_addr()?;
        if setsockopt(&socket, sockopt::RcvBufForce, &RECEIVE_BUFFER).is_err() {
            setsockopt(&socket, sockopt::RcvBuf, &RECEIVE_BUFFER)?;
        }
        setsockopt(&socket, sockopt::RxqOvfl, &1)?;
        // What waits in the buffer while we are stopped is as old as it is.
        setsockopt(&socket, sockopt::ReceiveTimestampns, &true)?;
        // A socket that takes what comes to any address learns of each datagram to which it came.
        match local.ip() {
            IpAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?,
            IpAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?,
        }
        socket.set_read_timeout(Some(STOP_CHECK))?;
        Ok(UdpReceiver {
            local,
            socket,
            control: nix::cmsg_space!(u32, libc::in_pktinfo, libc::in6_pktinfo, libc::timespec),
            dropped: 0,
            own: None,
        })
    }

    /// A socket that sends signs of life to this one, and never waits.
    pub fn own_sender(&mut self) -> io::Result<UdpSocket> {
        let mut to = self.local;
        match to.ip() {
            IpAddr::V4(any) if any.is_unspecified() => to.set_ip(Ipv4Addr::LOCALHOST.into()),
            IpAddr::V6(any) if any.is_unspecified() => to.set_ip(Ipv6Addr::LOCALHOST.into()),
            _ => {}
        }
        let mut from = to;
        from.set_port(0);
        let socket = UdpSocket::bind(from)?;
        socket.connect(to)?;
        socket.set_nonblocking(true)?;
        self.own = socket.local_addr().ok();
        Ok(socket)
    }

    /// Where it listens.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Says where it listens, and what buffer the kernel granted, as it counts it.
    pub fn tell(&self) {
        let (address, wanted_bytes) = (self.local, RECEIVE_BUFFER);
        let buffer_bytes = getsockopt(&self.socket, sockopt::RcvBuf).unwrap_or(0);
        BUFFER.set(&[], buffer_bytes);
        tracing::info!(%address, buffer_bytes, "listening for UDP");
        if buffer_bytes < wanted_bytes {
            tracing::warn!(
                buffer_bytes,
                wanted_bytes,
                "the receive buffer is small, bursts may be lost: raise net.core.rmem_max or grant CAP_NET_ADMIN"
            );
        }
    }

    /// Receives until `stop`, and then what the kernel still holds. Blocks its thread. Each datagram is
    /// verified with what holds when its turn comes.
    pub fn run(
        mut self,
        verifier: &Shared<Verifier>,
        out: &Inlet,
        health: &ReceiverHealth,
        stop: &AtomicBool,
    ) {
        let mut buffer = vec![0; DATAGRAM_MAX];
        let mut reader = Reader::new(verifier, out, health);
        let mut deadline = None;
        while deadline.is_none_or(|deadline| clock::now() < deadline) {
            if deadline.is_none() && stop.load(Ordering::Relaxed) {
                deadline = Some(clock::now() + DRAIN_MAX);
            }
            let now = clock::now();
            let is_congested = deadline.is_none() && out.is_congested(now);
            for n in 0..READ_AHEAD {
                let has_time = reader.unread.is_empty() || is_congested;
                let flags = match n == 0 && has_time && deadline.is_none() {
                    true => MsgFlags::empty(),
                    false => MsgFlags::MSG_DONTWAIT,
                };
                let Some(arrived) = self.next(&mut buffer, flags, health) else {
                    break;
                };
                reader.keep(buffer.get(..arrived.length).unwrap_or_default(), arrived);
            }
            if reader.unread.is_empty() && deadline.is_some() {
                return;
            }
            if !is_congested {
                reader.verify_some();
            }
        }
        let datagrams = reader.unread.load().count;
        if datagrams > 0 {
            DROPPED.add(&[TRANSPORT], datagrams);
            tracing::error!(
                datagrams,
                "datagrams not read before the time to stop was up"
            );
        }
    }

    /// The next datagram; None if there is none now.
    fn next(
        &mut self,
        buffer: &mut [u8],
        flags: MsgFlags,
        health: &ReceiverHealth,
    ) -> Option<Arrived> {
        match self.receive(buffer, flags, health) {
            Ok(arrived) => Some(arrived),
            Err(Errno::EAGAIN | Errno::EINTR) => None,
            Err(errno) => {
                ERRORS.inc(&[TRANSPORT]);
                if let Some(kept_back) = now_and_then("receive_failed", "", clock::now()) {
                    let error = io::Error::from(errno);
                    tracing::warn!(%error, kept_back, "receiving failed");
                }
                None
            }
        }
    }

    fn receive(
        &mut self,
        buffer: &mut [u8],
        flags: MsgFlags,
        health: &ReceiverHealth,
    ) -> nix::Result<Arrived> {
        let mut parts = [IoSliceMut::new(buffer)];
        let fd = self.socket.as_raw_fd();
        let message = recvmsg::<SockaddrStorage>(fd, &mut parts, Some(&mut self.control), flags)?;
        let mut to = self.local;
        let mut at = None;
        for control in message.cmsgs().into_iter().flatten() {
            match control {
                ControlMessageOwned::RxqOvfl(total) if total != self.dropped => {
                    let datagrams = total.wrapping_sub(self.dropped);
                    self.dropped = total;
                    DROPPED.add(&[TRANSPORT], datagrams);
                    let now = clock::now();
                    health.dropped_unread(now);
                    if let Some(kept_back) = now_and_then("kernel_dropped", "", now) {
                        tracing::warn!(
                            datagrams,
                            kept_back,
                            "the kernel dropped datagrams: the receive buffer was full"
                        );
                    }
                }
                ControlMessageOwned::Ipv4PacketInfo(info) => {
                    to.set_ip(Ipv4Addr::from(info.ipi_addr.s_addr.to_ne_bytes()).into());
                }
                ControlMessageOwned::Ipv6PacketInfo(info) => {
                    to.set_ip(Ipv6Addr::from(info.ipi6_addr.s6_addr).into());
                }
                ControlMessageOwned::ScmTimestampns(stamp) => {
                    at = Some(UtcTime::from_unix_micros(stamp.num_microseconds()));
                }
                _ => {}
            }
        }
        let from = message.address.as_ref().and_then(address_of);
        Ok(Arrived {
            length: message.bytes,
            is_own: from.is_some() && from == self.own,
            from,
            to,
            at,
            read_at: clock::now(),
        })
    }
}

/// A datagram in the buffer.
#[derive(Debug, Clone, Copy)]
struct Arrived {
    length: usize,
    from: Option<SocketAddr>,
    /// Whether it was sent by this process.
    is_own: bool,
    /// The address of ours that it was sent to.
    to: SocketAddr,
    /// When the kernel got it, by our wall clock.
    at: Option<UtcTime>,
    /// When it was taken from the kernel.
    read_at: Instant,
}

/// Verifies datagrams, those of each address in its turn.
struct Reader<'a> {
    verifier: &'a Shared<Verifier>,
    out: &'a Inlet,
    health: &'a ReceiverHealth,
    verdicts: Verdicts,
    datagrams: prometheus::Counter,
    /// What was taken from the kernel and isn't verified yet. The kernel would drop whatever comes once its buffer is full;
    /// here whoever sends most loses his own.
    unread: Lines<(Arrived, Vec<u8>)>,
    delays: Delays,
}

impl<'a> Reader<'a> {
    fn new(verifier: &'a Shared<Verifier>, out: &'a Inlet, health: &'a ReceiverHealth) -> Self {
        Reader {
            verifier,
            out,
            health,
            verdicts: Verdicts::of(TRANSPORT),
            datagrams: DATAGRAMS.one(&[TRANSPORT]),
            unread: unread(),
            delays: Delays::default(),
        }
    }

    fn keep(&mut self, datagram: &[u8], arrived: Arrived) {
        let sender = self.sender(&arrived);
        let free = self.unread.free();
        // However small it is: where there is only room for small ones, every host loses what it says of its storage.
        if (free.count == 0 || free.bytes < USUAL_MAX) && !self.is_flooded_by(sender) {
            self.shed(arrived.read_at);
        }
        let kept = (arrived, datagram.to_vec());
        if self.unread.push(sender, datagram.len(), kept).is_ok() {
            return;
        }
        if !self.is_flooded_by(sender) {
            return self.dropped(1, arrived.read_at);
        }
        DROPPED.inc(&[TRANSPORT]);
        let kept_back = now_and_then("over_share", "", arrived.read_at);
        if let (Some(kept_back), Some(from)) = (kept_back, arrived.from) {
            tracing::warn!(
                %from,
                kept_back,
                "datagrams dropped unread: this address sends more than its share"
            );
        }
    }

    fn sender(&self, arrived: &Arrived) -> Sender {
        arrived.from.map_or(0, |from| self.out.sender_at(from.ip()))
    }

    fn is_flooded_by(&self, sender: Sender) -> bool {
        self.unread.count_of(sender) > FLOOD
    }

    /// Drops all that one address has sent and nobody has read yet, that of another each time. A host that loses what it said in
    /// a second costs nothing, and is heard again in the next one.
    fn shed(&mut self, now: Instant) {
        let datagrams = self.unread.drop_one();
        self.dropped(datagrams, now);
    }

    /// Somebody who doesn't flood wasn't heard.
    fn dropped(&self, datagrams: usize, now: Instant) {
        DROPPED.add(&[TRANSPORT], datagrams);
        self.health.dropped_unread(now);
        if let Some(kept_back) = now_and_then("dropped_unread", "", now) {
            tracing::warn!(
                datagrams,
                kept_back,
                "datagrams dropped unread: more come than can be read and stored"
            );
        }
    }

    fn verify_some(&mut self) {
        for _ in 0..VERIFIED_AT_ONCE {
            let Some((arrived, datagram)) = self.unread.pop() else {
                return;
            };
            let now = clock::now();
            let is_late = now > arrived.read_at + LATE_AFTER && self.unread.senders() >= CROWD;
            if is_late && !self.is_flooded_by(self.sender(&arrived)) {
                self.shed(now);
            }
            self.verify(&datagram, &arrived);
        }
    }

    /// Verifies and reads one datagram and hands its messages over, or counts why not. Never waits.
    fn verify(&mut self, datagram: &[u8], arrived: &Arrived) {
        let verifier = self.verifier.get();
        let (messages, mut refusals) = wire::receive(datagram, &verifier, Via::Udp(arrived.to));
        if arrived.is_own {
            let signs = messages.iter().filter_map(|sign| sign.identity.as_ref());
            return signs.for_each(|sign| self.out.sign(sign.seq));
        }
        // In this order: whatever stops us in between makes a reading older, and no clock wrong.
        let wall = clock::utc();
        let now = clock::now();
        let mut dated = Vec::with_capacity(messages.len());
        for mut message in messages {
            let judged = verifier.judge(&mut message, arrived.at.unwrap_or(wall));
            self.health.dated(&message, now);
            match judged {
                Ok(()) => {
                    message.arrived_at = arrived.at;
                    self.delays.date(&mut message, now, wall);
                    dated.push(message);
                }
                Err(refusal) => refusals.push(refusal),
            }
        }
        let messages = dated;
        self.datagrams.inc();
        self.verdicts.received(datagram.len());
        self.verdicts.accepted(messages.len());
        for refusal in refusals {
            if let Some(kept_back) = self.verdicts.refused(refusal, 1, now) {
                let from = arrived.from.map(|from| from.to_string());
                let from = from.unwrap_or_else(|| "an unknown address".to_owned());
                tracing::warn!(
                    reason = refusal.as_str(),
                    from,
                    kept_back,
                    "message refused: {refusal}"
                );
            }
        }
        let from = arrived.from.map(|from| from.ip());
        let lost = self.out.push(messages, from, now);
        if lost != Lost::default() {
            self.health.queue_full(lost.states, now);
            lost.record(now);
        }
    }
}

/// Room for datagrams that nobody has verified yet. Each address gives some in its turn.
fn unread<T>() -> Lines<T> {
    let most = Load {
        count: UNREAD_MAX,
        bytes: UNREAD_BYTES_MAX,
    };
    Lines::new(most, TURN)
}

fn address_of(address: &SockaddrStorage) -> Option<SocketAddr> {
    let v4 = address
        .as_sockaddr_in()
        .map(|v4| SocketAddr::V4((*v4).into()));
    let v6 = address
        .as_sockaddr_in6()
        .map(|v6| SocketAddr::V6((*v6).into()));
    v4.or(v6)
}

#[cfg(test)]
mod tests {
    use super::super::intake::intake;
    use super::*;
    use crate::model::Secret;

    /// Some hosts have said something, the first of them long ago or very much.
    #[test]
    fn others_are_dropped_only_in_a_crowd_where_the_next_waited_long_and_its_sender_is_no_flood() {
        let verifier = Shared::new(Verifier::new(Secret::new("s")));
        let (inlet, _outlet) = intake();
        let now = clock::now();
        let long_ago = now.checked_sub(LATE_AFTER * 2).unwrap();
        for (read_at, said, others, is_deaf) in [
            (now, 1, CROWD, false),
            (long_ago, 1, CROWD, true),
            (long_ago, 1, CROWD - 1, false),
            (long_ago, 10 * FLOOD, CROWD, false),
        ] {
            let health = ReceiverHealth::default();
            let mut reader = Reader::new(&verifier, &inlet, &health);
            let others = (1..=others).map(|_| (now, 1));
            for (host, (read_at, said)) in (1..).zip([(read_at, said)].into_iter().chain(others)) {
                let from = (Ipv4Addr::new(192, 0, 2, host), 1).into();
                let arrived = Arrived {
                    length: 1,
                    from: Some(from),
                    is_own: false,
                    to: from,
                    at: None,
                    read_at,
                };
                (0..said).for_each(|_| reader.keep(&[0], arrived));
            }
            reader.verify_some();
            assert_eq!(health.lost().is_some(), is_deaf, "{said}");
        }
    }

    /// Each second a hundred hosts speak, always in the same order, and there is room for ninety.
    #[test]
    fn everybody_is_dropped_as_often_as_others() {
        let mut unread = unread();
        let mut dropped = [0; 100];
        for _ in 0..100 {
            for sender in (0..100).chain(0..100) {
                assert!(unread.push(sender, 1, sender).is_ok());
            }
            for _ in 0..10 {
                assert_eq!(unread.drop_one(), 2);
            }
            unread.assert_bounds();
            dropped.iter_mut().for_each(|times| *times += 2);
            while let Some(sender) = unread.pop() {
                dropped[usize::try_from(sender).unwrap()] -= 1;
            }
        }
        assert_eq!(dropped, [20; 100]);
    }

    #[test]
    fn who_floods_waits_in_his_own_line_and_leaves_room_for_everybody() {
        let mut unread = unread();
        let kept = (0..2 * UNREAD_MAX).filter(|_| unread.push(1, 100, 1).is_ok());
        assert_eq!(kept.count(), UNREAD_MAX * 4 / 5 + 1);
        for sender in 2..1000 {
            assert!(unread.push(sender, 1000, sender).is_ok(), "{sender}");
        }
        let first: Vec<u64> = (0..1000).filter_map(|_| unread.pop()).collect();
        assert_eq!(first.iter().filter(|sender| **sender == 1).count(), TURN);
        while unread.pop().is_some() {}
        assert!(unread.is_empty());
        let large = (0..1000).filter(|_| unread.push(1, 65_000, 1).is_ok());
        assert_eq!(large.count(), (UNREAD_BYTES_MAX * 4 / 5).div_ceil(65_000));
    }
}

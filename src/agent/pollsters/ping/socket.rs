//! Wraps an ICMP socket, unprivileged if possible and raw otherwise, with kernel receive timestamps.
//!
//! Each probe is sent on a given interface. A socket is used for one round only, so that late replies, pending errors and
//! drop counts cannot leak into the next.
//!
//! If a probe causes an ICMP error, such as "host unreachable", Linux reports that in two ways. It adds an entry to the
//! socket's *error queue*, which says which probe failed. It also sets the socket's *pending error*, which makes the
//! next send or receive fail once, even if that call concerns another target.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::io::{IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use ha_model::{FailReason, GatewayStatus};
use ha_support::clock;
use ha_support::log::now_and_then;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{
    AddressFamily, ControlMessage, ControlMessageOwned, MsgFlags, SockFlag, SockProtocol, SockType,
    SockaddrStorage, getsockopt, recvmsg, sendmsg, setsockopt, socket, sockopt,
};
use rustix::net::sockopt::{
    Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery, set_ip_mtu_discover, set_ipv6_mtu_discover,
};
use socket2::{SockFilter, SockRef};

use super::icmp::{self, COOKIE_LEN, Family, ProbeReply, SocketKind};
use super::round::SendFault;

/// Requested receive buffer size, enough for the replies to thousands of probes.
pub const RECEIVE_BUFFER: usize = 4 * 1024 * 1024;
/// Size of the read buffer. An ICMP error quotes at most the packet that caused it, and probes are small.
const PACKET_MAX: usize = 1500;
/// Maximum number of attempts to send one probe. A send can fail with the pending error of an earlier probe, and is
/// then retried. After this many attempts, the error is attributed to the current probe.
const SEND_TRIES_MAX: usize = 32;
/// Maximum packets read per drain, so that a flood cannot delay the timers. The rest stay in the buffer for the next
/// drain.
const DRAIN_MAX: usize = 8192;

/// The socket option `SO_MEMINFO`, whose ninth and last counter is the number of dropped packets.
#[derive(Clone, Copy)]
struct MemInfo;

nix::getsockopt_impl!(
    MemInfo,
    libc::SOL_SOCKET,
    libc::SO_MEMINFO,
    [u32; 9],
    sockopt::GetStruct<[u32; 9]>
);

/// A packet, or an entry of the error queue.
struct Received<'b> {
    /// The packet or, for an error, the probe that caused it.
    bytes: &'b [u8],
    /// The packet's sender or, for an error, the probe's target.
    address: Option<IpAddr>,
    control_messages: Vec<ControlMessageOwned>,
}

/// Whether to go on reading from one of the socket's two queues.
#[derive(PartialEq, Eq)]
enum QueueState {
    MayHaveMore,
    Drained,
}

/// An open ICMP socket.
pub struct IcmpSocket {
    pub(super) socket: OwnedFd,
    family: Family,
    /// Whether the socket is unprivileged or raw.
    pub kind: SocketKind,
    /// The ICMP identifier by which a raw socket recognises its replies. For an unprivileged socket, the kernel chooses
    /// its own identifier instead.
    ident: u16,
    /// The random payload of every probe, which a valid reply must echo.
    cookie: [u8; COOKIE_LEN],
    /// The source address of probes; unspecified to let the kernel choose.
    pub(super) source: IpAddr,
    /// Padding that brings a probe to the requested size.
    padding: Vec<u8>,
    /// The buffer that receives control messages.
    control: Vec<u8>,
    /// Packets that the kernel dropped because the receive buffer was full.
    pub(super) dropped: u32,
    /// When the socket was opened or last drained.
    last_read: Instant,
}

impl IcmpSocket {
    /// Opens a socket for one family.
    pub fn open(family: Family) -> Result<Self, FailReason> {
        keep_kernel_timestamps_enabled();
        let to_reason = |errno| reason_of("opening an ICMP socket", errno);
        let (socket, kind) = open_datagram_or_raw(family).map_err(to_reason)?;
        let cookie = (u128::from(random()) << 64 | u128::from(random())).to_ne_bytes();
        // The cookie is random, so two of its bytes also serve as the identifier.
        let [low, high, ..] = cookie;
        let opened = IcmpSocket {
            socket,
            family,
            kind,
            ident: u16::from_ne_bytes([low, high]),
            cookie,
            source: match family {
                Family::V4 => Ipv4Addr::UNSPECIFIED.into(),
                Family::V6 => Ipv6Addr::UNSPECIFIED.into(),
            },
            padding: Vec::new(),
            // Room for a receive timestamp, a drop count, and the description of a queued error.
            control: nix::cmsg_space!(libc::timespec, u32, [u8; 64]),
            dropped: 0,
            last_read: clock::now(),
        };
        opened.set_options().map_err(to_reason)?;
        Ok(opened)
    }

    /// Pads subsequent probes to `packet_bytes`, including headers, and forbids fragmentation both locally and by
    /// routers.
    pub(crate) fn fill_up_to(&mut self, packet_bytes: usize) -> nix::Result<()> {
        let result = match self.family {
            Family::V4 => set_ip_mtu_discover(&self.socket, Ipv4PathMtuDiscovery::PROBE),
            Family::V6 => set_ipv6_mtu_discover(&self.socket, Ipv6PathMtuDiscovery::PROBE),
        };
        result.map_err(|error| Errno::from_raw(error.raw_os_error()))?;
        let ip_header = match self.family {
            Family::V4 => 20,
            Family::V6 => 40,
        };
        // Zero padding does not change the checksum.
        self.padding = vec![0; packet_bytes.saturating_sub(ip_header + icmp::PROBE_LEN)];
        Ok(())
    }

    /// Sends one probe on this interface.
    pub fn send(&self, target: IpAddr, interface: u32, seq: u16) -> Result<(), SendFault> {
        let packet = icmp::echo_request(self.family, self.ident, seq, &self.cookie);
        let mut tries = 0;
        loop {
            let Err(errno) = self.send_packet(&packet, target, interface) else {
                return Ok(());
            };
            tries += 1;
            // This failure may be the pending error of an earlier probe, which says nothing about this one. The failed
            // send has cleared the pending error, and the error queue still attributes it to the right probe, so it is
            // enough to send again.
            let is_worth_retrying = errno == Errno::EINTR || self.has_queued_error();
            if tries == SEND_TRIES_MAX || !is_worth_retrying {
                return Err(classify_send_error(errno));
            }
        }
    }

    /// Reads all pending errors and then all pending packets, with their arrival times.
    pub fn drain(&mut self, replies: &mut Vec<(ProbeReply, Instant)>) {
        for _ in 0..DRAIN_MAX {
            if self.read_error(replies) == QueueState::Drained {
                break;
            }
        }
        for _ in 0..DRAIN_MAX {
            if self.read_packet(replies) == QueueState::Drained {
                break;
            }
        }
        // A raw socket gets the number of dropped packets with each packet (`SO_RXQ_OVFL`). On an unprivileged ICMP
        // socket, Linux accepts that option but never delivers the number, so it is queried here instead.
        if self.kind == SocketKind::Datagram
            && let Ok([.., dropped]) = getsockopt(&self.socket, MemInfo)
        {
            self.dropped = dropped;
        }
        self.last_read = clock::now();
    }

    /// Sets the receive buffer size, and enables timestamps, drop counts and the error queue. A raw socket also gets a
    /// packet filter.
    fn set_options(&self) -> nix::Result<()> {
        if setsockopt(&self.socket, sockopt::RcvBufForce, &RECEIVE_BUFFER).is_err() {
            // Without `CAP_NET_ADMIN`, the size is capped at `net.core.rmem_max`. Bursts are small enough for its
            // default.
            setsockopt(&self.socket, sockopt::RcvBuf, &RECEIVE_BUFFER)?;
        }
        setsockopt(&self.socket, sockopt::ReceiveTimestampns, &true)?;
        setsockopt(&self.socket, sockopt::RxqOvfl, &1)?;
        // A raw socket also needs this option to learn that the local transmit queue dropped a probe.
        match self.family {
            Family::V4 => setsockopt(&self.socket, sockopt::Ipv4RecvErr, &true)?,
            Family::V6 => setsockopt(&self.socket, sockopt::Ipv6RecvErr, &true)?,
        }
        if self.kind == SocketKind::Datagram {
            return Ok(());
        }
        SockRef::from(&self.socket)
            .attach_filter(&build_bpf_filter(self.family, self.ident))
            .map_err(|error| Errno::from_raw(error.raw_os_error().unwrap_or(libc::EINVAL)))
    }

    fn send_packet(&self, packet: &[u8], target: IpAddr, interface: u32) -> nix::Result<()> {
        let parts = [IoSlice::new(packet), IoSlice::new(&self.padding)];
        let to = SockaddrStorage::from(SocketAddr::new(target, 0));
        // The control message borrows one of these, so they must outlive the `match`.
        let v4;
        let v6;
        let control = match self.source {
            IpAddr::V4(source) => {
                let s_addr = u32::from_ne_bytes(source.octets());
                v4 = libc::in_pktinfo {
                    ipi_ifindex: i32::try_from(interface).unwrap_or(0),
                    ipi_spec_dst: libc::in_addr { s_addr },
                    ipi_addr: libc::in_addr { s_addr: 0 },
                };
                ControlMessage::Ipv4PacketInfo(&v4)
            }
            IpAddr::V6(source) => {
                let s6_addr = source.octets();
                v6 = libc::in6_pktinfo {
                    ipi6_addr: libc::in6_addr { s6_addr },
                    ipi6_ifindex: interface,
                };
                ControlMessage::Ipv6PacketInfo(&v6)
            }
        };
        let fd = self.socket.as_raw_fd();
        let flags = MsgFlags::MSG_DONTWAIT;
        sendmsg(fd, &parts, &[control], flags, Some(&to)).map(drop)
    }

    /// Whether an earlier probe's error is queued. The error is left for [`Self::drain`].
    fn has_queued_error(&self) -> bool {
        let mut fds = [PollFd::new(self.socket.as_fd(), PollFlags::empty())];
        let has_polled = poll(&mut fds, PollTimeout::ZERO).is_ok();
        let events = fds.first().and_then(PollFd::revents);
        has_polled && events.is_some_and(|events| events.contains(PollFlags::POLLERR))
    }

    /// Reads one packet, and appends it to `replies` if it answers one of this socket's probes.
    fn read_packet(&mut self, replies: &mut Vec<(ProbeReply, Instant)>) -> QueueState {
        let mut buffer = [0u8; PACKET_MAX];
        let packet = match self.receive(&mut buffer, MsgFlags::empty()) {
            Ok(packet) => packet,
            Err(Errno::EAGAIN) => return QueueState::Drained,
            // Any other error belongs to an earlier probe. This call cleared it, and the error queue has a copy.
            Err(_) => return QueueState::MayHaveMore,
        };

        let mut stamp = None;
        for control_message in packet.control_messages {
            match control_message {
                ControlMessageOwned::ScmTimestampns(at) => stamp = Some(Duration::from(at)),
                ControlMessageOwned::RxqOvfl(count) => self.dropped = self.dropped.max(count),
                _ => {}
            }
        }

        if let Some(from) = packet.address
            && let Some(reply) = icmp::read(
                self.family,
                self.kind,
                self.ident,
                &self.cookie,
                from,
                packet.bytes,
            )
        {
            replies.push((reply, arrival_time(self.last_read, stamp)));
        }
        QueueState::MayHaveMore
    }

    /// Reads one entry of the error queue, and appends it to `replies` if it is an error of this socket's probes.
    fn read_error(&mut self, replies: &mut Vec<(ProbeReply, Instant)>) -> QueueState {
        let mut buffer = [0u8; PACKET_MAX];
        let entry = match self.receive(&mut buffer, MsgFlags::MSG_ERRQUEUE) {
            Ok(entry) => entry,
            Err(Errno::EINTR) => return QueueState::MayHaveMore,
            Err(_) => return QueueState::Drained,
        };

        // Use the error queue only on a datagram socket. A raw socket's queue holds the errors of all pings on this
        // host, and a raw socket also receives its own errors as packets.
        if self.kind == SocketKind::Datagram
            && let Some(status) = queued_error(self.family, entry.control_messages)
            && let Some(address) = entry.address
            && let Some(seq) = icmp::sequence_of_request(entry.bytes)
        {
            let reply = ProbeReply {
                seq,
                address,
                error: Some(status),
            };
            replies.push((reply, clock::now()));
        }
        QueueState::MayHaveMore
    }

    /// Receives one message into `buffer`, without blocking.
    fn receive<'b>(&mut self, buffer: &'b mut [u8], flags: MsgFlags) -> nix::Result<Received<'b>> {
        let (length, address, control_messages) = {
            let mut parts = [IoSliceMut::new(buffer)];
            let fd = self.socket.as_raw_fd();
            let flags = flags | MsgFlags::MSG_DONTWAIT;
            let message =
                recvmsg::<SockaddrStorage>(fd, &mut parts, Some(&mut self.control), flags)?;
            let address = message.address.as_ref().and_then(ip_of);
            let control_messages = message.cmsgs().into_iter().flatten().collect();
            (message.bytes, address, control_messages)
        };
        Ok(Received {
            bytes: buffer.get(..length).unwrap_or_default(),
            address,
            control_messages,
        })
    }
}

/// Returns the status that an entry of the error queue stands for, if it is a probe error.
fn queued_error(
    family: Family,
    control_messages: Vec<ControlMessageOwned>,
) -> Option<GatewayStatus> {
    let error = control_messages
        .into_iter()
        .find_map(|message| match message {
            ControlMessageOwned::Ipv4RecvErr(error, _)
            | ControlMessageOwned::Ipv6RecvErr(error, _) => Some(error),
            _ => None,
        })?;
    // An error that this host generated has no ICMP type and code.
    if error.ee_origin == libc::SO_EE_ORIGIN_LOCAL {
        Some(GatewayStatus::Unreachable)
    } else {
        icmp::error_of(family, error.ee_type, error.ee_code)
    }
}

/// Keeps kernel receive timestamps enabled by holding one permanent socket, which is unbound and needs no privilege.
///
/// The kernel timestamps arriving packets only while some socket requests timestamps, and enabling them takes a moment.
/// Packets that arrive before then get the time at which they are read. Without a permanent socket, this would happen
/// in every round, because each round opens new sockets.
fn keep_kernel_timestamps_enabled() {
    static PERMANENT_SOCKET: OnceLock<nix::Result<OwnedFd>> = OnceLock::new();
    PERMANENT_SOCKET.get_or_init(|| {
        let flags = SockFlag::SOCK_CLOEXEC;
        let socket = socket(AddressFamily::Inet, SockType::Datagram, flags, None)?;
        setsockopt(&socket, sockopt::ReceiveTimestampns, &true)?;
        Ok(socket)
    });
}

/// Returns a random number that an off-path attacker cannot guess.
pub(crate) fn random() -> u64 {
    // The standard library keys each hasher from the system's random source.
    RandomState::new().build_hasher().finish()
}

/// Converts a kernel receive timestamp to the monotonic clock. A packet must have arrived between the previous read and
/// now. A timestamp outside that range indicates a wall clock step, and is replaced by the current time.
fn arrival_time(last_read: Instant, stamp: Option<Duration>) -> Instant {
    let now = clock::now();
    if let Some(stamp) = stamp
        && let Some(age) = clock::wall().checked_sub(stamp)
        && age <= now.saturating_duration_since(last_read)
    {
        now.checked_sub(age).unwrap_or(now)
    } else {
        now
    }
}

/// Whether `net.ipv4.ping_group_range` lets this process open ICMP sockets of both families without `CAP_NET_RAW`. An
/// unsupported family, such as disabled IPv6, counts as allowed.
pub(crate) fn needs_no_privilege() -> bool {
    let is_granted = |family| match open_icmp_socket(SockType::Datagram, family) {
        Ok(_) => true,
        Err(errno) => errno == Errno::EAFNOSUPPORT,
    };
    [Family::V4, Family::V6].into_iter().all(is_granted)
}

/// Opens an unprivileged ICMP socket, or a raw one if that fails.
fn open_datagram_or_raw(family: Family) -> nix::Result<(OwnedFd, SocketKind)> {
    match open_icmp_socket(SockType::Datagram, family) {
        Ok(socket) => Ok((socket, SocketKind::Datagram)),
        Err(_) => open_icmp_socket(SockType::Raw, family).map(|socket| (socket, SocketKind::Raw)),
    }
}

fn open_icmp_socket(kind: SockType, family: Family) -> nix::Result<OwnedFd> {
    let (domain, protocol) = match family {
        Family::V4 => (AddressFamily::Inet, SockProtocol::Icmp),
        Family::V6 => (AddressFamily::Inet6, SockProtocol::IcmpV6),
    };
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    socket(domain, kind, flags, protocol)
}

/// The IP address in a socket's address.
pub(super) fn ip_of(address: &SockaddrStorage) -> Option<IpAddr> {
    if let Some(v4) = address.as_sockaddr_in() {
        return Some(v4.ip().into());
    }
    let v6 = address.as_sockaddr_in6()?;
    Some(v6.ip().into())
}

/// Decides whether a failed send is evidence about the next hop, about this node's link or route, or about neither.
fn classify_send_error(errno: Errno) -> SendFault {
    match errno {
        Errno::EHOSTUNREACH | Errno::EHOSTDOWN => SendFault::NeighbourSilent,
        Errno::ENETUNREACH
        | Errno::ENETDOWN
        | Errno::ENODEV
        | Errno::ENXIO
        | Errno::EADDRNOTAVAIL
        | Errno::EINVAL => SendFault::LocalPath,
        // On a send, these errors come from a local output filter, since the socket was opened successfully.
        Errno::EPERM | Errno::EACCES => SendFault::Ours(FailReason::OutputBlocked),
        other => SendFault::Ours(reason_of("sending a probe", other)),
    }
}

/// Maps a local errno to a failure reason. An errno without a specific reason is logged.
pub fn reason_of(operation: &'static str, errno: Errno) -> FailReason {
    let reason = match errno {
        Errno::EPERM | Errno::EACCES => FailReason::NoPermission,
        Errno::EMFILE | Errno::ENFILE => FailReason::DescriptorLimit,
        Errno::ENOBUFS | Errno::ENOMEM | Errno::EAGAIN => FailReason::NoBuffers,
        _ => FailReason::SystemError,
    };
    if reason == FailReason::SystemError {
        // Every probe of every gateway may fail in the same way, so the warning is rate-limited per operation and
        // error. `now_and_then` returns `None` to suppress this line, or else the number of lines suppressed so far.
        let error = std::io::Error::from(errno);
        if let Some(suppressed) = now_and_then(operation, &error.to_string(), clock::now()) {
            tracing::warn!(operation, %error, kept_back = suppressed, "ICMP probing failed with a local system error");
        }
    }
    reason
}

/// Builds a classic BPF filter: a small program that the kernel runs on each packet to decide whether the socket
/// receives it. Without a filter, a raw socket receives all ICMP traffic of the host. This one accepts only errors, and
/// echo replies with this identifier, so that other traffic causes no wake-ups and cannot fill the buffer.
fn build_bpf_filter(family: Family, ident: u16) -> Vec<SockFilter> {
    const SET_X_TO_IPV4_HEADER_LEN: u16 = 0xb1; // BPF_LDX | BPF_B | BPF_MSH
    const LOAD_U8: u16 = 0x50; // BPF_LD | BPF_B | BPF_IND
    const LOAD_U16: u16 = 0x48; // BPF_LD | BPF_H | BPF_IND
    const JUMP_EQUAL: u16 = 0x15; // BPF_JMP | BPF_JEQ | BPF_K
    const JUMP_GREATER_EQUAL: u16 = 0x35; // BPF_JMP | BPF_JGE | BPF_K
    const RETURN: u16 = 0x06; // BPF_RET | BPF_K
    const ICMP_TYPE_OFFSET: u32 = 0;
    const ICMP_IDENT_OFFSET: u32 = 4;
    // A filter returns how many bytes of the packet to keep.
    const ACCEPT: u32 = u32::MAX;
    const DROP: u32 = 0;

    let statement = |opcode, operand| SockFilter::new(opcode, 0, 0, operand);
    // A jump compares the loaded value with its operand, and then skips the given number of instructions.
    let jump = |opcode, operand, skip_if_true, skip_if_false| {
        SockFilter::new(opcode, skip_if_true, skip_if_false, operand)
    };
    let (request_type, reply_type) = family.echo_types();
    let first_type_after_errors = match family {
        Family::V4 => 13,
        Family::V6 => 128,
    };

    let mut program = Vec::new();
    // Loads are relative to the register X, which starts at 0. Only IPv4 packets arrive with their IP header.
    if family == Family::V4 {
        program.push(statement(SET_X_TO_IPV4_HEADER_LEN, 0));
    }
    program.extend([
        // 0: Load the ICMP type.
        statement(LOAD_U8, ICMP_TYPE_OFFSET),
        // 1: Unless it is an echo reply, go to 4.
        jump(JUMP_EQUAL, u32::from(reply_type), 0, 2),
        // 2: Load the reply's identifier.
        statement(LOAD_U16, ICMP_IDENT_OFFSET),
        // 3: If it is ours, go to 6, and otherwise to 7.
        jump(JUMP_EQUAL, u32::from(ident), 2, 3),
        // 4: If the type is beyond the error types, go to 7.
        jump(JUMP_GREATER_EQUAL, first_type_after_errors, 2, 0),
        // 5: If it is an echo request, go to 7.
        jump(JUMP_EQUAL, u32::from(request_type), 1, 0),
        // 6
        statement(RETURN, ACCEPT),
        // 7
        statement(RETURN, DROP),
    ]);
    program
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::{Arc, Mutex};

    use FailReason::{DescriptorLimit, NoBuffers, NoPermission, OutputBlocked, SystemError};

    use super::*;

    #[test]
    fn send_errors_map_to_neighbour_path_or_local_faults() {
        use Errno::*;
        for (errnos, fault) in [
            (&[EHOSTUNREACH, EHOSTDOWN][..], SendFault::NeighbourSilent),
            (
                &[ENETUNREACH, ENETDOWN, ENODEV, ENXIO, EADDRNOTAVAIL, EINVAL],
                SendFault::LocalPath,
            ),
            (&[EPERM, EACCES], SendFault::Ours(OutputBlocked)),
            (&[EMFILE, ENFILE], SendFault::Ours(DescriptorLimit)),
            (&[ENOBUFS, ENOMEM, EAGAIN], SendFault::Ours(NoBuffers)),
            (&[EIO, EMSGSIZE, EBADF], SendFault::Ours(SystemError)),
        ] {
            for errno in errnos {
                assert_eq!(classify_send_error(*errno), fault, "{errno}");
            }
        }
    }

    #[test]
    fn socket_open_errors_map_to_failure_reasons() {
        for errno in [Errno::EPERM, Errno::EACCES] {
            assert_eq!(reason_of("testing", errno), NoPermission);
        }
        assert_eq!(reason_of("testing", Errno::EMFILE), DescriptorLimit);
        assert_eq!(reason_of("testing", Errno::ENOBUFS), NoBuffers);
    }

    #[test]
    fn wall_clock_step_does_not_backdate_a_reply() {
        let hour = Duration::from_secs(3600);
        let last_read = clock::now();
        let wall = clock::wall();
        for stamped in [wall.saturating_sub(hour), wall + hour] {
            assert!(
                arrival_time(last_read, Some(stamped)) >= last_read,
                "{stamped:?}"
            );
        }
    }

    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn system_errors_are_logged_with_rate_limiting() {
        let lines = Lines::default();
        let to = lines.clone();
        let log = tracing_subscriber::fmt()
            .with_ansi(false)
            .with_writer(move || to.clone())
            .finish();
        tracing::subscriber::with_default(log, || {
            for _ in 0..1000 {
                reason_of("testing the log", Errno::EIO);
            }
            reason_of("testing the log", Errno::EBADF);
        });
        let text = String::from_utf8(lines.0.lock().unwrap().clone()).unwrap();
        assert_eq!(text.lines().count(), 2, "{text}");
        for error in ["(os error 5)", "(os error 9)"] {
            assert!(
                text.contains("testing the log") && text.contains(error),
                "{text}"
            );
        }
    }
}

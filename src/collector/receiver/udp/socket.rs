//! Reads datagrams from the socket, with the kernel's timestamp, destination address and drop count.

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use ha_config::RECEIVE_BUFFER;
use ha_model::UtcTime;
use ha_support::clock;
use ha_support::log::now_and_then;
use nix::errno::Errno;
use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, SockaddrStorage, getsockopt, recvmsg, setsockopt, sockopt,
};
use nix::sys::time::TimeValLike;

use super::{BUFFER, DROPPED, ERRORS, TRANSPORT};
use crate::receiver::health::ReceiverHealth;

/// The read timeout. It limits how long it takes to notice a stop request while the socket is idle.
const STOP_CHECK: Duration = Duration::from_millis(100);

/// An open socket.
pub(super) struct Socket {
    socket: UdpSocket,
    local: SocketAddr,
    /// The buffer for the control messages of a datagram.
    control: Vec<u8>,
    /// The kernel's count of dropped datagrams, as of the last read.
    kernel_drops: u32,
    /// The address of the socket that [`Socket::open_heartbeat_socket`] opened.
    heartbeat_address: Option<SocketAddr>,
}

impl Socket {
    pub(super) fn new(socket: UdpSocket) -> io::Result<Self> {
        let local = socket.local_addr()?;
        // Forcing the size needs CAP_NET_ADMIN. The ordinary option is limited to `net.core.rmem_max`.
        if setsockopt(&socket, sockopt::RcvBufForce, &RECEIVE_BUFFER).is_err() {
            setsockopt(&socket, sockopt::RcvBuf, &RECEIVE_BUFFER)?;
        }
        // With `SO_RXQ_OVFL`, the kernel reports how many datagrams it has dropped because the receive buffer was full.
        setsockopt(&socket, sockopt::RxqOvfl, &1)?;
        // Kernel timestamps preserve the true arrival time of datagrams that wait in the buffer while this process is
        // stalled.
        setsockopt(&socket, sockopt::ReceiveTimestampns, &true)?;
        // A socket bound to a wildcard address needs this to learn each datagram's destination address.
        match local.ip() {
            IpAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?,
            IpAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?,
        }
        socket.set_read_timeout(Some(STOP_CHECK))?;
        Ok(Socket {
            local,
            socket,
            // Room for the drop count, the IPv4 or IPv6 destination address, and the timestamp.
            control: nix::cmsg_space!(u32, libc::in_pktinfo, libc::in6_pktinfo, libc::timespec),
            kernel_drops: 0,
            heartbeat_address: None,
        })
    }

    /// Opens a non-blocking socket that is connected to this one, for collector heartbeats. Datagrams from the new
    /// socket are marked with [`DatagramInfo::is_heartbeat`].
    pub(super) fn open_heartbeat_socket(&mut self) -> io::Result<UdpSocket> {
        // If this socket listens on all addresses, send to the loopback address.
        let mut to = self.local;
        match to.ip() {
            IpAddr::V4(any) if any.is_unspecified() => to.set_ip(Ipv4Addr::LOCALHOST.into()),
            IpAddr::V6(any) if any.is_unspecified() => to.set_ip(Ipv6Addr::LOCALHOST.into()),
            _ => {}
        }
        // Port 0 lets the kernel choose a free port.
        let mut from = to;
        from.set_port(0);
        let socket = UdpSocket::bind(from)?;
        socket.connect(to)?;
        socket.set_nonblocking(true)?;
        self.heartbeat_address = socket.local_addr().ok();
        Ok(socket)
    }

    pub(super) fn log_listening(&self) {
        let address = self.local;
        let wanted_bytes = RECEIVE_BUFFER;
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

    /// Reads the next datagram into `buffer`. Returns `None` if none is available or reading fails.
    pub(super) fn read_next(
        &mut self,
        buffer: &mut [u8],
        flags: MsgFlags,
        health: &ReceiverHealth,
    ) -> Option<DatagramInfo> {
        match self.receive(buffer, flags, health) {
            Ok(arrived) => Some(arrived),
            Err(Errno::EAGAIN | Errno::EINTR) => None,
            Err(errno) => {
                ERRORS.inc(&[TRANSPORT]);
                // Log at most one such line every 10 s. `kept_back` counts the lines suppressed in between.
                if let Some(kept_back) = now_and_then("receive_failed", "", clock::now()) {
                    let error = io::Error::from(errno);
                    tracing::warn!(%error, kept_back, "failed to read from the UDP socket");
                }
                None
            }
        }
    }

    /// Reads one datagram and its control messages, and records any datagrams that the kernel has dropped.
    fn receive(
        &mut self,
        buffer: &mut [u8],
        flags: MsgFlags,
        health: &ReceiverHealth,
    ) -> nix::Result<DatagramInfo> {
        let mut parts = [IoSliceMut::new(buffer)];
        let fd = self.socket.as_raw_fd();
        let message = recvmsg::<SockaddrStorage>(fd, &mut parts, Some(&mut self.control), flags)?;
        let mut to = self.local;
        let mut kernel_time = None;
        for control in message.cmsgs().into_iter().flatten() {
            match control {
                // The kernel's count is cumulative, and wraps around.
                ControlMessageOwned::RxqOvfl(total) if total != self.kernel_drops => {
                    record_kernel_drops(total.wrapping_sub(self.kernel_drops), health);
                    self.kernel_drops = total;
                }
                ControlMessageOwned::Ipv4PacketInfo(info) => {
                    to.set_ip(Ipv4Addr::from(info.ipi_addr.s_addr.to_ne_bytes()).into());
                }
                ControlMessageOwned::Ipv6PacketInfo(info) => {
                    to.set_ip(Ipv6Addr::from(info.ipi6_addr.s6_addr).into());
                }
                ControlMessageOwned::ScmTimestampns(stamp) => {
                    kernel_time = Some(UtcTime::from_unix_micros(stamp.num_microseconds()));
                }
                _ => {}
            }
        }
        let from = message.address.as_ref().and_then(to_socket_addr);
        Ok(DatagramInfo {
            length: message.bytes,
            is_heartbeat: from.is_some() && from == self.heartbeat_address,
            from,
            to,
            kernel_time,
            read_at: clock::now(),
        })
    }
}

/// The metadata of a received datagram.
#[derive(Debug, Clone, Copy)]
pub(super) struct DatagramInfo {
    pub(super) length: usize,
    pub(super) from: Option<SocketAddr>,
    /// Whether the datagram came from this process's own heartbeat socket.
    pub(super) is_heartbeat: bool,
    /// The local address that the datagram was sent to.
    pub(super) to: SocketAddr,
    /// The kernel's receive timestamp, in wall-clock time.
    pub(super) kernel_time: Option<UtcTime>,
    /// When the datagram was read from the socket.
    pub(super) read_at: Instant,
}

impl DatagramInfo {
    pub(super) fn source_ip(&self) -> Option<IpAddr> {
        self.from.map(|from| from.ip())
    }
}

/// Logs and counts datagrams for which the socket's buffer had no room.
fn record_kernel_drops(datagrams: u32, health: &ReceiverHealth) {
    DROPPED.add(&[TRANSPORT], datagrams);
    let now = clock::now();
    health.record_unverified_drop(now);
    if let Some(kept_back) = now_and_then("kernel_dropped", "", now) {
        tracing::warn!(
            datagrams,
            kept_back,
            "the kernel dropped datagrams: the receive buffer was full"
        );
    }
}

fn to_socket_addr(address: &SockaddrStorage) -> Option<SocketAddr> {
    if let Some(v4) = address.as_sockaddr_in() {
        return Some(SocketAddr::V4((*v4).into()));
    }
    let v6 = address.as_sockaddr_in6()?;
    Some(SocketAddr::V6((*v6).into()))
}

//! The `udp://host:port` publisher: sends signed messages in small datagrams.
//!
//! The publisher uses one of two wire formats: Ceilometer's, with one signed message per reading, or compact frames,
//! which hold several readings under one authentication code.

use std::io::{self, IoSlice};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use ha_config::pipeline::UdpTarget;
use ha_model::{INTERVAL, Reading, Shared, meters};
use ha_support::log::now_and_then;
use ha_support::metrics::metrics;
use ha_wire::{Datagram, Signing};
use nix::sys::socket::{
    ControlMessage, MsgFlags, SockaddrStorage, getsockopt, sendmsg, setsockopt, sockopt,
};

use super::boundaries::may_share_datagram;
use super::{PUBLISHED, SENT_AGE, SENT_BYTES};

/// Maximum payload of one datagram, in bytes. It fits IPv6's minimum MTU, so readings still arrive when a switch or
/// tunnel silently drops packets that the local MTU allows.
const PAYLOAD_MAX: usize = 1200;
/// The size of the IPv4 and UDP headers in bytes.
const IPV4_AND_UDP_HEADER_BYTES: usize = 28;

/// How long the publisher waits after a poll for other polls that can share the same compact frame. A source's
/// pollsters start together, and on a healthy host they finish within a few milliseconds. The result of a slower
/// pollster is sent in a separate frame.
const LINGER: Duration = Duration::from_millis(20);

metrics! {
    /// Metrics specific to UDP publishers.
    METRICS:
    DATAGRAMS = Counter::new("ceilometer_ha_publisher_datagrams_total", &["publisher"],
        "UDP datagrams sent by a publisher");
    REFUSED = Counter::new("ceilometer_ha_publisher_refused_total", &["publisher"],
        "ICMP errors received for a publisher's datagrams, such as port unreachable; not every loss causes one");
}

/// The result of one publish call.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The number of readings sent.
    pub sent: usize,
    /// The number of readings that could not be sent, and are lost for this publisher.
    pub failed: usize,
    /// The number of datagrams sent.
    pub datagrams: u64,
    /// The payload bytes sent, excluding IP and UDP headers.
    pub bytes: u64,
    /// The last error.
    pub error: Option<io::Error>,
    /// An ICMP error reported for an earlier datagram. It doesn't prevent later datagrams from being sent.
    pub refused: Option<io::Error>,
}

impl Outcome {
    /// Logs and counts the outcome.
    pub fn record(&self, publisher: &str, now: Instant) {
        PUBLISHED.add(&[publisher, "sent"], self.sent);
        PUBLISHED.add(&[publisher, "failed"], self.failed);
        DATAGRAMS.add(&[publisher], self.datagrams);
        if self.sent > 0 {
            SENT_AGE.restart(&[publisher], now);
        }
        SENT_BYTES.add(&[publisher], self.bytes);
        // `now_and_then` limits the rate of each kind of warning per publisher. It returns `None` to suppress a line,
        // and otherwise the number of lines suppressed since the last one, which is logged as `kept_back`.
        if let Some(error) = &self.error
            && let Some(suppressed) = now_and_then("failed", publisher, now)
        {
            tracing::warn!(
                publisher,
                readings = self.failed,
                %error,
                kept_back = suppressed,
                "failed to send readings over UDP"
            );
        }
        if let Some(error) = &self.refused {
            REFUSED.inc(&[publisher]);
            if let Some(suppressed) = now_and_then("refused", publisher, now) {
                tracing::warn!(
                    publisher,
                    %error,
                    kept_back = suppressed,
                    "UDP destination unreachable; check that the collector is running"
                );
            }
        }
    }
}

/// Sends to one collector.
pub struct UdpPublisher {
    host: String,
    port: u16,
    /// The publisher's URL, as included in messages.
    path: String,
    signing: Shared<Signing>,
    /// Whether readings are sent as compact frames instead of in Ceilometer's format.
    is_compact: bool,
    /// The simulated source address, which [`UdpPublisher::pretend`] sets.
    simulated_source: Option<Ipv4Addr>,
    /// The open socket, or `None` if the next datagram must open one.
    connection: Option<Connection>,
}

/// A UDP socket that is connected to the collector.
struct Connection {
    socket: UdpSocket,
    /// Maximum payload of a datagram to this destination, in bytes.
    payload_max: usize,
    /// Whether the destination is an IPv4 loopback address.
    is_loopback_v4: bool,
}

/// How a datagram was sent.
enum Sent {
    AtOnce,
    /// The first attempt failed with this error, and the second succeeded.
    OnRetry(io::Error),
}

impl UdpPublisher {
    /// Creates a publisher for this host and port. `path` is its URL as included in messages.
    pub fn new(host: &str, port: u16, path: &str, signing: &Shared<Signing>) -> Self {
        UdpPublisher {
            host: host.to_owned(),
            port,
            path: path.to_owned(),
            signing: signing.clone(),
            is_compact: false,
            simulated_source: None,
            connection: None,
        }
    }

    /// Creates a publisher that uses the wire format configured for this target.
    pub fn to(target: &UdpTarget, signing: &Shared<Signing>) -> Self {
        let path = &target.path;
        UdpPublisher {
            is_compact: target.is_compact,
            ..UdpPublisher::new(&target.host, target.port, path, signing)
        }
    }

    /// How long to wait after a poll for other polls that can be sent in the same datagram.
    pub fn linger(&self) -> Duration {
        if self.is_compact {
            LINGER
        } else {
            Duration::ZERO
        }
    }

    /// Simulates another host by using this address in 127.0.0.0/8 as the source address. Applies only to loopback
    /// destinations.
    pub fn pretend(&mut self, source: Ipv4Addr) {
        self.simulated_source = Some(source);
    }

    /// The source and destination addresses of this publisher's datagrams, or `None` while no socket is open.
    pub fn endpoints(&self) -> Option<(IpAddr, IpAddr)> {
        let socket = &self.connection.as_ref()?.socket;
        let source = socket.local_addr().ok()?.ip().to_canonical();
        let destination = socket.peer_addr().ok()?.ip().to_canonical();
        Some((source, destination))
    }

    /// Returns the connection, opening it first if necessary.
    fn ensure_connection(&mut self) -> io::Result<&Connection> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => Connection::open(&self.host, self.port)?,
        };
        Ok(self.connection.insert(connection))
    }

    /// Sends one datagram, and retries once on a new socket if that fails. A connected socket can fail because it
    /// reports an error caused by an earlier datagram, or because its source address has been removed.
    fn send_with_retry(&mut self, datagram: &[u8]) -> io::Result<Sent> {
        let source = self.simulated_source;
        let first_attempt = self.ensure_connection()?.send(datagram, source);
        match first_attempt {
            Ok(()) => Ok(Sent::AtOnce),
            Err(first_error) => {
                self.connection = None;
                self.ensure_connection()?.send(datagram, source)?;
                Ok(Sent::OnRetry(first_error))
            }
        }
    }

    /// Sends readings, and continues after errors. The call may block, but not indefinitely.
    pub fn publish(&mut self, readings: &[Reading]) -> Outcome {
        self.publish_polls(&[readings])
    }

    /// Like [`UdpPublisher::publish`], for several polls that may share compact frames.
    pub fn publish_polls(&mut self, polls: &[impl AsRef<[Reading]>]) -> Outcome {
        let polls: Vec<&[Reading]> = polls.iter().map(AsRef::as_ref).collect();
        let payload_max = match self.ensure_connection() {
            Ok(connection) => connection.payload_max,
            Err(error) => {
                return Outcome {
                    failed: polls.iter().map(|poll| poll.len()).sum(),
                    error: Some(error),
                    ..Outcome::default()
                };
            }
        };
        self.send_all(self.encode_datagrams(&polls, payload_max))
    }

    /// Encodes these polls as compact frames. Returns `None` for Ceilometer's format, and while no socket is open.
    pub fn frames(&self, polls: &[impl AsRef<[Reading]>]) -> Option<Vec<Datagram>> {
        if !self.is_compact {
            return None;
        }
        let limit = self.connection.as_ref()?.payload_max;
        let polls: Vec<&[Reading]> = polls.iter().map(AsRef::as_ref).collect();
        Some(self.encode_datagrams(&polls, limit))
    }

    /// Sends encoded datagrams, and continues after errors.
    pub fn send_all(&mut self, datagrams: Vec<Datagram>) -> Outcome {
        let mut outcome = Outcome::default();
        for Datagram { bytes, messages } in datagrams {
            match self.send_with_retry(&bytes) {
                Ok(sent) => {
                    outcome.sent += messages;
                    outcome.datagrams += 1;
                    outcome.bytes += u64::try_from(bytes.len()).unwrap_or_default();
                    if let Sent::OnRetry(first_error) = sent {
                        outcome.refused = Some(first_error);
                    }
                }
                Err(error) => {
                    outcome.failed += messages;
                    outcome.error = Some(error);
                }
            }
        }
        outcome
    }

    /// Encodes polls in the configured format, and packs them into datagrams of up to `limit` bytes.
    fn encode_datagrams(&self, polls: &[&[Reading]], limit: usize) -> Vec<Datagram> {
        if self.is_compact {
            self.encode_frames(polls, limit)
        } else {
            self.encode_messages(polls, limit)
        }
    }

    /// Encodes polls as compact frames.
    fn encode_frames(&self, polls: &[&[Reading]], limit: usize) -> Vec<Datagram> {
        let signing = self.signing.get();
        let mut datagrams = Vec::new();
        // Polls share a frame only if they have the same interval. Otherwise, the contents of a frame would depend on
        // which pollsters happened to be due. With constant contents, the collector recognizes a frame's layout and
        // need not decode it again.
        for group in polls.chunk_by(|poll, next| interval_of(poll) == interval_of(next)) {
            let mut group = group.to_vec();
            group.sort_by_key(|poll| order_in_frame(poll));
            let readings: Vec<&Reading> = group.into_iter().flatten().collect();
            for run in readings.chunk_by(|reading, next| may_share_datagram(reading, next)) {
                let run = run.iter().copied();
                datagrams.extend(ha_wire::frames(run, &self.path, &signing, limit));
            }
        }
        datagrams
    }

    /// Encodes polls in Ceilometer's format. A datagram holds readings of only one poll.
    fn encode_messages(&self, polls: &[&[Reading]], limit: usize) -> Vec<Datagram> {
        let signing = self.signing.get();
        let mut datagrams = Vec::new();
        for run in polls
            .iter()
            .flat_map(|poll| poll.chunk_by(may_share_datagram))
        {
            let messages = run
                .iter()
                .map(|reading| ha_wire::encode(reading, &self.path, &signing))
                .collect();
            datagrams.extend(ha_wire::pack(messages, limit));
        }
        datagrams
    }
}

/// Returns the polling interval that the poll's first reading declares in its metadata.
fn interval_of(poll: &[Reading]) -> Option<f64> {
    poll.first()?.sample.metadata.get(INTERVAL)?.as_f64()
}

/// The order of polls within a frame. Pollsters finish in any order. Sorting the heartbeat and libvirt's connectivity
/// to the end keeps the content of the frames the same from poll to poll.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum OrderInFrame {
    Other,
    Heartbeat,
    HypervisorConnectivity,
}

fn order_in_frame(poll: &[Reading]) -> OrderInFrame {
    match poll.first() {
        Some(first) if first.sample.meter == meters::HEARTBEAT => OrderInFrame::Heartbeat,
        Some(first) if first.sample.meter == meters::HYPERVISOR_CONNECTIVITY => {
            OrderInFrame::HypervisorConnectivity
        }
        _ => OrderInFrame::Other,
    }
}

impl Connection {
    /// Resolves `host`, and connects to the first of its addresses for which that succeeds.
    fn open(host: &str, port: u16) -> io::Result<Self> {
        let mut last_error = io::Error::new(
            io::ErrorKind::NotFound,
            format!("{host} resolves to no address"),
        );
        for address in (host, port).to_socket_addrs()? {
            match Connection::open_address(address) {
                Ok(connection) => return Ok(connection),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    fn open_address(address: SocketAddr) -> io::Result<Self> {
        let socket = connected(address)?;
        socket.set_nonblocking(true)?;
        Ok(Connection {
            payload_max: payload_max(&socket, address),
            is_loopback_v4: address.ip().is_loopback() && address.is_ipv4(),
            socket,
        })
    }

    /// Sends a datagram. A simulated source address is used only towards an IPv4 loopback address.
    fn send(&self, datagram: &[u8], simulated_source: Option<Ipv4Addr>) -> io::Result<()> {
        match simulated_source {
            Some(source) if self.is_loopback_v4 => self.send_from(datagram, source),
            _ => self.socket.send(datagram).map(drop),
        }
    }

    /// Sends a datagram with this source address instead of the socket's own.
    fn send_from(&self, datagram: &[u8], source: Ipv4Addr) -> io::Result<()> {
        // With `IP_PKTINFO`, `ipi_spec_dst` sets the source address, despite its name. An interface index of 0 leaves
        // the choice of interface to the kernel.
        let packet_info = libc::in_pktinfo {
            ipi_ifindex: 0,
            ipi_spec_dst: libc::in_addr {
                s_addr: u32::from_ne_bytes(source.octets()),
            },
            ipi_addr: libc::in_addr { s_addr: 0 },
        };
        let fd = self.socket.as_raw_fd();
        let parts = [IoSlice::new(datagram)];
        let control = [ControlMessage::Ipv4PacketInfo(&packet_info)];
        sendmsg::<SockaddrStorage>(fd, &parts, &control, MsgFlags::empty(), None)?;
        Ok(())
    }
}

/// Creates a UDP socket that is connected to `address` and reports ICMP errors.
pub fn connected(address: SocketAddr) -> io::Result<UdpSocket> {
    let any: IpAddr = match address {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0))?;
    // Without this option the kernel reports an unreachable port, but not an unreachable host.
    match address {
        SocketAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4RecvErr, &true)?,
        SocketAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvErr, &true)?,
    }
    socket.connect(address)?;
    Ok(socket)
}

/// Returns the payload limit for a destination: [`PAYLOAD_MAX`], or less if the IPv4 path MTU is known to be smaller.
/// The limit is never below half of [`PAYLOAD_MAX`].
fn payload_max(socket: &UdpSocket, address: SocketAddr) -> usize {
    if address.is_ipv4()
        && let Ok(mtu) = getsockopt(socket, sockopt::IpMtu)
        && let Ok(mtu) = usize::try_from(mtu)
    {
        mtu.saturating_sub(IPV4_AND_UDP_HEADER_BYTES)
            .clamp(PAYLOAD_MAX / 2, PAYLOAD_MAX)
    } else {
        PAYLOAD_MAX
    }
}

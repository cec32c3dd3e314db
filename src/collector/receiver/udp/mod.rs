//! Receives metering messages over UDP.
//!
//! One thread reads datagrams (`socket`), buffers them per sender and drops some under overload (`shedding`), then
//! authenticates them and queues them for the database writer (`verification`). A compact frame that repeats an earlier
//! one (`known_frames`) is queued without being decoded.

mod known_frames;
mod shedding;
mod socket;
mod verification;

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ha_model::Shared;
use ha_support::clock;
use ha_support::metrics::metrics;
use ha_wire::Verifier;
use nix::sys::socket::MsgFlags;

use self::shedding::LoadShedder;
use self::socket::Socket;
use self::verification::DatagramVerifier;
use super::health::ReceiverHealth;
use super::intake::Inlet;

/// The value of the `transport` metric label.
pub const TRANSPORT: &str = "udp";

metrics! {
    /// Metrics of the UDP socket.
    METRICS:
    DATAGRAMS = Counter::new("ceilometer_ha_datagrams_total", &["transport"], "UDP datagrams received");
    DROPPED = Counter::new("ceilometer_ha_datagrams_dropped_total", &["transport"],
        "UDP datagrams dropped before verification because of overload, a full socket buffer or a flooding sender");
    ERRORS = Counter::new("ceilometer_ha_receive_errors_total", &["transport"],
        "Errors reading from the UDP socket");
    BUFFER = Gauge::new("ceilometer_ha_receive_buffer_bytes", &[],
        "Size of the UDP socket's receive buffer in bytes");
}

/// The maximum size of a UDP datagram in bytes.
const DATAGRAM_MAX: usize = 65_536;
/// How long the receiver keeps reading the socket buffer during shutdown. Draining a full buffer takes half a second.
/// Datagrams that remain after this limit come from senders that are still active, and are lost.
const DRAIN_MAX: Duration = Duration::from_secs(2);
/// Maximum number of datagrams read in a row before verification continues. Reading ahead prevents kernel drops when
/// datagrams arrive faster than they can be verified.
const READ_AHEAD: usize = 256;
/// How many datagrams are verified before more are read.
const VERIFIED_AT_ONCE: usize = 16;

/// Once the socket is empty and nothing waits for verification, the receiver sleeps this long for each repeated frame
/// that it has just read. Waking up for every such frame would cost more than verifying it.
const PAUSE_PER_REPEAT: Duration = Duration::from_millis(1);
/// The longest such pause, which a collector reaches at 1,000 frames a second.
const PAUSE_MAX: Duration = Duration::from_millis(25);

/// The UDP receiver of a collector.
pub struct UdpReceiver {
    socket: Socket,
}

impl UdpReceiver {
    /// Wraps a bound socket and requests a large receive buffer. Without `CAP_NET_ADMIN`, the kernel limits it to
    /// `net.core.rmem_max`.
    pub fn new(socket: UdpSocket) -> io::Result<Self> {
        Socket::new(socket).map(|socket| UdpReceiver { socket })
    }

    /// A non-blocking socket for sending collector heartbeats to this receiver.
    pub fn own_sender(&mut self) -> io::Result<UdpSocket> {
        self.socket.own_sender()
    }

    /// The listening address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Logs the listening address and the size of the receive buffer.
    pub fn tell(&self) {
        self.socket.log_listening();
    }

    /// Blocks the thread and receives until `stop` is set, then drains the socket buffer. Each datagram is verified
    /// with the configuration in effect when it is processed.
    pub fn run(
        mut self,
        verifier: &Shared<Verifier>,
        inlet: &Inlet,
        health: &ReceiverHealth,
        stop: &AtomicBool,
    ) {
        let mut buffer = vec![0; DATAGRAM_MAX];
        let mut pending = LoadShedder::new(inlet, health);
        let mut verifier = DatagramVerifier::new(verifier, inlet, health);
        let mut drain_deadline = None;
        while drain_deadline.is_none_or(|deadline| clock::now() < deadline) {
            if drain_deadline.is_none() && stop.load(Ordering::Relaxed) {
                drain_deadline = Some(clock::now() + DRAIN_MAX);
            }
            let is_draining = drain_deadline.is_some();
            let now = clock::now();
            // The write queue is congested if it is nearly full but the writer is making progress. Verification then
            // pauses, and datagrams wait in `pending`. During shutdown there is no time for that.
            let is_congested = !is_draining && inlet.is_congested(now);
            // Wait for a datagram only if there is nothing to verify, or if verification is paused.
            let may_block = !is_draining && (pending.is_empty() || is_congested);

            let mut read_count = 0;
            let mut repeats = 0;
            while read_count < READ_AHEAD {
                let flags = if read_count == 0 && may_block {
                    MsgFlags::empty()
                } else {
                    MsgFlags::MSG_DONTWAIT
                };
                let Some(arrived) = self.socket.next(&mut buffer, flags, health) else {
                    break;
                };
                let datagram = buffer.get(..arrived.length).unwrap_or_default();
                // A repeated frame normally skips `pending` only if no earlier datagram of its sender waits there,
                // which keeps the sender's datagrams in order. During congestion it always skips it. Repeats are cheap
                // to store only as long as a host's frames have no gaps, so letting them through keeps those hosts
                // cheap, and the overload subsides.
                let may_bypass_buffer = is_congested || !pending.holds_sender_of(&arrived);
                if may_bypass_buffer && verifier.take_repeat(datagram, &arrived) {
                    repeats += 1;
                } else {
                    pending.push(datagram, arrived);
                }
                read_count += 1;
            }

            // Reading fewer than `READ_AHEAD` datagrams means that the socket had nothing more to read.
            let is_caught_up = read_count < READ_AHEAD && pending.is_empty();
            if is_caught_up && is_draining {
                return;
            }
            if is_caught_up && repeats > 0 {
                #[allow(clippy::disallowed_methods)]
                // The pause is harmless, because the kernel timestamps the datagrams that arrive during it.
                std::thread::sleep(PAUSE_MAX.min(PAUSE_PER_REPEAT * repeats));
            }

            if !is_congested {
                for _ in 0..VERIFIED_AT_ONCE {
                    let Some((arrived, datagram)) = pending.pop() else {
                        break;
                    };
                    verifier.verify(&datagram, &arrived);
                }
            }
        }

        let datagrams = pending.len();
        if datagrams > 0 {
            DROPPED.add(&[TRANSPORT], datagrams);
            tracing::error!(
                datagrams,
                "shutdown timed out; dropping unprocessed UDP datagrams"
            );
        }
    }
}

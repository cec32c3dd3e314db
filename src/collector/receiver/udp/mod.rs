//! Receives metering messages over UDP.
//!
//! One thread reads datagrams (`socket`), buffers them per sender and drops some under overload (`shedding`), then
//! authenticates them and queues them for the database writer (`verification`). A compact frame that repeats an earlier
//! one (`known_frames`) is queued without being decoded.

mod shedding;
mod socket;
mod verification;

use std::io;
use std::net::UdpSocket;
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
pub(crate) const TRANSPORT: &str = "udp";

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
pub(crate) struct UdpReceiver {
    socket: Socket,
}

impl UdpReceiver {
    /// Wraps a bound socket and requests a large receive buffer. Without `CAP_NET_ADMIN`, the kernel limits it to
    /// `net.core.rmem_max`.
    pub(crate) fn new(socket: UdpSocket) -> io::Result<Self> {
        Socket::new(socket).map(|socket| UdpReceiver { socket })
    }

    /// A non-blocking socket for sending collector heartbeats to this receiver.
    pub(crate) fn own_sender(&mut self) -> io::Result<UdpSocket> {
        self.socket.open_heartbeat_socket()
    }

    /// Logs the listening address and the size of the receive buffer.
    pub(crate) fn log_listening(&self) {
        self.socket.log_listening();
    }

    /// Blocks the thread and receives until `stop` is set, then drains the socket buffer. Each datagram is verified
    /// with the configuration in effect when it is processed.
    pub(crate) fn run(
        self,
        verifier: &Shared<Verifier>,
        inlet: &Inlet,
        health: &ReceiverHealth,
        stop: &AtomicBool,
    ) {
        let mut receiver = ReceiveLoop {
            socket: self.socket,
            buffer: vec![0; DATAGRAM_MAX],
            unverified: LoadShedder::new(inlet, health),
            verifier: DatagramVerifier::new(verifier, inlet, health),
            health,
        };
        while !stop.load(Ordering::Relaxed) {
            let mode = if inlet.is_congested(clock::now()) {
                Mode::Congested
            } else {
                Mode::Normal
            };
            receiver.receive_some(mode);
        }
        receiver.drain();
    }
}

/// The conditions under which datagrams are read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Normal,
    /// The write queue is nearly full, but the writer is making progress. Verification pauses until there is room.
    Congested,
    /// The collector is shutting down, so the receiver never waits.
    Draining,
}

/// The result of reading ahead from the socket.
struct ReadOutcome {
    /// How many of the datagrams were repeated frames that were queued for the writer at once.
    repeats: u32,
    /// Whether the socket has no more datagrams, and none waits for verification.
    is_caught_up: bool,
}

/// The state of the receiving thread.
struct ReceiveLoop<'a> {
    socket: Socket,
    /// Holds the datagram that was read last.
    buffer: Vec<u8>,
    unverified: LoadShedder<'a>,
    verifier: DatagramVerifier<'a>,
    health: &'a ReceiverHealth,
}

impl ReceiveLoop<'_> {
    /// Reads the datagrams that have arrived, and verifies a few.
    fn receive_some(&mut self, mode: Mode) {
        let read = self.read_ahead(mode);
        if read.is_caught_up && read.repeats > 0 {
            pause_to_batch_reads(read.repeats);
        }
        if mode != Mode::Congested {
            self.verify_some();
        }
    }

    /// Processes the remaining datagrams at shutdown, for at most [`DRAIN_MAX`].
    fn drain(&mut self) {
        let deadline = clock::now() + DRAIN_MAX;
        loop {
            let read = self.read_ahead(Mode::Draining);
            if read.is_caught_up {
                return;
            }
            self.verify_some();
            if clock::now() >= deadline {
                break;
            }
        }
        let datagrams = self.unverified.len();
        if datagrams > 0 {
            DROPPED.add(&[TRANSPORT], datagrams);
            tracing::error!(
                datagrams,
                "shutdown timed out; dropping unprocessed UDP datagrams"
            );
        }
    }

    /// Reads up to [`READ_AHEAD`] datagrams. Repeated frames go to the writer's queue, and the others to `unverified`.
    fn read_ahead(&mut self, mode: Mode) -> ReadOutcome {
        // Wait for the first datagram only if there is nothing else to do.
        let may_block = match mode {
            Mode::Normal => self.unverified.is_empty(),
            // Verification is paused, so the unverified datagrams have to wait anyway.
            Mode::Congested => true,
            Mode::Draining => false,
        };
        let mut repeats = 0;
        for index in 0..READ_AHEAD {
            let flags = if index == 0 && may_block {
                MsgFlags::empty()
            } else {
                MsgFlags::MSG_DONTWAIT
            };
            let Some(arrived) = self.socket.read_next(&mut self.buffer, flags, self.health) else {
                return ReadOutcome {
                    repeats,
                    is_caught_up: self.unverified.is_empty(),
                };
            };
            let datagram = self.buffer.get(..arrived.length).unwrap_or_default();
            let may_skip_queue = match mode {
                // A repeat must not overtake earlier datagrams of its sender.
                Mode::Normal | Mode::Draining => !self.unverified.holds_sender_of(&arrived),
                // Repeats are cheap to store only while a host's frames have no gaps, so holding them back would
                // prolong the overload.
                Mode::Congested => true,
            };
            if may_skip_queue && self.verifier.try_queue_repeat(datagram, &arrived) {
                repeats += 1;
            } else {
                self.unverified.push(datagram, arrived);
            }
        }
        ReadOutcome {
            repeats,
            is_caught_up: false,
        }
    }

    /// Verifies up to [`VERIFIED_AT_ONCE`] waiting datagrams, and queues their messages for the writer.
    fn verify_some(&mut self) {
        for _ in 0..VERIFIED_AT_ONCE {
            let Some((arrived, datagram)) = self.unverified.pop() else {
                break;
            };
            self.verifier.verify(&datagram, &arrived);
        }
    }
}

/// Sleeps briefly after `repeats` repeated frames were read, so that the next wake-up handles several. The pause is
/// harmless, because the kernel timestamps the datagrams that arrive during it.
#[allow(clippy::disallowed_methods)]
fn pause_to_batch_reads(repeats: u32) {
    std::thread::sleep(PAUSE_MAX.min(PAUSE_PER_REPEAT * repeats));
}

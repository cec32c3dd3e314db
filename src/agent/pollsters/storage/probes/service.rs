//! Probes one address of a storage service over a new TCP connection.
//!
//! A probe chooses a route, connects, sends one request in the service's protocol and waits for the reply. The route is
//! checked too, so that a reply that arrives through another network does not hide an outage.
//!
//! Each address is compared with its best route. Suppose that the storage link fails, and the kernel falls back to the
//! default route on the management network. The server may still answer over that detour, but the probe reports it as
//! lost.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use ha_config::ComputeSettings;
use ha_model::{FailReason, GatewayStatus};
use ha_support::clock;
use nix::errno::Errno;
use socket2::{Domain, Socket, Type};

use super::connect::{NEXT_PORT_AFTER, Requests, wait_until_readable};
use super::verdict::Outcome;
use super::worker::SharedProgress;
use crate::pollsters::ping::path::{Directness, PathState, Route};
use crate::pollsters::ping::routes::{Routes, subnet_of};
use crate::pollsters::ping::socket::random;
use crate::pollsters::storage::protocol::{Protocol, Reply};
use crate::pollsters::storage_memory::{BestRoute, Compared, SharedMemory};

/// How long a connection request may go unanswered before the attempt counts as stalled. It covers the first
/// retransmission, after one second.
const STALLED_AFTER: Duration = Duration::from_millis(1300);
/// How long to wait for the response to a logout, which does not affect the result.
const LOGOUT_TIMEOUT: Duration = Duration::from_millis(200);
/// The size of one read from the socket.
const CHUNK_BYTES: usize = 1024;

/// The error of an unanswered connection request.
pub(super) const NO_CONNECTION: &str = "connection timed out";
/// The error of a connection request that the server refused.
const CONNECTION_REFUSED: &str = "connection refused";

/// One address of a service.
pub(super) struct ServiceProbe {
    /// The protocol to speak after connecting. `None` if the probe only opens a TCP connection.
    pub(super) protocol: Option<Protocol>,
    pub(super) address: SocketAddr,
    /// The port to try if that of `address` accepts no connection.
    pub(super) other_port: Option<u16>,
    /// The key under which `memory` holds the best route to this address.
    pub(super) route_key: String,
    pub(super) timeout: Duration,
    pub(super) settings: ComputeSettings,
    /// The agent's saved state, which survives restarts.
    pub(super) memory: SharedMemory,
    /// The connection of the last successful NFS probe. An idle NFS client is silent for minutes, so after a failure
    /// this one provides the traffic that shows whether established connections work.
    pub(super) established: Option<Socket>,
}

/// The route that one probe takes.
struct ChosenRoute<'a> {
    /// The interface to bind to. With `None`, the kernel chooses it.
    interface: Option<&'a str>,
    route: Route,
    /// Whether the service runs on this node.
    is_local: bool,
    /// How the route compares with the best route: `Around` is a detour, and `Changed` a different route that cannot be
    /// ranked. `None` if the service is local or has never answered.
    compared: Option<Compared>,
}

impl ChosenRoute<'_> {
    /// Whether a response over this route shows that the usual network works.
    fn crosses_usual_network(&self) -> bool {
        let has_left_best_route =
            matches!(self.compared, Some(Compared::Around | Compared::Changed));
        !self.is_local && !has_left_best_route
    }
}

/// Why a probe got no valid reply.
enum Failure {
    /// A failure of the server or the network, with the status and the error message to report.
    Remote(GatewayStatus, &'static str),
    /// A failure on this node.
    Local(io::Error),
}

impl Failure {
    fn is_refusal(&self) -> bool {
        matches!(self, Failure::Remote(_, CONNECTION_REFUSED))
    }
}

const NO_ROUTE: Failure = Failure::Remote(GatewayStatus::LocalPathLost, "no route or link");
const NO_REPLY: Failure = Failure::Remote(GatewayStatus::Silent, "connected, but no reply");
const CLOSED: Failure = Failure::Remote(GatewayStatus::Unreachable, "closed without a reply");
const TIMED_OUT: Failure = Failure::Remote(GatewayStatus::Silent, NO_CONNECTION);
const PROHIBITED: Failure = Failure::Remote(GatewayStatus::Prohibited, "connection prohibited");
const INVALID_REPLY: Failure = Failure::Remote(
    GatewayStatus::Unreachable,
    "invalid reply for this protocol",
);
const ONLY_BY_DETOUR: Failure = Failure::Remote(
    GatewayStatus::CameAround,
    "responds only through another network",
);

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        let unreachable = |text| Failure::Remote(GatewayStatus::Unreachable, text);
        match errno(&error) {
            Errno::ECONNREFUSED => unreachable(CONNECTION_REFUSED),
            Errno::EHOSTUNREACH | Errno::EHOSTDOWN | Errno::ENETUNREACH => {
                unreachable("no route to host")
            }
            Errno::ECONNRESET | Errno::EPIPE => CLOSED,
            Errno::ETIMEDOUT => TIMED_OUT,
            Errno::ENETDOWN => NO_ROUTE,
            _ => Failure::Local(error),
        }
    }
}

impl ServiceProbe {
    /// Runs the probe once, and records early findings in `progress`. The timeout applies separately to connecting and
    /// to waiting for the reply.
    pub(super) fn run(&mut self, progress: &SharedProgress) -> Outcome {
        let best = self.memory.best_route(&self.route_key);
        let has_answered_before = best.is_some();
        let result = self.probe(progress, best);
        if result.is_err() {
            self.call_over_established_connection();
        }
        match result {
            Ok((outcome, socket)) => {
                if self.protocol == Some(Protocol::Nfs) {
                    self.established = Some(socket);
                }
                outcome
            }
            Err(Failure::Remote(status, error)) => {
                Outcome::failed(status, error, has_answered_before)
            }
            Err(Failure::Local(error)) => {
                Outcome::unknown(local_reason(&error), &error.to_string())
            }
        }
    }

    /// Discards the earlier replies and sends another request, without waiting.
    fn call_over_established_connection(&mut self) {
        let Some(mut socket) = self.established.as_ref() else {
            return;
        };
        let _ = socket.read(&mut [0; CHUNK_BYTES]);
        if socket.write_all(&Protocol::Nfs.request(0)).is_err() {
            self.established = None;
        }
    }

    /// Connects to the service, exchanges one request, and judges the result by its route. Saves the route if it is
    /// more direct than `best`.
    fn probe(
        &self,
        progress: &SharedProgress,
        best: Option<BestRoute>,
    ) -> Result<(Outcome, Socket), Failure> {
        let chosen = if self.runs_on_this_node()? {
            self.local_route()
        } else {
            self.remote_route(best)
                .inspect_err(|_| progress.record_server_not_reached())?
        };

        let started = clock::now();
        let connection = self.connect(chosen.interface, progress);
        let has_server_responded = match &connection {
            Ok(_) => true,
            Err(failure) => failure.is_refusal(),
        };
        // Reaching the server can override failed pings, so it must show that the usual network works.
        if has_server_responded && chosen.crosses_usual_network() {
            progress.record_server_reached();
        } else {
            progress.record_server_not_reached();
        }
        let reply = connection.and_then(|socket| Ok((self.exchange(&socket, started)?, socket)));

        match (reply, chosen.compared) {
            // The kernel takes a detour only if the link of the best route is down, so report that as the cause.
            (Err(Failure::Remote(..)), Some(Compared::Around)) => Err(NO_ROUTE),
            (Err(failure), _) => Err(failure),
            // A reply counts only if its route is as good as the best one.
            (Ok(_), Some(Compared::Around)) => Err(ONLY_BY_DETOUR),
            (Ok((_, socket)), Some(Compared::Changed)) => {
                let error = "responds over another route than before";
                Ok((Outcome::unknown(FailReason::PathChanged, error), socket))
            }
            (Ok((rtt, socket)), Some(Compared::Better | Compared::Same) | None) => {
                if best.is_none() || chosen.compared == Some(Compared::Better) {
                    self.save_best_route(chosen.route);
                }
                Ok((Outcome::up(rtt, chosen.is_local), socket))
            }
        }
    }

    /// Whether the service's address is one of this node's own. A loopback address counts as remote.
    fn runs_on_this_node(&self) -> io::Result<bool> {
        let ip = self.address.ip();
        Ok(!ip.is_loopback() && Routes::open()?.is_ours(ip)?)
    }

    /// Returns a placeholder route for a service on this node. It has the least direct route type: if the address is a
    /// virtual IP that later moves to another host, the real route will then not look like a detour.
    fn local_route(&self) -> ChosenRoute<'_> {
        ChosenRoute {
            interface: None,
            route: Route {
                directness: Directness::DefaultRoute,
                from: self.address.ip(),
            },
            is_local: true,
            compared: None,
        }
    }

    /// Chooses the route to a service on another host, and compares it with `best`.
    fn remote_route(&self, best: Option<BestRoute>) -> Result<ChosenRoute<'_>, Failure> {
        let (interface, route) = self.find_usable_route()?;
        Ok(ChosenRoute {
            interface,
            route,
            is_local: false,
            compared: best.map(|best| best.compare(&route)),
        })
    }

    fn save_best_route(&self, route: Route) {
        let best = BestRoute {
            directness: route.directness,
            subnet: subnet_of(route.from),
        };
        self.memory.answered(self.route_key.clone(), best);
    }

    /// Returns the interface to bind to and the route to use. If `storage_interface` no longer has a route to the
    /// address, for example after a rename or bonding, the kernel chooses the route.
    fn find_usable_route(&self) -> Result<(Option<&str>, Route), Failure> {
        let ip = self.address.ip();
        let source = self.settings.source_for(ip);
        let mut routes = Routes::open()?;
        let mut usable_route = |interface: Option<&str>| -> io::Result<Option<Route>> {
            let path = routes.path_and_route(ip, source, interface)?;
            Ok(if path.state == PathState::Usable {
                path.route
            } else {
                None
            })
        };
        if let Some(pinned) = self.settings.storage_interface.as_deref()
            && let Some(route) = usable_route(Some(pinned))?
        {
            return Ok((Some(pinned), route));
        }
        let route = usable_route(None)?.ok_or(NO_ROUTE)?;
        Ok((None, route))
    }

    /// Connects to the service. If that takes longer than [`STALLED_AFTER`], records a stall in `progress`.
    fn connect(
        &self,
        interface: Option<&str>,
        progress: &SharedProgress,
    ) -> Result<Socket, Failure> {
        let mut requests = Requests::default();
        let first_request = self.start_connecting(interface, self.address.port())?;
        requests.pending.push(first_request);
        let mut started = clock::now();

        // If the service has a second possible port, give the first port `NEXT_PORT_AFTER` to accept the connection.
        // After that, try both at once and use whichever connects first.
        if let Some(port) = self.other_port {
            if let Some(socket) = requests.wait_for_connection(started + NEXT_PORT_AFTER)? {
                return Ok(socket);
            }
            let second_request = self.start_connecting(interface, port)?;
            requests.pending.push(second_request);
            // The deadlines below count from `started`. If the agent was paused during the wait above, move `started`
            // forward, so that the second request does not time out immediately.
            started = started.max(clock::now() - NEXT_PORT_AFTER);
        }

        if let Some(socket) = requests.wait_for_connection(started + STALLED_AFTER)? {
            return Ok(socket);
        }
        if !requests.pending.is_empty() {
            progress.record_stall();
            if let Some(socket) = requests.wait_for_connection(started + self.timeout)? {
                return Ok(socket);
            }
        }

        let first_error = requests.errors.into_iter().next();
        match first_error {
            None => Err(TIMED_OUT),
            // At this point `EACCES` comes from an ICMPv6 error, not from a local rule.
            Some(error) if errno(&error) == Errno::EACCES => Err(PROHIBITED),
            Some(error) => Err(error.into()),
        }
    }

    /// Sends a connection request without waiting for the answer.
    fn start_connecting(&self, interface: Option<&str>, port: u16) -> io::Result<Socket> {
        let domain = Domain::for_address(self.address);
        let socket = Socket::new(domain, Type::STREAM.nonblocking(), None)?;
        if let Some(interface) = interface {
            // Before Linux 5.7, binding to a device needs CAP_NET_RAW. If it fails, the routing table selects the
            // interface, as it does for the storage clients.
            let _ = socket.bind_device(Some(interface.as_bytes()));
        }
        if let Some(source) = self.settings.source_for(self.address.ip()) {
            socket.bind(&SocketAddr::new(source, 0).into())?;
        }
        match socket.connect(&SocketAddr::new(self.address.ip(), port).into()) {
            Err(error) if errno(&error) != Errno::EINPROGRESS => Err(error),
            _ => Ok(socket),
        }
    }

    /// Sends the request and reads the reply. Returns the time from `started` to the reply.
    fn exchange(&self, mut socket: &Socket, started: Instant) -> Result<Duration, Failure> {
        let Some(protocol) = self.protocol else {
            return Ok(clock::now() - started);
        };
        // The token identifies the request in the reply. It has only 31 of the 64 random bits, because iSCSI uses it as
        // the task tag and reserves the tag with all 32 bits set.
        let token = u32::try_from(random() >> 33).unwrap_or_default();
        socket.write_all(&protocol.request(token))?;

        let deadline = clock::now() + self.timeout;
        let mut received = Vec::new();
        loop {
            match protocol.reply(token, &received) {
                Reply::Incomplete => receive_more(socket, &mut received, deadline)?,
                Reply::Invalid => return Err(INVALID_REPLY),
                Reply::Valid { logout } => {
                    let replied_at = clock::now();
                    if let Some(request) = logout {
                        log_out(socket, &request, replied_at + LOGOUT_TIMEOUT);
                    }
                    return Ok(replied_at - started);
                }
            }
        }
    }
}

/// Waits for the next bytes from the server, and appends them to `received`.
fn receive_more(
    mut socket: &Socket,
    received: &mut Vec<u8>,
    deadline: Instant,
) -> Result<(), Failure> {
    if !wait_until_readable(socket, deadline)? {
        return Err(NO_REPLY);
    }
    let mut chunk = [0; CHUNK_BYTES];
    let count = socket.read(&mut chunk)?;
    if count == 0 {
        return Err(CLOSED);
    }
    received.extend(chunk.iter().take(count));
    Ok(())
}

/// Ends an iSCSI session, because targets write a log message for each session that ends without a logout. Errors are
/// ignored, since the probe has already succeeded.
fn log_out(mut socket: &Socket, request: &[u8], deadline: Instant) {
    if socket.write_all(request).is_ok() {
        let _ = wait_until_readable(socket, deadline);
        let _ = socket.read(&mut [0; CHUNK_BYTES]);
    }
}

/// Returns the reason to report for a failure on this node.
fn local_reason(error: &io::Error) -> FailReason {
    match errno(error) {
        Errno::EPERM | Errno::EACCES => FailReason::OutputBlocked,
        Errno::EMFILE | Errno::ENFILE => FailReason::DescriptorLimit,
        Errno::ENOBUFS | Errno::ENOMEM => FailReason::NoBuffers,
        _ => FailReason::SystemError,
    }
}

fn errno(error: &io::Error) -> Errno {
    Errno::from_raw(error.raw_os_error().unwrap_or_default())
}

//! Probes one address of a storage service over a new TCP connection.
//!
//! The route is checked as it is for pings, so a reply that arrives through another network does not hide an outage.
//!
//! For each address, the agent saves the *best route*: the most direct one over which the service has ever answered.
//! Suppose that the storage link fails, and the kernel falls back to the default route on the management network. The
//! server may still answer over that *detour*, but the probe reports it as lost.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use ha_config::ComputeSettings;
use ha_model::{FailReason, GatewayStatus};
use ha_support::clock;
use nix::errno::Errno;
use socket2::{Domain, Socket, Type};

use super::connect::{NEXT_PORT_AFTER, Requests, is_readable};
use super::verdict::Outcome;
use super::worker::Attempt;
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

/// The error of an unanswered connection request.
pub(super) const NO_CONNECTION: &str = "connection timed out";

/// One address of a service.
pub(super) struct ServiceProbe {
    /// The protocol to speak after connecting. `None` if the probe only opens a TCP connection.
    pub(super) protocol: Option<Protocol>,
    pub(super) address: SocketAddr,
    /// The port to try if that of `address` accepts no connection.
    pub(super) other_port: Option<u16>,
    /// The key of this address among the saved routes.
    pub(super) key: String,
    pub(super) timeout: Duration,
    pub(super) settings: ComputeSettings,
    pub(super) memory: SharedMemory,
}

enum Failure {
    /// A failure of the server or the network.
    Remote(GatewayStatus, &'static str),
    /// A failure on this node.
    Local(io::Error),
}

const NO_ROUTE: Failure = Failure::Remote(GatewayStatus::LocalPathLost, "no route or link");
const NO_REPLY: Failure = Failure::Remote(GatewayStatus::Silent, "connected, but no reply");
const CLOSED: Failure = Failure::Remote(GatewayStatus::Unreachable, "closed without a reply");

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        let unreachable = |text| Failure::Remote(GatewayStatus::Unreachable, text);
        match errno(&error) {
            Errno::ECONNREFUSED => unreachable("connection refused"),
            Errno::EHOSTUNREACH | Errno::EHOSTDOWN | Errno::ENETUNREACH => {
                unreachable("no route to host")
            }
            Errno::ECONNRESET | Errno::EPIPE => CLOSED,
            Errno::ETIMEDOUT => Failure::Remote(GatewayStatus::Silent, NO_CONNECTION),
            Errno::ENETDOWN => NO_ROUTE,
            _ => Failure::Local(error),
        }
    }
}

impl ServiceProbe {
    /// Runs the probe once. The timeout applies separately to connecting and to waiting for the reply.
    pub(super) fn run(&self, attempt: &Attempt) -> Outcome {
        let best = self.memory.best_route(&self.key);
        match self.probe(attempt, best) {
            Ok(outcome) => outcome,
            Err(Failure::Remote(status, error)) => Outcome::failed(status, error, best.is_some()),
            Err(Failure::Local(error)) => {
                let reason = match errno(&error) {
                    Errno::EPERM | Errno::EACCES => FailReason::OutputBlocked,
                    Errno::EMFILE | Errno::ENFILE => FailReason::DescriptorLimit,
                    Errno::ENOBUFS | Errno::ENOMEM => FailReason::NoBuffers,
                    _ => FailReason::SystemError,
                };
                Outcome::unknown(reason, &error.to_string())
            }
        }
    }

    /// Connects to the service, exchanges one request, and judges the result by its route. `best` is the most direct
    /// route over which the service has responded before.
    fn probe(&self, attempt: &Attempt, best: Option<BestRoute>) -> Result<Outcome, Failure> {
        let ip = self.address.ip();
        let is_local = !ip.is_loopback() && Routes::open()?.is_ours(ip)?;
        let (interface, route) = if is_local {
            // The service is on this node, so there is no route to check. Save it with the least direct route type: if
            // it is a virtual IP that later moves to another host, the real route will then not look like a detour.
            (None, local_route(ip))
        } else {
            self.choose_route()
                .inspect_err(|_| attempt.reached(false))?
        };
        let compared = if is_local {
            None
        } else {
            best.map(|best| best.compare(&route))
        };
        let is_detour = matches!(compared, Some(Compared::Around | Compared::Changed));
        let started = clock::now();
        let socket = self.connect(interface, attempt);
        let is_reached = match &socket {
            Ok(connected) => connected.is_ok(),
            // A refusal comes from the server, so the network works.
            Err(error) => error.kind() == ErrorKind::ConnectionRefused,
        };
        // Reaching the server can override failed pings, so it counts only if it shows that the usual network works. A
        // server on this node or behind a detour does not show that.
        attempt.reached(is_reached && !is_local && !is_detour);
        let exchanged = match socket {
            Ok(Ok(socket)) => self.exchange(&socket, started),
            Ok(Err(failure)) => Err(failure),
            Err(error) => Err(Failure::from(error)),
        };
        // The route affects the result. A reply counts only if its route is as good as the best one. A failure on a
        // route through another network means that the link of the best route is down.
        let rtt = match (exchanged, compared) {
            (Ok(_), Some(Compared::Around)) => {
                let error = "responds only through another network";
                return Err(Failure::Remote(GatewayStatus::CameAround, error));
            }
            (Ok(_), Some(Compared::Changed)) => {
                let error = "responds over another route than before";
                return Ok(Outcome::unknown(FailReason::PathChanged, error));
            }
            (Err(Failure::Remote(..)), Some(Compared::Around)) => return Err(NO_ROUTE),
            (exchanged, _) => exchanged?,
        };
        if best.is_none() || compared == Some(Compared::Better) {
            let best = BestRoute {
                directness: route.directness,
                subnet: subnet_of(route.from),
            };
            self.memory.answered(self.key.clone(), best);
        }
        Ok(Outcome::up(rtt, is_local))
    }

    /// Returns the interface to bind to and the route to use. If `storage_interface` no longer has a route to the
    /// address, for example after a rename or bonding, the kernel chooses the route.
    fn choose_route(&self) -> Result<(Option<&str>, Route), Failure> {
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

    /// Connects to the service. The outer error is an operating system error. The inner error is a timeout or a
    /// rejection by a firewall on the path.
    fn connect(
        &self,
        interface: Option<&str>,
        attempt: &Attempt,
    ) -> io::Result<Result<Socket, Failure>> {
        let mut requests = Requests::default();
        requests
            .pending
            .push(self.start_connecting(interface, self.address.port())?);
        // If the service has a second possible port, give the first port `NEXT_PORT_AFTER` to accept the connection.
        // After that, try both at once and use whichever connects first.
        let mut started = clock::now();
        if let Some(port) = self.other_port {
            if let Some(socket) = requests.wait(started + NEXT_PORT_AFTER)? {
                return Ok(Ok(socket));
            }
            requests
                .pending
                .push(self.start_connecting(interface, port)?);
            // The deadlines below count from `started`. If the agent was paused during the wait above, move `started`
            // forward, so that the second request does not time out immediately.
            started = started.max(clock::now() - NEXT_PORT_AFTER);
        }
        let mut connected = requests.wait(started + STALLED_AFTER)?;
        if connected.is_none() && !requests.pending.is_empty() {
            attempt.stalled();
            connected = requests.wait(started + self.timeout)?;
        }
        match (connected, requests.errors.into_iter().next()) {
            (Some(socket), _) => Ok(Ok(socket)),
            (None, None) => Ok(Err(Failure::Remote(GatewayStatus::Silent, NO_CONNECTION))),
            // At this point `EACCES` comes from an ICMPv6 error, not from a local rule.
            (None, Some(error)) if errno(&error) == Errno::EACCES => {
                let error = "connection prohibited";
                Ok(Err(Failure::Remote(GatewayStatus::Prohibited, error)))
            }
            (None, Some(error)) => Err(error),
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
        // The token identifies the request in the reply. It has only 31 random bits, because iSCSI uses it as the task
        // tag and reserves the tag with all 32 bits set.
        let token = u32::try_from(random() >> 33).unwrap_or_default();
        socket.write_all(&protocol.request(token))?;
        let deadline = clock::now() + self.timeout;
        let mut received = Vec::new();
        let mut chunk = [0; 1024];
        let logout = loop {
            match protocol.reply(token, &received) {
                Reply::Valid { logout } => break logout,
                Reply::Invalid => {
                    let error = "invalid reply for this protocol";
                    return Err(Failure::Remote(GatewayStatus::Unreachable, error));
                }
                Reply::Incomplete => {}
            }
            if !is_readable(socket, deadline)? {
                return Err(NO_REPLY);
            }
            match socket.read(&mut chunk)? {
                0 => return Err(CLOSED),
                count => received.extend(chunk.iter().take(count)),
            }
        };
        let now = clock::now();
        // Log out, because iSCSI targets write a log message for each session that ends without a logout.
        if let Some(logout) = logout
            && socket.write_all(&logout).is_ok()
        {
            let _ = is_readable(socket, now + LOGOUT_TIMEOUT);
            let _ = socket.read(&mut chunk);
        }
        Ok(now - started)
    }
}

fn local_route(from: IpAddr) -> Route {
    let directness = Directness::DefaultRoute;
    Route { directness, from }
}

fn errno(error: &io::Error) -> Errno {
    Errno::from_raw(error.raw_os_error().unwrap_or_default())
}

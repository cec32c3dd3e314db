//! Probes one address of a storage service over a new TCP connection.
//!
//! A probe chooses a route, connects, sends one request in the service's protocol and waits for the reply. The route is
//! checked too, so that a reply that arrives through another network does not hide an outage.
//!
//! For each address, the agent saves the *best route*: the most direct one over which the service has ever answered.
//! Suppose that the storage link fails, and the kernel falls back to the default route on the management network. The
//! server may still answer over that *detour*, but the probe reports it as lost.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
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
/// The error of a connection request that the server refused.
const CONNECTION_REFUSED: &str = "connection refused";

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

/// The route that one probe takes.
struct ChosenRoute<'a> {
    /// The interface to bind to. With `None`, the kernel chooses it.
    interface: Option<&'a str>,
    route: Route,
    /// Whether the service runs on this node.
    is_local: bool,
    /// How the route compares with the best route. `None` if the service is local or has never answered.
    compared: Option<Compared>,
}

impl ChosenRoute<'_> {
    /// Whether a response over this route shows that the usual network works.
    fn crosses_usual_network(&self) -> bool {
        let is_detour = matches!(self.compared, Some(Compared::Around | Compared::Changed));
        !self.is_local && !is_detour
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
    /// Runs the probe once, and reports its progress to `attempt`. The timeout applies separately to connecting and to
    /// waiting for the reply.
    pub(super) fn run(&self, attempt: &Attempt) -> Outcome {
        let best = self.memory.best_route(&self.key);
        let has_answered_before = best.is_some();
        match self.probe(attempt, best) {
            Ok(outcome) => outcome,
            Err(Failure::Remote(status, error)) => {
                Outcome::failed(status, error, has_answered_before)
            }
            Err(Failure::Local(error)) => {
                Outcome::unknown(local_reason(&error), &error.to_string())
            }
        }
    }

    /// Connects to the service, exchanges one request, and judges the result by its route. Saves the route if it is
    /// more direct than `best`.
    fn probe(&self, attempt: &Attempt, best: Option<BestRoute>) -> Result<Outcome, Failure> {
        let chosen = self.choose_route(attempt, best)?;

        let started = clock::now();
        let connection = self.connect(chosen.interface, attempt);
        let has_server_responded = match &connection {
            Ok(_) => true,
            Err(failure) => failure.is_refusal(),
        };
        // Reaching the server can override failed pings, so it must show that the usual network works.
        attempt.reached(has_server_responded && chosen.crosses_usual_network());
        let reply = connection.and_then(|socket| self.exchange(&socket, started));

        let goes_through_another_network = chosen.compared == Some(Compared::Around);
        let rtt = match reply {
            Ok(rtt) => rtt,
            // The kernel takes such a route only if the link of the best route is down.
            Err(Failure::Remote(..)) if goes_through_another_network => return Err(NO_ROUTE),
            Err(failure) => return Err(failure),
        };
        // A reply counts only if its route is as good as the best one.
        if goes_through_another_network {
            let error = "responds only through another network";
            return Err(Failure::Remote(GatewayStatus::CameAround, error));
        }
        if chosen.compared == Some(Compared::Changed) {
            let error = "responds over another route than before";
            return Ok(Outcome::unknown(FailReason::PathChanged, error));
        }

        if best.is_none() || chosen.compared == Some(Compared::Better) {
            self.save_best_route(chosen.route);
        }
        Ok(Outcome::up(rtt, chosen.is_local))
    }

    /// Chooses the route and compares it with `best`. If none is usable, tells `attempt` that the server was not
    /// reached.
    fn choose_route(
        &self,
        attempt: &Attempt,
        best: Option<BestRoute>,
    ) -> Result<ChosenRoute<'_>, Failure> {
        let ip = self.address.ip();
        let is_local = !ip.is_loopback() && Routes::open()?.is_ours(ip)?;
        if is_local {
            // There is no route to check. Use the least direct route type: if the address is a virtual IP that later
            // moves to another host, the real route will then not look like a detour.
            let route = Route {
                directness: Directness::DefaultRoute,
                from: ip,
            };
            return Ok(ChosenRoute {
                interface: None,
                route,
                is_local,
                compared: None,
            });
        }
        match self.find_usable_route() {
            Ok((interface, route)) => {
                let compared = best.map(|best| best.compare(&route));
                Ok(ChosenRoute {
                    interface,
                    route,
                    is_local,
                    compared,
                })
            }
            Err(failure) => {
                attempt.reached(false);
                Err(failure)
            }
        }
    }

    fn save_best_route(&self, route: Route) {
        let best = BestRoute {
            directness: route.directness,
            subnet: subnet_of(route.from),
        };
        self.memory.answered(self.key.clone(), best);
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

    /// Connects to the service. If that takes longer than [`STALLED_AFTER`], marks `attempt` as stalled.
    fn connect(&self, interface: Option<&str>, attempt: &Attempt) -> Result<Socket, Failure> {
        let mut requests = Requests::default();
        let first_request = self.start_connecting(interface, self.address.port())?;
        requests.pending.push(first_request);
        let mut started = clock::now();

        // If the service has a second possible port, give the first port `NEXT_PORT_AFTER` to accept the connection.
        // After that, try both at once and use whichever connects first.
        if let Some(port) = self.other_port {
            if let Some(socket) = requests.wait(started + NEXT_PORT_AFTER)? {
                return Ok(socket);
            }
            let second_request = self.start_connecting(interface, port)?;
            requests.pending.push(second_request);
            // The deadlines below count from `started`. If the agent was paused during the wait above, move `started`
            // forward, so that the second request does not time out immediately.
            started = started.max(clock::now() - NEXT_PORT_AFTER);
        }

        if let Some(socket) = requests.wait(started + STALLED_AFTER)? {
            return Ok(socket);
        }
        if !requests.pending.is_empty() {
            attempt.stalled();
            if let Some(socket) = requests.wait(started + self.timeout)? {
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

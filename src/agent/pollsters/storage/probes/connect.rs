//! Opens a TCP connection to the first of a service's ports that accepts one.

use std::io;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use ha_support::clock;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use socket2::Socket;

/// How long a connection request may go unanswered before the next port is tried too. A firewall may silently drop the
/// requests to one port.
pub(super) const NEXT_PORT_AFTER: Duration = Duration::from_millis(200);

/// Non-blocking connection requests that race each other, one for each port.
#[derive(Default)]
pub(super) struct Requests {
    /// The sockets that are still connecting.
    pub(super) pending: Vec<Socket>,
    /// The errors of the requests that have failed, in the order in which they were noticed.
    pub(super) errors: Vec<io::Error>,
}

impl Requests {
    /// Returns the first socket that connects, or `None` at the deadline or when all requests have failed. A request
    /// that fails meanwhile moves from `pending` to `errors`.
    pub(super) fn wait_for_connection(&mut self, deadline: Instant) -> io::Result<Option<Socket>> {
        while !self.pending.is_empty() {
            // A connecting socket becomes writable when the request succeeds or fails.
            let Some(index) = first_ready(&self.pending, PollFlags::POLLOUT, deadline)? else {
                break;
            };
            let socket = self.pending.remove(index);
            match socket.take_error()? {
                None => return Ok(Some(socket)),
                Some(error) => self.errors.push(error),
            }
        }
        Ok(None)
    }
}

/// Waits until the socket has data or is closed. Returns false if the deadline passes first.
pub(super) fn wait_until_readable(socket: &Socket, deadline: Instant) -> io::Result<bool> {
    let ready = first_ready(std::slice::from_ref(socket), PollFlags::POLLIN, deadline)?;
    Ok(ready.is_some())
}

/// Waits until one of the sockets is ready for `event` or has an error, and returns its index; `None` at the deadline.
/// The sockets are checked once even if the deadline has already passed, so an agent that was paused does not miss a
/// reply that arrived meanwhile.
fn first_ready(
    sockets: &[Socket],
    event: PollFlags,
    deadline: Instant,
) -> io::Result<Option<usize>> {
    let mut polled: Vec<PollFd<'_>> = sockets
        .iter()
        .map(|socket| PollFd::new(socket.as_fd(), event))
        .collect();
    loop {
        let left = deadline.saturating_duration_since(clock::now());
        let timeout = PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX);
        match poll(&mut polled, timeout) {
            Err(Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
            Ok(_) => return Ok(polled.iter().position(has_event)),
        }
    }
}

fn has_event(fd: &PollFd<'_>) -> bool {
    // `any` returns `None` if the kernel has set an event flag that `nix` does not know.
    fd.any().unwrap_or(true)
}

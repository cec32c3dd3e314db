//! Takes over the UDP socket that systemd passes by socket activation or from its descriptor store.
//!
//! The protocol is described in sd_listen_fds(3).
#![allow(unsafe_code)]

use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{FromRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicBool, Ordering};

/// The first of them; they have consecutive numbers.
const FIRST: RawFd = 3;
/// More than anybody hands over; further ones are left alone.
const HANDED_OVER_MAX: RawFd = 64;

static ARE_TAKEN: AtomicBool = AtomicBool::new(false);

/// The socket among them that is bound to this address. The others are closed: nobody else here listens.
pub(super) fn udp_socket(address: SocketAddr) -> Option<UdpSocket> {
    let mut sockets = take().into_iter().map(UdpSocket::from);
    sockets.rfind(|socket| socket.local_addr().ok() == Some(address))
}

/// All of them, once.
fn take() -> Vec<OwnedFd> {
    let number = |name| std::env::var(name).ok()?.parse::<RawFd>().ok();
    let is_ours = std::env::var("LISTEN_PID") == Ok(std::process::id().to_string());
    if !is_ours || ARE_TAKEN.swap(true, Ordering::SeqCst) {
        return Vec::new();
    }
    let count = number("LISTEN_FDS").unwrap_or(0).clamp(0, HANDED_OVER_MAX);
    // SAFETY: whoever started this very process says that these are open and for it, nothing else here knows their
    // numbers, and they are taken once.
    let take = |fd| unsafe { OwnedFd::from_raw_fd(fd) };
    (FIRST..FIRST + count).map(take).collect()
}

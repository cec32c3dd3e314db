//! Takes over the UDP socket that systemd passes by socket activation or from its descriptor store.
//!
//! The protocol is described in sd_listen_fds(3).
#![allow(unsafe_code)]

use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{FromRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicBool, Ordering};

/// The first inherited file descriptor (`SD_LISTEN_FDS_START`). The others follow consecutively.
const FIRST_FD: RawFd = 3;
/// Maximum number of inherited descriptors, far above any real count. Additional descriptors are ignored.
const INHERITED_MAX: RawFd = 64;

/// Whether [`take_inherited`] has already taken ownership of the descriptors.
static ARE_TAKEN: AtomicBool = AtomicBool::new(false);

/// Returns the inherited socket that is bound to this address. All other inherited descriptors are closed, because
/// nothing else would use them.
pub(super) fn udp_socket(address: SocketAddr) -> Option<UdpSocket> {
    let mut sockets = take_inherited().into_iter().map(UdpSocket::from);
    sockets.rfind(|socket| socket.local_addr().ok() == Some(address))
}

/// Takes ownership of all inherited descriptors. Later calls return an empty list.
fn take_inherited() -> Vec<OwnedFd> {
    let is_for_this_process = std::env::var("LISTEN_PID") == Ok(std::process::id().to_string());
    if !is_for_this_process || ARE_TAKEN.swap(true, Ordering::SeqCst) {
        return Vec::new();
    }
    let announced = std::env::var("LISTEN_FDS").unwrap_or_default();
    let count = announced
        .parse::<RawFd>()
        .unwrap_or(0)
        .clamp(0, INHERITED_MAX);
    // SAFETY: `LISTEN_PID` and `LISTEN_FDS` state that these descriptors are open and meant for this process. No other
    // code uses them, and `ARE_TAKEN` ensures that they are taken only once.
    let take = |fd| unsafe { OwnedFd::from_raw_fd(fd) };
    (FIRST_FD..FIRST_FD + count).map(take).collect()
}

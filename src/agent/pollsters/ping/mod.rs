//! Sends rounds of ICMP echo probes to many addresses at once, for the storage and host pollsters.
//!
//! I/O is confined to [`prober`], [`socket`], [`routes`] and [`remote_clock`].

pub mod attempt;
pub mod icmp;
pub(crate) mod mtu;
pub mod netlink;
pub mod path;
pub mod prober;
pub mod remote_clock;
pub mod round;
pub mod routes;
pub mod socket;
pub mod stamp;
pub mod verdict;

use std::io;

use ha_model::FailReason;
use nix::errno::Errno;

/// Maps a local OS error from a route lookup to a failure reason.
pub fn reason_of(error: &io::Error) -> FailReason {
    let errno = Errno::from_raw(error.raw_os_error().unwrap_or_default());
    socket::reason_of("looking up a route", errno)
}

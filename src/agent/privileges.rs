//! Drops `CAP_NET_RAW` when unprivileged ICMP sockets are available.
//!
//! Capabilities are per thread and inherited, so this must run before any other thread starts.

use rustix::thread::{self, CapabilitySet};

use crate::pollsters::ping::socket;

/// What became of CAP_NET_RAW, by which a process may send and read any packet in anybody's name: words for the log, if
/// the process had it, or why it couldn't be given up.
pub(crate) struct RawSockets(rustix::io::Result<Option<&'static str>>);

impl RawSockets {
    /// Gives it up, and no other capability, if it has no use.
    pub(crate) fn give_up() -> Self {
        RawSockets(match thread::capabilities(None) {
            Ok(sets) if !sets.permitted.contains(CapabilitySet::NET_RAW) => Ok(None),
            _ if !socket::needs_no_privilege() => Ok(Some(
                "keeping CAP_NET_RAW: net.ipv4.ping_group_range does not allow unprivileged ICMP sockets for \
                 this process",
            )),
            _ => without(CapabilitySet::NET_RAW)
                .map(|()| Some("dropped CAP_NET_RAW: unprivileged ICMP sockets are available")),
        })
    }

    /// Says so, once there is a log.
    pub(crate) fn tell(self) {
        match self.0 {
            Ok(None) => {}
            Ok(Some(words)) => tracing::info!("{words}"),
            Err(error) => {
                tracing::warn!(%error, "failed to drop the unneeded capability CAP_NET_RAW");
            }
        }
    }
}

/// Takes capabilities out of every set of this thread. The ambient set follows the others by itself.
fn without(capabilities: CapabilitySet) -> rustix::io::Result<()> {
    // What isn't in this set can't come back by running a program, as root's do. Only who has
    // CAP_SETPCAP may change it; for others it gives nothing that a program of root's doesn't.
    let _ = thread::remove_capability_from_bounding_set(capabilities);
    let mut sets = thread::capabilities(None)?;
    for set in [
        &mut sets.effective,
        &mut sets.permitted,
        &mut sets.inheritable,
    ] {
        set.remove(capabilities);
    }
    thread::set_capabilities(None, sets)
}

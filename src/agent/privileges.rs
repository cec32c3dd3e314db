//! Drops `CAP_NET_RAW` when unprivileged ICMP sockets are available.
//!
//! Capabilities are per thread and inherited, so this must run before any other thread starts.

use rustix::thread::{self, CapabilitySet};

use crate::pollsters::ping::socket;

/// The outcome of trying to drop `CAP_NET_RAW`, the capability that lets a process spoof and capture any packet. Holds
/// a log message if the process had the capability, or the error that prevented dropping it.
pub struct RawSockets(rustix::io::Result<Option<&'static str>>);

impl RawSockets {
    /// Drops `CAP_NET_RAW` if it is not needed. Other capabilities are unchanged.
    pub fn give_up() -> Self {
        let lacks_capability = thread::capabilities(None)
            .is_ok_and(|sets| !sets.permitted.contains(CapabilitySet::NET_RAW));
        if lacks_capability {
            return RawSockets(Ok(None));
        }
        if !socket::needs_no_privilege() {
            return RawSockets(Ok(Some(
                "keeping CAP_NET_RAW: net.ipv4.ping_group_range does not allow unprivileged ICMP sockets for \
                 this process",
            )));
        }
        let message = "dropped CAP_NET_RAW: unprivileged ICMP sockets are available";
        RawSockets(drop_capabilities(CapabilitySet::NET_RAW).map(|()| Some(message)))
    }

    /// Logs the outcome. Call this once logging is initialized.
    pub fn log_outcome(self) {
        match self.0 {
            Ok(None) => {}
            Ok(Some(message)) => tracing::info!("{message}"),
            Err(error) => {
                tracing::warn!(%error, "failed to drop the unneeded capability CAP_NET_RAW");
            }
        }
    }
}

/// Removes capabilities from all capability sets of this thread. The kernel updates the ambient set automatically.
fn drop_capabilities(capabilities: CapabilitySet) -> rustix::io::Result<()> {
    // Removing the capability from the bounding set stops root from regaining it through exec. This needs
    // `CAP_SETPCAP`. A failure is ignored, because a non-root user could regain the capability only by running a
    // privileged program.
    let _ = thread::remove_capability_from_bounding_set(capabilities);
    let mut sets = thread::capabilities(None)?;
    sets.effective.remove(capabilities);
    sets.permitted.remove(capabilities);
    sets.inheritable.remove(capabilities);
    thread::set_capabilities(None, sets)
}

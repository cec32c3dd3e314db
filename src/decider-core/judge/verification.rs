//! Decides whether a fence level still counts as verified for a host.

use crate::{Host, HostRecord};

impl HostRecord {
    pub(crate) fn is_verified(&self, level: &str, host: &Host) -> bool {
        let Some(verification) = self.verified.get(level) else {
            return false;
        };
        // A different system UUID means that the hardware has changed, so the level may control the old machine.
        match (&verification.system_uuid, &host.system_uuid) {
            (Some(verified), Some(current)) => verified == current,
            _ => true,
        }
    }
}

//! Polls libvirt for its own health and for instance states, events and statistics.
//!
//! A hung libvirtd blocks every call forever, including connecting, and a lost connection never recovers. Calls therefore
//! run in worker threads ([`link`]) over read-only connections ([`sys`]). Instance states come from one bulk call that
//! does not contact QEMU.

pub(crate) mod access;
pub mod conversion;
pub(crate) mod disks;
pub mod domain;
mod hangs;
pub mod hypervisor;
pub mod instances;
pub mod inventory;
pub mod link;
pub mod report;
pub(crate) mod safeguards;
pub mod state;
pub mod statistics;
pub mod sys;

use uuid::Uuid;

/// The names of the pollsters that query libvirt.
pub(crate) const POLLSTERS: [&str; 3] = [hypervisor::NAME, instances::NAME, statistics::NAME];

/// Parses a domain's XML, and logs a warning if that fails.
fn read_definition(uuid: Uuid, xml: &str) -> Option<domain::Domain> {
    let definition = domain::parse(xml);
    if let Err(error) = &definition {
        let instance = uuid.to_string();
        let error = error.to_string();
        tracing::warn!(instance, error, "failed to parse an instance's domain XML");
    }
    definition.ok()
}

//! What libvirt knows: whether it lives, which instances there are, and what happens to them.
//!
//! libvirt is the most dangerous neighbour that the agent has: a stopped libvirtd blocks every call
//! for ever, opening a connection included, and a connection that was lost never heals. So it is
//! asked in threads of its own ([`link`]), read-only, and what judges a node rests on the one bulk
//! call that enters no QEMU.
//!
//! Pure parts: [`report`] (what it says), [`state`] (its codes), [`domain`] (its XML), [`inventory`] (what
//! is worth a reading), [`figures`] (statistics). IO: [`sys`], [`link`] and the three pollsters.

pub(crate) mod access;
pub mod domain;
pub mod figures;
pub mod hypervisor;
pub mod instances;
pub mod inventory;
pub mod link;
pub mod report;
pub mod state;
pub mod statistics;
pub mod sys;

use uuid::Uuid;

/// The names of the pollsters that ask libvirt.
pub const POLLSTERS: [&str; 3] = [hypervisor::NAME, instances::NAME, statistics::NAME];

/// Reads a domain's definition; the log has it if that can't be done.
fn read_definition(uuid: Uuid, xml: &str) -> Option<domain::Domain> {
    let definition = domain::parse(xml);
    if let Err(error) = &definition {
        let (instance, error) = (uuid.to_string(), error.to_string());
        tracing::warn!(instance, error, "a domain's definition can't be read");
    }
    definition.ok()
}

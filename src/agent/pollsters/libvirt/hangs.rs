//! Finds the guests whose QEMU hangs, which libvirt still reports as running.
//!
//! In each round, a thread sends every running guest's QEMU one query, and blocks at the first that does not answer.
//! libvirt shows for how long a query has been waiting, from any client, so the next round finds that guest. Each
//! blocked query occupies one of libvirtd's workers, and the link limits their number.

use std::collections::BTreeSet;
use std::time::Duration;

use uuid::Uuid;

use super::super::Context;
use super::link::{LibvirtLink, Pending};
use super::report::DomainState;
use super::state::RUNNING;
use super::sys::{LibvirtConnection, LibvirtFailure};

/// A QEMU that has left a query unanswered for this long hangs. It normally answers within milliseconds.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(20);

pub(super) struct HangProbe {
    /// A connection of its own, since its requests may block.
    link: LibvirtLink,
    pending: Option<Pending<()>>,
    /// The guests that hung in the latest round.
    pub(super) hung: BTreeSet<Uuid>,
}

impl HangProbe {
    pub(super) fn new(context: &Context) -> Self {
        let settings = &context.settings.libvirt;
        let memory = context.memory.clone();
        HangProbe {
            link: LibvirtLink::new(settings.uri(), settings.libvirt_timeout, memory),
            pending: None,
            hung: BTreeSet::new(),
        }
    }

    /// Finds the guests that hang through `link`, which this never blocks, and sends the next queries.
    pub(super) fn run_round(&mut self, link: &mut LibvirtLink, states: &[DomainState]) {
        let running = states.iter().filter(|domain| domain.state == RUNNING);
        let mut running: Vec<Uuid> = running.map(|domain| domain.uuid).collect();
        if running.is_empty() {
            self.hung.clear();
            return;
        }
        let uuids = running.clone();
        let Ok(hung) = link.ask(move |connection| Ok(find_hung(connection, &uuids))) else {
            return;
        };
        let has_found_another = !hung.is_subset(&self.hung);
        self.hung = hung;
        if self.pending.as_ref().is_some_and(Pending::is_open) {
            if !has_found_another {
                return;
            }
            self.link.abandon();
        }
        running.retain(|uuid| !self.hung.contains(uuid));
        let queries = self
            .link
            .begin(move |connection| query_each(connection, &running));
        self.pending = queries.ok();
    }
}

fn find_hung(connection: &LibvirtConnection, uuids: &[Uuid]) -> BTreeSet<Uuid> {
    let hangs = |uuid: &Uuid| {
        let waited = connection.time_without_answer(*uuid);
        waited.is_ok_and(|waited| waited >= Some(ANSWER_TIME_MAX))
    };
    uuids.iter().copied().filter(hangs).collect()
}

/// Only the wait for each answer matters. The last request fails if the connection has to be opened again.
fn query_each(connection: &LibvirtConnection, uuids: &[Uuid]) -> Result<(), LibvirtFailure> {
    for uuid in uuids {
        let _ = connection.query_qemu(*uuid);
    }
    connection.ping()
}

//! Finds each running host's queue on Nova's brokers, so that it can be purged after a fence.
//!
//! A queue that does not exist holds no request, even in the wrong virtual host. A purge therefore proves something
//! only on a broker where the queue was found before, while the host's nova-compute consumed from it.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::memory::state::State;
use crate::{Action, Facts, HostRecord, QueueSearch, Timer, seconds};

/// The interval between searches for a queue that was found.
const CHECK_EVERY: Duration = seconds(300);

/// The interval between searches for any other. It is below that of Nova's listings, which trigger the searches.
const RECHECK_EVERY: Duration = seconds(20);

/// Maximum number of hosts in one search, which must end within `api_timeout`. The others follow in later ones.
const SEARCHED_MAX: usize = 256;

/// Requests a search for the hosts that are due. Call it after a listing of the services or a search has ended.
pub(crate) fn search_due_hosts(state: &mut State, facts: &Facts, timer: Timer) {
    let brokers = &facts.decider.brokers;
    if *brokers != state.searched_brokers {
        state.searched_brokers.clone_from(brokers);
        state.queues_searched_at.clear();
    }
    if brokers.is_empty() {
        return;
    }
    let mut hosts = BTreeMap::new();
    for (name, history) in &state.services.by_host {
        let searched_at = state.queues_searched_at.get(name).copied();
        let is_due = timer.is_due(searched_at, RECHECK_EVERY)
            && timer.is_due(searched_at, interval(state.stored.hosts.get(name)));
        if is_due && is_running(state, facts, name) {
            hosts.insert(name.clone(), history.service.host.clone());
        }
        if hosts.len() == SEARCHED_MAX {
            break;
        }
    }
    if !hosts.is_empty() {
        let search = Action::FindQueues { hosts };
        state
            .requests
            .send_for_fleet_unless_pending(search, timer.now);
    }
}

/// Whether the host's nova-compute should have its queue now.
pub(crate) fn is_running(state: &State, facts: &Facts, name: &str) -> bool {
    let is_up = state.services.of(name).is_some_and(|service| service.is_up);
    is_up && facts.hosts.get(name).is_some_and(|host| host.is_alive())
}

fn interval(record: Option<&HostRecord>) -> Duration {
    match record {
        Some(record) if record.broker.is_some() && record.broker_problem.is_none() => CHECK_EVERY,
        _ => RECHECK_EVERY,
    }
}

impl HostRecord {
    /// Records the result of a search, and describes it if that changes the record. A failed search leaves the
    /// verification in place, since the broker may only be restarting.
    pub(crate) fn record_queue_search(&mut self, search: QueueSearch) -> Option<String> {
        let (broker, problem) = match search {
            QueueSearch::Found(broker) => (Some(broker), None),
            QueueSearch::Missing => (None, Some("no broker has its queue".to_owned())),
            QueueSearch::Denied(why) => (None, Some(why)),
            QueueSearch::Failed(why) => (self.broker.clone(), Some(why)),
        };
        if broker == self.broker && problem == self.broker_problem {
            return None;
        }
        self.broker = broker;
        self.broker_problem = problem;
        match &self.broker_problem {
            Some(problem) => Some(format!("the broker failed its check: {problem}")),
            None => Some(format!("its queue is on {}", self.broker.as_ref()?)),
        }
    }
}

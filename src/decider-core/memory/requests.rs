//! Numbers requests, matches replies to them, and times out those that get none.
//!
//! To "send" a request only adds it to the pending ones. After the step, the daemon's executor runs the new requests,
//! and its replies are passed to a later step.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::time::Duration;

use crate::{Action, Failure, FailureKind, Outcome, Policy, Reply, Request, Timer, seconds};
use ha_model::UtcTime;

/// How long to wait for a reply beyond the executor's own timeout.
const REPLY_SLACK: Duration = seconds(10);

/// The requests that await a reply.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Requests {
    last_id: u64,
    /// The requests with the time at which each was sent, sorted by ID.
    pending: Vec<(Request, UtcTime)>,
}

/// The result of a request. Requests are ordered by ID, because timestamps are unreliable after a clock jump.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Finished<T> {
    pub(crate) id: u64,
    /// When the request was sent.
    pub(crate) sent_at: UtcTime,
    /// When the reply was processed, or the request timed out.
    pub(crate) at: UtcTime,
    pub(crate) result: Result<T, Failure>,
}

impl Requests {
    /// Returns the latest request ID. Every later request has a greater ID, so a stored ID shows whether a read was
    /// sent before or after an event.
    pub(crate) fn last_id(&self) -> u64 {
        self.last_id
    }

    pub(crate) fn send(&mut self, host: &str, incident: Option<u64>, action: Action, now: UtcTime) {
        self.last_id += 1;
        let request = Request {
            id: self.last_id,
            host: host.to_owned(),
            incident,
            action,
        };
        self.pending.push((request, now));
    }

    /// Sends an action that concerns no particular host or incident.
    pub(crate) fn send_for_fleet(&mut self, action: Action, now: UtcTime) {
        let no_host = "";
        self.send(no_host, None, action, now);
    }

    /// Like [`Self::send_for_fleet`], unless an action of the same kind is pending.
    pub(crate) fn send_for_fleet_unless_pending(&mut self, action: Action, now: UtcTime) {
        if self.pending_of_kind(&action).next().is_none() {
            self.send_for_fleet(action, now);
        }
    }

    /// The pending requests that are newer than the one with this ID.
    pub(crate) fn sent_after(&self, id: u64) -> Vec<Request> {
        let sent = self.pending.iter().map(|(request, _)| request);
        sent.filter(|request| request.id > id).cloned().collect()
    }

    /// The pending requests with the same kind of action.
    pub(crate) fn pending_of_kind<'a>(
        &'a self,
        action: &Action,
    ) -> impl Iterator<Item = &'a Request> + 'a {
        let kind = discriminant(action);
        let pending = self.pending.iter().map(|(request, _)| request);
        pending.filter(move |request| discriminant(&request.action) == kind)
    }

    /// Whether the monitor sessions of this Ceph cluster are being read.
    pub(crate) fn is_listing_sessions(&self, cluster_name: &str) -> bool {
        self.pending
            .iter()
            .any(|(request, _)| match &request.action {
                Action::ListSessions { cluster, .. } => cluster == cluster_name,
                _ => false,
            })
    }

    /// Whether a request that changes something on this host, such as a power-off, awaits its reply.
    pub(crate) fn has_pending_effect(&self, host: &str) -> bool {
        let mut pending = self.pending.iter();
        pending.any(|(request, _)| request.host == host && request.action.is_effect())
    }

    /// Removes and returns the requests that were answered or have timed out. A reply that matches no pending request
    /// is dropped.
    pub(crate) fn finish<'a>(
        &mut self,
        replies: &'a [Reply],
        policy: &Policy,
        timer: Timer,
    ) -> Vec<(Request, Finished<&'a Outcome>)> {
        let results: BTreeMap<_, _> = replies
            .iter()
            .map(|reply| (reply.id, &reply.result))
            .collect();
        let ended = self.pending.extract_if(.., |(request, sent_at)| {
            let waited_for = timer.observed_for(*sent_at);
            let wait_max = request.action.time_limit(policy) + REPLY_SLACK;
            results.contains_key(&request.id) || waited_for > wait_max
        });
        let mut finished_requests = Vec::new();
        for (request, sent_at) in ended {
            let result = match results.get(&request.id) {
                Some(result) => result.as_ref().map_err(Failure::clone),
                None => Err(unknown_outcome("no reply")),
            };
            let finished = Finished {
                id: request.id,
                sent_at,
                at: timer.now,
                result,
            };
            finished_requests.push((request, finished));
        }
        finished_requests
    }
}

impl<O> Finished<O> {
    /// Converts a successful result with `extract`. If that returns None, the reply was not of the kind that the
    /// request should have, and the result becomes a failure.
    pub(crate) fn try_map<T>(self, extract: impl FnOnce(O) -> Option<T>) -> Finished<T> {
        let unexpected = || unknown_outcome("unexpected reply");
        let result = self.result;
        Finished {
            id: self.id,
            sent_at: self.sent_at,
            at: self.at,
            result: result.and_then(|outcome| extract(outcome).ok_or_else(unexpected)),
        }
    }
}

/// A failure after which the action may or may not have taken effect.
fn unknown_outcome(message: &str) -> Failure {
    Failure {
        kind: FailureKind::Unknown,
        message: message.to_owned(),
    }
}

//! Models Nova's message broker, a cluster of three members, and the deciders' account on it.
//!
//! A member runs on each host that has `runs-broker`, and the others on machines of their own. The times are the
//! longest that RabbitMQ has shown.

use std::collections::BTreeMap;

use ha_decider_core::{Failure, FailureKind, Outcome, QueueSearch};

use super::cloud::Cloud;
use super::faults::CloudFault;
use super::{Seconds, failure};

/// How long the broker keeps the connection of a dead consumer, with the requests that it has delivered to it.
const CONNECTION_TIMEOUT: Seconds = 164;
/// The same if the consumer has used a member that has died with it.
const MEMBER_TIMEOUT: Seconds = 139;
/// How long a queue refuses purges after the death of the member that has led it.
const ELECTION_TIME: Seconds = 75;

const DENIED: &str = "the account may not purge its queue";

/// The ID of Nova's virtual host.
const BROKER: &str = "c1:5672/";
/// The ID of an empty virtual host on the same server.
const WRONG_BROKER: &str = "c1:5672/other";

impl Cloud {
    /// Notes the hosts that have dropped off the network without closing their connections, and those that are back.
    pub(super) fn track_consumers(&mut self) {
        let dead_consumers = &mut self.nova.dead_consumers;
        for (host, machine) in &self.machines {
            if machine.is_connected() {
                dead_consumers.remove(host);
            } else if !dead_consumers.contains_key(host) {
                let timeout = if machine.runs_broker {
                    MEMBER_TIMEOUT
                } else {
                    CONNECTION_TIMEOUT
                };
                dead_consumers.insert(host.clone(), self.now + timeout);
            }
        }
    }

    /// An operator deletes the host's queue, as release 0.8 did.
    pub(super) fn delete_queue(&mut self, host: &str) {
        let is_member_down = self.members_down() > 0;
        self.nova.delete_queue(host, is_member_down);
    }

    /// Whether the deciders could purge a queue now.
    pub(crate) fn can_purge(&self) -> bool {
        self.check_purge().is_ok()
    }

    fn members_down(&self) -> usize {
        let machines = self.machines.values();
        let hosts = machines.filter(|machine| machine.runs_broker && !machine.is_connected());
        hosts.count() + usize::from(self.faults.has(CloudFault::BrokerMemberDown))
    }

    fn check_purge(&self) -> Result<(), Failure> {
        self.connect()?;
        if self.faults.has(CloudFault::BrokerDeniesPurges) {
            return Err(failure(FailureKind::Refused, DENIED));
        }
        let is_electing = self.nova.dead_consumers.iter().any(|(host, released_at)| {
            let died_at = released_at - MEMBER_TIMEOUT;
            self.machines[host].runs_broker && self.now < died_at + ELECTION_TIME
        });
        if is_electing || self.members_down() > 1 {
            return Err(failure(FailureKind::Unknown, "RabbitMQ: timed out"));
        }
        Ok(())
    }

    /// The brokers in the deciders' configuration.
    pub(super) fn brokers(&self) -> Vec<String> {
        if self.faults.has(CloudFault::NoBroker) {
            Vec::new()
        } else if self.faults.has(CloudFault::WrongVirtualHost) {
            vec![WRONG_BROKER.to_owned()]
        } else {
            vec![BROKER.to_owned()]
        }
    }

    pub(super) fn find_queues(&self, hosts: &BTreeMap<String, String>) -> Result<Outcome, Failure> {
        self.connect()?;
        let search = |host: &String| {
            if self.faults.has(CloudFault::WrongVirtualHost) || self.nova.lacks_queue(host) {
                QueueSearch::Missing
            } else if self.faults.has(CloudFault::BrokerDeniesPurges) {
                QueueSearch::Denied(DENIED.to_owned())
            } else if self.machines[host].reaches_nova() {
                QueueSearch::Found(BROKER.to_owned())
            } else {
                QueueSearch::Failed("its queue has no consumer".to_owned())
            }
        };
        let searches = hosts
            .iter()
            .map(|(name, host)| (name.clone(), search(host)));
        Ok(Outcome::Queues(searches.collect()))
    }

    /// Like the real client, this also succeeds in a virtual host that lacks the queue.
    pub(super) fn purge_queues(&mut self, broker: &str, host: &str) -> Result<Outcome, Failure> {
        self.check_purge()?;
        if broker == BROKER {
            self.nova.purge_queue(host);
        }
        Ok(Outcome::Done)
    }

    fn connect(&self) -> Result<(), Failure> {
        if self.faults.has(CloudFault::BrokerUnreachable) {
            return Err(failure(
                FailureKind::NotSent,
                "RabbitMQ: connection refused",
            ));
        }
        Ok(())
    }
}

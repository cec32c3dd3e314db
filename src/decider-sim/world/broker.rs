//! Models the deciders' account on Nova's message broker.

use std::collections::BTreeMap;

use ha_decider_core::{Failure, FailureKind, Outcome, QueueSearch};

use super::cloud::Cloud;
use super::failure;
use super::faults::CloudFault;

/// The ID of Nova's virtual host.
const BROKER: &str = "c1:5672/";
/// The ID of an empty virtual host on the same server.
const WRONG_BROKER: &str = "c1:5672/other";

impl Cloud {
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

    /// Like RabbitMQ, this also succeeds in a virtual host that lacks the queue.
    pub(super) fn delete_queues(&mut self, broker: &str, host: &str) -> Result<Outcome, Failure> {
        self.connect()?;
        if broker == BROKER {
            self.nova.delete_queue(host);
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

//! Checks the collector's RabbitMQ nodes, sample queues and quarantine queues.

use super::Controller;
use crate::operator::doctor::{Check, Finding, broker};
use crate::support::text::counted;
use crate::transport::broker::Link;

/// Runs the broker checks, if the collector consumes from RabbitMQ.
pub(super) fn check(controller: &Controller) -> Vec<Finding> {
    let settings = &controller.settings;
    let topics = &settings.collector.topics;
    if !settings.broker.is_chosen || topics.is_empty() {
        return Vec::new();
    }
    controller.runtime.block_on(async {
        let name = format!("{} doctor", settings.host);
        let (mut findings, link) = broker::check_members(&settings.broker, &name).await;
        if let Some(link) = link {
            for topic in topics {
                findings.push(broker::check_queue(&link, topic).await);
                findings.push(check_quarantine(&link, topic).await);
            }
            link.close().await;
        }
        findings
    })
}

/// Checks a topic's quarantine queue, which holds messages that could not be decoded or verified.
async fn check_quarantine(link: &Link, topic: &str) -> Finding {
    let name = format!("{topic}.quarantine");
    let about = Check::Queue.about(&name);
    match broker::queue(link, &name).await {
        Ok(Some(queue)) if queue.messages > 0 => about.warn(
            format!(
                "{} could not be read or verified",
                counted(queue.messages, "message")
            ),
            "inspect their `ha_reason` header with `rabbitmqadmin get queue=NAME`; after fixing a \
             secret mismatch, shovel them back to the topic's queue",
        ),
        Ok(_) => about.pass("no quarantined messages"),
        Err(finding) => finding,
    }
}

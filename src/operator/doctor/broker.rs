//! Checks the collector's RabbitMQ nodes, sample queues and quarantine queues.

use ha_doctor::runner::Findings;
use ha_doctor::{Code, Finding, broker};
use ha_support::text::counted;
use ha_transport::broker::Link;

use super::Controller;

/// Runs the broker checks, if the collector consumes from RabbitMQ.
pub(super) fn check(controller: &Controller, findings: &Findings) {
    let settings = &controller.settings;
    let topics = &settings.collector.topics;
    if !settings.broker.is_chosen || topics.is_empty() {
        return;
    }
    controller.runtime.block_on(async {
        let name = format!("{} doctor", settings.host);
        let (members, link) = broker::check_members(&settings.broker, &name).await;
        findings.extend(members);
        if let Some(link) = link {
            for topic in topics {
                findings.add(broker::check_queue(&link, topic).await);
                findings.add(check_quarantine(&link, topic).await);
            }
            link.close().await;
        }
    });
}

/// Checks a topic's quarantine queue, which holds messages that could not be decoded or verified.
async fn check_quarantine(link: &Link, topic: &str) -> Finding {
    let name = format!("{topic}.quarantine");
    broker::check_state(link, &name, |queue| match queue {
        Some(queue) if queue.messages > 0 => {
            let found = format!(
                "{} could not be read or verified",
                counted(queue.messages, "message")
            );
            Code::queue_quarantine_used
                .found(found)
                .filling("QUEUE", &name)
        }
        _ => Code::queue_quarantine_empty.found("no quarantined messages"),
    })
    .await
}

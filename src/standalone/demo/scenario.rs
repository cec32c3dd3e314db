//! Defines the demo's fleet, confirms each host's fence device as an operator would, and injects a failure on one host.
//!
//! Like the CLI, it gives the decider an order by writing it to the journal, which is in the database. It then polls
//! the journal for the response.

use std::sync::Arc;
use std::time::Duration;

use ha_decider::journal::{COMMAND_TIMEOUT, Journal, JournalError, Ticket};
use ha_decider_core::{DrainOrder, Order, Response};
use ha_model::UtcTime;

use super::cloud::{Cloud, Instance};
use super::shared::SharedCloud;

pub(super) const HOSTS: [&str; 6] = [
    "compute-1",
    "compute-2",
    "compute-3",
    "compute-4",
    "compute-5",
    "compute-6",
];

/// The host whose storage fails automatically.
pub(super) const FAILING_HOST: &str = "compute-4";

/// How long the fleet stays healthy before the automatic failure.
pub(super) const FAIL_AFTER: Duration = Duration::from_secs(15);

/// The pause before an order is resent, and between checks for its response.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Builds the demo's cloud. It has three instances on each host, plus one instance that its owner has excluded from
/// failover.
pub(super) fn initial_cloud(now: UtcTime) -> Cloud {
    let mut instances = Vec::new();
    for (number, host) in (1..).zip(HOSTS) {
        for role in ["db", "web", "worker"] {
            let mut instance = Instance::new(&format!("{role}-{number}"), host);
            // Databases get a higher priority, so that they are evacuated first.
            if role == "db" {
                instance
                    .metadata
                    .insert("ha_priority".to_owned(), "10".to_owned());
            }
            instances.push(instance);
        }
    }
    instances.push(Instance {
        metadata: [("HA_Enabled".to_owned(), "false".to_owned())].into(),
        ..Instance::new("ci-runner", FAILING_HOST)
    });
    Cloud::new(&HOSTS, instances, now)
}

/// Confirms that each power switch belongs to its host, and then cuts one host's storage.
pub(super) async fn play(journal: Journal, cloud: SharedCloud) {
    let confirm_devices = async {
        for host in HOSTS.map(str::to_owned) {
            submit_until_done(&journal, Order::ConfirmIdentity { host }).await;
        }
        submit_until_done(&journal, Order::RefreshCoverage).await;
    };
    // Wait for both, so that the decider is ready to fence when the host fails.
    tokio::join!(confirm_devices, tokio::time::sleep(FAIL_AFTER));
    if let Some(host) = cloud.lock().host_mut(FAILING_HOST) {
        host.has_storage_link = false;
    }
    tracing::warn!(host = FAILING_HOST, "simulating a storage link failure");
}

/// Orders a drain, as `compute-ha drain` does, and repeats the order for as long as it is pending. Returns why it was
/// refused, if it was.
pub(super) async fn drain(journal: Arc<Journal>, host: String) -> Option<String> {
    let order = Order::Drain(DrainOrder {
        host,
        moves_stopped: false,
        is_dry_run: false,
    });
    loop {
        match submit_order(&journal, order.clone()).await {
            Ok(Response::Pending) => {}
            Ok(Response::Refused(why)) => return Some(why),
            Ok(Response::Drain(plan)) => return plan.problem,
            Ok(_) => return None,
            Err(error) => return Some(error.to_string()),
        }
    }
}

/// Resends an order until the decider accepts it. The decider accepts it once it has started and knows the host.
async fn submit_until_done(journal: &Journal, order: Order) {
    loop {
        if let Ok(Response::Done(_)) = submit_order(journal, order.clone()).await {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Submits an order and waits for the response, which is `Pending` if the decider gives none in time.
async fn submit_order(journal: &Journal, order: Order) -> Result<Response, JournalError> {
    let ticket = Ticket::random();
    let operator = "demo";
    let no_reason = "";
    journal.submit(ticket, operator, no_reason, order).await?;
    let answered = async {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if let Some(response) = journal.response(ticket).await? {
                return Ok(response);
            }
        }
    };
    let response = tokio::time::timeout(COMMAND_TIMEOUT, answered).await;
    response.unwrap_or(Ok(Response::Pending))
}

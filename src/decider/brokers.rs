//! Finds and purges the compute hosts' RPC queues on Nova's message brokers, of which each cell has one.
//!
//! The account needs only the right to read those queues. It can then neither delete one nor send a message.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ha_config::BrokerSettings;
use ha_decider_core::{Failure, FailureKind, QueueSearch};
use ha_fence::secret_file;
use ha_support::files::decode_text;
use ha_support::log::Chain;
use ha_transport::broker::{Broker, BrokerError, Link};
use tokio::time::timeout;

/// The RPC topic of nova-compute. A host's queue is named `TOPIC.HOST`.
const TOPIC: &str = "compute";

/// Its second topic since Nova 2026.1, which carries live migrations and the later steps of resizes.
const ALTERNATIVE_TOPIC: &str = "compute-alt";

/// Stands for a host in the test of the account's rights. No host has a name with a space, so there is no such queue.
const NO_HOST: &str = "no such host";

/// Maximum length of a queue's name in AMQP.
const QUEUE_NAME_BYTES_MAX: usize = 255;

/// The brokers of `nova_transport_url_file`.
#[derive(Debug, Default)]
pub struct Brokers {
    by_id: BTreeMap<String, Broker>,
    /// The timeout for one search or purge.
    timeout: Duration,
}

/// Why the file of URLs cannot be used. It quotes no URL, since those hold passwords.
#[derive(Debug, thiserror::Error)]
#[error("cannot use {}: {why}", .path.display())]
pub struct FileError {
    path: PathBuf,
    why: String,
}

/// The number of consumers of each host's queue that a broker has.
type Consumers<'a> = BTreeMap<&'a String, u32>;

/// Why a broker has not answered as it should.
struct Problem {
    message: String,
    lacks_right: bool,
}

impl Brokers {
    /// Reads one URL from each line that is neither blank nor a comment. It contacts no server.
    pub fn load(path: &Path, timeout: Duration) -> Result<Brokers, FileError> {
        let unusable = |why: String| FileError {
            path: path.to_owned(),
            why,
        };
        let (bytes, metadata) =
            secret_file::read_bytes(path).map_err(|error| unusable(error.to_string()))?;
        if let Some(exposure) = secret_file::describe_exposure(&metadata) {
            return Err(unusable(exposure));
        }
        let mut by_id = BTreeMap::new();
        for (number, line) in (1..).zip(decode_text(&bytes).lines().map(str::trim)) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let settings = BrokerSettings::from_url(line)
                .map_err(|why| unusable(format!("line {number}: {why}")))?;
            by_id.insert(
                id_of(&settings),
                Broker::new(Arc::new(settings), "compute-ha"),
            );
        }
        Ok(Brokers { by_id, timeout })
    }

    /// Each broker's members and virtual host. An ID changes when its URL is pointed elsewhere.
    pub fn ids(&self) -> Vec<String> {
        self.by_id.keys().cloned().collect()
    }

    /// Looks for the queue of each host on all brokers. `hosts` has Nova's names, and the result has the same keys.
    pub async fn find_queues(
        &self,
        hosts: &BTreeMap<String, String>,
    ) -> BTreeMap<String, QueueSearch> {
        let searches = self.by_id.iter().map(|(id, broker)| async move {
            (id, self.in_time(count_consumers(broker, hosts)).await)
        });
        let results = join_all(searches).await;
        hosts
            .keys()
            .map(|name| (name.clone(), judge_search(name, &results)))
            .collect()
    }

    /// Purges both queues of a host, and succeeds only once the broker has confirmed that.
    pub async fn purge_queues(&self, broker: &str, nova_host: &str) -> Result<(), Failure> {
        let Some(broker) = self.by_id.get(broker) else {
            return Err(Failure {
                kind: FailureKind::NotSent,
                message: format!("the broker {broker} is no longer configured"),
            });
        };
        let purge = async {
            let link = connect(broker).await?;
            purge_both_queues(&link, nova_host).await?;
            link.close().await;
            Ok(())
        };
        self.in_time(purge).await.map_err(|problem| Failure {
            kind: FailureKind::Unknown,
            message: problem.message,
        })
    }

    async fn in_time<T>(
        &self,
        work: impl Future<Output = Result<T, BrokerError>>,
    ) -> Result<T, Problem> {
        match timeout(self.timeout, work).await {
            Ok(result) => result.map_err(|error| Problem {
                message: Chain(&error).to_string(),
                lacks_right: error.is_access_refused(),
            }),
            Err(_) => Err(Problem {
                message: "RabbitMQ did not answer in time".to_owned(),
                lacks_right: false,
            }),
        }
    }
}

fn id_of(settings: &BrokerSettings) -> String {
    let mut members: Vec<String> = settings.members.iter().map(ToString::to_string).collect();
    members.sort();
    let virtual_host = settings.virtual_host.trim_start_matches('/');
    format!("{}/{virtual_host}", members.join(","))
}

/// Returns None for a name that no queue can have.
fn queue_name(topic: &str, nova_host: &str) -> Option<String> {
    let name = format!("{topic}.{nova_host}");
    (name.len() <= QUEUE_NAME_BYTES_MAX).then_some(name)
}

/// Tries each member of the cluster once.
async fn connect(broker: &Broker) -> Result<Link, BrokerError> {
    for _ in 1..broker.settings().members.len() {
        if let Ok(link) = broker.connect().await {
            return Ok(link);
        }
    }
    broker.connect().await
}

async fn purge_both_queues(link: &Link, nova_host: &str) -> Result<(), BrokerError> {
    for topic in [TOPIC, ALTERNATIVE_TOPIC] {
        if let Some(queue) = queue_name(topic, nova_host) {
            link.purge(&queue).await?;
        }
    }
    Ok(())
}

/// Fails unless the account may purge. RabbitMQ checks that right before it looks for the queue.
async fn count_consumers<'a>(
    broker: &Broker,
    hosts: &'a BTreeMap<String, String>,
) -> Result<Consumers<'a>, BrokerError> {
    let link = connect(broker).await?;
    purge_both_queues(&link, NO_HOST).await?;
    let mut consumers = Consumers::new();
    for (name, nova_host) in hosts {
        if let Some(queue) = queue_name(TOPIC, nova_host)
            && let Some(state) = link.queue_state(&queue).await?
        {
            consumers.insert(name, state.consumers);
        }
    }
    link.close().await;
    Ok(consumers)
}

/// Combines the brokers' answers about one host. A queue without a consumer may be left over from an earlier cell.
fn judge_search(
    name: &String,
    results: &[(&String, Result<Consumers<'_>, Problem>)],
) -> QueueSearch {
    let mut search = QueueSearch::Missing;
    for (id, result) in results {
        match result.as_ref().map(|consumers| consumers.get(name)) {
            Ok(None) => {}
            Ok(Some(0)) => {
                search = QueueSearch::Failed(format!("its queue on {id} has no consumer"));
            }
            Ok(Some(_)) => return QueueSearch::Found((*id).clone()),
            Err(problem) if problem.lacks_right => {
                search = QueueSearch::Denied(describe_missing_right(id, &problem.message));
            }
            Err(problem) => search = QueueSearch::Failed(problem.message.clone()),
        }
    }
    search
}

fn describe_missing_right(broker: &str, refusal: &str) -> String {
    format!(
        r"the account on {broker} lacks a right; run the playbook, or `rabbitmqctl set_permissions --vhost VHOST USER '^$' '^$' '^compute(-alt)?\.'` ({refusal})"
    )
}

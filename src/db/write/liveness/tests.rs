//! Tests heartbeats whose two steps overlap with those of another collector.

use std::collections::BTreeMap;
use std::time::Duration;

use ha_model::Secret;

use super::heartbeat::{HeartbeatInputs, read_inputs};
use crate::{CollectorHeartbeat, Database, ListeningCollector};

struct Collector {
    database: Database,
    listener: ListeningCollector,
}

impl Collector {
    async fn start(url: &Secret) -> Collector {
        Collector {
            database: Database::open(url).await.unwrap().of_collector("ctl"),
            listener: ListeningCollector::new("ctl", "ctl"),
        }
    }

    async fn read(&mut self) -> HeartbeatInputs {
        let mut writer = self.database.writer().unwrap().await;
        let mut transaction = writer.begin().await.unwrap();
        let inputs = read_inputs(&mut transaction.session, &mut self.listener).await;
        let inputs = writer.commit_or_roll_back(transaction, inputs).await;
        inputs.unwrap()
    }

    /// Stores a heartbeat of this age, and returns whether the collector has found its name to be shared.
    async fn write(&mut self, inputs: HeartbeatInputs, age_millis: u64) -> bool {
        let heartbeat = CollectorHeartbeat {
            age: Duration::from_millis(age_millis),
            lost: None,
            clocks_off: Vec::new(),
            refused: BTreeMap::new(),
        };
        let mut writer = self.database.writer().unwrap().await;
        let mut transaction = writer.begin().await.unwrap();
        let listened = transaction
            .prove_listening(&mut self.listener, inputs, heartbeat)
            .await;
        let listened = writer.commit_or_roll_back(transaction, listened).await;
        listened.unwrap().is_double
    }
}

#[tokio::test]
async fn collectors_that_beat_at_the_same_moment_both_find_their_name_shared() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("ha.sqlite");
    let url = Secret::new(format!("sqlite:///{}", path.display()));
    Database::dbsync(&url).await.unwrap();
    let mut first = Collector::start(&url).await;
    let mut second = Collector::start(&url).await;
    let mut found = Vec::new();
    // Falling ages keep the heartbeats in order, however coarse the clock is.
    for age_millis in [800, 600, 400, 200] {
        let first_inputs = first.read().await;
        let second_inputs = second.read().await;
        found.push([
            first.write(first_inputs, age_millis).await,
            second.write(second_inputs, age_millis - 100).await,
        ]);
    }
    assert_eq!(found, [[false; 2], [false; 2], [false; 2], [true; 2]]);
}

//! Simulates scripted agents and one collector on a real database with a virtual clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ha_config::{ConfigText, Scope};
use ha_db::{CollectorHeartbeat, Database, ListeningCollector};
use ha_decider::daemon::{Evidence, Topology};
use ha_decider_core::Host;
use ha_model::{Received, UtcTime, Value};
use serde_json::{Value as Json, json};

use crate::support::store::{Scratch, about, by_path, reading_of};

pub(crate) const PATH: &str = "udp://ctl";
pub(crate) const GATEWAY: &str = "10.1.0.250";

const START: i64 = 1_800_000_000;

/// A scripted agent. Each second it reports a value and metadata for each meter and resource.
#[derive(Default)]
pub(crate) struct Agent {
    pub(crate) epoch: u64,
    seq: u64,
    readings: BTreeMap<(String, String), (f64, Json)>,
}

pub(crate) struct Fleet {
    pub(crate) scratch: Scratch,
    pub(crate) database: Database,
    pub(crate) agents: BTreeMap<String, Agent>,
    pub(crate) hosts: BTreeMap<String, Host>,
    pub(crate) second: i64,
    pub(crate) has_collector: bool,
    listener: ListeningCollector,
    evidence: Evidence,
}

impl Agent {
    pub(crate) fn set(&mut self, meter: &str, resource: &str, value: f64, metadata: Json) {
        let key = (meter.to_owned(), resource.to_owned());
        self.readings.insert(key, (value, metadata));
    }

    pub(crate) fn unset(&mut self, meter: &str) {
        self.readings.retain(|(name, _), _| name != meter);
    }

    /// Makes this agent report probes of `host` on each of these addresses, with the result `answers`.
    pub(crate) fn probe(&mut self, host: &str, answers: bool, addresses: &[&str]) {
        self.set("host.connectivity", host, answers.into(), json!({}));
        for address in addresses {
            let (resource, metadata) = (format!("{host}/{address}"), json!({"address": address}));
            self.set(
                "host_network.connectivity",
                &resource,
                answers.into(),
                metadata,
            );
        }
    }

    fn round(&mut self, name: &str, at: UtcTime) -> Vec<Received> {
        let reading =
            |((meter, resource), (volume, metadata)): (&(String, String), &(f64, Json))| {
                self.seq += 1;
                let mut metadata = metadata.clone();
                metadata["interval"] = json!(1.0);
                let mut reading = reading_of(name, self.epoch, self.seq);
                (reading.timestamp, reading.metadata) = (Some(at), value(&metadata).into());
                by_path(PATH, about(meter, resource, *volume, reading))
            };
        self.readings.iter().map(reading).collect()
    }
}

impl Fleet {
    /// Creates the fleet with two healthy nodes, so that the collector keeps receiving readings when other nodes become
    /// silent.
    pub(crate) async fn new(scratch: Scratch, options: &str) -> Self {
        scratch.use_test_clock().await;
        let file = ConfigText {
            path: "ha.conf".into(),
            text: format!("[decider]\n{options}"),
        };
        let loaded = ha_config::load(Scope::Everything, &[file], &[], "ctl", true).unwrap();
        let database = Database::open(&scratch.url).await.unwrap();
        let mut fleet = Fleet {
            scratch,
            database: database.of_collector("ctl"),
            agents: BTreeMap::new(),
            hosts: BTreeMap::new(),
            second: 0,
            has_collector: true,
            listener: ListeningCollector::new("ctl", "ctl"),
            evidence: Evidence::new(Topology::from(&loaded.settings.decider)),
        };
        fleet.node("steady-1");
        fleet.node("steady-2");
        fleet
    }

    /// Adds a healthy compute node with a storage address and a management address.
    pub(crate) fn node(&mut self, name: &str) -> &mut Agent {
        let agent = self.agent(name);
        agent.set("compute.heartbeat", name, 0.0, json!({"boot_id": "boot-1"}));
        let addresses = ["10.1.0.7/24", "10.2.0.7/24"];
        let info = json!({"boot_id": "boot-1", "system_uuid": "uuid-1", "addresses": addresses});
        agent.set("compute.host", name, 1.0, info);
        agent.set("storage_connectivity", name, 1.0, json!({}));
        let resource = format!("{name}/{GATEWAY}");
        agent.set(
            "storage_gateway.status",
            &resource,
            0.0,
            json!({"gateway": GATEWAY}),
        );
        agent
    }

    pub(crate) fn observer(&mut self, name: &str) -> &mut Agent {
        let agent = self.agent(name);
        agent.set("compute.heartbeat", name, 0.0, json!({"role": "observer"}));
        agent
    }

    pub(crate) fn agent(&mut self, name: &str) -> &mut Agent {
        let new = || Agent {
            epoch: 1,
            ..Agent::default()
        };
        self.agents.entry(name.to_owned()).or_insert_with(new)
    }

    /// Advances the clock by `seconds`, with one evidence pass after each second. Returns the number of hosts that the
    /// last pass read.
    pub(crate) async fn run(&mut self, seconds: i64) -> usize {
        let mut hosts_read = 0;
        for _ in 0..seconds {
            self.tick().await;
            hosts_read = self.read(&[]).await;
        }
        hosts_read
    }

    pub(crate) async fn tick(&mut self) {
        self.second += 1;
        let now = at(self.second);
        let set_clock = format!("UPDATE test_clock SET now = {}", now.unix_micros());
        self.scratch.run(&set_clock).await;
        if !self.has_collector {
            return;
        }
        let agents = self.agents.iter_mut();
        let batch = Vec::from_iter(agents.flat_map(|(name, agent)| agent.round(name, now)));
        self.database.store(&batch).await.unwrap();
        let heartbeat = CollectorHeartbeat {
            age: Duration::ZERO,
            lost: None,
            clocks_off: Vec::new(),
            refused: BTreeMap::new(),
        };
        let proof = self.database.prove_listening(&mut self.listener, heartbeat);
        proof.await.unwrap();
    }

    pub(crate) async fn read(&mut self, wanted: &[&str]) -> usize {
        let wanted = BTreeSet::from_iter(wanted.iter().map(|name| (*name).to_owned()));
        let pass = self.evidence.read(&self.database, &mut self.hosts, wanted);
        pass.await.unwrap().hosts_read
    }
}

/// Returns the virtual time at `second` seconds after the start.
pub(crate) fn at(second: i64) -> UtcTime {
    UtcTime::from_unix_micros((START + second) * 1_000_000)
}

fn value(json: &Json) -> Value {
    match json {
        Json::String(text) => text.as_str().into(),
        Json::Number(number) => match number.as_i64() {
            Some(integer) => Value::Int(integer.into()),
            None => number.as_f64().unwrap().into(),
        },
        Json::Bool(flag) => Value::Bool(*flag),
        Json::Array(items) => Value::List(items.iter().map(value).collect()),
        Json::Object(map) => Value::Map(map.iter().map(|(k, v)| (k.clone(), value(v))).collect()),
        other => panic!("{other} is not used in metadata"),
    }
}

//! Times one coverage report for 1,000 hosts and 50,000 instances. The limit is 2 s on top of the API's response time.
//!
//! `cargo bench --bench coverage -- mariadb` uses MariaDB instead of SQLite. The time includes the requests, parsing,
//! reading the database and publishing. The API is the demo's Nova; its response time is measured by replaying the
//! same requests over a plain socket.

// A benchmark reads the clock and may panic on the first error.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    missing_docs
)]

#[allow(dead_code)] // only the tests modify the fleet
#[path = "../tests/system/decider/coverage/fleet.rs"]
mod fleet;
#[path = "../tests/support/mod.rs"]
mod support;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, fs};

use fleet::Fleet;
use ha_config::Scope;
use ha_db::{CollectorHeartbeat, Database, ListeningCollector};
use ha_decider::daemon::coverage::Job;
use ha_decider::daemon::{Evidence, Topology};
use ha_decider::journal::Journal;
use ha_decider::nova::Nova;
use ha_decider_core::{
    Decider, Devices, Facts, HostRecord, Lease, Policy, State, Stored, Verification,
};
use support::openstack::Request;
use support::store::Scratch;
use support::write_private;

const FLEET: Fleet = Fleet {
    hosts: 1000,
    instances_per_host: 50,
};
const LIMIT: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(30);
const RUNS: usize = 4;

#[tokio::main(worker_threads = 1)]
async fn main() {
    let scratch = if env::args().any(|argument| argument == "mariadb") {
        Scratch::mariadb()
    } else {
        Scratch::sqlite()
    };
    let (url, api) = (&scratch.url, FLEET.serve());
    FLEET.report(&scratch.open().await).await;
    let directory = tempfile::tempdir().unwrap();
    let clouds = directory.path().join("clouds.yaml");
    write_private(&clouds, api.clouds_yaml());
    let nova = Arc::new(Nova::from_clouds_yaml(&clouds, None, TIMEOUT).unwrap());

    let journal = Journal::new(url).unwrap();
    let lease = journal
        .acquire("ctl-1", TIMEOUT)
        .await
        .unwrap()
        .unwrap()
        .lease;
    let collector = scratch.open().await.of_collector("ctl-1");
    let mut listener = ListeningCollector::new("ctl-1", "ctl-1");
    prove_listening(&collector, &mut listener).await;
    let holder = journal.sibling(url).unwrap();
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            holder.renew(lease.token, TIMEOUT).await.unwrap();
            prove_listening(&collector, &mut listener).await;
        }
    });
    let loaded = ha_config::load(Scope::Everything, &[], &[], "ctl-1", true).unwrap();
    let topology = Topology::from(&loaded.settings.decider);
    let (facts, state) = leader(
        &Database::open_read_only(url).await.unwrap(),
        &topology,
        lease,
    )
    .await;

    let instances = FLEET.hosts * FLEET.instances_per_host;
    println!("{} hosts, {instances} instances", FLEET.hosts);
    let mut digests = None;
    for run in 0..RUNS {
        // Every other report simulates a new leader, which writes all rows.
        digests.take_if(|_| run % 2 == 0);
        let kind = if digests.is_some() {
            "no row changed"
        } else {
            "all rows written"
        };
        let (earlier, began) = (api.server.requests("").len(), Instant::now());
        let job = Job {
            policy: Policy::default(),
            topology: topology.clone(),
            state: state.clone(),
            facts: facts.clone(),
            nova: Some(Arc::clone(&nova)),
            is_watched: true,
            database: Database::open_read_only(url).await.unwrap(),
            journal: journal.sibling(url).unwrap(),
            token: lease.token,
        };
        let copied = began.elapsed();
        let coverage = job.run(&mut digests).await.unwrap();
        let total = began.elapsed();
        let found = coverage.summary.instances.protected;
        assert_eq!(found, instances, "{:?}", coverage.hosts[0].reasons());
        assert_eq!(coverage.summary.findings.len(), 1, "{:?}", coverage.summary);

        let requests = api.server.requests("").split_off(earlier);
        let (own, bytes) = replay(&api.server.url, &requests);
        println!(
            "{kind}: {:.2?} beyond the API's {own:.2?} (limit {LIMIT:?}); {} requests, {} MB; {copied:.1?} in the step",
            total.saturating_sub(own),
            requests.len(),
            bytes / 1_000_000,
        );
    }
    let load = fs::read_to_string("/proc/loadavg").unwrap();
    println!("load average: {}", load.split(' ').next().unwrap());
}

/// Returns the facts and state of a leading decider that has verified one fence level for every host.
async fn leader(database: &Database, topology: &Topology, lease: Lease) -> (Facts, State) {
    let (mut evidence, mut hosts) = (Evidence::new(topology.clone()), BTreeMap::new());
    let pass = evidence.read(database, &mut hosts, BTreeSet::new());
    let at = pass.await.unwrap().began_at;
    let (by, system_uuid) = (None, None);
    let record = HostRecord {
        verified: [(
            "bmc".to_owned(),
            Verification {
                at,
                by,
                system_uuid,
            },
        )]
        .into(),
        ..HostRecord::default()
    };
    let devices = Devices {
        levels: vec!["bmc".to_owned()],
        external: Vec::new(),
        has_kdump: false,
        has_ceph: false,
        storage: None,
    };
    let stored = Stored {
        hosts: hosts
            .keys()
            .map(|name| (name.clone(), record.clone()))
            .collect(),
        ..Stored::default()
    };
    let facts = Facts {
        decider: Decider {
            host: "ctl-1".to_owned(),
            lease: Some(lease),
            standbys: Vec::new(),
            read_at: at,
            continuous_since: at,
            is_stopped: false,
            has_nova: true,
            fenced_copies: Default::default(),
            brokers: Vec::new(),
            powered_off: Default::default(),
        },
        devices: hosts
            .keys()
            .map(|name| (name.clone(), devices.clone()))
            .collect(),
        hosts,
        replies: Vec::new(),
        commands: Vec::new(),
    };
    (facts, State::restore(stored))
}

async fn prove_listening(database: &Database, listener: &mut ListeningCollector) {
    let heartbeat = CollectorHeartbeat {
        age: Duration::ZERO,
        lost: None,
        clocks_off: Vec::new(),
        refused: BTreeMap::new(),
    };
    database.prove_listening(listener, heartbeat).await.unwrap();
}

/// Sends the requests again and discards the responses. Returns the elapsed time and the response bytes.
fn replay(url: &str, requests: &[Request]) -> (Duration, u64) {
    let (began, mut bytes) = (Instant::now(), 0);
    for request in requests {
        let mut stream = TcpStream::connect(url.trim_start_matches("http://")).unwrap();
        let text = format!("{}{}", request.head, request.body);
        stream.write_all(text.as_bytes()).unwrap();
        bytes += io::copy(&mut stream, &mut io::sink()).unwrap();
    }
    (began.elapsed(), bytes)
}

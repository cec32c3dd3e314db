//! Compares the tracker's status with a full read, on SQLite with a virtual clock.
//!
//! The rolling refresh would read these small fleets every second, which would hide changes that the tracker missed.
//! The tests therefore never let the refresh become due.

use ha_model::{Evidence, Identity, Received, ReceivedMeter, Secret, UtcTime, Value};
use ha_status::ProblemKind;
use sqlx::{AssertSqlSafe, Connection as _, SqliteConnection};

use super::*;
use crate::fleet_status;

const START: i64 = 1_800_000_000;

struct Fixture {
    database: Database,
    sql: SqliteConnection,
    tracker: Tracker,
    status: Option<FleetView>,
    second: i64,
    seqs: BTreeMap<String, u64>,
    _directory: tempfile::TempDir,
}

impl Fixture {
    /// Creates hosts `a`, `b` and `c` with one instance each, and lets the tracker load them.
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("fleet.sqlite").display().to_string();
        let url = Secret::new(format!("sqlite:///{file}"));
        Database::dbsync(&url).await.unwrap();
        let mut fixture = Fixture {
            database: Database::open(&url).await.unwrap(),
            sql: SqliteConnection::connect(&file).await.unwrap(),
            tracker: Tracker::default(),
            status: None,
            second: 0,
            seqs: BTreeMap::new(),
            _directory: directory,
        };
        fixture.wait(0).await;
        for host in ["a", "b", "c"] {
            fixture.report(host, "compute.heartbeat", host, 1.0).await;
            fixture
                .report(host, "storage_connectivity", host, 1.0)
                .await;
            fixture
                .report(host, "instance.state", &format!("on-{host}"), 1.0)
                .await;
        }
        assert_eq!(fixture.step().await, []);
        fixture
    }

    async fn run(&mut self, text: &str) {
        let text = sqlx::raw_sql(AssertSqlSafe(text));
        text.execute(&mut self.sql).await.unwrap();
    }

    fn now(&self) -> i64 {
        (START + self.second) * 1_000_000
    }

    /// Advances the database's clock.
    async fn wait(&mut self, seconds: i64) {
        self.second += seconds;
        let now = self.now();
        let text = format!("DROP VIEW ha_clock; CREATE VIEW ha_clock AS SELECT {now} AS now");
        self.run(&text).await;
    }

    /// Stores a reading that is valid for 30 s.
    async fn report(&mut self, host: &str, meter: &str, resource: &str, volume: f64) {
        let timestamp = Some(UtcTime::from_unix_micros(self.now()));
        let seq = self.seqs.entry(host.to_owned()).or_default();
        *seq += 1;
        let reading = Received {
            identity: Some(Identity {
                reporter: host.to_owned(),
                epoch: 1,
                seq: *seq,
            }),
            path: Some("udp://collector".to_owned()),
            evidence: Evidence::default(),
            arrived_at: None,
            message_id: format!("{host}-{seq}"),
            signature: "5".repeat(64),
            source: "openstack".to_owned(),
            meter: ReceivedMeter {
                name: meter.to_owned(),
                kind: Some("gauge".to_owned()),
                unit: Some(String::new()),
            },
            volume: Some(volume),
            resource_id: resource.to_owned(),
            user_id: None,
            project_id: None,
            timestamp,
            metadata: Value::Map(vec![("interval".to_owned(), 10.0.into())]).into(),
        };
        self.database.store(&[reading]).await.unwrap();
    }

    /// Polls once, asserts that the tracker's status equals a full read, and returns the problems.
    async fn step(&mut self) -> Vec<(ProblemKind, String)> {
        let now = clock::now();
        if let Some(times) = &mut self.tracker.times {
            times.stepped_at = now;
            times.roster_read_at = now + STEP;
            times.rebuilt_at = now;
        }
        let overview = self.tracker.step(&self.database, now + STEP).await.unwrap();
        if let Some(overview) = overview {
            self.status = Some(overview.status);
        }
        let mut expected = fleet_status::read(&self.database).await.unwrap();
        expected.instances.clear();
        for details in expected.host_details.values_mut() {
            details.residents = [].into();
        }
        assert_eq!(self.status.as_ref(), Some(&expected));
        let problems = expected.problems.into_iter();
        problems
            .map(|problem| (problem.kind, problem.host.unwrap()))
            .collect()
    }

    async fn step_with_roster(&mut self) -> Vec<(ProblemKind, String)> {
        let roster = self.tracker.feed.roster(&self.database).await.unwrap();
        self.tracker.apply_roster(roster);
        self.step().await
    }
}

const STEP: Duration = Duration::from_millis(250);

#[tokio::test(flavor = "multi_thread")]
async fn only_changed_hosts_are_read_and_the_status_equals_a_full_read() {
    let mut fixture = Fixture::start().await;
    fixture.wait(1).await;
    fixture.report("b", "storage_connectivity", "b", 0.0).await;
    fixture.report("d", "storage_connectivity", "d", 1.0).await;
    fixture
        .report("probe", "host.connectivity", "C.cloud", 1.0)
        .await;
    assert_eq!(
        fixture.step().await,
        [(ProblemKind::StorageLost, "b".into())]
    );

    // Corrupt a row of the unchanged host `a`, so that the next step fails if it reads that host.
    let damage = "UPDATE ha_state_stored SET metadata = '?' WHERE observer = 'a'";
    fixture.run(damage).await;
    fixture.report("b", "storage_connectivity", "b", 1.0).await;
    let later = fixture.tracker.times.unwrap().stepped_at + STEP;
    fixture.tracker.times.as_mut().unwrap().roster_read_at = later;
    let overview = fixture
        .tracker
        .step(&fixture.database, later)
        .await
        .unwrap();
    assert_eq!(overview.unwrap().status.problems, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn duplicate_instance_is_found_when_only_one_host_changed() {
    let mut fixture = Fixture::start().await;
    fixture.report("b", "instance.state", "on-a", 1.0).await;
    fixture.wait(5).await;
    fixture.report("a", "instance.state", "on-a", 1.0).await;
    fixture.report("a", "instance.state", "new-on-a", 1.0).await;
    assert_eq!(fixture.step().await, []);
    assert!(fixture.tracker.summary.unsettled().eq(["a", "b"]));

    fixture.report("b", "instance.state", "on-a", 1.0).await;
    fixture.report("b", "instance.state", "new-on-b", 1.0).await;
    let twice = ["a", "b"].map(|host| (ProblemKind::InstanceTwice, host.to_owned()));
    assert_eq!(fixture.step().await, twice);

    fixture.report("b", "instance.state", "on-a", 5.0).await;
    assert_eq!(fixture.step().await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_host_is_detected_by_the_change_poll() {
    let mut fixture = Fixture::start().await;
    let since = fixture.now() - 40_000_000;
    let until = fixture.now() + 5_000_000;
    let silence = format!(
        "UPDATE ha_observer_stored SET received_at = {since} WHERE observer = 'c'; \
         INSERT INTO ha_liveness (observer, silent_since, silent_until) VALUES ('c', {since}, {until})"
    );
    fixture.run(&silence).await;
    assert_eq!(
        fixture.step().await,
        [(ProblemKind::HostSilent, "c".into())]
    );
    let status = fixture.status.unwrap();
    assert_eq!(status.hosts[0].state(), Some(ha_status::HostState::Silent));
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_readings_and_removed_hosts_are_found_by_the_roster() {
    let mut fixture = Fixture::start().await;
    for table in ["ha_state_stored", "ha_path_stored", "ha_observer_stored"] {
        fixture
            .run(&format!("DELETE FROM {table} WHERE observer = 'c'"))
            .await;
    }
    assert_eq!(fixture.step_with_roster().await, []);
    fixture.wait(31).await;
    assert_eq!(fixture.step_with_roster().await.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn roster_updates_last_seen_times() {
    let mut fixture = Fixture::start().await;
    fixture.wait(7).await;
    fixture.report("a", "storage_connectivity", "a", 1.0).await;
    let roster = fixture
        .tracker
        .feed
        .roster(&fixture.database)
        .await
        .unwrap();
    fixture.tracker.apply_roster(roster);
    let status = fixture
        .tracker
        .build_overview(&fixture.database)
        .await
        .unwrap()
        .status;
    let last_seen: Vec<_> = status.hosts.iter().map(|host| host.heard_seconds).collect();
    assert_eq!(last_seen, [Some(0.0), Some(7.0), Some(7.0)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn fewer_hosts_are_read_while_a_collector_lags() {
    let mut fixture = Fixture::start().await;
    for (lag, is_complete) in [(3_000_000, false), (0, true)] {
        let now = fixture.now();
        let sent_at = now - lag;
        let heartbeat = format!(
            "REPLACE INTO ha_collector VALUES ('ctl', {sent_at}, {now}, 0, {sent_at}, 3, '{{}}')"
        );
        fixture.run(&heartbeat).await;
        let tracker = &mut fixture.tracker;
        tracker.build_overview(&fixture.database).await.unwrap();
        let hosts = (0..20).map(|number| format!("new-{number}"));
        tracker.schedule.request(hosts, Priority::Changed);
        let mut times = tracker.times.unwrap();
        let now = times.stepped_at + STEP;
        tracker
            .read_due_hosts(&fixture.database, now, &mut times)
            .await
            .unwrap();
        assert_eq!(
            tracker
                .schedule
                .choose_waiting(Priority::Changed, STEP)
                .is_empty(),
            is_complete
        );
    }
}

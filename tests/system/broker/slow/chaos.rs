//! Kills the agent, collector, broker and database at random moments. Every accepted reading must be stored exactly
//! once, and the current state must recover soon after each outage.
//!
//! `CHAOS_KILLS` sets the number of kills, and `CHAOS_SEED` reproduces a run.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::fs;
use std::process::Command;
use std::time::Duration;

use ha_support::clock;

use crate::support::loopback::{HOST, Loopback};
use crate::support::process::Process;
use crate::support::publishing::accepted;
use crate::support::{mariadb, program, rabbitmq, run, wait_until};

/// The default number of kills.
const KILLS: u64 = 12;
/// How long the current state may take to recover after a restart. Reconnecting takes several seconds, and the machine
/// may be busy.
const MARGIN: Duration = Duration::from_secs(15);

/// The component to kill.
#[derive(Debug, Clone, Copy)]
enum Victim {
    Agent,
    Collector,
    Broker,
    Database,
}

/// All components that a reading passes through.
struct Deployment {
    site: Loopback,
    broker: rabbitmq::Server,
    database: mariadb::Server,
    agent: Option<Process>,
    collector: Option<Process>,
}

impl Deployment {
    fn start() -> Self {
        let mut deployment = Deployment {
            site: Loopback::new(),
            broker: rabbitmq::Server::start(),
            database: mariadb::Server::start(),
            agent: None,
            collector: None,
        };
        deployment.write_files();
        let mut dbsync = Command::new(program("ceilometer-collector-ha"));
        run(dbsync
            .args(["dbsync", "--config-file"])
            .arg(deployment.site.path("collector.conf")));
        deployment.start_again(Victim::Collector);
        deployment.start_again(Victim::Agent);
        deployment
    }

    fn write_files(&self) {
        let broker = format!(
            "[DEFAULT]\ntransport_url = {}\n[oslo_messaging_rabbit]\namqp_durable_queues = true\n",
            self.broker.url()
        );
        self.site.collector_config(&format!(
            "[database]\nconnection = {}\n{broker}",
            self.database.url()
        ));
        let config = self.site.agent_config();
        let text = fs::read_to_string(&config).unwrap();
        fs::write(
            &config,
            format!("{text}{broker}[DEFAULT]\ndebug = true\nlog_file = accepted.log\n"),
        )
        .unwrap();
        let pipeline = "sources:\n    - name: fast\n      interval: 0.1\n      meters: ['*.heartbeat', '!compute.host', '!compute.shutdown']\n      sinks: [ha]\nsinks:\n    - name: ha\n      transformers:\n      publishers: ['notifier://?policy=queue']\n";
        fs::write(self.site.path("pipeline_ha.yaml"), pipeline).unwrap();
    }

    fn kill(&mut self, victim: Victim) {
        match victim {
            Victim::Agent => self.agent.take().expect("it runs").kill(),
            Victim::Collector => self.collector.take().expect("it runs").kill(),
            Victim::Broker => self.broker.kill(),
            Victim::Database => self.database.kill(),
        }
    }

    fn start_again(&mut self, victim: Victim) {
        match victim {
            Victim::Agent => self.agent = Some(self.daemon("ceilometer-polling-ha", "agent")),
            Victim::Collector => {
                self.collector = Some(self.daemon("ceilometer-collector-ha", "collector"));
            }
            Victim::Broker => self.broker.start_again(),
            Victim::Database => self.database.start_again(),
        }
    }

    fn daemon(&self, name: &str, file: &str) -> Process {
        let config = self.site.path(&format!("{file}.conf"));
        let log = self.site.path(&format!("{file}.log"));
        Process::start(
            Command::new(program(name)).arg("--config-file").arg(config),
            &log,
        )
    }

    fn accepted(&self) -> BTreeMap<u64, BTreeSet<u64>> {
        accepted(&fs::read_to_string(self.site.path("accepted.log")).unwrap_or_default())
    }

    fn count_accepted(&self) -> usize {
        self.accepted().values().map(BTreeSet::len).sum()
    }

    /// Waits until `more` additional readings have been accepted. The test uses this to randomize the moment of the
    /// next kill.
    fn wait_for_accepted(&self, more: usize) {
        let enough = self.count_accepted() + more;
        wait_until("readings to be accepted", || match self.count_accepted() {
            count if count >= enough => Ok(()),
            count => Err(format!("{count} of {enough}\n{}", self.tail())),
        });
    }

    fn tail(&self) -> String {
        let log = fs::read_to_string(self.site.path("agent.log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().rev().take(12).collect();
        lines.join("\n")
    }

    /// Returns the number of history rows for each reading, keyed by epoch and sequence number.
    fn stored(&self) -> BTreeMap<(u64, u64), u64> {
        let rows = self.database.sql(
            "SELECT m.value, CAST(s.volume AS UNSIGNED), count(*) FROM sample s \
             JOIN metadata_int m ON m.id = s.resource_id AND m.meta_key = 'epoch' \
             GROUP BY m.value, s.volume",
        );
        let number = |text: &str| text.parse::<u64>().expect("a whole number");
        rows.iter()
            .map(|row| {
                let columns: Vec<&str> = row.split('\t').collect();
                ((number(columns[0]), number(columns[1])), number(columns[2]))
            })
            .collect()
    }

    /// Waits until the current state comes from a reading taken after this time. All components share this machine's
    /// clock.
    fn wait_for_current_state(&self, after: i64) {
        let sql = format!(
            "SELECT count(*) FROM ha_present WHERE observer = '{HOST}' AND meter = 'compute.heartbeat' \
             AND observed_at > {after}"
        );
        wait_until("the current state to be updated", || {
            match self.database.number(&sql) {
                1 => Ok(()),
                _ => Err(self.tail()),
            }
        });
    }
}

/// A seeded xorshift random number generator.
struct Rng(u64);

impl Rng {
    fn below(&mut self, most: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % most
    }

    fn victim(&mut self) -> Victim {
        match self.below(10) {
            0..4 => Victim::Agent,
            4..7 => Victim::Collector,
            7..9 => Victim::Database,
            _ => Victim::Broker,
        }
    }
}

fn number_from(variable: &str) -> Option<u64> {
    env::var(variable).ok()?.parse().ok()
}

#[test]
fn random_kills_lose_and_duplicate_no_readings() {
    let seed = number_from("CHAOS_SEED").unwrap_or_else(|| clock::utc().unix_millis() | 1);
    let kills = number_from("CHAOS_KILLS").unwrap_or(KILLS);
    println!("CHAOS_SEED={seed} CHAOS_KILLS={kills}");
    let mut rng = Rng(seed);
    let mut deployment = Deployment::start();
    for round in 0..kills {
        deployment.wait_for_accepted(1 + usize::try_from(rng.below(25)).unwrap());
        // Kill the broker and the database once each, then choose at random.
        let victim = match round {
            0 => Victim::Broker,
            1 => Victim::Database,
            _ => rng.victim(),
        };
        deployment.kill(victim);
        let killed = clock::now();
        deployment.start_again(victim);
        let (outage, back) = (killed.elapsed(), clock::utc().unix_micros());
        deployment.wait_for_current_state(back);
        let late = killed.elapsed();
        println!(
            "{round}: {victim:?} was down for {outage:?}, the current state was stale for {late:?}"
        );
        assert!(late <= outage + MARGIN, "{victim:?}: {late:?}");
    }
    let agent = deployment.agent.take().unwrap();
    assert!(agent.terminate().success());
    let accepted = deployment.accepted();
    let made: u64 = accepted.values().filter_map(|numbers| numbers.last()).sum();
    let count: usize = accepted.values().map(BTreeSet::len).sum();
    println!("{count} of {made} readings were accepted");
    assert!(
        count * 10 >= usize::try_from(made).unwrap() * 9,
        "{count} of {made}"
    );
    wait_until("everything accepted to be stored", || {
        let stored = deployment.stored();
        let missing: Vec<_> = accepted
            .iter()
            .flat_map(|(epoch, numbers)| numbers.iter().map(move |number| (*epoch, *number)))
            .filter(|reading| !stored.contains_key(reading))
            .collect();
        match missing.as_slice() {
            [] => Ok(()),
            missing => Err(format!("{} are missing: {missing:?}", missing.len())),
        }
    });
    let twice: Vec<_> = deployment
        .stored()
        .into_iter()
        .filter(|(_, n)| *n > 1)
        .collect();
    assert!(twice.is_empty(), "stored twice: {twice:?}");
    // Readings that were sent but not logged as accepted may also be stored, but only once.
    assert!(deployment.collector.take().unwrap().terminate().success());
}

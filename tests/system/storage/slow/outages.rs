//! Injects database failures under a running collector. It must keep receiving with bounded memory, and afterwards
//! store every accepted reading exactly once.

use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;

use crate::support::disk::{Disk, fill};
use crate::support::loopback::{Daemon, Lock, Loopback, reading, signed};
use crate::support::{program, run, run_unchecked, wait_for, wait_until};

/// The number of simulated hosts.
const HOSTS: u64 = 5;
/// The number of readings per datagram. A publisher fills the path's MTU, which here is the loopback's.
const READINGS_PER_DATAGRAM: u64 = 50;
/// The number of datagrams sent before waiting for their arrival, so that the socket buffer cannot overflow.
const DATAGRAMS_AT_ONCE: u64 = 20;

/// Sends the readings of a small fleet, and checks that they are stored.
struct Feed<'s> {
    site: &'s Loopback,
    /// Runs a query that yields one number on the collector's database.
    number: &'s dyn Fn(&str) -> u64,
    readings: u64,
    datagrams: u64,
}

impl<'s> Feed<'s> {
    fn new(site: &'s Loopback, number: &'s dyn Fn(&str) -> u64) -> Self {
        Feed {
            site,
            number,
            readings: 0,
            datagrams: 0,
        }
    }

    /// Sends more readings and waits until they are received, which must not depend on the database.
    #[track_caller]
    fn send(&mut self, readings: u64) {
        let last = self.readings + readings;
        while self.readings < last {
            let count = READINGS_PER_DATAGRAM.min(last - self.readings);
            let messages = (0..count).map(|_| self.next()).collect();
            for datagram in ha_wire::pack(messages, 65_000) {
                self.site.send(&datagram.bytes);
                self.datagrams += 1;
            }
            if self.datagrams.is_multiple_of(DATAGRAMS_AT_ONCE) {
                self.site.wait_for_datagrams(self.datagrams);
            }
        }
        self.site.wait_for_datagrams(self.datagrams);
        assert_eq!(self.site.datagrams().1, 0, "the kernel dropped datagrams");
    }

    fn next(&mut self) -> Vec<u8> {
        let host = format!("node-{}", self.readings % HOSTS);
        let seq = self.readings / HOSTS + 1;
        self.readings += 1;
        signed(&reading(&host, seq))
    }

    /// The expected sum of the sequence numbers in all hosts' states.
    fn newest(&self) -> u64 {
        let of = |host| (self.readings + HOSTS - 1 - host) / HOSTS;
        (0..HOSTS).map(of).sum()
    }

    /// Waits until history has every reading exactly once, and checks that each state shows the newest.
    #[track_caller]
    fn assert_all_stored(&self) {
        let stored = || (self.number)("SELECT count(*) FROM sample");
        wait_until("everything to be stored", || match stored() {
            stored if stored >= self.readings => Ok(()),
            stored => Err(format!("{stored} of {}", self.readings)),
        });
        assert_eq!(stored(), self.readings, "stored twice");
        let distinct = (self.number)("SELECT count(DISTINCT message_id) FROM sample");
        assert_eq!(distinct, self.readings, "stored twice");
        let states = "SELECT sum(seq) FROM ha_present WHERE meter = 'storage_connectivity'";
        assert_eq!((self.number)(states), self.newest());
        assert_eq!(self.dropped(), 0);
    }

    /// The number of messages that the collector dropped.
    #[track_caller]
    fn dropped(&self) -> u64 {
        let of = |reason| {
            let series = format!("messages_dropped_total{{reason=\"{reason}\"}}");
            self.site.metric(Daemon::Collector, &series)
        };
        of("queue_full") + of("shutdown")
    }
}

/// Waits until batches fail.
#[track_caller]
fn wait_for_failures(site: &Loopback) {
    let before = site.metric(Daemon::Collector, "store_errors_total");
    wait_for("a batch that could not be stored", || {
        let now = site.metric(Daemon::Collector, "store_errors_total");
        (now > before).then_some(())
    });
}

mod sqlite {
    use super::*;

    /// A site whose collector stores on a small, private file system.
    struct SmallDisk {
        site: Loopback,
        _disk: Disk,
    }

    impl SmallDisk {
        fn new() -> Self {
            let site = Loopback::new();
            let disk = Disk::at(&site.path("collector"));
            SmallDisk { site, _disk: disk }
        }

        /// The database and its log, without the memory-mapped index.
        fn files(&self) -> Vec<PathBuf> {
            let file = self.site.database();
            let log = file.with_extension("sqlite-wal");
            vec![file, log]
        }

        fn change(&self, flag: &str) {
            run(Command::new("chattr").arg(flag).args(self.files()));
        }
    }

    #[test]
    fn a_lock_held_by_another_program_loses_no_readings() {
        let site = Loopback::new();
        let _collector = site.collector();
        let number = |sql: &str| site.number(sql);
        let mut feed = Feed::new(&site, &number);
        feed.send(500);
        feed.assert_all_stored();
        let lock = Lock::hold(&site.database());
        feed.send(2_000);
        wait_for_failures(&site);
        feed.send(2_000);
        lock.release();
        feed.assert_all_stored();
    }

    #[test]
    fn a_full_disk_loses_no_readings() {
        let small = SmallDisk::new();
        let site = &small.site;
        let _collector = site.collector();
        let number = |sql: &str| site.number(sql);
        let mut feed = Feed::new(site, &number);
        feed.send(500);
        feed.assert_all_stored();
        let ballast = site.path("collector/ballast");
        fill(&ballast);
        feed.send(5_000);
        wait_for_failures(site);
        let reason = site.wait_for_unready(Daemon::Collector, "full");
        assert!(reason.contains("database writes failing"), "{reason}");
        feed.send(2_000);
        fs::remove_file(&ballast).unwrap();
        feed.assert_all_stored();
        site.assert_intact();
    }

    #[test]
    fn temporarily_immutable_files_lose_no_readings() {
        let small = SmallDisk::new();
        let site = &small.site;
        let _collector = site.collector();
        let number = |sql: &str| site.number(sql);
        let mut feed = Feed::new(site, &number);
        feed.send(500);
        feed.assert_all_stored();
        small.change("+i");
        feed.send(2_000);
        wait_for_failures(site);
        feed.send(2_000);
        small.change("-i");
        feed.assert_all_stored();
        site.assert_intact();
    }

    #[test]
    fn killing_the_collector_mid_batch_keeps_the_database_consistent() {
        let site = Loopback::new();
        let number = |sql: &str| site.number(sql);
        let mut sent = 0;
        for attempt in 0..5 {
            let collector = site.collector();
            let mut feed = Feed {
                readings: sent,
                ..Feed::new(&site, &number)
            };
            feed.send(1_000);
            sent = feed.readings;
            collector.kill();
            site.assert_intact();
            // The stored data is consistent: every sample has its resource.
            let orphans = "SELECT count(*) FROM sample WHERE resource_id NOT IN (SELECT internal_id FROM resource)";
            assert_eq!(site.number(orphans), 0, "run {attempt}");
        }
        let _collector = site.collector();
        let mut again = Feed::new(&site, &number);
        again.send(sent);
        again.assert_all_stored();
    }
}

mod mariadb {
    use std::io::{BufRead, BufReader};
    use std::process::{Child, ChildStdin, ChildStdout, Stdio};
    use std::time::Duration;

    use ha_support::clock;
    use nix::sys::signal::Signal;

    use super::*;
    use crate::support::mariadb::{DATABASE, Server, USER, sequence};
    use crate::support::process::Process;

    /// The maximum resident memory of a collector with full queues. 20,000 messages and their states take about 40 MB,
    /// and a tenth of a second of datagrams another 25 MB.
    const RESIDENT_LIMIT_KB: u64 = 200_000;

    /// Creates the schema and starts a collector. A collector does not create the schema itself on a database server.
    fn collector(site: &Loopback, server: &Server) -> Process {
        site.collector_with(&prepared(site, server))
    }

    /// Creates the schema, and returns the collector's configuration lines for the server.
    fn prepared(site: &Loopback, server: &Server) -> String {
        let lines = format!("[database]\nconnection = {}", server.url());
        let mut dbsync = Command::new(program("ceilometer-collector-ha"));
        run(dbsync
            .args(["dbsync", "--config-file"])
            .arg(site.collector_config(&lines)));
        lines
    }

    /// A running collector and its database server.
    struct Running {
        site: Loopback,
        server: Server,
        collector: Process,
    }

    impl Running {
        fn new(server: Server) -> Self {
            let site = Loopback::new();
            let collector = collector(&site, &server);
            Running {
                site,
                server,
                collector,
            }
        }

        fn resident_kb(&self) -> u64 {
            self.collector.status("VmRSS")
        }
    }

    /// Sends readings until a batch fails, and then some more.
    fn send_until_it_fails(feed: &mut Feed<'_>) {
        feed.send(1_000);
        wait_for_failures(feed.site);
        feed.send(1_000);
    }

    #[test]
    fn killing_the_server_mid_batch_loses_no_readings() {
        let Running {
            site,
            server,
            collector: _collector,
        } = Running::new(Server::start());
        let server = std::cell::RefCell::new(server);
        let number = |sql: &str| server.borrow().number(sql);
        let mut feed = Feed::new(&site, &number);
        for _ in 0..3 {
            feed.send(3_000);
            server.borrow_mut().kill();
            send_until_it_fails(&mut feed);
            server.borrow_mut().start_again();
            feed.assert_all_stored();
        }
    }

    #[test]
    fn a_clean_server_restart_loses_no_readings() {
        let Running {
            site,
            server,
            collector: _collector,
        } = Running::new(Server::start());
        let server = std::cell::RefCell::new(server);
        let number = |sql: &str| server.borrow().number(sql);
        let mut feed = Feed::new(&site, &number);
        feed.send(1_000);
        assert!(server.borrow_mut().stop().success());
        send_until_it_fails(&mut feed);
        site.wait_for_unready(Daemon::Collector, "database writes failing");
        server.borrow_mut().start_again();
        feed.assert_all_stored();
    }

    #[test]
    fn the_collector_upgrades_its_schema_but_does_not_create_one() {
        let site = Loopback::new();
        let server = Server::start();
        let lines = prepared(&site, &server);
        server.sql(
            "DELETE FROM ha_schema WHERE version > 1; UPDATE ha_schema SET version = 0; DELETE FROM ha_migration; \
             DROP VIEW ha_state, ha_path, ha_observer; \
             DROP TABLE ha_state_stored, ha_path_stored, ha_observer_stored, ha_instance_round, \
             ha_seen, ha_seen_message, ha_host_key, ha_quarantine, ha_writer, ha_watermark",
        );
        let collector = site.collector_with(&lines);
        collector.wait_for_log("brought ha tables to version 4");
        let number = |sql: &str| server.number(sql);
        let mut feed = Feed::new(&site, &number);
        feed.send(1_000);
        feed.assert_all_stored();
        assert!(collector.terminate().success());
        server.sql("DROP TABLE ha_schema");
        let mut again = Command::new(program("ceilometer-collector-ha"));
        let refused = run_unchecked(
            again
                .arg("--config-file")
                .arg(site.collector_config(&lines)),
        );
        let stderr_text = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert_eq!(refused.status.code(), Some(1), "{stderr_text}");
        assert!(
            stderr_text.contains("run ceilometer-collector-ha dbsync"),
            "{stderr_text}"
        );
    }

    #[test]
    fn a_server_unavailable_at_startup_loses_no_readings() {
        let site = Loopback::new();
        let mut server = Server::start();
        let lines = prepared(&site, &server);
        assert!(server.stop().success());
        let collector = site.collector_with(&lines);
        let server = std::cell::RefCell::new(server);
        let number = |sql: &str| server.borrow().number(sql);
        let mut feed = Feed::new(&site, &number);
        send_until_it_fails(&mut feed);
        collector.wait_for_log("the database is unavailable");
        site.wait_for_unready(Daemon::Collector, "database writes failing");
        server.borrow_mut().start_again();
        feed.assert_all_stored();
    }

    #[test]
    fn a_temporarily_read_only_server_loses_no_readings() {
        let running = Running::new(Server::start());
        let number = |sql: &str| running.server.number(sql);
        let mut feed = Feed::new(&running.site, &number);
        feed.send(500);
        running.server.sql("SET GLOBAL read_only = ON");
        send_until_it_fails(&mut feed);
        running.server.sql("SET GLOBAL read_only = OFF");
        feed.assert_all_stored();
    }

    #[test]
    fn connection_exhaustion_loses_no_readings() {
        let Running {
            site,
            server,
            collector,
        } = Running::new(Server::start_with(&["--max-connections=10"]));
        let number = |sql: &str| server.number(sql);
        let mut feed = Feed::new(&site, &number);
        feed.send(500);
        feed.assert_all_stored();
        // Suspend the collector, so that it cannot reconnect before the other clients.
        collector.signal(Signal::SIGSTOP);
        let of_collector = format!("FROM information_schema.processlist WHERE user = '{USER}'");
        for id in server.sql(&format!("SELECT id {of_collector}")) {
            server.sql(&format!("KILL {id}"));
        }
        wait_until("its connections to be gone", || {
            match server.number(&format!("SELECT count(*) {of_collector}")) {
                0 => Ok(()),
                left => Err(format!("{left} are left")),
            }
        });
        let others: Vec<Client> = (0..10).map(|_| Client::connect(&server)).collect();
        collector.signal(Signal::SIGCONT);
        send_until_it_fails(&mut feed);
        wait_until("the reason to be logged", || {
            let log = collector.log();
            let is_logged = log.contains("Too many connections");
            is_logged.then_some(()).ok_or(log)
        });
        drop(others);
        feed.assert_all_stored();
    }

    #[test]
    fn a_deadlock_with_another_program_loses_no_readings() {
        let Running {
            site,
            server,
            collector,
        } = Running::new(Server::start());
        let number = |sql: &str| server.number(sql);
        let mut feed = Feed::new(&site, &number);
        feed.send(500);
        feed.assert_all_stored();
        // InnoDB rolls back the smaller transaction, so make the other client's larger than the collector's.
        server.sql("CREATE TABLE ballast (a INT) ENGINE = InnoDB");
        let mut other = Client::connect(&server);
        other.execute(&format!(
            "START TRANSACTION; INSERT INTO ballast SELECT seq FROM {}",
            sequence(20_000)
        ));
        other.execute("SELECT seq FROM ha_observer_stored WHERE observer = 'node-0' FOR UPDATE");
        feed.send(1_000);
        wait_until("the collector to wait for the other one", || {
            let waiting = "FROM information_schema.innodb_trx WHERE trx_state = 'LOCK WAIT'";
            match server.number(&format!("SELECT count(*) {waiting}")) {
                0 => Err("nobody waits".to_owned()),
                _ => Ok(()),
            }
        });
        other.execute("SELECT id FROM ha_writer FOR UPDATE; COMMIT");
        wait_until("the reason to be logged", || {
            let log = collector.log();
            let is_logged = log.contains("Deadlock found");
            is_logged.then_some(()).ok_or(log)
        });
        feed.assert_all_stored();
    }

    #[test]
    fn killing_one_of_two_redundant_collectors_loses_no_readings() {
        let server = Server::start();
        let number = |sql: &str| server.number(sql);
        let (one, two) = (Loopback::new(), Loopback::new());
        let _first = collector(&one, &server);
        let mut first = Feed::new(&one, &number);
        let mut second = Feed::new(&two, &number);
        for _ in 0..3 {
            let killed = collector(&two, &server);
            // The collector's datagram counter restarts with each process.
            second.datagrams = 0;
            for _ in 0..5 {
                first.send(400);
                second.send(400);
            }
            killed.kill();
        }
        first.assert_all_stored();
        let resources = "SELECT count(*) - count(DISTINCT resource_id) FROM resource";
        assert_eq!(number(resources), 0, "a resource has two rows");
    }

    /// A session of another program that stays open.
    struct Client {
        child: Child,
        stdin: ChildStdin,
        answers: BufReader<ChildStdout>,
    }

    impl Client {
        fn connect(server: &Server) -> Self {
            let mut child = server
                .client()
                .args(["--unbuffered", DATABASE])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .expect("start a client");
            let stdin = child.stdin.take().expect("its stdin");
            let answers = BufReader::new(child.stdout.take().expect("its stdout"));
            let mut client = Client {
                child,
                stdin,
                answers,
            };
            client.execute("SELECT 'connected'");
            client
        }

        /// Runs statements and waits until they finish.
        fn execute(&mut self, statements: &str) {
            writeln!(self.stdin, "{statements}; SELECT 'through';").expect("write to the client");
            let mut line = String::new();
            while line.trim() != "through" {
                line.clear();
                let read = self
                    .answers
                    .read_line(&mut line)
                    .expect("read from the client");
                assert!(read > 0, "the client ended in: {statements}");
            }
        }
    }

    impl Drop for Client {
        fn drop(&mut self) {
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }

    #[test]
    fn a_full_disk_loses_no_readings() {
        let site = Loopback::new();
        let _disk = Disk::of(256 << 20, &site.path("disk"));
        let server = Server::start_in(&site.path("disk"), &[]);
        let _collector = collector(&site, &server);
        let server = std::cell::RefCell::new(server);
        let number = |sql: &str| server.borrow().number(sql);
        let mut feed = Feed::new(&site, &number);
        feed.send(500);
        feed.assert_all_stored();
        let ballast = site.path("disk/ballast");
        fill(&ballast);
        // InnoDB first uses up the free space within its files.
        feed.send(15_000);
        wait_for_failures(&site);
        feed.send(1_000);
        fs::remove_file(&ballast).unwrap();
        // InnoDB aborts if it cannot even log a rollback.
        server.borrow_mut().start_if_it_ended();
        feed.assert_all_stored();
    }

    #[test]
    fn a_long_stall_bounds_memory_and_drops_only_history() {
        let running = Running::new(Server::start());
        let number = |sql: &str| running.server.number(sql);
        let mut feed = Feed::new(&running.site, &number);
        feed.send(500);
        feed.assert_all_stored();
        running.server.signal(Signal::SIGSTOP);
        let since = clock::now();
        // Overflow the queue and keep sending: the collector must still receive every datagram.
        feed.send(30_000);
        while clock::now() < since + Duration::from_secs(30) {
            feed.send(50);
        }
        let resident = running.resident_kb();
        assert!(resident < RESIDENT_LIMIT_KB, "{resident} kB");
        running.server.signal(Signal::SIGCONT);
        let newest = feed.newest();
        let states = "SELECT sum(seq) FROM ha_present WHERE meter = 'storage_connectivity'";
        wait_until("the newest states", || match number(states) {
            sum if sum == newest => Ok(()),
            sum => Err(format!("{sum} of {newest}")),
        });
        wait_until("all but what was dropped", || {
            let (stored, dropped) = (number("SELECT count(*) FROM sample"), feed.dropped());
            if stored + dropped == feed.readings && dropped > 0 {
                Ok(())
            } else {
                Err(format!("{stored} + {dropped} of {}", feed.readings))
            }
        });
        let doubles = "SELECT count(*) - count(DISTINCT message_id) FROM sample";
        assert_eq!(number(doubles), 0, "stored twice");
    }
}

//! Tests the decider's startup, shutdown and lease handling, with real daemons on the loopback interface.

use std::os::unix::net::UnixDatagram;

use nix::sys::signal::Signal;

use super::{compute_ha, configure, start, wait_for_metric};
use crate::support::loopback::{Daemon, HOST, Loopback};
use crate::support::process::Process;
use crate::support::{LIMIT, query, run, wait_for_value};

const LEADER: &str = "decider_leader";
const HEALTHY: &str = "decider_hosts{verdict=\"healthy\"}";
const INTERRUPTIONS: &str = "decider_evidence_interruptions_total";

/// A leader and a standby on one database, with one healthy host.
struct Pair {
    leader: Process,
    standby: Process,
    _daemons: [Process; 2],
    first: Loopback,
    second: Loopback,
}

fn start_pair() -> Pair {
    let (first, second) = (Loopback::new(), Loopback::new());
    let daemons = [first.collector(), first.agent()];
    configure(&first, &first.database(), "");
    configure(&second, &first.database(), "");
    let leader = start(&first);
    wait_for_metric(&first, HEALTHY, 1);
    let standby = start(&second);
    wait_for_value("both deciders", &2, || {
        first.number("SELECT count(*) FROM ha_decider")
    });
    assert_eq!(second.metric(Daemon::Decider, LEADER), 0);
    Pair {
        leader,
        standby,
        _daemons: daemons,
        first,
        second,
    }
}

/// Returns how long the leader must still wait for the previous leader's actions to finish, in seconds from the last
/// lease renewal.
fn settling_seconds(site: &Loopback) -> u64 {
    site.number("SELECT max(settled_at - renewed_at, 0) / 1000000 FROM ha_lease")
}

#[test]
fn decider_starts_without_a_database_and_becomes_leader_once_it_is_created() {
    let site = Loopback::new();
    configure(&site, &site.database(), "");
    let systemd = UnixDatagram::bind(site.path("notify")).unwrap();
    systemd.set_read_timeout(Some(LIMIT)).unwrap();
    let mut command = compute_ha(&site, "decide");
    command.env("NOTIFY_SOCKET", site.path("notify"));
    let decider = Process::start(command.env("WATCHDOG_USEC", "20000000"), &site.path("log"));
    for expected in ["READY=1", "WATCHDOG=1"] {
        let mut message = [0; 100];
        systemd.recv(&mut message).unwrap();
        assert!(message.starts_with(expected.as_bytes()), "{expected}");
    }
    site.wait_for_unready(Daemon::Decider, "does not exist");
    site.wait_for_health(Daemon::Decider);
    assert_eq!(site.metric(Daemon::Decider, LEADER), 0);

    let _daemons = [site.collector(), site.agent()];
    wait_for_metric(&site, HEALTHY, 1);
    wait_for_metric(&site, "ready", 1);
    let explanation = run(&mut compute_ha(&site, &format!("explain {HOST}")));
    assert!(explanation.contains("healthy"), "{explanation}");

    assert!(decider.terminate().success());
    let holders = query(&site.database(), "SELECT holder FROM ha_lease");
    assert!(holders[0]["holder"].is_null(), "{holders:?}");
    assert_eq!(site.number("SELECT count(*) FROM ha_decider"), 0);
}

#[test]
fn a_standby_takes_over_from_a_stopped_leader_without_waiting() {
    let pair = start_pair();
    assert!(
        pair.second
            .metric(Daemon::Decider, "decider_host_reads_total")
            > 0
    );
    assert!(pair.leader.terminate().success());
    wait_for_metric(&pair.second, HEALTHY, 1);
    pair.standby.wait_for_log("now the leader");
    assert_eq!(pair.first.number("SELECT token FROM ha_lease"), 2);
    assert_eq!(settling_seconds(&pair.first), 0);
    assert_eq!(pair.second.metric(Daemon::Decider, INTERRUPTIONS), 0);
}

mod long {
    use std::process::Command;

    use super::*;
    use crate::support::loopback::Lock;
    use crate::support::mariadb::Server;
    use crate::support::{program, sqlite3};

    #[test]
    fn a_paused_leader_is_replaced_and_resumes_as_a_standby() {
        let pair = start_pair();
        // Hold the database lock while pausing the leader. If it were paused during a write, it would keep SQLite
        // locked.
        let lock = Lock::hold(&pair.first.database());
        pair.leader.signal(Signal::SIGSTOP);
        lock.release();
        wait_for_metric(&pair.second, HEALTHY, 1);
        assert!(settling_seconds(&pair.first) > 30);

        pair.leader.signal(Signal::SIGCONT);
        wait_for_metric(&pair.first, LEADER, 0);
        wait_for_metric(&pair.first, INTERRUPTIONS, 1);
        assert_eq!(pair.first.metric(Daemon::Decider, HEALTHY), 0);
        assert_eq!(pair.first.number("SELECT token FROM ha_lease"), 2);

        pair.standby.kill();
        wait_for_metric(&pair.first, HEALTHY, 1);
        assert_eq!(pair.first.number("SELECT token FROM ha_lease"), 3);
    }

    #[test]
    fn decider_regains_the_lease_after_a_database_server_crash() {
        let (site, mut server) = (Loopback::new(), Server::start());
        let connection = format!("[database]\nconnection = {}", server.url());
        configure(&site, &site.database(), &connection);
        let mut dbsync = Command::new(program("ceilometer-collector-ha"));
        run(dbsync
            .args(["dbsync", "--config-file"])
            .arg(site.path("decider.conf")));
        let _daemons = [site.collector_with(&connection), site.agent()];
        let _decider = start(&site);
        wait_for_metric(&site, HEALTHY, 1);

        server.kill();
        site.wait_for_unready(Daemon::Decider, "pass failed");
        wait_for_metric(&site, LEADER, 0);
        site.wait_for_health(Daemon::Decider);
        server.start_again();
        wait_for_metric(&site, HEALTHY, 1);
        assert_eq!(server.number("SELECT token FROM ha_lease"), 2);
        assert_eq!(site.metric(Daemon::Decider, INTERRUPTIONS), 1);
    }

    #[test]
    fn failed_commit_discards_the_state_and_starts_a_new_leadership_term() {
        let site = Loopback::new();
        let _daemons = [site.collector(), site.agent()];
        configure(&site, &site.database(), "");
        let decider = start(&site);
        wait_for_metric(&site, HEALTHY, 1);
        let sql = |text: &str| run(sqlite3(&site.database()).arg(text));
        sql(
            "CREATE TRIGGER broken BEFORE INSERT ON ha_journal BEGIN SELECT RAISE(ABORT, 'injected'); END",
        );
        run(&mut compute_ha(
            &site,
            &format!("maintenance {HOST} --until 1h --reason test"),
        ));
        decider.wait_for_log("no longer the leader: a journal commit failed");
        assert!(!decider.log().contains("in maintenance"));

        sql("DROP TRIGGER broken");
        decider.wait_for_log("not_evaluated: in maintenance");
        assert!(site.number("SELECT min(token) FROM ha_journal") > 1);
    }
}

//! Starts the database or broker under test, and injects faults into it.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::support::disk::fill;
use crate::support::loopback::{Lock, Loopback};
use crate::support::mariadb::{Cluster, Server};
use crate::support::rabbitmq;

/// Duration of each injected fault.
const FAULT: Duration = Duration::from_secs(10);
/// InnoDB sizes that override the test defaults.
const SIZES: [&str; 2] = [
    "--innodb-buffer-pool-size=256M",
    "--innodb-log-file-size=96M",
];

/// The database and transport under test.
pub(super) enum Backend {
    Sqlite,
    Mariadb(Server),
    Galera(Cluster),
    Rabbitmq(rabbitmq::Server),
}

impl Backend {
    pub(super) fn start(name: &str, site: &Loopback) -> Self {
        match name {
            "mariadb" => {
                fs::create_dir_all(site.path("disk")).unwrap();
                Backend::Mariadb(Server::start_in(&site.path("disk"), &SIZES))
            }
            "galera" => Backend::Galera(Cluster::start_with(&SIZES)),
            "rabbitmq" => Backend::Rabbitmq(rabbitmq::Server::start()),
            _ => Backend::Sqlite,
        }
    }

    pub(super) fn connection(&self, site: &Loopback) -> String {
        match self {
            Backend::Sqlite | Backend::Rabbitmq(_) => {
                fs::create_dir_all(site.database().parent().unwrap()).unwrap();
                format!("sqlite:///{}", site.database().display())
            }
            Backend::Mariadb(server) => server.url(),
            Backend::Galera(cluster) => cluster.url(&[0, 1, 2]),
        }
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        match self {
            Backend::Sqlite => Vec::new(),
            Backend::Mariadb(server) => vec![server.pid()],
            Backend::Galera(cluster) => cluster.nodes.iter().map(Server::pid).collect(),
            Backend::Rabbitmq(server) => vec![server.pid()],
        }
    }

    /// Runs a query that yields one number.
    pub(super) fn number(&self, site: &Loopback, sql: &str) -> u64 {
        match self {
            Backend::Sqlite | Backend::Rabbitmq(_) => site.number(sql),
            Backend::Mariadb(server) => server.number(sql),
            Backend::Galera(cluster) => cluster.nodes.last().unwrap().number(sql),
        }
    }

    /// Makes the database unavailable, and returns when it is available again.
    pub(super) fn interrupt(&mut self, site: &Loopback, length: Duration) {
        match self {
            Backend::Sqlite | Backend::Rabbitmq(_) => {
                let lock = Lock::hold(&site.database());
                sleep(length);
                lock.release();
            }
            Backend::Mariadb(server) => {
                server.kill();
                sleep(length);
                server.start_again();
            }
            Backend::Galera(_) => panic!("an outage of all Galera nodes is not simulated"),
        }
    }

    /// Kills the database server that receives the writes. Returns the server that replaces it: the restarted server,
    /// or the next Galera node.
    fn kill(&mut self) -> &Server {
        match self {
            Backend::Mariadb(server) => {
                server.kill();
                server.start_again();
                server
            }
            Backend::Galera(cluster) => {
                cluster.nodes.remove(0).kill();
                &cluster.nodes[0]
            }
            Backend::Sqlite | Backend::Rabbitmq(_) => {
                panic!("there is no database server to be killed")
            }
        }
    }
}

/// Injects the faults in sequence, with a pause before each.
pub(super) fn inject_faults(backend: &mut Backend, site: &Loopback, pause: Duration) {
    sleep(pause);
    let server = backend.kill();
    sleep(pause);
    server.signal(Signal::SIGSTOP);
    sleep(FAULT);
    server.signal(Signal::SIGCONT);
    let Backend::Mariadb(server) = backend else {
        return;
    };
    sleep(pause);
    server.sql("SET GLOBAL read_only = ON");
    sleep(FAULT);
    server.sql("SET GLOBAL read_only = OFF");
    sleep(pause);
    let ballast = site.path("disk/ballast");
    fill(&ballast);
    // Allow time for InnoDB to use up the free space in its existing files.
    sleep(3 * FAULT);
    fs::remove_file(ballast).unwrap();
    server.start_if_it_ended();
}

//! What the decider relies on in Ceph. The same steps run against the simulator's cluster and a real one.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use ha_decider_core::{Action, CephCluster};
use ha_decider_sim::world::World;
use ha_decider_sim::world::trace::Trace;

/// Each host has a client, and the first two have a metadata server.
const HOSTS: [&str; 3] = [DYING, HANGING, WORKING];
const DYING: &str = "10.77.1.2";
const HANGING: &str = "10.77.1.12";
const WORKING: &str = "10.77.1.11";

trait Cluster {
    fn inspect(&mut self) -> CephCluster;
    fn clients(&mut self) -> BTreeSet<IpAddr>;
    fn set_blocked(&mut self, addresses: BTreeSet<IpAddr>, is_blocked: bool);
    fn add_range(&mut self, range: &str);
    /// Cuts the power of one host, and stops the processes of another.
    fn fail_hosts(&mut self);
    /// Returns when the condition came to hold, in seconds after the failure.
    fn wait_until(&mut self, holds: impl FnMut(&mut Self) -> bool) -> u64;
}

fn ips(addresses: &[&str]) -> BTreeSet<IpAddr> {
    addresses.iter().map(|it| it.parse().unwrap()).collect()
}

#[track_caller]
fn assert_within(what: &str, seconds: u64, expected: RangeInclusive<u64>) {
    println!("{what} after {seconds} s");
    assert!(expected.contains(&seconds), "{what} after {seconds} s");
}

fn check(cluster: &mut impl Cluster) {
    let failed = ips(&[DYING, HANGING]);
    cluster.wait_until(|it| it.inspect().metadata_servers.is_superset(&failed));
    assert!(cluster.clients().is_superset(&ips(&HOSTS)));

    // A range is listed, but is no fence of ours. A blocklisted client keeps its session.
    cluster.add_range("10.9.0.0/16");
    cluster.add_range("fd09::/64");
    cluster.set_blocked(ips(&[WORKING]), true);
    let inspection = cluster.inspect();
    assert_eq!(inspection.blocked, ips(&[WORKING]));
    assert_eq!(
        Vec::from_iter(inspection.listed),
        ["10.77.1.11/32", "10.9.0.0/16", "fd09::/64"]
    );

    cluster.fail_hosts();
    let seconds = cluster.wait_until(|it| it.inspect().metadata_servers.is_disjoint(&failed));
    assert_within("the metadata servers were forgotten", seconds, 10..=90);
    let seconds = cluster.wait_until(|it| !it.clients().is_superset(&failed));
    assert_within("the first session ended", seconds, 280..=330);
    let seconds = cluster.wait_until(|it| it.clients().is_disjoint(&failed));
    assert_within("the second session ended", seconds, 280..=330);
    assert!(cluster.clients().is_superset(&ips(&[WORKING])));

    cluster.set_blocked(ips(&[WORKING]), false);
    assert_eq!(cluster.inspect().blocked, ips(&[]));
}

impl Cluster for World {
    fn inspect(&mut self) -> CephCluster {
        self.cloud.ceph().unwrap()
    }

    fn clients(&mut self) -> BTreeSet<IpAddr> {
        let action = Action::ListSessions {
            fsid: None,
            cluster: "main".to_owned(),
            monitors: [].into(),
            bystanders: [].into(),
        };
        self.cloud
            .call_ceph(&action)
            .unwrap()
            .try_as_sessions()
            .unwrap()
            .clients
    }

    fn set_blocked(&mut self, addresses: BTreeSet<IpAddr>, is_blocked: bool) {
        let cluster = "main".to_owned();
        let action = if is_blocked {
            Action::Blocklist { cluster, addresses }
        } else {
            Action::Unblocklist { cluster, addresses }
        };
        self.cloud.call_ceph(&action).unwrap();
    }

    fn add_range(&mut self, range: &str) {
        self.run_line(&format!("cloud blocklist-range {range}"));
    }

    fn fail_hosts(&mut self) {
        self.run_line("n1 feed-dead");
        self.run_line("n2 hung");
    }

    fn wait_until(&mut self, mut holds: impl FnMut(&mut Self) -> bool) -> u64 {
        while !holds(self) {
            assert!(self.now() < 600);
            self.tick(&mut Trace::default());
        }
        (self.now() + 1).try_into().unwrap()
    }
}

#[test]
fn simulated_ceph_keeps_the_contract() {
    let mut lines = vec!["n1,n2,n3 compute".to_owned(), "n1,n2 runs-mds".to_owned()];
    for (number, address) in (1..).zip(HOSTS) {
        lines.push(format!("n{number} addresses {address}/24"));
        lines.push(format!("vm{number} on n{number}"));
    }
    check(&mut World::new(
        lines.iter().map(String::as_str),
        &mut Trace::default(),
    ));
}

mod long {
    use std::time::{Duration, Instant};

    use ha_fence::Fencer;
    use ha_support::clock;
    use nix::sys::signal::Signal;
    use tokio::runtime::{Builder, Runtime};

    use super::*;
    use crate::fence::Site;
    use crate::fence::ceph::fencer;
    use crate::support::ceph::{Ceph, documented_capabilities};
    use crate::support::one_node::OneNode;
    use crate::support::process::Process;
    use crate::support::{LIMIT, wait_within};

    struct Real {
        dying: Vec<Process>,
        hanging: Vec<Process>,
        failed_at: Instant,
        runtime: Runtime,
        fencer: Fencer,
        ceph: Ceph,
        lab: OneNode,
    }

    impl Cluster for Real {
        fn inspect(&mut self) -> CephCluster {
            self.runtime
                .block_on(self.fencer.inspect_ceph("main"))
                .unwrap()
        }

        fn clients(&mut self) -> BTreeSet<IpAddr> {
            self.runtime
                .block_on(self.fencer.sessions("main"))
                .unwrap()
                .clients
        }

        fn set_blocked(&mut self, addresses: BTreeSet<IpAddr>, is_blocked: bool) {
            let result = if is_blocked {
                self.runtime
                    .block_on(self.fencer.blocklist("main", &addresses))
            } else {
                self.runtime
                    .block_on(self.fencer.unblocklist("main", &addresses))
            };
            result.unwrap();
        }

        fn add_range(&mut self, range: &str) {
            self.ceph
                .admin(&["osd", "blocklist", "range", "add", range]);
        }

        fn fail_hosts(&mut self) {
            self.lab
                .inside("node", "ip link set mg0 down; ip link set st0 down");
            self.dying.clear();
            self.hanging
                .iter()
                .for_each(|it| it.signal(Signal::SIGSTOP));
            self.failed_at = clock::now();
        }

        fn wait_until(&mut self, mut holds: impl FnMut(&mut Self) -> bool) -> u64 {
            wait_within(Duration::from_secs(600), "Ceph to notice", || {
                holds(self).then_some(()).ok_or_else(String::new)
            });
            (clock::now() - self.failed_at).as_secs()
        }
    }

    #[test]
    fn real_ceph_keeps_the_contract() {
        let (site, lab) = (Site::new(), OneNode::new());
        let ceph = Ceph::start(&[(lab.network("gw1"), WORKING)]);
        let start = |name| {
            vec![
                ceph.start_client(&lab.network(name), name),
                ceph.start_metadata_server(&lab.network(name), name),
            ]
        };
        let (dying, hanging) = (start("node"), start("gw2"));
        let _working = ceph.start_client(&lab.network("gw1"), "gw1");
        // A monitor drops a metadata server only while it hears from another.
        let _standby = ceph.start_metadata_server(&lab.network("ctl"), "ctl");
        let (fencer, _) = fencer(
            &site,
            &lab,
            &ceph,
            ("compute-ha", documented_capabilities()),
            LIMIT,
        );
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        check(&mut Real {
            dying,
            hanging,
            failed_at: clock::now(),
            runtime,
            fencer,
            ceph,
            lab,
        });
    }
}

//! Tests fencing through the blocklist of a real Ceph cluster, with QEMU's RBD driver as the client.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::IpAddr;
use std::process::{Child, ChildStdout, Stdio};
use std::time::Duration;

use ha_decider_core::Power;
use ha_fence::{DevicesFile, Fencer};
use ha_support::clock;
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::Signal;

use super::Site;
use crate::support::ceph::{Ceph, documented_capabilities, inside};
use crate::support::one_node::{Family, OneNode};
use crate::support::{LIMIT, run, wait_until, write_private};

/// Returns a fencer for the host `n`, and its Ceph user's key. The fencer runs its programs on the lab's controller.
pub(super) fn fencer(
    site: &Site,
    lab: &OneNode,
    ceph: &Ceph,
    user: (&str, &str),
    timeout: Duration,
) -> (Fencer, String) {
    setns(
        File::open(lab.network("ctl")).unwrap(),
        CloneFlags::CLONE_NEWNET,
    )
    .unwrap();
    let (name, capabilities) = user;
    let key = ceph.add_user(name, &["mon", capabilities]);
    let keyring = ceph.admin(&["auth", "get", &format!("client.{name}")]);
    write_private(&site.path("ceph.keyring"), keyring);
    let bmc = site.script("bmc", "exit 1");
    let file = site.load(&format!(
        "ceph_clusters: {{main: {{mon_host: '{}', keyring: ceph.keyring}}}}\n\
         hosts: {{n: {{levels: [{{agent: {bmc}}}, {{ceph: main}}]}}}}",
        ceph.mon_host()
    ));
    (Fencer::new(&file.unwrap(), ["n"], timeout), key)
}

/// A `qemu-io` process that keeps an RBD image open.
struct Client(Child, BufReader<ChildStdout>);

impl Client {
    fn open(lab: &OneNode, namespace: &str, image: &str) -> Self {
        let mut command = inside(&lab.network(namespace), "timeout");
        command.args([
            "120",
            "stdbuf",
            "-oL",
            "qemu-io",
            "--format=raw",
            "--cache=none",
            image,
        ]);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        Client(child, output)
    }

    /// Fills the first block with a byte, and returns QEMU's report.
    fn write(&mut self, byte: u8) -> String {
        writeln!(self.0.stdin.as_ref().unwrap(), "write -P {byte} 0 4k").unwrap();
        let mut lines = (&mut self.1).lines().map(Result::unwrap);
        let report = lines.find(|line| line.contains("wrote") || line.contains("failed"));
        report.unwrap_or_else(|| "failed to open".to_owned())
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        // Waiting closes the child's stdin, which makes it exit.
        let _ = self.0.wait();
    }
}

async fn old_client_is_fenced(family: Family) {
    let (site, lab) = (Site::new(), OneNode::new());
    let ceph = Ceph::start(&[(lab.network("gw1"), family.gateways()[0])]);
    let image = ceph.create_image("disk");
    // Disable the exclusive lock. Otherwise, the new client would itself blocklist the old client when it takes the
    // lock.
    ceph.rbd(&[
        "feature",
        "disable",
        "vms/disk",
        "fast-diff",
        "object-map",
        "exclusive-lock",
    ]);
    let (fencer, _) = fencer(
        &site,
        &lab,
        &ceph,
        ("compute-ha", documented_capabilities()),
        LIMIT,
    );
    let mut old = Client::open(&lab, "node", &image);
    assert!(old.write(1).contains("wrote"));

    let cluster = fencer.check("n").await.unwrap().pop().unwrap();
    assert_eq!(cluster.power, Ok(Power::On));
    let cluster = cluster.ceph.unwrap();
    let monitor = &ceph.monitors[0];
    assert_eq!(
        cluster.monitors,
        [monitor.address(), monitor.legacy_address()].into()
    );
    assert_eq!(
        (cluster.daemons, cluster.blocked),
        ([monitor.ip].into(), [].into())
    );

    let addresses = [family.node_on_storage().0, family.node_on_management()];
    let addresses = BTreeSet::from(addresses.map(|it| it.parse::<IpAddr>().unwrap()));
    let start = clock::now();
    fencer.inspect_ceph("main").await.unwrap();
    fencer.blocklist("main", &addresses).await.unwrap();
    assert_eq!(fencer.blocked("main").await.unwrap(), addresses);
    println!(
        "inspected, blocklisted and read back in {:?}",
        clock::now() - start
    );
    assert_eq!(
        fencer.inspect_ceph("main").await.unwrap().blocked,
        addresses
    );

    assert!(Client::open(&lab, "gw2", &image).write(2).contains("wrote"));
    let report = old.write(3);
    assert!(report.contains("write failed"), "{report}");
    let report = Client::open(&lab, "node", &image).write(4);
    assert!(report.contains("failed"), "{report}");
    let mut verify = inside(&lab.network("gw2"), "qemu-io");
    run(verify.args(["--format=raw", "-c", "read -P 2 0 4k", &image]));

    drop(old);
    fencer.unblocklist("main", &addresses).await.unwrap();
    assert_eq!(fencer.blocked("main").await.unwrap(), [].into());
    assert!(
        Client::open(&lab, "node", &image)
            .write(5)
            .contains("wrote")
    );
}

#[tokio::test]
async fn blocklist_stops_the_old_client_but_not_a_new_one() {
    old_client_is_fenced(Family::V4).await;
}

#[tokio::test]
async fn blocklist_fence_works_over_ipv6() {
    old_client_is_fenced(Family::V6).await;
}

#[tokio::test]
async fn short_lived_entry_missing_rights_or_hung_monitor_never_count_as_fenced() {
    let (site, lab) = (Site::new(), OneNode::new());
    let ceph = Ceph::monitors_only(&[(lab.network("gw1"), "10.77.1.11")]);
    let addresses = BTreeSet::from(["10.77.1.2".parse().unwrap()]);
    ceph.admin(&["osd", "blocklist", "add", "10.77.1.2"]);
    ceph.admin(&["osd", "blocklist", "add", "10.77.1.2:0/7", "1000000000"]);
    ceph.admin(&["osd", "blocklist", "range", "add", "10.77.9.0/24"]);

    // Nova's Ceph user may blocklist only individual clients, not whole addresses.
    let (nova, _) = fencer(&site, &lab, &ceph, ("nova", "profile rbd, allow r"), LIMIT);
    assert_eq!(nova.blocked("main").await.unwrap(), [].into());
    let problem = nova
        .check("n")
        .await
        .unwrap()
        .pop()
        .unwrap()
        .power
        .unwrap_err();
    assert!(
        problem.contains("osd blocklist rm") && problem.contains("access denied"),
        "{problem}"
    );

    let user = ("compute-ha", documented_capabilities());
    let (working, _) = fencer(&site, &lab, &ceph, user, LIMIT);
    // Blocklisting replaces the existing entry, which would expire in an hour.
    working.blocklist("main", &addresses).await.unwrap();
    assert_eq!(working.blocked("main").await.unwrap(), addresses);

    let (short_timeout, key) = fencer(&site, &lab, &ceph, user, Duration::from_secs(3));
    ceph.monitors[0].process.signal(Signal::SIGSTOP);
    let read = short_timeout.blocked("main");
    tokio::pin!(read);
    assert!(
        tokio::time::timeout(Duration::ZERO, &mut read)
            .await
            .is_err()
    );
    // The kernel shows a new program's arguments only a moment after its parent has resumed.
    let arguments = wait_until("ceph to start", || {
        let children = fs::read_to_string("/proc/thread-self/children").unwrap();
        let arguments = children
            .split_whitespace()
            .map(|pid| fs::read_to_string(format!("/proc/{pid}/cmdline")));
        let arguments = String::from_iter(arguments.flatten());
        if arguments.contains("dump") {
            Ok(arguments)
        } else {
            Err(arguments)
        }
    });
    assert!(!arguments.contains(&key), "{arguments}");
    let failure = read.await.unwrap_err();
    assert_eq!(failure.message, "ceph main: osd dump: timed out after 3 s");
    assert!(!format!("{short_timeout:?}").contains(&key));
}

#[tokio::test]
async fn evicting_clients_releases_their_locks_and_spares_later_ones() {
    let (site, lab) = (Site::new(), OneNode::new());
    let monitors = [("gw1", "10.77.1.11"), ("gw2", "10.77.1.12")];
    let ceph = Ceph::start(&monitors.map(|(name, ip)| (lab.network(name), ip)));
    let [image, other] = ["disk", "other"].map(|name| ceph.create_image(name));
    let user = ("compute-ha", documented_capabilities());
    let (fencer, _) = fencer(&site, &lab, &ceph, user, LIMIT);
    let (mut old, mut bystander) = (
        Client::open(&lab, "node", &image),
        Client::open(&lab, "gw2", &other),
    );
    assert!(old.write(1).contains("wrote") && bystander.write(1).contains("wrote"));
    let file = DevicesFile::load(&site.path("fence_devices.yaml")).unwrap();
    let node = Family::V4.node_on_storage().0.parse().unwrap();
    let clients = file.ceph_clients().await.remove("main").unwrap().unwrap();
    let guest = clients.iter().find(|it| it.address.ip() == node);
    assert!(guest.unwrap().may_break_locks(), "{clients:?}");

    fencer.evict_clients(&[node].into()).await.unwrap();
    wait_until("the old client's watch to end", || {
        let status = ceph.rbd(&["status", "vms/disk"]);
        status
            .contains("Watchers: none")
            .then_some(())
            .ok_or(status)
    });
    assert!(old.write(2).contains("write failed"));
    assert!(
        Client::open(&lab, "node", &image)
            .write(3)
            .contains("wrote")
    );
    assert!(bystander.write(2).contains("wrote"));
    assert_eq!(fencer.blocked("main").await.unwrap(), [].into());
}

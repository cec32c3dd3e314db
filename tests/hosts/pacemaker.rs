//! Runs three controllers under Pacemaker with fencing and quorum, configured as in docs/guide/pacemaker.md.

use std::fs::{self, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

use crate::support::host::{self, Host};
use crate::support::one_node::{AgentConfig, Family, OneNode, SECRET};
use crate::support::{mariadb, relay, run, wait_within};

const CONTROLLERS: [&str; 3] = ["controller-1", "controller-2", "controller-3"];
/// The virtual IP address that moves with the collector.
const ADDRESS: &str = "10.77.1.100";
/// The address of the database, which runs outside the cluster.
const DATABASE: &str = "10.77.1.254:3306";
/// Timeout for cluster changes. An election takes 20 s, and detecting a lost member takes 10 s.
const LIMIT: Duration = Duration::from_secs(90);

/// A fence agent that needs no BMC. It reports success once the test has powered off the host and created a marker
/// file.
const FENCE: &str = r#"#!/bin/sh
while IFS='=' read -r name value; do
    case $name in
        action) action=$value ;;
        plug) host=$value ;;
    esac
done
case $action in
    metadata)
        echo '<resource-agent name="fence_test" shortdesc="test"><longdesc>test</longdesc>
            <parameters><parameter name="plug"><content type="string"/></parameter></parameters>
            <actions><action name="off"/><action name="reboot"/><action name="monitor"/></actions></resource-agent>'
        ;;
    off | reboot) until [ -e "/without-power/$host" ]; do sleep 0.1; done ;;
esac
"#;

#[test]
fn collector_fails_over_when_its_host_loses_power() {
    let mut lab = OneNode::new();
    for (name, last) in CONTROLLERS.iter().zip(["21", "22", "23"]) {
        lab.join(name, last);
    }
    let free = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = free.local_addr().unwrap().port();
    drop(free);
    let database =
        mariadb::Server::start_with(&[&format!("--port={port}"), "--bind-address=127.0.0.1"]);
    relay::open(&lab.network("ctl"), DATABASE.parse().unwrap(), port);
    let mut hosts: Vec<Host> = std::thread::scope(|scope| {
        let lab = &lab;
        let start = |name| scope.spawn(move || controller(lab, name));
        let starting = CONTROLLERS.map(start);
        starting.map(|host| host.join().expect("a host")).into()
    });
    hosts[0].run("ceilometer-collector-ha dbsync");
    let members = format!(
        "crm_mon --one-shot | grep 'Online: . {} '",
        CONTROLLERS.join(" ")
    );
    wait_within(LIMIT, "a cluster of three", || {
        let is_complete = hosts[0].succeeds(&members);
        is_complete
            .then_some(())
            .ok_or_else(|| hosts[0].run("crm_mon --one-shot || true"))
    });
    fs::write(hosts[0].file("/root/recipe"), recipe()).unwrap();
    hosts[0].run("crm configure load update /root/recipe && crm_verify --live-check");

    let mut agent = AgentConfig::new(&Family::V4.gateways());
    agent.publishers = vec![format!("udp://{ADDRESS}:4953")];
    let _agent = lab.agent(&agent);
    let newest =
        || database.number("SELECT max(received_at) FROM ha_path WHERE observer = 'node-1'");
    let wait_for_newer = |hosts: &[Host], than: u64| {
        wait_within(LIMIT, "readings to be stored", || match newest() {
            newer if newer > than => Ok(newer),
            _ => Err(hosts[0].run("crm_mon --one-shot --inactive --failcounts")),
        })
    };
    wait_for_newer(&hosts, 0);

    let has_address = |host: &Host| host.succeeds(&format!("ip address | grep 'inet {ADDRESS}/'"));
    let active = hosts.iter().position(has_address).unwrap();
    drop(hosts.remove(active));
    let last = newest();
    for host in &hosts {
        fs::create_dir(host.file("/without-power")).unwrap();
        fs::write(host.file("/without-power").join(CONTROLLERS[active]), "").unwrap();
    }
    let gap = Duration::from_micros(wait_for_newer(&hosts, last) - last);
    println!("no reading was stored for {gap:.1?}");
}

/// Boots a controller, adds it to the cluster and prepares it as described in docs/guide/pacemaker.md.
fn controller(lab: &OneNode, name: &str) -> Host {
    let host = Host::boot(lab, name, name);
    fs::write(host.file("/etc/corosync/corosync.conf"), corosync()).unwrap();
    let fence = host.file("/usr/sbin/fence_test");
    fs::write(&fence, FENCE).unwrap();
    fs::set_permissions(fence, Permissions::from_mode(0o755)).unwrap();
    host.run("systemctl start --no-block corosync pacemaker");

    let daemons = [
        "ceilometer-collector-ha",
        "ceilometer-polling-ha",
        "compute-ha",
    ];
    host.install(
        host::PACKAGES,
        &[&["ceilometer-ha-common"], &daemons[..]].concat(),
    );
    host.run(&format!("systemctl disable --now {}", daemons.join(" ")));
    let directory = host.file("/etc/ceilometer");
    run(Command::new("openssl")
        .current_dir(&directory)
        .args([
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:prime256v1",
        ])
        .args([
            "-nodes", "-subj", "/CN=ha", "-keyout", "key.pem", "-out", "cert.pem",
        ]));
    let config = format!(
        "[compute]\nstorage_server_address = {}\n[publisher]\ntelemetry_secret = {SECRET}\ncollectors = {ADDRESS}\n\
         [database]\nconnection = {}\n[dashboard]\nhttp_listen = {ADDRESS}:8780\ntoken = a-token-of-no-value-at-all\n\
         cert_file = cert.pem\nkey_file = key.pem\n",
        Family::V4.gateways().join(", "),
        mariadb::url_at(DATABASE)
    );
    fs::write(directory.join("ceilometer_ha.conf"), config).unwrap();
    host.run("chgrp ceilometer-ha /etc/ceilometer/*.pem; chmod 640 /etc/ceilometer/*.pem");
    host
}

fn corosync() -> String {
    let members = CONTROLLERS.iter().zip(1..).map(|(name, number)| {
        format!("node {{\nname: {name}\nnodeid: {number}\nring0_addr: 10.77.1.2{number}\n}}\n")
    });
    format!(
        "totem {{\nversion: 2\ncluster_name: controllers\n}}\nquorum {{\nprovider: corosync_votequorum\n}}\n\
         nodelist {{\n{}}}\n",
        members.collect::<String>()
    )
}

/// Returns the documented crm configuration, with this cluster's fence agent and address.
fn recipe() -> String {
    let page = include_str!("../../docs/guide/pacemaker.md");
    let (_, crm) = page.split_once("## With crm").unwrap();
    let recipe = crm.split("```").nth(1).unwrap().trim();
    let (fencing, resources) = recipe.split_once("\n\n").unwrap();
    let property = fencing.lines().next().unwrap();
    format!("{property}\nprimitive fence stonith:fence_test\n{resources}\n")
        .replace("192.0.2.10", ADDRESS)
}

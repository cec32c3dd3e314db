//! Frozen storage servers, with real guests that use them through QEMU's own drivers.

use std::fs::{self, File};

use ha_support::clock;
use nix::sys::signal::Signal;
use serde_json::{Value as Json, json};

use crate::support::ceph::{Ceph, POOL, PORT_V1};
use crate::support::guest::Guest;
use crate::support::hypervisor::Hypervisor;
use crate::support::namespace_fleet::{NamespaceFleet, problem, problems, words};
use crate::support::storage_servers::{IQN, Iscsi, Nfs};

const SERVER: &str = "10.79.1.250";

/// Connects the hypervisor's network namespace to the storage network.
fn connect(cloud: &NamespaceFleet, hypervisor: &Hypervisor) {
    let link = format!(
        "ip link add qemu up master st type veth peer name st netns {}",
        hypervisor.libvirtd()
    );
    cloud.inside("switch", &link);
    hypervisor.inside(&["ip", "addr", "add", "10.79.1.100/24", "dev", "st"]);
    hypervisor.inside(&["ip", "link", "set", "st", "up"]);
}

/// Starts a guest with one network disk. QEMU starts only if it can open the disk.
fn run_guest(hypervisor: &Hypervisor, protocol: &str, name: &str, inner: &str) {
    let disk = format!(
        "<disk type='network' device='disk'><driver name='qemu' type='raw'/><target dev='vda' bus='virtio'/>\
         <source protocol='{protocol}' name='{name}'>{inner}</source></disk></devices>"
    );
    let xml = Guest::idle(&format!("on-{protocol}")).xml(None, "/dev/null");
    let file = hypervisor.path(&format!("{protocol}.xml"));
    fs::write(&file, xml.replace("</devices>", &disk)).unwrap();
    hypervisor.virsh(&["create", file.to_str().unwrap()]);
}

fn affected(status: &Json) -> Json {
    let instances = status["host_details"]["node-1"]["affected_instances"]
        .as_array()
        .unwrap();
    instances.iter().map(|one| one["name"].clone()).collect()
}

#[test]
fn frozen_storage_server_is_reported_with_the_affected_instances() {
    let mut cloud = NamespaceFleet::new(1, 1);
    let network = cloud.network("gw");
    let (nfs, iscsi) = (Nfs::start(&network), Iscsi::start(&network));
    let ceph = Ceph::start(&[(network, SERVER)]);
    let hypervisor = Hypervisor::new();
    connect(&cloud, &hypervisor);

    let host = format!("<host name='{SERVER}'/>");
    let image = nfs.export().join("disk.img");
    File::create(&image).unwrap().set_len(1 << 20).unwrap();
    run_guest(&hypervisor, "nfs", image.to_str().unwrap(), &host);
    run_guest(&hypervisor, "iscsi", &format!("{IQN}/1"), &host);
    ceph.create_image("disk");
    let monitor = format!(
        "<host name='{SERVER}' port='{PORT_V1}'/><config file='{}'/>",
        ceph.config().display()
    );
    run_guest(&hypervisor, "rbd", &format!("{POOL}/disk"), &monitor);
    hypervisor.run(&Guest::new("on-local"));

    cloud.options = format!(
        "[compute]\nlibvirt_uri = {}\nstorage_server_address = {SERVER}, nfs://{SERVER}, iscsi://{SERVER}, ceph://{SERVER}",
        hypervisor.read_only_uri()
    );
    let cloud = cloud.start();
    cloud.wait_for_status("four guests and four answering probes", |status| {
        let mut hosts = status["hosts"].as_array().unwrap().iter();
        let host = hosts.find(|host| host["host"] == "node-1").unwrap();
        let gateways = host["gateways"].as_array().unwrap().iter();
        host["instances"]["by_state"]["running"] == 4
            && gateways.filter(|one| one["answers"] == true).count() == 4
    });

    for (server, scheme, guest) in [
        (&nfs.process, "nfs", "on-nfs"),
        (&ceph.monitors[0].process, "ceph", "on-rbd"),
        (&iscsi.process, "iscsi", "on-iscsi"),
    ] {
        let frozen_at = clock::now();
        server.signal(Signal::SIGSTOP);
        let status = cloud.wait_for_status("the loss", |status| {
            problem(status, "storage_lost node-1").is_some()
        });
        let seconds = (clock::now() - frozen_at).as_secs_f64();
        let table = cloud.compute_ha(&["status"]).1;
        println!("frozen {scheme} server reported after {seconds:.1} s\n{table}");
        assert_eq!(affected(&status), json!([guest]));
        let sentence = words(problem(&status, "storage_lost node-1").unwrap());
        assert!(
            sentence.contains(&format!("{scheme}://{SERVER}:")) && sentence.ends_with(guest),
            "{sentence}"
        );
        assert!(table.contains(&format!("! affected {guest} (")) && !table.contains("on-local"));

        server.signal(Signal::SIGCONT);
        let status = cloud.wait_for_status("the recovery", |status| problems(status).is_empty());
        assert_eq!(affected(&status), json!([]));
    }
    let events = cloud.compute_ha(&["events"]).1;
    let named = events
        .lines()
        .filter_map(|line| Some(line.split_once("affected instances: ")?.1));
    assert_eq!(
        Vec::from_iter(named),
        ["on-iscsi", "on-rbd", "on-nfs"],
        "{events}"
    );
}

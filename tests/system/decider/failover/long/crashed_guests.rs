//! Tests the restart of real QEMU guests that crash. A real Nova has instances with the same UUIDs as the guests.

use std::fs;
use std::process::Command;

use serde_json::Value as Json;

use crate::support::guest::{Guest, Key};
use crate::support::hypervisor::Hypervisor;
use crate::support::node::Node;
use crate::support::openstack::OpenStack;
use crate::support::process::Process;
use crate::support::{program, wait_for, write_private};

fn reboots(lab: &OpenStack, id: &str) -> usize {
    let actions = lab.nova(
        &format!("GET /servers/{id}/os-instance-actions"),
        &Json::Null,
    );
    let actions = actions["instanceActions"].as_array().unwrap().iter();
    actions
        .filter(|action| action["action"] == "reboot")
        .count()
}

#[test]
fn crashed_guests_are_rebooted_up_to_the_limit_and_stopped_guests_stay_off() {
    let lab = OpenStack::start("");
    let policy = lab.path("etc/nova-policy.yaml");
    let optional = "\"os_compute_api:servers:reboot\"";
    let rules = fs::read_to_string(&policy).unwrap();
    fs::write(&policy, rules.replace(&format!("# {optional}"), optional)).unwrap();

    let libvirt = Hypervisor::new();
    let ids = lab.create_servers("small", ["node-1"; 4]);
    let names = ["killed", "panicked", "shut-down", "destroyed"];
    for (name, id) in names.into_iter().zip(&ids) {
        let mut guest = Guest::new(name).on_crash("preserve");
        guest.uuid.clone_from(id);
        libvirt.run(&guest);
    }
    let node = Node::new(&libvirt.read_only_uri(), 5.0, 1.0);
    let _agent = node.agent();
    let wait_for_state = |id: &str, state: f64| {
        wait_for("a guest's state", || {
            (node.state("instance.state", id) == Some(state)).then_some(())
        });
    };
    ids.iter().for_each(|id| wait_for_state(id, 1.0));

    write_private(
        &node.site.path("clouds.yaml"),
        lab.clouds_yaml("evacuator", ""),
    );
    let config = node.site.path("decider.conf");
    let text = format!(
        "[DEFAULT]\nhost = ctl-1\nstate_path = {}\n[database]\nconnection = sqlite:///{}\n\
         [decider]\nmode = auto\nhttp_listen =\nclouds_file = clouds.yaml\ncrash_restarts_per_hour = 1\n",
        node.site.path("decider").display(),
        node.site.database().display(),
    );
    fs::write(&config, text).unwrap();
    let mut command = Command::new(program("compute-ha"));
    command.args(["decide", "--config-file"]).arg(config);
    let decider = Process::start(&mut command, &node.site.path("decider.log"));

    let [killed, panicked, shut_down, destroyed] = &ids;
    libvirt.shut_down("shut-down");
    libvirt.destroy("destroyed");
    wait_for_state(shut_down, 5.0);
    wait_for_state(destroyed, 5.0);
    libvirt.kill_qemu("killed");
    libvirt.press("panicked", Key::Panic);
    for id in [killed, panicked] {
        wait_for("a reboot", || (reboots(&lab, id) == 1).then_some(()));
    }

    lab.wait_for_server(killed, "the end of the reboot", |server| {
        server["status"] == "ACTIVE"
    });
    libvirt.start("killed");
    wait_for_state(killed, 1.0);
    libvirt.kill_qemu("killed");
    decider.wait_for_log("already restarted");
    assert_eq!(ids.each_ref().map(|id| reboots(&lab, id)), [1, 1, 0, 0]);
}

//! Tests `[compute] storage_discovery` with a real libvirt. The servers are listeners on loopback.

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use crate::support::guest::Guest;
use crate::support::hypervisor::Hypervisor;
use crate::support::node::Node;
use crate::support::{program, run, wait_until};

#[test]
fn probes_follow_ceph_conf_and_the_disks_of_guests() {
    let hypervisor = Hypervisor::new();
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [monitor, portal] = listeners.each_ref().map(|it| it.local_addr().unwrap());
    let node = Node::new(&hypervisor.read_only_uri(), 10.0, 0.5);
    // Where the unit puts its excerpts.
    let nova_conf = "[libvirt]\nimages_type = rbd\nimages_rbd_ceph_conf = /in/a/container\n";
    fs::write(node.site.path("nova.conf"), nova_conf).unwrap();
    fs::write(
        node.site.path("ceph.conf"),
        format!("[global]\n\tmon_host = [v2:{monitor}/0]\n"),
    )
    .unwrap();
    let command = |is_enabled: &str| {
        let mut command = Command::new(program("ceilometer-polling-ha"));
        command.env("RUNTIME_DIRECTORY", node.site.path(""));
        command.env("OS_COMPUTE__STORAGE_DISCOVERY", is_enabled);
        command
    };
    let agent = node.start_agent(command("true"));
    let wait_for_probe = |listener: &TcpListener| {
        listener.set_nonblocking(true).unwrap();
        wait_until("a probe", || listener.accept().map_err(|_| agent.log()));
    };
    wait_for_probe(&listeners[0]);

    let disk = format!(
        "<disk type='block'><source dev='/dev/disk/by-path/ip-{portal}-iscsi-iqn.2026-01.test:a-lun-1'/>\
         <target dev='vdz'/></disk></devices>"
    );
    let file = hypervisor.path("guest.xml").display().to_string();
    fs::write(
        &file,
        Guest::idle("guest")
            .xml(None, "/dev/null")
            .replace("</devices>", &disk),
    )
    .unwrap();
    hypervisor.virsh(&["define", &file]);
    wait_for_probe(&listeners[1]);

    let gateways = |is_enabled, listed| {
        let mut command = command(is_enabled);
        command.env("OS_COMPUTE__STORAGE_SERVER_ADDRESS", listed);
        let plan = run(command
            .args(["--check-config", "--config-file"])
            .arg(node.site.path("agent.conf")));
        plan.lines()
            .find_map(|line| line.strip_prefix("gateways "))
            .unwrap()
            .to_owned()
    };
    assert_eq!(
        gateways("true", ""),
        format!("ceph://{monitor}, iscsi://{portal}")
    );
    assert_eq!(
        gateways("true", "ceph://127.0.0.9"),
        format!("ceph://127.0.0.9:3300, iscsi://{portal}")
    );
    assert_eq!(gateways("false", "127.0.0.9"), "127.0.0.9");

    hypervisor.virsh(&["undefine", "guest"]);
    wait_until("the portal to be dropped", || {
        let log = agent.log();
        let last = log
            .lines()
            .rfind(|line| line.contains("discovered storage changed"));
        last.is_some_and(|line| !line.contains("iscsi"))
            .then_some(())
            .ok_or(log.clone())
    });
}

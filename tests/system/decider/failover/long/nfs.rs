//! Tests the path probe against the kernel's NFS client and server, with the shipped pipeline and default times.
//!
//! The three nodes' agents and the server run in virtual machines. A QEMU on `node-1` writes to the export.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use ha_support::clock;
use serde_json::Value as Json;

use crate::decider::failover::hardware::NODES;
use crate::decider::failover::region::{Region, STEP_LIMIT, Setup};
use crate::support::namespace_fleet::{AGENT, NamespaceFleet};
use crate::support::nfs_machine::{FILES, NfsMachine};
use crate::support::{program, run_unchecked, wait_within, wall_clock};

const SERVER: &str = "10.79.1.250";
const DIRECTORY: &str = "/var/lib/nova/instances";
const EXPORT_OPTIONS: &str = "rw,sync,no_root_squash,no_subtree_check";
/// The server's default grace period, in seconds.
const GRACE: u64 = 90;

struct Site {
    server: NfsMachine,
    nodes: BTreeMap<&'static str, NfsMachine>,
    region: Region,
}

impl Site {
    /// Starts a region whose nodes mount Nova's directory with these versions of NFS.
    fn start(versions: [&str; 3]) -> Site {
        let region = Region::start(Setup {
            has_default_times: true,
            ..Setup::default()
        });
        let mut machines = region.hardware.machines();
        let cloud = &mut machines.cloud;
        for node in NODES {
            write_agent_files(cloud, node, &region.lab.guests(node));
            cloud.safeguards(node).require_mount(Path::new(DIRECTORY));
        }
        let server = NfsMachine::start(cloud, "gw");
        let nodes = NODES.map(|node| (node, NfsMachine::start(cloud, node)));
        for (_, machine) in &nodes {
            // This loads the program, so that the node is without an agent only briefly.
            machine.run(&format!("{} --version", program(AGENT).display()));
        }
        server.take_over(cloud, "gw", 250);
        serve(&server);
        for (index, (node, machine)) in nodes.iter().enumerate() {
            assert!(cloud.take(node, AGENT).terminate().success());
            machine.take_over(cloud, node, 11 + index);
            start_agent(cloud, node, machine, versions[index]);
        }
        drop(machines);

        let site = Site {
            server,
            nodes: nodes.into(),
            region,
        };
        site.start_writer();
        site.wait_until_healthy();
        site
    }

    /// Starts a QEMU on `node-1` that writes to its disk every second.
    fn start_writer(&self) {
        let image = format!("{DIRECTORY}/disk");
        self.nodes["node-1"].run(&format!(
            "truncate -s 1M {image} && {{ while sleep 1; do echo 'qemu-io disk \"write 0 4k\"'; done | \
             qemu-system-x86_64 -S -m 16 -accel tcg,tb-size=4 -nodefaults -display none -monitor stdio \
             -drive id=disk,if=virtio,format=raw,cache=none,file={image} >/run/writer.log 2>&1 & }}"
        ));
        self.wait_for_a_write();
    }

    /// Waits until the server sees another write of that QEMU.
    #[track_caller]
    fn wait_for_a_write(&self) {
        let written_at = || self.server.run("stat -c %y /srv/nova/disk");
        let before = written_at();
        wait_within(STEP_LIMIT, "a write", || {
            if written_at() == before {
                Err(self.nodes["node-1"].run("tail -c 300 /run/writer.log"))
            } else {
                Ok(())
            }
        });
    }

    fn status(&self) -> Json {
        let output = run_unchecked(&mut self.region.command(&["status"]));
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    /// Waits until every node reads its path, and `node-1` would be fenced if it failed.
    #[track_caller]
    fn wait_until_healthy(&self) {
        wait_within(STEP_LIMIT, "all probes to succeed", || {
            let status = self.status();
            let hosts = status["hosts"].as_array().into_iter().flatten();
            let probes = hosts.flat_map(|host| host["gateways"].as_array().unwrap());
            // Each node has a ping, a service and a path.
            let answering =
                probes.filter(|probe| probe["answers"] == true && probe["stale"] != true);
            if answering.count() == 3 * NODES.len() {
                Ok(())
            } else {
                Err(format!("{:#}", status["problems"]))
            }
        });
        self.region.wait_until_protected("node-1");
    }

    /// Restarts the server, and checks that no node is fenced during or after its grace period.
    fn restart_server(&self) {
        // The server ends its grace period early unless a client uses NFSv4.0.
        self.nodes["node-3"].run(&format!(
            "mkdir /run/old && mount -o vers=4.0 {SERVER}:/srv/other /run/old && exec 7>/run/old/held"
        ));
        self.server.run("rpc.nfsd 0 && rpc.nfsd 8");
        let end = clock::now() + Duration::from_secs(GRACE + 20);
        self.wait_for_a_write();
        assert_eq!(self.server.run("cat /proc/fs/nfsd/v4_end_grace"), "N");

        let mut was_delayed = false;
        wait_within(STEP_LIMIT, "the end of the grace period", || {
            assert_eq!(self.off_commands(), [0; 3]);
            was_delayed |= self.status().to_string().contains("as in its grace period");
            (clock::now() > end).then_some(()).ok_or_else(String::new)
        });
        assert!(was_delayed, "the grace period delayed no probe");
        self.wait_until_healthy();
        self.wait_for_a_write();
        for node in NODES {
            self.region.assert_untouched(node);
        }
    }

    /// Checks that `node-1` alone is fenced for its storage after the fault, and prints how long that took.
    fn assert_fenced_after(&self, fault: impl FnOnce()) {
        let began = wall_clock();
        fault();
        let down_since = wait_within(STEP_LIMIT, "the fence", || {
            let machines = self.region.hardware.machines();
            machines
                .down_since
                .get("node-1")
                .copied()
                .ok_or_else(String::new)
        });
        assert_eq!(self.off_commands(), [1, 0, 0]);
        let journal = self.region.journal(began);
        assert!(journal.contains("failed_storage"), "{journal}");
        println!("{journal}\noff after {:.1} s", down_since - began);
    }

    fn off_commands(&self) -> [usize; 3] {
        NODES.map(|node| self.region.bmcs[node].off_commands())
    }

    /// Waits until `coverage` gives each instance this protection.
    #[track_caller]
    fn wait_for_protection(&self, protection: &str, reason: Option<&str>) {
        wait_within(STEP_LIMIT, protection, || {
            let command = &mut self.region.command(&["coverage", "--host", "node-1"]);
            let report: Json =
                serde_json::from_slice(&run_unchecked(command).stdout).unwrap_or_default();
            let instance = &report["hosts"][0]["instances"][0];
            let first_reason = instance["findings"][0]["reason"].as_str();
            if instance["protection"] == protection && first_reason == reason {
                Ok(())
            } else {
                Err(format!("{report:#}"))
            }
        });
    }
}

/// Starts the kernel's server with Nova's directory, exported to each node, and a second export.
fn serve(server: &NfsMachine) {
    server.run(&format!("export PATH={FILES}/usr/sbin:/usr/sbin:/usr/bin"));
    server.run(
        "mkdir -p /srv/nova /srv/other /run/rpcbind /run/rpc_pipefs /var/lib/nfs/nfsdcld /var/lib/nfs/sm && \
         head -c 4096 /dev/urandom >/srv/nova/.ha-probe && touch /etc/exports /var/lib/nfs/etab /var/lib/nfs/rmtab && \
         mount -t nfsd nfsd /proc/fs/nfsd && mount -t rpc_pipefs rpc /run/rpc_pipefs",
    );
    server.run("rpcbind && rpc.statd && nfsdcld --pipefsdir /run/rpc_pipefs && rpc.mountd");
    for number in 11..=13 {
        export_to(server, number);
    }
    // The first start has no clients to wait for.
    server.run("rpc.nfsd 8");
}

/// Exports both directories to the node whose address ends in this number.
fn export_to(server: &NfsMachine, number: usize) {
    server.run(&format!(
        "exportfs -o {EXPORT_OPTIONS},fsid=1 10.79.1.{number}:/srv/nova && \
         exportfs -o {EXPORT_OPTIONS},fsid=2 10.79.1.{number}:/srv/other"
    ));
}

/// Writes the files of the agent in the virtual machine. libvirt's test driver shows its guests with disks on NFS.
fn write_agent_files(cloud: &NamespaceFleet, node: &str, guests: &Json) {
    let mut domains = String::new();
    for (uuid, guest) in guests.as_object().unwrap() {
        let name = guest["name"].as_str().unwrap();
        domains += &format!(
            "<domain type='test'><name>{name}</name><uuid>{uuid}</uuid><memory>65536</memory>\
             <os><type>hvm</type></os><devices><disk type='file' device='disk'><target dev='vda' bus='virtio'/>\
             <source file='{DIRECTORY}/{uuid}/disk'/></disk></devices></domain>"
        );
    }
    let hypervisor = cloud.path(&format!("{node}-nfs.xml"));
    fs::write(&hypervisor, format!("<node>{domains}</node>")).unwrap();
    let nova = cloud.path(&format!("{node}-identity/nova.conf"));
    fs::write(nova, "[libvirt]\nimages_type = qcow2\n").unwrap();

    let usual = fs::read_to_string(cloud.config(node)).unwrap();
    let config = format!(
        "{usual}[DEFAULT]\nstate_path = /var/lib/ceilometer-ha\n[compute]\nstorage_discovery = true\n\
         storage_paths = {DIRECTORY}/.ha-probe\nlibvirt_uri = test://{}\n",
        hypervisor.display()
    );
    fs::write(cloud.path(&format!("{node}-nfs.conf")), config).unwrap();
}

fn start_agent(cloud: &NamespaceFleet, node: &str, machine: &NfsMachine, version: &str) {
    machine.run("export PATH=/usr/sbin:/usr/bin; mkdir -p /run/rpcbind /var/lib/nfs/sm && rpcbind && rpc.statd");
    machine.run(&format!(
        "mkdir -p {DIRECTORY} && mount -o hard,vers={version} {SERVER}:/srv/nova {DIRECTORY}"
    ));
    // With the same boot ID, the decider sees only a restart of the agent.
    let identity = cloud.path(&format!("{node}-identity"));
    machine.run(&format!(
        "export RUNTIME_DIRECTORY={}; mount --bind $RUNTIME_DIRECTORY/boot_id /proc/sys/kernel/random/boot_id",
        identity.display()
    ));
    machine.run(&cloud.safeguards(node).mount_commands());
    machine.run(&format!(
        "{{ nice -n -10 {} --config-file {} >/run/agent.log 2>&1 & }}",
        program(AGENT).display(),
        cloud.path(&format!("{node}-nfs.conf")).display()
    ));
}

#[test]
fn an_nfs4_host_survives_the_grace_period_and_is_fenced_for_a_removed_export() {
    // The grace period does not affect the other two, so they would be witnesses.
    let site = Site::start(["4.2", "3", "3"]);
    site.wait_for_protection("protected", None);
    site.restart_server();
    // The server still has another export for the node, so the mount is stale.
    site.assert_fenced_after(|| drop(site.server.run("exportfs -u 10.79.1.11:/srv/nova")));
}

#[test]
fn an_nfs3_host_is_warned_of_its_locks_and_is_fenced_for_a_cut_link() {
    let site = Site::start(["3", "4.2", "4.2"]);
    site.wait_for_protection("unverified", Some("nfs_locks"));
    site.restart_server();

    // Without any export, the node is refused instead. That is a loss too, but it ends within the grace period.
    site.server
        .run("exportfs -u 10.79.1.11:/srv/nova 10.79.1.11:/srv/other");
    wait_within(STEP_LIMIT, "the refusal", || {
        let problems = site.status()["problems"].to_string();
        let is_lost = problems.contains("storage_lost") && problems.contains("Permission denied");
        is_lost.then_some(()).ok_or(problems)
    });
    export_to(&site.server, 11);
    site.wait_until_healthy();

    site.assert_fenced_after(|| site.region.cut_storage("node-1"));
}

//! Combines an agent's namespace, a nova-compute service and a simulated BMC into one simulated machine.

use std::collections::BTreeMap;
use std::fs;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use serde_json::Value as Json;

use crate::support::fence_devices::{Protocol, SimulatedBmc};
use crate::support::namespace_fleet::{AGENT, NamespaceFleet};
use crate::support::openstack::OpenStack;
use crate::support::wall_clock;

pub(crate) const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];

const POLL_PERIOD: Duration = Duration::from_millis(50);

/// Runs a thread that applies the BMCs' power changes and mirrors Nova's guests into the agents' libvirt.
pub(crate) struct Hardware {
    machines: Arc<Mutex<Machines>>,
    stop: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

pub(crate) struct Machines {
    pub(crate) cloud: NamespaceFleet,
    lab: Arc<OpenStack>,
    /// The Unix time in seconds at which each stopped machine went down.
    pub(crate) down_since: BTreeMap<String, f64>,
    /// For each node, the guest list that was last written to its agent's libvirt.
    guests: BTreeMap<String, Json>,
}

pub(crate) fn system_uuid(node: &str) -> String {
    format!("4c4c4544-0042-3510-8052-b4c04f5644{:3>2}", &node[5..])
}

/// Starts a simulated BMC. It signals each power change by creating a file, and then waits until the file is removed.
pub(crate) fn start_bmc(cloud: &NamespaceFleet, node: &str, protocol: Protocol) -> SimulatedBmc {
    let bmc = SimulatedBmc::start(protocol, &system_uuid(node));
    let request = |change| {
        let file = cloud.path(&format!("{node}.{change}"));
        let file = file.display();
        format!("touch '{file}'; while [ -e '{file}' ]; do sleep 0.02; done")
    };
    bmc.on_power_off(&request("off"));
    bmc.on_power_on(&request("on"));
    bmc
}

impl Hardware {
    /// Starts the cloud's daemons.
    pub(crate) fn start(
        mut cloud: NamespaceFleet,
        lab: Arc<OpenStack>,
        nodes: &'static [&str],
    ) -> Self {
        let guests = BTreeMap::from_iter(
            nodes
                .iter()
                .map(|&node| (node.to_owned(), lab.guests(node))),
        );
        for (node, guests) in &guests {
            cloud.set_domains(node, &domains(guests));
        }
        let machines = Arc::new(Mutex::new(Machines {
            cloud: cloud.start(),
            lab,
            down_since: BTreeMap::new(),
            guests,
        }));
        let (stop, stopped) = mpsc::channel();
        let shared = Arc::clone(&machines);
        let thread = thread::spawn(move || {
            while stopped.recv_timeout(POLL_PERIOD) == Err(RecvTimeoutError::Timeout) {
                for node in nodes {
                    shared.lock().unwrap().follow(node);
                }
            }
        });
        Hardware {
            machines,
            stop,
            thread: Some(thread),
        }
    }

    pub(crate) fn machines(&self) -> MutexGuard<'_, Machines> {
        self.machines.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Hardware {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        let _ = self.thread.take().unwrap().join();
    }
}

impl Machines {
    /// Halts a node by stopping its network links, agent, nova-compute service and guests.
    pub(crate) fn halt(&mut self, node: &str) {
        if self.down_since.contains_key(node) {
            return;
        }
        self.cloud.power_off(node);
        self.lab.control("kill", &format!("nova-compute@{node}"));
        let mut guests = self.lab.guests(node);
        for guest in guests.as_object_mut().unwrap().values_mut() {
            guest["running"] = false.into();
        }
        self.lab.set_guests(node, &guests);
        self.down_since.insert(node.to_owned(), wall_clock());
    }

    /// Starts a halted machine with a new boot ID. Its guests stay stopped.
    pub(crate) fn boot(&mut self, node: &str) {
        self.show_guests(node);
        self.cloud.boot(node, &system_uuid(node));
        self.cloud.set_links(node, "up");
        self.cloud.spawn(node, AGENT);
        self.lab.control("start", &format!("nova-compute@{node}"));
        self.down_since.remove(node);
    }

    fn follow(&mut self, node: &str) {
        let [off, on] = ["off", "on"].map(|change| self.cloud.path(&format!("{node}.{change}")));
        if off.exists() {
            self.halt(node);
            fs::remove_file(off).unwrap();
        }
        if fs::remove_file(on).is_ok() {
            self.boot(node);
        }
        self.show_guests(node);
    }

    fn show_guests(&mut self, node: &str) {
        let guests = self.lab.guests(node);
        if self.guests.get(node) != Some(&guests) {
            self.cloud.set_domains(node, &domains(&guests));
            self.guests.insert(node.to_owned(), guests);
        }
    }
}

pub(super) fn domains(guests: &Json) -> String {
    guests.as_object().unwrap().iter().map(domain).collect()
}

/// A domain with one RBD disk, for libvirt's test driver.
fn domain((uuid, guest): (&String, &Json)) -> String {
    let name = guest["name"].as_str().unwrap();
    let state = if guest["running"] == true { 1 } else { 5 };
    format!(
        "<domain type='test' xmlns:test='http://libvirt.org/schemas/domain/test/1.0'>\
         <name>{name}</name><uuid>{uuid}</uuid><memory>65536</memory><os><type>hvm</type></os>\
         <devices><disk type='network' device='disk'><target dev='vda' bus='virtio'/>\
         <source protocol='rbd' name='vms/{uuid}_disk'><host name='10.79.1.250'/></source></disk></devices>\
         <test:runstate>{state}</test:runstate></domain>"
    )
}

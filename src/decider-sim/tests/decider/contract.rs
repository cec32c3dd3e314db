//! Runs the contract of broken evacuations against the simulated Nova. A long test runs it against the real one.

#[path = "../../../../tests/cloud/long/contract_steps.rs"]
mod steps;

use std::collections::BTreeSet;

use ha_decider_core::AttachmentState;
use ha_decider_sim::world::World;
use ha_decider_sim::world::trace::Trace;

use self::steps::{Cloud, Records};

/// Longer than an evacuation takes, and shorter than Nova takes to see a service as down.
const STEP_SECONDS: i64 = 20;
const BOOT_SECONDS: i64 = 120;

struct Simulated(World);

#[test]
fn the_simulated_nova_leaves_what_the_real_one_does() {
    let lines = [
        "node-1,node-2,node-3 compute",
        "vm1 on node-1",
        "vm1 port",
        "vm1 volume",
    ];
    let mut world = World::new(lines, &mut Trace::default());
    world.run_line("node-1 power-loss");
    world.run_line("node-1 admin-forces-down");
    steps::run(&mut Simulated(world));
}

impl Simulated {
    fn wait(&mut self, seconds: i64) {
        let end = self.0.now() + seconds;
        self.0.run_until(end, &mut Trace::default());
    }

    fn set_fault(&mut self, line: &str, is_active: bool) {
        let suffix = if is_active { "" } else { " ends" };
        self.0.run_line(&format!("{line}{suffix}"));
    }

    fn evacuate_with(&mut self, fault: &str, target: &str) {
        self.set_fault(fault, true);
        self.evacuate(target);
        self.wait(STEP_SECONDS);
        self.set_fault(fault, false);
    }

    fn records(&self) -> Records {
        let nova = &self.0.cloud.nova;
        let instance = &nova.instances["vm1"];
        let volume_host = match &instance.records.attachment {
            AttachmentState::Attached { host } => host.clone(),
            AttachmentState::Attaching | AttachmentState::Disconnected => None,
        };
        let rebuilds = instance.open_rebuilds.iter();
        let open_rebuilds: BTreeSet<String> = rebuilds.map(|(host, _)| host.clone()).collect();
        Records {
            host: instance.host().to_owned(),
            vm_state: instance.server.vm_state.to_string(),
            task: instance.server.task_state.clone().map(String::from),
            migrations: nova
                .migrations
                .iter()
                .map(|row| row.status.clone())
                .collect(),
            port_host: instance.records.bound_to.clone().unwrap(),
            volume_status: instance.volume_status().to_owned(),
            volume_host,
            allocations: instance.records.allocations.iter().cloned().collect(),
            open_rebuilds: open_rebuilds.into_iter().collect(),
        }
    }
}

impl Cloud for Simulated {
    fn evacuate(&mut self, target: &str) {
        let now = self.0.now();
        let nova = &mut self.0.cloud.nova;
        nova.evacuate("vm1", Some(target.to_owned()), now).unwrap();
    }

    fn evacuate_and_lose_after_scheduling(&mut self, target: &str) {
        self.evacuate_with("vm1 lost-after-scheduling", target);
    }

    fn evacuate_and_lose_while_attaching(&mut self, target: &str) {
        self.evacuate_with("vm1 lost-while-attaching", target);
    }

    fn reset_state(&mut self) {
        self.0.run_line("vm1 admin-resets-state");
    }

    fn complete_attachment(&mut self) {
        let nova = &mut self.0.cloud.nova;
        nova.remove_leftovers("vm1", false, false).unwrap();
    }

    fn set_backup(&mut self, is_running: bool) {
        self.set_fault("vm1 backing-up", is_running);
    }

    fn set_paused(&mut self, host: &str, is_paused: bool) {
        self.set_fault(&format!("{host} nova-compute-stopped"), is_paused);
    }

    fn boot(&mut self, host: &str) {
        self.0.run_line(&format!("{host} power-on"));
        self.wait(BOOT_SECONDS);
    }

    fn expect(&mut self, records: &Records) {
        self.wait(STEP_SECONDS);
        assert_eq!(self.records(), *records);
    }
}

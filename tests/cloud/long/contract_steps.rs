//! The steps that the real and the simulated Nova must answer alike. `src/decider-sim` includes this file too.
//!
//! One instance with a port and a volume is on `node-1`, which is off and forced down. Its evacuation is broken at each
//! stage in turn.

/// What Nova, Neutron, Cinder and Placement hold for the instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Records {
    pub(super) host: String,
    pub(super) vm_state: String,
    pub(super) task: Option<String>,
    /// The status of each evacuation, oldest first.
    pub(super) migrations: Vec<String>,
    pub(super) port_host: String,
    pub(super) volume_status: String,
    /// The host of the volume's complete attachment.
    pub(super) volume_host: Option<String>,
    pub(super) allocations: Vec<String>,
    /// The hosts on which the action history shows an unfinished rebuild.
    pub(super) open_rebuilds: Vec<String>,
}

pub(super) trait Cloud {
    fn evacuate(&mut self, target: &str);
    /// Evacuates, and kills nova-conductor while it waits for the scheduler.
    fn evacuate_and_lose_after_scheduling(&mut self, target: &str);
    /// Evacuates, and kills the target's nova-compute before it has completed the attachment.
    fn evacuate_and_lose_while_attaching(&mut self, target: &str);
    fn reset_state(&mut self);
    fn complete_attachment(&mut self);
    fn set_backup(&mut self, is_running: bool);
    /// Keeps a host's nova-compute from taking requests, or lets it continue.
    fn set_paused(&mut self, host: &str, is_paused: bool);
    fn boot(&mut self, host: &str);
    /// Waits until the records are these.
    fn expect(&mut self, records: &Records);
}

pub(super) fn run(cloud: &mut impl Cloud) {
    let mut records = Records {
        host: "node-1".to_owned(),
        vm_state: "active".to_owned(),
        task: None,
        migrations: Vec::new(),
        port_host: "node-1".to_owned(),
        volume_status: "in-use".to_owned(),
        volume_host: Some("node-1".to_owned()),
        allocations: list(&["node-1"]),
        open_rebuilds: Vec::new(),
    };
    cloud.expect(&records);
    a_busy_volume_fails_after_the_port_has_moved(cloud, &mut records);
    a_late_request_fails_but_sets_the_task_again(cloud, &mut records);
    a_volume_stays_attaching_until_it_is_completed(cloud, &mut records);
    a_repeat_takes_over_the_record_of_a_lost_request(cloud, &mut records);

    // The host closes only the newest record, so the one that is `done` needs a second start.
    cloud.boot("node-1");
    set_last_migration(&mut records, "completed");
    records.allocations = list(&["node-2", "node-3"]);
    cloud.expect(&records);
}

fn a_busy_volume_fails_after_the_port_has_moved(cloud: &mut impl Cloud, records: &mut Records) {
    cloud.set_backup(true);
    cloud.evacuate("node-2");
    "error".clone_into(&mut records.vm_state);
    records.migrations.push("failed".to_owned());
    "node-2".clone_into(&mut records.port_host);
    "backing-up".clone_into(&mut records.volume_status);
    cloud.expect(records);
    cloud.set_backup(false);
    "in-use".clone_into(&mut records.volume_status);
}

fn a_late_request_fails_but_sets_the_task_again(cloud: &mut impl Cloud, records: &mut Records) {
    cloud.set_paused("node-3", true);
    cloud.evacuate("node-3");
    records.task = Some("rebuilding".to_owned());
    records.migrations.push("accepted".to_owned());
    records.allocations = list(&["node-1", "node-3"]);
    cloud.expect(records);

    cloud.reset_state();
    cloud.set_paused("node-3", false);
    set_last_migration(records, "failed");
    records.allocations = list(&["node-1"]);
    cloud.expect(records);
}

fn a_volume_stays_attaching_until_it_is_completed(cloud: &mut impl Cloud, records: &mut Records) {
    cloud.evacuate_and_lose_while_attaching("node-2");
    records.task = Some("rebuild_block_device_mapping".to_owned());
    records.migrations.push("pre-migrating".to_owned());
    "attaching".clone_into(&mut records.volume_status);
    records.volume_host = None;
    records.allocations = list(&["node-1", "node-2"]);
    records.open_rebuilds = list(&["node-2"]);
    cloud.expect(records);

    cloud.reset_state();
    cloud.evacuate("node-2");
    records.task = None;
    records.migrations.push("failed".to_owned());
    records.allocations = list(&["node-1"]);
    cloud.expect(records);

    cloud.complete_attachment();
    "in-use".clone_into(&mut records.volume_status);
    records.volume_host = Some("node-2".to_owned());
    cloud.expect(records);
}

fn a_repeat_takes_over_the_record_of_a_lost_request(cloud: &mut impl Cloud, records: &mut Records) {
    cloud.evacuate_and_lose_after_scheduling("node-2");
    records.task = Some("rebuilding".to_owned());
    records.migrations.push("accepted".to_owned());
    records.allocations = list(&["node-1", "node-2"]);
    cloud.expect(records);

    // Nothing frees the allocation of the lost request.
    cloud.reset_state();
    cloud.evacuate("node-3");
    set_last_migration(records, "done");
    records.migrations.push("accepted".to_owned());
    *records = Records {
        host: "node-3".to_owned(),
        vm_state: "active".to_owned(),
        task: None,
        port_host: "node-3".to_owned(),
        volume_host: Some("node-3".to_owned()),
        allocations: list(&["node-1", "node-2", "node-3"]),
        open_rebuilds: Vec::new(),
        ..records.clone()
    };
    cloud.expect(records);
}

fn set_last_migration(records: &mut Records, status: &str) {
    status.clone_into(records.migrations.last_mut().unwrap());
}

fn list(hosts: &[&str]) -> Vec<String> {
    hosts.iter().map(|host| (*host).to_owned()).collect()
}

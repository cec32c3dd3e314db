//! Runs the script lines that set up and change a simulated cloud. `tests/fixtures/scenarios/README.md` lists them.
//!
//! A line names its subjects and what happens to them, as in `n1 power-loss`, `vm1,vm2 on n1` or `cloud nova-down for
//! 60`. A subject that starts with `vm` is an instance. Any other is a host, except for `cloud`, `decider`, `operator`
//! and `policy`.
//!
//! This is test code: a line that cannot be run is a mistake in the test, and panics with a message that quotes it.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use ha_decider_core::{
    AttachmentState, Command, DrainOrder, DrillOrder, Group, GuestDevices, GuestState,
    MasakariClaim, Migration, Order, Resources, Server, StorageLevel, Task, VmState,
};
use serde_json::{Value, json};

use super::MONITOR;
use super::ceph::CLUSTER;
use super::daemon::Daemon;
use super::faults::{CloudFault, Faults, HostFault, InstanceFault};
use super::machine::{Announced, LEVELS, Machine, RestorePolicy, Run};
use super::nova::{ComputeService, Instance};
use super::nova_state::{Intent, Owner, Records, Requester};
use super::tenant::SYNC_DELAY;
use super::{Machines, Seconds, World, utc};

/// The lines for which the script line `standard` stands.
const STANDARD_CLOUD: [&str; 4] = [
    "c1,c2 controller",
    "n1,n2,n3,n4,n5,n6 compute",
    "vm1,vm2 on n1",
    "c1 decider",
];

/// How long an approval is valid if its script line gives no duration.
const DEFAULT_APPROVAL_TIME: Seconds = 3600;

impl World {
    /// Runs `SUBJECTS VERB ARGUMENTS`, or `SUBJECTS FAULT` followed by nothing, `ends` or `for SECONDS`.
    pub fn run_line(&mut self, line: &str) {
        quote_line_on_panic(line, || self.run_words(line));
    }

    fn run_words(&mut self, line: &str) {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["standard"] => STANDARD_CLOUD.iter().for_each(|line| self.run_words(line)),
            [subjects, fault, "for", duration] => {
                self.run_words(&format!("{subjects} {fault}"));
                self.schedule(
                    self.now() + time(duration),
                    &format!("{subjects} {fault} ends"),
                );
            }
            ["policy", name, value] => self.set_policy(name, value),
            ["operator", ..] => self.submit_command(&words[1..]),
            ["cloud", ..] => self.change_cloud(&words[1..]),
            ["decider", verb, duration] => self.change_leader(verb, time(duration)),
            [subjects, ..] => {
                for subject in subjects.split(',') {
                    if subject.starts_with("vm") {
                        self.change_instance(subject, &words[1..]);
                        // What a scenario sets up before the first listing counts as old.
                        let nova = &mut self.cloud.nova;
                        let instance = nova.instances.get(subject);
                        if instance.is_some_and(|instance| instance.last_listed.is_some()) {
                            nova.date_changes();
                        }
                    } else {
                        self.change_host(subject, &words[1..]);
                    }
                }
            }
            [] => panic!("empty script line"),
        }
    }

    /// Runs a script line whose subject is `cloud`. `words` are those after the subject.
    fn change_cloud(&mut self, words: &[&str]) {
        match *words {
            ["clock-jumps", by] => self.cloud.collector.clock_offset += time(by),
            ["blocklist-cleared"] => self.cloud.blocklist.clear(),
            ["blocklist-range", range] => {
                self.cloud.blocked_ranges.insert(range.to_owned());
            }
            ["nova-resumes-guests"] => self.cloud.nova.resumes_guests = true,
            ["monitor-election"] => self.cloud.elected_at = Some(self.now()),
            ["backup"] => self.database.backup = Some(self.database.stored.clone()),
            ["restore"] => {
                self.database.stored = self.database.backup.take().expect("a backup");
                // The lease ends, so that the next leader loads its state from the restored tables.
                self.database.expires_at = self.now();
                for daemon in &mut self.daemons {
                    daemon.token = None;
                }
            }
            _ => {
                let (fault, is_active) = parse_fault(words, CloudFault::parse);
                self.cloud.faults.set(fault, is_active);
            }
        }
    }

    /// Sets one field of the policy by name, by editing the policy's JSON form.
    fn set_policy(&mut self, name: &str, value: &str) {
        let mut policy = serde_json::to_value(&self.policy).unwrap();
        // A value such as `30s` is a duration. Any other is JSON, or else a string.
        let duration = value
            .strip_suffix('s')
            .and_then(|number| number.parse::<u64>().ok());
        let value = match duration {
            Some(secs) => json!({ "secs": secs, "nanos": 0 }),
            None => serde_json::from_str(value).unwrap_or_else(|_| Value::from(value)),
        };
        let setting = policy
            .get_mut(name)
            .unwrap_or_else(|| panic!("no setting {name}"));
        *setting = value;
        self.policy = serde_json::from_value(policy).unwrap();
    }

    /// Queues an operator's command for the decider. `words` are those after `operator`.
    fn submit_command(&mut self, words: &[&str]) {
        // `abandon-on HOST` abandons the host's incident, if it has one, without naming its ID.
        if let ["abandon-on", host] = *words {
            if let Some(incident) = self.database.stored.incidents.get(host) {
                let id = incident.id.to_string();
                self.submit_command(&["abandon", &id]);
            }
            return;
        }
        let clock = self.now() + self.cloud.collector.clock_offset;
        let order = parse_order(words, clock);
        if let Order::Recover { incident: id, .. } = order {
            let mut incidents = self.database.stored.incidents.values();
            if let Some(incident) = incidents.find(|incident| incident.id == id)
                && let Some(machine) = self.cloud.machines.get_mut(&incident.host)
            {
                machine.is_left_off = false;
            }
        }
        self.database.last_command += 1;
        self.database.commands.push(Command {
            id: self.database.last_command,
            by: "ana@c1".to_owned(),
            reason: "ticket 7".to_owned(),
            order,
        });
    }

    fn change_leader(&mut self, verb: &str, duration: Seconds) {
        let until = self.now() + duration;
        let Some(leader) = self.leader() else { return };
        match verb {
            "crashes" => self.daemons[leader].crash(until),
            "stalls" => self.daemons[leader].idle_until = until,
            _ => panic!("unknown change of the decider: {verb}"),
        }
    }

    /// Runs a script line whose subject is a host. `words` are those after the subject.
    fn change_host(&mut self, host: &str, words: &[&str]) {
        let is_new = matches!(words, ["compute" | "controller"]);
        assert!(
            is_new || self.cloud.machines.contains_key(host),
            "no host {host}"
        );
        let now = self.now();
        let nova = &mut self.cloud.nova;
        match *words {
            [kind @ ("compute" | "controller")] => self.add_host(host, kind == "compute"),
            ["decider"] => self.daemons.push(Daemon::new(host, now)),
            ["admin-disables"] => nova.set_disabled(host, Some("disk swap".to_owned()), now),
            ["reserved"] => nova.set_disabled(host, Some("Reserved for failover".to_owned()), now),
            ["zone", name] => nova.services.get_mut(host).unwrap().zone = Some(name.to_owned()),
            ["aggregates", names] => {
                let service = nova.services.get_mut(host).unwrap();
                service.aggregates.extend(split_list(names));
            }
            ["masakari", claim] => {
                nova.services.get_mut(host).unwrap().masakari = match claim {
                    "off" => None,
                    "unread" => Some(MasakariClaim::Unread("connection refused".to_owned())),
                    segment => Some(MasakariClaim::Segment(segment.to_owned())),
                };
            }
            ["power-sync"] => nova.synchronise(host, self.cloud.machines.get_mut(host).unwrap()),
            ["queue-purged"] => nova.purge_queue(host),
            ["queue-deleted"] => self.cloud.delete_queue(host),
            ["admin-enables"] => nova.set_disabled(host, None, now),
            ["admin-forces-down"] => nova.force_down(host, true, now).unwrap(),
            ["admin-clears-forced-down"] => nova.force_down(host, false, now).unwrap(),
            ["admin-evacuates"] => self.evacuate_by_hand(host),
            ["admin-unblocklists"] => self.unblocklist_by_hand(host),
            ["no-nova-service"] => {
                nova.services.remove(host);
            }
            ["admin-returns"] => {
                if nova.force_down(host, false, now).is_ok() {
                    nova.set_disabled(host, None, now);
                }
            }
            // `isolated` and `isolated ends` stand for the faults of both networks.
            ["isolated", ref rest @ ..] => {
                for fault in ["management-cut", "storage-cut"] {
                    let mut fault_words = vec![fault];
                    fault_words.extend_from_slice(rest);
                    self.change_host(host, &fault_words);
                }
            }
            _ => change_machine(self.cloud.machines.get_mut(host).unwrap(), words, now),
        }
    }

    fn add_host(&mut self, host: &str, is_compute: bool) {
        let now = self.now();
        let index = self.cloud.machines.len().try_into().unwrap();
        let machine = Machine::new(index, is_compute, now);
        self.cloud.machines.insert(host.to_owned(), machine);
        if is_compute {
            let service = ComputeService {
                reported_at: now,
                updated_at: now,
                ..ComputeService::default()
            };
            self.cloud.nova.services.insert(host.to_owned(), service);
        }
    }

    /// An administrator evacuates the host manually, skipping instances with local disks. Nova refuses while the
    /// service is up.
    fn evacuate_by_hand(&mut self, host: &str) {
        let now = self.now();
        let nova = &mut self.cloud.nova;
        let is_movable = |instance: &Instance| {
            instance.host() == host && instance.server.task_state.is_none() && instance.is_on_ceph()
        };
        let movable: Vec<String> = nova
            .instances
            .iter()
            .filter(|(_, instance)| is_movable(instance))
            .map(|(id, _)| id.clone())
            .collect();
        for id in movable {
            if nova.evacuate(&id, None, now).is_ok() {
                nova.instances
                    .get_mut(&id)
                    .unwrap()
                    .relax_intent_for_repair();
                // The host may not be fenced, and a second copy is then not the decider's fault.
                self.auditor.duplicated.insert(id);
            }
        }
    }

    /// An administrator removes the host from Ceph's blocklist by following the runbook. The stopped domains of guests
    /// that have moved away are removed first. If such a guest still runs on the host, the host stays blocklisted.
    fn unblocklist_by_hand(&mut self, host: &str) {
        let cloud = &mut self.cloud;
        let machine = cloud.machines.get_mut(host).unwrap();
        let is_at_home = |id: &String| cloud.nova.host_of(id).is_none_or(|home| home == host);
        machine
            .guests
            .retain(|id, state| is_at_home(id) || *state != GuestState::Stopped);
        if machine.guests.keys().all(is_at_home) {
            cloud
                .blocklist
                .retain(|blocked| machine.ips().all(|own| own != *blocked));
        }
    }

    /// Runs a script line whose subject is an instance. `words` are those after the subject.
    fn change_instance(&mut self, id: &str, words: &[&str]) {
        let machines = &mut self.cloud.machines;
        let nova = &mut self.cloud.nova;
        // A line that was scheduled before the instance's deletion has no effect.
        if nova.deleted.contains(id) {
            return;
        }
        let is_api_call = words[0].starts_with("owner-") || words[0] == "admin-migrates";
        if is_api_call && self.cloud.faults.has(CloudFault::NovaDown) {
            return;
        }
        if nova.instances.contains_key(id) {
            let was_handled = nova.try_owner_verb(id, words[0], machines);
            if was_handled {
                return;
            }
        }
        if let ["on", host] = *words {
            set_guest(machines, host, id, GuestState::Running);
            nova.instances.insert(id.to_owned(), new_instance(id, host));
            return;
        }
        let instance = nova
            .instances
            .get_mut(id)
            .unwrap_or_else(|| panic!("no instance {id}"));
        match *words {
            // The rest of the line applies to the target of the instance's latest evacuation, if it has one.
            ["target", ref rest @ ..] => {
                let mut records = nova.migrations.iter();
                let latest = records.rfind(|row| row.instance == id && row.kind == "evacuation");
                if let Some(target) = latest.and_then(|row| row.destination.clone()) {
                    self.change_host(&target, rest);
                }
            }
            ["strays-to", host] => self.make_stray(id, host),
            ["admin-assigns", host] => self.assign_by_hand(id, host),
            ["owner-requests", action] => nova.enqueue(id, action, Requester::Owner),
            ["owner-resizes-to", host] => nova.begin_resize(id, host),
            ["admin-resets-state"] => nova.reset_state(id).unwrap(),
            ["admin-reboots"] => nova.reboot(id, machines).unwrap(),
            ["migration-target", host] => {
                newest_migration(&mut nova.migrations, id).destination = Some(host.to_owned());
            }
            ["guest", "stopped"] if instance.server.task_state.is_none() => {
                machines
                    .get_mut(instance.host())
                    .unwrap()
                    .shut_down_from_inside(id);
            }
            ["guest", state] => set_guest(machines, instance.host(), id, parse_guest_state(state)),
            ["copy-on", host, state] => {
                set_guest(machines, host, id, parse_guest_state(state));
                self.auditor.duplicated.insert(id.to_owned());
            }
            // Someone starts the guest by hand on another working host.
            ["starts-again-on", host] => {
                let is_running = machines[instance.host()].may_run(id);
                if is_running && machines[host].is_working() && instance.server.task_state.is_none()
                {
                    self.change_instance(id, &["copy-on", host, "running"]);
                }
            }
            ["copy-on", host, "is", "destroyed"] => {
                machines.get_mut(host).unwrap().guests.remove(id);
            }
            ["migration", kind, status] => nova.add_migration(id, kind, status),
            ["migration-becomes", status] => {
                let newest = newest_migration(&mut nova.migrations, id);
                newest.status = status.to_owned();
                newest.updated_at = Some(utc(nova.now));
            }
            // Nova removes the domain, and fails before it has made a new one.
            ["rebuild-fails"] => {
                machines.get_mut(instance.host()).unwrap().guests.remove(id);
                instance.server.vm_state = VmState::Error;
            }
            ["migration-times-out"] => nova.time_out_migration(id),
            ["crashes"] => {
                let host = instance.host().to_owned();
                self.crash_guest(id, &host);
            }
            ["admin-evacuates"] => nova.evacuate(id, None, self.cloud.now).unwrap(),
            ["unknown-to-nova"] => {
                nova.instances.remove(id);
            }
            ["deleted"] => nova.delete(id, machines),
            _ => change_record(instance, id, words),
        }
    }

    /// An administrator corrects the instance's host in Nova, and reboots the instance on that host.
    fn assign_by_hand(&mut self, id: &str, host: &str) {
        let machines = &mut self.cloud.machines;
        let instance = self.cloud.nova.instances.get_mut(id).unwrap();
        set_guest(machines, host, id, GuestState::Running);
        machines.get_mut(instance.host()).unwrap().guests.remove(id);
        instance.server.host = Some(host.to_owned());
        instance.records.move_to(host);
        instance.relax_intent_for_repair();
        instance.server.vm_state = VmState::Active;
        self.auditor.strays.remove(id);
    }

    /// Crashes a guest. Nova notices that at the host's next power sync.
    fn crash_guest(&mut self, id: &str, host: &str) {
        let now = self.now();
        set_guest(&mut self.cloud.machines, host, id, GuestState::Stopped);
        let machine = self.cloud.machines.get_mut(host).unwrap();
        machine.crashed.insert(id.to_owned(), now);
        self.schedule(now + SYNC_DELAY, &format!("{host} power-sync"));
    }

    /// A live migration fails after the guest has moved, and Nova still records the instance on its source host.
    /// Nothing happens if no such migration could have begun.
    fn make_stray(&mut self, id: &str, host: &str) {
        let machines = &mut self.cloud.machines;
        let nova = &mut self.cloud.nova;
        let instance = nova.instances.get_mut(id).unwrap();
        let is_healthy = |machine: &Machine| machine.is_connected() && machine.is_working();
        let source = &machines[instance.host()];
        let can_leave =
            instance.server.task_state.is_none() && source.may_run(id) && is_healthy(source);
        if !can_leave {
            return;
        }
        let can_arrive = is_healthy(&machines[host])
            && instance.host() != host
            && nova.services[host].disabled.is_none();
        if !can_arrive {
            return;
        }
        set_guest(machines, instance.host(), id, GuestState::Stopped);
        set_guest(machines, host, id, GuestState::Running);
        instance.server.vm_state = VmState::Error;
        nova.add_migration(id, "live-migration", "error");
        nova.migrations.last_mut().unwrap().destination = Some(host.to_owned());
        self.auditor.strays.insert(id.to_owned());
    }
}

/// Parses an operator's command. `clock` is the database's time, from which an approval is valid.
fn parse_order(words: &[&str], clock: Seconds) -> Order {
    let id = |text: &str| text.parse::<u64>().unwrap();
    let approve = |ids: &str, duration| Order::Approve {
        incidents: ids.split(',').map(id).collect(),
        until: utc(clock + duration),
    };
    match *words {
        ["explain", host] => Order::Explain {
            host: host.to_owned(),
        },
        ["approve", ids] => approve(ids, DEFAULT_APPROVAL_TIME),
        ["approve", ids, "for", duration] => approve(ids, time(duration)),
        ["confirm-off", incident] => Order::ConfirmOff {
            incident: id(incident),
        },
        ["recover", incident, ref rest @ ..] => Order::Recover {
            incident: id(incident),
            accepts_disks: rest.contains(&"accept-disks"),
            is_queue_purged: rest.contains(&"queue-purged"),
        },
        ["abandon", incident] => Order::Abandon {
            incident: id(incident),
        },
        ["confirm-identity", host] => Order::ConfirmIdentity {
            host: host.to_owned(),
        },
        ["drain", host, ref rest @ ..] => Order::Drain(DrainOrder {
            host: host.to_owned(),
            moves_stopped: rest.contains(&"stopped"),
            is_dry_run: rest.contains(&"dry-run"),
        }),
        ["pause", duration] => Order::Pause {
            until: utc(clock + time(duration)),
        },
        ["end-pause"] => Order::EndPause,
        ["end-drain", host] => Order::EndDrain {
            host: host.to_owned(),
        },
        ["drill", host, instances, level, ref rest @ ..] => Order::Drill(DrillOrder {
            host: host.to_owned(),
            instances: split_list(instances)
                .into_iter()
                .filter(|name| name != "none")
                .collect(),
            level: level.parse().unwrap(),
            is_dry_run: rest == ["dry-run"],
        }),
        _ => panic!("unknown command {words:?}"),
    }
}

/// Runs the script lines that change nothing but the instance's own record.
fn change_record(instance: &mut Instance, id: &str, words: &[&str]) {
    let server = &mut instance.server;
    match *words {
        ["disks", "unknown"] => instance.disks = None,
        ["disks", disks] => instance.disks = Some(split_list(disks)),
        ["port"] => server.has_ports = true,
        ["volume"] => server.volumes.push(format!("volume-of-{id}")),
        ["group", name, policy] => {
            instance.group = Some(Group {
                id: name.to_owned(),
                is_affine: policy == "affinity",
            });
        }
        ["vtpm"] => server.has_vtpm = Some(true),
        ["pci-device"] => server.has_devices = true,
        ["share"] => instance.devices.has_share = true,
        ["group-deleted"] => instance.group = None,
        ["rbd-monitors", "none"] => instance.rbd_monitors.clear(),
        ["rbd-monitors", monitors] => instance.rbd_monitors = split_list(monitors),
        ["rbd-fsids", fsids] => instance.rbd_fsids = split_list(fsids),
        ["metadata", key, value] => {
            server.metadata.insert(key.to_owned(), value.to_owned());
        }
        ["task", "none"] => server.task_state = None,
        ["task", task] => {
            server.task_state = Some(task.into());
            if task == "powering-off" {
                server.is_stopped_by_user = Some(true);
            }
        }
        ["vm-state", state] => {
            server.vm_state = state.into();
            server.is_stopped_by_user = Some(state == "stopped");
        }
        ["delete-fails"] => {
            server.vm_state = VmState::Error;
            server.task_state = None;
            server.is_last_request_delete = true;
            instance.owner.intent = Intent::Off;
        }
        ["sync-stops"] => server.task_state = Some(Task::PoweringOff),
        ["project", project] => server.project = project.to_owned(),
        ["unwanted"] => instance.owner.intent = Intent::Off,
        ["has-leftovers"] => instance.records.second_host = Some("a former target".to_owned()),
        ["keeps-binding-to", host] => instance.records.inactive_binding = Some(host.to_owned()),
        ["stays-attaching"] => instance.records.attachment = AttachmentState::Attaching,
        ["admin-removes-leftovers"] => {
            instance.records.second_host = None;
            instance.records.migrating_to = None;
            instance.records.inactive_binding = None;
        }
        // The administrator binds the ports and refreshes the attachments, as the runbook says.
        ["admin-reconnects"] => {
            let host = instance.host().to_owned();
            instance.records.second_host = None;
            instance.records.move_to(&host);
        }
        ["admin-resets-volume"] => instance.records.is_detaching = false,
        _ => {
            let (fault, is_active) = parse_fault(words, InstanceFault::parse);
            instance.faults.set(fault, is_active);
        }
    }
}

fn set_guest(machines: &mut Machines, host: &str, id: &str, state: GuestState) {
    let machine = machines
        .get_mut(host)
        .unwrap_or_else(|| panic!("no host {host}"));
    machine.guests.insert(id.to_owned(), state);
}

fn newest_migration<'a>(migrations: &'a mut [Migration], id: &str) -> &'a mut Migration {
    migrations
        .iter_mut()
        .rfind(|record| record.instance == id)
        .unwrap()
}

fn parse_guest_state(name: &str) -> GuestState {
    serde_json::from_value(name.into()).unwrap()
}

/// Runs the script lines that change nothing but the host's own machine.
fn change_machine(machine: &mut Machine, words: &[&str], now: Seconds) {
    match *words {
        ["observer"] => machine.is_observer = true,
        ["no-storage-network"] => machine.is_on_storage_network = false,
        ["cluster", name] => machine.cluster = name.to_owned(),
        ["cell", name] => machine.hosting.cell = Some(name.to_owned()),
        ["nova-storage", stores] => machine.hosting.nova_storage = split_list(stores),
        ["instances-path", path] => machine.instances_path = Some(path.to_owned()),
        ["domains", domains] => machine.domains = split_list(domains),
        ["roles", roles] => machine.roles = split_list(roles),
        ["levels", "none"] => machine.devices.levels.clear(),
        ["levels", levels] => {
            for level in levels.split(',') {
                assert!(
                    LEVELS.contains(&level),
                    "`{level}` is no level; use bmc, pdu or none, and the line `HOST ceph-level` for the blocklist"
                );
            }
            machine.devices.levels = split_list(levels);
            machine.devices.external = split_list(levels);
            machine.devices.external.retain(|level| level == "pdu");
        }
        ["addresses", addresses] => machine.addresses = split_list(addresses),
        ["ceph-level", ref options @ ..] => {
            machine.devices.storage = Some(parse_ceph_level(options));
        }
        ["uuid", number] => machine.index = number.parse().unwrap(),
        ["boot-time", duration] => machine.boot_time = time(duration),
        ["stopped-guests-lack-autostart"] => {
            let stopped = machine.guests.keys().filter(|id| !machine.may_run(id));
            machine.without_autostart = stopped.cloned().collect();
        }
        ["slots", count] => machine.slots = count.parse().unwrap(),
        ["reads-libvirt-of", host] => machine.libvirt_host = Some(host.to_owned()),
        ["kdump"] => machine.devices.has_kdump = true,
        ["runs-ceph"] => machine.ceph_heard_at = Some(now),
        ["runs-broker"] => machine.runs_broker = true,
        ["runs-mds"] => machine.metadata_server_heard_at = Some(now),
        ["stops-mds"] => machine.metadata_server_heard_at = None,
        ["ceph-login"] => machine.devices.has_ceph = true,
        ["bmc-log", ref rest @ ..] => machine.event_log.change(rest, now),
        ["restore-policy", "always-on"] => machine.restore_policy = RestorePolicy::AlwaysOn,
        ["restore-policy", "always-off"] => machine.restore_policy = RestorePolicy::AlwaysOff,
        ["restore-policy", "previous"] => machine.restore_policy = RestorePolicy::Previous,
        ["nova-compute-restarts"] => machine.is_nova_compute_starting = true,
        _ => disturb_machine(machine, words, now),
    }
}

/// Runs the script lines that stop or start a host, or begin or end one of its faults.
fn disturb_machine(machine: &mut Machine, words: &[&str], now: Seconds) {
    let booting_for = |duration: &str| Run::Booting {
        until: now + time(duration),
    };
    match *words {
        // Only a running host can crash or reboot, and only a powered one can be reset.
        ["crashes", ..] | ["reboots", _] if !machine.runs_daemons() => {}
        ["resets", _] if machine.run == Run::Off => {}

        // A crash that the BMC records in its event log.
        ["crashes", event, duration] => {
            machine.event_log.change(&[event], now);
            machine.halt(booting_for(duration));
        }
        ["resets", duration] => machine.halt(booting_for(duration)),
        ["reboots", duration] => {
            machine.announced = Some(Announced::Reboot(now));
            machine.halt(booting_for(duration));
        }
        ["shuts-down"] => {
            let is_empty = !machine.runs_a_guest();
            machine.announced = Some(Announced::Poweroff { is_empty });
            machine.leave_off("button", now);
        }
        ["panics", duration] => machine.halt(Run::Dumping {
            since: now,
            until: now + time(duration),
        }),
        ["power-loss"] => machine.lose_power(now),
        ["switched-off"] => machine.leave_off("button", now),
        ["overheats"] => machine.leave_off("thermal-trip", now),
        ["outlet-switched-off"] => machine.switch_outlet_off_by_hand(now),
        ["power-on"] => machine.power_on_by_hand(now),
        _ => {
            let was_handled = machine.storage_probes.change(words);
            if !was_handled {
                let (fault, is_active) = parse_fault(words, HostFault::parse);
                // The fault `feed-dead` cuts the host's power, and its end restores it.
                machine.change_mains(now, |machine| machine.faults.set(fault, is_active));
            }
        }
    }
}

/// Parses the options of `ceph-level`. They are pairs of a key and a list, as in `addresses A,B ignore C`.
fn parse_ceph_level(options: &[&str]) -> StorageLevel {
    let ips_after = |key: &str| {
        options
            .chunks(2)
            .filter(|pair| pair[0] == key)
            .flat_map(|pair| pair[1].split(','))
            .map(|ip| ip.parse().unwrap())
            .collect()
    };
    StorageLevel {
        mon_host: Some(MONITOR.to_owned()),
        ..StorageLevel::new(CLUSTER, ips_after("addresses"), ips_after("ignore"))
    }
}

fn new_instance(id: &str, host: &str) -> Instance {
    Instance {
        server: Server {
            id: id.to_owned(),
            name: id.replace("vm", "web"),
            host: Some(host.to_owned()),
            vm_state: VmState::Active,
            size: Resources {
                cpus: 1,
                memory_mb: 1024,
            },
            ..Server::default()
        },
        owner: Owner::default(),
        disks: Some(split_list("rbd:vms")),
        rbd_monitors: split_list(MONITOR),
        rbd_fsids: Vec::new(),
        devices: GuestDevices::default(),
        faults: Faults::default(),
        group: None,
        target: None,
        rebuilt_on: None,
        records: Records::on(host),
        open_rebuilds: Vec::new(),
        requests: Vec::new(),
        lost_at: None,
        is_unanswered: false,
        was_stopped_before_evacuation: false,
        last_listed: None,
    }
}

/// Parses `NAME` or `NAME ends`. Returns the fault, and true if it begins or false if it ends.
fn parse_fault<F>(words: &[&str], parse: fn(&str) -> Option<F>) -> (F, bool) {
    let (fault, is_active) = match words {
        [name] => (parse(name), true),
        [name, "ends"] => (parse(name), false),
        _ => (None, false),
    };
    let fault = fault.unwrap_or_else(|| panic!("unknown change {words:?}"));
    (fault, is_active)
}

fn split_list(text: &str) -> Vec<String> {
    text.split(',').map(str::to_owned).collect()
}

/// Parses a number of seconds.
pub fn time(text: &str) -> Seconds {
    text.parse()
        .unwrap_or_else(|_| panic!("{text:?} is not a number of seconds"))
}

/// Runs one line of a script, and adds that line to the message of any panic.
fn quote_line_on_panic<T>(line: &str, run: impl FnOnce() -> T) -> T {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let message = format!("cannot run `{line}`: {}", panic_message(&*panic));
        resume_unwind(Box::new(message))
    })
}

pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or(panic.downcast_ref::<&str>().copied())
        .unwrap_or("the simulation failed")
}

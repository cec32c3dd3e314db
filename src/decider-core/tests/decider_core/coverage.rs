//! Tests the coverage report by injecting one gap at a time into a healthy cloud of four hosts.

use std::collections::{BTreeMap, BTreeSet};

use ha_decider_core::coverage::Protection::{NeedsApproval, Protected, Unprotected, Unverified};
use ha_decider_core::coverage::{
    Cloud, Coverage, Finding, HostRow, Input, Protection, Reason, Resources, assess, blockers,
    outcomes, samples,
};
use ha_decider_core::{
    Access, Decider, DeviceProblem, Devices, Excuse, Facts, Gateway, Group, Guest, GuestDevices,
    GuestState, Heartbeat, Host, HostRecord, Hosting, Lease, MarkSource, MasakariClaim, Migration,
    Mode, PastFence, Pause, Policy, Preflight, Probe, ProbeResult, Right, Server, Service, State,
    Storage, StorageLevel, Stored, Verification, VmState,
};
use ha_model::UtcTime;
use serde_json::json;

const HOSTS: [&str; 4] = ["a", "b", "c", "d"];
const OBSERVERS: [&str; 2] = ["ctl-1", "ctl-2"];
const SIZE: Resources = Resources {
    cpus: 2,
    memory_mb: 4096,
};

/// A test cloud in which each host runs two instances, such as `a1` and `a2`. Gaps are injected into `a` and `a1`.
struct Site {
    input: Input,
    stored: Stored,
}

fn now() -> UtcTime {
    UtcTime::from_unix_micros(1_900_000_000_000_000)
}

fn per_host<T>(make: impl Fn(&str) -> T) -> BTreeMap<String, T> {
    HOSTS.map(|name| (name.to_owned(), make(name))).into()
}

fn per_instance<T>(make: impl Fn(&str, String) -> T) -> Vec<T> {
    let both = |host| [1, 2].map(|number| make(host, format!("{host}{number}")));
    HOSTS.into_iter().flat_map(both).collect()
}

fn healthy_host(_: &str) -> Host {
    let probe = |observer: &str| Probe {
        observer: observer.to_owned(),
        result: ProbeResult::Answers,
    };
    Host {
        read_at: UtcTime::from_unix_micros(now().unix_micros() - 40_000_000),
        cluster: "east".to_owned(),
        is_compute: true,
        domains: Vec::new(),
        roles: Vec::new(),
        heartbeat: Heartbeat::Alive,
        excuse: None,
        is_agent_stopped: false,
        boot_id: None,
        system_uuid: None,
        addresses: Vec::new(),
        libvirt_host: None,
        instances_path: None,
        nfs_mounts: Vec::new(),
        nova_report_interval: None,
        safeguards: ha_decider_core::Safeguards {
            prevents_autostart: true,
            requires_mount: true,
        },
        late_since: None,
        do_only_probes_fail: false,
        announcement: None,
        uses_shared_secret: false,
        storage: Storage::Reachable { since: now() },
        ceph_monitors: Vec::new(),
        ceph_sources: Vec::new(),
        lost_storage: Vec::new(),
        gateways: vec![Gateway {
            address: "tcp://storage:80".to_owned(),
            up_since: Some(now()),
            ..Gateway::default()
        }],
        probes: OBSERVERS.map(probe).into(),
        hosting: Hosting {
            nova_storage: vec!["rbd:vms".to_owned()],
            ..Hosting::default()
        },
    }
}

fn service(host: &str) -> Service {
    Service {
        masakari: None,
        id: host.to_owned(),
        host: format!("{host}.cloud"),
        is_enabled: true,
        disabled_reason: None,
        is_forced_down: false,
        is_up: true,
        updated_at: None,
        zone: None,
        may_be_ironic: false,
        aggregates: [].into(),
    }
}

fn server(host: &str, id: String) -> Server {
    Server {
        name: id.clone(),
        id,
        host: Some(format!("{host}.cloud")),
        vm_state: VmState::Active,
        has_vtpm: Some(false),
        size: SIZE,
        ..Server::default()
    }
}

fn guest(host: &str, instance: String) -> Guest {
    Guest {
        has_crashed: false,
        has_stopped_itself: false,
        is_hung: false,
        ran_until: None,
        instance,
        host: host.to_owned(),
        state: GuestState::Running,
        is_current: true,
        since: now(),
        disks: Some(vec!["rbd:vms".to_owned()]),
        rbd_monitors: Vec::new(),
        rbd_fsids: Vec::new(),
        starts_on_boot: false,
        nova_storage: Some(vec!["rbd:vms".to_owned()]),
        devices: GuestDevices::default(),
    }
}

fn migration(kind: &str, status: &str, source: &str) -> Migration {
    Migration {
        id: 7,
        instance: "a1".to_owned(),
        kind: kind.to_owned(),
        status: status.to_owned(),
        source: Some(source.to_owned()),
        destination: Some("b.cloud".to_owned()),
        created_at: None,
        updated_at: None,
    }
}

fn verification() -> Verification {
    Verification {
        at: now(),
        by: None,
        system_uuid: None,
    }
}

impl Site {
    fn healthy() -> Site {
        let decider = Decider {
            host: "ctl-1".to_owned(),
            lease: Some(Lease {
                token: 1,
                settled_at: now(),
            }),
            standbys: Vec::new(),
            read_at: now(),
            continuous_since: now(),
            is_stopped: false,
            has_nova: true,
            powered_off: Default::default(),
            fenced_copies: Default::default(),
            brokers: vec!["rabbit:5672/".into()],
        };
        let devices = |_: &str| Devices {
            levels: vec!["bmc".to_owned()],
            external: vec!["bmc".to_owned()],
            has_kdump: false,
            has_ceph: false,
            storage: None,
        };
        let record = |_: &str| HostRecord {
            verified: [("bmc".to_owned(), verification())].into(),
            broker: Some("rabbit:5672/".to_owned()),
            ..HostRecord::default()
        };
        let input = Input {
            policy: Policy {
                mode: Mode::Auto,
                ..Policy::default()
            },
            state: State::default(),
            facts: Facts {
                decider,
                hosts: per_host(healthy_host),
                devices: per_host(devices),
                replies: Vec::new(),
                commands: Vec::new(),
            },
            cloud: Cloud {
                stuck_volumes: Ok(BTreeMap::new()),
                unread_marks: BTreeMap::new(),
                services: HOSTS.map(service).into(),
                servers: per_instance(server),
                catalog: BTreeSet::new(),
                migrations: Vec::new(),
                free: Ok(per_host(|_| SIZE)),
            },
            guests: per_instance(guest),
            preflight: Preflight {
                rights: BTreeMap::new(),
                groups: Ok(BTreeMap::new()),
            },
            storage_observers: per_host(|_| ["ctl-2".to_owned()].into()),
            is_watched: true,
        };
        let stored = Stored {
            hosts: per_host(record),
            ..Stored::default()
        };
        Site { input, stored }
    }

    fn host(&mut self, name: &str) -> &mut Host {
        self.input.facts.hosts.get_mut(name).unwrap()
    }

    fn record(&mut self) -> &mut HostRecord {
        self.stored.hosts.get_mut("a").unwrap()
    }

    fn server(&mut self) -> &mut Server {
        &mut self.input.cloud.servers[0]
    }

    fn tag(&mut self, key: &str, value: &str) {
        self.server().metadata.insert(key.into(), value.into());
    }

    fn mark(&mut self, source: MarkSource, value: &str) {
        self.server().marks.push((source, value.to_owned()));
    }

    /// Leaves a stopped domain of the first instance on another host.
    fn leave_domain(&mut self, host: &str) {
        self.input.guests.push(Guest {
            state: GuestState::Stopped,
            ..guest(host, "a1".into())
        });
    }

    /// Lets Nova keep disks on this Ceph cluster, whose monitors the first guest does not name.
    fn ceph(&mut self, fsid: &str) {
        self.input.guests[0].rbd_monitors = vec!["10.0.0.9:6789".into()];
        for name in HOSTS {
            self.host(name).hosting.ceph_fsid = Some(fsid.into());
        }
    }

    /// Puts the first guest's disk into a directory that all hosts mount with these options.
    fn nfs(&mut self, version: &str, local_lock: &str) {
        let export = "nfs:filer:/nova";
        self.disk(export);
        self.store(&HOSTS, &[export, "rbd:vms"]);
        for name in HOSTS {
            self.host(name).instances_path = Some("/var/lib/nova/instances".into());
            self.host(name).nfs_mounts = vec![ha_decider_core::NfsMount {
                disk: export.into(),
                version: version.into(),
                local_lock: local_lock.into(),
            }];
        }
    }

    fn disk(&mut self, disk: &str) {
        let guest = &mut self.input.guests[0];
        for disks in [&mut guest.disks, &mut guest.nova_storage] {
            disks.as_mut().unwrap().push(disk.to_owned());
        }
    }

    /// Attaches a volume that the agent finds on this storage.
    fn volume(&mut self, disk: &str) {
        self.server().volumes.push("v".to_owned());
        let guest = &mut self.input.guests[0];
        guest.disks.as_mut().unwrap().push(disk.to_owned());
        guest.devices.volumes += 1;
    }

    fn deny(&mut self, right: Right) {
        let denied = Access::Denied("403".to_owned());
        self.input.preflight.rights.insert(right, denied);
    }

    fn store(&mut self, hosts: &[&str], stores: &[&str]) {
        for name in hosts {
            self.host(name).hosting.nova_storage =
                stores.iter().map(|it| (*it).to_owned()).collect();
        }
    }

    fn join_group(&mut self, is_affine: bool) {
        let group = Group {
            id: "g".to_owned(),
            is_affine,
        };
        self.input.preflight.groups = Ok([("a1".to_owned(), group)].into());
    }

    fn probe_storage(&mut self, names: &[&str]) {
        let probe = |name: &&str| Gateway {
            address: (*name).to_owned(),
            up_since: Some(now()),
            ..Default::default()
        };
        for name in HOSTS {
            self.host(name).gateways = names.iter().map(probe).collect();
        }
    }

    fn silence(&mut self, name: &str) {
        self.host(name).heartbeat = Heartbeat::Silent { since: now() };
    }

    fn break_device(&mut self, is_wrong_device: bool) {
        let problem = DeviceProblem {
            message: "wrong password".to_owned(),
            is_wrong_device,
            reports_off: false,
        };
        self.record().device_problems.insert("bmc".into(), problem);
    }

    fn add_level(&mut self) {
        self.devices().levels.push("pdu".to_owned());
        self.devices().external.push("pdu".to_owned());
    }

    fn devices(&mut self) -> &mut Devices {
        self.input.facts.devices.get_mut("a").unwrap()
    }

    /// Gives `a` a BMC that depends on the host's power, and a verified Ceph level that covers its guests.
    fn add_ceph_level(&mut self) {
        let level = StorageLevel::new("main", [].into(), [].into());
        self.record()
            .verified
            .insert(level.id.clone(), verification());
        self.record().ceph_monitors = ["10.0.0.1:6789".parse().unwrap()].into();
        (self.devices().storage, self.devices().external) = (Some(level), Vec::new());
        for guest in &mut self.input.guests {
            guest.rbd_monitors = vec!["10.0.0.1:6789".to_owned()];
        }
    }

    fn remove_bmc(&mut self) {
        self.add_ceph_level();
        self.devices().levels.clear();
    }

    fn reserve_others(&mut self, reason: &str, zone: Option<&str>) {
        for service in &mut self.input.cloud.services[1..] {
            (service.is_enabled, service.disabled_reason) = (false, Some(reason.to_owned()));
            service.zone = zone.map(str::to_owned);
        }
    }

    /// Leaves capacity for this many instances on `b`, and none on `c` and `d`. The free capacity of `a` itself must
    /// not count.
    fn leave_room(&mut self, instances: u64) {
        let room = |count| Resources {
            cpus: SIZE.cpus * count,
            memory_mb: SIZE.memory_mb * 100,
        };
        let free = per_host(|name| match name {
            "a" => room(100),
            "b" => room(instances),
            _ => room(0),
        });
        self.input.cloud.free = Ok(free);
    }

    fn open_incident(&mut self) {
        let incident = json!({
            "id": 4, "host": "a", "cluster": "east", "verdict": "failed_dead", "failed_at": now(),
            "opened_at": now(), "phase": "evacuated", "phase_since": now(), "needs": [], "running": [],
            "has_disabled": true, "has_forced_down": true, "levels_off": [], "instances": {},
        });
        let incident = serde_json::from_value(incident).unwrap();
        self.stored.incidents.insert("a".to_owned(), incident);
    }
}

fn report(inject: impl FnOnce(&mut Site)) -> Coverage {
    let mut site = Site::healthy();
    inject(&mut site);
    site.input.state = State::restore(site.stored);
    let input = &mut site.input;
    for right in samples(&input.cloud, &input.guests, &input.policy).into_keys() {
        input
            .preflight
            .rights
            .entry(right)
            .or_insert(Access::Granted);
    }
    assess(input)
}

fn row<'a>(coverage: &'a Coverage, host: &str) -> &'a HostRow {
    let mut rows = coverage.hosts.iter();
    rows.find(|row| row.host == host).unwrap()
}

fn codes(findings: &[Finding]) -> String {
    Vec::from_iter(findings.iter().map(|it| it.reason.as_str())).join(" ")
}

/// Returns the protection of `a1` and its reason codes, formatted as `HOST_REASONS:INSTANCE_REASONS`.
fn outcome(coverage: &Coverage) -> (Protection, String) {
    let mut rows = coverage.hosts.iter();
    let found = rows.find_map(|row| Some((row, row.instances.iter().find(|it| it.id == "a1")?)));
    let (host, instance) = found.unwrap();
    let reasons = format!("{}:{}", codes(&host.findings), codes(&instance.findings));
    (instance.protection, reasons)
}

type Inject = fn(&mut Site);

#[rustfmt::skip]
const GAPS: &[(Protection, &str, Inject)] = &[
    (Protected, ":", |_| {}),
    (Unprotected, "stop_file:", |site| site.input.facts.decider.is_stopped = true),
    (NeedsApproval, "paused:", |site| site.stored.fleet.pause = Some(Pause { by: "ana".into(), reason: "cabling".into(), at: now(), until: now() })),
    (Unprotected, "masakari:", |site| site.input.cloud.services[0].masakari = Some(MasakariClaim::Segment("a".into()))),
    (Unprotected, "masakari_unread:", |site| site.input.cloud.services[0].masakari = Some(MasakariClaim::Unread("503".into()))),
    (Unprotected, "no_agent:unknown_disk", |site| { site.input.facts.hosts.remove("a"); site.input.guests.clear(); }),
    (Unprotected, "no_agent:", |site| site.host("a").is_compute = false),
    (Unprotected, "no_nova_service:", |site| drop(site.input.cloud.services.remove(0))),
    (Unprotected, "agent_untrusted:", |site| site.host("a").heartbeat = Heartbeat::Unusable { reason: "legacy_agent".into() }),
    (NeedsApproval, "shared_secret:", |site| site.host("a").uses_shared_secret = true),
    (Unprotected, "excused:", |site| site.host("a").excuse = Some(Excuse::Maintenance)),
    (Unprotected, "open_incident:", Site::open_incident),
    (Unprotected, "abandoned:", |site| site.record().is_abandoned = true),
    (Unprotected, "no_fence_device:", |site| drop(site.input.facts.devices.remove("a"))),
    (Unprotected, "identity_unverified:", |site| site.record().verified.clear()),
    (Unprotected, "identity_unverified:", |site| {
        site.record().verified.get_mut("bmc").unwrap().system_uuid = Some("old".into());
        site.host("a").system_uuid = Some("new".into());
    }),
    (Unprotected, "wrong_fence_device:", |site| { site.record().verified.clear(); site.break_device(true); }),
    (Unprotected, "fence_device_failing:", |site| site.break_device(false)),
    (Unprotected, "fence_device_failing:", |site| { site.record().verified.clear(); site.break_device(false); }),
    (Protected, "fence_level_unusable:", Site::add_level),
    (Protected, "fence_level_unusable:", |site| {
        site.add_level();
        site.record().verified.insert("pdu".into(), verification());
        site.break_device(false);
    }),
    (Protected, "bmc_only:", |site| site.devices().external.clear()),
    (Protected, ":", Site::add_ceph_level),
    (Protected, "fence_level_unusable bmc_only:", |site| { site.add_ceph_level(); site.record().verified.retain(|level, _| level == "bmc"); }),
    (Protected, ":disk_outside_ceph", |site| { site.add_ceph_level(); site.volume("iscsi:iqn.2026-01.test:a"); }),
    (Protected, ":disk_outside_ceph", |site| { site.add_ceph_level(); site.input.guests[0].rbd_monitors = vec!["10.9.9.9:6789".into()]; }),
    (Protected, "ceph_fence_only:", Site::remove_bmc),
    (Unprotected, "ceph_fence_only:needs_power_level", |site| { site.remove_bmc(); site.volume("iscsi:iqn.2026-01.test:a"); }),
    (Unprotected, "identity_unverified ceph_fence_only:", |site| { site.remove_bmc(); site.record().verified.clear(); }),
    (Unprotected, "own_host:", |site| site.input.facts.decider.host = "a.cloud".into()),
    (Unprotected, "own_host:", |site| { site.input.facts.decider.host = "a".into(); site.input.facts.decider.standbys = vec!["a".into()]; }),
    (Protected, ":", |site| { site.input.facts.decider.host = "a".into(); site.input.facts.decider.standbys = vec!["b".into()]; }),
    (Unprotected, "no_target_host:no_capacity_estimated", |site| site.input.cloud.services[1..].iter_mut().for_each(|it| it.is_up = false)),

    (NeedsApproval, "approve_mode:", |site| { site.input.policy.cluster_modes.insert("east".into(), Mode::Approve); }),
    (NeedsApproval, "agent_stopped:", |site| { site.silence("a"); site.host("a").is_agent_stopped = true; }),
    (NeedsApproval, "too_few_observers:", |site| site.host("a").probes.clear()),
    (NeedsApproval, "too_few_observers:", |site| site.host("a").probes[0].result = ProbeResult::Unknown),
    (NeedsApproval, "no_storage_observer:", |site| site.input.storage_observers.clear()),
    (Protected, ":", |site| site.input.cloud.services[0].is_enabled = false),
    (Protected, "observer_silent:", |site| {
        site.input.facts.hosts.insert("ctl-1".into(), Host { is_compute: false, ..healthy_host("ctl-1") });
        site.silence("ctl-1");
        site.host("a").probes[0].result = ProbeResult::Unknown;
    }),
    (Unprotected, "power_off_limit:", |site| site.input.facts.decider.powered_off = (0..10).map(|it| it.to_string()).collect()),
    (Unprotected, "power_off_limit:", |site| site.stored.fleet.power_offs = (0..10).map(|it| (it.to_string(), now())).collect()),
    (NeedsApproval, "nothing_running:", |site| site.input.cloud.servers.iter_mut().for_each(|it| it.vm_state = VmState::Stopped)),
    (NeedsApproval, "disabled_in_nova:", |site| site.input.cloud.services[0].is_forced_down = true),
    (Protected, ":", |site| {
        site.input.cloud.services[0].is_enabled = false;
        site.input.cloud.services[0].disabled_reason = Some("AUTO: libvirt is down".into());
    }),
    (NeedsApproval, "mass_failure:", |site| site.silence("b")),
    (NeedsApproval, "mass_failure converged_role:", |site| {
        for name in ["a", "b"] { site.host(name).roles = vec!["storage".into()]; }
        site.silence("b");
    }),
    (Protected, ":", |site| site.record().fences = vec![PastFence { at: now(), was_off: false }; 2]),
    (NeedsApproval, ":flapping", |site| {
        let id = site.server().id.clone();
        site.stored.fleet.evacuations.insert(id, [(1, now()), (2, now())].into());
    }),
    (Unverified, "agent_silent:", |site| site.silence("a")),
    (Unverified, "no_storage_reading:", |site| site.host("a").storage = Storage::Unknown),
    (Protected, "ping_only:", |site| site.probe_storage(&["192.0.2.1", "filer"])),
    (Protected, ":", |site| site.probe_storage(&["192.0.2.1", "nfs://filer:2049"])),
    (Unverified, ":disk_unprobed", |site| site.probe_storage(&["path:/mnt/a"])),
    (Unverified, ":disk_unprobed", |site| site.probe_storage(&["nfs://filer:2049"])),
    (Protected, ":", |site| site.probe_storage(&["ceph://mon:3300"])),
    (Unverified, ":no_witness", |site| site.host("a").gateways[0].address = "ceph://other:3300".into()),
    (Unverified, ":no_witness", |site| for name in ["b", "c"] { site.host(name).gateways[0].up_since = None; }),
    (Protected, ":", |site| { site.probe_storage(&["nfs://filer:2049"]); site.input.guests[0].disks = Some(vec!["nfs:filer:/a".into()]); }),
    (Unverified, ":disk_unprobed", |site| { site.probe_storage(&["nfs://filer:2049"]); site.input.guests[0].disks = Some(vec!["nfs:other:/a".into()]); }),
    (Unprotected, ":volume_stuck", |site| { site.server().volumes = vec!["v".into()]; site.input.cloud.stuck_volumes = Ok([("v".into(), "detaching".into())].into()); }),
    (Unverified, ":volumes_unverified", |site| { site.server().volumes = vec!["v".into()]; site.input.cloud.stuck_volumes = Err("503".into()); }),
    (Protected, "unaffected_guests:", |site| site.input.guests[1].disks = Some(vec!["local:vda".into()])),
    (Protected, "unaffected_guests:", |site| {
        site.input.guests.extend(["x", "y"].map(|id| Guest { disks: None, ..guest("a", id.into()) }));
    }),

    (Unprotected, ":opted_out", |site| site.tag("HA_Enabled", "false")),
    (Unprotected, ":opted_out", |site| site.input.policy.opt_in = true),
    (Protected, ":", |site| { site.input.policy.opt_in = true; site.tag("evacuable", "yes"); }),
    (Protected, ":", |site| { site.input.policy.opt_in = true; site.mark(MarkSource::Flavor, "True"); }),
    (Protected, ":", |site| { site.input.policy.opt_in = true; site.mark(MarkSource::Aggregate, "true"); }),
    (Unprotected, ":opted_out", |site| { site.mark(MarkSource::Image, "false"); site.tag("evacuable", "true"); }),
    (Unprotected, ":opted_out", |site| { site.mark(MarkSource::Flavor, "true"); site.tag("evacuable", "false"); }),
    (Unverified, ":right_unverified", |site| { site.input.policy.opt_in = true; site.server().has_unread_marks = true; }),
    (Unprotected, ":opted_out", |site| { site.input.policy.excluded_projects.insert(String::new()); site.tag("evacuable", "true"); }),
    (Unprotected, ":opted_out", |site| { site.input.policy.included_projects.insert("other".into()); site.tag("evacuable", "true"); }),
    (Protected, ":", |site| { site.input.policy.opt_in = true; site.input.policy.included_projects.insert(String::new()); }),
    (Unprotected, ":local_disk", |site| site.disk("local:vdb")),
    (Unprotected, ":unknown_disk", |site| site.disk("unknown:file")),
    (Unprotected, ":unknown_disk", |site| drop(site.input.guests.remove(0))),
    (Protected, ":disk_rebuilt", |site| { site.disk("local:vdb"); site.input.policy.evacuate_local_disks = true; }),
    (Protected, ":uefi_variables", |site| site.input.guests[0].devices.has_nvram = true),
    (Unprotected, ":manila_share", |site| site.input.guests[0].devices.has_share = true),
    (Unprotected, ":starts_on_boot", |site| site.input.guests[0].starts_on_boot = true),
    (Unverified, "autostart_possible:", |site| site.host("a").safeguards.prevents_autostart = false),
    (Unverified, ":mount_not_required", |site| { site.nfs("4.2", "none"); site.host("c").safeguards.requires_mount = false; }),
    (Protected, ":", |site| site.host("c").safeguards.requires_mount = false),
    (Protected, "broker_unverified:", |site| site.input.facts.decider.brokers.clear()),
    (Protected, "broker_unverified:", |site| site.record().broker = Some("rabbit:5672/other".into())),
    (Protected, "broker_unverified:", |site| site.record().broker_problem = Some("unknown user".into())),
    (Unprotected, ":instance_state", |site| site.server().vm_state = VmState::Paused),
    (Protected, ":", |site| site.server().vm_state = VmState::Stopped),
    (Unprotected, ":instance_state", |site| { site.server().vm_state = VmState::Error; site.input.cloud.servers[0].is_unlaunched = true; }),
    (Unprotected, ":vtpm", |site| site.input.cloud.servers[0].has_vtpm = Some(true)),
    (Unprotected, ":instance_blocked", |site| site.input.guests.push(guest("b", "a1".into()))),
    (Protected, ":leftover_domain", |site| site.leave_domain("b")),
    (Unprotected, ":instance_blocked", |site| for name in ["b", "c", "d"] { site.leave_domain(name); }),
    (Unprotected, ":instance_blocked", |site| site.input.cloud.migrations.push(migration("live-migration", "running", "a.cloud"))),
    (Protected, ":", |site| site.input.cloud.migrations.push(migration("live-migration", "running", "c.cloud"))),
    (Protected, ":", |site| {
        let later = Migration { id: 8, ..migration("resize", "confirmed", "a.cloud") };
        site.input.cloud.migrations.extend([migration("live-migration", "running", "a.cloud"), later]);
    }),
    (Unprotected, ":vtpm", |site| site.input.guests[0].devices.has_tpm = true),
    (Unprotected, ":opted_out", |site| site.server().name = "amphora-00000000-0000-4000-8000-000000000000".into()),
    (Unprotected, ":affinity", |site| site.join_group(true)),
    (Protected, ":", |site| site.join_group(false)),
    (Unverified, ":groups_unverified", |site| site.input.preflight.groups = Err("403".into())),

    (Protected, ":", |site| site.volume("unknown:fc")),
    (Unprotected, ":unknown_disk", |site| { site.volume("unknown:fc"); site.server().volumes.clear(); }),
    (Unprotected, ":local_disk", |site| site.disk("local:iscsi:iqn.2026-01.test:a")),
    (Unverified, ":targets_unverified", |site| { site.input.guests[0].nova_storage = None; site.server().image = Some("i".into()); }),
    (Unprotected, ":unknown_disk", |site| { site.disk("iscsi:iqn.2026-01.test:a"); site.input.guests[0].nova_storage = None; }),
    (Unverified, ":targets_unverified", |site| site.store(&["b"], &[])),
    (Protected, ":targets_differ", |site| site.store(&["b"], &["local:sda"])),
    (Unprotected, ":no_storage_target", |site| { site.store(&["b", "c"], &["rbd:other"]); site.store(&["d"], &[]); }),
    (Unprotected, ":no_storage_target", |site| for name in HOSTS { site.host(name).hosting.ceph_fsid = Some(name.into()); }),
    (Protected, ":", |site| { site.store(&["b", "c", "d"], &["local:sda"]); site.input.guests[0].nova_storage = Some(Vec::new()); }),
    (Protected, ":", |site| { site.disk("cephfs:a:/nova"); site.store(&HOSTS, &["cephfs:a:/nova", "rbd:vms"]); }),
    (Unprotected, ":no_storage_target", |site| { site.ceph("ours"); site.input.guests[0].rbd_fsids = vec!["former".into()]; }),
    (Protected, ":", |site| { site.ceph("ours"); site.input.guests[0].rbd_fsids = vec!["ours".into()]; }),
    (Unverified, ":nfs_locks", |site| site.nfs("3", "none")),
    (Unverified, ":nfs_locks", |site| site.nfs("3", "flock")),
    (Protected, ":", |site| site.nfs("3", "all")),
    (Protected, ":", |site| site.nfs("4.2", "none")),
    (Protected, ":instances_path_differs", |site| { site.nfs("4.2", "none"); site.host("c").instances_path = Some("/srv/nova".into()); }),
    (Unprotected, "no_target_host:", |site| site.host("a").hosting.cell = Some("edge".into())),

    (Unprotected, ":missing_right", |site| site.deny(Right::Evacuate)),
    (Unprotected, ":missing_right", |site| { site.server().has_ports = true; site.deny(Right::Ports); }),
    (Unprotected, ":missing_right", |site| { site.volume("rbd:volumes"); site.deny(Right::Volumes); }),
    (Protected, ":", |site| { site.server().image = Some("i".into()); for it in [Right::Ports, Right::Volumes, Right::Images, Right::Keys] { site.deny(it); } }),
    (Unprotected, ":missing_right", |site| {
        site.volume("rbd:volumes");
        site.input.guests[0].devices.has_encrypted_volume = true;
        site.deny(Right::Keys);
    }),
    (Unprotected, ":missing_right", |site| {
        site.disk("local:vdb");
        (site.server().image, site.input.policy.evacuate_local_disks) = (Some("i".into()), true);
        site.deny(Right::Images);
    }),
    (Unverified, ":right_unverified", |site| {
        site.volume("rbd:volumes");
        site.input.preflight.rights.insert(Right::Volumes, Access::Unverified("500".into()));
    }),
    (Unverified, ":right_unverified", |site| drop(site.input.preflight.rights.insert(Right::Evacuate, Access::Unverified("500".into())))),
    (Unprotected, ":no_capacity_estimated", |site| site.leave_room(0)),
    (Unprotected, ":no_capacity_estimated", |site| site.input.cloud.servers[0].size.memory_mb += 1),
    (Protected, ":", |site| site.reserve_others("reserved", None)),
    (Unprotected, "no_target_host:no_capacity_estimated", |site| site.reserve_others("reserved", Some("far"))),
    (Protected, ":", |site| site.leave_room(1)),
    (Unprotected, ":no_capacity_estimated", |site| { site.leave_room(1); site.tag("ha_priority", "-1"); }),
    (Protected, ":", |site| {
        site.leave_room(1);
        site.tag("ha_priority", "-1");
        site.input.cloud.servers[1].has_vtpm = Some(true);
    }),
    (Unprotected, "no_fence_device approve_mode no_storage_observer:local_disk starts_on_boot", |site| {
        site.input.facts.devices.clear();
        site.input.policy.mode = Mode::Approve;
        site.input.storage_observers.clear();
        site.disk("local:vdb");
        site.input.guests[0].starts_on_boot = true;
    }),
];

#[test]
fn each_coverage_gap_reports_its_reason_and_protection() {
    let mut wrong = Vec::new();
    for (number, (protection, reasons, inject)) in GAPS.iter().enumerate() {
        let found = outcome(&report(inject));
        if found != (*protection, (*reasons).to_owned()) {
            wrong.push(format!("{number}: {found:?}, not {protection} {reasons}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn every_reason_is_tested_and_documented() {
    let tested = GAPS.iter().flat_map(|gap| gap.1.split([' ', ':']));
    let tested = BTreeSet::from_iter(tested.chain([
        "no_decider",
        "observe_mode",
        "capacity_unknown",
        "flavors_hidden",
        "limited_rights",
        "unused_setting",
        "marks_unread",
        "ironic",
        "nobody_told",
    ]));
    let guide = include_str!("../../../../docs/guide/coverage.md");
    for reason in Reason::ALL.map(Reason::as_str) {
        assert!(tested.contains(reason), "{reason} is not tested");
        assert!(
            guide.contains(&format!("`{reason}`")),
            "{reason} is not in the guide"
        );
    }
}

#[test]
fn coverage_gap_does_not_affect_other_instances_or_hosts() {
    let coverage = report(|site| {
        site.tag("evacuable", "false");
        site.input.facts.devices.remove("b");
        site.input.cloud.services[2].is_forced_down = true;
        site.input.cloud.servers[7].host = None;
    });
    let summary = &coverage.summary;
    let counts = Protection::ALL.map(|it| (summary.hosts.get(it), summary.instances.get(it)));
    assert_eq!(counts, [(2, 2), (0, 0), (1, 2), (1, 3)]);
    assert_eq!(summary.instances_without_host, 1);
    assert_eq!(
        row(&coverage, "a").reasons(),
        [(Reason::OptedOut, 1)].into()
    );
    assert_eq!(
        row(&coverage, "b").reasons(),
        [(Reason::NoFenceDevice, 2)].into()
    );
}

#[test]
fn each_kind_of_failure_counts_the_instances_that_would_wait() {
    let cases: [(Inject, [usize; 3]); 7] = [
        (|_| {}, [0, 0, 0]),
        (|site| site.tag("evacuable", "false"), [0, 0, 0]),
        (|site| site.disk("local:vdb"), [1, 1, 1]),
        (|site| site.devices().external.clear(), [0, 0, 2]),
        (Site::add_ceph_level, [0, 0, 0]),
        (Site::remove_bmc, [0, 2, 0]),
        (|site| site.host("a").storage = Storage::Unknown, [0, 2, 0]),
    ];
    for (number, (inject, waiting)) in cases.into_iter().enumerate() {
        let found = outcomes(&report(inject).hosts);
        assert_eq!(found.map(|it| it.waiting), waiting, "case {number}");
    }
}

#[test]
fn empty_host_has_no_findings_and_observer_has_no_row() {
    let coverage = report(|site| {
        site.input.cloud.servers.drain(..2);
        let mut observer = healthy_host("ctl-1");
        observer.is_compute = false;
        site.input.facts.hosts.insert("ctl-1".to_owned(), observer);
    });
    assert_eq!(row(&coverage, "a").findings, []);
    assert_eq!(coverage.hosts.len(), HOSTS.len());
}

#[test]
fn observe_mode_warns_once_and_shows_what_auto_would_do() {
    let coverage = report(|site| {
        site.input.policy.mode = Mode::Observe;
        site.nfs("4.2", "none");
        for host in site.input.facts.hosts.values_mut() {
            host.safeguards.prevents_autostart = false;
            host.safeguards.requires_mount = false;
        }
    });
    assert_eq!(codes(&coverage.summary.findings), "observe_mode");
    assert_eq!(outcome(&coverage), (Protected, ":".to_owned()));
    assert_eq!(row(&coverage, "a").mode, Mode::Observe);
}

#[test]
fn only_a_missing_agent_is_a_blocker_in_observe_mode() {
    let coverage = report(|site| {
        site.input.policy.mode = Mode::Observe;
        site.remove_bmc();
        site.input.facts.hosts.remove("b");
    });
    let found = blockers(&coverage.hosts);
    let codes: Vec<&str> = found.iter().map(|blocker| &*blocker.code).collect();
    assert_eq!(codes, ["no_agent"]);
    assert!(
        found[0].message.contains("on b.cloud are not watched"),
        "{found:?}"
    );
}

#[test]
fn missing_data_adds_a_warning_and_leaves_instances_protected() {
    let cases: [(&str, Inject); 11] = [
        ("broker_unverified", |site| {
            site.record().broker = None;
            site.record().broker_problem = Some("the account may not purge".into());
        }),
        ("nobody_told", |site| site.input.is_watched = false),
        ("limited_rights", |site| site.deny(Right::Start)),
        ("unused_setting", |site| {
            site.input
                .policy
                .cluster_modes
                .insert("East".into(), Mode::Observe);
        }),
        ("unused_setting", |site| {
            site.input.policy.excluded_projects.insert("a name".into());
        }),
        ("marks_unread", |site| {
            site.input
                .cloud
                .unread_marks
                .insert(MarkSource::Image, "503".into());
        }),
        ("ironic", |site| {
            let cloud = &mut site.input.cloud;
            cloud.catalog = ["baremetal".to_owned()].into();
            cloud.services.push(service("ironic"));
            cloud
                .services
                .iter_mut()
                .for_each(|it| it.may_be_ironic = true);
            cloud.servers.push(Server {
                is_bare_metal: true,
                ..server("ironic", "metal".to_owned())
            });
        }),
        ("capacity_unknown", |site| {
            site.input.cloud.free = Err("403".into());
        }),
        ("capacity_unknown", |site| {
            site.input.cloud.free = Ok(BTreeMap::new());
        }),
        ("capacity_unknown", |site| {
            site.input.cloud.free.as_mut().unwrap().remove("d");
        }),
        ("flavors_hidden", |site| {
            site.input.cloud.servers[0].has_vtpm = None;
        }),
    ];
    for (reason, inject) in cases {
        let summary = report(inject).summary;
        assert_eq!(codes(&summary.findings), reason);
        assert_eq!(
            (summary.instances.protected, summary.instances.unprotected),
            (8, 0)
        );
    }
}

/// A quadratic implementation that searches the host's lists for each instance would take minutes and exceed the test
/// timeout.
#[test]
fn report_for_a_host_with_many_instances_takes_linear_time() {
    let ids = || (0..50_000).map(|number| format!("{number:036}"));
    let coverage = report(|site| {
        site.leave_room(50);
        site.input.cloud.servers = ids().map(|id| server("a", id)).collect();
        site.input.guests = ids().map(|id| guest("a", id)).collect();
    });
    assert_eq!(coverage.summary.instances.protected, 50);
}

/// Puts `a` and `b` into a rack, gives them a Ceph level, and adds an empty fifth host. One host may fail without Ceph.
fn add_rack(site: &mut Site) {
    site.add_ceph_level();
    let (devices, record) = (site.devices().clone(), site.record().clone());
    let monitors = Vec::from_iter(record.ceph_monitors.iter().map(ToString::to_string));
    site.stored.hosts.insert("b".into(), record);
    let input = &mut site.input;
    input.facts.devices.insert("b".into(), devices);
    input
        .guests
        .iter_mut()
        .for_each(|it| it.rbd_monitors.clone_from(&monitors));
    input.facts.hosts.insert("e".into(), healthy_host("e"));
    input.cloud.services.push(service("e"));
    input.cloud.free.as_mut().unwrap().insert(
        "e".into(),
        Resources {
            cpus: 4,
            memory_mb: 8192,
        },
    );
    input.policy.mass_failure_hosts = 1;
    for host in ["a", "b"] {
        site.host(host).domains.push("rack=r1".into());
    }
}

#[test]
fn the_loss_of_a_rack_is_judged_by_ceph_the_limits_and_the_room() {
    let check = |expected: &[(Reason, usize)], change: &dyn Fn(&mut Site)| {
        let coverage = report(|site| {
            add_rack(site);
            change(site);
        });
        let [rack] = &coverage.summary.domains[..] else {
            panic!("{:?}", coverage.summary)
        };
        assert_eq!(Vec::from_iter(rack.reasons.clone()), expected);
        assert_eq!(rack.recovered + rack.waiting, 2 * rack.hosts);
    };
    let add_to_rack = |site: &mut Site, name: &str| {
        let controller = Host {
            is_compute: false,
            domains: vec!["rack=r1".into()],
            ..healthy_host(name)
        };
        site.input.facts.hosts.insert(name.into(), controller);
    };
    check(&[], &|_| {});
    check(&[], &|site| site.input.policy.power_offs_per_hour = 1);
    check(&[(Reason::PowerOffLimit, 2)], &|site| {
        site.input.policy.power_offs_per_hour = 1;
        site.input.policy.mass_failure_hosts = 2;
        // With outlets instead of Ceph, nothing shows that the hosts are gone.
        for name in ["a", "b"] {
            let devices = site.input.facts.devices.get_mut(name).unwrap();
            devices.storage = None;
            devices.levels.push("pdu".into());
            devices.external.push("pdu".into());
            let verified = &mut site.stored.hosts.get_mut(name).unwrap().verified;
            verified.insert("pdu".into(), verified["bmc"].clone());
        }
    });
    check(&[(Reason::NoCapacityEstimated, 1)], &|site| {
        site.input
            .cloud
            .free
            .as_mut()
            .unwrap()
            .insert("e".into(), SIZE);
    });
    check(&[(Reason::MassFailure, 6)], &|site| {
        site.host("c").domains.push("rack=r1".into());
    });
    check(&[(Reason::MassFailure, 2)], &|site| {
        site.devices().storage = None;
    });
    check(&[(Reason::OwnHost, 4)], &|site| add_to_rack(site, "ctl-1"));
    check(&[(Reason::NoStorageObserver, 4)], &|site| {
        add_to_rack(site, "ctl-2");
    });
}

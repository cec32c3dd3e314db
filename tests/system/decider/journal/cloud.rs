//! Simulates a leader for the command tests. It runs the real decision logic and journal against five scripted hosts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use ha_decider::daemon::PreviewPublisher;
use ha_decider::journal::DeciderStatus;
use ha_decider_core::{
    Access, Action, Decider, Devices, Facts, Failure, FailureKind, Gateway, Guest, GuestDevices,
    GuestState, Heartbeat, Host, Hosting, Inventory, LevelCheck, Mode, Outcome, Policy, Power,
    Preflight, Reply, Request, Server, Service, State, Storage, Survey, step,
};
use tokio::task::JoinHandle;

use super::*;
use crate::support::store::{EPOCH, reading_of};

/// The name of each host's only instance, with control characters that a malicious tenant could choose.
const INSTANCE_NAME: &str = "web\u{1b}[2J\n🔥";

/// A simulated cloud with the hosts `node-1.example` to `node-5.example`. The first four hosts have a fence device,
/// which refuses every power-off request.
pub(crate) struct Cloud {
    world: Arc<Mutex<World>>,
    leader: JoinHandle<()>,
}

struct World {
    hosts: BTreeMap<String, Host>,
    services: BTreeMap<String, Service>,
}

fn name(node: u8) -> String {
    format!("node-{node}.example")
}

impl Cloud {
    pub(crate) async fn start(scratch: &Scratch, mode: Mode) -> Cloud {
        let policy = Policy {
            domain_grace: Policy::default().grace,
            mode,
            grace: Duration::ZERO,
            startup: Duration::ZERO,
            cancel_after: Duration::ZERO,
            ..Policy::default()
        };
        let readings = Vec::from_iter((1..=5).map(|node| reading_of(&name(node), EPOCH, 1)));
        scratch.open().await.store(&readings).await.unwrap();
        let journal = journal(&scratch.url);
        let status = DeciderStatus {
            mode: policy.mode,
            cluster_modes: BTreeMap::new(),
            is_stopped: false,
            missing: Vec::new(),
            hosts_in_shared_outage: 0,
            blockers: Vec::new(),
        };
        journal.announce("ctl-1", &status).await.unwrap();
        acquire(&journal).await.unwrap();
        let world = Arc::new(Mutex::new(World {
            hosts: (1..=5).map(|node| (name(node), healthy())).collect(),
            services: (1..=5).map(|node| (name(node), service(node))).collect(),
        }));
        let leader = tokio::spawn(lead(journal, policy, status, Arc::clone(&world)));
        Cloud { world, leader }
    }

    pub(crate) fn lose_storage(&self, node: u8) {
        self.change(node, |host| {
            host.gateways[0].up_since = None;
            host.storage = Storage::Lost {
                since: ago(40),
                rounds: 40,
                is_doubtful: false,
            };
        });
    }

    pub(crate) fn power_off(&self, node: u8) {
        self.change(node, |host| {
            host.heartbeat = Heartbeat::Silent { since: ago(20) };
            host.storage = Storage::Unknown;
        });
    }

    pub(crate) fn heal(&self, node: u8) {
        self.change(node, |host| *host = healthy());
    }

    /// Stops the leader's loop, to simulate a hung decider.
    pub(crate) async fn freeze(&mut self) {
        self.leader.abort();
        assert!((&mut self.leader).await.unwrap_err().is_cancelled());
    }

    fn change(&self, node: u8, change: impl FnOnce(&mut Host)) {
        let mut world = self.world.lock().unwrap();
        change(world.hosts.get_mut(&name(node)).unwrap());
    }
}

impl Drop for Cloud {
    fn drop(&mut self) {
        self.leader.abort();
    }
}

fn healthy() -> Host {
    Host {
        read_at: clock::utc(),
        cluster: String::new(),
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
        safeguards: ha_decider_core::Safeguards {
            prevents_autostart: true,
            requires_mount: true,
        },
        late_since: None,
        storage: Storage::Reachable { since: ago(3600) },
        ceph_monitors: Vec::new(),
        ceph_sources: Vec::new(),
        lost_storage: Vec::new(),
        gateways: vec![Gateway {
            address: "192.0.2.1".to_owned(),
            up_since: Some(ago(3600)),
            ..Gateway::default()
        }],
        probes: Vec::new(),
        hosting: Hosting::default(),
    }
}

fn service(node: u8) -> Service {
    Service {
        id: name(node),
        host: name(node),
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

async fn lead(journal: Journal, policy: Policy, status: DeciderStatus, world: Arc<Mutex<World>>) {
    let devices = Devices {
        levels: vec!["bmc".to_owned()],
        external: Vec::new(),
        has_kdump: false,
        has_ceph: false,
        storage: None,
    };
    let devices = BTreeMap::from_iter((1..=4).map(|node| (name(node), devices.clone())));
    let mut state = State::restore(journal.load(1).await.unwrap());
    let (mut replies, continuous_since) = (Vec::new(), ago(3600));
    let mut publisher = PreviewPublisher::default();
    loop {
        tokio::time::sleep(Duration::from_millis(50)).await;
        journal.announce("ctl-1", &status).await.unwrap();
        let lease = journal.renew(1, EFFECT).await.unwrap().lease;
        let commands = journal.pending_commands().await.unwrap();
        let mut hosts = world.lock().unwrap().hosts.clone();
        let now = clock::utc();
        hosts.values_mut().for_each(|host| host.read_at = now);
        let decider = Decider {
            host: "ctl-1".to_owned(),
            lease: Some(lease),
            standbys: Vec::new(),
            read_at: now,
            continuous_since,
            is_stopped: false,
            has_nova: true,
            fenced_copies: Default::default(),
            brokers: Vec::new(),
            powered_off: Default::default(),
        };
        let facts = Facts {
            decider,
            hosts,
            devices: devices.clone(),
            replies,
            commands,
        };
        let decision = step(&policy, state, &facts, now);
        journal.commit(1, &decision.report).await.unwrap();
        publisher
            .publish(&journal, 1, decision.report.previews)
            .await;
        state = decision.state;
        let reply = |request: &Request| Reply {
            id: request.id,
            result: world.lock().unwrap().execute(request),
        };
        replies = decision.actions.iter().map(reply).collect();
    }
}

impl World {
    fn execute(&mut self, request: &Request) -> Result<Outcome, Failure> {
        let service = self.services.get_mut(&request.host);
        match (&request.action, service) {
            (Action::ListServices, _) => return Ok(Outcome::Services(self.services.clone())),
            (Action::Survey { .. }, _) => return Ok(Outcome::Survey(self.survey(&request.host))),
            (Action::CheckRights { samples }, _) => {
                return Ok(Outcome::Preflight(Preflight {
                    rights: samples
                        .keys()
                        .map(|right| (*right, Access::Granted))
                        .collect(),
                    groups: Ok(BTreeMap::new()),
                }));
            }
            (Action::CheckDevices, _) => {
                return Ok(Outcome::Devices(vec![LevelCheck {
                    outlets_off: Vec::new(),
                    level: "bmc".to_owned(),
                    power: Ok(Power::On),
                    system_uuid: None,
                    ceph: None,
                    log: None,
                }]));
            }
            (Action::Disable { reason, .. }, Some(service)) => {
                (service.is_enabled, service.disabled_reason) = (false, Some(reason.clone()));
            }
            (Action::ForceDown { is_down, .. }, Some(service)) => {
                (service.is_forced_down, service.is_up) = (*is_down, !is_down);
            }
            _ => {
                return Err(Failure {
                    kind: FailureKind::Refused,
                    message: "refused by the test".to_owned(),
                });
            }
        }
        Ok(Outcome::Done)
    }

    fn survey(&self, host: &str) -> Survey {
        let id = format!("00000000-0000-0000-0000-00000000000{}", &host[5..6]);
        let server = Server {
            id: id.clone(),
            name: INSTANCE_NAME.to_owned(),
            host: Some(host.to_owned()),
            vm_state: "active".to_owned(),
            ..Server::default()
        };
        let guest = Guest {
            has_crashed: false,
            ran_until: None,
            instance: id,
            host: host.to_owned(),
            state: GuestState::Running,
            is_current: self.hosts[host].heartbeat == Heartbeat::Alive,
            since: UtcTime::from_unix_micros(0),
            disks: Some(vec!["rbd:vms".to_owned()]),
            rbd_monitors: Vec::new(),
            rbd_fsids: Vec::new(),
            starts_on_boot: false,
            nova_storage: None,
            devices: GuestDevices::default(),
        };
        let inventory = Inventory {
            servers: vec![server],
            migrations: Vec::new(),
        };
        Survey {
            nova: Some(inventory),
            guests: vec![guest],
            polled_at: BTreeMap::new(),
        }
    }
}

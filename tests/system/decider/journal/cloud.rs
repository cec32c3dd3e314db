//! Simulates a leader for the command tests. It runs the real decision logic and journal against five scripted hosts
//! and the demo's Nova.

use std::collections::BTreeMap;
use std::iter;
use std::sync::{Arc, Mutex};

use ceilometer_ha::standalone::demo::{self, Instance, SharedCloud, serve_nova};
use ha_decider::daemon::PreviewPublisher;
use ha_decider::journal::DeciderStatus;
use ha_decider::nova::Nova;
use ha_decider_core::{
    Action, Decider, Devices, Facts, Failure, FailureKind, Gateway, Guest, GuestDevices,
    GuestState, Heartbeat, Host, Hosting, LevelCheck, Mode, Outcome, Policy, Power, Reply, Request,
    State, Storage, Survey, step,
};
use tokio::task::{JoinHandle, JoinSet};

use super::*;
use crate::decider::openstack::client;
use crate::support::LIMIT;
use crate::support::store::{EPOCH, reading_of};

/// The name of each host's only instance, with control characters that a malicious tenant could choose.
const INSTANCE_NAME: &str = "web\u{1b}[2J\n🔥";

/// A simulated cloud with the hosts `node-1.example` to `node-5.example`. The first four hosts have a fence device,
/// which refuses every power-off request.
pub(crate) struct Cloud {
    /// Another connection of the leader.
    pub(crate) journal: Journal,
    names: Vec<String>,
    hosts: Hosts,
    nova_cloud: SharedCloud,
    leader: JoinHandle<()>,
}

/// The evidence about each host.
type Hosts = Arc<Mutex<BTreeMap<String, Host>>>;

fn name(node: u8) -> String {
    format!("node-{node}.example")
}

fn instance_on(host: &str) -> Instance {
    // A host with a name of its own is the first.
    let node = host.strip_prefix("node-").map_or("1", |rest| &rest[..1]);
    Instance {
        id: format!("00000000-0000-0000-0000-00000000000{node}"),
        ..Instance::new(INSTANCE_NAME, host)
    }
}

impl Cloud {
    pub(crate) async fn start(scratch: &Scratch, mode: Mode) -> Cloud {
        Cloud::with_first_host(scratch, Cloud::policy(mode), &name(1)).await
    }

    /// A policy under which a single host's failure waits for nothing.
    pub(crate) fn policy(mode: Mode) -> Policy {
        Policy {
            domain_grace: Policy::default().grace,
            mode,
            grace: Duration::ZERO,
            startup: Duration::ZERO,
            cancel_after: Duration::ZERO,
            ..Policy::default()
        }
    }

    pub(crate) async fn with_first_host(scratch: &Scratch, policy: Policy, first: &str) -> Cloud {
        let names = Vec::from_iter(iter::once(first.to_owned()).chain((2..=5).map(name)));
        let readings = Vec::from_iter(names.iter().map(|name| reading_of(name, EPOCH, 1)));
        scratch.open().await.store(&readings).await.unwrap();
        let journal = journal(&scratch.url);
        let status = DeciderStatus {
            mode: policy.mode,
            cluster_modes: BTreeMap::new(),
            is_stopped: false,
            missing: Vec::new(),
            hosts_in_shared_outage: 0,
            guests: None,
            left_disabled: Vec::new(),
            lost_standbys: Vec::new(),
            is_coverage_outdated: false,
            blockers: Vec::new(),
        };
        journal.announce("ctl-1", &status).await.unwrap();
        acquire(&journal).await.unwrap();
        let instances = names.iter().map(|host| instance_on(host)).collect();
        let nova_cloud = SharedCloud::new(demo::Cloud::new(&names, instances, clock::utc()));
        let nova = client(&serve_nova(nova_cloud.clone()).await.unwrap(), LIMIT);
        let hosts = names.iter().map(|host| (host.clone(), healthy())).collect();
        let hosts = Arc::new(Mutex::new(hosts));
        let sibling = journal.sibling(&scratch.url).unwrap();
        let leader = tokio::spawn(lead(journal, policy, status, Arc::clone(&hosts), nova));
        Cloud {
            journal: sibling,
            names,
            hosts,
            nova_cloud,
            leader,
        }
    }

    pub(crate) fn lose_storage(&self, node: u8) {
        self.change(node, |host| {
            host.gateways[0].up_since = None;
            host.storage = Storage::Lost {
                since: ago(40),
                rounds: 40,
            };
        });
    }

    pub(crate) fn power_off(&self, node: u8) {
        self.nova_cloud.lock().set_power(self.name(node), false);
        self.change(node, |host| {
            // Nova's last report must not be newer, or only the agent would seem to be down.
            host.heartbeat = Heartbeat::Silent { since: ago(0) };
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

    fn name(&self, node: u8) -> &str {
        &self.names[usize::from(node) - 1]
    }

    fn change(&self, node: u8, change: impl FnOnce(&mut Host)) {
        let mut hosts = self.hosts.lock().unwrap();
        change(hosts.get_mut(self.name(node)).unwrap());
    }
}

impl Drop for Cloud {
    fn drop(&mut self) {
        self.leader.abort();
    }
}

fn healthy() -> Host {
    Host {
        do_only_probes_fail: false,
        announcement: None,
        uses_shared_secret: false,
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
        nova_report_interval: None,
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

async fn lead(
    journal: Journal,
    policy: Policy,
    status: DeciderStatus,
    shared_hosts: Hosts,
    nova: Nova,
) {
    let devices = Devices {
        levels: vec!["bmc".to_owned()],
        external: Vec::new(),
        has_kdump: false,
        has_ceph: false,
        storage: None,
    };
    let mut devices = BTreeMap::from_iter(
        shared_hosts
            .lock()
            .unwrap()
            .keys()
            .map(|host| (host.clone(), devices.clone())),
    );
    devices.remove(&name(5));
    let mut state = State::restore(journal.load(1).await.unwrap());
    let continuous_since = ago(3600);
    let nova = Arc::new(nova);
    // Requests run beside the loop, because Nova blocks one that disables a host which has just lost its power.
    let mut requests = JoinSet::new();
    let mut publisher = PreviewPublisher::default();
    loop {
        tokio::time::sleep(Duration::from_millis(50)).await;
        journal.announce("ctl-1", &status).await.unwrap();
        let lease = journal.renew(1, EFFECT).await.unwrap().lease;
        let commands = journal.pending_commands().await.unwrap();
        let mut hosts = shared_hosts.lock().unwrap().clone();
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
        let replies = iter::from_fn(|| requests.try_join_next())
            .map(Result::unwrap)
            .collect();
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
        for request in decision.actions {
            let nova = Arc::clone(&nova);
            let hosts = facts.hosts.clone();
            requests.spawn(async move {
                Reply {
                    id: request.id,
                    result: execute(&request, &nova, &hosts).await,
                }
            });
        }
    }
}

/// Refuses every effect but those on a service, so that an incident stays in its phase until an operator acts.
async fn execute(
    request: &Request,
    nova: &Nova,
    hosts: &BTreeMap<String, Host>,
) -> Result<Outcome, Failure> {
    let host = &request.host;
    Ok(match &request.action {
        Action::ListServices => {
            let services = nova.services().await?.into_iter();
            Outcome::Services(
                services
                    .map(|service| (service.host.clone(), service))
                    .collect(),
            )
        }
        Action::Survey {
            instances, traced, ..
        } => Outcome::Survey(Survey {
            nova: Some(nova.inventory(host, instances, traced).await?),
            guests: vec![guest_on(host, &hosts[host])],
            polled_at: BTreeMap::new(),
        }),
        Action::CheckRights { samples } => Outcome::Preflight(nova.preflight(samples).await),
        Action::CheckDevices => Outcome::Devices(vec![LevelCheck {
            slowness: None,
            outlets_off: Vec::new(),
            level: "bmc".to_owned(),
            power: Ok(Power::On),
            system_uuid: None,
            ceph: None,
            log: None,
        }]),
        Action::Disable { service, reason } => {
            nova.disable(service, reason).await?;
            Outcome::Done
        }
        Action::ForceDown { service, is_down } => {
            nova.force_down(service, *is_down).await?;
            Outcome::Done
        }
        _ => {
            return Err(Failure {
                kind: FailureKind::Refused,
                message: "refused by the test".to_owned(),
            });
        }
    })
}

fn guest_on(host: &str, evidence: &Host) -> Guest {
    Guest {
        has_crashed: false,
        has_stopped_itself: false,
        is_hung: false,
        ran_until: None,
        instance: instance_on(host).id,
        host: host.to_owned(),
        state: GuestState::Running,
        is_current: evidence.heartbeat == Heartbeat::Alive,
        since: UtcTime::from_unix_micros(0),
        disks: Some(vec!["rbd:vms".to_owned()]),
        rbd_monitors: Vec::new(),
        rbd_fsids: Vec::new(),
        starts_on_boot: false,
        nova_storage: None,
        devices: GuestDevices::default(),
    }
}

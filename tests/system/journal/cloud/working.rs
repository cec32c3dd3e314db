//! A variant of the scripted cloud whose fence devices and Nova work, so that a failover can run to its end.

use ceilometer_ha::decider::Migration;

use super::*;

/// The instances of `node-1`, with their UUIDs and new hosts. The last one is opted out.
const INSTANCES: [(&str, &str, u8); 4] = [
    ("db-1", "3f2a9c1e-5b7d-4e08-9a41-6c0d2e8f7b13", 2),
    ("web-1", "8d41e6b0-2c9f-4a75-b3e2-91f07a5c4d68", 3),
    ("web-2", "c7095fd3-84a1-46be-8f20-5e3b1d9a0c47", 4),
    ("ci-runner", "e1b84a72-6d30-49cf-a5d8-27c4f90b3e5a", 1),
];

/// How long an evacuation takes, per position in `INSTANCES`.
const REBUILD_SECONDS: f64 = 2.0;

/// The state of `node-1`'s power and evacuations.
#[derive(Default)]
pub(super) struct Equipment {
    is_off: bool,
    requested_at: BTreeMap<String, UtcTime>,
    /// For how long an evacuated guest seems to have run when it appears, which shortens the wait for it.
    head_start: f64,
}

impl Cloud {
    /// Starts a cloud in `auto` mode. Unless `is_real_time`, the grace period lasts 10 minutes, so that a slow
    /// browser cannot miss it, and the wait for guests is shorter.
    pub(crate) async fn start_working(scratch: &Scratch, is_real_time: bool) -> Cloud {
        let (grace, head_start) = if is_real_time { (30, 0.0) } else { (600, 26.0) };
        let policy = Policy {
            mode: Mode::Auto,
            grace: Duration::from_secs(grace),
            ..Policy::default()
        };
        let equipment = Equipment {
            head_start,
            ..Equipment::default()
        };
        Cloud::start_with(scratch, policy, Some(equipment)).await
    }

    /// Makes `node-1` report that it lost its storage this many seconds ago.
    pub(crate) fn cut_storage(&self, seconds: u32) {
        self.change(1, |host| {
            host.gateways[0].up_since = None;
            host.storage = Storage::Lost {
                since: ago(seconds),
                rounds: 3,
                is_doubtful: false,
            };
        });
    }
}

impl World {
    /// The outcome of a request, if working equipment answers it differently.
    pub(super) fn operate(&mut self, request: &Request) -> Option<Outcome> {
        let equipment = self.equipment.as_mut()?;
        let host = self.hosts.get_mut(&request.host)?;
        match &request.action {
            Action::Survey { .. } => return Some(Outcome::Survey(equipment.survey(host))),
            Action::PowerStatus { .. } if equipment.is_off => {
                return Some(Outcome::Power(Power::Off));
            }
            Action::PowerStatus { .. } => return Some(Outcome::Power(Power::On)),
            Action::PowerOff { .. } => {
                equipment.is_off = true;
                host.heartbeat = Heartbeat::Silent {
                    since: clock::utc(),
                };
                host.storage = Storage::Unknown;
            }
            Action::PowerOn { .. } => (equipment.is_off, *host) = (false, healthy()),
            Action::Evacuate { instance } => {
                equipment
                    .requested_at
                    .insert(instance.clone(), clock::utc());
            }
            Action::Enable { .. } => {
                let service = self.services.get_mut(&request.host)?;
                (service.is_enabled, service.disabled_reason) = (true, None);
            }
            _ => return None,
        }
        Some(Outcome::Done)
    }
}

impl Equipment {
    fn survey(&self, host: &Host) -> Survey {
        let (mut nova, mut guests) = (Inventory::default(), Vec::new());
        for (number, (label, id, target)) in (1u32..).zip(INSTANCES) {
            let requested_at = self.requested_at.get(id);
            let running_for = requested_at
                .map(|at| clock::utc().seconds_since(*at) - REBUILD_SECONDS * f64::from(number))
                .filter(|seconds| *seconds >= 0.0);
            let place = name(running_for.map_or(1, |_| target));
            nova.servers.push(Server {
                id: id.to_owned(),
                name: label.to_owned(),
                host: Some(place.clone()),
                vm_state: "active".to_owned(),
                metadata: [("HA_Enabled".to_owned(), (target != 1).to_string())].into(),
                ..Server::default()
            });
            nova.migrations.extend(requested_at.map(|_| Migration {
                id: number.into(),
                instance: id.to_owned(),
                kind: "evacuation".to_owned(),
                status: running_for.map_or("accepted", |_| "completed").to_owned(),
                source: Some(name(1)),
                destination: Some(name(target)),
            }));
            guests.push(Guest {
                instance: id.to_owned(),
                host: place,
                state: GuestState::Running,
                is_current: running_for.is_some() || host.heartbeat == Heartbeat::Alive,
                since: clock::utc().before(running_for.map_or(3600.0, |it| it + self.head_start)),
                disks: Some(vec!["rbd:vms".to_owned()]),
                rbd_monitors: Vec::new(),
            });
        }
        Survey {
            nova: Some(nova),
            guests,
        }
    }
}

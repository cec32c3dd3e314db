//! Tests each condition of the start guard and of the check before a fence on its own.
//!
//! The conditions back each other up, so a scenario often passes without one of them.

mod fence_check;
mod start_guard;

use std::collections::{BTreeMap, BTreeSet};

use ha_model::UtcTime;

use super::judge::verdict;
use super::memory::host_memory::HostMemory;
use super::memory::requests::{Finished, Requests};
use super::memory::services::Services;
use super::survey::host_instances::{Fences, HostInstances};
use super::turn::{Outbox, Turn};
use super::*;

const NOW: UtcTime = UtcTime::from_unix_micros(1_800_000_000_000_000);

/// A change of the situation.
type Change = fn(&mut Situation);

/// What the decider knows while it handles `n1`.
struct Situation {
    case: Case,
    incident: Incident,
    memory: HostMemory,
    /// The list of guests that the agent of `n1` has just returned.
    agent_list: Option<GuestList>,
    /// The records of the other hosts.
    stored: Stored,
    /// The other hosts that have an agent.
    agents: BTreeMap<String, Host>,
    services: Services,
    /// None if Nova has not answered the survey.
    server: Option<Server>,
    migrations: Vec<Migration>,
    guests: Vec<Guest>,
    polled_at: BTreeMap<String, UtcTime>,
}

impl Situation {
    /// `n1` lost its power 100 s ago, and all gates are open. Nova has `vm` on it. `n2` is healthy, and `n3` has a Nova
    /// service but no agent.
    fn after_a_power_loss() -> Situation {
        let services = ["n1", "n2", "n3"].map(|name| (name.to_owned(), service(name)));
        let mut known = Services::default();
        known.by_host = services.into();
        known.listing = Some(Listing {
            id: 1,
            sent_at: NOW,
            at: NOW,
        });
        Situation {
            case: powered_off_host(),
            incident: Incident {
                id: 1,
                host: "n1".to_owned(),
                phase: Phase::Fencing,
                failed_at: NOW.before(100.0),
                phase_since: NOW.before(10.0),
                ..Incident::default()
            },
            memory: HostMemory::default(),
            agent_list: None,
            stored: Stored::default(),
            agents: [("n2".to_owned(), Host::default())].into(),
            services: known,
            server: Some(Server {
                id: "vm".to_owned(),
                host: Some("n1".to_owned()),
                vm_state: VmState::Active,
                ..Server::default()
            }),
            migrations: Vec::new(),
            guests: Vec::new(),
            polled_at: BTreeMap::new(),
        }
    }

    fn server(&mut self) -> &mut Server {
        self.server.as_mut().unwrap()
    }

    fn service(&mut self, host: &str) -> &mut Service {
        &mut self.services.by_host.get_mut(host).unwrap().service
    }

    /// The incident's record of `vm`.
    fn instance(&mut self) -> &mut Instance {
        self.incident.instances.entry("vm".to_owned()).or_default()
    }

    /// Lets a host report that `vm` is running.
    fn runs_on(&mut self, host: &str) {
        self.guests.push(Guest {
            instance: "vm".to_owned(),
            host: host.to_owned(),
            is_current: true,
            ..Guest::default()
        });
    }

    /// Adds migration 7 of `vm` from `n1`.
    fn migrates(&mut self, kind: &str, status: &str, destination: &str) {
        self.migrations.push(Migration {
            id: 7,
            instance: "vm".to_owned(),
            kind: kind.to_owned(),
            status: status.to_owned(),
            source: Some("n1".to_owned()),
            destination: Some(destination.to_owned()),
            created_at: None,
            updated_at: None,
        });
    }

    fn turn<T>(mut self, check: impl FnOnce(&mut Turn<'_>, &mut Incident) -> T) -> T {
        let survey = self.server.map(|server| Survey {
            nova: Some(Inventory {
                servers: vec![server],
                migrations: self.migrations,
            }),
            guests: self.guests,
            polled_at: self.polled_at,
        });
        if let Some(survey) = survey.clone() {
            let request = Action::Survey {
                nova_host: None,
                instances: Vec::new(),
                traced: Vec::new(),
                resizes_since: None,
            };
            self.memory
                .reads
                .record(request, answer(Outcome::Survey(survey)));
        }
        if let Some(list) = self.agent_list {
            self.memory
                .reads
                .record(Action::ListGuests, answer(Outcome::Guests(list)));
        }
        self.case.nova.listing = self.services.listing;
        self.case.nova.history = self.services.by_host.get("n1").cloned();
        let facts = Facts {
            decider: self.case.decider.clone(),
            hosts: self.agents,
            devices: BTreeMap::new(),
            replies: Vec::new(),
            commands: Vec::new(),
        };
        let policy = Policy::default();
        let hosting = Hosting::default();
        let mut requests = Requests::default();
        let mut turn = Turn {
            finding: verdict::find(&self.case),
            timer: self.case.timer(),
            case: self.case,
            memory: Box::new(self.memory),
            facts: &facts,
            services: &self.services,
            surveyed: HostInstances::new(
                "n1",
                &hosting,
                survey.as_ref(),
                None,
                &policy,
                &self.services,
                Fences::of(&self.stored),
            ),
            stored_incident: None,
            last_inherited_incident: 0,
            other_incidents: &self.stored.incidents,
            fleet: &mut FleetRecord::default(),
            is_inherited: false,
            outbox: Outbox::new(&mut requests, seconds(10)),
        };
        check(&mut turn, &mut self.incident)
    }
}

fn powered_off_host() -> Case {
    let since = NOW.before(100.0);
    let host = Host {
        read_at: NOW,
        is_compute: true,
        heartbeat: Heartbeat::Silent { since },
        boot_id: Some("first".to_owned()),
        ..Host::default()
    };
    let mut record = HostRecord::default();
    record.verify("bmc", &host, None, since);
    Case {
        at: NOW,
        policy: Policy {
            mode: Mode::Auto,
            ..Policy::default()
        },
        decider: Decider {
            host: "c1".to_owned(),
            lease: Some(Lease {
                token: 1,
                settled_at: since,
            }),
            standbys: Vec::new(),
            read_at: NOW,
            continuous_since: NOW.before(3600.0),
            is_stopped: false,
            has_nova: true,
            powered_off: BTreeSet::new(),
            fenced_copies: Default::default(),
            brokers: Vec::new(),
        },
        name: "n1".to_owned(),
        host,
        devices: Devices {
            levels: vec!["bmc".to_owned()],
            ..Devices::default()
        },
        record,
        peers: Peers {
            cluster_size: 6,
            failed: 1,
            ..Peers::default()
        },
        nova: NovaView {
            targets: 2,
            ..NovaView::default()
        },
        power: Some(Power::Off),
        powered_at: None,
        crash: None,
        answered_at: None,
        unreachable_for: seconds(100),
        impact: Some(FenceImpact {
            instances: 1,
            recoverable: 1,
            ..FenceImpact::default()
        }),
        misplaced: 0,
        ceph_clients: CephClients::Unknown,
        is_gone: false,
        kdump: KdumpWait::Over,
        pause: None,
        auto_since: None,
        incident: None,
    }
}

fn service(host: &str) -> History {
    let service = Service {
        masakari: None,
        id: host.to_owned(),
        host: host.to_owned(),
        is_enabled: true,
        disabled_reason: None,
        is_forced_down: false,
        is_up: true,
        updated_at: None,
        zone: None,
        may_be_ironic: false,
        aggregates: BTreeSet::new(),
    };
    History::new(&service, NOW)
}

/// A read that has just succeeded.
fn answer<T>(value: T) -> Finished<T> {
    Finished {
        id: 1,
        sent_at: NOW,
        at: NOW,
        result: Ok(value),
    }
}

/// Asserts the outcome of the situation that `base` produces, and that of each single change to it.
#[track_caller]
fn assert_outcomes<T: PartialEq + std::fmt::Debug>(
    outcome: fn(Situation) -> T,
    base: Change,
    expected: &T,
    changes: &[(&str, Change, T)],
) {
    let after = |change: Change| {
        let mut situation = Situation::after_a_power_loss();
        base(&mut situation);
        change(&mut situation);
        outcome(situation)
    };
    assert_eq!(after(|_| {}), *expected, "without a change");
    for (name, change, expected) in changes {
        assert_eq!(after(*change), *expected, "{name}");
    }
}

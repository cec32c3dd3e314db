//! Checks the Nova behaviour that a failover relies on. Both a real Nova and the demo's simulated Nova must pass these
//! checks.

use std::time::Duration;

use ha_decider::nova::Nova;
use ha_decider_core::FailureKind::{Refused, Unknown};
use ha_decider_core::coverage::samples;
use ha_decider_core::{Access, Inventory, Policy, Right, Service, VmState};
use ha_support::clock;

use super::{UNUSED_ID, assert_fails, client};
use crate::support::LIMIT;

/// The cloud under test, with the hosts `node-1` to `node-3`. Each instance is named `from HOST` and has the metadata
/// `born=HOST`.
pub(super) struct Subject<'a> {
    pub(super) clouds_yaml: String,
    /// The IDs of three active instances on `node-1`.
    pub(super) instances: [String; 3],
    /// The ID of a stopped instance on `node-2`.
    pub(super) stopped: String,
    /// Kills or starts the nova-compute of `node-1`.
    pub(super) set_running: &'a dyn Fn(bool),
}

impl Subject<'_> {
    pub(super) async fn check(&self) {
        let nova = client(&self.clouds_yaml, LIMIT);
        self.lists_instances(&nova).await;
        self.lists_the_cloud(&nova).await;
        self.starts_an_instance(&nova).await;
        self.takes_a_host_out_of_service(&nova).await;
        self.evacuates(&nova).await;
        self.takes_the_host_back(&nova).await;
    }

    async fn lists_instances(&self, nova: &Nova) {
        let instances = &self.instances;
        let further = [&self.stopped, UNUSED_ID, "detail", &instances[0]].map(str::to_owned);
        let inventory = nova.inventory("node-1", &further, instances).await.unwrap();
        assert_eq!(inventory.servers.len(), 4);
        assert_eq!(inventory.migrations, []);
        for server in inventory.servers {
            let (host, state) = if instances.contains(&server.id) {
                ("node-1", "active")
            } else {
                ("node-2", "stopped")
            };
            assert_eq!(server.host.as_deref(), Some(host));
            assert_eq!(server.name, format!("from {host}"));
            assert_eq!(server.metadata["born"], host);
            assert_eq!((server.vm_state, server.task_state), (state.into(), None));
            assert_eq!(server.evacuation_started_at, None);
        }
    }

    async fn lists_the_cloud(&self, nova: &Nova) {
        let cloud = nova.cloud().await.unwrap();
        let preflight = nova
            .preflight(&samples(&cloud, &[], &Policy::default()))
            .await;
        assert_eq!((cloud.services.len(), cloud.servers.len()), (3, 4));
        let (size, free) = (cloud.servers[0].size, cloud.free.unwrap());
        assert!(size.memory_mb > 0 && !cloud.servers[0].is_unlaunched);
        let difference = free["node-3"].memory_mb - free["node-1"].memory_mb;
        assert_eq!(difference, 3 * size.memory_mb);
        let granted = [
            Right::Services,
            Right::Evacuate,
            Right::Start,
            Right::Actions,
        ]
        .map(|it| (it, Access::Granted));
        assert_eq!(preflight.rights, granted.into());
        assert_eq!(preflight.groups, Ok([].into()));
    }

    async fn starts_an_instance(&self, nova: &Nova) {
        assert_fails(nova.start(&self.instances[0]).await, Refused, "409");
        nova.start(&self.stopped).await.unwrap();
        let is_active = |it: &Inventory| it.servers[0].vm_state == VmState::Active;
        wait_for(nova, "node-2", &[], is_active).await;
    }

    async fn takes_a_host_out_of_service(&self, nova: &Nova) {
        let id = service(nova).await.id;
        nova.disable(&id, &"\u{e9}".repeat(300)).await.unwrap();
        let disabled = service(nova).await;
        assert_eq!(disabled.disabled_reason, Some("\u{e9}".repeat(255)));
        nova.enable(&id).await.unwrap();
        let healthy = service(nova).await;
        assert!(healthy.is_enabled && healthy.is_up && !healthy.is_forced_down);
        assert!(healthy.updated_at.is_some() && healthy.disabled_reason.is_none());

        (self.set_running)(false);
        let refusal = nova.evacuate(&self.instances[0], None).await;
        assert_fails(refusal, Refused, "still in use");
        // Nova stores the change, and then waits for the dead host.
        let short_timeout = client(&self.clouds_yaml, Duration::from_secs(4));
        assert_fails(
            short_timeout.disable(&id, "dead").await,
            Unknown,
            "timed out",
        );
        nova.force_down(&id, true).await.unwrap();
        let dead = service(nova).await;
        assert!(!dead.is_enabled && !dead.is_up && dead.is_forced_down);
        assert_eq!(dead.disabled_reason.as_deref(), Some("dead"));
    }

    async fn evacuates(&self, nova: &Nova) {
        for id in &self.instances {
            nova.evacuate(id, None).await.unwrap();
        }
        let inventory = wait_for(nova, "node-1", &self.instances, |inventory| {
            let mut servers = inventory.servers.iter();
            servers.all(|it| it.host.as_deref() != Some("node-1") && it.task_state.is_none())
                && statuses(inventory) == ["done"; 3]
        });
        let inventory = inventory.await;
        assert_eq!(inventory.servers.len(), 3);
        for server in inventory.servers {
            let mut migrations = inventory.migrations.iter();
            let migration = migrations.find(|it| it.instance == server.id).unwrap();
            assert_eq!(migration.kind, "evacuation");
            assert_eq!(migration.source.as_deref(), Some("node-1"));
            assert_eq!(migration.destination, server.host);
            assert_eq!(server.vm_state, VmState::Active);
            let is_traced = server.id == self.instances[0];
            assert_eq!(server.evacuation_started_at.is_some(), is_traced);
        }
    }

    async fn takes_the_host_back(&self, nova: &Nova) {
        let id = service(nova).await.id;
        assert_fails(nova.force_down(&id, false).await, Refused, "400");
        (self.set_running)(true);
        wait_for(nova, "node-1", &[], |it| statuses(it) == ["completed"; 3]).await;
        nova.force_down(&id, false).await.unwrap();
        let returned = service(nova).await;
        assert!(returned.is_up && !returned.is_forced_down && !returned.is_enabled);
    }
}

async fn service(nova: &Nova) -> Service {
    let mut services = nova.services().await.unwrap().into_iter();
    services.find(|service| service.host == "node-1").unwrap()
}

fn statuses(inventory: &Inventory) -> Vec<&str> {
    let migrations = inventory.migrations.iter();
    migrations.map(|row| row.status.as_str()).collect()
}

/// Polls the inventory of `host` and of the additional instances in `further` until `is_expected` accepts it. The
/// evacuation of the first instance in `further` is traced.
async fn wait_for(
    nova: &Nova,
    host: &str,
    further: &[String],
    is_expected: impl Fn(&Inventory) -> bool,
) -> Inventory {
    let (deadline, traced) = (clock::now() + 3 * LIMIT, further.get(..1));
    loop {
        let inventory = nova.inventory(host, further, traced.unwrap_or_default());
        let inventory = inventory.await.unwrap();
        if is_expected(&inventory) {
            return inventory;
        }
        assert!(clock::now() < deadline, "timed out: {inventory:#?}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

//! Performs the decider's actions on Nova, and classifies each failure by whether the request may have taken effect.
//!
//! Nova's API calls an instance a server. An inventory is what Nova knows about one host: its instances and their
//! migrations. A mark is a metadata key or tag named `evacuable`, with which operators choose the instances to
//! evacuate. A cell is a part of Nova with its own database; one that hangs delays every listing that spans all cells.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use ha_decider_core::{
    CELL_WAIT, Failure, FailureKind, Inventory, Migration, Resources, Server, Service, VmState,
};
use ha_openstack::client::{Call, Client, Settings};
use ha_openstack::clouds::{self, CloudsError};
use ha_openstack::error::Error;
use ha_support::clock;
use ha_support::text::sanitize;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::sync::OnceCell;

use super::direct::DirectClient;
use super::failure::{is_not_found, request_failure};
use super::listing::Listing;
use super::marks::MarkCache;
use super::masakari::{self, MasakariCache};
use super::placement;
use super::records::{self, InstanceAction, ServerFields};

/// The microversion of Queens, the first release that paginates migrations. With microversion 2.95 or later, an
/// evacuated instance would stay stopped.
const MICROVERSION: &str = "compute 2.59";

/// The microversion of Victoria, the first release that returns the error message of a failed instance action event.
const EVENT_DETAILS_MICROVERSION: &str = "compute 2.84";

/// Number of instances per page, unless they are too large for that.
const SERVERS_PER_PAGE: usize = 100;

/// How many of an instance's newest actions are read. Its owner can add any number.
const ACTIONS_MAX: usize = 1000;

/// The actions with which a user stops a guest, or may start a stopped one.
const POWER_ACTIONS: [&str; 8] = [
    "stop", "start", "reboot", "unshelve", "resume", "rescue", "unrescue", "restore",
];

/// For how long after an evacuation the decider may stop a guest that it has started.
const OWN_STOP_SECONDS: f64 = 3600.0;

/// Maximum number of concurrent requests for one inventory. Additional requests wait.
const CONCURRENT_REQUESTS_MAX: usize = 4;

/// The longest `disabled_reason` that Nova accepts. A longer one is truncated.
const REASON_CHARS_MAX: usize = 255;

/// A client for the compute API of one cloud. The timeout applies to each request.
///
/// There is one exception. After a service listing has timed out, the timeout for listings is extended by
/// [`CELL_WAIT`], because Nova may be waiting for a hung cell.
pub struct Nova {
    pub(super) client: Client,
    pub(super) neutron: DirectClient,
    /// The Cinder client. It is created on first use, because its service type is known only after the first login.
    cinder: OnceCell<DirectClient>,
    /// Set while the latest service listing has taken at least the normal timeout, as it does if a cell hangs.
    suspects_hung_cell: AtomicBool,
    /// The cached `evacuable` marks of aggregates and images.
    pub(super) marks: Arc<MarkCache>,
    masakari: Client,
    masakari_cache: Arc<MasakariCache>,
    warnings: Vec<String>,
}

impl Nova {
    /// Loads a cloud's settings from `clouds.yaml` and the related files in its directory, or from an `openrc` file. It
    /// does not access the network.
    ///
    /// If `cloud` is None, the file must define exactly one cloud.
    pub fn from_clouds_yaml(
        path: &Path,
        cloud: Option<&str>,
        timeout: Duration,
    ) -> Result<Nova, CloudsError> {
        let (settings, warnings) = clouds::load(path, cloud)?;
        Ok(Nova {
            warnings,
            ..Nova::new(settings, timeout)
        })
    }

    pub fn new(settings: Settings, timeout: Duration) -> Nova {
        Nova::with_client(Client::new(settings, timeout).with_microversion(MICROVERSION))
    }

    fn with_client(client: Client) -> Nova {
        Nova {
            neutron: DirectClient::new(client.for_service("network", "v2.0")),
            cinder: OnceCell::new(),
            masakari: client.for_service(masakari::SERVICE_TYPE, "v1"),
            masakari_cache: Arc::default(),
            client,
            suspects_hung_cell: AtomicBool::new(false),
            marks: Arc::default(),
            warnings: Vec::new(),
        }
    }

    /// Returns warnings about the file's settings that have no effect.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns a copy of the client with its own Keystone session.
    pub fn detached(&self) -> Nova {
        Nova {
            suspects_hung_cell: AtomicBool::new(self.suspects_hung_cell.load(Ordering::Relaxed)),
            marks: Arc::clone(&self.marks),
            masakari_cache: Arc::clone(&self.masakari_cache),
            ..Nova::with_client(self.client.detached())
        }
    }

    pub(super) async fn cinder(&self) -> Result<&DirectClient, Error> {
        let create = async || self.new_cinder_client().await.map(DirectClient::new);
        self.cinder.get_or_try_init(create).await
    }

    /// Returns a client for Cinder, under the service type that the catalog has.
    pub(super) async fn new_cinder_client(&self) -> Result<Client, Error> {
        let types = self.client.service_types().await?;
        let service_type = if types.contains("volumev3") {
            "volumev3"
        } else {
            "block-storage"
        };
        Ok(self.client.for_service(service_type, "v3"))
    }

    /// Returns the extra time that a listing gets while Nova seems to be waiting for a hung cell.
    pub(super) fn hung_cell_allowance(&self) -> Duration {
        if self.suspects_hung_cell.load(Ordering::Relaxed) {
            CELL_WAIT
        } else {
            Duration::ZERO
        }
    }

    /// Checks that Keystone responds, and lists the `nova-compute` services.
    pub async fn services(&self) -> Result<Vec<Service>, Failure> {
        self.client
            .check_keystone()
            .await
            .map_err(request_failure)?;
        let catalog = self.client.service_types().await.map_err(request_failure)?;
        let has_masakari = catalog.contains(masakari::SERVICE_TYPE);
        let read_masakari = async {
            if has_masakari {
                self.masakari_cache.refresh(&self.masakari).await;
            }
        };
        let (services, ()) = tokio::join!(self.list_services(), read_masakari);
        let mut services = services?;
        if has_masakari {
            self.masakari_cache.mark(&mut services).await;
        }
        // A `baremetal` entry in the catalog means that the cloud has Ironic, so any service may manage bare-metal
        // nodes.
        for service in &mut services {
            service.may_be_ironic = catalog.contains("baremetal");
        }
        // A reserved host is a disabled spare. The aggregates serve only to choose such a spare for a failed host.
        if services.iter().any(Service::is_reserved) {
            let marks = self.marks.get_or_refresh(&self.client).await;
            for service in &mut services {
                marks.add_aggregates(service);
            }
        }
        Ok(services)
    }

    /// Lists the `nova-compute` services, and updates `suspects_hung_cell` from the time that this takes.
    async fn list_services(&self) -> Result<Vec<Service>, Failure> {
        let call = Call {
            extra_time: self.hung_cell_allowance(),
            ..Call::get(&["os-services"], &[("binary", "nova-compute")])
        };
        let started_at = clock::now();
        let result = self.client.call(&call).await;
        // Record this even after an error, so that the listing after a timeout gets more time.
        let was_slow = clock::now() - started_at >= self.client.timeout();
        self.suspects_hung_cell.store(was_slow, Ordering::Relaxed);
        let page = result.map_err(request_failure)?;
        let services = records::items(&page, "services")?.iter();
        Ok(services
            .map(records::parse_service)
            .collect::<Result<_, _>>()?)
    }

    /// Reads the host's instances and migrations. Also reads the given `instances` and `traced` instances, whichever
    /// host they are on. For the `traced` ones, it reads the action history too, which shows their latest evacuation.
    ///
    /// Instances are read first, then migrations, and instance actions last.
    pub async fn inventory(
        &self,
        host: &str,
        instances: &[String],
        traced: &[String],
    ) -> Result<Inventory, Failure> {
        let (listed, marks) = tokio::join!(
            self.list_servers_on(host),
            self.marks.get_or_refresh(&self.client)
        );
        let mut servers: BTreeMap<String, Server> = listed?
            .into_iter()
            .map(|server| (server.id.clone(), server))
            .collect();

        // Read the requested instances that are not on the host.
        let unlisted = instances
            .iter()
            .chain(traced)
            .filter(|id| is_uuid(id) && !servers.contains_key(*id))
            .collect();
        servers.extend(self.read_servers(unlisted).await?);

        let migrations = self.migrations_for_inventory(host, &servers).await?;

        // These instances may have begun their migration after they were read above. Read them again, so that their
        // records are at least as recent as the migrations'.
        let idle = idle_with_open_migration(&servers, &migrations);
        servers.extend(self.read_servers(idle).await?);

        let history_reads = servers
            .values_mut()
            .filter(|server| traced.contains(&server.id))
            .map(|server| self.add_action_history(server))
            .collect();
        concurrently(history_reads).await?;

        for server in servers.values_mut() {
            marks.add_to_server(server);
        }
        Ok(Inventory {
            servers: servers.into_values().collect(),
            migrations,
        })
    }

    /// Stops scheduling to a service.
    ///
    /// If the host is dead but Nova still considers it up, Nova applies the change and then blocks until the client
    /// times out.
    pub async fn disable(&self, service: &str, reason: &str) -> Result<(), Failure> {
        let reason = format!("{:.REASON_CHARS_MAX$}", sanitize(reason));
        let change = json!({"status": "disabled", "disabled_reason": reason});
        self.update_service(service, &change).await
    }

    /// Resumes scheduling to a service.
    pub async fn enable(&self, service: &str) -> Result<(), Failure> {
        let change = json!({"status": "enabled"});
        self.update_service(service, &change).await
    }

    /// Sets or clears a service's `forced_down`.
    pub async fn force_down(&self, service: &str, is_down: bool) -> Result<(), Failure> {
        let change = json!({"forced_down": is_down});
        self.update_service(service, &change).await
    }

    /// Requests an evacuation to a host of the scheduler's choice, or to `target` if the scheduler accepts it.
    pub async fn evacuate(&self, instance: &str, target: Option<&str>) -> Result<(), Failure> {
        let options = target.map_or(json!({}), |host| json!({"host": host}));
        self.post_action(instance, &json!({"evacuate": options}))
            .await
    }

    /// Requests a live or cold migration. `target` is used as in [`Nova::evacuate`].
    ///
    /// A cold migration is meant only for a stopped instance, because Nova would shut a running guest down for it. The
    /// owner may have started the instance meanwhile, so it is read again first.
    pub(crate) async fn migrate(
        &self,
        instance: &str,
        target: Option<&str>,
        is_live: bool,
    ) -> Result<(), Failure> {
        let action = if is_live {
            json!({"os-migrateLive": {"host": target, "block_migration": "auto"}})
        } else {
            self.require_stopped(instance).await?;
            json!({"migrate": {"host": target}})
        };
        self.post_action(instance, &action).await
    }

    /// Fails unless the instance is stopped and has no task. The failure reports the caller's request as not sent.
    async fn require_stopped(&self, instance: &str) -> Result<(), Failure> {
        let not_sent = |message: String| Failure {
            kind: FailureKind::NotSent,
            message,
        };
        let server = self
            .read_server(checked_uuid(instance)?)
            .await
            .map_err(|failure| not_sent(failure.message))?;
        match server {
            Some(server) if server.vm_state == VmState::Stopped && server.task_state.is_none() => {
                Ok(())
            }
            _ => Err(not_sent("the instance is no longer stopped".to_owned())),
        }
    }

    /// Completes a cold migration.
    pub(crate) async fn confirm_migration(&self, instance: &str) -> Result<(), Failure> {
        self.post_action(instance, &json!({"confirmResize": null}))
            .await
    }

    /// Reads the free resources by provider name.
    pub(crate) async fn free_resources(&self) -> Result<BTreeMap<String, Resources>, Failure> {
        placement::read_free_resources(&self.client).await
    }

    /// Stops an instance.
    pub async fn stop(&self, instance: &str) -> Result<(), Failure> {
        self.post_action(instance, &json!({"os-stop": null})).await
    }

    /// Starts a stopped instance.
    pub async fn start(&self, instance: &str) -> Result<(), Failure> {
        self.post_action(instance, &json!({"os-start": null})).await
    }

    /// Hard-reboots an instance.
    pub async fn reboot(&self, instance: &str) -> Result<(), Failure> {
        self.post_action(instance, &json!({"reboot": {"type": "HARD"}}))
            .await
    }

    async fn update_service(&self, service: &str, change: &Value) -> Result<(), Failure> {
        let path = ["os-services", checked_uuid(service)?];
        let call = Call::with_body(Method::PUT, &path, change);
        self.client.call(&call).await.map_err(request_failure)?;
        Ok(())
    }

    /// Posts an action, such as `{"os-stop": null}`, to an instance.
    pub(super) async fn post_action(&self, instance: &str, action: &Value) -> Result<(), Failure> {
        let path = ["servers", checked_uuid(instance)?, "action"];
        let call = Call::with_body(Method::POST, &path, action);
        self.client.call(&call).await.map_err(request_failure)?;
        Ok(())
    }

    async fn list_servers_on(&self, host: &str) -> Result<Vec<Server>, Failure> {
        let listing = Listing {
            page_size: SERVERS_PER_PAGE,
            extra_time: self.hung_cell_allowance(),
            ..Listing::new(&["servers", "detail"], "servers")
        };
        let query = [("all_tenants", "1"), ("host", host)];
        let convert = |fields: ServerFields| fields.into_server_on(host);
        listing.read(&self.client, &query, convert).await
    }

    /// Lists the host's migrations, and all migrations of those `servers` that are stopped or in error on another
    /// host. Such an instance may have been migrated again since it left this host.
    async fn migrations_for_inventory(
        &self,
        host: &str,
        servers: &BTreeMap<String, Server>,
    ) -> Result<Vec<Migration>, Failure> {
        let mut migrations = self.list_migrations(("host", host)).await?;
        let histories = servers
            .values()
            .filter(|server| server.is_down_elsewhere(host))
            .map(|server| self.list_migrations(("instance_uuid", &server.id)))
            .collect();
        for migration in concurrently(histories).await?.into_iter().flatten() {
            // A migration from or to this host appears in both listings.
            let is_listed = migrations
                .iter()
                .any(|listed| listed.id == migration.id && listed.instance == migration.instance);
            if !is_listed {
                migrations.push(migration);
            }
        }
        Ok(migrations)
    }

    /// Lists the migrations of all hosts that match `filter`, which is a query parameter and its value.
    pub(super) async fn list_migrations(
        &self,
        filter: (&str, &str),
    ) -> Result<Vec<Migration>, Failure> {
        let listing = Listing {
            extra_time: self.hung_cell_allowance(),
            ..Listing::new(&["os-migrations"], "migrations")
        };
        let convert = |item: Value| records::parse_migration(&item);
        listing.read(&self.client, &[filter], convert).await
    }

    /// Reads these instances, omitting deleted ones, and returns them with their IDs.
    async fn read_servers(&self, ids: BTreeSet<&String>) -> Result<Vec<(String, Server)>, Failure> {
        let reads = ids.into_iter().map(|id| self.read_server(id)).collect();
        let existing = concurrently(reads).await?.into_iter().flatten();
        Ok(existing.map(|server| (server.id.clone(), server)).collect())
    }

    /// Reads one instance; returns None if it was deleted.
    pub(super) async fn read_server(&self, id: &str) -> Result<Option<Server>, Failure> {
        let record = self.read_server_record(id).await;
        match record.map_err(request_failure)? {
            Some(record) => Ok(Some(records::parse_server(&record)?)),
            None => Ok(None),
        }
    }

    /// Reads one instance without parsing it; returns None if it was deleted.
    pub(super) async fn read_server_record(&self, id: &str) -> Result<Option<Value>, Error> {
        let path = ["servers", id];
        match self.client.call(&Call::get(&path, &[])).await {
            Ok(body) => Ok(Some(body.get("server").unwrap_or(&body).clone())),
            Err(error) if is_not_found(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Fills in the fields of `server` that come from its action history.
    pub(super) async fn add_action_history(&self, server: &mut Server) -> Result<(), Failure> {
        let actions = match self.list_actions(&server.id).await {
            // If the user lacks permission to read instance actions, continue without them instead of failing the whole
            // inventory. The coverage report shows the missing permission.
            Err(failure) if failure.kind == FailureKind::Refused => Vec::new(),
            Err(failure) => return Err(failure),
            Ok(actions) => actions,
        };
        let own_user = self.client.user_id().await.map_err(request_failure)?;
        note_who_has_stopped(server, &actions, own_user.as_deref());
        server.is_started_since_evacuation = is_started_since_evacuation(&actions);
        server.has_last_request_failed = has_last_request_failed(&actions);
        server.is_last_request_delete = is_last_request_delete(&actions);
        // An instance in error may have an evacuation that Nova has given up on, but that a host is still executing.
        if server.vm_state == VmState::Error {
            server.open_rebuilds = self.open_rebuilds(&server.id, &actions).await;
        }
        // An evacuation is read often, and has its own rules.
        if server.task_state.is_some()
            && let Some(newest) = actions.first().filter(|action| action.name != "evacuate")
        {
            server.last_request = self.read_progress(&server.id, newest).await;
        }
        let evacuation = newest_action(&actions, "evacuate");
        server.evacuation_started_at = evacuation.map(|action| action.started_at);
        if let Some(evacuation) = evacuation
            && evacuation.has_failed
        {
            let error = self.read_action_error(server, evacuation).await;
            server.evacuation_error = Some(error.message);
            server.evacuation_log = Some(error.log);
        }
        Ok(())
    }

    /// Returns the error message of a failed action, and where Nova has logged it.
    async fn read_action_error(
        &self,
        server: &Server,
        action: &InstanceAction,
    ) -> records::ActionError {
        // An older Nova or a stricter policy may refuse the details. The message is then only less specific.
        let details = self
            .read_action_details(&server.id, &action.request_id)
            .await
            .unwrap_or_default();
        records::parse_action_error(&details, &action.request_id, server.fault.as_deref())
    }

    /// Reads an instance's action history, newest first. See [`may_be_truncated`].
    pub(super) async fn list_actions(&self, id: &str) -> Result<Vec<InstanceAction>, Failure> {
        let path = ["servers", id, "os-instance-actions"];
        let listing = Listing {
            enough: ACTIONS_MAX,
            ..Listing::new(&path, "instanceActions")
        };
        let convert = |item: Value| records::parse_action(&item);
        listing.read(&self.client, &[], convert).await
    }

    pub(super) async fn read_action_details(
        &self,
        id: &str,
        request: &str,
    ) -> Result<Value, Error> {
        let path = ["servers", id, "os-instance-actions", request];
        let call = Call::get(&path, &[]).at(EVENT_DETAILS_MICROVERSION);
        self.client.call(&call).await
    }
}

/// Whether an instance may have older actions than these.
pub(super) fn may_be_truncated(actions: &[InstanceAction]) -> bool {
    actions.len() >= ACTIONS_MAX
}

/// Returns the IDs of the instances that have an open migration but no task state.
fn idle_with_open_migration<'a>(
    servers: &BTreeMap<String, Server>,
    migrations: &'a [Migration],
) -> BTreeSet<&'a String> {
    let mut ids = BTreeSet::new();
    for migration in migrations {
        if migration.is_open()
            && let Some(server) = servers.get(&migration.instance)
            && server.task_state.is_none()
        {
            ids.insert(&migration.instance);
        }
    }
    ids
}

/// Sets [`Server::is_stopped_by_user`] and [`Server::is_stopped_by_decider`] from an action history, newest first.
fn note_who_has_stopped(server: &mut Server, actions: &[InstanceAction], own_user: Option<&str>) {
    let is_own = |action: &InstanceAction| own_user.is_some() && action.user.as_deref() == own_user;
    // An operator may share the decider's user, so a stop is the decider's only soon after its evacuation.
    let is_own_stop = |stop: &&InstanceAction| {
        let follows_evacuation = actions.iter().any(|action| {
            let age = stop.started_at.seconds_since(action.started_at);
            action.name == "evacuate" && is_own(action) && (0.0..OWN_STOP_SECONDS).contains(&age)
        });
        stop.name == "stop" && is_own(stop) && follows_evacuation
    };
    let mut power_actions = actions
        .iter()
        .filter(|action| POWER_ACTIONS.contains(&action.name.as_str()))
        .peekable();
    server.is_stopped_by_decider = power_actions.peek().is_some_and(is_own_stop);
    let newest = power_actions.find(|action| !is_own_stop(action));
    server.is_stopped_by_user =
        Some(newest.is_some_and(|action| action.name == "stop" && action.user.is_some()));
}

/// Returns [`Server::is_started_since_evacuation`] for an action history, newest first.
fn is_started_since_evacuation(actions: &[InstanceAction]) -> bool {
    actions
        .iter()
        .map(|action| action.name.as_str())
        .take_while(|name| !matches!(*name, "evacuate" | "stop"))
        .any(|name| matches!(name, "start" | "reboot"))
}

/// Returns [`Server::has_last_request_failed`] for an action history, newest first.
fn has_last_request_failed(actions: &[InstanceAction]) -> bool {
    let newest = actions.first();
    newest.is_some_and(|action| action.has_failed && action.name != "evacuate")
}

/// Returns [`Server::is_last_request_delete`] for an action history, newest first.
fn is_last_request_delete(actions: &[InstanceAction]) -> bool {
    let newest = actions.first();
    newest.is_some_and(|action| action.name == "delete")
}

fn newest_action<'a>(actions: &'a [InstanceAction], name: &str) -> Option<&'a InstanceAction> {
    actions
        .iter()
        .filter(|action| action.name == name)
        .max_by_key(|action| action.started_at)
}

/// Runs the requests, at most [`CONCURRENT_REQUESTS_MAX`] at a time. The results are in order of completion.
pub(super) async fn concurrently<T>(
    requests: Vec<impl Future<Output = Result<T, Failure>>>,
) -> Result<Vec<T>, Failure> {
    let results = stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS_MAX);
    results.try_collect().await
}

/// A loose UUID check, sufficient to keep an ID from selecting another API route.
fn is_uuid(id: &str) -> bool {
    !id.is_empty() && id.chars().all(|c| c == '-' || c.is_ascii_hexdigit())
}

/// Returns the ID if it is safe to put in a request's path.
pub(super) fn checked_uuid(id: &str) -> Result<&str, Failure> {
    if is_uuid(id) {
        return Ok(id);
    }
    Err(Failure {
        kind: FailureKind::NotSent,
        message: format!("{:?} is not a UUID", format!("{id:.64}")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn action(name: &str, message: Option<&str>) -> InstanceAction {
        let row = json!({"action": name, "start_time": "2030-01-01T00:00:00", "message": message});
        records::parse_action(&row).unwrap()
    }

    #[test]
    fn only_a_start_after_the_last_evacuation_and_stop_counts() {
        for (history, expected) in [
            ("start evacuate stop create", true),
            ("attach_volume reboot evacuate", true),
            ("start stop evacuate", true),
            ("stop start evacuate", false),
            ("evacuate start stop create", false),
            ("", false),
        ] {
            let actions: Vec<_> = history.split(' ').map(|name| action(name, None)).collect();
            assert_eq!(is_started_since_evacuation(&actions), expected, "{history}");
        }
    }

    #[test]
    fn a_stop_is_the_owners_only_if_it_was_neither_novas_nor_the_deciders() {
        let parse = |entry: &str| {
            let (name, user) = entry.split_once(':').unwrap();
            InstanceAction {
                user: (user != "nova").then(|| user.to_owned()),
                ..action(name, None)
            }
        };
        for (history, by_user, by_decider) in [
            ("stop:owner start:owner", true, false),
            ("rebuild:owner attach_volume:owner stop:owner", true, false),
            ("stop:nova start:owner stop:owner", false, false),
            (
                "rebuild:owner unshelve:owner shelve:owner stop:owner",
                false,
                false,
            ),
            ("stop:ha evacuate:ha stop:owner", true, true),
            ("stop:ha start:owner evacuate:ha stop:owner", false, true),
            ("stop:ha evacuate:ha create:owner", false, true),
            ("stop:owner evacuate:ha", true, false),
            ("stop:ha create:ha", true, false),
        ] {
            let actions: Vec<_> = history.split(' ').map(parse).collect();
            let mut server = Server::default();
            note_who_has_stopped(&mut server, &actions, Some("ha"));
            let found = (server.is_stopped_by_user, server.is_stopped_by_decider);
            assert_eq!(found, (Some(by_user), by_decider), "{history}");
        }
    }

    #[test]
    fn a_later_request_supersedes_a_failed_delete() {
        let delete = || action("delete", Some("Error"));
        let reboot = || action("reboot", None);
        assert!(is_last_request_delete(&[delete(), reboot()]));
        assert!(!is_last_request_delete(&[reboot(), delete()]));
        assert!(!is_last_request_delete(&[]));
    }

    #[test]
    fn only_the_newest_request_can_have_left_a_stale_task() {
        let failed = |name| action(name, Some("Error"));
        let running = |name| action(name, None);
        assert!(has_last_request_failed(&[
            failed("resize"),
            running("start")
        ]));
        assert!(!has_last_request_failed(&[
            running("rebuild"),
            failed("resize")
        ]));
        assert!(!has_last_request_failed(&[
            failed("evacuate"),
            running("evacuate")
        ]));
        assert!(!has_last_request_failed(&[]));
    }
}

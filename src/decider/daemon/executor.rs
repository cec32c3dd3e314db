//! Runs the core's actions against Nova, the fence devices and the database. It makes no choices and never retries.
//!
//! [`Executor::run`] maps each action to one client call, and returns the result as an [`Outcome`]. An action
//! that changes a host or the cloud is an effect, and starts only while the lease is valid and no operator has created
//! the stop file.
//!
//! An instance is Nova's record of a virtual machine, and a guest is its libvirt domain as a host's agent reports it. A
//! fence level is one way to fence a host, such as its BMC or the blocklist of a Ceph cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ha_db::{Database, StoreError};
use ha_decider_core::{
    Action, CephIdentity, Failure, FailureKind, Guest, GuestState, Inventory, KDUMP_WAIT,
    LevelCheck, Migration, Outcome, Request, Sessions, Survey, find_duplicates, match_services,
};
use ha_fence::{CHECK_REUSE, Fencer};
use ha_model::{HostNames, Maintenance, Resolved, UtcTime};
use ha_support::log::Chain;

use super::guard::Permit;
use super::setup::Setup;
use crate::evidence;
use crate::nova::Nova;

/// The length of a drained host's maintenance: a year, so that it lasts until the host is returned to service.
const MAINTENANCE_MICROS: i64 = 365 * 86_400 * 1_000_000;

/// The Nova, fencing and database clients for one configuration and one set of hosts.
pub(super) struct Executor {
    pub(super) setup: Arc<Setup>,
    pub(super) fencer: Option<Fencer>,
    /// The host names that the agents report.
    agents: Vec<String>,
    /// The actions' own connection, so that they cannot delay the main loop's reading of evidence.
    database: Arc<Database>,
}

impl Executor {
    pub(super) fn new(setup: Arc<Setup>, agents: Vec<String>, database: Arc<Database>) -> Self {
        let names = agents.iter().map(String::as_str);
        let timeout = setup.policy.fence_timeout;
        let file = setup.files.devices.as_ref();
        Executor {
            fencer: file.map(|file| Fencer::new(file, names, timeout)),
            setup,
            agents,
            database,
        }
    }

    /// Runs one action. The clients enforce `api_timeout` and `fence_timeout` for each request.
    pub(super) async fn run(&self, request: &Request, permit: &Permit) -> Result<Outcome, Failure> {
        if request.action.is_effect() {
            permit.check(&self.setup.stop_file).await?;
        }
        if !request.action.is_series() {
            return self.dispatch(request).await;
        }
        let policy = &self.setup.policy;
        let series = permit.confine(self.dispatch(request), policy.api_timeout);
        let result = tokio::time::timeout(request.action.time_limit(policy), series).await;
        result.unwrap_or_else(|_| {
            Err(Failure {
                kind: FailureKind::Unknown,
                message: "OpenStack answers too slowly".to_owned(),
            })
        })
    }

    async fn dispatch(&self, request: &Request) -> Result<Outcome, Failure> {
        let host = request.host.as_str();
        // The outcome of an action that returns no data.
        let done = |()| Outcome::Done;
        match &request.action {
            Action::ListServices => {
                let agents = self.agents.iter().map(String::as_str);
                let services = self.nova()?.services().await?;
                Ok(Outcome::Services(match_services(agents, services)))
            }
            Action::Survey {
                nova_host,
                instances,
                traced,
                resizes_since,
            } => {
                let mut inventory = None;
                if let Some(nova_host) = nova_host {
                    let nova = self.nova()?;
                    let found =
                        inventory.insert(nova.inventory(nova_host, instances, traced).await?);
                    if let Some(since) = resizes_since {
                        nova.add_unclaimed_resizes(found, *since).await?;
                    }
                }
                self.survey(host, inventory).await.map(Outcome::Survey)
            }
            Action::ListGuests => {
                let list = self.query_with_timeout(evidence::guest_list(&self.database, host));
                list.await.map(Outcome::Guests)
            }
            Action::FindQueued { since, departures } => {
                let search = self.nova()?.find_queued(*since, departures);
                search.await.map(Outcome::Queued)
            }
            Action::FindQueues { hosts } => {
                let brokers = &self.setup.files.brokers;
                Ok(Outcome::Queues(brokers.find_queues(hosts).await))
            }
            Action::PurgeQueues { broker, nova_host } => {
                let brokers = &self.setup.files.brokers;
                brokers.purge_queues(broker, nova_host).await.map(done)
            }
            Action::CheckDevices => self.check_devices(host).await.map(Outcome::Devices),
            Action::PowerStatus { level } => {
                let status = self.fencer()?.power_status(host, level);
                status.await.map(Outcome::Power)
            }
            Action::ReadBmcLog { level, from } => {
                let log = self.fencer()?.bmc_log(host, level, *from);
                log.await.map(Outcome::BmcLog)
            }
            Action::EvictCephClients { addresses } => {
                self.fencer()?.evict_clients(addresses).await.map(done)
            }
            Action::AwaitKdump => {
                let notice = self.fencer()?.await_kdump(host, KDUMP_WAIT);
                notice.await.map(Outcome::Kdump)
            }
            Action::PowerOff { level } => {
                let switching = self.fencer()?.power_off(host, level);
                switching.await.map(Outcome::Power)
            }
            Action::PowerOn { level } => self.fencer()?.power_on(host, level).await.map(done),
            Action::InspectCeph { cluster } => {
                let inspection = self.fencer()?.inspect_ceph(cluster);
                inspection.await.map(Outcome::Ceph)
            }
            Action::ListSessions {
                cluster,
                fsid,
                monitors,
                bystanders,
            } => {
                let identity = CephIdentity {
                    fsid: fsid.as_deref(),
                    monitors,
                };
                let sessions = self.list_sessions(cluster, identity, bystanders);
                sessions.await.map(Outcome::Sessions)
            }
            Action::ReadBlocklist { cluster } => {
                self.fencer()?.blocked(cluster).await.map(Outcome::Blocked)
            }
            Action::Blocklist { cluster, addresses } => {
                self.fencer()?.blocklist(cluster, addresses).await.map(done)
            }
            Action::Unblocklist { cluster, addresses } => {
                let removal = self.fencer()?.unblocklist(cluster, addresses);
                removal.await.map(done)
            }
            Action::Disable { service, reason } => {
                self.nova()?.disable(service, reason).await.map(done)
            }
            Action::Enable { service } => self.nova()?.enable(service).await.map(done),
            Action::ForceDown { service, is_down } => {
                self.nova()?.force_down(service, *is_down).await.map(done)
            }
            Action::Evacuate { instance, target } => self
                .nova()?
                .evacuate(instance, target.as_deref())
                .await
                .map(done),
            Action::Migrate {
                instance,
                target,
                is_live,
            } => {
                let migration = self.nova()?.migrate(instance, target.as_deref(), *is_live);
                migration.await.map(done)
            }
            Action::ConfirmMigration { instance } => {
                self.nova()?.confirm_migration(instance).await.map(done)
            }
            Action::ReadConnections { queries } => Ok(Outcome::Connections(
                self.nova()?.connections(queries).await,
            )),
            Action::RemoveLeftovers {
                instance,
                is_running,
            } => self.nova()?.remove_leftovers(instance, *is_running).await,
            Action::BindPorts { instance, host } => {
                self.nova()?.bind_ports(instance, host).await.map(done)
            }
            Action::RepairAllocation { instance } => self.nova()?.repair_allocation(instance).await,
            Action::ResetState { instance } => self.nova()?.reset_state(instance).await.map(done),
            Action::ClearTask { instance, request } => {
                self.nova()?.clear_task(instance, *request).await.map(done)
            }
            Action::RollBackDetach { instance } => {
                self.nova()?.roll_back_detach(instance).await.map(done)
            }
            Action::MeasureRoom => self.nova()?.free_resources().await.map(Outcome::Room),
            Action::SetMaintenance { is_on } => self
                .query_with_timeout(self.set_maintenance(request, *is_on))
                .await
                .map(done),
            Action::Stop { instance } => self.nova()?.stop(instance).await.map(done),
            Action::Start { instance } => self.nova()?.start(instance).await.map(done),
            Action::Reboot { instance } => self.nova()?.reboot(instance).await.map(done),
            Action::CheckRights { samples } => {
                Ok(Outcome::Preflight(self.nova()?.preflight(samples).await))
            }
            Action::ListCrashes => self
                .query_with_timeout(evidence::crashes(&self.database))
                .await
                .map(Outcome::Crashes),
            Action::ListGuestTrouble => self
                .query_with_timeout(evidence::guest_trouble(&self.database))
                .await
                .map(Outcome::GuestTrouble),
            Action::ListDuplicates { known } => {
                let search =
                    self.query_with_timeout(evidence::duplicates(&self.database, known.as_deref()));
                search.await.map(Outcome::Duplicates)
            }
            // The term passes an audit to the thread that lists the cloud.
            Action::Audit { .. } => Err(not_configured("listings of the cloud")),
            // The driver performs the hand-over by ending the leadership term, so there is nothing to do here.
            Action::HandOver => Ok(Outcome::Done),
        }
    }

    /// Checks a host's fence levels.
    ///
    /// The check of a Ceph level also returns the cluster's list of clients. If the host runs no guest that uses the
    /// cluster, its absence from that list means nothing, so the list is removed from the result.
    async fn check_devices(&self, host: &str) -> Result<Vec<LevelCheck>, Failure> {
        let mut checks = self.fencer()?.check(host).await?;
        for cluster in checks.iter_mut().filter_map(|check| check.ceph.as_mut()) {
            if !self.has_ceph_client(host, cluster.identity()).await? {
                cluster.clients = None;
            }
        }
        Ok(checks)
    }

    /// Lists a Ceph cluster's client sessions.
    ///
    /// The `bystanders` are healthy hosts. Those that run a guest on this cluster must have a session, and are recorded
    /// in `expected`. Their sessions show the core that the listing is complete.
    async fn list_sessions(
        &self,
        cluster: &str,
        identity: CephIdentity<'_>,
        bystanders: &BTreeSet<String>,
    ) -> Result<Sessions, Failure> {
        let mut sessions = self.fencer()?.sessions(cluster).await?;
        for host in bystanders {
            if self.has_ceph_client(host, identity).await? {
                sessions.expected.insert(host.clone());
            }
        }
        Ok(sessions)
    }

    /// Whether the host runs a guest that must have a session on this cluster.
    async fn has_ceph_client(
        &self,
        host: &str,
        identity: CephIdentity<'_>,
    ) -> Result<bool, Failure> {
        let now = self.query_with_timeout(self.database.now()).await?;
        let list = self
            .query_with_timeout(evidence::guest_list(&self.database, host))
            .await?;
        let is_client = |guest: &Guest| {
            let is_running = guest.is_current && guest.state == GuestState::Running;
            // The list of clients may have been cached for up to `CHECK_REUSE`, and so lack a guest that has just
            // started. Count only a guest that has been running for twice that long.
            let must_be_listed = now.seconds_since(guest.since) > 2.0 * CHECK_REUSE.as_secs_f64();
            is_running && must_be_listed && guest.uses_ceph(identity)
        };
        Ok(list.guests.iter().any(is_client))
    }

    /// Completes the survey of a host: adds the agents' reports about its guests, and about the instances that Nova
    /// has just listed.
    async fn survey(&self, host: &str, nova: Option<Inventory>) -> Result<Survey, Failure> {
        let servers = nova.iter().flat_map(|inventory| &inventory.servers);
        let instance_ids: Vec<String> = servers.map(|server| server.id.clone()).collect();

        // A poll time is when a host's agent last reported its complete list of guests. Read these times before the
        // guests, so that the guest lists are at least as recent as the times.
        let destinations = match &nova {
            Some(inventory) => unsuccessful_destinations(&inventory.migrations, &instance_ids),
            None => BTreeSet::new(),
        };
        let mut polled_at = self.read_poll_times(destinations).await?;
        let mut guests = self.read_guests(host, &instance_ids).await?;

        // The poll times of hosts that run a second copy of a guest are needed too.
        let duplicates = find_duplicates(&guests);
        if !duplicates.is_empty() {
            let duplicate_hosts = duplicates.values().flatten().collect();
            polled_at.extend(self.read_poll_times(duplicate_hosts).await?);
            // Read the guests again, so that they are also at least as recent as these poll times.
            guests = self.read_guests(host, &instance_ids).await?;
        }
        Ok(Survey {
            nova,
            guests,
            polled_at,
        })
    }

    /// Reads the guests of `host`, and any other host's guests that belong to `instances`.
    async fn read_guests(&self, host: &str, instances: &[String]) -> Result<Vec<Guest>, Failure> {
        self.query_with_timeout(evidence::guests(&self.database, host, instances))
            .await
    }

    /// Starts or ends the maintenance window of a drained host.
    async fn set_maintenance(&self, request: &Request, is_on: bool) -> Result<(), StoreError> {
        let hosts = std::slice::from_ref(&request.host);
        if !is_on {
            return self.database.end_maintenance(hosts).await.map(drop);
        }
        let now = self.database.now().await?;
        let window = Maintenance {
            until: UtcTime::from_unix_micros(now.unix_micros().saturating_add(MAINTENANCE_MICROS)),
            reason: format!(
                "drained in incident {}",
                request.incident.unwrap_or_default()
            ),
            set_by: "the decider".to_owned(),
        };
        self.database.start_maintenance(hosts, &window).await
    }

    /// Returns, for each of these hosts, the time at which its agent last reported a complete guest list.
    async fn read_poll_times(
        &self,
        hosts: BTreeSet<&String>,
    ) -> Result<BTreeMap<String, UtcTime>, Failure> {
        if hosts.is_empty() {
            return Ok(BTreeMap::new());
        }
        // Nova may spell a host's name differently from its agent. The result uses the caller's spelling.
        let agents: HostNames<'_> = self.agents.iter().map(String::as_str).collect();
        let agent_of = |host: &String| match agents.resolve(host) {
            Resolved::Host(agent) => Some(agent.to_owned()),
            Resolved::Ambiguous(_) | Resolved::Unknown => None,
        };
        let names: Vec<String> = hosts.iter().filter_map(|host| agent_of(host)).collect();
        let polls = self
            .query_with_timeout(evidence::complete_polls(&self.database, &names))
            .await?;
        let mut polled_at = BTreeMap::new();
        for host in hosts {
            if let Some(agent) = agent_of(host)
                && let Some(time) = polls.get(&agent)
            {
                polled_at.insert(host.clone(), *time);
            }
        }
        Ok(polled_at)
    }

    /// Runs a database query within `api_timeout`, and converts its error to an action's failure.
    async fn query_with_timeout<T>(
        &self,
        query: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, Failure> {
        let failure = |message: String| Failure {
            kind: FailureKind::Unknown,
            message,
        };
        match tokio::time::timeout(self.setup.policy.api_timeout, query).await {
            Ok(result) => result.map_err(|error| failure(Chain(&error).to_string())),
            Err(_) => Err(failure("the database did not answer in time".to_owned())),
        }
    }

    fn nova(&self) -> Result<&Nova, Failure> {
        let nova = self.setup.files.nova.as_deref();
        nova.ok_or_else(|| not_configured("OpenStack credentials"))
    }

    fn fencer(&self) -> Result<&Fencer, Failure> {
        let fencer = self.fencer.as_ref();
        fencer.ok_or_else(|| not_configured("fence devices"))
    }
}

/// Returns the destination hosts of these instances' migrations that may not have succeeded.
fn unsuccessful_destinations<'a>(
    migrations: &'a [Migration],
    instances: &[String],
) -> BTreeSet<&'a String> {
    let mut destinations = BTreeSet::new();
    for migration in migrations {
        if migration.may_be_unsuccessful()
            && instances.contains(&migration.instance)
            && let Some(destination) = &migration.destination
        {
            destinations.insert(destination);
        }
    }
    destinations
}

fn not_configured(what: &str) -> Failure {
    Failure {
        kind: FailureKind::NotSent,
        message: format!("no {what} are configured"),
    }
}

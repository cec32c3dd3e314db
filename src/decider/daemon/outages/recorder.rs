//! Opens an outage for each guest that a sign concerns, and ends the outages of guests that work again.
//!
//! Each pass starts from the stored outages, so a pass that has failed, or a new leader, only has to repeat it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ha_db::{Database, StoreError};
use ha_decider_core::outages::{Outage, OutageState, Scope, Sign, Situation};
use ha_decider_core::{Failure, Guest, Server};
use ha_model::{Secret, UtcTime};
use ha_support::clock;
use ha_support::log::Chain;

use super::derivation;
use crate::daemon::telemetry;
use crate::evidence;
use crate::journal::{Journal, JournalError};
use crate::nova::Nova;

/// How long a guest is down before Nova is asked whether its owner still wants it, and how often that is repeated.
const OWNER_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// How long Nova may delay the next pass.
const OWNER_CHECK_TIMEOUT: Duration = Duration::from_secs(20);

/// Signs, each with the situation in which it appeared. The storage may be back by the time that a pass follows one.
type Signs = BTreeMap<Sign, Arc<Situation>>;

/// What a leader's passes share.
pub(super) struct Recorder {
    /// Connections of its own, so that no step waits for them.
    database: Database,
    journal: Journal,
    token: u64,
    /// The signs whose outages are not stored yet.
    signs: Signs,
    /// How long passes have waited for Nova.
    time_in_nova: Duration,
    /// False once a pass has left no outage open.
    may_have_open_outages: bool,
    /// The newest incident from before this term; None once no stored incident is left to derive outages from.
    derive_through: Option<u64>,
    /// When Nova was last asked about the guests of each host.
    owners_checked_at: BTreeMap<String, UtcTime>,
}

impl Recorder {
    pub(super) fn new(
        connection: &Secret,
        leader: &Journal,
        token: u64,
        last_incident: u64,
    ) -> Result<Recorder, StoreError> {
        let is_database_written = false;
        Ok(Recorder {
            database: Database::new(connection, is_database_written)?,
            journal: leader.sibling(connection)?,
            token,
            signs: Signs::new(),
            time_in_nova: Duration::ZERO,
            may_have_open_outages: true,
            derive_through: Some(last_incident),
            owners_checked_at: BTreeMap::new(),
        })
    }

    pub(super) fn add_signs(&mut self, signs: impl Iterator<Item = (Sign, Arc<Situation>)>) {
        self.signs.extend(signs);
    }

    /// Returns how long passes have waited for Nova since the last call.
    pub(super) fn take_time_in_nova(&mut self) -> Duration {
        std::mem::take(&mut self.time_in_nova)
    }

    /// Whether a pass would have nothing to do.
    pub(super) fn is_idle(&self) -> bool {
        self.signs.is_empty() && !self.may_have_open_outages && self.derive_through.is_none()
    }

    pub(super) async fn run_pass(
        &mut self,
        situation: &Situation,
        nova: Option<&Nova>,
    ) -> Result<(), JournalError> {
        self.may_have_open_outages = true;
        let stored = self.journal.open_outages().await?;
        let (new, waiting) = self.follow_signs(&stored).await?;
        let mut open = self.advance(situation, stored, new).await?;
        self.signs = waiting;
        self.may_have_open_outages = !open.is_empty();

        if let Some(nova) = nova {
            // The ID of an outage that this pass has opened is not known.
            open.retain(|outage| outage.id != 0);
            self.check_owners(situation, nova, open).await?;
        }
        if let Some(last_incident) = self.derive_through
            && derivation::advance(&self.journal, self.token, last_incident).await?
        {
            self.derive_through = None;
        }
        if self.is_idle() {
            self.owners_checked_at.clear();
            self.database.close().await;
            self.journal.close().await;
        }
        Ok(())
    }

    /// Returns the outages that the signs open, and the signs that have to wait for a host's list of guests.
    async fn follow_signs(&self, open: &[Outage]) -> Result<(Vec<Outage>, Signs), JournalError> {
        let mut found = Vec::new();
        let mut waiting = Signs::new();
        for (sign, situation) in &self.signs {
            match self.guests_of(sign, situation).await? {
                Some(guests) => found.extend(guests.iter().map(|(instance, since)| {
                    Outage::new(instance, &sign.host, sign.cause, *since)
                })),
                None => {
                    waiting.insert(sign.clone(), Arc::clone(situation));
                }
            }
        }

        // Several signs may show one outage. The earliest opens it, and one that falls into an earlier outage adds none.
        found.sort_by_key(|outage| outage.started_at);
        let ends = self.journal.last_outage_ends(&instances_of(&found)).await?;
        let mut down: BTreeSet<String> = instances_of(open).into_iter().collect();
        found.retain(|outage| {
            let has_ended = ends
                .get(&outage.instance)
                .is_some_and(|end| *end >= outage.started_at);
            !has_ended && down.insert(outage.instance.clone())
        });

        let mut labels = evidence::labels(&self.database, &instances_of(&found)).await?;
        for outage in &mut found {
            let label = labels.remove(&outage.instance).unwrap_or_default();
            outage.name = label.name;
            outage.project = label.project;
        }
        Ok((found, waiting))
    }

    /// Returns the instances that a sign concerns, each with the time at which its guest stopped working. Returns None if
    /// a rebooted host has not listed its guests yet.
    async fn guests_of(
        &self,
        sign: &Sign,
        situation: &Situation,
    ) -> Result<Option<Vec<(String, UtcTime)>>, StoreError> {
        match &sign.scope {
            Scope::Guest(instance) => Ok(Some(vec![(instance.clone(), sign.since)])),
            Scope::Host | Scope::Storage(_) => {
                let mut guests = evidence::guests(&self.database, &sign.host, &[]).await?;
                guests.retain(|guest| situation.is_affected(sign, guest));
                let guests = guests.into_iter();
                Ok(Some(
                    guests.map(|guest| (guest.instance, sign.since)).collect(),
                ))
            }
            Scope::Reboot => {
                let list = evidence::guest_list(&self.database, &sign.host).await?;
                if !list.is_complete {
                    return Ok(None);
                }
                let stops = evidence::stopped_by_reboot(&self.database, &sign.host).await?;
                Ok(Some(stops))
            }
        }
    }

    /// Brings the `stored` and the `new` outages up to date, stores those that differ, and returns those that are open.
    async fn advance(
        &self,
        situation: &Situation,
        stored: Vec<Outage>,
        new: Vec<Outage>,
    ) -> Result<Vec<Outage>, JournalError> {
        let mut outages = [stored, new].concat();
        // The empty name adds no host's own guests.
        let guests = evidence::guests(&self.database, "", &instances_of(&outages)).await?;
        let mut reports: BTreeMap<String, Vec<Guest>> = BTreeMap::new();
        for guest in guests {
            reports
                .entry(guest.instance.clone())
                .or_default()
                .push(guest);
        }

        let mut changed = Vec::new();
        outages.retain_mut(|outage| {
            let reports = reports.remove(&outage.instance).unwrap_or_default();
            let is_new = outage.id == 0;
            if is_new && situation.was_never_down(outage, &reports) {
                return false;
            }
            let before = outage.clone();
            situation.advance(outage, &reports);
            if is_new || *outage != before {
                changed.push(outage.clone());
            }
            outage.state == OutageState::Down
        });
        self.journal.store_outages(self.token, &changed).await?;
        for outage in changed
            .iter()
            .filter(|outage| outage.state == OutageState::RanAgain)
        {
            telemetry::record_downtime(outage.seconds(situation.now));
        }
        Ok(outages)
    }

    /// Ends the outages of guests that their owners have stopped or deleted. Each pass asks Nova about one host.
    async fn check_owners(
        &mut self,
        situation: &Situation,
        nova: &Nova,
        mut open: Vec<Outage>,
    ) -> Result<(), JournalError> {
        let now = situation.now;
        let due_before = now.before(OWNER_CHECK_INTERVAL.as_secs_f64());
        let due_hosts = open.iter().filter_map(|outage| {
            let checked_at = self.owners_checked_at.get(&outage.host).copied();
            let waiting_since = checked_at.unwrap_or(outage.started_at);
            let nova_host = situation.nova_host(&outage.host)?;
            (waiting_since <= due_before).then_some((waiting_since, &outage.host, nova_host))
        });
        let Some((_, host, nova_host)) = due_hosts.min() else {
            return Ok(());
        };
        let host = host.clone();
        let nova_host = nova_host.to_owned();
        self.owners_checked_at.insert(host.clone(), now);
        open.retain(|outage| outage.host == host);

        let instances = instances_of(&open);
        let read = read_servers(nova, &nova_host, &instances);
        let asked_at = clock::now();
        let answer = tokio::time::timeout(OWNER_CHECK_TIMEOUT, read).await;
        self.time_in_nova += clock::now() - asked_at;
        let servers = match answer {
            Ok(Ok(servers)) => servers,
            // The decider reports an unavailable Nova elsewhere, and the check is repeated.
            Ok(Err(failure)) => {
                tracing::debug!(
                    "failed to read instances that are down: {}",
                    Chain(&failure)
                );
                return Ok(());
            }
            Err(_) => return Ok(()),
        };
        for outage in &mut open {
            let server = servers.iter().find(|server| server.id == outage.instance);
            outage.end_if_unwanted(server, now);
        }
        open.retain(|outage| outage.state != OutageState::Down);
        self.journal.store_outages(self.token, &open).await
    }
}

/// Reads these instances, with the action history of those that need it.
async fn read_servers(
    nova: &Nova,
    host: &str,
    instances: &[String],
) -> Result<Vec<Server>, Failure> {
    let servers = nova.inventory(host, instances, &[]).await?.servers;
    let unexplained: Vec<String> = servers
        .iter()
        .filter(|server| instances.contains(&server.id) && Outage::needs_history(server))
        .map(|server| server.id.clone())
        .collect();
    if unexplained.is_empty() {
        return Ok(servers);
    }
    Ok(nova.inventory(host, instances, &unexplained).await?.servers)
}

fn instances_of(outages: &[Outage]) -> Vec<String> {
    outages
        .iter()
        .map(|outage| outage.instance.clone())
        .collect()
}

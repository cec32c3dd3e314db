//! Opens an outage for each guest that a sign concerns, and ends the outages of guests that work again.
//!
//! Each pass starts from the stored outages, so a pass that has failed, or a new leader, only has to repeat it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ha_db::{Database, StoreError};
use ha_decider_core::outages::{Outage, OutageCause, OutageState, Past, Scope, Sign, Situation};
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

/// How far back the stored changes are read: by a new leader, and for an old sign.
const LOOK_BACK_MAX: Duration = Duration::from_secs(3600);

/// How far a pass reads back before the previous look. A loss of storage that had lasted this long by then has had its
/// sign, and a change that a collector stores late is found.
const LOOK_BACK_SLACK: Duration = Duration::from_secs(30);

/// How many hosts one pass asks Nova about.
const OWNER_CHECKS_MAX: usize = 8;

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
    /// The start and the host of each recent loss of storage that has had a sign.
    known_losses: BTreeSet<(UtcTime, String)>,
    /// The time up to which the stored changes have been examined, or have held nothing new. None before the first pass.
    examined_until: Option<UtcTime>,
    /// Whether some storage has changed since then.
    has_storage_changed: bool,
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
            known_losses: BTreeSet::new(),
            examined_until: None,
            has_storage_changed: true,
            time_in_nova: Duration::ZERO,
            may_have_open_outages: true,
            derive_through: Some(last_incident),
            owners_checked_at: BTreeMap::new(),
        })
    }

    pub(super) fn add_signs(&mut self, signs: impl Iterator<Item = (Sign, Arc<Situation>)>) {
        self.signs.extend(signs);
    }

    /// Makes the next pass look for losses of storage that have begun and ended between two looks.
    pub(super) fn note_storage_change(&mut self) {
        self.has_storage_changed = true;
    }

    /// Notes that a look at this time has found nothing for an idle recorder to do.
    pub(super) fn skip_to(&mut self, now: UtcTime) {
        self.examined_until = Some(now);
    }

    /// Returns how long passes have waited for Nova since the last call.
    pub(super) fn take_time_in_nova(&mut self) -> Duration {
        std::mem::take(&mut self.time_in_nova)
    }

    /// Whether a pass would have nothing to do.
    pub(super) fn is_idle(&self) -> bool {
        let has_news = !self.signs.is_empty() || self.has_storage_changed;
        !has_news && !self.may_have_open_outages && self.derive_through.is_none()
    }

    pub(super) async fn run_pass(
        &mut self,
        situation: &Situation,
        nova: Option<&Nova>,
    ) -> Result<(), JournalError> {
        self.may_have_open_outages = true;
        let stored = self.journal.open_outages().await?;
        let past = self.read_past(situation.now).await?;
        self.add_unseen_losses(situation, &past);
        let (new, waiting) = self.follow_signs(&past).await?;
        let mut open = self.advance(situation, &past, stored, new).await?;
        self.signs = waiting;
        self.examined_until = Some(situation.now);
        self.has_storage_changed = false;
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

    /// Adds a sign for each loss of storage that has begun and ended without one.
    fn add_unseen_losses(&mut self, situation: &Situation, past: &Past) {
        let earliest = situation.now.before(LOOK_BACK_MAX.as_secs_f64());
        self.known_losses.retain(|(since, _)| *since >= earliest);
        for sign in self.signs.keys() {
            if sign.cause == OutageCause::StorageLost {
                self.known_losses.insert((sign.since, sign.host.clone()));
            }
        }
        for (sign, situation) in situation.ended_storage_losses(past) {
            if self.known_losses.insert((sign.since, sign.host.clone())) {
                self.signs.insert(sign, Arc::new(situation));
            }
        }
    }

    /// Reads the changes since the previous look, and since the oldest sign.
    async fn read_past(&self, now: UtcTime) -> Result<Past, StoreError> {
        let earliest = now.before(LOOK_BACK_MAX.as_secs_f64());
        let oldest_sign = self.signs.keys().next().map_or(now, |sign| sign.since);
        let since = self.examined_until.map_or(earliest, |examined_until| {
            let since = examined_until.min(oldest_sign);
            since.before(LOOK_BACK_SLACK.as_secs_f64()).max(earliest)
        });
        let rows = self.database.changes_of_meters(since, &Past::METERS);
        Ok(Past::new(since, rows.await?))
    }

    /// Returns an outage for each guest that a sign concerns, oldest first, and the signs that have to wait for a host's
    /// list of guests.
    async fn follow_signs(&self, past: &Past) -> Result<(Vec<Outage>, Signs), JournalError> {
        let mut found = Vec::new();
        let mut waiting = Signs::new();
        for (sign, situation) in &self.signs {
            match self.guests_of(sign, situation, past).await? {
                Some(guests) => found.extend(guests.iter().map(|(instance, since)| {
                    Outage::new(instance, &sign.host, sign.cause, *since)
                })),
                None => {
                    waiting.insert(sign.clone(), Arc::clone(situation));
                }
            }
        }
        found.sort_by_key(|outage| outage.started_at);
        Ok((found, waiting))
    }

    /// Returns the instances that a sign concerns, each with the time at which its guest stopped working. Returns None if
    /// a rebooted host has not listed its guests yet.
    async fn guests_of(
        &self,
        sign: &Sign,
        situation: &Situation,
        past: &Past,
    ) -> Result<Option<Vec<(String, UtcTime)>>, StoreError> {
        match &sign.scope {
            Scope::Guest(instance) => Ok(Some(vec![(instance.clone(), sign.since)])),
            Scope::Host | Scope::Storage(_) => {
                let mut guests = evidence::guests(&self.database, &sign.host, &[]).await?;
                guests.retain(|guest| situation.is_affected(sign, guest, past));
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

    /// Brings the `stored` outages up to date, adds the `found` ones that are new, and returns those that are open.
    async fn advance(
        &self,
        situation: &Situation,
        past: &Past,
        stored: Vec<Outage>,
        found: Vec<Outage>,
    ) -> Result<Vec<Outage>, JournalError> {
        // When each guest's latest outage has ended; None while it lasts.
        let ends = self.journal.last_outage_ends(&instances_of(&found)).await?;
        let mut ends: BTreeMap<String, Option<UtcTime>> = ends
            .into_iter()
            .map(|(instance, end)| (instance, Some(end)))
            .collect();
        let mut outages = [stored, found].concat();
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
            let reports = reports.get(&outage.instance).map_or(&[][..], Vec::as_slice);
            let is_new = outage.id == 0;
            // Several signs may show one outage. The earliest opens it, and one that falls into it adds none.
            let is_known = ends
                .get(&outage.instance)
                .is_some_and(|end| end.is_none_or(|end| end >= outage.started_at));
            if is_new && (is_known || situation.was_never_down(outage, reports)) {
                return false;
            }
            let before = outage.clone();
            situation.advance(outage, reports, past);
            ends.insert(outage.instance.clone(), outage.ended_at);
            if is_new || *outage != before {
                changed.push(outage.clone());
            }
            outage.state == OutageState::Down
        });
        self.add_labels(&mut changed).await?;
        self.journal.store_outages(self.token, &changed).await?;
        for outage in changed
            .iter()
            .filter(|outage| outage.state == OutageState::RanAgain)
        {
            telemetry::record_downtime(outage.seconds(situation.now));
        }
        Ok(outages)
    }

    /// Gives the outages that are not stored yet their instances' names and projects.
    async fn add_labels(&self, outages: &mut [Outage]) -> Result<(), StoreError> {
        let mut new: Vec<&mut Outage> =
            outages.iter_mut().filter(|outage| outage.id == 0).collect();
        let instances = instances_of(new.iter().map(|outage| &**outage));
        let labels = evidence::labels(&self.database, &instances).await?;
        for outage in &mut new {
            if let Some(label) = labels.get(&outage.instance) {
                outage.name.clone_from(&label.name);
                outage.project.clone_from(&label.project);
            }
        }
        Ok(())
    }

    /// Ends the outages of guests that their owners have stopped or deleted. The hosts that have waited longest for
    /// that check go first.
    async fn check_owners(
        &mut self,
        situation: &Situation,
        nova: &Nova,
        open: Vec<Outage>,
    ) -> Result<(), JournalError> {
        let now = situation.now;
        let mut by_host: BTreeMap<String, Vec<Outage>> = BTreeMap::new();
        for outage in open {
            by_host.entry(outage.host.clone()).or_default().push(outage);
        }
        let mut due = Vec::new();
        for (host, outages) in by_host {
            let first_start = outages.iter().map(|outage| outage.started_at).min();
            let checked_at = self.owners_checked_at.get(&host).copied();
            if let Some(waiting_since) = checked_at.or(first_start)
                && waiting_since <= now.before(OWNER_CHECK_INTERVAL.as_secs_f64())
                && let Some(nova_host) = situation.nova_host(&host).map(str::to_owned)
            {
                due.push((waiting_since, host, nova_host, outages));
            }
        }
        due.sort_by_key(|(waiting_since, ..)| *waiting_since);

        let mut checks = Vec::new();
        for (_, host, nova_host, outages) in due.into_iter().take(OWNER_CHECKS_MAX) {
            self.owners_checked_at.insert(host, now);
            checks.push(unwanted_outages(nova, nova_host, outages, now));
        }
        let asked_at = clock::now();
        let ended = join_all(checks).await.concat();
        self.time_in_nova += clock::now() - asked_at;
        self.journal.store_outages(self.token, &ended).await
    }
}

/// Returns those of a host's outages that end because Nova shows that their guests need not run any more.
async fn unwanted_outages(
    nova: &Nova,
    host: String,
    mut outages: Vec<Outage>,
    now: UtcTime,
) -> Vec<Outage> {
    let instances = instances_of(&outages);
    let read = read_servers(nova, &host, &instances);
    let servers = match tokio::time::timeout(OWNER_CHECK_TIMEOUT, read).await {
        Ok(Ok(servers)) => servers,
        // The decider reports an unavailable Nova elsewhere, and the check is repeated.
        Ok(Err(failure)) => {
            tracing::debug!(
                "failed to read instances that are down: {}",
                Chain(&failure)
            );
            return Vec::new();
        }
        Err(_) => return Vec::new(),
    };
    for outage in &mut outages {
        let server = servers.iter().find(|server| server.id == outage.instance);
        outage.end_if_unwanted(server, now);
    }
    outages.retain(|outage| outage.state != OutageState::Down);
    outages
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

/// Returns each instance once.
fn instances_of<'a>(outages: impl IntoIterator<Item = &'a Outage>) -> Vec<String> {
    let instances: BTreeSet<&String> = outages.into_iter().map(|outage| &outage.instance).collect();
    instances.into_iter().cloned().collect()
}

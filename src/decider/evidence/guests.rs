//! Reads the agents' reports of libvirt domains.
//!
//! In the queries, `volume` is the value of an `instance.state` reading: 1 to 4 are active states, 5 is shutoff and 6
//! is crashed. A row of `ha_change` records a change from `before_volume`, last seen at `before_until`, to `volume`.
//!
//! The column `observer` is the host whose agent sent a reading, and `(*)` stands for a list of names. A poll is one
//! report of all guests of a host. It is complete if none of its readings is missing.

use std::collections::{BTreeMap, BTreeSet};

use ha_db::database::{Database, with_reader};
use ha_db::error::StoreError;
use ha_db::queries::name_lists::fetch_for_names;
use ha_db::session::{DbSession, FromRow, SqlRow, values};
use ha_decider_core::{
    Guest, GuestDevices, GuestList, GuestState, INTERRUPTION_AGE_MAX, SHUTDOWN_SLACK,
};
use ha_model::{UtcTime, as_count, instance_state_name};
use serde::Deserialize;

use super::rows::or_default;

/// Selects the latest state that each agent has reported for each guest, except for guests that are gone from the host.
pub(super) const GUESTS: &str = "SELECT resource, observer, value, since, reason, metadata FROM ha_present \
     WHERE meter = 'instance.state' AND place <> 'gone'";

/// Selects the age of each host's latest instance poll, if no reading of that poll is missing.
const COMPLETE_POLLS: &str = "SELECT poll.observer, poll.age FROM ha_present AS poll \
     JOIN ha_instance_round AS instance_round ON instance_round.observer = poll.observer \
     AND instance_round.epoch = poll.epoch AND instance_round.seq = poll.seq \
     WHERE poll.meter = 'instance.round' AND instance_round.missing = 0 AND poll.observer IN (*)";

/// A condition for [`COMPLETE_POLLS`] that accepts only a poll that is still valid.
const POLL_IS_VALID: &str = "poll.reason IS NULL";
/// A condition for [`COMPLETE_POLLS`] that also accepts the last poll of a host that has since become silent.
const POLL_IS_VALID_OR_HOST_SILENT: &str = "(poll.reason IS NULL OR poll.reason = 'silent')";

/// Selects a host's guests that a shutdown or a power loss has interrupted. The parameters are the host and
/// [`SHUTDOWN_SLACK`].
///
/// For example, a host reboots, and its restarted agent finds a guest shut off that was running before. A guest is
/// selected if all of these hold:
///
/// 1. It has a recorded stop (`halt`).
/// 2. The agent's current run reported that stop, or the previous run did so at most the slack before it ended. A
///    shutdown stops the agent and the guests concurrently, so either can happen. The end of the previous run is the
///    `before_until` of the current run's first `heartbeat`.
/// 3. The current run has never seen the guest active (`run`).
///
/// No time is compared with one from the other run, because the clock may have been set between them.
const INTERRUPTED: &str = "SELECT DISTINCT halt.resource_id FROM ha_change AS halt \
     JOIN ha_observer AS agent ON agent.observer = halt.observer WHERE halt.observer = ? \
     AND halt.meter = 'instance.state' AND halt.volume IN (5, 6) AND halt.before_volume NOT IN (5, 6) \
     AND (halt.epoch = agent.epoch OR halt.since + ? >= (SELECT min(coalesce(heartbeat.before_until, heartbeat.since)) \
     FROM ha_change AS heartbeat WHERE heartbeat.observer = agent.observer AND heartbeat.meter = 'compute.heartbeat' \
     AND heartbeat.epoch = agent.epoch)) \
     AND NOT EXISTS (SELECT 1 FROM ha_change AS run WHERE run.observer = agent.observer AND run.meter = 'instance.state' \
     AND run.resource_id = halt.resource_id AND run.epoch = agent.epoch AND run.volume NOT IN (5, 6))";

/// Like [`INTERRUPTED`], but also considers earlier runs of the agent. The parameters are the host, the oldest start of
/// a run to consider, and [`SHUTDOWN_SLACK`].
///
/// For example, a host loses power, boots, and loses power again while no decider is running. Its guests stopped two
/// runs ago, so [`INTERRUPTED`] misses them. A guest is selected if, for some recent run, all of these hold:
///
/// 1. `launch` is the first heartbeat of that run: the run has no `earlier` one.
/// 2. The guest was last seen active before that run began, and its stop (`halt`) was recorded no earlier than the
///    slack before the preceding run ended.
/// 3. No guest on the host has been seen active since that run began (`run`).
const INTERRUPTED_EARLIER: &str = "SELECT DISTINCT halt.resource_id FROM ha_change AS launch \
     JOIN ha_change AS halt ON halt.observer = launch.observer WHERE launch.observer = ? \
     AND launch.meter = 'compute.heartbeat' AND launch.since > ? \
     AND halt.meter = 'instance.state' AND halt.volume IN (5, 6) AND halt.before_volume NOT IN (5, 6) \
     AND halt.since + ? >= launch.before_until AND halt.before_until < launch.since \
     AND NOT EXISTS (SELECT 1 FROM ha_change AS earlier WHERE earlier.observer = launch.observer \
     AND earlier.meter = 'compute.heartbeat' AND earlier.epoch = launch.epoch AND earlier.id < launch.id) \
     AND NOT EXISTS (SELECT 1 FROM ha_change AS run WHERE run.observer = launch.observer \
     AND run.meter = 'instance.state' AND run.since >= launch.since AND run.volume NOT IN (5, 6))";

/// Selects when each guest was last seen active before a recorded stop.
const LAST_SEEN_ACTIVE: &str = "SELECT observer, resource_id, max(before_until) FROM ha_change \
     WHERE meter = 'instance.state' AND volume IN (5, 6) AND before_volume IN (1, 2, 3, 4) AND observer IN (*) \
     GROUP BY observer, resource_id";

/// The metadata of an `instance.state` reading. `or_default` ignores a value of an unexpected type.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Metadata {
    /// libvirt's reason for the guest's state, such as `crashed` or `ioerror`.
    reason: String,
    event: String,
    /// Who has asked for the shutdown: `guest` or `host`.
    shutdown_by: String,
    #[serde(deserialize_with = "or_default")]
    hung: bool,
    #[serde(deserialize_with = "or_default")]
    disks: Option<Vec<String>>,
    #[serde(deserialize_with = "or_default")]
    rbd_monitors: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    rbd_fsids: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    rbd_configured_monitors: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    autostart: bool,
    #[serde(deserialize_with = "or_default")]
    nova_storage: Option<Vec<String>>,
    #[serde(deserialize_with = "or_default")]
    volumes: usize,
    #[serde(deserialize_with = "or_default")]
    encrypted: bool,
    #[serde(deserialize_with = "or_default")]
    tpm: bool,
    #[serde(deserialize_with = "or_default")]
    nvram: bool,
    #[serde(deserialize_with = "or_default")]
    share: bool,
    #[serde(deserialize_with = "or_default")]
    io_errors: bool,
}

impl Metadata {
    /// Whether the QEMU of a stopped guest has died or got a signal, or its kernel has panicked. A domain that libvirt
    /// has destroyed gets a signal too, but has another reason.
    pub(super) fn shows_crash(&self) -> bool {
        match self.reason.as_str() {
            "crashed" | "panicked" => true,
            "shutdown" => self.shutdown_by == "host",
            _ => false,
        }
    }
}

/// Returns the guests that the agent of `host` last reported, together with any agent's reports about `instances`.
pub async fn guests(
    database: &Database,
    host: &str,
    instances: &[String],
) -> Result<Vec<Guest>, StoreError> {
    with_reader!(database, |session| read_guests(session, host, instances))
}

/// Returns the guest list that the agent of `host` last reported.
pub async fn guest_list(database: &Database, host: &str) -> Result<GuestList, StoreError> {
    with_reader!(database, |session| read_guest_list(session, host))
}

/// Returns the time at which each host's latest guest list arrived. A host is omitted if its list is incomplete, or
/// out of date although the host is not silent.
pub async fn complete_polls(
    database: &Database,
    hosts: &[String],
) -> Result<BTreeMap<String, UtcTime>, StoreError> {
    with_reader!(database, |session| read_complete_polls(
        session,
        hosts,
        POLL_IS_VALID_OR_HOST_SILENT
    ))
}

/// Reads a host's guests, whether that list is complete, and which guests a shutdown or power loss has interrupted.
async fn read_guest_list(session: &mut DbSession, host: &str) -> Result<GuestList, StoreError> {
    // Read the poll's status first, so that the guest rows are at least as recent as that poll.
    let complete_polls = read_complete_polls(session, &[host.to_owned()], POLL_IS_VALID).await?;
    let guests = read_guests(session, host, &[]).await?;
    let interrupted = read_interrupted(session, host).await?;
    Ok(GuestList {
        guests,
        is_complete: !complete_polls.is_empty(),
        interrupted: interrupted
            .iter()
            .map(|id| id.to_ascii_lowercase())
            .collect(),
    })
}

/// Returns the IDs of the host's guests that a shutdown or power loss has interrupted. An ID may appear twice.
async fn read_interrupted(session: &mut DbSession, host: &str) -> Result<Vec<String>, StoreError> {
    let slack = i64::try_from(SHUTDOWN_SLACK.as_micros()).unwrap_or(0);
    let operation = "failed to read which guests have stopped";
    let mut interrupted: Vec<String> = session
        .fetch_all(operation, INTERRUPTED, values![host, slack])
        .await?;

    let now = UtcTime::from_unix_micros(session.now().await?);
    let oldest = now.before(INTERRUPTION_AGE_MAX.as_secs_f64());
    let earlier: Vec<String> = session
        .fetch_all(
            operation,
            INTERRUPTED_EARLIER,
            values![host, oldest.unix_micros(), slack],
        )
        .await?;
    interrupted.extend(earlier);
    Ok(interrupted)
}

/// Returns when each host's latest complete poll arrived. `condition` is [`POLL_IS_VALID`] or
/// [`POLL_IS_VALID_OR_HOST_SILENT`].
async fn read_complete_polls(
    session: &mut DbSession,
    hosts: &[String],
    condition: &str,
) -> Result<BTreeMap<String, UtcTime>, StoreError> {
    let now = UtcTime::from_unix_micros(session.now().await?);
    let operation = "failed to read the latest instance polls";
    let text = format!("{COMPLETE_POLLS} AND {condition}");
    let ages: Vec<(String, f64)> = fetch_for_names(session, operation, &text, hosts).await?;
    Ok(ages
        .into_iter()
        .map(|(host, age)| (host, now.before(age)))
        .collect())
}

/// Reads the guests of `host` and all reports about `instances` from one snapshot.
async fn read_guests(
    session: &mut DbSession,
    host: &str,
    instances: &[String],
) -> Result<Vec<Guest>, StoreError> {
    let operation = "failed to read the instances' current state";
    session.begin_read(operation).await?;
    let text = format!("{GUESTS} AND observer IN (*)");
    let mut guests = fetch_guests(session, operation, &text, &[host.to_owned()]).await?;

    let instances: Vec<String> = instances.iter().map(|id| id.to_ascii_lowercase()).collect();
    let text = format!("{GUESTS} AND resource IN (*)");
    let reports = fetch_guests(session, operation, &text, &instances).await?;
    guests.extend(reports);
    fill_in_ran_until(session, operation, &mut guests).await?;
    session.commit(operation).await?;

    // A guest that is on `host` and also in `instances` was returned by both queries.
    guests.sort_by(|a, b| (&a.instance, &a.host).cmp(&(&b.instance, &b.host)));
    guests.dedup_by(|a, b| a.instance == b.instance && a.host == b.host);
    Ok(guests)
}

/// Runs a query that narrows [`GUESTS`] down to a list of names.
pub(super) async fn fetch_guests(
    session: &mut DbSession,
    operation: &'static str,
    text: &str,
    names: &[String],
) -> Result<Vec<Guest>, StoreError> {
    let rows = fetch_for_names(session, operation, text, names).await?;
    Ok(rows.into_iter().map(|GuestRow(guest)| guest).collect())
}

/// Records for each inactive guest when it was last seen active, in [`Guest::ran_until`].
pub(super) async fn fill_in_ran_until(
    session: &mut DbSession,
    operation: &'static str,
    guests: &mut [Guest],
) -> Result<(), StoreError> {
    let stopped = guests.iter().filter(|guest| !guest.is_active());
    let hosts: BTreeSet<String> = stopped.map(|guest| guest.host.clone()).collect();
    let hosts: Vec<String> = hosts.into_iter().collect();
    let rows: Vec<(String, String, i64)> =
        fetch_for_names(session, operation, LAST_SEEN_ACTIVE, &hosts).await?;
    let mut last_seen_active = BTreeMap::new();
    for (host, instance, until) in rows {
        let until = UtcTime::from_unix_micros(until);
        last_seen_active.insert((host, instance.to_ascii_lowercase()), until);
    }
    for guest in guests.iter_mut().filter(|guest| !guest.is_active()) {
        let key = (guest.host.clone(), guest.instance.clone());
        guest.ran_until = last_seen_active.get(&key).copied();
    }
    Ok(())
}

/// A row of [`GUESTS`].
pub(super) struct GuestRow(pub(super) Guest);

impl FromRow for GuestRow {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        let instance: String = row.read()?;
        let host: String = row.read()?;
        let value: f64 = row.read()?;
        let since = UtcTime::from_unix_micros(row.read()?);
        // The view gives a reason only for a reading that is not valid.
        let invalid_reason: Option<String> = row.read()?;
        let is_current = invalid_reason.is_none();
        let metadata: Metadata = serde_json::from_str(&row.read::<String>()?).unwrap_or_default();
        let state = guest_state(value, &metadata);
        Ok(GuestRow(Guest {
            has_crashed: state == GuestState::Stopped && metadata.shows_crash(),
            has_stopped_itself: metadata.shutdown_by == "guest"
                || state_name(value) == Some("pmsuspended"),
            is_hung: metadata.hung,
            instance: instance.to_ascii_lowercase(),
            host,
            state,
            is_current,
            since,
            ran_until: None,
            disks: metadata.disks,
            rbd_monitors: metadata.rbd_monitors,
            rbd_fsids: with_monitors(metadata.rbd_fsids, &metadata.rbd_configured_monitors),
            starts_on_boot: metadata.autostart,
            nova_storage: metadata.nova_storage,
            devices: GuestDevices {
                volumes: metadata.volumes,
                has_encrypted_volume: metadata.encrypted,
                has_tpm: metadata.tpm,
                has_nvram: metadata.nvram,
                has_share: metadata.share,
            },
        }))
    }
}

/// Turns each fsid into `FSID@MONITORS`, if the agent has reported the monitors that are configured with it.
fn with_monitors(mut fsids: Vec<String>, configured_monitors: &[String]) -> Vec<String> {
    for (fsid, monitors) in fsids.iter_mut().zip(configured_monitors) {
        *fsid = format!("{fsid}@{monitors}");
    }
    fsids
}

fn state_name(value: f64) -> Option<&'static str> {
    instance_state_name(as_count(value)?.into())
}

/// Converts the value of an `instance.state` reading to a guest's state. An I/O error overrides every state but a stop.
fn guest_state(value: f64, metadata: &Metadata) -> GuestState {
    let has_io_error =
        metadata.io_errors || metadata.reason == "ioerror" || metadata.event == "io_error";
    match state_name(value) {
        Some("shutoff" | "crashed") => GuestState::Stopped,
        _ if has_io_error => GuestState::IoError,
        Some("running" | "blocked") => GuestState::Running,
        _ => GuestState::Paused,
    }
}

//! Builds the rows of the current-state tables.
//!
//! `believed_for` is how long a reading stays valid. Times are Unix microseconds.
//!
//! Pure: no I/O and no clock.

use ha_model::{Proof, Received};

use crate::json::{self, NonFinite};
use crate::plan::batch::{KnownState, StateKey};
use crate::plan::rows::{self, AgentReading};
use crate::plan::state::identity::ReporterChange;
use crate::plan::value_run::ValueRun;
use crate::session::SqlColumn;

/// The key that selects a reporter's rows.
pub(crate) fn reporter_key(reporter: &&str) -> Vec<SqlColumn> {
    vec![("observer", (*reporter).into())]
}

/// A row of `ha_state`.
pub(crate) fn state_row(
    received: &Received,
    reading: &AgentReading<'_>,
    state: &KnownState,
) -> Vec<SqlColumn> {
    let KnownState {
        run,
        paths,
        in_history,
        confirmed_at,
        tags,
    } = state;
    let quality = match received.evidence.proof {
        Proof::SharedSecret => "shared_secret",
        Proof::HostKey(_) => "host_key",
    };
    let metadata = received.metadata.as_map().unwrap_or_default();
    vec![
        ("observer", reading.reporter.into()),
        ("meter", (&received.meter.name).into()),
        ("resource_id", (&received.resource_id).into()),
        ("epoch", run.order.epoch.into()),
        ("seq", run.order.seq.into()),
        ("volume", run.volume.into()),
        ("since", run.since.into()),
        ("since_epoch", run.began.epoch.into()),
        ("since_seq", run.began.seq.into()),
        ("rounds", run.rounds.into()),
        ("observed_at", reading.observed_at.unix_micros().into()),
        ("received_at", run.received_at.into()),
        ("believed_for", reading.timeout_micros.into()),
        ("history_at", in_history.map(|sample| sample.at).into()),
        (
            "history_volume",
            in_history.map(|sample| sample.volume).into(),
        ),
        ("confirmed_at", (*confirmed_at).into()),
        ("tags", tags.cast_signed().into()),
        ("quality", quality.into()),
        ("cluster", rows::cluster(received).into()),
        (
            "metadata",
            json::write_map(metadata, NonFinite::AsNull).into(),
        ),
        ("paths", json::write_texts(&**paths).into()),
    ]
}

/// The values for [`super::RECORD_LATEST_SAMPLE`], which refers to them by these names.
pub(crate) fn sample_row(key: StateKey<'_>, state: &KnownState) -> Vec<SqlColumn> {
    vec![
        ("key_observer", key.reporter.into()),
        ("key_meter", key.meter.into()),
        ("key_resource", key.resource_id.into()),
        ("at", state.in_history.map(|sample| sample.at).into()),
        (
            "sample_volume",
            state.in_history.map(|sample| sample.volume).into(),
        ),
    ]
}

/// A row of `ha_observer`, which also names `collector` as the owner of the host.
pub(crate) fn reporter_row(change: &ReporterChange<'_>, collector: &str) -> Vec<SqlColumn> {
    let newest = &change.newest;
    vec![
        ("observer", newest.reporter.into()),
        ("epoch", newest.order.epoch.into()),
        ("seq", newest.order.seq.into()),
        ("began_at", change.current_epoch.began_at.into()),
        ("observed_at", newest.observed_at.unix_micros().into()),
        ("received_at", newest.received_at.into()),
        ("believed_for", newest.timeout_micros.into()),
        ("collector", collector.into()),
    ]
}

/// A row of `ha_path`.
pub(crate) fn path_row(path: &str, newest: &AgentReading<'_>) -> Vec<SqlColumn> {
    vec![
        ("observer", newest.reporter.into()),
        ("path", path.into()),
        ("epoch", newest.order.epoch.into()),
        ("seq", newest.order.seq.into()),
        ("received_at", newest.received_at.into()),
    ]
}

/// The key number to record in `ha_host_key` for a reading with this kind of authentication.
pub(crate) fn key_number(proof: Proof) -> u32 {
    match proof {
        // Key 0 stands for the key that is derived from the shared secret.
        Proof::SharedSecret => 0,
        Proof::HostKey(number) => number,
    }
}

/// A row of `ha_host_key`.
pub(crate) fn key_use_row(host: &str, number: u32, now: i64) -> Vec<SqlColumn> {
    vec![
        ("observer", host.into()),
        ("number", i64::from(number).into()),
        ("first_used_at", now.into()),
        ("last_used_at", now.into()),
    ]
}

/// A row of `ha_change`. `before` is the value that the reading replaced, if any.
pub(crate) fn change_row(
    key: StateKey<'_>,
    reading: &AgentReading<'_>,
    before: Option<&ValueRun>,
) -> Vec<SqlColumn> {
    vec![
        ("since", reading.received_at.into()),
        ("observer", key.reporter.into()),
        ("meter", key.meter.into()),
        ("resource_id", key.resource_id.into()),
        ("epoch", reading.order.epoch.into()),
        ("seq", reading.order.seq.into()),
        ("volume", reading.volume.into()),
        ("before_volume", before.map(|run| run.volume).into()),
        ("before_until", before.map(|run| run.received_at).into()),
    ]
}

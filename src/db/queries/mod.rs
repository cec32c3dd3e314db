//! Read-only queries for current state, timelines and sample history.

pub(super) mod change_feed;
pub(super) mod export;
pub(super) mod fleet;
pub(super) mod host_keys;
mod instance_counts;
mod liveness;
pub mod name_lists;
mod notifications;
mod overview;
mod probe_targets;
pub(super) mod resources;
pub(super) mod search;
mod some_hosts;
mod tally;
mod timeline;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use ha_model::query::{Field, Filter, Row};
use ha_model::{ChangeRow, FigureRow, Fleet, LivenessRows, NovaNotification, StateRow, UtcTime};

use self::export::StoredSample;
use self::fleet::Extent;
use self::host_keys::HostKeyUse;
pub use self::overview::Depth;
use self::resources::{Listing, Resources};
use self::search::Samples;
pub use self::some_hosts::KnownNames;
pub use self::timeline::CHANGES_MAX;
use super::database::{Database, with_reader};
use super::error::StoreError;
use super::write::history::export_lease;

impl Database {
    /// A consistent snapshot of the current state of all hosts.
    pub async fn fleet(&self) -> Result<Fleet, StoreError> {
        with_reader!(self, |session| fleet::read(session, Extent::Whole))
    }

    /// Like [`Database::fleet`] without gateways, instances and metadata: only liveness and storage
    /// connectivity.
    pub async fn fleet_in_brief(&self) -> Result<Fleet, StoreError> {
        with_reader!(self, |session| fleet::read(session, Extent::Brief))
    }

    /// Like [`Database::fleet`] for some reporters only, without the meters that exist only for history.
    pub async fn fleet_of(&self, reporters: &[String]) -> Result<Fleet, StoreError> {
        with_reader!(self, |session| fleet::read_hosts(session, reporters))
    }

    /// Like [`Database::fleet_of`], with only the states of the instances whose UUIDs are in a range.
    pub async fn instances_of(
        &self,
        reporters: &[String],
        uuids: RangeInclusive<&str>,
    ) -> Result<Fleet, StoreError> {
        with_reader!(self, |session| fleet::read_instances(
            session, reporters, uuids
        ))
    }

    /// The liveness of hosts that are not up or have a special condition. Call this after
    /// reading the fleet, so that the result covers every host that is silent in that snapshot.
    pub async fn liveness(&self) -> Result<LivenessRows, StoreError> {
        with_reader!(self, |session| liveness::read(session))
    }

    /// The ID of the newest change of state.
    pub async fn latest_change(&self) -> Result<i64, StoreError> {
        with_reader!(self, |session| fleet::latest_change(session))
    }

    /// All states reported by one reporter, as in [`Database::fleet`].
    pub async fn states_of(&self, reporter: &str) -> Result<Vec<StateRow>, StoreError> {
        with_reader!(self, |session| fleet::states_of(session, reporter))
    }

    /// How many seconds each recently seen host's clock lags the database's, including hosts whose
    /// readings do not update current state.
    pub async fn clocks_in_history(&self) -> Result<BTreeMap<String, f64>, StoreError> {
        with_reader!(self, |session| fleet::clocks_in_history(session))
    }

    /// State changes in a time range, oldest first, optionally for one reporter. At most the newest [`CHANGES_MAX`] are
    /// returned.
    pub async fn changes(
        &self,
        range: (UtcTime, UtcTime),
        reporter: Option<&str>,
    ) -> Result<Vec<ChangeRow>, StoreError> {
        let (from, to) = range;
        with_reader!(self, |session| timeline::read(session, from, to, reporter))
    }

    /// Returns the changes from which events are derived. Those of a single `reporter` get the gaps that other hosts had
    /// at the same times, which show whether a collector was at fault.
    pub async fn with_gaps_of_others(
        &self,
        changes: &[ChangeRow],
        reporter: Option<&str>,
    ) -> Result<Vec<ChangeRow>, StoreError> {
        let mut all = changes.to_vec();
        if reporter.is_some() {
            all.extend(with_reader!(self, |session| timeline::gaps_of_others(
                session, changes
            ))?);
        }
        Ok(all)
    }

    /// Every change of a few meters since a time, oldest first.
    pub async fn changes_of_meters(
        &self,
        since: UtcTime,
        meters: &[&str],
    ) -> Result<Vec<ChangeRow>, StoreError> {
        with_reader!(self, |session| timeline::of_meters(session, since, meters))
    }

    /// The first readings of the instances that came to these hosts at or after a time.
    pub async fn arrivals_since(
        &self,
        since: UtcTime,
        hosts: &[String],
    ) -> Result<Vec<ChangeRow>, StoreError> {
        with_reader!(self, |session| timeline::arrivals(session, since, hosts))
    }

    /// Nova notifications in a time range, newest first.
    pub async fn notifications(
        &self,
        range: (UtcTime, UtcTime),
    ) -> Result<Vec<NovaNotification>, StoreError> {
        let (from, to) = range;
        with_reader!(self, |session| notifications::read(session, from, to))
    }

    /// Loss ratio and round-trip time of each gateway of a host, oldest first. Only one of every `step` samples is
    /// returned.
    pub async fn gateway_figures(
        &self,
        host: &str,
        range: (UtcTime, UtcTime),
        step: i64,
    ) -> Result<Vec<FigureRow>, StoreError> {
        let (from, to) = range;
        with_reader!(self, |session| timeline::figures(
            session, host, from, to, step
        ))
    }

    /// Which key each host authenticated with, and when.
    pub async fn host_key_uses(&self) -> Result<Vec<HostKeyUse>, StoreError> {
        with_reader!(self, |session| host_keys::uses(session))
    }

    /// The lowest and highest sample ID; 0 if there are no samples.
    pub async fn sample_range(&self) -> Result<(i64, i64), StoreError> {
        with_reader!(self, |session| export_lease::sample_range(session))
    }

    /// Up to `limit` samples with `range.0 < id <= range.1`, in ID order.
    pub async fn samples_between(
        &self,
        range: (i64, i64),
        limit: usize,
    ) -> Result<Vec<StoredSample>, StoreError> {
        let (after, until) = range;
        with_reader!(self, |session| export::samples_between(
            session, after, until, limit
        ))
    }

    /// The next page of matching samples, newest first; empty at the end.
    pub async fn samples(
        &self,
        filter: &Filter,
        page: &mut Samples,
    ) -> Result<Vec<Row>, StoreError> {
        with_reader!(self, |session| search::samples(session, filter, page))
    }

    /// The next page of (meter, resource) pairs whose newest sample matches; `None` at the end.
    pub async fn meters(
        &self,
        filter: &Filter,
        page: &mut Resources,
    ) -> Result<Option<Vec<Row>>, StoreError> {
        self.resource_page(Listing::Meters, filter, page).await
    }

    /// The next page of resources that have matching samples; `None` at the end.
    pub async fn resources(
        &self,
        filter: &Filter,
        page: &mut Resources,
    ) -> Result<Option<Vec<Row>>, StoreError> {
        self.resource_page(Listing::Resources, filter, page).await
    }

    /// Statistics of the matching samples by unit, group and period.
    pub async fn statistics(
        &self,
        filter: &Filter,
        period: Option<Duration>,
        groups: &[Field],
    ) -> Result<Vec<Row>, StoreError> {
        with_reader!(self, |session| {
            search::statistics(session, filter, period, groups)
        })
    }
}

//! Lets several collectors share a database without storing an unchanged host more than once.
//!
//! A host's owner is named in `ha_observer.collector`. A collector *claims* a host, that is, makes itself the owner,
//! before it changes any row that collectors cache. What it has cached about its own hosts therefore stays valid. A
//! *foreign* host is one that another collector owns.
//!
//! Several collectors can receive the same reading. If the owner has stored it, the others discard their copies, and
//! record only that they arrived. See also [`crate::plan::ownership`].

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use foldhash::{HashMap, HashSet};
use ha_model::meters;

use super::state::REPORTERS;
use super::transaction::Transaction;
use crate::error::StoreError;
use crate::plan::batch::distinct;
use crate::plan::ownership::{BACKLOG_AGE_MICROS, BACKLOG_READINGS, ForeignHost};
use crate::plan::rows::{AgentReading, ReadingOrder, Row};
use crate::plan::seq_set::SeqSet;
use crate::session::{FromRow, SqlRow, UpdateClauses, values};

impl Transaction {
    /// Makes this collector the owner of the rows' hosts. A host stays with its current owner if all its rows can be
    /// left to that owner. Those rows are removed from `rows`, and their number is returned.
    pub(super) async fn claim_hosts_or_drop_copies(
        &mut self,
        rows: &mut Vec<Row<'_>>,
    ) -> Result<usize, StoreError> {
        if self.other_collector_has_written && shows_backlog(rows, self.now) {
            self.has_backlog = true;
        }
        let hosts = rows.iter().filter_map(|row| Some(row.reading?.reporter));
        let mut foreign = self.find_foreign_hosts(hosts).await?;

        // A single row that the owner lacks makes this collector store all rows of its host.
        let hosts_to_store: HashSet<&str> = rows
            .iter()
            .filter(|row| !can_leave_to_owner(row, &foreign, self.is_overloaded))
            .filter_map(|row| Some(row.reading?.reporter))
            .collect();
        let is_copy = |row: &mut Row<'_>| {
            row.reading
                .is_some_and(|reading| !hosts_to_store.contains(reading.reporter))
        };
        let copies: Vec<Row<'_>> = rows.extract_if(.., is_copy).collect();
        // The arrival of a discarded copy still shows that its host is not silent.
        let arrivals = copies
            .iter()
            .filter_map(|row| Some((row.received.path.as_deref()?, row.reading?)));
        self.record_arrivals(arrivals.collect()).await?;

        foreign.retain(|host, _| hosts_to_store.contains(host.as_str()));
        self.take_over(distinct(foreign.keys().map(String::as_str)))
            .await?;
        Ok(copies.len())
    }

    /// Makes this collector the owner of other collectors' hosts.
    pub(super) async fn take_over(&mut self, hosts: Vec<&str>) -> Result<(), StoreError> {
        let claim = |host: &&str| {
            vec![
                ("key_observer", (*host).into()),
                ("owner", self.collector.as_str().into()),
            ]
        };
        let claims = hosts.iter().map(claim).collect();
        let clauses = UpdateClauses {
            set: "collector = wanted.owner",
            on: "ha_observer_stored.observer = wanted.key_observer",
        };
        self.session.change(&REPORTERS, clauses, claims).await?;
        for host in hosts {
            self.cache.confirm_ownership(host);
        }
        Ok(())
    }

    /// Records that readings arrived on these paths, without storing them.
    pub(super) async fn record_arrivals(
        &mut self,
        arrivals: Vec<(&str, AgentReading<'_>)>,
    ) -> Result<(), StoreError> {
        let mut newest_by_path = BTreeMap::new();
        for (path, reading) in arrivals {
            self.receptions.lock().record(path, &reading, self.now);
            let newest = newest_by_path
                .entry((reading.reporter, path))
                .or_insert(reading);
            if reading.order > newest.order {
                *newest = reading;
            }
        }
        self.put_path_rows(
            newest_by_path
                .iter()
                .map(|((_, path), newest)| (*path, newest)),
        )
        .await
    }

    /// Returns those of the hosts that another collector owns. The cache drops them, and notes the others as owned.
    pub(super) async fn find_foreign_hosts(
        &mut self,
        hosts: impl Iterator<Item = &str>,
    ) -> Result<HashMap<String, ForeignHost>, StoreError> {
        // A writer without a collector name owns no hosts and need not claim any, because its writes clear the caches
        // of all collectors.
        let has_unknown_owner = |host: &&str| !self.collector.is_empty() && !self.cache.owns(host);
        let hosts = distinct(hosts.filter(has_unknown_owner));
        // The arrival time is needed only under overload. Otherwise read the table directly, because the `ha_observer`
        // view computes that time at a high cost.
        let agents = if self.is_overloaded {
            "ha_observer"
        } else {
            "ha_observer_stored"
        };
        let text = &format!(
            "SELECT agent.observer, agent.epoch, agent.seq, agent.received_at, seen.runs, seen.retired_seq \
             FROM {agents} AS agent \
             LEFT JOIN ha_seen AS seen ON seen.observer = agent.observer AND seen.epoch = agent.epoch \
             WHERE agent.collector <> ? AND agent.observer IN (*)"
        );
        let operation = "failed to look up the hosts of other collectors";
        let own_name = values![&self.collector];
        let rows: Vec<ForeignRow> = self
            .session
            .fetch_for(operation, text, own_name, &hosts)
            .await?;
        let foreign: HashMap<String, ForeignHost> = rows
            .into_iter()
            .map(|ForeignRow(name, host)| (name, host))
            .collect();
        for host in hosts {
            if foreign.contains_key(host) {
                self.cache.forget_reporter(host);
            } else {
                self.cache.confirm_ownership(host);
            }
        }
        Ok(foreign)
    }
}

/// Whether many datagrams among the rows have waited for seconds.
fn shows_backlog(rows: &[Row<'_>], now: i64) -> bool {
    let late_readings = rows
        .iter()
        .filter(|row| is_datagram(row))
        .filter_map(Row::live)
        .filter(|reading| now - reading.received_at > BACKLOG_AGE_MICROS);
    late_readings.count() >= BACKLOG_READINGS
}

/// Whether this collector may discard a row, because another collector owns its host and takes care of it.
fn can_leave_to_owner(
    row: &Row<'_>,
    foreign: &HashMap<String, ForeignHost>,
    is_overloaded: bool,
) -> bool {
    let Some(reading) = row.live() else {
        return false;
    };
    let Some(host) = foreign.get(reading.reporter) else {
        return false;
    };
    // This collector must process a shutdown itself, so that it stops expecting readings from the host.
    if row.received.meter.name == *meters::SHUTDOWN.name {
        return false;
    }
    if host.has_stored(reading.order) {
        return true;
    }
    // Under overload, trust that the owner has received its own copy. That is plausible only for a datagram, because
    // RabbitMQ delivers each message to only one collector.
    is_overloaded && is_datagram(row) && host.keeps_up_with(&reading)
}

fn is_datagram(row: &Row<'_>) -> bool {
    row.received
        .path
        .as_deref()
        .is_some_and(|path| path.starts_with("udp:"))
}

/// The name and the stored state of a host that another collector owns.
struct ForeignRow(String, ForeignHost);

impl FromRow for ForeignRow {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        let name = row.read()?;
        let newest = ReadingOrder::from_row(row)?;
        let received_at = row.read()?;
        let runs: Option<Vec<u8>> = row.read()?;
        let retired_seq: Option<i64> = row.read()?;
        let host = ForeignHost {
            newest,
            received_at,
            // A corrupt row shows nothing as stored, so its host is taken over and the row rewritten.
            seen: runs
                .and_then(|runs| SeqSet::decode(&runs).ok())
                .unwrap_or_default(),
            retired_seq: retired_seq.unwrap_or_default(),
        };
        Ok(ForeignRow(name, host))
    }
}

//! Lets several collectors share a database without storing an unchanged host more than once.
//!
//! `ha_observer.collector` names a host's owner. A collector claims a host before it changes any row that collectors
//! cache, so what it has cached about its own hosts stays valid. See also [`crate::db::plan::ownership`].

use std::collections::BTreeMap;
use std::time::Duration;

use foldhash::{HashMap, HashSet};

use super::state::OBSERVERS;
use super::transaction::{Transaction, received_at};
use crate::db::error::StoreError;
use crate::db::plan::batch::distinct;
use crate::db::plan::ownership::{BACKLOG_AGE_MICROS, Decision, ForeignHost, Repeats};
use crate::db::plan::rows::{self, AgentReading, ReadingOrder, Row};
use crate::db::plan::seq_set::SeqSet;
use crate::db::session::{FromRow, SqlRow, values};
use crate::model::meters;
use crate::transport::wire::{Measurement, RepeatedFrame};

/// What remains to be done with a transaction's repeated frames.
#[derive(Default)]
pub(super) struct Remaining {
    /// The indexes of the frames to store now.
    pub(super) to_store: Vec<usize>,
    /// The indexes of the frames that are left to their owners, and how long each may wait.
    pub(super) waiting: Vec<(usize, Duration)>,
    /// The number of readings that are discarded in favour of their owners' copies.
    pub(super) duplicates: usize,
}

impl Transaction {
    /// Makes this collector the owner of the rows' hosts. Under overload, and while unchanged frames are not stored, a host is left to its owner if that can do
    /// without all its rows. Those rows are removed, and their number is returned.
    pub(super) async fn claim(&mut self, rows: &mut Vec<Row<'_>>) -> Result<usize, StoreError> {
        let hosts = rows.iter().filter_map(|row| Some(row.reading?.observer));
        let mut foreign = self.foreign_hosts(hosts).await?;
        let mut copies = Vec::new();
        let datagrams = rows.iter().filter(|row| is_datagram(row));
        self.observe_backlog(datagrams.filter_map(|row| Some(row.live()?.received_at)));
        if self.is_contended || self.is_quiet {
            let needed = rows
                .iter()
                .filter(|row| !is_dispensable(row, &foreign, self.is_contended));
            let claimed = HashSet::from_iter(needed.filter_map(|row| Some(row.reading?.observer)));
            let is_left =
                |row: &mut Row<'_>| row.reading.is_some_and(|it| !claimed.contains(it.observer));
            copies.extend(rows.extract_if(.., is_left));
            foreign.retain(|host, _| claimed.contains(host.as_str()));
            let arrivals = copies
                .iter()
                .filter_map(|row| Some((row.received.path.as_deref()?, row.reading?)));
            self.record_arrivals(arrivals.collect()).await?;
        }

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
        let clauses = (
            "collector = wanted.owner",
            "ha_observer.observer = wanted.key_observer",
        );
        self.session
            .change(&self.layout.table(&OBSERVERS), clauses, claims)
            .await?;
        for host in hosts {
            self.cache.confirm_ownership(host);
        }
        Ok(())
    }

    /// Records the arrival of frames that other collectors have stored or may still store, and returns what remains.
    pub(super) async fn leave_to_owners(
        &mut self,
        repeats: &Repeats,
    ) -> Result<Remaining, StoreError> {
        let frames = &repeats.frames;
        let foreign = self
            .foreign_hosts(frames.iter().map(|it| it.observer.as_str()))
            .await?;
        let (ahead, now) = (self.ahead, self.now);
        let arrivals = frames.iter().filter_map(|it| it.measurements.last());
        self.observe_backlog(arrivals.map(|(_, at)| received_at(Some(*at), ahead, now)));
        let decisions = Vec::from_iter(frames.iter().map(|frame| {
            let (host, newest) = (foreign.get(&frame.observer)?, self.newest_reading(frame)?);
            let order = |(it, _): &(Measurement, _)| {
                Some(ReadingOrder {
                    seq: it.seq.try_into().ok()?,
                    ..newest.order
                })
            };
            let readings: Vec<ReadingOrder> = frame
                .measurements
                .iter()
                .map(order)
                .collect::<Option<_>>()?;
            match host.decide(&readings, &newest, self.now, self.is_contended) {
                Decision::Store => None,
                Decision::Wait(_) if !repeats.may_wait => None,
                decision => Some((decision, newest)),
            }
        }));
        // A host that is taken over has no other owner to wait for.
        let stored = frames
            .iter()
            .zip(&decisions)
            .filter(|(_, decision)| decision.is_none());
        let stored = stored.map(|(frame, _)| frame.observer.as_str());
        let taken_over = HashSet::from_iter(stored.filter(|host| foreign.contains_key(*host)));

        let (mut remaining, mut arrivals) = (Remaining::default(), Vec::new());
        for (index, (frame, decision)) in frames.iter().zip(decisions).enumerate() {
            let newest = match decision {
                Some((Decision::Discard, newest)) => {
                    remaining.duplicates += frame.measurements.len();
                    newest
                }
                Some((Decision::Wait(wait), newest)) if !taken_over.contains(newest.observer) => {
                    remaining.waiting.push((index, wait));
                    newest
                }
                _ => {
                    remaining.to_store.push(index);
                    continue;
                }
            };
            if index >= repeats.waited {
                arrivals.push((frame.path.as_str(), newest));
            }
        }
        self.record_arrivals(arrivals).await?;
        Ok(remaining)
    }

    /// Notes an overload if a datagram has waited long while another collector is writing.
    fn observe_backlog(&mut self, mut arrivals: impl Iterator<Item = i64>) {
        self.is_backlogged |=
            self.follows_collector && arrivals.any(|at| self.now - at > BACKLOG_AGE_MICROS);
        self.is_contended |= self.is_backlogged;
    }

    /// Records that readings arrived on these paths, without storing them.
    pub(super) async fn record_arrivals(
        &mut self,
        arrivals: Vec<(&str, AgentReading<'_>)>,
    ) -> Result<(), StoreError> {
        let mut paths = BTreeMap::new();
        for (path, reading) in arrivals {
            self.receptions.lock().record(path, &reading, self.now);
            let newest = paths.entry((reading.observer, path)).or_insert(reading);
            if reading.order > newest.order {
                *newest = reading;
            }
        }
        self.put_path_rows(paths.iter().map(|((_, path), newest)| (*path, newest)))
            .await
    }

    /// Returns those of the hosts that another collector owns, and removes them from the cache.
    pub(super) async fn foreign_hosts(
        &mut self,
        hosts: impl Iterator<Item = &str>,
    ) -> Result<HashMap<String, ForeignHost>, StoreError> {
        // A writer that is no collector owns nothing, and its writes clear all caches.
        let is_doubtful = |host: &&str| !self.collector.is_empty() && !self.cache.owns(host);
        let hosts = distinct(hosts.filter(is_doubtful));
        let text = "SELECT agent.observer, agent.epoch, agent.seq, agent.received_at, seen.runs, seen.retired_seq \
             FROM ha_observer AS agent \
             LEFT JOIN ha_seen AS seen ON seen.observer = agent.observer AND seen.epoch = agent.epoch \
             WHERE agent.collector <> ? AND agent.observer IN (*)";
        let operation = "failed to look up the hosts of other collectors";
        let own = values![&self.collector];
        let rows: Vec<ForeignRow> = self.session.fetch_for(operation, text, own, &hosts).await?;
        let foreign = HashMap::from_iter(rows.into_iter().map(|row| (row.0, row.1)));
        for host in hosts {
            match foreign.contains_key(host) {
                true => self.cache.forget_observer(host),
                false => self.cache.confirm_ownership(host),
            }
        }
        Ok(foreign)
    }

    /// Returns a frame's newest reading. Only the first frame of each layout is decoded, to learn its timeout.
    fn newest_reading<'f>(&mut self, frame: &'f RepeatedFrame) -> Option<AgentReading<'f>> {
        let believed_for = match self.cache.timeouts.get(&frame.layout) {
            Some(known) => *known,
            None => {
                let first = frame.first_readings(1);
                let rows = rows::rows_of(&Vec::from_iter(&first), &mut Vec::new());
                let timeout = rows.first()?.live()?.believed_for;
                self.cache.timeouts.insert(frame.layout, timeout);
                timeout
            }
        };
        let (newest, arrived_at) = frame.measurements.iter().max_by_key(|(it, _)| it.seq)?;
        Some(AgentReading {
            observer: &frame.observer,
            order: ReadingOrder {
                epoch: i64::try_from(frame.epoch).ok()?,
                seq: i64::try_from(newest.seq).ok()?,
            },
            volume: newest.volume,
            observed_at: newest.observed_at,
            received_at: received_at(Some(*arrived_at), self.ahead, self.now),
            interval: None,
            believed_for,
        })
    }
}

/// Whether the host's owner has stored this row, or under overload is likely to have its own copy. RabbitMQ delivers each message to
/// only one collector. A shutdown never counts, because it also ends this collector's expectation of further readings.
fn is_dispensable(
    row: &Row<'_>,
    foreign: &HashMap<String, ForeignHost>,
    is_contended: bool,
) -> bool {
    let has_copy = |it: AgentReading<'_>| {
        foreign.get(it.observer).is_some_and(|host| {
            host.has_stored(it.order)
                || (is_contended && is_datagram(row) && host.keeps_up_with(&it))
        })
    };
    row.live().is_some_and(has_copy) && row.received.meter.name != *meters::SHUTDOWN.name
}

fn is_datagram(row: &Row<'_>) -> bool {
    (row.received.path.as_deref()).is_some_and(|path| path.starts_with("udp:"))
}

struct ForeignRow(String, ForeignHost);

impl FromRow for ForeignRow {
    fn from_row(row: &mut SqlRow<'_>) -> Result<Self, StoreError> {
        let (name, newest, received_at) = (row.read()?, ReadingOrder::from_row(row)?, row.read()?);
        let (runs, retired_seq): (Option<Vec<u8>>, Option<i64>) = (row.read()?, row.read()?);
        let host = ForeignHost {
            newest,
            received_at,
            // A corrupt row shows nothing as stored, so its host is taken over and the row rewritten.
            seen: runs
                .and_then(|it| SeqSet::decode(&it).ok())
                .unwrap_or_default(),
            retired_seq: retired_seq.unwrap_or_default(),
        };
        Ok(ForeignRow(name, host))
    }
}

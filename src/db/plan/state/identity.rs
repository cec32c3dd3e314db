//! Tracks each agent's current epoch and detects two agents that use the same host name.
//!
//! After a normal restart, the older epoch falls silent. If it keeps reporting, it must belong to a second agent, the
//! *rival*. Only arrival times are compared, because either agent's clock may be wrong.
//!
//! Pure: no I/O and no clock.

use crate::plan::batch::{Deduplicated, grouped};
use crate::plan::rows::{AgentReading, Row};

/// A reading of an older epoch indicates a second agent only if it arrives more than this long after the current
/// epoch's first reading. Readings sent just before a restart arrive within moments. Readings that were delayed longer
/// are recognised by their timestamps, and their arrival time is backdated by the delay.
pub(crate) const RIVAL_SLACK_MICROS: i64 = 2_000_000;

/// The value of the `meter` column in an `ha_change` row that records a conflict. The conflict lasted from `since` to
/// `before_until`.
pub(crate) const CONFLICT: &str = "identity conflict";

/// Two agents that use one name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdentityConflict {
    /// The shared host name.
    pub reporter: String,
    /// The newest epoch.
    pub epoch: i64,
    /// The older epoch that is still reporting.
    pub rival_epoch: i64,
}

/// One epoch (agent run) of a reporter. Times are Unix microseconds by the database's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReporterEpoch {
    /// The epoch number.
    pub(crate) epoch: i64,
    /// When the epoch's first reading arrived.
    pub(crate) began_at: i64,
    /// When the epoch's newest reading arrived.
    pub(crate) last_seen_at: i64,
}

/// The effect of new readings on their reporter's record.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct ReporterChange<'a> {
    /// The reporter's newest epoch.
    pub(crate) current_epoch: ReporterEpoch,
    /// The newest reading in this batch. Another batch may already have stored a newer one.
    pub(crate) newest: AgentReading<'a>,
    /// The highest older epoch that is still reporting, which indicates a second agent.
    pub(crate) rival: Option<Sighting>,
}

/// The arrival of a reading of some epoch. Sightings are ordered by epoch, and then by time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Sighting {
    pub(crate) epoch: i64,
    pub(crate) seen_at: i64,
}

/// Groups a batch's new readings by reporter, omitting those that cannot update states.
pub(crate) fn by_reporter<'a>(
    deduplicated: &Deduplicated<'a>,
) -> Vec<(&'a str, Vec<AgentReading<'a>>)> {
    grouped(deduplicated.new.iter().filter_map(Row::live), |reading| {
        reading.reporter
    })
}

/// Computes a reporter's current epoch and any conflict from its stored epoch and new readings. None if there are no
/// readings.
pub(crate) fn reporter_change<'a>(
    stored: Option<ReporterEpoch>,
    new: &[AgentReading<'a>],
) -> Option<ReporterChange<'a>> {
    let newest = new.iter().max_by_key(|reading| reading.order).copied()?;
    let current_epoch = match stored {
        Some(stored) if stored.epoch >= newest.order.epoch => continue_epoch(stored, new),
        // The reporter is new, or its agent has restarted.
        _ => begin_epoch(&newest, new),
    };
    Some(ReporterChange {
        current_epoch,
        newest,
        rival: find_rival(current_epoch, stored, new),
    })
}

/// The stored epoch, with the arrivals of its new readings added.
fn continue_epoch(mut current: ReporterEpoch, new: &[AgentReading<'_>]) -> ReporterEpoch {
    for reading in new {
        if reading.order.epoch == current.epoch {
            current.last_seen_at = current.last_seen_at.max(reading.received_at);
        }
    }
    current
}

/// The epoch of the `newest` reading, from its earliest to its latest arrival in the batch.
fn begin_epoch(newest: &AgentReading<'_>, new: &[AgentReading<'_>]) -> ReporterEpoch {
    let mut current = ReporterEpoch {
        epoch: newest.order.epoch,
        began_at: newest.received_at,
        last_seen_at: newest.received_at,
    };
    for reading in new {
        if reading.order.epoch == current.epoch {
            current.began_at = current.began_at.min(reading.received_at);
            current.last_seen_at = current.last_seen_at.max(reading.received_at);
        }
    }
    current
}

/// The latest sighting of the highest older epoch that has kept reporting since the current one began.
fn find_rival(
    current: ReporterEpoch,
    stored: Option<ReporterEpoch>,
    new: &[AgentReading<'_>],
) -> Option<Sighting> {
    let in_batch = new.iter().map(|reading| Sighting {
        epoch: reading.order.epoch,
        seen_at: reading.received_at,
    });
    // The stored epoch can be the rival too. For example, epoch 8's first reading arrived at 37 s but is stored only
    // now, after a reading of epoch 7 that arrived at 40 s.
    let in_database = stored.map(|stored| Sighting {
        epoch: stored.epoch,
        seen_at: stored.last_seen_at,
    });
    let restart_ended_at = current.began_at.saturating_add(RIVAL_SLACK_MICROS);
    in_batch
        .chain(in_database)
        .filter(|sighting| sighting.epoch < current.epoch && sighting.seen_at > restart_ended_at)
        .max()
}

#[cfg(test)]
mod tests {
    use ha_model::UtcTime;

    use super::*;
    use crate::plan::rows::ReadingOrder;

    const SECOND: i64 = 1_000_000;

    /// A reading that arrived at `seconds`; its own timestamp is irrelevant.
    fn seen(epoch: i64, seq: i64, seconds: i64) -> AgentReading<'static> {
        AgentReading {
            reporter: "n",
            order: ReadingOrder { epoch, seq },
            volume: 1.0,
            observed_at: UtcTime::from_unix_micros(0),
            received_at: seconds * SECOND,
            unbroken_since: None,
            interval: None,
            timeout_micros: 0,
        }
    }

    /// Epoch 7 began at 1,000 s and was last seen at 1,040 s.
    const STORED: ReporterEpoch = ReporterEpoch {
        epoch: 7,
        began_at: 1000 * SECOND,
        last_seen_at: 1040 * SECOND,
    };

    #[test]
    fn an_older_epoch_that_keeps_reporting_is_a_conflict() {
        for (case, new, rival) in [
            ("the current epoch", vec![seen(7, 9, 1050)], None),
            (
                "an older epoch keeps reporting",
                vec![seen(6, 90, 1050)],
                Some(6),
            ),
            (
                "both in one batch",
                vec![seen(7, 9, 1050), seen(6, 90, 1050)],
                Some(6),
            ),
            (
                "two older epochs keep reporting",
                vec![seen(5, 1, 1050), seen(6, 1, 1049)],
                Some(6),
            ),
            ("arrived before the new epoch", vec![seen(6, 90, 999)], None),
            ("in flight at the restart", vec![seen(6, 90, 1002)], None),
            (
                "just beyond the tolerance",
                vec![seen(6, 90, 1003)],
                Some(6),
            ),
            ("a restart is not a conflict", vec![seen(8, 1, 1050)], None),
            (
                "the replaced epoch keeps reporting",
                vec![seen(8, 1, 1050), seen(7, 99, 1053)],
                Some(7),
            ),
            (
                "the replaced epoch's later reading was stored first",
                vec![seen(8, 1, 1037)],
                Some(7),
            ),
        ] {
            let change = reporter_change(Some(STORED), &new).unwrap();
            assert_eq!(change.rival.map(|rival| rival.epoch), rival, "{case}");
        }
    }

    #[test]
    fn epoch_start_time_is_the_arrival_of_its_first_reading() {
        let current_epoch =
            |stored, new: &[AgentReading<'_>]| reporter_change(stored, new).unwrap().current_epoch;
        let new = [seen(8, 3, 1053), seen(8, 2, 1051), seen(7, 99, 1049)];
        let expected = ReporterEpoch {
            epoch: 8,
            began_at: 1051 * SECOND,
            last_seen_at: 1053 * SECOND,
        };
        assert_eq!(current_epoch(None, &new), expected);
        assert_eq!(current_epoch(Some(STORED), &new), expected);
        assert_eq!(current_epoch(Some(STORED), &[seen(7, 1, 990)]), STORED);
        assert_eq!(current_epoch(Some(STORED), &[seen(6, 1, 1090)]), STORED);
        assert_eq!(reporter_change(Some(STORED), &[]), None);
    }

    #[test]
    fn extreme_times_do_not_overflow() {
        let current_epoch = ReporterEpoch {
            began_at: i64::MAX,
            last_seen_at: i64::MAX,
            ..STORED
        };
        let change = reporter_change(Some(current_epoch), &[seen(6, 1, 0)]).unwrap();
        assert_eq!(change.rival, None);
    }
}

//! Tracks each agent's current epoch and detects two agents that use the same host name.
//!
//! A conflict shows as an older epoch that keeps reporting. Only arrival times are used, because
//! either agent's clock may be wrong.
//!
//! Pure: no I/O and no clock.

use super::batch::{Sorted, grouped};
use super::rows::{AgentReading, Row};

/// How long after the first reading of a life one of an earlier life must have arrived to be a sign of a
/// rival. What an agent sent before it was restarted arrives within moments; what waited longer is known by
/// its clock to have done so, and counts as having arrived as much earlier.
pub(crate) const RIVAL_SLACK_MICROS: i64 = 2_000_000;

/// The `meter` of an `ha_change` row that spans a conflict, from `since` to `before_until`.
pub(crate) const CONFLICT: &str = "identity conflict";

/// Two agents that use one name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdentityConflict {
    /// The name.
    pub observer: String,
    /// The newest epoch.
    pub epoch: i64,
    /// The earlier one that goes on.
    pub rival_epoch: i64,
}

/// A life of an observer. Times are unix microseconds by the database's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ObserverEpoch {
    /// The epoch.
    pub(crate) epoch: i64,
    /// When its first reading arrived.
    pub(crate) began_at: i64,
    /// When its newest one did.
    pub(crate) heard_at: i64,
}

/// What new readings say about their observer.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct ObserverChange<'a> {
    /// Its newest life.
    pub(crate) life: ObserverEpoch,
    /// The newest of the new readings, which another batch's may exceed.
    pub(crate) newest: AgentReading<'a>,
    /// The newest earlier life that goes on beside it: its epoch, and when it was last heard.
    pub(crate) rival: Option<(i64, i64)>,
}

/// The new readings of a batch that may move states, by observer.
pub(crate) fn by_observer<'a>(sorted: &Sorted<'a>) -> Vec<(&'a str, Vec<AgentReading<'a>>)> {
    grouped(sorted.new.iter().filter_map(Row::live), |ours| {
        ours.observer
    })
}

/// Judges new readings of one observer by what is held of it. None if there are no readings.
pub(crate) fn judge<'a>(
    held: Option<ObserverEpoch>,
    new: &[AgentReading<'a>],
) -> Option<ObserverChange<'a>> {
    let newest = new.iter().max_by_key(|ours| ours.order).copied()?;
    let known = held.filter(|held| held.epoch >= newest.order.epoch);
    let epoch = known.map_or(newest.order.epoch, |known| known.epoch);
    let of_it = new.iter().filter(|ours| ours.order.epoch == epoch);
    let arrivals = of_it.map(|ours| ours.received_at);
    let began_at = known.map(|known| known.began_at);
    let heard_at = known.map(|known| known.heard_at);
    let life = ObserverEpoch {
        epoch,
        began_at: began_at
            .or_else(|| arrivals.clone().min())
            .unwrap_or(newest.received_at),
        heard_at: arrivals.chain(heard_at).max().unwrap_or(newest.received_at),
    };
    let lives = new.iter().map(|ours| (ours.order.epoch, ours.received_at));
    let lives = lives.chain(held.map(|held| (held.epoch, held.heard_at)));
    let goes_on = |(epoch, heard_at): &(i64, i64)| {
        *epoch < life.epoch && *heard_at > life.began_at.saturating_add(RIVAL_SLACK_MICROS)
    };
    Some(ObserverChange {
        life,
        newest,
        rival: lives.filter(goes_on).max(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::UtcTime;
    use crate::storage::plan::rows::ReadingOrder;

    const SECOND: i64 = 1_000_000;

    /// A reading that arrived then, whatever its clock said.
    fn seen(epoch: i64, seq: i64, seconds: i64) -> AgentReading<'static> {
        AgentReading {
            observer: "n",
            order: ReadingOrder { epoch, seq },
            volume: 1.0,
            observed_at: UtcTime::from_unix_micros(0),
            received_at: seconds * SECOND,
            interval: None,
            believed_for: 0,
        }
    }

    /// Epoch 7 began at 1,000 s and was last heard at 1,040 s.
    const LIFE: ObserverEpoch = ObserverEpoch {
        epoch: 7,
        began_at: 1000 * SECOND,
        heard_at: 1040 * SECOND,
    };

    #[test]
    fn the_table_of_rivals() {
        for (case, new, rival) in [
            ("its own", vec![seen(7, 9, 1050)], None),
            ("an earlier life goes on", vec![seen(6, 90, 1050)], Some(6)),
            (
                "both in one batch",
                vec![seen(7, 9, 1050), seen(6, 90, 1050)],
                Some(6),
            ),
            (
                "two go on",
                vec![seen(5, 1, 1050), seen(6, 1, 1049)],
                Some(6),
            ),
            ("it came before the new life", vec![seen(6, 90, 999)], None),
            ("on its way at the restart", vec![seen(6, 90, 1002)], None),
            ("just behind that", vec![seen(6, 90, 1003)], Some(6)),
            (
                "a new life is no rival of the old one",
                vec![seen(8, 1, 1050)],
                None,
            ),
            (
                "the life that was the newest goes on",
                vec![seen(8, 1, 1050), seen(7, 99, 1053)],
                Some(7),
            ),
            (
                "it went on, and was stored before the new life was",
                vec![seen(8, 1, 1037)],
                Some(7),
            ),
        ] {
            let change = judge(Some(LIFE), &new).unwrap();
            assert_eq!(change.rival.map(|(epoch, _)| epoch), rival, "{case}");
        }
    }

    #[test]
    fn a_life_begins_with_its_first_reading_and_keeps_its_beginning() {
        let life = |held, new: &[AgentReading<'_>]| judge(held, new).unwrap().life;
        let new = [seen(8, 3, 1053), seen(8, 2, 1051), seen(7, 99, 1049)];
        let expected = ObserverEpoch {
            epoch: 8,
            began_at: 1051 * SECOND,
            heard_at: 1053 * SECOND,
        };
        assert_eq!(life(None, &new), expected);
        assert_eq!(life(Some(LIFE), &new), expected);
        assert_eq!(life(Some(LIFE), &[seen(7, 1, 990)]), LIFE);
        assert_eq!(life(Some(LIFE), &[seen(6, 1, 1090)]), LIFE);
        assert_eq!(judge(Some(LIFE), &[]), None);
    }

    #[test]
    fn no_time_overflows() {
        let life = ObserverEpoch {
            began_at: i64::MAX,
            heard_at: i64::MAX,
            ..LIFE
        };
        let change = judge(Some(life), &[seen(6, 1, 0)]).unwrap();
        assert_eq!(change.rival, None);
    }
}

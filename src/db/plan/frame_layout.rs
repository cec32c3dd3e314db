//! Maps the readings of a frame to a host's cached states, so that later frames with the same layout can be stored
//! without decoding them.
//!
//! Pure: no I/O and no clock.

use std::ops::Range;

use super::batch::{KnownState, StateKey};
use super::probed_host;
use super::rounds;
use super::rows::{self, AgentReading, ReadingOrder};
use crate::model::{Received, UtcTime, meters};
use crate::transport::wire::RepeatedFrame;

/// Maps the readings of a frame layout to cached states.
#[derive(Debug)]
pub(crate) struct FrameLayout {
    pub(crate) slots: Box<[Slot]>,
    /// The polling interval that all readings declare, and their timeout, in microseconds.
    pub(crate) interval: Option<i64>,
    believed_for: i64,
}

/// One reading of a layout.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Slot {
    /// The index of the reading's state in the host's cache.
    pub(crate) state: usize,
    tags: u64,
    is_state: bool,
    pub(crate) is_heartbeat: bool,
    /// Whether the reading concerns a different host than the previous reading.
    begins_subject: bool,
}

impl FrameLayout {
    /// Builds the layout from a frame's decoded readings. `find` returns the index of a cached state. Returns None if
    /// any state is not cached or occurs twice, or if any reading needs more processing than a state update.
    pub(crate) fn bind(
        readings: &[Received],
        find: impl Fn(StateKey<'_>) -> Option<usize>,
    ) -> Option<Self> {
        let rows = rows::rows_of(&Vec::from_iter(readings), &mut Vec::new());
        let first = rows.first()?.reading?;
        let (mut slots, mut previous) = (Vec::<Slot>::with_capacity(rows.len()), None);
        for row in &rows {
            let (reading, received) = (row.live()?, row.received);
            let (meter, resource_id) = (received.meter.name.as_str(), &*received.resource_id);
            let state = find(StateKey {
                observer: reading.observer,
                meter,
                resource_id,
            })?;
            let is_plain = reading.interval == first.interval
                && meter != meters::SHUTDOWN.name
                && rows::is_finite(&received.metadata)
                && slots.iter().all(|slot| slot.state != state);
            if !is_plain {
                return None;
            }
            let subject = probed_host::host_of(reading.observer, meter, resource_id);
            slots.push(Slot {
                state,
                tags: rows::tags(received),
                is_state: meters::is_state(meter),
                is_heartbeat: meter == meters::HEARTBEAT.name && resource_id == reading.observer,
                begins_subject: std::mem::replace(&mut previous, subject) != subject,
            });
        }
        (slots.len() == readings.len()).then(|| FrameLayout {
            slots: slots.into(),
            interval: first.interval,
            believed_for: first.believed_for,
        })
    }

    /// Returns the frame's readings, with arrival times converted by `received_at`. Returns None if any reading cannot
    /// be stored unchanged.
    pub(crate) fn readings<'f>(
        &self,
        frame: &'f RepeatedFrame,
        received_at: impl Fn(UtcTime) -> i64,
    ) -> Option<Vec<AgentReading<'f>>> {
        let epoch = i64::try_from(frame.epoch).ok()?;
        let mut readings = Vec::with_capacity(self.slots.len());
        for (measurement, arrived_at) in &frame.measurements {
            if !measurement.volume.is_finite() || !rows::is_in_calendar(measurement.observed_at) {
                return None;
            }
            let seq = i64::try_from(measurement.seq).ok()?;
            readings.push(AgentReading {
                observer: &frame.observer,
                order: ReadingOrder { epoch, seq },
                volume: measurement.volume,
                observed_at: measurement.observed_at,
                received_at: received_at(*arrived_at),
                interval: self.interval,
                believed_for: self.believed_for,
            });
        }
        let seqs = readings.iter().map(|it| it.order.seq);
        let may_share = rounds::may_span(seqs.clone().min()?, seqs.max()?);
        (readings.len() == self.slots.len() && may_share).then_some(readings)
    }

    /// The ranges of readings that were polled together and share a round.
    pub(crate) fn polls(&self, readings: &[AgentReading<'_>]) -> Vec<Range<usize>> {
        let (mut polls, mut previous): (Vec<Range<usize>>, _) = (Vec::new(), None);
        for (index, (slot, reading)) in self.slots.iter().zip(readings).enumerate() {
            let poll = Some((reading.observed_at, slot.is_heartbeat));
            match polls.last_mut() {
                Some(last) if poll == previous && !slot.begins_subject => last.end += 1,
                _ => polls.push(index..index + 1),
            }
            previous = poll;
        }
        polls
    }
}

impl Slot {
    /// Whether a reading only refreshes its state, so that there is nothing to record in `ha_change`.
    pub(crate) fn continues(&self, state: &KnownState, reading: &AgentReading<'_>) -> bool {
        let run = &state.run;
        state.tags == self.tags
            && reading.order > run.order
            && !run.is_overdue(reading)
            && !(self.is_state && run.differs_from(reading))
    }
}

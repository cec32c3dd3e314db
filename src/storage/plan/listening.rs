//! Computes how long a collector has been receiving without interruption.
//!
//! A host's silence is evidence only while a collector was able to receive: one that was stopped,
//! disconnected or overloaded knows nothing about its hosts.
//!
//! Each collector heartbeat that passes through the socket and queue extends that period.
//! Heartbeats never leave the machine and cannot reveal a network outage, so if three or more hosts
//! reported recently, at least one must still be reporting.
//!
//! Pure: no I/O and no clock.

/// So many hosts don't fall silent at one moment by themselves.
const HOSTS_TOGETHER: i64 = 3;

/// How long before the last one hosts may have been heard to count as heard together with it: twice the
/// interval of Ceilometer's shipped pipelines.
pub(crate) const HEARD_TOGETHER_MICROS: i64 = 60 * 1_000_000;

/// How far apart two signs of life may be, which come each second, before there is a gap between them.
const SIGNS_APART_MICROS: i64 = 3 * 1_000_000;

/// A stretch of time without a gap, by the database's clock, in unix microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Listening {
    /// Its beginning.
    pub(crate) since: i64,
    /// Its end, as far as it is proven.
    pub(crate) until: i64,
    /// How many hosts were heard together when the last one was.
    pub(crate) hosts: i64,
}

/// Who was heard, by the same clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ReportingHosts {
    /// How many hosts within [`HEARD_TOGETHER_MICROS`] before the last one. The collector's own machine doesn't count.
    pub(crate) hosts: i64,
    /// When the last one was.
    pub(crate) last: Option<i64>,
    /// After how long the least patient of them counts as silent.
    pub(crate) patience: i64,
}

/// A sign of life that came through, by the same clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Heartbeat {
    /// When it was sent. What arrived before it is stored.
    pub(crate) sent_at: i64,
    /// When the collector last lost something that had arrived.
    pub(crate) lost_at: Option<i64>,
}

impl Listening {
    /// What holds after a sign of life.
    pub(crate) fn after(before: Option<Listening>, heard: ReportingHosts, sign: Heartbeat) -> Self {
        let Heartbeat { sent_at, lost_at } = sign;
        let known = before.map_or(0, |before| before.hosts).max(heard.hosts);
        let (until, gap) = match heard.last {
            // Each of them speaks three times within its patience.
            Some(last) if known >= HOSTS_TOGETHER => (last.min(sent_at), heard.patience / 3 * 2),
            _ => (sent_at, SIGNS_APART_MICROS),
        };
        // A clock that was set back begins anew as well.
        let goes_on = before.filter(|before| (0..=gap).contains(&(until - before.until)));
        let since = goes_on.map_or(until, |before| before.since);
        let since = since.max(lost_at.unwrap_or(since));
        // Who was heard before a gap is expected back until everybody has had the time to speak.
        let has_heard_all = until - since >= heard.patience;
        Listening {
            since,
            until,
            hosts: if has_heard_all { heard.hosts } else { known },
        }
    }

    /// For how many microseconds nobody of three or more hosts has been heard, once each of them should have spoken.
    pub(crate) fn deaf_for(&self, sent_at: i64, patience: i64) -> Option<u64> {
        let deaf_for = sent_at - self.until;
        let is_deaf = self.hosts >= HOSTS_TOGETHER && deaf_for > patience;
        is_deaf.then(|| u64::try_from(deaf_for).ok()).flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::ops::Range;

    const SECOND: i64 = 1_000_000;
    /// How many steps of a simulation each host's interval has.
    const STEPS: i64 = 10;
    /// How long troubles come, and how long the rest lasts, in intervals.
    const TROUBLED: i64 = 100;
    const CALM: i64 = 75;

    /// What may become of a collector.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Trouble {
        /// Its network is gone.
        CutOff,
        /// It is stopped, and then finds in its socket what came meanwhile.
        Paused,
        /// It doesn't run.
        Down,
    }

    fn troubles() -> impl Strategy<Value = Vec<(Range<i64>, Trouble)>> {
        let kind = prop_oneof![
            Just(Trouble::CutOff),
            Just(Trouble::Paused),
            Just(Trouble::Down)
        ];
        let lasts = prop_oneof![1..6 * STEPS, 1..TROUBLED * STEPS / 2];
        // Nobody is missed who was never heard.
        let one = (2 * STEPS..TROUBLED * STEPS, lasts, kind);
        prop::collection::vec(
            one.prop_map(|(from, lasts, kind)| (from..from + lasts, kind)),
            0..5,
        )
    }

    /// What the database holds.
    struct Rows {
        last: Vec<Option<i64>>,
        listening: Option<Listening>,
    }

    impl Rows {
        fn sign(&mut self, now: i64, patience: i64) {
            let last = self.last.iter().flatten().max().copied();
            let together = |at: &&i64| last.is_some_and(|last| last - **at < HEARD_TOGETHER_MICROS);
            let heard = ReportingHosts {
                hosts: i64::try_from(self.last.iter().flatten().filter(together).count()).unwrap(),
                last,
                patience,
            };
            let sign = Heartbeat {
                sent_at: now,
                lost_at: None,
            };
            self.listening = Some(Listening::after(self.listening, heard, sign));
        }

        fn is_silent(&self, host: usize, patience: i64) -> bool {
            let Some((Listening { since, until, .. }, last)) = self.listening.zip(self.last[host])
            else {
                return false;
            };
            until - since.max(last) > patience
        }
    }

    proptest! {
        // Each simulates minutes.
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Whatever becomes of a collector, no host that lives is ever silent by what is stored, and one that died
        /// is, once the collector has been well for a while.
        #[test]
        fn nobody_is_silent_because_nobody_listened(
            interval in prop_oneof![Just(1), Just(10), Just(30)],
            phases in prop::collection::vec(0..STEPS, 4..9),
            dies_at in 0..TROUBLED * STEPS,
            troubles in troubles(),
        ) {
            let step_micros = interval * SECOND / STEPS;
            let patience = 3 * interval * SECOND;
            let mut rows = Rows { last: vec![None; phases.len()], listening: None };
            let mut arrived = Vec::new();
            for step in 0..(TROUBLED + CALM) * STEPS {
                let now = step * step_micros;
                let is_now = |trouble| troubles.iter().any(|(when, kind)| *kind == trouble && when.contains(&step));
                let is_dead = |host| host == 0 && step >= dies_at;
                if !is_now(Trouble::CutOff) && !is_now(Trouble::Down) {
                    let speaking = phases.iter().enumerate().filter(|(host, phase)| (step + **phase) % STEPS == 0 && !is_dead(*host));
                    arrived.extend(speaking.map(|(host, _)| (host, now)));
                }
                if is_now(Trouble::Down) {
                    arrived.clear();
                }
                if is_now(Trouble::Paused) || is_now(Trouble::Down) {
                    continue;
                }
                for (host, at) in arrived.drain(..) {
                    rows.last[host] = Some(at);
                }
                if now % SECOND == 0 {
                    rows.sign(now, patience);
                }
                for host in 0..phases.len() {
                    prop_assert!(is_dead(host) || !rows.is_silent(host, patience), "host {host} lives at step {step}");
                }
            }
            prop_assert!(rows.last[0].is_none() || rows.is_silent(0, patience), "the dead one isn't silent: {:?}", rows.listening);
        }
    }
}

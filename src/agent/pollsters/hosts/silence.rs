//! Decides when missing replies mean that an address is down, ruling out packet loss and faults of the prober.
//!
//! Pure: no I/O and no clock.
//!
//! An address is up if it sends any reply. Missing replies count only in rounds that have a witness, which is another
//! address that replied on the same network and interface.
//!
//! The replies of the witnesses also provide an estimate of packet loss. The higher the loss, the longer an address
//! must be silent before it counts as down. The address then stays down until it replies or the witnesses also stop
//! replying.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use ha_model::FailReason;

use super::super::ping::round::ProbeTally;
use super::super::ping::verdict::PingVerdict;

/// The minimum time without replies before a host counts as down. After a local outage or a restart, hosts reappear at
/// different times, and Linux's neighbour resolution takes this long to fail: three requests, one second apart.
pub(super) const SILENCE_MIN: Duration = Duration::from_secs(3);

/// Missing replies count as an outage once the probability that packet loss alone caused them is at most this value.
const FALSE_ALARM_PROBABILITY: f64 = 1e-6;
/// Minimum number of silent rounds before an address counts as down. One round is not enough, because an outage of the
/// prober can begin or end in the middle of a round.
const ROUNDS_MIN: u32 = 2;
/// Weight of the latest round in the packet loss estimate if the loss increased. The estimate rises quickly and falls
/// slowly, so that it tends to be too high rather than too low.
const RISING_LOSS_WEIGHT: f64 = 0.5;
/// Weight of the latest round in the packet loss estimate if the loss did not increase.
const FALLING_LOSS_WEIGHT: f64 = 0.1;
/// Minimum packet loss that is assumed when no witness replies. This lets a single witness miss a round when packet
/// loss begins, without the network counting as unreachable.
const WITNESS_LOSS_MIN: f64 = 0.2;

/// The result of one round for one address.
#[derive(Debug, Clone, Copy)]
pub(super) struct Observation {
    pub(super) address: IpAddr,
    /// Up if the address sent any reply, down if it sent none, or an error for a local fault.
    pub(super) verdict: PingVerdict,
    pub(super) tally: ProbeTally,
}

impl Observation {
    fn has_reply(&self) -> bool {
        self.verdict.is_ok_and(|result| result.is_up())
    }

    fn is_silent(&self) -> bool {
        self.verdict.is_ok_and(|result| !result.is_up())
    }
}

/// The recent rounds of one network on one interface.
#[derive(Debug, Default)]
pub(super) struct SilenceTracker {
    /// The estimated probability that a probe of a live address gets no reply.
    estimated_loss: f64,
    /// Number of addresses that replied in the most recent round with replies. Zero while the network is unreachable.
    witness_count: u32,
    /// Number of unanswered probes to the witnesses since the most recent round with replies.
    probes_missed_by_witnesses: u32,
    /// The addresses that are currently not replying.
    silent: BTreeMap<IpAddr, Silence>,
}

/// How long one address has gone without replying. Only rounds in which another address replied are counted.
#[derive(Debug, Clone, Copy, Default)]
struct Silence {
    rounds: u32,
    /// The number of unanswered probes in those rounds.
    probes: u32,
    is_down: bool,
}

impl Silence {
    /// Extends the silence by a round with this many unanswered probes, and decides whether the address is now down.
    /// `loss` is the estimated packet loss.
    fn add_round(&mut self, lost_probes: u32, interval: Duration, loss: f64) {
        self.rounds = self.rounds.saturating_add(1);
        self.probes = self.probes.saturating_add(lost_probes);
        let has_lasted_long_enough =
            self.rounds >= ROUNDS_MIN && interval.saturating_mul(self.rounds) >= SILENCE_MIN;
        self.is_down = has_lasted_long_enough && rules_out_packet_loss(self.probes, loss);
    }
}

impl SilenceTracker {
    /// Records a round and returns a verdict for each observation, or `None` while it is too early to tell.
    pub(super) fn record_round(
        &mut self,
        observations: &[Observation],
        interval: Duration,
    ) -> Vec<Option<PingVerdict>> {
        let has_any_reply = observations.iter().any(Observation::has_reply);
        if has_any_reply {
            self.record_witnesses(observations);
        } else {
            self.record_round_without_replies(observations);
        }

        // Only the addresses that are still silent are put back.
        let previous_silences = std::mem::take(&mut self.silent);
        let mut verdicts = Vec::with_capacity(observations.len());
        for observation in observations {
            // A reply or a local fault is reported at once, and ends the address's silence.
            if !observation.is_silent() {
                verdicts.push(Some(observation.verdict));
                continue;
            }
            // The whole network is unreachable, so the fault may be the prober's own.
            if self.witness_count == 0 {
                verdicts.push(Some(Err(FailReason::NoWitness)));
                continue;
            }

            let previous = previous_silences.get(&observation.address);
            let mut silence = previous.copied().unwrap_or_default();
            // A round in which nothing replied neither extends the silence nor ends it.
            if has_any_reply && !silence.is_down {
                silence.add_round(observation.tally.sent, interval, self.estimated_loss);
            }
            self.silent.insert(observation.address, silence);
            verdicts.push(silence.is_down.then_some(observation.verdict));
        }
        verdicts
    }

    /// Ends the silence of an address that replied in a round which was otherwise discarded.
    pub(super) fn record_reply(&mut self, address: IpAddr) {
        self.silent.remove(&address);
    }

    /// Counts the addresses that replied, and updates the loss estimate, a moving average, from their replies.
    fn record_witnesses(&mut self, observations: &[Observation]) {
        let mut witnesses = 0;
        let mut sent = 0;
        let mut answered = 0;
        for observation in observations
            .iter()
            .filter(|observation| observation.has_reply())
        {
            witnesses += 1;
            sent += observation.tally.sent;
            answered += observation.tally.answered + observation.tally.too_late;
        }
        let round_loss = 1.0 - f64::from(answered) / f64::from(sent.max(1));
        let weight = if round_loss > self.estimated_loss {
            RISING_LOSS_WEIGHT
        } else {
            FALLING_LOSS_WEIGHT
        };
        self.estimated_loss += weight * (round_loss - self.estimated_loss);
        self.witness_count = witnesses;
        self.probes_missed_by_witnesses = 0;
    }

    /// Adds up the probes that the previous witnesses have missed. The witnesses are kept while packet loss can explain
    /// that. After that, the network counts as unreachable.
    fn record_round_without_replies(&mut self, observations: &[Observation]) {
        let probes_per_address = observations
            .iter()
            .map(|observation| observation.tally.sent)
            .max()
            .unwrap_or(0);
        self.probes_missed_by_witnesses += self.witness_count * probes_per_address;
        let assumed_loss = self.estimated_loss.max(WITNESS_LOSS_MIN);
        if rules_out_packet_loss(self.probes_missed_by_witnesses, assumed_loss) {
            self.witness_count = 0;
        }
    }
}

/// Whether packet loss alone is too unlikely an explanation for this many lost probes in a row. If each probe is lost
/// with probability `loss`, all are lost with probability `loss` to the power of `lost_probes`. At 20 % loss, for
/// example, that falls below [`FALSE_ALARM_PROBABILITY`] at nine probes.
fn rules_out_packet_loss(lost_probes: u32, loss: f64) -> bool {
    loss.powf(f64::from(lost_probes)) <= FALSE_ALARM_PROBABILITY
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::super::ping::path::PathState;
    use super::super::judge;
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const PROBES: u32 = 4;

    /// Feeds one round, given as replies per address. Returns 1 (up), 0 (down), . (undecided) or x (unknown) for each.
    fn round(tracker: &mut SilenceTracker, replies: &[u32], interval: Duration) -> String {
        let observe = |(number, answered): (u32, &u32)| {
            let tally = ProbeTally {
                sent: PROBES,
                answered: *answered,
                ..ProbeTally::default()
            };
            Observation {
                address: IpAddr::from(number.to_be_bytes()),
                verdict: judge::any_reply(PathState::Usable, Some(&tally), 4),
                tally,
            }
        };
        let observations: Vec<_> = (1..).zip(replies).map(observe).collect();
        let verdicts = tracker.record_round(&observations, interval).into_iter();
        let letters = verdicts.map(|verdict| match verdict {
            Some(Ok(result)) if result.is_up() => '1',
            Some(Ok(_)) => '0',
            Some(Err(_)) => 'x',
            None => '.',
        });
        letters.collect()
    }

    /// Runs the given rounds and returns the verdict of the first address in each round.
    fn history(rounds: &[&[u32]], interval: Duration) -> String {
        let mut tracker = SilenceTracker::default();
        let first = |replies: &&[u32]| round(&mut tracker, replies, interval).remove(0);
        rounds.iter().map(first).collect()
    }

    #[test]
    fn silent_address_is_down_only_if_others_reply_and_recovers_on_any_reply() {
        let healthy: &[u32] = &[4, 4];
        let dead: &[u32] = &[0, 4];
        let blind: &[u32] = &[0, 0];
        for (rounds, expected) in [
            (vec![healthy, dead, dead, dead, dead], "1..00"),
            (vec![dead, dead, dead, &[1, 4], dead], "..01."),
            (vec![blind, blind, blind, blind], "xxxx"),
            (vec![&[4], &[0], &[0], &[0], &[0]], "1..xx"),
            (vec![dead, dead, blind, dead], "...0"),
            (
                vec![dead, dead, dead, blind, blind, blind, dead, dead, dead],
                "..000x..0",
            ),
            (vec![&[4, 4, 4, 4], &[0, 0, 0, 0]], "1x"),
        ] {
            assert_eq!(history(&rounds, SECOND), expected, "{rounds:?}");
        }
        assert_eq!(history(&[healthy, dead, dead], SECOND * 30), "1.0");
    }

    /// Simulates one round with 30 % packet loss in each direction, and returns the number of replies.
    fn lossy(random: &mut u64) -> u32 {
        let mut passes = || {
            *random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (*random >> 33) % 10 >= 3
        };
        (0..PROBES).map(|_| u32::from(passes() && passes())).sum()
    }

    #[test]
    fn packet_loss_neither_hides_a_dead_host_nor_marks_a_live_host_as_down() {
        for (seed, hosts) in (0..200).zip([2, 3, 5, 20].into_iter().cycle()) {
            let mut random = seed;
            let mut tracker = SilenceTracker::default();
            let mut dead = String::new();
            for number in 0..130 {
                let mut replies: Vec<u32> = (0..hosts)
                    .map(|_| if number < 10 { 4 } else { lossy(&mut random) })
                    .collect();
                let is_first_dead = number >= 30;
                if is_first_dead {
                    replies[0] = 0;
                }
                let verdicts = round(&mut tracker, &replies, SECOND);
                let live = if is_first_dead {
                    &verdicts[1..]
                } else {
                    &verdicts[..]
                };
                assert!(!live.contains('0'), "seed {seed}: {verdicts}");
                if is_first_dead {
                    dead.push_str(&verdicts[..1]);
                }
            }
            let down = dead.find('0').unwrap_or(usize::MAX);
            assert!(down < 15, "seed {seed}: {dead}");
            assert!(
                dead[down..].chars().all(|c| c == '0'),
                "seed {seed}: {dead}"
            );
        }
    }

    proptest! {
        /// The outage may start and end at any point within several rounds, and the polling interval varies.
        #[test]
        fn a_local_outage_marks_no_host_as_down(
            hosts in 1usize..60, from in 0.0..3.0, length in 0.0..5.0, seconds in 1u32..6,
        ) {
            let per_round = f64::from(u32::try_from(hosts).unwrap() * PROBES);
            let outage = from * per_round..(from + length) * per_round;
            let mut tracker = SilenceTracker::default();
            for number in 0..10 {
                let replies = |host: usize| {
                    let probes = (0..4).map(|phase| (number * 4 + phase) * hosts + host);
                    let probes = probes.map(|probe| f64::from(u32::try_from(probe).unwrap()));
                    probes.map(|probe| u32::from(!outage.contains(&probe))).sum()
                };
                let replies: Vec<u32> = (0..hosts).map(replies).collect();
                let verdicts = round(&mut tracker, &replies, SECOND * seconds);
                prop_assert!(!verdicts.contains('0'), "{replies:?}");
            }
        }
    }
}

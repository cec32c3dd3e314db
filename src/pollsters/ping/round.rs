//! Schedules the probes of one round and tracks their results.
//!
//! Pure: no I/O and no clock.
//!
//! ```text
//! Due ──sent──► Waiting ──reply in time (overrides an ICMP error)──► Answered
//!  │               └──deadline──► lost (with the ICMP error, if any)
//!  ├──the result is already certain──► Spared
//!  ├──neighbour resolution failed──► lost (unreachable)
//!  └──local send error──► Fault
//! ```
//!
//! Many gateways rate-limit echo replies across all clients, so only the necessary probes are sent. One reply is enough
//! from a target with no loss in this round or the previous one.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::icmp::ProbeReply;
use crate::model::{FailReason, GatewayStatus};

#[doc(hidden)]
#[deprecated(note = "renamed to `ProbeTarget`")]
pub use self::ProbeTarget as Aim;

/// How late a timer may be before the round says nothing. Beyond it we were stopped, paused or
/// starved, and silence could be our own.
pub const LATENESS_MAX: Duration = Duration::from_millis(100);
/// Probes sent between two looks at the socket: about a quarter of what the smallest default
/// receive buffer holds, so that a burst's replies can't overflow it.
pub const BURST: usize = 64;
/// Pause between two bursts of the same phase, so that a thousand targets don't answer at once.
const BURST_PAUSE: Duration = Duration::from_millis(1);
/// Probes in one round: what 16 bits of sequence number tell apart with room to spare. A
/// configuration that asks for more is refused.
pub const PROBES_MAX: usize = 32_768;

/// How a round is made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Plan {
    /// Probes for each target.
    pub count: u16,
    /// Time between two probes of one target.
    pub spacing: Duration,
    /// How long each probe waits for its reply.
    pub timeout: Duration,
    /// Answers of one target after which it isn't asked any more. With [`Plan::count`] each probe is sent.
    pub enough: u16,
}

/// Why a probe couldn't be sent. The first two are evidence about the network or the path; the
/// rest say nothing about the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SendFault {
    /// EHOSTUNREACH: our own stack says that the neighbour doesn't answer.
    NeighbourSilent,
    /// ENETUNREACH, ENETDOWN, ENODEV, EADDRNOTAVAIL …: link, address or route is gone here.
    LocalPath,
    /// Ours alone.
    Ours(FailReason),
}

/// What became of one probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Probe {
    Due,
    Spared,
    /// Since when, and what came back without being its answer: an error, or an answer that was too late.
    Waiting(Instant, Option<GatewayStatus>),
    /// After this time.
    Answered(Duration),
    Fault(SendFault),
}

/// What became of one target's probes, counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProbeTally {
    /// Probes that left, or that our own stack took back because the neighbour is silent.
    pub sent: u32,
    /// Replies in time, by whichever interface they came.
    pub answered: u32,
    /// Probes that weren't needed any more.
    pub spared: u32,
    /// ICMP unreachable, or EHOSTUNREACH from our own stack.
    pub unreachable: u32,
    /// Refused by a filter on the path.
    pub prohibited: u32,
    /// Hop limit exceeded.
    pub time_exceeded: u32,
    /// Other ICMP errors.
    pub path_error: u32,
    /// Replies after their timeout.
    pub too_late: u32,
    /// Sends that failed because link, address or route is gone here.
    pub local_path: u32,
    /// The first fault of our own.
    pub fault: Option<FailReason>,
    /// Median round-trip time of the answered probes.
    pub rtt: Option<Duration>,
}

impl ProbeTally {
    /// Whether any probe that left wasn't answered.
    pub fn has_loss(&self) -> bool {
        self.answered < self.sent
    }
}

/// Whom a round probes, and by which interface the probes leave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbeTarget {
    /// The target's address.
    pub address: IpAddr,
    /// The interface that the probes leave by.
    pub interface: u32,
    /// Whether it lost nothing when it was asked last: then one answer is enough while nothing is lost.
    pub is_well: bool,
}

/// One round in progress.
#[derive(Debug)]
pub struct ProbeRound {
    plan: Plan,
    aims: Vec<ProbeTarget>,
    start: Instant,
    burst_pause: Duration,
    /// By sequence number: `k` is the probe for aim `k % aims` in phase `k / aims`.
    probes: Vec<Probe>,
    next: usize,
    waiting: usize,
    last_deadline: Instant,
    /// Whether our timers were too late for the round to say anything.
    pub(super) is_late: bool,
}

impl ProbeRound {
    /// A round that starts at `start`.
    pub fn new(plan: Plan, aims: Vec<ProbeTarget>, start: Instant) -> Self {
        let total = (aims.len() * usize::from(plan.count)).min(PROBES_MAX);
        let bursts = u32::try_from(aims.len().div_ceil(BURST).max(1)).unwrap_or(u32::MAX);
        ProbeRound {
            plan,
            start,
            burst_pause: BURST_PAUSE.min(plan.spacing / bursts),
            probes: vec![Probe::Due; total],
            aims,
            next: 0,
            waiting: 0,
            last_deadline: start,
            is_late: false,
        }
    }

    /// The next probe, if one is due at `now`: its aim and sequence number.
    pub fn due(&self, now: Instant) -> Option<(ProbeTarget, u16)> {
        if self.next >= self.probes.len() || now < self.due_at(self.next) {
            return None;
        }
        let aim = *self.aims.get(self.next % self.aims.len())?;
        Some((aim, u16::try_from(self.next).ok()?))
    }

    /// The probe that was due has left; `sent` is the time just before.
    pub fn sent(&mut self, sent: Instant) {
        self.waiting += 1;
        self.last_deadline = self.last_deadline.max(sent + self.plan.timeout);
        self.settle_due(Probe::Waiting(sent, None));
    }

    /// The probe that was due couldn't be sent.
    pub fn not_sent(&mut self, fault: SendFault) {
        self.settle_due(Probe::Fault(fault));
    }

    /// Takes in what came back for a probe, and when. What isn't about a probe of this round, or comes from
    /// somebody else, changes nothing.
    pub fn heard(&mut self, reply: ProbeReply, arrived: Instant) {
        let seq = usize::from(reply.seq);
        let aim = self.aims.get(seq % self.aims.len().max(1));
        let is_from_target = aim.is_some_and(|aim| aim.address == reply.address);
        let Some(probe) = self.probes.get_mut(seq).filter(|_| is_from_target) else {
            return;
        };
        let Probe::Waiting(sent, error) = *probe else {
            return;
        };
        let rtt = arrived.saturating_duration_since(sent);
        if reply.error.is_none() && rtt <= self.plan.timeout {
            *probe = Probe::Answered(rtt);
            self.waiting -= 1;
            self.spare();
        } else {
            let news = reply.error.unwrap_or(GatewayStatus::TooLate);
            let error = error.or(Some(news));
            *probe = Probe::Waiting(sent, error);
        }
    }

    /// Whether nothing that may still come can change the result.
    pub fn is_over(&self, now: Instant) -> bool {
        self.next >= self.probes.len() && (self.waiting == 0 || now >= self.last_deadline)
    }

    /// When to look again if nothing is heard: the next probe that is due, or the last deadline.
    pub fn wake_at(&self) -> Instant {
        if self.next < self.probes.len() {
            self.due_at(self.next)
        } else {
            self.last_deadline
        }
    }

    /// Tells the round that we look at it `now`: late, if what it waits for was due long before.
    pub fn looked_at(&mut self, now: Instant) {
        if self.next < self.probes.len() || self.waiting > 0 {
            self.woke(self.wake_at(), now);
        }
    }

    /// Tells the round that we looked at `now` although `wanted` was the time to.
    pub fn woke(&mut self, wanted: Instant, now: Instant) {
        self.is_late |= now.saturating_duration_since(wanted) > LATENESS_MAX;
    }

    /// What became of each aim's probes, in the order of the aims.
    pub fn tallies(&self) -> Vec<ProbeTally> {
        (0..self.aims.len()).map(|aim| self.tally(aim)).collect()
    }

    fn tally(&self, aim: usize) -> ProbeTally {
        let mut tally = ProbeTally::default();
        let (mut silent, mut rtts) = (0, Vec::new());
        for probe in self.probes_of(aim) {
            match *probe {
                Probe::Due => {}
                Probe::Spared => tally.spared += 1,
                Probe::Answered(rtt) => rtts.push(rtt),
                Probe::Fault(SendFault::NeighbourSilent) => tally.unreachable += 1,
                Probe::Fault(SendFault::LocalPath) => tally.local_path += 1,
                Probe::Fault(SendFault::Ours(reason)) => tally.fault = tally.fault.or(Some(reason)),
                Probe::Waiting(_, error) => match error {
                    None => silent += 1,
                    Some(GatewayStatus::Unreachable) => tally.unreachable += 1,
                    Some(GatewayStatus::Prohibited) => tally.prohibited += 1,
                    Some(GatewayStatus::TimeExceeded) => tally.time_exceeded += 1,
                    Some(GatewayStatus::TooLate) => tally.too_late += 1,
                    Some(_) => tally.path_error += 1,
                },
            }
        }
        tally.answered = u32::try_from(rtts.len()).unwrap_or(u32::MAX);
        let errors = tally.unreachable + tally.prohibited + tally.time_exceeded + tally.path_error;
        tally.sent = silent + tally.answered + errors + tally.too_late;
        rtts.sort_unstable();
        tally.rtt = rtts.get(rtts.len() / 2).copied();
        tally
    }

    fn probes_of(&self, aim: usize) -> impl Iterator<Item = &Probe> {
        let aims = self.aims.len().max(1);
        self.probes.iter().skip(aim).step_by(aims)
    }

    fn due_at(&self, index: usize) -> Instant {
        let aims = self.aims.len().max(1);
        let phase = u32::try_from(index / aims).unwrap_or(u32::MAX);
        let burst = u32::try_from(index % aims / BURST).unwrap_or(u32::MAX);
        self.start + self.plan.spacing * phase + self.burst_pause * burst
    }

    fn settle_due(&mut self, to: Probe) {
        if let Some(probe) = self.probes.get_mut(self.next) {
            *probe = to;
            self.next += 1;
        }
        self.spare();
    }

    /// Passes over the probes that come next and aren't needed.
    fn spare(&mut self) {
        while self.next < self.probes.len() && self.stands(self.next % self.aims.len()) {
            if let Some(probe) = self.probes.get_mut(self.next) {
                *probe = Probe::Spared;
            }
            self.next += 1;
        }
    }

    /// Whether a target's result stands without further probes.
    fn stands(&self, aim: usize) -> bool {
        let is_well = self.aims.get(aim).is_some_and(|aim| aim.is_well);
        let tried = |probe: &&Probe| !matches!(probe, Probe::Due | Probe::Spared);
        let is_answered = |probe: &&Probe| matches!(probe, Probe::Answered(_));
        let answered = self.probes_of(aim).filter(is_answered).count();
        answered >= usize::from(self.plan.enough)
            || (is_well && answered > 0 && answered == self.probes_of(aim).filter(tried).count())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;
    use proptest::prelude::*;
    use std::net::Ipv4Addr;

    const MS: Duration = Duration::from_millis(1);
    const PLAN: Plan = Plan {
        count: 4,
        spacing: Duration::from_millis(100),
        timeout: Duration::from_millis(500),
        enough: 4,
    };

    fn aim(last: u8) -> ProbeTarget {
        ProbeTarget {
            address: Ipv4Addr::new(192, 0, 2, last).into(),
            interface: 3,
            is_well: false,
        }
    }

    fn reply(seq: u16, last: u8) -> ProbeReply {
        ProbeReply {
            seq,
            address: aim(last).address,
            error: None,
        }
    }

    /// Sends everything on time and returns (sequence number, aim, time sent) of each probe.
    fn send_all(round: &mut ProbeRound) -> Vec<(u16, ProbeTarget, Instant)> {
        let mut sent = Vec::new();
        while round.next < round.probes.len() {
            let now = round.wake_at();
            let (aim, seq) = round.due(now).expect("due when it asked to be woken");
            round.sent(now);
            sent.push((seq, aim, now));
        }
        sent
    }

    #[test]
    fn all_answered_ends_at_once() {
        let start = clock::now();
        let mut round = ProbeRound::new(PLAN, vec![aim(1), aim(2)], start);
        for (seq, aim, sent) in send_all(&mut round) {
            assert!(!round.is_over(sent));
            let heard = ProbeReply {
                address: aim.address,
                ..reply(seq, 1)
            };
            round.heard(heard, sent + 2 * MS);
        }
        assert!(round.is_over(start + 301 * MS));
        for tally in round.tallies() {
            assert_eq!(
                tally,
                ProbeTally {
                    sent: 4,
                    answered: 4,
                    rtt: Some(2 * MS),
                    ..ProbeTally::default()
                }
            );
        }
    }

    /// Plays a round to its end, in which the probes with these numbers are answered after a millisecond: what came of
    /// it, and how long it took.
    fn played(is_well: bool, answered: &[u16]) -> (ProbeTally, Duration) {
        let start = clock::now();
        let aim = ProbeTarget { is_well, ..aim(1) };
        let mut round = ProbeRound::new(Plan { enough: 2, ..PLAN }, vec![aim], start);
        let mut now = start;
        while !round.is_over(now) {
            if let Some((_, seq)) = round.due(now) {
                round.sent(now);
                if answered.contains(&seq) {
                    round.heard(reply(seq, 1), now + MS);
                }
            }
            now += MS;
        }
        (round.tallies()[0], now - start)
    }

    #[test]
    fn nobody_is_asked_for_more_than_the_result_takes() {
        let all = [0, 1, 2, 3];
        for (what, is_well, answered, sent, ms) in [
            ("all was well and is", true, &all[..], 1, 1),
            (
                "something was lost, but now all is well",
                false,
                &all,
                2,
                101,
            ),
            ("the first loss brings the others", true, &[1, 2, 3], 3, 700),
            ("the last one decides", true, &[1, 3], 4, 800),
            ("lost", true, &[], 4, 800),
        ] {
            let (tally, took) = played(is_well, answered);
            assert_eq!((tally.sent, tally.spared), (sent, 4 - sent), "{what}");
            assert_eq!(took, MS * ms, "{what}");
        }
    }

    /// How many rounds lose a gateway that answers 200 pings a second for all who ask, when so many nodes ask it each
    /// second for ten seconds; and how many pings it gets a second.
    fn lost_at_a_limit(nodes: u32, plan: Plan, is_thrifty: bool) -> (usize, usize) {
        let (start, second, tick) = (clock::now(), MS * 1000, MS * 5);
        let (mut lost, mut asked, mut answered) = (0, 0, [0; 12]);
        let mut rounds: Vec<Option<ProbeRound>> = (0..nodes).map(|_| None).collect();
        for at in 0..2200 {
            let now = start + tick * at;
            let this_second = usize::try_from((now - start).as_secs()).unwrap();
            for (node, running) in (0..nodes).zip(&mut rounds) {
                let phase = MS * (node * 200 / nodes * 5);
                if (now - start).saturating_sub(phase).as_millis() % 1000 == 0
                    && now >= start + phase
                {
                    let before = running.take().map(|round| round.tallies()[0]);
                    lost +=
                        usize::from(before.is_some_and(|tally| tally.answered * 2 < tally.sent));
                    let aim = ProbeTarget {
                        is_well: is_thrifty
                            && before.is_none_or(|tally| tally.answered == tally.sent),
                        ..aim(1)
                    };
                    *running = (this_second < 10).then(|| ProbeRound::new(plan, vec![aim], now));
                }
                let Some(round) = running else { continue };
                if let Some((_, seq)) = round.due(now) {
                    round.sent(now);
                    (asked, answered[this_second]) = (asked + 1, answered[this_second] + 1);
                    if answered[this_second] <= 200 {
                        round.heard(reply(seq, 1), now);
                    }
                }
            }
        }
        assert!(second * 10 < tick * 2200);
        (lost, asked / 10)
    }

    /// docs/guide/operate.md says so of FreeBSD's limit.
    #[test]
    fn a_gateway_that_answers_200_pings_a_second_serves_150_nodes() {
        let thrifty = Plan { enough: 2, ..PLAN };
        assert_eq!(lost_at_a_limit(150, thrifty, true), (0, 150));
        let (lost, asked) = lost_at_a_limit(150, PLAN, false);
        assert!(lost > 500 && asked == 600, "{lost} lost, {asked} asked");
        assert!(lost_at_a_limit(300, thrifty, true).0 > 500);
    }

    #[test]
    fn a_dead_gateway_lengthens_the_round_by_its_timeout_and_sixteen_by_no_more() {
        for dead in [1u8, 16] {
            let start = clock::now();
            let mut round = ProbeRound::new(PLAN, (0..dead).map(aim).collect(), start);
            send_all(&mut round);
            assert!(!round.is_over(start + 799 * MS));
            assert!(round.is_over(start + 801 * MS), "{dead} dead ones");
            assert!(round.tallies().iter().all(|tally| *tally
                == ProbeTally {
                    sent: 4,
                    ..ProbeTally::default()
                }));
        }
    }

    #[test]
    fn arrival_decides_and_not_when_it_was_read() {
        let start = clock::now();
        let mut round = ProbeRound::new(PLAN, vec![aim(1)], start);
        let sent = send_all(&mut round);
        round.heard(reply(sent[0].0, 1), sent[0].2 + 500 * MS);
        round.heard(reply(sent[1].0, 1), sent[1].2 + 501 * MS);
        let tally = round.tallies()[0];
        assert_eq!((tally.answered, tally.too_late), (1, 1));
    }

    #[test]
    fn an_answer_outweighs_an_error_and_a_repeat_changes_nothing() {
        let start = clock::now();
        let mut round = ProbeRound::new(PLAN, vec![aim(1)], start);
        let sent = send_all(&mut round);
        let error = |seq| ProbeReply {
            error: Some(GatewayStatus::Prohibited),
            ..reply(seq, 1)
        };
        round.heard(error(sent[0].0), sent[0].2);
        round.heard(reply(sent[0].0, 1), sent[0].2 + MS);
        round.heard(error(sent[0].0), sent[0].2);
        round.heard(reply(sent[0].0, 1), sent[0].2 + MS);
        round.heard(error(sent[1].0), sent[1].2);
        let tally = round.tallies()[0];
        assert_eq!((tally.answered, tally.prohibited), (1, 1));
        assert_eq!(round.waiting, 3);
    }

    #[test]
    fn somebody_elses_answer_is_no_answer() {
        let start = clock::now();
        let mut round = ProbeRound::new(PLAN, vec![aim(1), aim(2)], start);
        let sent = send_all(&mut round);
        let (seq, _, at) = sent[0];
        round.heard(reply(seq, 9), at + MS);
        round.heard(reply(seq, 2), at + MS);
        round.heard(reply(seq + 8, 1), at + MS);
        round.heard(reply(u16::MAX, 1), at + MS);
        assert_eq!(round.tallies()[0].answered, 0);
    }

    #[test]
    fn faults_of_our_own_are_kept_apart_from_the_networks() {
        let mut round = ProbeRound::new(PLAN, vec![aim(1)], clock::now());
        for fault in [
            SendFault::NeighbourSilent,
            SendFault::LocalPath,
            SendFault::Ours(FailReason::NoBuffers),
            SendFault::Ours(FailReason::OutputBlocked),
        ] {
            round.not_sent(fault);
        }
        let expected = ProbeTally {
            sent: 1,
            unreachable: 1,
            local_path: 1,
            fault: Some(FailReason::NoBuffers),
            ..ProbeTally::default()
        };
        assert_eq!(round.tallies()[0], expected);
        assert!(round.is_over(round.start));
    }

    #[test]
    fn late_timers_are_noticed_from_100_ms_on() {
        let start = clock::now();
        let mut round = ProbeRound::new(PLAN, vec![aim(1)], start);
        round.woke(start, start + LATENESS_MAX);
        assert!(!round.is_late);
        round.woke(start, start + LATENESS_MAX + MS);
        round.woke(start, start + LATENESS_MAX);
        assert!(round.is_late);
    }

    #[test]
    fn a_look_is_late_only_while_something_is_due_or_waited_for() {
        let start = clock::now();
        let late = LATENESS_MAX + MS;
        let mut waits = ProbeRound::new(PLAN, vec![aim(1)], start);
        waits.looked_at(start + LATENESS_MAX);
        assert!(!waits.is_late);
        waits.looked_at(start + late);
        assert!(waits.is_late, "the first probe was due");

        let mut silent = ProbeRound::new(PLAN, vec![aim(1)], start);
        send_all(&mut silent);
        silent.looked_at(start + 800 * MS + late);
        assert!(silent.is_late, "the last deadline had passed");

        let mut unsent = ProbeRound::new(PLAN, vec![aim(1)], start);
        for _ in 0..4 {
            unsent.not_sent(SendFault::Ours(FailReason::OutputBlocked));
        }
        unsent.looked_at(start + 10 * late);
        assert!(!unsent.is_late, "there is nothing to be late for");
    }

    #[test]
    fn a_thousand_targets_are_spread_within_their_phase() {
        let start = clock::now();
        let aims: Vec<ProbeTarget> = (0..1000).map(|_| aim(1)).collect();
        let mut round = ProbeRound::new(PLAN, aims, start);
        let sent = send_all(&mut round);
        assert_eq!(sent.len(), 4000);
        let phase_ends: Vec<Duration> = sent
            .chunks(1000)
            .map(|phase| phase[999].2 - start)
            .collect();
        for (phase, end) in phase_ends.iter().enumerate() {
            let base = PLAN.spacing * u32::try_from(phase).unwrap();
            assert!(
                *end >= base && *end < base + 20 * MS,
                "phase {phase} ends at {end:?}"
            );
        }
    }

    proptest! {
        #[test]
        fn every_probe_is_counted_once_whatever_is_heard(
            gateways in 1u8..20,
            news in proptest::collection::vec((any::<u16>(), 0u8..20, 0u32..900, any::<bool>()), 0..200),
        ) {
            let start = clock::now();
            let mut round = ProbeRound::new(PLAN, (0..gateways).map(aim).collect(), start);
            send_all(&mut round);
            for (seq, from, at, is_reply) in news {
                let error = (!is_reply).then_some(GatewayStatus::Unreachable);
                for seq in [seq, seq % 100] {
                    round.heard(ProbeReply { error, ..reply(seq, from) }, start + MS * at);
                }
            }
            for tally in round.tallies() {
                prop_assert_eq!(tally.sent, 4);
                let named = tally.answered + tally.unreachable + tally.too_late;
                prop_assert!(named <= 4);
                prop_assert_eq!(tally.rtt.is_some(), tally.answered > 0);
            }
            prop_assert!(round.is_over(start + 801 * MS));
        }
    }
}

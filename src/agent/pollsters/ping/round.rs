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
//!
//! A *probe* is one ping, and a round sends up to [`Plan::count`] probes to each target. The round is divided into
//! *phases*: the first phase sends every target its first probe, the second phase its second, and so on. Within a
//! phase, the probes go out in *bursts* of [`BURST`].

use std::net::IpAddr;
use std::time::{Duration, Instant};

use ha_model::{FailReason, GatewayStatus};

use super::icmp::ProbeReply;

/// Maximum delay of a timer. A longer delay makes the round void (inconclusive): the process was paused or starved of
/// CPU, so a local fault may explain missing replies.
pub(crate) const LATENESS_MAX: Duration = Duration::from_millis(100);
/// Probes sent between two socket reads: about a quarter of the capacity of the smallest default receive buffer, so
/// that a burst's replies cannot overflow it.
pub(crate) const BURST: usize = 64;
/// Pause between two bursts within a phase, so that a thousand targets don't answer at once. A phase sends one probe to
/// every target.
const BURST_PAUSE: Duration = Duration::from_millis(1);
/// Maximum number of probes per round, well within the 16-bit sequence number space. A configuration that needs more is
/// rejected.
pub const PROBES_MAX: usize = 32_768;

/// The parameters of a probe round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Plan {
    /// Probes for each target.
    pub count: u16,
    /// Time between two probes of one target.
    pub spacing: Duration,
    /// How long each probe waits for its reply.
    pub timeout: Duration,
    /// Number of replies after which a target gets no more probes. If it equals [`Plan::count`], every probe is sent.
    pub enough: u16,
}

/// Why a probe could not be sent. The first two variants are evidence about the network or the path; a local fault is
/// not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SendFault {
    /// `EHOSTUNREACH`: the local stack reports that neighbour resolution failed.
    NeighbourSilent,
    /// `ENETUNREACH`, `ENETDOWN`, `ENODEV`, `EADDRNOTAVAIL` and similar: the local link, address or route is gone.
    LocalPath,
    /// A local fault unrelated to the target.
    Ours(FailReason),
}

/// The state of one probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Probe {
    /// The probe has not been sent yet.
    Due,
    /// The probe was skipped, because the target's result was already certain.
    Spared,
    /// The probe was sent and has no reply within its timeout so far. A probe that is still in this state when the
    /// round ends is lost.
    Waiting {
        sent_at: Instant,
        /// The first ICMP error, or `TooLate` for a reply after the timeout.
        first_error: Option<GatewayStatus>,
    },
    /// A reply arrived in time. Holds the round-trip time.
    Answered(Duration),
    /// The probe could not be sent.
    Fault(SendFault),
}

/// Counts of one target's probes, by result.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProbeTally {
    /// Probes that were sent, including those that failed locally in neighbour resolution.
    pub sent: u32,
    /// Replies within the timeout, on any interface.
    pub answered: u32,
    /// Probes skipped because the result was already certain.
    pub spared: u32,
    /// ICMP unreachable errors, and `EHOSTUNREACH` from the local stack.
    pub unreachable: u32,
    /// Refused by a filter on the path.
    pub prohibited: u32,
    /// Hop limit exceeded.
    pub time_exceeded: u32,
    /// Other ICMP errors.
    pub path_error: u32,
    /// Replies after their timeout.
    pub too_late: u32,
    /// Sends that failed because the local link, address or route is gone.
    pub local_path: u32,
    /// The first local fault.
    pub fault: Option<FailReason>,
    /// Median round-trip time of the answered probes.
    pub rtt: Option<Duration>,
}

impl ProbeTally {
    /// Whether any sent probe went unanswered.
    pub(crate) fn has_loss(&self) -> bool {
        self.answered < self.sent
    }
}

/// An address to probe, and its outgoing interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbeTarget {
    /// The target's address.
    pub address: IpAddr,
    /// The index of the outgoing interface.
    pub interface: u32,
    /// Whether the target had no loss in its previous round. If so, one reply is enough unless a probe is lost.
    pub is_well: bool,
}

/// One round in progress.
#[derive(Debug)]
pub(crate) struct ProbeRound {
    plan: Plan,
    targets: Vec<ProbeTarget>,
    start: Instant,
    burst_pause: Duration,
    /// Indexed by sequence number, phase after phase. With targets A and B, the probes go to A, B, A, B and so on.
    probes: Vec<Probe>,
    /// The sequence number of the next probe to send.
    next_seq: usize,
    /// The number of sent probes that have no timely reply yet.
    unanswered: usize,
    /// When the most recently sent probe times out.
    last_deadline: Instant,
    /// Whether the prober woke up more than [`LATENESS_MAX`] too late at some point, so that the round's results must
    /// be discarded.
    pub(super) is_late: bool,
}

impl ProbeRound {
    /// Creates a round that starts at `start`.
    pub(crate) fn new(plan: Plan, targets: Vec<ProbeTarget>, start: Instant) -> Self {
        let total = (targets.len() * usize::from(plan.count)).min(PROBES_MAX);
        let bursts = u32::try_from(targets.len().div_ceil(BURST).max(1)).unwrap_or(u32::MAX);
        ProbeRound {
            plan,
            start,
            // Shorten the pause if needed, so that all bursts of a phase are sent before the next phase starts.
            burst_pause: BURST_PAUSE.min(plan.spacing / bursts),
            probes: vec![Probe::Due; total],
            targets,
            next_seq: 0,
            unanswered: 0,
            last_deadline: start,
            is_late: false,
        }
    }

    /// Returns the target and sequence number of the next probe, if one is due at `now`.
    pub(crate) fn due(&self, now: Instant) -> Option<(ProbeTarget, u16)> {
        if !self.has_unsent_probes() || now < self.due_at(self.next_seq) {
            return None;
        }
        let target = *self.targets.get(self.target_index(self.next_seq))?;
        Some((target, u16::try_from(self.next_seq).ok()?))
    }

    /// Records that the due probe was sent. `sent` is the time just before the send.
    pub(crate) fn sent(&mut self, sent: Instant) {
        self.unanswered += 1;
        self.last_deadline = self.last_deadline.max(sent + self.plan.timeout);
        self.finish_due_probe(Probe::Waiting {
            sent_at: sent,
            first_error: None,
        });
    }

    /// Records that the due probe could not be sent.
    pub(crate) fn not_sent(&mut self, fault: SendFault) {
        self.finish_due_probe(Probe::Fault(fault));
    }

    /// Records a reply or ICMP error and its arrival time. Ignores a message that matches no probe of this round or has
    /// the wrong address.
    pub(crate) fn heard(&mut self, reply: ProbeReply, arrived: Instant) {
        let seq = usize::from(reply.seq);
        let target = self.targets.get(self.target_index(seq));
        let is_from_target = target.is_some_and(|target| target.address == reply.address);
        if !is_from_target {
            return;
        }
        let Some(probe) = self.probes.get_mut(seq) else {
            return;
        };
        let Probe::Waiting {
            sent_at,
            first_error,
        } = *probe
        else {
            return;
        };
        let rtt = arrived.saturating_duration_since(sent_at);
        if reply.error.is_none() && rtt <= self.plan.timeout {
            *probe = Probe::Answered(rtt);
            self.unanswered -= 1;
            self.skip_decided_probes();
        } else {
            // The probe keeps waiting, because a reply in time overrides an error. Its first error is kept.
            let status = reply.error.unwrap_or(GatewayStatus::TooLate);
            *probe = Probe::Waiting {
                sent_at,
                first_error: first_error.or(Some(status)),
            };
        }
    }

    /// Whether the result is final.
    pub(crate) fn is_over(&self, now: Instant) -> bool {
        if self.has_unsent_probes() {
            return false;
        }
        self.unanswered == 0 || now >= self.last_deadline
    }

    /// Returns the next wake-up time if no reply arrives: the next probe's send time, or the last deadline.
    pub(crate) fn wake_at(&self) -> Instant {
        if self.has_unsent_probes() {
            self.due_at(self.next_seq)
        } else {
            self.last_deadline
        }
    }

    /// Records a wake-up at `now`, and marks the round as late if a pending send or deadline is overdue.
    pub(crate) fn looked_at(&mut self, now: Instant) {
        if self.has_unsent_probes() || self.unanswered > 0 {
            self.woke(self.wake_at(), now);
        }
    }

    /// Records a wake-up at `now` that was scheduled for `wanted`, and marks the round as late if needed.
    pub(crate) fn woke(&mut self, wanted: Instant, now: Instant) {
        self.is_late |= now.saturating_duration_since(wanted) > LATENESS_MAX;
    }

    /// Returns the probe results of each target, in order.
    pub(crate) fn tallies(&self) -> Vec<ProbeTally> {
        (0..self.targets.len())
            .map(|target| self.tally(target))
            .collect()
    }

    fn tally(&self, target: usize) -> ProbeTally {
        let mut tally = ProbeTally::default();
        let mut silent = 0;
        let mut rtts = Vec::new();
        for probe in self.probes_of(target) {
            match *probe {
                Probe::Due => {}
                Probe::Spared => tally.spared += 1,
                Probe::Answered(rtt) => rtts.push(rtt),
                Probe::Fault(SendFault::NeighbourSilent) => tally.unreachable += 1,
                Probe::Fault(SendFault::LocalPath) => tally.local_path += 1,
                Probe::Fault(SendFault::Ours(reason)) => tally.fault = tally.fault.or(Some(reason)),
                Probe::Waiting { first_error, .. } => match first_error {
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

    fn has_unsent_probes(&self) -> bool {
        self.next_seq < self.probes.len()
    }

    /// Returns the number of probes in one phase. It is at least 1, so that it is a valid divisor without targets.
    fn phase_len(&self) -> usize {
        self.targets.len().max(1)
    }

    /// Returns the index in `targets` of the target of probe `seq`.
    fn target_index(&self, seq: usize) -> usize {
        seq % self.phase_len()
    }

    fn probes_of(&self, target: usize) -> impl Iterator<Item = &Probe> {
        self.probes.iter().skip(target).step_by(self.phase_len())
    }

    /// Returns when to send probe `seq`. Each phase starts `spacing` after the previous one, and each burst within a
    /// phase `burst_pause` after the previous burst.
    fn due_at(&self, seq: usize) -> Instant {
        let phase = u32::try_from(seq / self.phase_len()).unwrap_or(u32::MAX);
        let burst = u32::try_from(self.target_index(seq) / BURST).unwrap_or(u32::MAX);
        self.start + self.plan.spacing * phase + self.burst_pause * burst
    }

    /// Sets the state of the probe that was due, and advances to the next probe that must be sent.
    fn finish_due_probe(&mut self, state: Probe) {
        if let Some(probe) = self.probes.get_mut(self.next_seq) {
            *probe = state;
            self.next_seq += 1;
        }
        self.skip_decided_probes();
    }

    /// Skips the upcoming probes whose target's result is already certain.
    fn skip_decided_probes(&mut self) {
        while self.has_unsent_probes() && self.is_decided(self.target_index(self.next_seq)) {
            if let Some(probe) = self.probes.get_mut(self.next_seq) {
                *probe = Probe::Spared;
            }
            self.next_seq += 1;
        }
    }

    /// Whether a target's result is certain without further probes.
    fn is_decided(&self, target: usize) -> bool {
        let mut answered: usize = 0;
        let mut has_unanswered_probe = false;
        for probe in self.probes_of(target) {
            match probe {
                Probe::Answered(_) => answered += 1,
                Probe::Waiting { .. } | Probe::Fault(_) => has_unanswered_probe = true,
                Probe::Due | Probe::Spared => {}
            }
        }
        if answered >= usize::from(self.plan.enough) {
            return true;
        }
        // One reply is enough from a target that has lost no probe in this round or the previous one.
        let was_previous_round_lossless = self
            .targets
            .get(target)
            .is_some_and(|target| target.is_well);
        was_previous_round_lossless && answered > 0 && !has_unanswered_probe
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use ha_support::clock;
    use proptest::prelude::*;

    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const PLAN: Plan = Plan {
        count: 4,
        spacing: Duration::from_millis(100),
        timeout: Duration::from_millis(500),
        enough: 4,
    };

    fn target(last: u8) -> ProbeTarget {
        ProbeTarget {
            address: Ipv4Addr::new(192, 0, 2, last).into(),
            interface: 3,
            is_well: false,
        }
    }

    fn reply(seq: u16, last: u8) -> ProbeReply {
        ProbeReply {
            seq,
            address: target(last).address,
            error: None,
        }
    }

    /// Sends all probes on time, and returns the sequence number, target and send time of each.
    fn send_all(round: &mut ProbeRound) -> Vec<(u16, ProbeTarget, Instant)> {
        let mut sent = Vec::new();
        while round.has_unsent_probes() {
            let now = round.wake_at();
            let (target, seq) = round.due(now).expect("due when it asked to be woken");
            round.sent(now);
            sent.push((seq, target, now));
        }
        sent
    }

    #[test]
    fn round_ends_as_soon_as_all_probes_are_answered() {
        let start = clock::now();
        let mut round = ProbeRound::new(PLAN, vec![target(1), target(2)], start);
        for (seq, target, sent) in send_all(&mut round) {
            assert!(!round.is_over(sent));
            let received = ProbeReply {
                address: target.address,
                ..reply(seq, 1)
            };
            round.heard(received, sent + 2 * MS);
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

    /// Simulates a round in which the probes with these sequence numbers are answered after a millisecond. Returns the
    /// tally and the round's duration.
    fn simulate(is_well: bool, answered: &[u16]) -> (ProbeTally, Duration) {
        let start = clock::now();
        let target = ProbeTarget {
            is_well,
            ..target(1)
        };
        let mut round = ProbeRound::new(Plan { enough: 2, ..PLAN }, vec![target], start);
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
    fn probing_stops_once_the_result_is_certain() {
        let all = [0, 1, 2, 3];
        for (what, is_well, answered, sent, ms) in [
            ("no loss in either round", true, &all[..], 1, 1),
            ("loss in the previous round only", false, &all, 2, 101),
            (
                "a lost first probe triggers more probes",
                true,
                &[1, 2, 3],
                3,
                700,
            ),
            ("the last one decides", true, &[1, 3], 4, 800),
            ("lost", true, &[], 4, 800),
        ] {
            let (tally, took) = simulate(is_well, answered);
            assert_eq!((tally.sent, tally.spared), (sent, 4 - sent), "{what}");
            assert_eq!(took, MS * ms, "{what}");
        }
    }

    /// Simulates a gateway that is limited to 200 replies per second. Each of `nodes` nodes probes it once a second for
    /// ten seconds. Returns the number of rounds that report the gateway as lost, and the number of pings that it
    /// receives per second.
    fn simulate_rate_limit(nodes: u32, plan: Plan, skips_probes: bool) -> (usize, usize) {
        let start = clock::now();
        let second = MS * 1000;
        let tick = MS * 5;
        let mut lost = 0;
        let mut pings = 0;
        let mut answered = [0; 12];
        let mut rounds: Vec<Option<ProbeRound>> = (0..nodes).map(|_| None).collect();
        for at in 0..2200 {
            let now = start + tick * at;
            let this_second = usize::try_from((now - start).as_secs()).unwrap();
            for (node, running) in (0..nodes).zip(&mut rounds) {
                let phase = MS * (node * 200 / nodes * 5);
                let elapsed_ms = (now - start).saturating_sub(phase).as_millis();
                if elapsed_ms.is_multiple_of(1000) && now >= start + phase {
                    let before = running.take().map(|round| round.tallies()[0]);
                    if before.is_some_and(|tally| tally.answered * 2 < tally.sent) {
                        lost += 1;
                    }
                    let target = ProbeTarget {
                        is_well: skips_probes
                            && before.is_none_or(|tally| tally.answered == tally.sent),
                        ..target(1)
                    };
                    *running = (this_second < 10).then(|| ProbeRound::new(plan, vec![target], now));
                }
                let Some(round) = running else { continue };
                if let Some((_, seq)) = round.due(now) {
                    round.sent(now);
                    pings += 1;
                    answered[this_second] += 1;
                    if answered[this_second] <= 200 {
                        round.heard(reply(seq, 1), now);
                    }
                }
            }
        }
        assert!(second * 10 < tick * 2200);
        (lost, pings / 10)
    }

    /// Verifies the figure that docs/guide/operate.md gives for FreeBSD's rate limit.
    #[test]
    fn a_gateway_that_answers_200_pings_a_second_serves_150_nodes() {
        let early_exit = Plan { enough: 2, ..PLAN };
        assert_eq!(simulate_rate_limit(150, early_exit, true), (0, 150));
        let (lost, pings) = simulate_rate_limit(150, PLAN, false);
        assert!(lost > 500 && pings == 600, "{lost} lost, {pings} pings");
        assert!(simulate_rate_limit(300, early_exit, true).0 > 500);
    }

    #[test]
    fn dead_gateways_extend_the_round_by_a_single_timeout() {
        for dead in [1u8, 16] {
            let start = clock::now();
            let mut round = ProbeRound::new(PLAN, (0..dead).map(target).collect(), start);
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
    fn reply_that_arrives_after_the_timeout_counts_as_too_late() {
        let start = clock::now();
        let mut round = ProbeRound::new(PLAN, vec![target(1)], start);
        let sent = send_all(&mut round);
        round.heard(reply(sent[0].0, 1), sent[0].2 + 500 * MS);
        round.heard(reply(sent[1].0, 1), sent[1].2 + 501 * MS);
        let tally = round.tallies()[0];
        assert_eq!((tally.answered, tally.too_late), (1, 1));
    }

    #[test]
    fn reply_overrides_an_error_and_duplicates_are_ignored() {
        let start = clock::now();
        let mut round = ProbeRound::new(PLAN, vec![target(1)], start);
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
        assert_eq!(round.unanswered, 3);
    }

    #[test]
    fn replies_with_a_wrong_address_or_sequence_are_ignored() {
        let start = clock::now();
        let mut round = ProbeRound::new(PLAN, vec![target(1), target(2)], start);
        let sent = send_all(&mut round);
        let (seq, _, at) = sent[0];
        round.heard(reply(seq, 9), at + MS);
        round.heard(reply(seq, 2), at + MS);
        round.heard(reply(seq + 8, 1), at + MS);
        round.heard(reply(u16::MAX, 1), at + MS);
        assert_eq!(round.tallies()[0].answered, 0);
    }

    #[test]
    fn local_faults_are_counted_separately_from_network_errors() {
        let mut round = ProbeRound::new(PLAN, vec![target(1)], clock::now());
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
    fn timer_delay_above_100_ms_marks_the_round_as_late() {
        let start = clock::now();
        let mut round = ProbeRound::new(PLAN, vec![target(1)], start);
        round.woke(start, start + LATENESS_MAX);
        assert!(!round.is_late);
        round.woke(start, start + LATENESS_MAX + MS);
        round.woke(start, start + LATENESS_MAX);
        assert!(round.is_late);
    }

    #[test]
    fn wakeup_is_late_only_while_a_probe_is_pending() {
        let start = clock::now();
        let late = LATENESS_MAX + MS;
        let mut waits = ProbeRound::new(PLAN, vec![target(1)], start);
        waits.looked_at(start + LATENESS_MAX);
        assert!(!waits.is_late);
        waits.looked_at(start + late);
        assert!(waits.is_late, "the first probe was due");

        let mut silent = ProbeRound::new(PLAN, vec![target(1)], start);
        send_all(&mut silent);
        silent.looked_at(start + 800 * MS + late);
        assert!(silent.is_late, "the last deadline had passed");

        let mut unsent = ProbeRound::new(PLAN, vec![target(1)], start);
        for _ in 0..4 {
            unsent.not_sent(SendFault::Ours(FailReason::OutputBlocked));
        }
        unsent.looked_at(start + 10 * late);
        assert!(!unsent.is_late, "there is nothing to be late for");
    }

    #[test]
    fn probes_of_1000_targets_are_sent_within_20_ms_of_their_schedule() {
        let start = clock::now();
        let targets: Vec<ProbeTarget> = (0..1000).map(|_| target(1)).collect();
        let mut round = ProbeRound::new(PLAN, targets, start);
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
        fn every_probe_is_counted_once_for_arbitrary_replies(
            gateways in 1u8..20,
            events in proptest::collection::vec((any::<u16>(), 0u8..20, 0u32..900, any::<bool>()), 0..200),
        ) {
            let start = clock::now();
            let mut round = ProbeRound::new(PLAN, (0..gateways).map(target).collect(), start);
            send_all(&mut round);
            for (seq, from, at, is_reply) in events {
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

//! `compute-ha simulate-fleet`: load-tests a collector and its database with signed readings from simulated hosts.
//!
//! One process plays the agents of all hosts. In each round, which lasts `--interval`, every host sends its health
//! polls: storage, heartbeat and hypervisor. Some hosts can be given a fault, such as a storage loss, which by default
//! begins halfway through the run. To emit a poll is to give its readings their sequence numbers, which happens before
//! it is sent.
//!
//! While sending, each host records what the database should hold afterwards. `--manifest` writes these expectations to
//! a file, the manifest, and a later run with `--verify` compares the database with it.

mod history;
mod manifest;
mod observers;
mod shipped;
mod template;
mod verify;

use std::net::Ipv4Addr;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use ha_app::sender::{CommandPublishers, Sent};
use ha_app::{ConfigArgs, DaemonError, Stop, output};
use ha_config::pipeline::Emitter;
use ha_model::{GatewayStatus, Metadata, Meter, Sample, UtcTime, Volume, metadata, meters};
use ha_support::clock;
use ha_transport::publisher::queue::Batch;
use ha_wire::Signing;
use sha2::{Digest, Sha256};

use self::manifest::{HostState, Manifest};
use self::observers::{SimulatedObserver, UNREACHABLE_AFTER};
use self::shipped::ProbeResult;
use self::template::FrameTemplate;
use super::emit_batch;

/// Maximum number of simulated hosts.
const HOSTS_MAX: u32 = 100_000;
/// Instance polling interval, as in the shipped pipeline. A longer `--interval` takes precedence.
const INSTANCES_EVERY: Duration = Duration::from_secs(30);
/// An agent sends Ceilometer's meters `instance` and `power.state` once in this many instance polls.
const METERS_EVERY: u32 = 19;
/// The shortest wait that is worth a sleep. A poll that is due sooner than this is sent at once, slightly early.
const SLEEP_MIN: Duration = Duration::from_millis(2);
/// Interval between progress updates on a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// A lossy host loses one in this many polling rounds.
const LOSS_EVERY: u32 = 3;
/// Clock offset of a skewed host, in microseconds. It is within the default `clock_tolerance`.
const SKEW_MICROS: i64 = 120_000_000;
/// How long a second agent must run under a host's name before the manifest expects the collector to have noticed. At
/// first, the collector may mistake the first agent's readings for late arrivals from before a restart.
const DUPLICATE_DETECTION_TIME: Duration = Duration::from_millis(2500);
/// Base of the hosts' source IP addresses. Each host has its own address, because the collector's fair queue
/// distinguishes senders by address.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 64, 0, 0);
/// Number of hosts per cluster.
const CLUSTER_HOSTS: u32 = 40;
/// libvirt's code for the state of a running instance.
const LIBVIRT_RUNNING: i64 = 1;

/// The arguments of `compute-ha simulate-fleet`: the fleet's size and the faults to inject.
#[derive(Debug, Clone, clap::Args)]
pub struct FleetArgs {
    /// Number of hosts, named simulated-00001 and so on
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=HOSTS_MAX.into()))]
    hosts: u32,
    /// Instances per host, reported every 30 s
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(..=1000))]
    instances: u32,
    /// Storage gateways per host
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=16))]
    gateways: u32,
    /// Also send the rest of the shipped pipeline: host details, disks, instance and power.state
    #[arg(long)]
    complete: bool,
    /// Number of observers, each of which probes every host on two networks
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=16))]
    observers: u32,
    /// Polling interval of each host
    #[arg(long, value_name = "SECONDS", default_value = "1", value_parser = parse_seconds)]
    interval: Duration,
    /// Duration of the simulation
    #[arg(long = "for", value_name = "SECONDS", default_value = "60", value_parser = parse_seconds)]
    length: Duration,
    /// Start the hosts one after another over this time instead of all at once; it is part of --for
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
    ramp: Option<Duration>,
    /// Begin the faults after this time instead of halfway through
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
    faults_after: Option<Duration>,
    /// Number of hosts that lose their storage halfway through; each host gets at most one fault
    #[arg(long, value_name = "N", default_value_t = 0)]
    cut: u32,
    /// Number of hosts that stop reporting halfway through
    #[arg(long, value_name = "N", default_value_t = 0)]
    silent: u32,
    /// Number of hosts that restart their agent halfway through
    #[arg(long, value_name = "N", default_value_t = 0)]
    restart: u32,
    /// Number of hosts that get a second agent with the same name halfway through
    #[arg(long, value_name = "N", default_value_t = 0)]
    double: u32,
    /// Number of hosts that lose every third polling round in transit during the second half
    #[arg(long, value_name = "N", default_value_t = 0)]
    lossy: u32,
    /// Number of hosts whose clock is two minutes ahead or behind throughout
    #[arg(long, value_name = "N", default_value_t = 0)]
    skewed: u32,
    /// Publisher URL, as in pipeline_ha.yaml; repeat it for several collectors. Default: the UDP
    /// port of [collector] on this machine, in the compact format
    #[arg(long, value_name = "URL")]
    publisher: Vec<String>,
    /// Write the expected final state to this file, for --verify
    #[arg(long, value_name = "FILE")]
    manifest: Option<PathBuf>,
    /// Compare the database with the manifest of an earlier run instead of sending
    #[arg(long, value_name = "FILE", conflicts_with_all = ["manifest", "publisher"])]
    verify: Option<PathBuf>,
}

impl FleetArgs {
    /// Returns the number of hosts per fault. Faults are assigned in this order to the hosts sorted by name.
    fn faults(&self) -> [(u32, Fault); 6] {
        [
            (self.cut, Fault::Cut),
            (self.silent, Fault::Silent),
            (self.restart, Fault::Restart),
            (self.double, Fault::Double),
            (self.lossy, Fault::Lossy),
            (self.skewed, Fault::Skewed),
        ]
    }
}

/// The fault injected into a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    /// The host loses its storage.
    Cut,
    /// The host stops reporting.
    Silent,
    /// The agent restarts, and so begins a new epoch. An epoch is the number that identifies one run of an agent.
    Restart,
    /// A second agent starts with the same host name.
    Double,
    /// One in `LOSS_EVERY` polling rounds is lost in transit.
    Lossy,
    /// The host's clock is off by `SKEW_MICROS`.
    Skewed,
}

/// The state of one simulated host.
struct SimulatedHost {
    name: String,
    number: u32,
    address: Ipv4Addr,
    fault: Fault,
    /// The clock offset, which is positive if the clock is ahead.
    skew_micros: i64,
    /// Start time relative to the first host.
    start_delay: Duration,
    /// Turns the host's samples into readings, by adding its name, its epoch and consecutive sequence numbers.
    emitter: Emitter,
    /// A second agent that uses the same host name.
    second_agent: Option<Emitter>,
    signing: Signing,
    /// The state that the database should hold for the readings sent so far. It goes into the manifest.
    expected: HostState,
    /// The frames (datagrams) of an earlier health poll, from which the next ones are derived cheaply. Only a host with
    /// `Fault::None` gets a template, because a template repeats the same state in every round.
    template: Option<FrameTemplate>,
}

/// Simulates the fleet or, with `--verify`, checks the result of an earlier run. Fails if readings could not be sent or
/// the database differs from the manifest.
pub fn run(args: &ConfigArgs, fleet: &FleetArgs) -> Result<(), DaemonError> {
    if let Some(file) = &fleet.verify {
        return super::run(args, async |settings| verify::verify(settings, file).await);
    }
    let faulty: u64 = fleet
        .faults()
        .iter()
        .map(|(hosts, _)| u64::from(*hosts))
        .sum();
    if faulty > fleet.hosts.into() {
        let what = format!("simulating {} hosts", fleet.hosts);
        let why =
            format!("{faulty} faults requested, but each host can have only one; increase --hosts");
        return Err(DaemonError::failed(what, why));
    }
    let url_options = ha_config::pipeline::COMPACT;
    super::run_sender(
        args,
        &fleet.publisher,
        url_options,
        |_settings, signing, publishers, stop| simulate(fleet, signing, publishers, stop),
    )
}

/// Runs the simulation and writes the manifest. Returns a summary line and the send statistics.
fn simulate(
    fleet: &FleetArgs,
    signing: &Signing,
    publishers: CommandPublishers,
    stop: &Stop,
) -> Result<(String, Sent), DaemonError> {
    let hosts = create_hosts(fleet, signing);
    let observers = (1..=fleet.observers)
        .map(|number| SimulatedObserver::new(number, signing))
        .collect();
    let started_at = clock::now();
    let mut run = Run {
        fleet,
        hosts,
        observers,
        publishers,
        stop,
        started_at,
        faults_begin_at: started_at + fleet.faults_after.unwrap_or(fleet.length / 2),
        delay_max: Duration::ZERO,
    };
    run.send_all_rounds();
    let sent = run.publishers.finish();

    if let Some(file) = &fleet.manifest {
        manifest::write(file, &build_manifest(&run.hosts))?;
    }
    let summary = format!(
        "{} readings from {} hosts in {} messages, {} bytes; maximum send delay {:.1} s",
        sent.sent,
        run.hosts.len(),
        sent.messages,
        sent.bytes,
        run.delay_max.as_secs_f64()
    );
    Ok((summary, sent))
}

/// Returns the expected state of each host that has sent a reading.
fn build_manifest(hosts: &[SimulatedHost]) -> Manifest {
    hosts
        .iter()
        .filter(|host| host.expected.has_reported())
        .map(|host| (host.name.clone(), host.expected))
        .collect()
}

/// Creates the hosts in sending order. As in a real fleet, this order differs from the order of their names. In name
/// order, the rows of a batch would share a few database pages, and the database would appear faster than it is.
fn create_hosts(fleet: &FleetArgs, signing: &Signing) -> Vec<SimulatedHost> {
    let epoch = clock::utc().unix_millis();
    // Expand the counts into one fault per host. For example, `--cut 2 --silent 1` gives `Cut`, `Cut` and `Silent` to
    // the first three hosts, and no fault to the others.
    let mut faults = fleet
        .faults()
        .into_iter()
        .flat_map(|(count, fault)| (0..count).map(move |_| fault));
    let mut hosts = Vec::new();
    for number in 1..=fleet.hosts {
        let fault = faults.next().unwrap_or(Fault::None);
        hosts.push(SimulatedHost::new(fleet, number, fault, epoch, signing));
    }
    hosts.sort_by_cached_key(|host| stable_hash(&host.name, 0));
    hosts
}

/// Returns a deterministic pseudo-random value for a host and a number.
fn stable_hash(host: &str, number: u32) -> u128 {
    let sum = Sha256::new_with_prefix(host).chain_update(number.to_be_bytes());
    u128::from_be_bytes(sum.finalize().first_chunk().copied().unwrap_or_default())
}

/// One run of the simulation.
struct Run<'a> {
    fleet: &'a FleetArgs,
    /// In sending order.
    hosts: Vec<SimulatedHost>,
    observers: Vec<SimulatedObserver>,
    publishers: CommandPublishers,
    stop: &'a Stop,
    started_at: Instant,
    faults_begin_at: Instant,
    /// The longest time by which a host's polls were sent late.
    delay_max: Duration,
}

impl Run<'_> {
    /// Sends one round after another, until the time is up or the command is interrupted.
    fn send_all_rounds(&mut self) {
        let length = self.fleet.length;
        let mut last_progress = self.started_at;
        for round in 0_u32.. {
            let round_at = self.started_at + self.fleet.interval * round;
            if round_at >= self.started_at + length {
                break;
            }
            if self.send_round(round, round_at).is_break() {
                break;
            }
            let now = clock::now();
            if now - last_progress >= PROGRESS_INTERVAL {
                last_progress = now;
                let seconds = (now - self.started_at).as_secs();
                output::progress(&format!("{seconds} of {} s", length.as_secs()));
            }
        }
        // An empty text clears the progress line.
        output::progress("");
    }

    /// Sends the round that begins at `round_at`. The round is divided into one time slot per host, so that the load is
    /// even. Returns `Break` if the command is interrupted.
    fn send_round(&mut self, round: u32, round_at: Instant) -> ControlFlow<()> {
        let fleet = self.fleet;
        let stop = self.stop;
        let slot_length = fleet.interval / fleet.hosts;
        let results = if self.observers.is_empty() {
            Vec::new()
        } else {
            let since_faults = round_at.checked_duration_since(self.faults_begin_at);
            probe_results(&self.hosts, round_at - self.started_at, since_faults)
        };

        for (slot, host) in (0_u32..).zip(&mut self.hosts) {
            let due = round_at + slot_length * slot;
            let now = clock::now();
            let is_worth_sleeping = now + SLEEP_MIN < due;
            if is_worth_sleeping {
                stop.wait_until(due);
            }
            if stop.is_set() {
                return ControlFlow::Break(());
            }
            self.delay_max = self.delay_max.max(now.saturating_duration_since(due));

            // The observers are spread evenly over the slots. With 100 hosts, two observers send in slots 0 and 50.
            for (index, observer) in (0_u32..).zip(&mut self.observers) {
                let observer_slot = index * fleet.hosts / fleet.observers;
                if slot == observer_slot {
                    observer.send(fleet, round, &results, &mut self.publishers, stop);
                }
            }

            let has_host_started = due >= self.started_at + host.start_delay;
            if !has_host_started {
                continue;
            }
            let active_fault = if due >= self.faults_begin_at {
                host.fault
            } else {
                Fault::None
            };
            // Instances are polled only in every n-th round. Adding the slot makes different hosts reach that round at
            // different times, like real agents that were not started together.
            let host_round = round + slot;
            let is_lossy_round = round.is_multiple_of(LOSS_EVERY);
            match active_fault {
                Fault::Silent => {}
                Fault::Lossy if is_lossy_round => host.lose_round(fleet, host_round),
                _ => host.send_round(fleet, host_round, active_fault, &mut self.publishers, stop),
            }
        }
        ControlFlow::Continue(())
    }
}

/// Returns what the observers find for each host that has started, in the order of their starts. `since_faults` is `None` until the
/// faults begin.
fn probe_results(
    hosts: &[SimulatedHost],
    since_start: Duration,
    since_faults: Option<Duration>,
) -> Vec<ProbeResult> {
    let mut results = Vec::new();
    for host in hosts.iter().filter(|host| host.start_delay <= since_start) {
        let answers = match (host.fault, since_faults) {
            // A host that has only just fallen silent gets no result yet. Later, it counts as unreachable.
            (Fault::Silent, Some(silence)) if silence < UNREACHABLE_AFTER => None,
            (Fault::Silent, Some(_)) => Some(false),
            _ => Some(true),
        };
        results.push(ProbeResult {
            name: host.name.clone(),
            number: host.number,
            answers,
        });
    }
    results.sort_unstable_by_key(|result| result.number);
    results
}

/// Returns the number of polling rounds in a period, at least one.
fn rounds_in(period: Duration, interval: Duration) -> u32 {
    let rounds = period.as_millis() / interval.as_millis().max(1);
    u32::try_from(rounds).unwrap_or(u32::MAX).max(1)
}

impl SimulatedHost {
    fn new(fleet: &FleetArgs, number: u32, fault: Fault, epoch: u64, signing: &Signing) -> Self {
        let name = format!("simulated-{number:05}");
        let cluster = format!("simulated-{}", number.div_ceil(CLUSTER_HOSTS));
        // Half of the skewed clocks are ahead, and half are behind.
        let skew_micros = match fault {
            Fault::Skewed if number.is_multiple_of(2) => SKEW_MICROS,
            Fault::Skewed => -SKEW_MICROS,
            _ => 0,
        };
        SimulatedHost {
            emitter: Emitter::new(&name, epoch, metadata([("cluster", cluster.into())])),
            signing: signing.clone().ready_for(&name),
            start_delay: fleet.ramp.unwrap_or_default() * (number - 1) / fleet.hosts,
            second_agent: None,
            template: None,
            address: Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + number),
            fault,
            skew_micros,
            number,
            name,
            expected: HostState {
                has_two_agents: Some(false),
                ..HostState::default()
            },
        }
    }

    /// Sends all polls that are due in this round. `active_fault` is `Fault::None` until the faults begin.
    fn send_round(
        &mut self,
        fleet: &FleetArgs,
        round: u32,
        active_fault: Fault,
        publishers: &mut CommandPublishers,
        stop: &Stop,
    ) {
        // All hosts share the publishers, so switch them to this host's signature and source address.
        publishers.pretend(&self.signing, self.address);
        self.send_health(fleet, active_fault, publishers, stop);
        if fleet.complete && round.is_multiple_of(rounds_in(shipped::MTU_EVERY, fleet.interval)) {
            let has_storage = true;
            let samples =
                shipped::mtu_checks(&self.storage_samples(fleet, has_storage, self.now()));
            publishers.send(&self.emit(shipped::MTU_EVERY, samples), stop);
        }
        let rounds_per_instance_poll = rounds_in(INSTANCES_EVERY, fleet.interval);
        if round.is_multiple_of(rounds_per_instance_poll) {
            self.send_instances(fleet, round / rounds_per_instance_poll, publishers, stop);
        }
    }

    /// Sends a poll of the host's instances. With `--complete`, the host's details precede it.
    fn send_instances(
        &mut self,
        fleet: &FleetArgs,
        poll_number: u32,
        publishers: &mut CommandPublishers,
        stop: &Stop,
    ) {
        if fleet.complete {
            let details = shipped::host_info(&self.name, self.number, self.now());
            publishers.send(&self.emit(INSTANCES_EVERY, vec![details]), stop);
        }
        // Ceilometer's meters go with a host's first instance poll, and then with one poll in `METERS_EVERY`. Adding
        // the host's number spreads those larger polls over time.
        let is_first_poll = self.expected.instances.is_none();
        let has_meters = is_first_poll || (poll_number + self.number).is_multiple_of(METERS_EVERY);
        publishers.send(&self.emit_instance_poll(fleet, has_meters), stop);
        self.expected.instances = Some(fleet.instances);
    }

    /// Emits a round's polls without sending them. Like a loss in transit, this leaves a gap in the sequence numbers.
    /// The expected state stays as it was, because nothing reaches the database.
    fn lose_round(&mut self, fleet: &FleetArgs, round: u32) {
        self.emit_health_polls(fleet, Fault::Lossy);
        if round.is_multiple_of(rounds_in(INSTANCES_EVERY, fleet.interval)) {
            let has_meters = false;
            self.emit_instance_poll(fleet, has_meters);
        }
    }

    /// Sends the health polls, from the template if there is one.
    fn send_health(
        &mut self,
        fleet: &FleetArgs,
        active_fault: Fault,
        publishers: &mut CommandPublishers,
        stop: &Stop,
    ) {
        let now = clock::utc();
        if let Some(template) = &self.template
            && let Some(derived) = template.emit_round(&self.emitter, &self.signing, now)
        {
            // The first reading of a round is the storage reading, which the manifest describes.
            let epoch = self.expected.epoch;
            self.expected
                .record_reading(epoch, derived.first_seq, now.unix_micros());
            publishers.send_frames(derived.frames_by_publisher);
            return;
        }
        let (polls, expected) = self.emit_health_polls(fleet, active_fault);
        self.expected = expected;
        publishers.send_together(&polls, stop);
        if self.fault == Fault::None {
            let frames = publishers.frames(&polls);
            self.template = frames.map(|frames| FrameTemplate::new(frames, &polls));
        }
    }

    /// Returns the time by the host's own, possibly skewed, clock.
    fn now(&self) -> UtcTime {
        UtcTime::from_unix_micros(clock::utc().unix_micros() + self.skew_micros)
    }

    /// Turns samples into readings with the host's identity and its next sequence numbers.
    fn emit(&self, interval: Duration, samples: Vec<Sample>) -> Batch {
        emit_batch(&self.emitter, interval, samples)
    }

    /// Emits one poll of the host's instances: the state of each, followed by their number. With `--complete`,
    /// `has_meters` puts Ceilometer's meters for each instance first.
    fn emit_instance_poll(&self, fleet: &FleetArgs, has_meters: bool) -> Batch {
        let now = self.now();
        let mut states: Vec<Sample> = (0..fleet.instances)
            .map(|number| self.instance_state(number, now))
            .collect();
        if fleet.complete {
            states = states.into_iter().map(shipped::with_disks).collect();
        }
        let mut samples = Vec::new();
        if fleet.complete && has_meters {
            for state in &states {
                samples.extend(shipped::ceilometer_meters(&self.name, state));
            }
        }
        samples.extend(states);
        let count = i64::from(fleet.instances);
        samples.push(shipped::instance_round(&self.name, count, now));

        let interval = fleet.interval * rounds_in(INSTANCES_EVERY, fleet.interval);
        self.emit(interval, samples)
    }

    /// Emits the health polls of one round. Returns them with the state that the database should hold if they arrive.
    fn emit_health_polls(
        &mut self,
        fleet: &FleetArgs,
        active_fault: Fault,
    ) -> (Vec<Batch>, HostState) {
        let mut polls = Vec::new();
        let mut expected = self.expected;
        if active_fault == Fault::Restart {
            // The agent restarts only once.
            self.fault = Fault::None;
            let new_epoch = clock::utc().unix_millis();
            self.emitter.begin(new_epoch);
        }
        if active_fault == Fault::Double {
            let (heartbeat, uptime) = self.emit_second_heartbeat(fleet);
            polls.push(heartbeat);
            // Until the collector has had time to notice the second agent, `None` makes `--verify` accept either
            // result.
            expected.has_two_agents = if uptime > DUPLICATE_DETECTION_TIME {
                Some(true)
            } else {
                None
            };
        }

        let has_storage = active_fault != Fault::Cut;
        polls.push(self.emit_storage_poll(fleet, has_storage, &mut expected));

        let host = self.name.as_str();
        let heartbeat = if fleet.complete {
            let is_observer = false;
            shipped::heartbeat(host, is_observer, self.now())
        } else {
            Sample::of_host(meters::HEARTBEAT, 0, host, self.now())
        };
        polls.push(self.emit(fleet.interval, vec![heartbeat]));

        let hypervisor = Sample::of_host(meters::HYPERVISOR_CONNECTIVITY, 1, host, self.now());
        polls.push(self.emit(fleet.interval, vec![hypervisor]));
        (polls, expected)
    }

    /// Emits a storage poll, and records its `storage_connectivity` reading in `expected`.
    fn emit_storage_poll(
        &self,
        fleet: &FleetArgs,
        has_storage: bool,
        expected: &mut HostState,
    ) -> Batch {
        let now = self.now();
        let poll = self.emit(
            fleet.interval,
            self.storage_samples(fleet, has_storage, now),
        );
        if let Some(connectivity) = poll.first() {
            let value = i64::from(has_storage);
            let is_first_poll = !expected.has_reported();
            if is_first_poll || expected.storage != value {
                expected.storage = value;
                // Remove the skew, because this time is later compared with one from the database.
                expected.storage_since = now.unix_micros() - self.skew_micros;
            }
            let identity = &connectivity.identity;
            expected.record_reading(identity.epoch, identity.seq, now.unix_micros());
        }
        poll
    }

    /// Emits a heartbeat of the second agent, which is started on the first call. Also returns that agent's uptime.
    fn emit_second_heartbeat(&mut self, fleet: &FleetArgs) -> (Batch, Duration) {
        let start = || Emitter::new(&self.name, clock::utc().unix_millis(), Metadata::new());
        let second_agent = self.second_agent.get_or_insert_with(start);
        let now = clock::utc();
        // The value 0 is a placeholder. The emitter sets a heartbeat's value to its sequence number.
        let heartbeat = Sample::of_host(meters::HEARTBEAT, 0, &self.name, now);
        let poll = emit_batch(second_agent, fleet.interval, vec![heartbeat]);
        // The epoch is the agent's start time in Unix milliseconds.
        let uptime = Duration::from_millis(now.unix_millis().saturating_sub(second_agent.epoch()));
        (poll, uptime)
    }

    /// Builds one storage poll: the host's connectivity, followed by the measurements of each gateway.
    fn storage_samples(&self, fleet: &FleetArgs, has_storage: bool, now: UtcTime) -> Vec<Sample> {
        let host = self.name.as_str();
        let mut samples = vec![Sample::of_host(
            meters::STORAGE_CONNECTIVITY,
            i64::from(has_storage),
            host,
            now,
        )];
        for gateway in 1..=fleet.gateways {
            let gateway = format!("192.0.2.{gateway}");
            let of_gateway = |meter: Meter, volume| {
                let about = metadata([("node", host.into()), ("gateway", gateway.as_str().into())]);
                Sample::new(meter, volume, format!("{host}/{gateway}"), now, about)
            };
            let (status, loss) = if has_storage {
                (GatewayStatus::Answered, 0.0)
            } else {
                (GatewayStatus::Silent, 1.0)
            };
            samples.push(of_gateway(
                meters::GATEWAY_STATUS,
                Volume::Int(status.code()),
            ));
            samples.push(of_gateway(meters::GATEWAY_LOSS_RATIO, Volume::ratio(loss)));
            if has_storage {
                samples.push(of_gateway(
                    meters::GATEWAY_RTT,
                    Volume::Int(fake_rtt_micros(now)),
                ));
            }
        }
        samples
    }

    /// Builds the state sample of the host's instance with this number.
    fn instance_state(&self, number: u32, now: UtcTime) -> Sample {
        let host = self.name.as_str();
        let id = shipped::stable_uuid(host, number);
        let name = format!("instance-{number:08x}");
        let details = metadata([
            ("host", host.into()),
            ("name", name.as_str().into()),
            ("project", "simulated".into()),
            ("reason", "booted".into()),
        ]);
        let state = Volume::Int(LIBVIRT_RUNNING);
        Sample::new(meters::INSTANCE_STATE, state, id, now, details)
    }
}

/// Returns a made-up round-trip time between 150 and 246 microseconds, which varies from poll to poll.
fn fake_rtt_micros(now: UtcTime) -> i64 {
    150 + now.unix_micros() % 97
}

fn parse_seconds(text: &str) -> Result<Duration, String> {
    match text.parse::<f64>() {
        Ok(seconds) if (0.05..=86_400.0).contains(&seconds) => Ok(Duration::from_secs_f64(seconds)),
        _ => Err("expected seconds from 0.05 to 86400".to_owned()),
    }
}

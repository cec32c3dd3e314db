//! `compute-ha simulate-fleet`: load-tests a collector and its database with signed readings from simulated hosts.
//!
//! One process plays the agents of all hosts. In each *round*, which lasts `--interval`, every host sends its health
//! polls: storage, heartbeat and hypervisor. A *poll* is the batch of readings from one measurement. Some hosts can be
//! given a fault, such as a storage loss, which by default begins halfway through the run. *Observers* are simulated
//! agents that report whether the hosts answer pings.
//!
//! While sending, each host records what the database should hold afterwards. `--manifest` writes these expectations to
//! a file, the *manifest*, and a later run with `--verify` compares the database with it.

mod history;
mod manifest;
mod observers;
mod shipped;
mod template;
mod verify;

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use ha_app::sender::{CommandPublishers, Sent};
use ha_app::{ConfigArgs, DaemonError, Stop, output};
use ha_config::pipeline::Emitter;
use ha_model::{
    GatewayStatus, Metadata, Meter, Sample, UtcTime, Value, Volume, metadata, meters, uuid,
};
use ha_support::clock;
use ha_transport::publisher::queue::Batch;
use ha_wire::Signing;
use sha2::{Digest, Sha256};

use self::manifest::{HostState, SentTimes};
use self::observers::{SimulatedObserver, UNDECIDED};
use self::shipped::Probed;
use self::template::FrameTemplate;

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
    /// Clock offset in microseconds; positive if the clock is ahead.
    skew: i64,
    /// Start time relative to the first host.
    start_delay: Duration,
    /// Turns the host's samples into readings, by adding its name, its epoch and consecutive sequence numbers.
    emitter: Emitter,
    /// A second agent that uses the same host name.
    second_agent: Option<Emitter>,
    signing: Signing,
    /// The state that the database should hold for the readings sent so far. It goes into the manifest.
    reported: HostState,
    /// The frames (datagrams) of an earlier health poll, from which the next ones are derived cheaply. Only a host with
    /// `Fault::None` gets a template, because a template repeats the same state in every round.
    template: Option<FrameTemplate>,
}

/// Base of the hosts' source IP addresses. Each host has its own address, because the collector's fair queue
/// distinguishes senders by address.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 64, 0, 0);
/// Number of hosts per cluster.
const CLUSTER_HOSTS: u32 = 40;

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
    super::send(
        args,
        &fleet.publisher,
        url_options,
        |_, signing, sending, stop| simulate(fleet, signing, sending, stop),
    )
}

/// Runs the simulation and writes the manifest. Returns a summary line and the send statistics.
fn simulate(
    fleet: &FleetArgs,
    signing: &Signing,
    sending: CommandPublishers,
    stop: &Stop,
) -> Result<(String, Sent), DaemonError> {
    let mut hosts = create_hosts(fleet, signing);
    let mut observers: Vec<_> = (1..=fleet.observers)
        .map(|number| SimulatedObserver::new(number, signing))
        .collect();
    let (sent, delay_max) = send_all(fleet, &mut hosts, &mut observers, sending, stop);
    if let Some(file) = &fleet.manifest {
        let reporting = hosts.iter().filter(|host| host.reported.seq > 0);
        let reported = reporting.map(|host| (host.name.clone(), host.reported));
        manifest::write(file, &reported.collect())?;
    }
    let summary = format!(
        "{} readings from {} hosts in {} messages, {} bytes; maximum send delay {:.1} s",
        sent.sent,
        hosts.len(),
        sent.messages,
        sent.bytes,
        delay_max.as_secs_f64()
    );
    Ok((summary, sent))
}

/// Creates the hosts in sending order. As in a real fleet, this order differs from the order of their names. In name
/// order, the rows of a batch would share a few database pages, and the database would appear faster than it is.
fn create_hosts(fleet: &FleetArgs, signing: &Signing) -> Vec<SimulatedHost> {
    let epoch = clock::utc().unix_millis();
    let faults = fleet.faults().into_iter();
    // Expand the counts into one fault per host. For example, `--cut 2 --silent 1` gives `Cut`, `Cut` and `Silent` to
    // the first three hosts, and no fault to the others.
    let mut faults = faults.flat_map(|(count, fault)| (0..count).map(move |_| fault));
    let host = |number: u32| {
        let name = format!("simulated-{number:05}");
        let fault = faults.next().unwrap_or(Fault::None);
        // Skewed hosts with an even number are ahead, and those with an odd number are behind.
        let skew = match (fault, number % 2) {
            (Fault::Skewed, 0) => SKEW_MICROS,
            (Fault::Skewed, _) => -SKEW_MICROS,
            _ => 0,
        };
        let cluster = format!("simulated-{}", number.div_ceil(CLUSTER_HOSTS));
        SimulatedHost {
            emitter: Emitter::new(&name, epoch, metadata([("cluster", cluster.into())])),
            signing: signing.clone().ready_for(&name),
            start_delay: fleet.ramp.unwrap_or_default() * (number - 1) / fleet.hosts,
            second_agent: None,
            template: None,
            address: Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + number),
            fault,
            skew,
            number,
            name,
            reported: HostState {
                is_double: Some(false),
                ..HostState::default()
            },
        }
    };
    let mut hosts: Vec<SimulatedHost> = (1..=fleet.hosts).map(host).collect();
    hosts.sort_by_cached_key(|host| stable_hash(&host.name, 0));
    hosts
}

/// Returns a deterministic pseudo-random value for a host and a number.
fn stable_hash(host: &str, number: u32) -> u128 {
    let sum = Sha256::new_with_prefix(host).chain_update(number.to_be_bytes());
    u128::from_be_bytes(sum.finalize().first_chunk().copied().unwrap_or_default())
}

/// Sends each host's polls on schedule. Returns the send statistics and the maximum delay of a poll.
fn send_all(
    fleet: &FleetArgs,
    hosts: &mut [SimulatedHost],
    observers: &mut [SimulatedObserver],
    mut sending: CommandPublishers,
    stop: &Stop,
) -> (Sent, Duration) {
    let started = clock::now();
    let faults_at = started + fleet.faults_after.unwrap_or(fleet.length / 2);
    // The hosts' polls are spread evenly over the interval.
    let spacing = fleet.interval / fleet.hosts;
    let mut delay_max = Duration::ZERO;
    let mut last_progress = started;
    'all: for round in 0_u32.. {
        let round_at = started + fleet.interval * round;
        if round_at >= started + fleet.length {
            break;
        }
        let probed = if observers.is_empty() {
            Vec::new()
        } else {
            probe_results(
                hosts,
                round_at - started,
                round_at.checked_duration_since(faults_at),
            )
        };
        // `position` is the host's place in the sending order. It fixes the host's time slot within the round.
        for (position, host) in (0..).zip(&mut *hosts) {
            let due = round_at + spacing * position;
            let now = clock::now();
            let is_early = now + SLEEP_MIN < due;
            // `wait_until` sleeps until the poll is due, and returns true if the command is interrupted meanwhile.
            if (is_early && stop.wait_until(due)) || stop.is_set() {
                break 'all;
            }
            delay_max = delay_max.max(now.saturating_duration_since(due));
            // The observers' rounds are spread evenly among the hosts' polls.
            for (index, observer) in (0..).zip(&mut *observers) {
                if position == index * fleet.hosts / fleet.observers {
                    observer.send(fleet, round, &probed, &mut sending, stop);
                }
            }
            let has_started = due >= started + host.start_delay;
            if !has_started {
                continue;
            }
            // Instances are polled only in every n-th round. Adding the host's position makes different hosts reach
            // that round at different times, like real agents that were not started together.
            let host_round = round + position;
            let have_faults_begun = due >= faults_at;
            let is_lossy_round = round % LOSS_EVERY == 0;
            match host.active_fault(have_faults_begun) {
                Fault::Silent => {}
                Fault::Lossy if is_lossy_round => host.lose_round(fleet, host_round),
                _ => host.send_round(fleet, host_round, have_faults_begun, &mut sending, stop),
            }
        }
        let now = clock::now();
        if now - last_progress >= PROGRESS_INTERVAL {
            last_progress = now;
            let seconds = (now - started).as_secs();
            output::progress(&format!("{seconds} of {} s", fleet.length.as_secs()));
        }
    }
    output::progress("");
    (sending.finish(), delay_max)
}

/// Returns what the observers find for each host that has started, in name order. `since_faults` is `None` until the
/// faults begin.
fn probe_results(
    hosts: &[SimulatedHost],
    since_start: Duration,
    since_faults: Option<Duration>,
) -> Vec<Probed> {
    let mut probed = Vec::new();
    for host in hosts.iter().filter(|host| host.start_delay <= since_start) {
        let answers = match (host.fault, since_faults) {
            // A host that has only just fallen silent gets no result yet. Later, it counts as unreachable.
            (Fault::Silent, Some(silence)) if silence < UNDECIDED => None,
            (Fault::Silent, Some(_)) => Some(false),
            _ => Some(true),
        };
        probed.push(Probed {
            name: host.name.clone(),
            number: host.number,
            answers,
        });
    }
    probed.sort_unstable();
    probed
}

/// Returns the number of polling rounds in the period `every`, at least one.
fn rounds_between(every: Duration, interval: Duration) -> u32 {
    let rounds = every.as_millis() / interval.as_millis().max(1);
    u32::try_from(rounds).unwrap_or(u32::MAX).max(1)
}

impl SimulatedHost {
    /// Returns the host's fault, or `Fault::None` before the faults begin.
    fn active_fault(&self, have_faults_begun: bool) -> Fault {
        if have_faults_begun {
            self.fault
        } else {
            Fault::None
        }
    }

    /// Sends all polls that are due in this round.
    fn send_round(
        &mut self,
        fleet: &FleetArgs,
        round: u32,
        have_faults_begun: bool,
        sending: &mut CommandPublishers,
        stop: &Stop,
    ) {
        // All hosts share the publishers, so switch them to this host's signature and source address.
        sending.pretend(&self.signing, self.address);
        self.send_health(fleet, have_faults_begun, sending, stop);
        if fleet.complete
            && round.is_multiple_of(rounds_between(shipped::MTU_EVERY, fleet.interval))
        {
            let is_up = true;
            let samples = shipped::mtu_checks(&self.storage_samples(fleet, is_up, self.now()));
            sending.send(&self.emit(shipped::MTU_EVERY, samples), stop);
        }
        let instances_every = rounds_between(INSTANCES_EVERY, fleet.interval);
        if round.is_multiple_of(instances_every) {
            // Ceilometer's meters go with a host's first instance poll, and then with one poll in `METERS_EVERY`.
            // Adding the host's number spreads those larger polls over time.
            let poll_number = round / instances_every + self.number;
            let is_first_poll = self.reported.instances.is_none();
            let has_meters = is_first_poll || poll_number.is_multiple_of(METERS_EVERY);
            if fleet.complete {
                let details = shipped::host_info(&self.name, self.number, self.now());
                sending.send(&self.emit(INSTANCES_EVERY, vec![details]), stop);
            }
            sending.send(&self.instance_poll(fleet, has_meters), stop);
            self.reported.instances = Some(fleet.instances);
        }
    }

    /// Emits a round's polls without sending them. Like a loss in transit, this leaves a gap in the sequence numbers.
    fn lose_round(&mut self, fleet: &FleetArgs, round: u32) {
        let have_faults_begun = true;
        // `drop` takes the place of the function that would send each poll.
        self.emit_health_polls(fleet, have_faults_begun, drop);
        if round.is_multiple_of(rounds_between(INSTANCES_EVERY, fleet.interval)) {
            let has_meters = false;
            self.instance_poll(fleet, has_meters);
        }
    }

    /// Sends the health polls, from the template if there is one.
    fn send_health(
        &mut self,
        fleet: &FleetArgs,
        have_faults_begun: bool,
        sending: &mut CommandPublishers,
        stop: &Stop,
    ) {
        let now = clock::utc();
        if let Some(template) = &self.template
            && let Some((frames, seq)) = template.next(&self.emitter, &self.signing, now)
        {
            self.reported.seq = seq;
            self.reported.sent = Some(SentTimes::including(self.reported.sent, now.unix_micros()));
            return sending.send_frames(frames);
        }
        let mut polls = Vec::new();
        self.reported = self.emit_health_polls(fleet, have_faults_begun, |poll| polls.push(poll));
        sending.send_together(&polls, stop);
        if self.fault == Fault::None {
            let frames = sending.frames(&polls);
            self.template = frames.map(|frames| FrameTemplate::new(frames, &polls));
        }
    }

    /// Returns the time by the host's own, possibly skewed, clock.
    fn now(&self) -> UtcTime {
        UtcTime::from_unix_micros(clock::utc().unix_micros() + self.skew)
    }

    /// Turns samples into readings with the host's identity and its next sequence numbers.
    fn emit(&self, interval: Duration, samples: Vec<Sample>) -> Batch {
        let mut batch = Batch::from([]);
        self.emitter
            .emit(interval, samples, |readings| batch = readings.into());
        batch
    }

    /// Emits one poll of the host's instances. With `--complete`, `has_meters` adds Ceilometer's meters for each
    /// instance.
    fn instance_poll(&self, fleet: &FleetArgs, has_meters: bool) -> Batch {
        let interval = fleet.interval * rounds_between(INSTANCES_EVERY, fleet.interval);
        let mut samples = self.instance_samples(fleet, self.now());
        if fleet.complete {
            // The last sample is the one that counts the instances.
            let instance_count = samples.pop();
            let states: Vec<_> = samples.drain(..).map(shipped::with_disks).collect();
            if has_meters {
                for state in &states {
                    samples.extend(shipped::ceilometer_meters(&self.name, state));
                }
            }
            samples.extend(states);
            samples.extend(instance_count);
        }
        self.emit(interval, samples)
    }

    /// Emits the polls of one interval, with one batch per pollster, as an agent does. Returns the state that the
    /// database should hold if all these readings arrive.
    fn emit_health_polls(
        &mut self,
        fleet: &FleetArgs,
        have_faults_begun: bool,
        mut send: impl FnMut(Batch),
    ) -> HostState {
        let mut reported = self.reported;
        let fault = self.active_fault(have_faults_begun);
        if fault == Fault::Restart {
            // The agent restarts only once.
            self.fault = Fault::None;
            self.emitter.begin(clock::utc().unix_millis());
        }
        if fault == Fault::Double {
            let uptime = self.emit_second_heartbeat(fleet, &mut send);
            // Until the collector has had time to notice the second agent, `None` makes `--verify` accept either
            // result.
            reported.is_double = if uptime > DUPLICATE_DETECTION_TIME {
                Some(true)
            } else {
                None
            };
        }
        let is_up = fault != Fault::Cut;
        let host = self.name.as_str();
        // Each pollster gets its own timestamp.
        let now = self.now();
        let batch = self.emit(fleet.interval, self.storage_samples(fleet, is_up, now));
        if let Some(first) = batch.first() {
            let storage = i64::from(is_up);
            // Record when the current value began: at a change, or at the first poll, when `since` is still 0. The skew
            // is removed, because the time is later compared with one from the database.
            if reported.storage != storage || reported.since == 0 {
                reported.storage = storage;
                reported.since = now.unix_micros() - self.skew;
            }
            reported.epoch = first.identity.epoch;
            reported.seq = first.identity.seq;
            reported.sent = Some(SentTimes::including(reported.sent, now.unix_micros()));
        }
        send(batch);

        let heartbeat = if fleet.complete {
            let is_observer = false;
            shipped::heartbeat(host, is_observer, self.now())
        } else {
            Sample::of_host(meters::HEARTBEAT, 0, host, self.now())
        };
        send(self.emit(fleet.interval, vec![heartbeat]));

        let hypervisor = Sample::of_host(meters::HYPERVISOR_CONNECTIVITY, 1, host, self.now());
        send(self.emit(fleet.interval, vec![hypervisor]));
        reported
    }

    /// Emits a heartbeat of the second agent, which is started on the first call. Returns how long it has been running.
    fn emit_second_heartbeat(
        &mut self,
        fleet: &FleetArgs,
        send: &mut impl FnMut(Batch),
    ) -> Duration {
        let start = || Emitter::new(&self.name, clock::utc().unix_millis(), Metadata::new());
        let second_agent = self.second_agent.get_or_insert_with(start);
        let now = clock::utc();
        // The value 0 is a placeholder. The emitter sets a heartbeat's value to its sequence number.
        let heartbeat = Sample::of_host(meters::HEARTBEAT, 0, &self.name, now);
        second_agent.emit(fleet.interval, vec![heartbeat], |readings| {
            send(readings.into());
        });
        // The epoch is the agent's start time in Unix milliseconds.
        Duration::from_millis(now.unix_millis().saturating_sub(second_agent.epoch()))
    }

    /// Builds one storage poll: the host's connectivity, followed by the measurements of each gateway.
    fn storage_samples(&self, fleet: &FleetArgs, is_up: bool, now: UtcTime) -> Vec<Sample> {
        let host = self.name.as_str();
        let mut samples = vec![Sample::of_host(
            meters::STORAGE_CONNECTIVITY,
            i64::from(is_up),
            host,
            now,
        )];
        for gateway in 1..=fleet.gateways {
            let gateway = format!("192.0.2.{gateway}");
            let of_gateway = |meter: Meter, volume| {
                let about = metadata([("node", host.into()), ("gateway", gateway.as_str().into())]);
                Sample::new(meter, volume, format!("{host}/{gateway}"), now, about)
            };
            let (status, loss) = if is_up {
                (GatewayStatus::Answered, 0.0)
            } else {
                (GatewayStatus::Silent, 1.0)
            };
            samples.push(of_gateway(
                meters::GATEWAY_STATUS,
                Volume::Int(status.code()),
            ));
            samples.push(of_gateway(meters::GATEWAY_LOSS_RATIO, Volume::ratio(loss)));
            if is_up {
                samples.push(of_gateway(meters::GATEWAY_RTT, Volume::Int(rtt_at(now))));
            }
        }
        samples
    }

    /// Builds a state sample for each instance, followed by a sample with the number of instances.
    fn instance_samples(&self, fleet: &FleetArgs, now: UtcTime) -> Vec<Sample> {
        let host = self.name.as_str();
        let instance = |instance: u32| {
            // 8 is the UUID version for custom contents.
            let id = uuid(stable_hash(host, instance), 8);
            let about = metadata([
                ("host", host.into()),
                (
                    "name",
                    Value::from(format!("instance-{instance:08x}").as_str()),
                ),
                ("project", "simulated".into()),
                ("reason", "booted".into()),
            ]);
            // 1 is libvirt's code for a running domain.
            Sample::new(meters::INSTANCE_STATE, Volume::Int(1), id, now, about)
        };
        let mut samples: Vec<Sample> = (0..fleet.instances).map(instance).collect();
        let count = i64::from(fleet.instances);
        samples.push(Sample::of_host(meters::INSTANCE_ROUND, count, host, now));
        samples
    }
}

/// Returns a made-up round-trip time between 150 and 246 microseconds, which varies from poll to poll.
fn rtt_at(now: UtcTime) -> i64 {
    150 + now.unix_micros() % 97
}

fn parse_seconds(text: &str) -> Result<Duration, String> {
    match text.parse::<f64>() {
        Ok(seconds) if (0.05..=86_400.0).contains(&seconds) => Ok(Duration::from_secs_f64(seconds)),
        _ => Err("expected seconds from 0.05 to 86400".to_owned()),
    }
}

//! Sends the readings of the compute nodes and observers to the collector, as signed frames.

use std::net::UdpSocket;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ceilometer_ha::standalone::demo::{Cloud, SharedCloud};
use ha_app::Stop;
use ha_config::pipeline::Emitter;
use ha_model::{Metadata, Sample, Secret};
use ha_support::clock;
use ha_wire::Signing;

use crate::cloud::Network;
use crate::samples;
use crate::support::loopback::{Loopback, SECRET, host_key};

pub(crate) const OBSERVERS: [&str; 3] = ["control-1", "control-2", "control-3"];
const FIRST_OBSERVER_NUMBER: u16 = 1001;

/// The intervals of the shipped pipeline.
const FAST_INTERVAL: Duration = Duration::from_secs(1);
const SLOW_INTERVAL: Duration = Duration::from_secs(30);

/// The agents poll in different ticks, as if they had started at different times.
const TICK: Duration = Duration::from_millis(50);

/// The payload of a datagram on a network with the usual MTU.
const DATAGRAM_BYTES_MAX: usize = 1400;

/// The thread that simulates all agents. It ends on drop.
pub(crate) struct Agents {
    stop: Stop,
    thread: Option<JoinHandle<()>>,
}

struct Agent {
    emitter: Emitter,
    signing: Signing,
    socket: UdpSocket,
    path: String,
}

impl Agents {
    pub(crate) fn start(site: &Loopback, cloud: &SharedCloud) -> Agents {
        let nodes: Vec<Agent> = cloud
            .lock()
            .hosts
            .iter()
            .map(|host| Agent::new(site, &host.name, host.number))
            .collect();
        let observers: Vec<Agent> = (FIRST_OBSERVER_NUMBER..)
            .zip(OBSERVERS)
            .map(|(number, name)| Agent::new(site, name, number))
            .collect();
        let stop = Stop::default();
        let stopped = stop.clone();
        let cloud = SharedCloud::clone(cloud);
        let mut places: Vec<String> = cloud
            .lock()
            .instances
            .iter()
            .map(|guest| guest.host.clone())
            .collect();
        let thread = thread::spawn(move || {
            let mut due = clock::now();
            let mut tick = 0;
            while !stopped.wait_until(due) {
                let cloud = cloud.lock();
                report_starts(&nodes, &cloud, &mut places);
                poll_nodes(&nodes, &cloud, tick);
                poll_observers(&observers, &cloud, tick);
                due += TICK;
                tick += 1;
            }
        });
        Agents {
            stop,
            thread: Some(thread),
        }
    }
}

impl Drop for Agents {
    fn drop(&mut self) {
        self.stop.stop();
        // A panic of the thread has already been printed.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Agent {
    fn new(site: &Loopback, name: &str, number: u16) -> Agent {
        let path = site.url();
        let socket = UdpSocket::bind((Network::Management.address(number), 0)).unwrap();
        socket.connect(path.trim_start_matches("udp://")).unwrap();
        Agent {
            emitter: Emitter::new(name, clock::utc().unix_millis(), Metadata::new()),
            signing: Signing::new("openstack", Secret::new(SECRET)).proving(Some(host_key(name))),
            socket,
            path,
        }
    }

    fn send(&self, interval: Duration, samples: Vec<Sample>) {
        self.emitter.emit(interval, samples, |readings| {
            for frame in ha_wire::frames(&readings, &self.path, &self.signing, DATAGRAM_BYTES_MAX) {
                self.socket.send(&frame.bytes).unwrap();
            }
        });
    }
}

/// Reports the guests that have moved. `places` has the host on which each guest was last reported.
fn report_starts(nodes: &[Agent], cloud: &Cloud, places: &mut [String]) {
    let now = clock::utc();
    for (guest, place) in cloud.instances.iter().zip(places) {
        if guest.host == *place {
            continue;
        }
        place.clone_from(&guest.host);
        let mut agents = nodes.iter().zip(&cloud.hosts);
        let (agent, host) = agents.find(|(_, host)| host.name == *place).unwrap();
        agent.send(SLOW_INTERVAL, vec![samples::started(guest, host, now)]);
    }
}

fn poll_nodes(nodes: &[Agent], cloud: &Cloud, tick: usize) {
    let now = clock::utc();
    for (index, (agent, host)) in nodes.iter().zip(&cloud.hosts).enumerate() {
        if host.off_since().is_some() {
            continue;
        }
        if is_due(tick, FAST_INTERVAL, index, nodes.len()) {
            agent.send(FAST_INTERVAL, samples::health(host, now));
        }
        if is_due(tick, SLOW_INTERVAL, index, nodes.len()) {
            agent.send(SLOW_INTERVAL, vec![samples::host_details(host, now)]);
            agent.send(SLOW_INTERVAL, samples::guest_list(cloud, host, now));
        }
    }
}

fn poll_observers(observers: &[Agent], cloud: &Cloud, tick: usize) {
    let now = clock::utc();
    for (index, (agent, name)) in observers.iter().zip(OBSERVERS).enumerate() {
        if is_due(tick, FAST_INTERVAL, index, observers.len()) {
            agent.send(FAST_INTERVAL, vec![samples::observer_heartbeat(name, now)]);
            agent.send(FAST_INTERVAL, samples::probes(cloud, now));
        }
    }
}

/// Whether the agent at `index` polls in this tick, if `count` agents are spread over the interval.
fn is_due(tick: usize, interval: Duration, index: usize, count: usize) -> bool {
    let ticks = usize::try_from(interval.as_millis() / TICK.as_millis()).unwrap();
    tick % ticks == index * ticks / count
}

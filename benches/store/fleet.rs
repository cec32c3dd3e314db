//! Generates a fleet's readings, with the meters and intervals of the shipped pipeline.

use ha_model::{
    Identity, Metadata, Meter, Reading, Received, Sample, Secret, UtcTime, Value, Volume, meters,
};

use super::support::site::SECRET;

/// Number of compute nodes. Each has two gateways.
pub(crate) const HOSTS: usize = 250;
/// Instances per host.
const INSTANCES: usize = 20;
/// Number of rounds between a host's instance polls, as in the shipped pipeline. The hosts' polls are staggered.
const SLOW: u64 = 30;
/// Number of initial rounds in which every host polls its instances, so that all resources exist afterwards.
pub(crate) const FULL: u64 = 2;
const EPOCH: u64 = 1_790_000_000_000;

/// Returns all readings of the given rounds, ordered by round and then by host.
pub(crate) fn rounds(which: impl IntoIterator<Item = u64>) -> Vec<Reading> {
    let all = which.into_iter();
    all.flat_map(|round| (0..HOSTS).flat_map(move |host| of_host(host, round)))
        .collect()
}

fn is_slow(host: usize, round: u64) -> bool {
    round < FULL || (round + host as u64).is_multiple_of(SLOW)
}

/// The result of one poll by one pollster.
struct Poll {
    /// The polling interval in seconds.
    interval: f64,
    values: Vec<(Meter, String, f64)>,
}

/// Returns a host's polls in one round. The heartbeat comes last.
fn polls(host: usize, round: u64) -> Vec<Poll> {
    let name = host_name(host);
    let own = |meter: Meter, volume| vec![(meter, name.clone(), volume)];
    let mut storage = own(meters::STORAGE_CONNECTIVITY, 1.0);
    for gateway in ["192.0.2.1", "192.0.2.2"] {
        let resource = format!("{name}/{gateway}");
        storage.push((meters::GATEWAY_LOSS_RATIO, resource.clone(), 0.0));
        storage.push((meters::GATEWAY_RTT, resource.clone(), 0.25));
        storage.push((meters::GATEWAY_STATUS, resource, 0.0));
    }
    let fast = |values| Poll {
        interval: 1.0,
        values,
    };
    let mut polls = vec![
        fast(storage),
        fast(own(meters::HYPERVISOR_CONNECTIVITY, 1.0)),
    ];
    if is_slow(host, round) {
        let instance = |number: usize| format!("{host:08x}-0000-4000-8000-{number:012x}");
        let all = |meter: Meter| (0..INSTANCES).map(move |n| (meter.clone(), instance(n), 1.0));
        let mut values: Vec<_> = all(meters::INSTANCE_STATE).collect();
        values.extend(own(meters::INSTANCE_ROUND, INSTANCES as f64));
        values.extend(all(meters::INSTANCE));
        values.extend(all(meters::POWER_STATE));
        polls.push(Poll {
            interval: SLOW as f64,
            values,
        });
    }
    polls.push(fast(own(meters::HEARTBEAT, 1.0)));
    polls
}

fn of_host(host: usize, round: u64) -> Vec<Reading> {
    let before: usize = (0..round).map(|round| samples_in(host, round)).sum();
    let began = 1_790_000_000_000_000 + i64::try_from(round).unwrap() * 1_000_000;
    // Each poll takes a millisecond.
    let polls = (began..).step_by(1000).zip(polls(host, round));
    let samples = polls.flat_map(|(at, Poll { interval, values })| {
        let values = values.into_iter();
        values.map(move |(meter, resource_id, volume)| Sample {
            meter,
            volume: Volume::ratio(volume),
            resource_id,
            user_id: None,
            project_id: None,
            timestamp: UtcTime::from_unix_micros(at),
            metadata: metadata(host, interval),
        })
    });
    let numbered = (before as u64 + 1..).zip(samples);
    numbered
        .map(|(seq, sample)| Reading {
            identity: Identity {
                observer: host_name(host),
                epoch: EPOCH,
                seq,
            },
            message_id: format!("{host:08x}-11a5-11e6-8a5e-{seq:012x}"),
            sample,
        })
        .collect()
}

fn samples_in(host: usize, round: u64) -> usize {
    if is_slow(host, round) {
        10 + 3 * INSTANCES
    } else {
        9
    }
}

fn metadata(host: usize, interval: f64) -> Metadata {
    let cluster = vec![("cluster".to_owned(), Value::from("rack-7"))];
    Metadata::from([
        ("node".to_owned(), Value::from(host_name(host))),
        ("cluster".to_owned(), Value::from("rack-7")),
        ("user_metadata".to_owned(), Value::Map(cluster)),
        ("interval".to_owned(), Value::from(interval)),
    ])
}

fn host_name(host: usize) -> String {
    format!("compute-{host:03}.example.org")
}

/// Signs and packs the readings as an agent does for an Ethernet MTU, separately for each host and round.
pub(crate) fn datagrams(readings: &[Reading]) -> Vec<ha_wire::Datagram> {
    let secret = Secret::new(SECRET);
    let is_end = |one: &Reading, _: &Reading| one.sample.meter.name != meters::HEARTBEAT.name;
    readings
        .chunk_by(is_end)
        .flat_map(|round| {
            let encode = |reading| {
                ha_wire::encode(
                    reading,
                    "udp://192.0.2.6:4953",
                    &ha_wire::Signing::new("openstack", secret.clone()),
                )
            };
            ha_wire::pack(round.iter().map(encode).collect(), 1472)
        })
        .collect()
}

/// Returns the readings as a collector decodes them.
pub(crate) fn received(readings: &[Reading]) -> Vec<Received> {
    let secret = Secret::new(SECRET);
    let accepted = datagrams(readings).into_iter().flat_map(|datagram| {
        let (received, refusals) = ha_wire::receive(
            &datagram.bytes,
            &ha_wire::Verifier::new(secret.clone()),
            ha_wire::Via::Anywhere,
        );
        assert!(refusals.is_empty());
        received
    });
    accepted.collect()
}

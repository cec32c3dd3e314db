//! A collector that receives more than its database can store: the current state stays up to date, lost history is
//! counted, and memory stays bounded.

use std::net::{Ipv4Addr, UdpSocket};

use ha_model::{Reading, Secret, Value};

use crate::support::loopback::{Daemon, HOST, Lock, Loopback, SECRET, reading, signed};
use crate::support::{wait_for, wait_for_value, wait_until};

/// The queue capacity available to a single sender address; see docs/reference/limits.md.
const WAITING: u64 = 20_000 / 5 * 4;
/// A small batch size, which bounds the number of messages in flight to the database.
const BATCH: u64 = 1000;

/// Sends readings packed into datagrams, waiting for each chunk to be accepted so that none is lost in transit.
fn send(site: &Loopback, readings: &[Reading]) {
    let secret = Secret::new(SECRET);
    let before = site.messages("accepted");
    let mut sent = 0;
    for some in readings.chunks(500) {
        let encode = |reading| {
            ha_wire::encode(
                reading,
                "udp://storage",
                &ha_wire::Signing::new("openstack", secret.clone()),
            )
        };
        for datagram in ha_wire::pack(some.iter().map(encode).collect(), 8192) {
            site.send(&datagram.bytes);
        }
        sent += u64::try_from(some.len()).unwrap();
        wait_for("all to be received", || {
            (site.messages("accepted") == before + sent).then_some(())
        });
    }
    // A datagram counts as accepted before it is queued or dropped. Datagrams of one sender are handled in order. Once
    // the invalid datagram sent here has been counted, all earlier drops have been counted too.
    let invalid = site.messages("not_msgpack");
    site.send(&[]);
    wait_for_value("the last datagram", &(invalid + 1), || {
        site.messages("not_msgpack")
    });
}

fn dropped(site: &Loopback, reason: &str) -> u64 {
    let series = format!("messages_dropped_total{{reason=\"{reason}\"}}");
    site.metric(Daemon::Collector, &series)
}

/// Waits until the queue is empty and every accepted message is accounted for.
fn wait_until_settled(site: &Loopback) {
    wait_until("all to be stored or counted", || {
        let accepted = site.messages("accepted");
        let stored = site.readings("stored") + site.readings("duplicate");
        let lost = dropped(site, "queue_full") + dropped(site, "state_lost");
        if stored + lost == accepted && site.metric(Daemon::Collector, "queued_messages") == 0 {
            return Ok(());
        }
        Err(format!("{stored} stored and {lost} lost of {accepted}"))
    });
}

#[test]
fn overload_stores_newest_states_first_and_counts_lost_history() {
    const REPORTERS: u64 = 300;
    const EACH: u64 = 100;
    let site = Loopback::new();
    let _collector = site.collector_with(&format!("batch_size = {BATCH}"));
    let lock = Lock::hold(&site.database());
    let rounds = (1..=EACH).flat_map(|seq| {
        (1..=REPORTERS).map(move |reporter| reading(&format!("node-{reporter}"), seq))
    });
    let readings: Vec<Reading> = rounds.collect();
    send(&site, &readings);
    let lost = dropped(&site, "queue_full");
    assert!(
        (REPORTERS * EACH - WAITING - 2 * BATCH..=REPORTERS * EACH - WAITING).contains(&lost),
        "{lost} lost: a batch is being stored, another may be ready, and the queue is full"
    );
    assert_eq!(dropped(&site, "state_lost"), 0);
    lock.release();
    wait_until_settled(&site);

    let newest = format!("SELECT count(*) FROM ha_present WHERE seq = {EACH}");
    assert_eq!(site.number(&newest), REPORTERS, "the newest of each");
    let samples = site.number("SELECT count(*) FROM sample");
    assert_eq!(samples, REPORTERS * EACH - lost);
    assert_eq!(dropped(&site, "queue_full"), lost);
    site.assert_no_duplicate_samples();
    let ahead = site.metric(Daemon::Collector, "states_moved_ahead_total");
    // If the first batch fills slowly, some states are already in flight when the database stalls.
    assert!(
        (REPORTERS..2 * REPORTERS).contains(&ahead),
        "{ahead} moved ahead of history"
    );
}

#[test]
fn current_state_is_updated_without_waiting_for_the_batch_timeout() {
    let site = Loopback::new();
    let _collector = site.collector_with("batch_timeout = 4");
    site.send(&signed(&reading("patient", 1)));
    let states = "SELECT count(*) FROM ha_state WHERE observer = 'patient'";
    wait_for("the state", || (site.number(states) == 1).then_some(()));
    assert_eq!(site.samples_of("patient"), 0, "its sample waits for others");
    wait_for("the sample", || {
        (site.samples_of("patient") == 1).then_some(())
    });
    assert_eq!(site.readings("late"), 0);
}

mod slow {
    use super::*;

    /// An unsigned 5 kB datagram with many keys nested under one long key, so that the text to hash for its signature
    /// is about a megabyte.
    fn costly() -> Vec<u8> {
        let inner = (0..500).map(|name| (format!("{name:03}"), Value::Float(0.1)));
        let message = [
            ("k".repeat(1500), Value::Map(inner.collect())),
            ("message_signature".to_owned(), "0".repeat(64).into()),
        ];
        let mut datagram = rmp::encode::ByteBuf::new();
        ha_wire::msgpack::write_map(&mut datagram, &message);
        datagram.into_vec()
    }

    /// Two floods at once: expensive datagrams from a sender without the secret, and more authentic readings from one
    /// host than can be stored.
    #[test]
    fn floods_do_not_make_other_hosts_silent() {
        const POLLS: u64 = 20;
        const AT_ONCE: u64 = 1000;
        let site = Loopback::new();
        // Use small batches: a debug build takes a second to store a default batch of new resources.
        let _collector = site.collector_with("batch_size = 100");
        let agent = site.agent();
        site.wait_for_agent(0);
        let [_, a, b, c] = site.ip.octets();
        let from = |first: u8| UdpSocket::bind((Ipv4Addr::new(127, first + a, b, c), 0)).unwrap();
        let (stranger, host) = (from(100), from(150));
        let to = site.url();
        let to = to.strip_prefix("udp://").unwrap();
        let costly = costly();
        let flood = |poll: u64| {
            let readings = (1..=AT_ONCE).map(|n| {
                let mut reading = reading("flooder", poll * AT_ONCE + n);
                reading.sample.resource_id = format!("flooder/{}", reading.identity.seq);
                signed(&reading)
            });
            ha_wire::pack(readings.collect(), 8192)
        };
        for poll in 0..POLLS {
            for datagram in flood(poll) {
                host.send_to(&datagram.bytes, to).unwrap();
            }
            for _ in 0..200 {
                stranger.send_to(&costly, to).unwrap();
            }
            let seen = site.host(HOST).unwrap();
            assert_eq!(seen["storage"]["verdict"], "reachable", "{poll}: {seen:#}");
        }
        drop(agent);
        site.wait_for_host(HOST, "silence to be seen", |host| {
            host["storage"]["verdict"] == "unknown"
        });
    }

    /// The test sends half a gigabyte in total.
    #[test]
    fn large_messages_stay_within_the_memory_limit() {
        const COUNT: u64 = 8000;
        const BYTES: usize = 60_000;
        /// Maximum growth of the collector's memory. It allows for two queue budgets of 64 MiB, two batches of 16 MiB
        /// (one being stored, one ready), their database rows, and the datagrams in flight.
        const GROWTH_MAX_KB: u64 = 280_000;
        let site = Loopback::new();
        let collector = site.collector();
        let _lock = Lock::hold(&site.database());
        let before = collector.status("VmHWM");
        for seq in 1..=COUNT {
            let mut large = reading(&format!("node-{seq}"), seq);
            let text = Value::from("x".repeat(BYTES));
            large.sample.metadata.insert("text".to_owned(), text);
            site.send(&signed(&large));
            if seq % 100 == 0 {
                wait_for("all to be received", || {
                    (site.messages("accepted") == seq).then_some(())
                });
            }
        }
        let grown = collector.status("VmHWM") - before;
        assert!(grown < GROWTH_MAX_KB, "{grown} kB more at the most");
        let (history, states) = (dropped(&site, "queue_full"), dropped(&site, "state_lost"));
        assert!(history > 0 && states > 0, "{history} and {states} lost");
    }
}

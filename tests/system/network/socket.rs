//! The ICMP socket on the loopback interface: a reply's arrival time must come from the kernel.

use std::net::IpAddr;
use std::time::Duration;

use ha_agent::pollsters::ping::icmp::Family;
use ha_agent::pollsters::ping::socket::IcmpSocket;
use ha_support::clock;

use crate::support::wait_until;

const LOOPBACK: u32 = 1;
/// Delay before reading a reply, much longer than a loopback round trip even on a busy machine.
const READ_DELAY: Duration = Duration::from_millis(300);

#[test]
fn reply_is_timestamped_on_arrival_not_when_read() {
    for gateway in ["127.0.0.1", "::1"] {
        let gateway: IpAddr = gateway.parse().unwrap();
        // The kernel enables timestamping after a short delay. After that, every reply has a correct timestamp.
        wait_until(
            "a reply dated by its arrival",
            || match probe_with_delayed_read(gateway) {
                took if took < READ_DELAY / 2 => Ok(()),
                took => Err(format!(
                    "{gateway}: {took:?} on the loopback, or dated when it was read"
                )),
            },
        );
        for _ in 0..3 {
            let took = probe_with_delayed_read(gateway);
            assert!(
                took < READ_DELAY / 2,
                "{gateway}: {took:?} once it was switched on"
            );
        }
    }
}

/// Sends a probe on a new socket, waits before reading, and returns the measured round-trip time.
fn probe_with_delayed_read(gateway: IpAddr) -> Duration {
    let mut socket = IcmpSocket::open(Family::of(gateway)).unwrap();
    let sent = clock::now();
    socket.send(gateway, LOOPBACK, 7).unwrap();
    // On loopback, the reply has already arrived when the send returns.
    while clock::now() < sent + READ_DELAY {
        std::thread::yield_now();
    }
    let mut replies = Vec::new();
    socket.drain(&mut replies);
    let [(reply, arrived)] = replies[..] else {
        panic!("received {replies:?}");
    };
    assert_eq!((reply.seq, reply.error), (7, None));
    assert_eq!(reply.address, gateway);
    arrived.saturating_duration_since(sent)
}

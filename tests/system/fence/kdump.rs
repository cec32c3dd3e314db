//! Kdump notices from the real `fence_kdump_send`, on loopback.

use std::net::UdpSocket;
use std::process::Command;
use std::time::Duration;

use ceilometer_ha::failover::core::FailureKind;
use ceilometer_ha::failover::fence::Fencer;

use super::Site;
use crate::support::LIMIT;
use crate::support::fence_devices::free_udp_port;
use crate::support::process::Process;

/// Returns a fencer for the hosts `n1` to `n3`, which send from 127.0.0.1 to 127.0.0.3.
fn fencer(site: &Site, port: u16) -> Fencer {
    let entry =
        |n| format!(" n{n}: {{kdump: [127.0.0.{n}], levels: [{{agent: fence_x, plug: {n}}}]}}\n");
    let text = format!(
        "kdump_listen: 127.0.0.1:{port}\nhosts:\n{}",
        [1, 2, 3].map(entry).concat()
    );
    Fencer::new(&site.load(&text).unwrap(), ["n1", "n2", "n3"], LIMIT)
}

#[tokio::test]
async fn kdump_waits_share_one_port_across_a_reload() {
    let (site, port) = (Site::new(), free_udp_port());
    let (old, new) = (fencer(&site, port), fencer(&site, port));
    let _n1 = Process::start(
        Command::new("/usr/libexec/fence-agents/fence_kdump_send").args([
            "-i",
            "1",
            "-p",
            &port.to_string(),
            "127.0.0.1",
        ]),
        &site.path("log"),
    );
    let send = async {
        let [n2, n3] =
            ["127.0.0.2:0", "127.0.0.3:0"].map(|source| UdpSocket::bind(source).unwrap());
        let mut ticks = tokio::time::interval(Duration::from_millis(50));
        loop {
            // A big-endian host, and a datagram of an unknown version.
            n2.send_to(&[0x1b, 0x30, 0x2a, 0x40, 0, 0, 0, 1], ("127.0.0.1", port))
                .unwrap();
            n3.send_to(&[0x1b, 0x30, 0x2a, 0x40, 0, 0, 0, 2], ("127.0.0.1", port))
                .unwrap();
            ticks.tick().await;
        }
    };
    let wait = async {
        tokio::join!(
            new.await_kdump("n3", Duration::from_secs(2)),
            old.await_kdump("n1", LIMIT),
            new.await_kdump("n2", LIMIT),
        )
    };
    let notices = tokio::select! { notices = wait => notices, never = send => never };
    assert_eq!(notices, (Ok(false), Ok(true), Ok(true)));

    // The port is released, and a port in use is an error rather than "no notice".
    let _other = UdpSocket::bind(("127.0.0.1", port)).unwrap();
    let failure = new.await_kdump("n1", LIMIT).await.unwrap_err();
    assert_eq!(failure.kind, FailureKind::NotSent);
    assert!(failure.message.contains("in use"), "{failure}");
}

//! Tests the reception of kdump notices from the real `fence_kdump_send`, on the loopback interface.

use std::net::UdpSocket;
use std::process::Command;
use std::time::Duration;

use ha_decider_core::FailureKind;
use ha_fence::Fencer;

use super::Site;
use crate::support::LIMIT;
use crate::support::fence_devices::free_udp_port;
use crate::support::process::Process;

/// Returns a fencer for the hosts `n1` to `n3`. Host `nN` sends its notices from the address 127.0.0.N.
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
async fn kdump_listeners_from_before_and_after_a_reload_share_one_port() {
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
            // n2 sends a valid notice in big-endian byte order. n3 sends a notice with an unknown version.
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

    // The port has been released, so this bind succeeds. Waiting on a port that is in use must fail instead of
    // reporting "no notice".
    let _other = UdpSocket::bind(("127.0.0.1", port)).unwrap();
    let failure = new.await_kdump("n1", LIMIT).await.unwrap_err();
    assert_eq!(failure.kind, FailureKind::NotSent);
    assert!(failure.message.contains("in use"), "{failure}");
}

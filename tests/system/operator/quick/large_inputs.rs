//! Tests that huge files and stalled clients cost little memory.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use serde_json::json;

use crate::decider::decide::evidence::fleet::Fleet;
use crate::operator::served::Served;
use crate::support::store::Scratch;
use crate::support::{program, run_unchecked};

#[test]
fn a_huge_file_is_refused_before_it_is_read() {
    let directory = tempfile::tempdir().unwrap();
    let (huge, config) = (
        directory.path().join("huge"),
        directory.path().join("ha.conf"),
    );
    File::create(&huge).unwrap().set_len(4 << 30).unwrap();
    let state = directory.path().display();
    fs::write(
        &config,
        format!("[DEFAULT]\nstate_path = {state}\n[dashboard]\ncert_file = huge\n"),
    )
    .unwrap();
    for arguments in [
        &["serve"][..],
        &["simulate-fleet", "--verify", huge.to_str().unwrap()],
    ] {
        let mut command = Command::new("prlimit");
        command
            .arg("--as=1500000000")
            .arg(program("compute-ha"))
            .args(arguments);
        let output = run_unchecked(command.arg("--config-file").arg(&config));
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("MiB"), "{error}");
    }
}

#[tokio::test]
async fn a_large_response_waits_until_stalled_clients_have_gone() {
    let mut fleet = Fleet::new(Scratch::sqlite(), "").await;
    let agent = fleet.node("n1");
    for number in 0..400 {
        let metadata = json!({"disks": vec!["d".repeat(200); 150]});
        agent.set("instance.state", &format!("uuid-{number}"), 1.0, metadata);
    }
    fleet.run(1).await;
    let served = Served::start(&fleet.scratch.url);
    let request = || {
        let mut stream = TcpStream::connect(served.url.trim_start_matches("http://")).unwrap();
        write!(stream, "GET /v1/fleet HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        BufReader::new(stream)
    };
    let status_within = |client: &mut BufReader<TcpStream>, seconds| {
        client
            .get_ref()
            .set_read_timeout(Some(Duration::from_secs(seconds)))
            .unwrap();
        let mut line = String::new();
        client
            .read_line(&mut line)
            .ok()
            .map(|_| line.trim().to_owned())
    };

    // Each response has 12 MB, so two fit into the 32 MiB that may be unsent.
    let mut stalled = Vec::new();
    for _ in 0..2 {
        stalled.push(request());
        assert_eq!(
            status_within(stalled.last_mut().unwrap(), 60).unwrap(),
            "HTTP/1.1 200 OK"
        );
    }
    let mut third = request();
    assert_eq!(status_within(&mut third, 5), None);
    served.json("/v1/agents");
    drop(stalled);
    assert_eq!(status_within(&mut third, 60).unwrap(), "HTTP/1.1 200 OK");
}

//! Compact frames from a real agent and from a simulated fleet, through the collector into the database.

use std::fs;
use std::net::UdpSocket;
use std::process::Command;
use std::time::Duration;

use ha_model::Secret;
use ha_wire::{Verifier, Via};
use nix::sys::signal::Signal;

use crate::support::loopback::{Daemon, HOST, Loopback, SECRET};
use crate::support::mariadb::Server;
use crate::support::process::Process;
use crate::support::{program, run, run_unchecked, wait_for, wait_until};

/// Starts the site's agent with the compact format, publishing to `url`.
fn agent(site: &Loopback, url: &str) -> Process {
    let (config, pipeline) = (site.agent_config(), site.path("pipeline_ha.yaml"));
    let text = fs::read_to_string(&pipeline).unwrap();
    let compact = format!("{url}?format=compact");
    fs::write(pipeline, text.replace(&site.url(), &compact)).unwrap();
    let mut command = Command::new(program("ceilometer-polling-ha"));
    let command = command.arg("--config-file").arg(config);
    Process::start(command, &site.path("agent.log"))
}

fn rounds(site: &Loopback) -> u64 {
    site.number("SELECT rounds FROM ha_present WHERE meter = 'storage_connectivity'")
}

/// Simulates a small fleet with each kind of fault. Returns the collector and a function that builds the command to
/// verify the stored data.
fn simulate(site: &Loopback, lines: &str) -> (Process, impl Fn() -> Command + use<>) {
    let (config, manifest) = (site.collector_config(lines), site.path("sent.json"));
    let command = move |name: &str, arguments: &str| {
        let mut command = Command::new(program(name));
        command.args(arguments.split_whitespace());
        command.arg("--config-file").arg(&config);
        command
    };
    run(&mut command("ceilometer-collector-ha", "dbsync"));
    let collector = site.collector_with(lines);
    let fleet = "simulate-fleet --hosts 12 --instances 40 --interval 0.5 --for 10 --ramp 1 \
         --cut 2 --silent 2 --restart 2 --lossy 2";
    run(command("compute-ha", fleet)
        .arg("--manifest")
        .arg(&manifest));
    let verify = move || {
        let mut verify = command("compute-ha", "simulate-fleet");
        verify.arg("--verify").arg(&manifest);
        verify
    };
    wait_until("the manifest to match", || {
        let output = run_unchecked(&mut verify());
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        output.status.success().then_some(()).ok_or(text)
    });
    let bytes = site.metric(Daemon::Collector, "received_bytes_total{transport=\"udp\"}");
    assert!(bytes < 50 * site.messages("accepted"), "{bytes} bytes");
    (collector, verify)
}

#[test]
fn a_simulated_fleet_is_stored_with_its_history_on_mariadb() {
    let (site, server) = (Loopback::new(), Server::start());
    let lines = format!("[database]\nconnection = {}", server.url());
    let (_collector, _) = simulate(&site, &lines);
    assert_eq!(site.metric(Daemon::Collector, "store_errors_total"), 0);
}

mod quick {
    use super::*;

    #[test]
    fn an_agent_sends_its_polls_in_one_frame() {
        let site = Loopback::new();
        let socket = UdpSocket::bind((site.ip, 0)).unwrap();
        let limit = Some(Duration::from_secs(30));
        socket.set_read_timeout(limit).unwrap();
        let url = format!("udp://{}", socket.local_addr().unwrap());
        let _agent = agent(&site, &url);
        let (verifier, mut buffer) = (Verifier::new(Secret::new(SECRET)), [0; 2000]);
        let (length, readings) = wait_for("a frame with the verdict and the heartbeat", || {
            let length = socket.recv(&mut buffer).unwrap();
            let (readings, refusals) =
                ha_wire::receive(&buffer[..length], &verifier, Via::Anywhere);
            assert_eq!(refusals, []);
            let has = |meter: &str| readings.iter().any(|it| it.meter.name == meter);
            (has("storage_connectivity") && has("compute.heartbeat")).then_some((length, readings))
        });
        assert!(readings.len() >= 8 && length < 400, "{length} bytes");
        assert_eq!(readings[0].path.as_deref(), Some(url.as_str()));
    }

    #[test]
    fn unchanged_host_stays_current_after_collector_restart_and_silence_is_detected() {
        let site = Loopback::new();
        let collector = site.collector();
        let agent = agent(&site, &site.url());
        site.wait_for_agent(0);
        // After twelve polls the host is no longer urgent, so its frames wait for the collector heartbeat.
        wait_for("twelve polls", || (rounds(&site) >= 12).then_some(()));
        let gaps = "SELECT count(*) FROM ha_change WHERE meter = 'storage_connectivity' AND before_volume IS NOT NULL";
        assert_eq!(site.number(gaps), 0);
        assert_eq!(site.refused_messages(), 0);

        assert!(collector.terminate().success());
        let newest = "SELECT seq FROM ha_present WHERE meter = 'compute.heartbeat'";
        let before = site.number(newest);
        let stored = site.number("SELECT count(*) FROM sample");
        assert!(stored + 10 >= before, "{stored} samples up to {before}");
        let _collector = site.collector();
        wait_for("newer polls", || {
            (site.number(newest) > before + 40).then_some(())
        });
        site.assert_no_duplicate_samples();

        agent.signal(Signal::SIGSTOP);
        let silent =
            format!("SELECT count(*) FROM ha_host WHERE host = '{HOST}' AND state = 'silent'");
        wait_for("silence", || (site.number(&silent) == 1).then_some(()));
        agent.kill();
    }

    #[test]
    fn repeated_frames_are_refused_once_the_secret_has_changed() {
        let site = Loopback::new();
        let collector = site.collector();
        let _agent = agent(&site, &site.url());
        site.wait_for_agent(0);
        wait_for("repeats", || (rounds(&site) >= 3).then_some(()));
        let config = site.path("collector.conf");
        let text = fs::read_to_string(&config).unwrap();
        fs::write(config, text.replace(SECRET, "w8Zr2LqX0vNf5TbK7yHc3MdJ")).unwrap();
        collector.signal(Signal::SIGHUP);
        let doubted = "SELECT count(*) FROM ha_host WHERE unusable = 'bad_signature'";
        wait_for("the reason", || (site.number(doubted) == 1).then_some(()));
    }

    #[test]
    fn a_simulated_fleet_is_stored_with_its_history_on_sqlite() {
        let site = Loopback::new();
        let (collector, verify) = simulate(&site, "");
        assert!(collector.terminate().success());
        let delete = "DELETE FROM sample WHERE resource_id IN \
             (SELECT internal_id FROM resource WHERE resource_id = 'simulated-00012')";
        run(Command::new("sqlite3").arg(site.database()).arg(delete));
        let output = run_unchecked(&mut verify());
        let text = String::from_utf8_lossy(&output.stdout);
        assert_eq!(text.trim(), "simulated-00012: history has no sample");
    }
}

//! Rotates the shared secret on running daemons, following docs/guide/security.md.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use nix::sys::signal::Signal;

use crate::support::loopback::{Daemon, Loopback, SECRET, reading, signed, signed_with};
use crate::support::process::Process;
use crate::support::{program, run_unchecked, wait_for};

const NEW: &str = "4be1c07a95d3f268e0a7b1c94d5f8e23";

fn reload(site: &Loopback, daemon: Daemon, process: &Process) {
    let reloads = || site.metric(daemon, "config_reloads_total{result=\"applied\"}");
    let before = reloads();
    process.signal(Signal::SIGHUP);
    wait_for("the reload", || (reloads() > before).then_some(()));
}

#[test]
fn rotation_refuses_no_readings_and_the_old_secret_is_refused_afterwards() {
    let site = Loopback::new();
    let (collector, agent) = (site.collector(), site.agent());
    let secondary_uses = || site.metric(Daemon::Collector, "secondary_secret_messages_total");
    let wait_for_readings = || {
        let count = || site.number("SELECT count(*) FROM sample");
        let before = count();
        wait_for("more readings", || (count() > before + 10).then_some(()));
    };
    let configure = |primary: &str, secondary: Option<&str>| {
        let path = site.path("secondary");
        let lines = secondary.map_or(String::new(), |secret| {
            fs::write(&path, format!("{secret}\n")).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
            format!("secondary_secret_file = {}", path.display())
        });
        let config = site.collector_config(&lines);
        let text = fs::read_to_string(&config).unwrap();
        fs::write(config, text.replace(SECRET, primary)).unwrap();
        reload(&site, Daemon::Collector, &collector);
        wait_for_readings();
    };
    site.wait_for_agent(0);

    configure(SECRET, Some(NEW));
    assert_eq!(secondary_uses(), 0);
    site.send(&signed_with(&reading("early", 1), "udp://test", NEW));
    wait_for("the new secret", || (secondary_uses() == 1).then_some(()));
    collector.wait_for_log("signed with the secondary secret");

    configure(NEW, Some(SECRET));
    assert!(secondary_uses() > 1, "the agent still has the old secret");
    let config = site.path("agent.conf");
    let text = fs::read_to_string(&config).unwrap();
    fs::write(config, text.replace(SECRET, NEW)).unwrap();
    reload(&site, Daemon::Agent, &agent);
    wait_for("the old secret to fall out of use", || {
        let before = secondary_uses();
        wait_for_readings();
        (secondary_uses() == before).then_some(())
    });

    configure(NEW, None);
    assert_eq!(site.refused_messages(), 0);
    site.send(&signed(&reading("late", 1)));
    wait_for("the old secret to be refused", || {
        (site.messages("bad_signature") == 1).then_some(())
    });
    let log = collector.log() + &agent.log();
    assert!(!log.contains(SECRET) && !log.contains(NEW), "{log}");
}

#[test]
fn listen_command_accepts_the_secondary_secret() {
    let site = Loopback::new();
    let config = site.collector_config(&format!("secondary_secret = {NEW}"));
    let address = site.url().replace("udp://", "");
    let mut command = Command::new(program("compute-ha"));
    command.args(["listen", "--count", "1", "--udp", &address, "--config-file"]);
    let mut listener = Process::start(command.arg(config), &site.path("listen.log"));
    listener.wait_for_log("listening on");
    site.send(&signed_with(&reading("node-1", 1), &site.url(), NEW));
    assert!(listener.wait().success(), "{}", listener.log());
}

#[test]
fn secondary_secret_is_validated_and_never_printed() {
    let site = Loopback::new();
    for (secret, code, expected) in [
        ("changeme123", 2, "publicly known"),
        ("q7Zx9", 0, "only 5 characters"),
        (NEW, 0, "only one secret is accepted"),
    ] {
        let mut command = Command::new(program("ceilometer-collector-ha"));
        command.args(["--check-config", "--config-file"]);
        command.arg(site.collector_config(&format!("secondary_secret = {secret}")));
        command.env("OS_PUBLISHER__TELEMETRY_SECRET", NEW);
        let output = run_unchecked(command.env("OS_PUBLISHER__ALLOW_WEAK_SECRET", "false"));
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{text}");
        assert!(text.contains(expected) && !text.contains(secret), "{text}");
    }
}

//! End-to-end tests of host keys on loopback: issuing, using, rotating and retiring them.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};

use ha_model::{Secret, Value, Volume};
use ha_support::clock;
use ha_wire::Signing;
use ha_wire::keys::HostKey;
use nix::sys::signal::Signal;
use serde_json::Value as Json;

use crate::support::loopback::{Daemon, HOST, Loopback, SECRET, reading, signed};
use crate::support::process::Process;
use crate::support::{program, run_unchecked, wait_for};

const BEAT: &str = "    - name: beat
      interval: 0.5
      meters: [compute.heartbeat]
      sinks: [ha_sink]";

fn command(site: &Loopback, arguments: &[&str]) -> Output {
    let mut command = Command::new(program("compute-ha"));
    let config = site.path("collector.conf");
    run_unchecked(command.args(arguments).arg("--config-file").arg(config))
}

#[track_caller]
fn run_ok(site: &Loopback, arguments: &[&str]) -> String {
    let output = command(site, arguments);
    let text = String::from_utf8(output.stdout).unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {text}{errors}");
    text
}

#[track_caller]
fn refused(site: &Loopback, arguments: &[&str], expected: &str) {
    let output = command(site, arguments);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && errors.contains(expected),
        "{errors}"
    );
}

#[track_caller]
fn reload(site: &Loopback, collector: &Process) {
    let reloads = || {
        site.metric(
            Daemon::Collector,
            "config_reloads_total{result=\"applied\"}",
        )
    };
    let before = reloads();
    collector.signal(Signal::SIGHUP);
    wait_for("a reload", || (reloads() > before).then_some(()));
}

fn listed(site: &Loopback) -> Json {
    serde_json::from_str(&run_ok(site, &["key", "list", "--format", "json"])).unwrap()
}

fn has_used(site: &Loopback, number: u64) -> bool {
    let listed = listed(site);
    let mut uses = listed["hosts"].as_array().unwrap().iter();
    uses.any(|one| one["host"] == HOST && one["number"] == number)
}

#[test]
fn host_keys_can_be_issued_rotated_and_retired() {
    let site = Loopback::new();
    let keys = site.path("host_keys");
    site.collector_config(&format!("host_keys_file = {}", keys.display()));
    refused(&site, &["key", "issue", HOST], "host_keys");
    run_ok(&site, &["key", "rotate"]);
    assert_eq!(
        fs::metadata(&keys).unwrap().permissions().mode() & 0o777,
        0o600
    );
    let own = site.path("own.key");
    let own_text = own.display().to_string();
    run_ok(&site, &["key", "issue", HOST, "--output", &own_text]);
    assert_eq!(
        fs::metadata(&own).unwrap().permissions().mode() & 0o777,
        0o600
    );
    refused(
        &site,
        &["key", "issue", HOST, "--output", &own_text],
        "own.key",
    );

    let collector = site.collector_with(&format!("host_keys_file = {}", keys.display()));
    let agent = || {
        site.custom_agent(
            HOST,
            BEAT,
            &format!("[publisher]\nhost_key_file = {own_text}"),
        )
    };
    let first = agent();
    site.wait_for_host(HOST, "a state authenticated by the host key", |host| {
        host["quality"] == "host_key"
    });
    wait_for("the use of key 1", || has_used(&site, 1).then_some(()));

    // A sender that has only the shared secret can't report on behalf of this host.
    let mut spoofed = reading(HOST, 1_000_000);
    spoofed.identity.epoch = clock::utc().unix_millis();
    spoofed.sample.volume = Volume::Int(0);
    site.send(&signed(&spoofed));
    wait_for("a refusal", || {
        (site.messages("shared_proof") == 1).then_some(())
    });
    let thief = HostKey::new(HOST, 1, [7; 32]);
    let signing = Signing::new("openstack", Secret::new(SECRET)).proving(Some(thief));
    site.send(&ha_wire::encode(&spoofed, "udp://test", &signing));
    wait_for("a refusal", || {
        (site.messages("bad_proof") == 1).then_some(())
    });
    assert_eq!(
        site.number("SELECT count(*) FROM ha_state WHERE meter = 'storage_connectivity'"),
        0
    );

    // After a restart, the collector still requires this host to use its key.
    drop(collector);
    let collector = site.collector_with(&format!("host_keys_file = {}", keys.display()));
    site.send(&signed(&spoofed));
    wait_for("a refusal", || {
        (site.messages("shared_proof") == 1).then_some(())
    });

    // Both keys are valid until the old one is retired.
    run_ok(&site, &["key", "rotate"]);
    reload(&site, &collector);
    refused(&site, &["key", "retire", "7"], "no key with that number");
    let need = format!("it is the newest key of {HOST}; issue new keys first, or add --force");
    refused(&site, &["key", "retire", "1"], &need);
    refused(&site, &["key", "retire", "1", "--host", HOST], &need);
    assert_eq!(listed(&site)["keys"][0]["is_retired"], false);
    let issued = run_ok(&site, &["key", "issue", HOST]);
    assert!(issued.starts_with(&format!("{HOST} 2 ")), "another number");
    assert_eq!(site.messages("expired_key"), 0);
    let old = fs::read(&own).unwrap();
    fs::write(&own, issued).unwrap();
    first.signal(Signal::SIGHUP);
    wait_for("the use of key 2", || has_used(&site, 2).then_some(()));
    run_ok(&site, &["key", "retire", "1"]);
    reload(&site, &collector);
    assert_eq!(listed(&site)["keys"][0]["is_retired"], true);
    refused(&site, &["key", "retire", "2"], "only active master");

    // The retired key is refused.
    drop(first);
    fs::write(&own, old).unwrap();
    let _stale = agent();
    wait_for("a refusal", || {
        (site.messages("expired_key") > 0).then_some(())
    });
    let text = fs::read_to_string(&keys).unwrap();
    let secret = text.split_once("master 1 ").unwrap().1;
    for log in [collector.log(), run_ok(&site, &["key", "list"])] {
        assert!(!log.contains(&secret[..16]), "{log}");
    }
}

/// An attacker who lacks the secret chooses a VM's name so that the VM's signed sample can be rearranged into a node's
/// reading. The forged reading must be refused, because only the node's own agent may report its storage as lost.
#[test]
fn rearranged_signed_sample_cannot_forge_a_hosts_reading() {
    const LOST: &str = "SELECT count(*) FROM sample JOIN resource ON resource.internal_id = sample.resource_id \
        WHERE resource.resource_id LIKE 'node%' AND sample.volume = 0";
    let site = Loopback::new();
    let _collector = site.collector();
    site.store_one(&reading("node-9", 1));
    let time = clock::utc().to_string();
    let standard = |name: &str, unit: &str, volume, id: &str, resource: &str, metadata| {
        vec![
            ("counter_name", Value::from(name)),
            ("counter_type", "gauge".into()),
            ("counter_unit", unit.into()),
            ("counter_volume", Value::Int(volume)),
            ("message_id", id.into()),
            ("project_id", Value::Null),
            ("resource_id", resource.into()),
            ("resource_metadata", Value::Map(metadata)),
            ("source", "openstack".into()),
            ("timestamp", time.as_str().into()),
            ("user_id", Value::Null),
        ]
    };
    let name = "counter_namestorage_connectivitycounter_typegaugecounter_unitcounter_volume0\
                message_id2project_idNoneresource_idnode-9";
    let named = vec![("display_name".to_owned(), Value::from(name))];
    let mut vm = standard("instance", "instance", 1, "1", "uuid", named);
    Signing::new("openstack", Secret::new(SECRET)).sign(&mut vm);
    let mut forged = standard("storage_connectivity", "", 0, "2", "node-9", Vec::new());
    let around = "ounter_nameinstancecounter_typegaugecounter_unitinstancecounter_volume1message_id1\
                  project_idNoneresource_iduuidresource_metadata:display_name";
    forged.push(("c", around.into()));
    forged.push(vm.last().unwrap().clone());
    for message in [&vm, &forged] {
        let mut datagram = rmp::encode::ByteBuf::new();
        ha_wire::msgpack::write_map(&mut datagram, message);
        site.send(&datagram.into_vec());
    }
    site.wait_for_samples("uuid", 1);
    wait_for("the forged one to be refused", || {
        let refused = "readings_refused_total{reason=\"about_proven_host\"}";
        (site.metric(Daemon::Collector, refused) == 1).then_some(())
    });
    assert_eq!(site.number(LOST), 0);
    let verdict = |host: &Json| host["storage"]["verdict"].clone();
    assert_eq!(verdict(&site.host("node-9").unwrap()), "reachable");

    let mut honest = reading("node-9", 2);
    honest.sample.volume = Volume::Int(0);
    site.store_one(&honest);
    assert_eq!(site.number(LOST), 1);
    assert_eq!(verdict(&site.host("node-9").unwrap()), "lost");
}

#[test]
fn agent_refuses_a_host_name_that_is_not_unique() {
    let site = Loopback::new();
    let check = |program_name: &str, config| {
        let mut command = Command::new(program(program_name));
        command
            .arg("--check-config")
            .arg("--config-file")
            .arg(config);
        let output = run_unchecked(command.env("OS_DEFAULT__HOST", "localhost.localdomain"));
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        (output.status.code().unwrap(), errors)
    };
    let (code, errors) = check("ceilometer-polling-ha", site.agent_config());
    assert_eq!(code, 2, "{errors}");
    assert!(errors.contains("not a valid, unique host name"), "{errors}");
    let (code, errors) = check("ceilometer-collector-ha", site.collector_config(""));
    assert_eq!(code, 0, "{errors}");
}

#[test]
fn unusable_host_keys_file_is_refused_with_the_reason() {
    let site = Loopback::new();
    let keys = site.path("host_keys");
    let config = site.collector_config(&format!("host_keys_file = {}", keys.display()));
    let check = || {
        let mut command = Command::new(program("ceilometer-collector-ha"));
        let output = run_unchecked(
            command
                .arg("--check-config")
                .arg("--config-file")
                .arg(&config),
        );
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        (output.status.code().unwrap(), errors)
    };
    let assert_refused = |expected: &str| {
        let (code, errors) = check();
        assert_eq!(code, 2, "{errors}");
        assert!(
            errors.contains("[collector] host_keys_file") && errors.contains(expected),
            "{errors}"
        );
    };
    assert_refused("failed to read");
    fs::write(&keys, "").unwrap();
    fs::set_permissions(&keys, fs::Permissions::from_mode(0o640)).unwrap();
    assert_refused("chmod 600");
    fs::set_permissions(&keys, fs::Permissions::from_mode(0o600)).unwrap();
    assert_eq!(check().0, 0);
    fs::write(&keys, "\nmaster 1 00\n").unwrap();
    assert_refused("host_keys:2");
}

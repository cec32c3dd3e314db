//! Tests the decider's `--check-config`, configuration reloads and the stop file.

use std::fs;

use nix::sys::signal::Signal;

use super::{compute_ha, configure, start, wait_for_metric};
use crate::support::fence_devices::write_script;
use crate::support::loopback::{Daemon, HOST, Loopback};
use crate::support::{run, run_unchecked, sqlite3, wait_for_value, write_private};

const PASSWORD: &str = "never-to-be-printed";

/// Writes OpenStack credentials whose `auth_url` is the test site's own address, where no Keystone is listening.
fn write_clouds(site: &Loopback) {
    let text = format!(
        "clouds:\n  one:\n    auth:\n      auth_url: http://{}:15000/v3\n      username: ha\n      \
         password: {PASSWORD}\n      project_name: service\n",
        site.ip
    );
    fs::create_dir_all(site.path("decider")).unwrap();
    write_private(&site.path("decider/clouds.yaml"), &text);
}

fn write_devices(site: &Loopback, text: &str) {
    write_private(&site.path("decider/fence_devices.yaml"), text);
}

fn dummy_device(site: &Loopback) -> String {
    let agent = site.path("fence_test");
    write_script(&agent, "#!/bin/sh\necho Status: ON\n");
    format!("hosts: {{{HOST}: {{levels: [{{agent: {agent:?}}}]}}}}")
}

#[track_caller]
fn assert_check(site: &Loopback, lines: &str, code: i32, expected: &[&str]) {
    configure(site, &site.database(), lines);
    let output = run_unchecked(&mut compute_ha(site, "decide --check-config"));
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{text}");
    for words in expected {
        assert!(text.contains(words), "no {words:?} in {text}");
    }
    assert!(!text.contains(PASSWORD), "{text}");
}

#[test]
fn check_config_validates_clouds_and_devices_files_and_skips_unrelated_options() {
    let site = Loopback::new();
    let others = "[dashboard]\ntoken_file = absent\n[compute]\nping_count = 0";
    let unconfigured = [
        "observe mode",
        "no OpenStack credentials",
        "no fence devices",
    ];
    assert_check(&site, others, 0, &unconfigured);
    for lines in ["mode = auto", "cluster_modes = east:approve"] {
        assert_check(&site, lines, 2, &["require OpenStack credentials in"]);
    }
    assert_check(&site, "grace_period = soon", 2, &["[decider] grace_period"]);
    let named = "clouds_file = absent.yaml\nfence_devices_file = missing.yaml";
    assert_check(&site, named, 2, &["absent.yaml", "missing.yaml"]);

    write_clouds(&site);
    assert_check(
        &site,
        "mode = auto",
        0,
        &["no fence devices are configured"],
    );
    assert_check(&site, "cloud = two", 2, &["[decider] clouds_file", "two"]);
    write_devices(&site, "hosts: [");
    assert_check(&site, "", 2, &["[decider] fence_devices_file"]);
    write_devices(&site, &dummy_device(&site));
    let configured = [
        "auto mode",
        "decider/clouds.yaml",
        "hosts: 1",
        "decider/stop",
    ];
    assert_check(&site, "mode = auto", 0, &configured);
}

#[test]
fn reload_applies_a_valid_configuration_and_rejects_an_invalid_one() {
    let site = Loopback::new();
    let _daemons = [site.collector(), site.agent()];
    configure(&site, &site.database(), "");
    let decider = start(&site);
    let mode = |mode| format!("decider_mode{{cluster=\"\",mode=\"{mode}\"}}");
    wait_for_metric(&site, "decider_leader", 1);
    let metrics = site.scrape(Daemon::Decider);
    for action in ["power_off", "reboot", "list_crashes", "check_rights"] {
        let series = format!("actions_total{{action=\"{action}\",result=\"refused\"}} 0");
        assert!(metrics.contains(&series), "{series} is missing");
    }

    configure(&site, &site.database(), "mode = approve");
    decider.signal(Signal::SIGHUP);
    site.wait_for_unready(Daemon::Decider, "require OpenStack credentials");
    assert_eq!(site.metric(Daemon::Decider, &mode("observe")), 1);

    write_clouds(&site);
    write_devices(&site, &dummy_device(&site));
    decider.signal(Signal::SIGHUP);
    wait_for_metric(&site, &mode("approve"), 1);
    assert_eq!(site.metric(Daemon::Decider, &mode("observe")), 0);
    decider.wait_for_log("list_services failed");
    let checks = "decider_actions_total{action=\"check_devices\",result=\"succeeded\"}";
    wait_for_metric(&site, checks, 1);
    assert_eq!(site.number("SELECT token FROM ha_lease"), 1);

    let stopped = || site.number("SELECT json_extract(status, '$.is_stopped') FROM ha_decider");
    fs::write(site.path("decider/stop"), "").unwrap();
    wait_for_metric(&site, "decider_stopped", 1);
    wait_for_value("the published stop", &1, stopped);
    fs::remove_file(site.path("decider/stop")).unwrap();
    wait_for_metric(&site, "decider_stopped", 0);
    assert!(!decider.log().contains(PASSWORD));
}

#[test]
fn the_leader_deletes_only_expired_journal_entries() {
    let site = Loopback::new();
    let _collector = site.collector();
    let insert = "INSERT INTO ha_journal (id, recorded_at, token, host, kind, message) \
         SELECT 1000 - days, now - days * 86400000000, 1, 'h', 'verdict', 'm' \
         FROM ha_clock, (SELECT 401 AS days UNION SELECT 399)";
    run(sqlite3(&site.database()).arg(insert));
    configure(&site, &site.database(), "");
    let _decider = start(&site);
    let ids = || site.number("SELECT sum(id) FROM ha_journal");
    wait_for_value("the younger entry alone", &(1000 - 399), ids);
}

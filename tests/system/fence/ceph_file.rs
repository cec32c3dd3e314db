//! Tests the parsing of Ceph clusters and Ceph fence levels in the devices file.

use ha_decider_core::StorageLevel;
use ha_fence::{Fencer, LoadError};

use super::Site;
use crate::support::{LIMIT, write_private};

const KEY: &str = "AQDs3cretS3cretS3cretS3cretS3cretS3cre==";
const CLUSTERS: &str = "ceph_clusters: {main: {mon_host: 10.0.0.1, keyring: ceph.keyring}}";
const BMC: &str = "{agent: fence_x}";

fn site() -> Site {
    let site = Site::new();
    let keyring = format!("[client.compute-ha]\r\n\tkey = {KEY}\r\n\tcaps mon = \"allow r\"\r\n");
    write_private(&site.path("ceph.keyring"), keyring);
    site
}

#[track_caller]
fn assert_problem(site: &Site, text: &str, expected: &str) {
    let Err(LoadError::Invalid { problems, .. }) = site.load(text) else {
        panic!("accepted: {text}");
    };
    assert!(
        problems.len() == 1 && problems[0].message.contains(expected),
        "{text}: {problems:?}"
    );
    assert!(!problems[0].message.contains("s3cret"));
}

fn level(site: &Site, text: &str, host: &str) -> StorageLevel {
    let fencer = Fencer::new(&site.load(text).unwrap(), [host], LIMIT);
    assert!(!format!("{fencer:?}").contains(KEY));
    let devices = fencer.devices().remove(host).unwrap();
    assert_eq!(devices.levels.len(), 1);
    devices.storage.unwrap()
}

#[test]
fn sample_file_loads_with_its_ceph_lines_uncommented() {
    let site = site();
    write_private(&site.path("bmc.password"), "hunter2");
    let sample = include_str!("../../../packaging/fence_devices.yaml");
    let text = sample.replace("\n#  ", "\n  ").replace("\n#ceph", "\nceph");
    // Verified fence levels are stored by level ID, so the IDs must not change between releases.
    assert_eq!(level(&site, &text, "compute-1").id, "ceph main #7314f8");
}

#[test]
fn ceph_level_id_depends_on_addresses_but_not_monitors() {
    let site = site();
    let id = |mon_host: &str, keys: &str| {
        let clusters = CLUSTERS.replace("10.0.0.1", mon_host);
        let text = format!("hosts: {{n: {{levels: [{BMC}, {{ceph: main, {keys}}}]}}}}\n{clusters}");
        level(&site, &text, "n").id
    };
    let first = id("10.0.0.1", "addresses: [10.1.0.1, 'fd00::1']");
    for mon_host in [
        "'[v2:10.0.0.1:3300/0,v1:10.0.0.1:6789/0] [v2:[fd00::2]:3300]'",
        "[a.example, b.example]",
    ] {
        assert_eq!(id(mon_host, "addresses: ['FD00:0::1', 10.1.0.1]"), first);
    }
    assert_ne!(id("10.0.0.1", "addresses: 10.1.0.1"), first);
}

#[test]
fn invalid_levels_are_refused() {
    let site = site();
    let many = Vec::from_iter((1..=17).map(|n| format!("10.1.0.{n}"))).join(", ");
    for (levels, expected) in [
        ("{ceph: main}, BMC", "the last one"),
        ("BMC, {ceph: main}, {ceph: main}", "the last one"),
        ("[BMC, {ceph: main}]", "a level of its own"),
        ("BMC, {ceph: other}", "an entry of ceph_clusters"),
        ("BMC, {ceph: main, address: 10.1.0.1}", "unknown key"),
        (
            "BMC, {ceph: main, addresses: 10.1.0.0/24}",
            "without a prefix length",
        ),
        ("BMC, {ceph: main, addresses: 0.0.0.0}", "IP addresses"),
        (
            &format!("BMC, {{ceph: main, addresses: [{many}]}}"),
            "up to 16",
        ),
        (
            "BMC, {ceph: main, addresses: 10.1.0.1, ignore_addresses: 10.1.0.1}",
            "in both",
        ),
    ] {
        let text = format!("{CLUSTERS}\nhosts: {{n: {{levels: [{levels}]}}}}");
        assert_problem(&site, &text.replace("BMC", BMC), expected);
    }
    let host = |name| {
        format!(
            " {name}: {{levels: [{{agent: fence_x, plug: {name}}}, {{ceph: main, addresses: 10.1.0.1}}]}}\n"
        )
    };
    let text = format!("{CLUSTERS}\nhosts:\n{}{}", host("a"), host("b"));
    assert_problem(&site, &text, "10.1.0.1 is already used by a on line 3");
}

#[test]
fn invalid_clusters_are_refused_without_quoting_the_key() {
    let site = site();
    write_private(&site.path("bare"), KEY);
    write_private(
        &site.path("two"),
        format!("[client.a]\nkey = {KEY}\n[client.b]\nkey = {KEY}\n"),
    );
    for (keys, expected) in [
        ("keyring: ceph.keyring", "needs mon_host"),
        ("mon_host: --conf, keyring: ceph.keyring", "needs mon_host"),
        ("mon_host: a", "needs keyring"),
        (
            &format!("mon_host: a, keyring: {KEY}"),
            "cannot read keyring",
        ),
        ("mon_host: a, keyring: bare", "one [client.NAME]"),
        ("mon_host: a, keyring: two", "one [client.NAME]"),
    ] {
        let hosts = format!("hosts: {{n: {{levels: [{BMC}, {{ceph: main}}]}}}}");
        assert_problem(
            &site,
            &format!("ceph_clusters: {{main: {{{keys}}}}}\n{hosts}"),
            expected,
        );
    }
}

//! Tests the parsing and validation of the devices file.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};

use ha_fence::{DevicesFile, Fencer, LoadError};

use super::Site;
use crate::support::{LIMIT, write_private};

const SAMPLE: &str = include_str!("../../../packaging/fence_devices.yaml");

fn problems(result: Result<DevicesFile, LoadError>) -> Vec<String> {
    match result {
        Err(LoadError::Invalid { problems, .. }) => {
            problems.iter().map(ToString::to_string).collect()
        }
        other => panic!("{other:?}"),
    }
}

fn level_id(device: &str) -> String {
    Site::new().fencer(device).1.remove(0)
}

#[tokio::test]
async fn sample_file_loads_with_bom_crlf_or_yaml_markers_and_passes_agent_checks() {
    let site = Site::new();
    write_private(&site.path("bmc.password"), "hunter2\r\n");
    let windows = format!("\u{feff}{}", SAMPLE.replace('\n', "\r\n"));
    for text in [SAMPLE, &windows, &format!("---\n{SAMPLE}...\n")] {
        let file = site.load(text).unwrap();
        let fencer = Fencer::new(&file, ["compute-1", "compute-2"], LIMIT);
        let devices = fencer.devices();
        // Verified fence levels are stored by level ID, so the IDs must not change between releases.
        assert_eq!(
            devices["compute-1"].levels,
            ["fence_ipmilan 192.0.2.11 #e3d344"]
        );
        let pdus = "fence_apc_snmp 192.0.2.201 plug 2 + fence_apc_snmp 192.0.2.202 plug 2 #62314c";
        assert_eq!(
            devices["compute-2"].levels,
            ["fence_redfish 192.0.2.12 #0812f2", pdus]
        );
        assert!(!devices["compute-1"].has_kdump && devices["compute-2"].has_kdump);
        assert!(!format!("{fencer:?}").contains("hunter2"));
    }
    assert_eq!(
        site.load(SAMPLE).unwrap().installation_problems().await,
        [""; 0]
    );
}

#[tokio::test]
async fn missing_programs_and_misspelt_options_are_found() {
    let text = "hosts: {n: {levels: [{agent: fence_absent}, \
                {agent: fence_ipmilan, ipaddr: bmc, lanplos: 1, ipmitool_path: /absent/ipmitool}]}}";
    let expected = [
        "/absent/ipmitool: not installed",
        "fence_absent: not installed",
        "fence_ipmilan: has no option lanplos",
    ];
    assert_eq!(
        Site::new()
            .load(text)
            .unwrap()
            .installation_problems()
            .await,
        expected
    );
}

#[test]
fn all_problems_are_reported_with_host_and_line() {
    let text = "\
templates:
  blade: {agent: fence_hpblade, missing-as-off: 0}
hosts:
  a:
    levels:
      - {template: blade, plug: 1}
      - {agent: fence_ipmilan, ip: bmc-a, method: Cycle, Action: reboot}
      - {agent: fence_kdump}
  b:
    levels:
      - {template: absent}
      - {ip: bmc-b}
      - {agent: fence_ipmilan, ip: bmc-b, cipher: 3 chassis power cycle}
      - {agent: fence_redfish, plug: 1}
      - {agent: bin/fence_x, ip: 10.0.0.010, ipport: 0}
      - {agent: fence_apc, ip: one, ipaddr: two}
      - []
    kdump: [a b]
  c:
    level: []
  A.example: {levels: [{agent: fence_dummy}]}
";
    let expected = [
        "line 2: missing_as_off is not allowed: a missing device would count as fenced",
        "line 7: host a: action is not allowed: the decider chooses the action",
        "line 7: host a: method must be onoff: a power cycle does not keep the host off",
        "line 8: host a: fence_kdump is not allowed: a kdump notice is not a fence; use the host's kdump key",
        "line 11: host b: the template is not defined under templates",
        "line 12: host b: a device needs agent, such as fence_ipmilan",
        "line 13: host b: cipher must be one word without quotes",
        "line 14: host b: fence_redfish needs ip",
        "line 14: host b: plug is not allowed with fence_redfish",
        "line 15: host b: agent must be a program name or an absolute path",
        "line 15: host b: ip must be an IP address or a DNS name; a port goes in ipport",
        "line 15: host b: ipport must be a port from 1 to 65535",
        "line 16: host b: ip is given twice",
        "line 17: host b: a level must have 1 to 8 devices",
        "line 18: host b: kdump must be true, false, or the host's IP addresses or DNS names",
        "line 19: host c: levels must be a list of 1 to 8 levels",
        "line 20: host c: unknown key; a host takes levels, kdump",
        "line 21: host A.example: already listed as a on line 4",
    ];
    assert_eq!(problems(Site::new().load(text)), expected);
}

#[test]
fn mistyped_and_injected_secrets_are_refused_without_being_quoted() {
    let site = Site::new();
    write_private(&site.path("two-lines"), "hunter2\naction=reboot\n");
    for (options, expected) in [
        (r#"password: "hunter2\naction=reboot""#, "one line"),
        (r#"password: "hunter2\raction=reboot""#, "one line"),
        (r#""hunter2\naction": reboot"#, "invalid option name"),
        ("action=hunter2: x", "invalid option name"),
        ("password_file: two-lines", "one line"),
        ("password_file: hunter2", "cannot read password_file"),
        ("password: abc,hunter2", "has no value"),
        ("password hunter2", "has no value"),
        ("password: &hunter2 ", "has no value"),
        ("password: [hunter2]", "single value"),
        ("password: *hunter2", "line 1"),
        ("password: !hunter2 x", "quote a value"),
        ("password: @hunter2", "invalid YAML"),
        ("password: \"hunter2", "invalid YAML"),
        ("passwd_script: echo hunter2", "use password_file"),
    ] {
        let text = format!("hosts: {{n: {{levels: [{{agent: fence_apc, {options}}}]}}}}");
        let error = site.load(&text).unwrap_err();
        let shown = format!("{error} {error:?}");
        assert!(shown.contains(expected), "{options}: {shown}");
        assert!(
            !shown.contains("hunter2") && !shown.contains('@'),
            "{shown}"
        );
    }
}

#[test]
fn device_listed_under_two_hosts_is_refused() {
    let site = Site::new();
    for (one, other, is_shared) in [
        (
            "fence_ipmilan, ip: BMC.",
            "fence_redfish, ipaddr: bmc, ipport: 443",
            true,
        ),
        (
            "fence_ipmilan, ip: '::1'",
            "fence_ilo4, ip: '0::1', username: x",
            true,
        ),
        (
            "fence_apc, ip: pdu, plug: '1,2'",
            "fence_apc_snmp, ip: pdu, port: 02",
            true,
        ),
        (
            "fence_redfish, ip: bmc",
            "fence_redfish, ip: bmc, systems-uri: /1",
            true,
        ),
        ("fence_aws, plug: i-1", "fence_aws, plug: i-1", true),
        (
            "fence_apc, ip: pdu, plug: 1",
            "fence_apc, ip: pdu, plug: 11",
            false,
        ),
        (
            "fence_ipmilan, ip: bmc, ipport: 6230",
            "fence_ipmilan, ip: bmc, ipport: 6231",
            false,
        ),
        (
            "fence_redfish, ip: bmc, systems_uri: /1",
            "fence_redfish, ip: bmc, systems_uri: /2",
            false,
        ),
    ] {
        let text = format!(
            "hosts:\n a: {{levels: [{{agent: {one}}}]}}\n b: {{levels: [{{agent: {other}}}]}}"
        );
        let error = site.load(&text).err().map(|error| error.to_string());
        assert_eq!(error.is_some(), is_shared, "{text}: {error:?}");
        assert!(error.is_none_or(|error| error.ends_with("already used by a on line 2")));
    }
    let outlet = "{agent: fence_apc, ip: pdu, plug: 1}";
    let twice = format!("hosts: {{a: {{levels: [[{outlet}, {outlet}]]}}}}");
    assert_eq!(problems(site.load(&twice)).len(), 1);
    site.fencer("{agent: fence_redfish, ip: bmc}, {agent: fence_ipmilan, ip: bmc}");
}

#[test]
fn level_ids_depend_only_on_the_device_address() {
    let id = level_id("{agent: fence_x, ip: pdu, plug: 1, password: a}");
    for same in [
        "{agent: /opt/fence_x, ipaddr: PDU, port: 01, passwd: b, community: c, snmp_priv_passwd: d}",
        "{plug: 1, ip: pdu, agent: fence_x, username: u, power_timeout: 9, ssl_insecure: yes}",
        "{<<: [&base {agent: fence_x, plug: 2}, {ip: pdu}], plug: 1}",
    ] {
        assert_eq!(level_id(same), id);
    }
    for other in [
        "ip: pdu2, plug: 1",
        "ip: pdu, plug: 2",
        "ip: pdu, plug: 1, switch: 2",
        "ip: pdu, plug: 1, ipport: 2",
    ] {
        assert_ne!(level_id(&format!("{{agent: fence_x, {other}}}")), id);
    }
}

#[test]
fn host_names_resolve_to_agents_unless_ambiguous() {
    let entry = |name| format!(" {name}: {{levels: [{{agent: fence_x, plug: {name}}}]}}\n");
    let entries = ["A", "b.east", "b.west", "c", "d", "e"].map(entry).concat();
    let file = Site::new().load(&format!("hosts:\n{entries}")).unwrap();
    let fencer = Fencer::new(
        &file,
        ["a.example", "b", "c.east", "c.west", "e", "f"],
        LIMIT,
    );
    assert_eq!(
        Vec::from_iter(fencer.devices().into_keys()),
        ["a.example", "e"]
    );
    assert_eq!(fencer.unmatched(), ["b.east", "b.west", "c", "d"]);
}

#[test]
fn files_that_other_users_can_access_are_refused() {
    let site = Site::new();
    write_private(&site.path("bmc.password"), "hunter2");
    site.load(SAMPLE).unwrap();
    let load = || DevicesFile::load(&site.path("fence_devices.yaml"));
    for path in ["fence_devices.yaml", "bmc.password"].map(|name| site.path(name)) {
        let chmod = |mode| fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        chown(&path, None, Some(12345)).unwrap();
        for mode in [0o604, 0o602, 0o620, 0o640] {
            chmod(mode);
            assert!(problems(load())[0].contains("other users can read or write it"));
        }
        chmod(0o400);
        chown(&path, Some(12345), None).unwrap();
        assert!(problems(load())[0].contains("another user (UID 12345)"));
        chown(&path, Some(0), None).unwrap();
        load().unwrap();
    }
}

#[test]
fn empty_and_oversized_documents_are_refused() {
    let site = Site::new();
    let mut aliases = "a0: &a0 [x, x, x, x, x, x, x, x, x]\n".to_owned();
    for level in 1..12 {
        aliases += &format!(
            "a{level}: &a{level} [{}]\n",
            format!("*a{}, ", level - 1).repeat(9)
        );
    }
    for (text, expected) in [
        ("", "hosts is missing"),
        ("hosts:\n---\nhosts:", "one YAML document"),
        ("hosts:\n\0", "not UTF-8"),
        (&aliases, "too large"),
        (
            &format!("{}{}", "[".repeat(20), "]".repeat(20)),
            "nested too deeply",
        ),
    ] {
        let error = site.load(text).unwrap_err();
        let shown = ha_support::log::Chain(&error).to_string();
        assert!(shown.contains(expected), "{shown}");
    }
}

#[test]
fn ten_thousand_hosts_share_one_template() {
    let entry = |n| format!(" n{n}: {{levels: [{{template: t, ip: bmc-{n}}}]}}\n");
    let entries: String = (0..10_000).map(entry).collect();
    let text =
        format!("templates: {{t: {{agent: fence_ipmilan, password: x}}}}\nhosts:\n{entries}");
    assert_eq!(
        Site::new().load(&text).unwrap().host_names().count(),
        10_000
    );
}

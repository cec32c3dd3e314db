//! Tests `compute-ha import-devices` with each format, and with real IPMI and Redfish simulators.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use ha_fence::DevicesFile;
use serde_json::json;

use super::Site;
use crate::decider::decide::evidence::fleet::Fleet;
use crate::support::fence_devices::{PASSWORD, Protocol, SimulatedBmc, USERNAME};
use crate::support::store::Scratch;
use crate::support::{program, run_unchecked, write_private};

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/fuzz/devices");

/// The devices that every sample with host names describes.
const EXPECTED: &str = r#"# Written by `compute-ha import-devices`.
hosts:
  "compute-1":
    levels:
      - agent: fence_ipmilan
        ip: "192.0.2.11"
        ipport: "623"
        lanplus: "true"
        password: "0123"
        username: "fencer"
  "compute-2":
    levels:
      - agent: fence_redfish
        ip: "192.0.2.12"
        password: "s3cr,t"
        systems_uri: "/redfish/v1/Systems/1"
        username: "fencer"
"#;

impl Site {
    /// Imports `source` without asking its BMCs for a cipher suite, since most addresses are made up.
    fn import(&self, source: &str, arguments: &[&str]) -> (bool, String) {
        self.import_with_search(source, &[arguments, &["--no-cipher-search"]].concat())
    }

    /// Imports `source`, and returns whether that succeeded and all that was printed.
    fn import_with_search(&self, source: &str, arguments: &[&str]) -> (bool, String) {
        write_private(&self.path("source"), source);
        let mut command = Command::new(program("compute-ha"));
        command.current_dir(self.path("")).args([
            "import-devices",
            "source",
            "--output",
            "devices.yaml",
        ]);
        let output = run_unchecked(command.args(arguments));
        (
            output.status.success(),
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
        )
    }

    fn imported(&self) -> Option<String> {
        fs::read_to_string(self.path("devices.yaml")).ok()
    }
}

pub(super) fn sample(name: &str) -> String {
    fs::read_to_string(format!("{SAMPLES}/{name}")).unwrap()
}

#[test]
fn validation_needs_no_database_and_writes_nothing() {
    let site = Site::new();
    let list = "address,username,password\n127.0.0.1,fencer,";
    let (is_success, printed) = site.import(&format!("{list}s3cret\n"), &["--validate"]);
    assert!(is_success, "{printed}");
    let (is_success, printed) = site.import(list, &["--validate"]);
    assert!(
        !is_success && printed.contains("line 2: no password"),
        "{printed}"
    );
    assert_eq!(site.imported(), None);
}

#[test]
fn validation_reports_the_chosen_columns_and_fails_without_any_bmc() {
    let site = Site::new();
    let table = "name,ip,mgmt,user,password,agent\na,198.51.100.1,192.0.2.11,fencer,s3cret,";
    let arguments = ["--validate", "--column", "address=mgmt"];
    let (is_success, printed) = site.import(table, &arguments);
    assert!(
        is_success
            && printed.contains("took ip from mgmt\n")
            && printed.contains("ignored the column ip\n"),
        "{printed}"
    );
    let (is_success, printed) = site.import(&format!("{table}fence_apc"), &arguments);
    assert!(
        !is_success && printed.contains("skipped line 2"),
        "{printed}"
    );
}

#[test]
fn every_format_gives_the_same_valid_devices_file() {
    for (name, skipped) in [
        (
            "instanceha.yaml",
            "line 15: host compute-3: not an IPMI or Redfish device",
        ),
        ("tripleo.yaml", "0 skipped"),
        (
            "cib.xml",
            "line 24: host compute-1: not an IPMI or Redfish device",
        ),
        ("inventory.yaml", "0 skipped"),
        ("inventory.json", "0 skipped"),
        ("table.csv", "0 skipped"),
    ] {
        let site = Site::new();
        let (is_success, printed) = site.import(&sample(name), &[]);
        assert!(
            is_success && printed.contains(skipped) && !printed.contains("s3cr"),
            "{name}: {printed}"
        );
        assert_eq!(site.imported().unwrap(), EXPECTED, "{name}");
        DevicesFile::load(&site.path("devices.yaml")).unwrap();
        assert_eq!(
            fs::metadata(site.path("devices.yaml"))
                .unwrap()
                .permissions()
                .mode()
                & 0o027,
            0
        );
    }
}

#[test]
fn spreadsheet_forms_of_a_table_give_the_same_devices() {
    let table = "\u{feff}Our BMCs\r\n\r\nHost Name;BMC Address;Port;Login;Password;\r\n\
                 compute-1; 192.0.2.11 ;623;fencer;0123;\r\n;;;;;\r\n\
                 compute-2;https://192.0.2.12/redfish/v1/Systems/1/;;fencer;s3cr,t;\r\n";
    let padded = sample("table.csv")
        .replace(',', ", ")
        .replace("s3cr, t", "s3cr,t");
    for table in [table, &padded, &format!("```\n{padded}# The end\n```\n")] {
        let site = Site::new();
        let (is_success, printed) = site.import(table, &[]);
        assert!(is_success, "{printed}");
        assert_eq!(site.imported().unwrap(), EXPECTED);
    }
}

#[test]
fn invalid_input_is_named_without_its_secret_and_writes_nothing() {
    let table = |rows: &str| format!("host,address,username,password\n{rows}\n");
    let variables = |password: &str| {
        format!("n: {{ipmi_address: a, ipmi_username: u, ipmi_password: {password}}}")
    };
    for (source, cause) in [
        (String::new(), "found 0 devices"),
        (
            table("a,192.0.2.1,u,s3cr,t"),
            "line 2: more cells than the header",
        ),
        (
            table("a,192.0.2.1,u,\"s3cr"),
            "line 2: a quote is not closed",
        ),
        (
            table("a,192.0.2.1,u,s3cr "),
            "line 2: the password begins or ends with a space",
        ),
        (table("a,192.0.2.1,u,"), "line 2: host a: no password"),
        (table("a,192.0.2.010,u,s3cr"), "line 2: host a: ip must be"),
        (
            table("a,https://u:s3cr@192.0.2.1,u,p"),
            "line 2: host a: the address must be",
        ),
        (
            table("a,192.0.2.1,u,s3cr\nb,192.0.2.1:623,u,s3cr"),
            "already used by a on line 2",
        ),
        ("a 192.0.2.1 u s3cr".to_owned(), "a table needs a header"),
        (variables("null"), "host n: no password"),
        (variables("'{{ s3cr }}'"), "ipmi_password is a template"),
        (
            variables("{__ansible_vault: s3cr}"),
            "ipmi_password is encrypted with Ansible Vault",
        ),
        ("<cib password='s3cr".to_owned(), "invalid XML"),
        (
            sample("cib.xml").replace("\"delay\"", "\"missing_as_off\""),
            "missing_as_off is not allowed",
        ),
    ] {
        let site = Site::new();
        let (is_success, printed) = site.import(&source, &[]);
        assert!(
            !is_success && printed.contains(cause) && !printed.contains("s3cr"),
            "{source}: {printed}"
        );
        assert_eq!(site.imported(), None);
    }
    let (is_success, printed) = Site::new().import(&sample("table.csv"), &["--option", "Passwd=x"]);
    assert!(
        !is_success && printed.contains("use --password-file"),
        "{printed}"
    );
}

#[test]
fn existing_devices_file_is_replaced_only_on_request() {
    let (site, table) = (Site::new(), sample("table.csv"));
    assert!(
        site.import(&table, &["--dry-run"])
            .1
            .contains("would write")
    );
    assert_eq!(site.imported(), None);
    assert!(site.import(&table, &[]).1.contains("wrote devices.yaml"));
    assert!(
        site.import(&table, &[])
            .1
            .contains("unchanged devices.yaml")
    );
    let other = table.replace("0123", "4567");
    let (is_success, printed) = site.import(&other, &[]);
    assert!(
        !is_success && printed.contains("use --replace"),
        "{printed}"
    );
    assert_eq!(site.imported().unwrap(), EXPECTED);
    assert!(site.import(&other, &["--replace"]).0);
    assert_eq!(site.imported().unwrap(), EXPECTED.replace("0123", "4567"));
}

#[test]
fn a_bmcs_cipher_suite_is_found_and_kept_while_the_bmc_does_not_answer() {
    let bmc = SimulatedBmc::start(Protocol::Ipmi, &uuid(0));
    let port = bmc.port();
    let list = |password| {
        format!("host,address,username,password\nn1,127.0.0.1:{port},{USERNAME},{password}\n")
    };
    let site = Site::new();
    for (password, words, has_cipher) in [
        ("wrong", "answers with neither cipher suite", false),
        (PASSWORD, "accepts cipher suite 3", true),
        ("wrong", "keeps cipher suite 3", true),
    ] {
        let (is_success, printed) = site.import_with_search(&list(password), &["--replace"]);
        assert!(is_success && printed.contains(words), "{printed}");
        assert_eq!(
            site.imported().unwrap().contains("cipher: \"3\""),
            has_cipher
        );
    }
}

fn uuid(number: usize) -> String {
    format!("4c4c4544-0042-3510-8052-b4c04f56440{number}")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn addresses_are_matched_to_hosts_by_system_uuid_without_switching() {
    let mut fleet = Fleet::new(Scratch::sqlite(), "").await;
    for (name, number) in [
        ("ipmi", 0),
        ("redfish", 1),
        ("twin-a", 3),
        ("twin-b", 3),
        ("claimed", 4),
    ] {
        fleet.node(name).set(
            "compute.host",
            name,
            1.0,
            json!({"system_uuid": uuid(number)}),
        );
    }
    fleet.run(1).await;
    let protocol = |number| {
        if number == 1 {
            Protocol::Redfish
        } else {
            Protocol::Ipmi
        }
    };
    let bmcs =
        [0, 1, 2, 3, 4, 4].map(|number| SimulatedBmc::start(protocol(number), &uuid(number)));
    let scheme = |index| if index == 1 { "https://" } else { "" };
    let lines = bmcs
        .iter()
        .enumerate()
        .map(|(index, bmc)| format!("{}127.0.0.1:{}\n", scheme(index), bmc.port()));
    let (site, source) = (Site::new(), String::from_iter(lines));
    write_private(
        &site.path("conf"),
        format!("[database]\nconnection = {}\n", fleet.scratch.url.expose()),
    );
    let import = |password: &str| {
        write_private(&site.path("password"), format!("{password}\n"));
        let line = format!(
            "--config-file conf --username {USERNAME} --password-file password --option cipher=3 --option ssl_insecure=true"
        );
        site.import(&source, &Vec::from_iter(line.split(' ')))
    };

    let (is_success, printed) = import("hunter2");
    assert!(
        !is_success && printed.contains("refused the login") && !printed.contains("hunter2"),
        "{printed}"
    );
    assert_eq!(site.imported(), None);

    let (is_success, printed) = import(PASSWORD);
    assert!(is_success, "{printed}");
    for expected in [
        format!("ipmi: fence_ipmilan 127.0.0.1 port {}\n", bmcs[0].port()),
        format!("redfish: fence_redfish 127.0.0.1 port {}\n", bmcs[1].port()),
        format!(
            "port {}: no agent has reported its system UUID",
            bmcs[2].port()
        ),
        format!(
            "port {}: twin-a and twin-b both have its system UUID",
            bmcs[3].port()
        ),
        format!(
            "port {}: another address also reports the system UUID of claimed",
            bmcs[5].port()
        ),
        "2 BMCs, 4 skipped".to_owned(),
    ] {
        assert!(printed.contains(&expected), "{expected}: {printed}");
    }
    let file = DevicesFile::load(&site.path("devices.yaml")).unwrap();
    assert_eq!(Vec::from_iter(file.host_names()), ["ipmi", "redfish"]);
    assert!(
        bmcs.iter()
            .all(|bmc| bmc.off_commands() + bmc.on_commands() == 0)
    );
}

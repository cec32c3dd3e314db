//! Tests how the import reads other tools' exports, and what it reports about them.

use ha_fence::Import;

use super::Site;
use super::import::sample;

const DEFAULT_PASSWORD: &str = "from-the-file";

/// The options of an IPMI device that has the default login.
const DEFAULTS: &str = "lanplus=true password=from-the-file username=default";

struct Outcome {
    /// Each level as `HOST: AGENT OPTION=VALUE ...`, in the file's order.
    levels: Vec<String>,
    report: String,
}

/// Imports with a default login. `columns` has the values of `--column`.
fn try_import(source: impl Into<Vec<u8>>, columns: &[(&str, &str)]) -> Result<Outcome, String> {
    let owned = |pairs: &[(&str, &str)]| {
        Vec::from_iter(pairs.iter().map(|it| (it.0.to_owned(), it.1.to_owned())))
    };
    let defaults = owned(&[("username", "default"), ("password", DEFAULT_PASSWORD)]);
    let joined = |problems: Vec<_>| String::from_iter(problems.iter().map(|it| format!("{it}\n")));
    let import = Import::parse(source.into(), &defaults, &owned(columns)).map_err(joined)?;
    let account = import.account().join("\n");
    let imported = import.finish().map_err(joined)?;
    Site::new().load(&imported.text).unwrap();
    let (mut levels, mut host) = (Vec::<String>::new(), String::new());
    for line in imported.text.lines().skip(2) {
        let word = line
            .trim_start_matches([' ', '-'])
            .replacen(": ", "=", 1)
            .replace('"', "");
        match line.len() - line.trim_start().len() {
            2 => host = word,
            4 => {}
            6 => levels.push(format!(
                "{host} {}",
                word.trim_start_matches("agent=fence_")
            )),
            _ => *levels.last_mut().unwrap() += &format!(" {word}"),
        }
    }
    let report = format!("{account}\n{}", joined(imported.skipped));
    assert!(!report.contains(DEFAULT_PASSWORD), "{report}");
    Ok(Outcome { levels, report })
}

#[track_caller]
fn import(source: &str) -> Outcome {
    try_import(source, &[]).unwrap()
}

#[track_caller]
fn assert_refused(source: &str, cause: &str) {
    let error = try_import(source, &[])
        .err()
        .unwrap_or_else(|| panic!("accepted, despite: {cause}"));
    assert!(
        error.contains(cause) && !error.contains("s3cr"),
        "{cause}: {error}"
    );
}

impl Outcome {
    #[track_caller]
    fn reports(&self, texts: &[&str]) -> &Self {
        for text in texts {
            assert!(self.report.contains(text), "{text}: {}", self.report);
        }
        self
    }

    /// Asserts the host and the address of each level.
    #[track_caller]
    fn has(&self, expected: &[&str]) -> &Self {
        let short = self.levels.iter().map(|level| {
            let addresses = level.split(' ').filter_map(|it| it.strip_prefix("ip="));
            Vec::from_iter(level.split(' ').take(1).chain(addresses)).join(" ")
        });
        assert_eq!(Vec::from_iter(short), expected, "{}", self.report);
        self
    }
}

const TWO_NODES: [&str; 2] = ["node-1: 192.0.2.11", "node-2: 192.0.2.12"];

#[test]
fn the_column_of_the_bmc_wins_over_that_of_the_host() {
    import(&sample("ilo.csv")).has(&TWO_NODES).reports(&[
        "took host from hostname",
        "took ip from iLOIP",
        "took password from --password-file",
        "ignored the column ip",
    ]);
    for title in [
        "iDRAC IP",
        "IP (BMC)",
        "ipmi_address",
        "OOB IP",
        "cf_bmc_ip",
        "iLO5 Address",
        "\"BMC\nIP\"",
    ] {
        let table = format!(
            "Name,IP Address,User,{title},BMC User\na,198.51.100.1/24,root,192.0.2.11,own\n"
        );
        let expected = "a: ipmilan ip=192.0.2.11 lanplus=true password=from-the-file username=own";
        assert_eq!(import(&table).levels, [expected], "{title}");
    }
    let redfish = import("host,redfish_address\na,192.0.2.11\n");
    assert!(redfish.levels[0].starts_with("a: redfish"));
}

#[test]
fn tables_with_two_readings_are_refused_until_a_column_is_chosen() {
    for (header, remedy, choice) in [
        (
            "name,ip,mgmt_ip",
            "--column address=ip or --column address=mgmt_ip",
            "mgmt_ip",
        ),
        ("name,ip,带外", "--column address=带外", "带外"),
        ("name,address,iLO", "--column address=iLO", "ilo"),
        ("name,BMC IP,iLO IP", "--column 'address=iLO IP'", "iLO IP"),
        ("name,first,second", "--column address=TITLE", "second"),
    ] {
        let table = format!("{header}\na,198.51.100.1,192.0.2.11\n");
        assert_refused(&table, remedy);
        try_import(table, &[("address", choice)])
            .unwrap()
            .has(&["a: 192.0.2.11"]);
    }
    assert_refused(
        "Name,IP Address\na,198.51.100.1/24\n",
        "export the column OOB IP",
    );
    assert_refused("host,name,address\na,b,192.0.2.11\n", "--column host=name");
    assert_refused(
        "host,ip,ip\na,192.0.2.1,192.0.2.2\n",
        "rename or remove one",
    );
    let outlets = "host,bmc_ip,pdu,port\na,192.0.2.11,192.0.2.200,3\n";
    assert_refused(outlets, "ignore it with --column port=");
    let levels = try_import(outlets, &[("port", "")]).unwrap().levels;
    assert_eq!(levels, [format!("a: ipmilan ip=192.0.2.11 {DEFAULTS}")]);
    let misspelt = try_import(outlets, &[("host", "server")]).err().unwrap();
    assert!(misspelt.contains("no column \"server\""), "{misspelt}");
    import("host,address,host_ip\na,192.0.2.11,198.51.100.1\n")
        .has(&["a: 192.0.2.11"])
        .reports(&["ignored the column host_ip"]);
}

#[test]
fn netbox_exports_are_imported_without_prefix_lengths_and_other_equipment() {
    let export = sample("netbox.csv") + "panel 1/2,Active,North,R1,Patching,P24,\n";
    import(&export)
        .has(&TWO_NODES)
        .reports(&["line 4: no BMC address"]);
    import("name,oob_ip\na,2001:db8::11/64\n").has(&["a: 2001:db8::11"]);
    assert_refused("192.0.2.0/24\n", "denote a network");
}

#[test]
fn quoted_cells_may_have_line_breaks_and_quotes() {
    import(&sample("line-break.csv")).has(&TWO_NODES);
    let table = "host,notes,address,password\r\na,\"x\r\n# y, \"\"z\"\"\",192.0.2.11,\"p,\"\"q\"\r\nb,19\" rack,";
    let levels = import(&format!("{table}192.0.2.12,\n")).levels;
    assert!(
        levels[0].contains("password=p,\\q ") && levels.len() == 2,
        "{levels:?}"
    );
    assert_refused(
        &format!("{table}192.0.2.012,\n"),
        "line 4: host b: ip must be",
    );
    assert_refused(
        "address,password\n192.0.2.1,\"s3cr\nt\"\n",
        "password has a line break",
    );
    assert_refused(
        "address,password\n192.0.2.1,\"s3cr\"t\n",
        "a quote is not closed",
    );
}

#[test]
fn tables_from_windows_are_decoded() {
    let text = "\u{feff}host\taddress\r\na\t192.0.2.11\r\n".encode_utf16();
    let utf16 = Vec::from_iter(text.flat_map(u16::to_le_bytes));
    try_import(utf16, &[]).unwrap().has(&["a: 192.0.2.11"]);
    let latin1 = |title: &str| {
        [
            b"host;address;",
            title.as_bytes(),
            b"\na;192.0.2.11;K\xf6ln\n",
        ]
        .concat()
    };
    try_import(latin1("site"), &[])
        .unwrap()
        .has(&["a: 192.0.2.11"]);
    let error = try_import(latin1("password"), &[]).err().unwrap();
    assert!(error.contains("password must be text in UTF-8"), "{error}");
    assert_refused("PK\u{3}\u{4}\0", "save a workbook as CSV");
}

#[test]
fn values_that_a_spreadsheet_rewrote_are_refused() {
    for cipher in ["1.7E+01", "1.7", "017", "18", "-1", "AES"] {
        let table = format!("address,cipher\n192.0.2.1,{cipher}\n");
        assert_refused(&table, "cipher must be a whole number from 0 to 17");
    }
    assert!(import("host,address,cipher\na,192.0.2.1,17\n").levels[0].contains("cipher=17"));
    for password in ["1.23457E+11", "#NAME?"] {
        assert_refused(
            &format!("address,password\n192.0.2.1,{password}\n"),
            "format its column as text",
        );
    }
    assert_refused(
        "address,port\n192.0.2.1:623,624\n",
        "different values for ipport",
    );
    assert_refused("address,agent\n192.0.2.1,ipmi.\n", "the agent must be");
}

#[test]
fn nodes_of_bifrost_ironic_and_tripleo_keep_their_names() {
    import(&sample("bifrost.yaml"))
        .has(&TWO_NODES)
        .reports(&["took host from name"]);
    for source in [
        "a: {driver_info: {power: {ipmi_address: 192.0.2.11}}}",
        "servers: {a: {bmc: {ipmi_address: 192.0.2.11}}}",
        "all: {hosts: {a: {driver_info: {ipmi_address: 192.0.2.11}}}}",
        r#"{"nodes": [{"name": "a", "driver_info": {"ipmi_address": "192.0.2.11"}}]}"#,
        r#"[{"Name": "a", "Driver Info": {"ipmi_address": "192.0.2.11", "ipmi_password": "******"}}]"#,
    ] {
        assert_eq!(
            import(source).levels,
            [format!("a: ipmilan ip=192.0.2.11 {DEFAULTS}")],
            "{source}"
        );
    }
    import(&sample("instackenv.json")).has(&["a: 192.0.2.11", "b: 192.0.2.12"]);
    let with_ssh = r#"{"nodes": [{"name": "a", "pm_type": "ipmi", "pm_addr": "192.0.2.11"},
        {"name": "b", "pm_type": "pxe_ssh", "pm_addr": "192.0.2.12"}]}"#;
    import(with_ssh)
        .has(&["a: 192.0.2.11"])
        .reports(&["host b: pm_type is for neither IPMI nor Redfish"]);
    import(r#"{"nodes": [{"name": "a", "pm_type": "IPMI", "pm_addr": "192.0.2.11"}]}"#)
        .has(&["a: 192.0.2.11"]);
    let nested = "a: {x: {ipmi_address: 192.0.2.1}}\nb: {x: {ipmi_address: 192.0.2.2}}";
    assert_refused(nested, "line 1 has the same key or name");
}

#[test]
fn ironic_parameters_reach_the_agent_or_are_named() {
    let node = |keys: &str| format!("a: {{ipmi_address: 192.0.2.11, {keys}}}");
    let levels = import(&node(
        "ipmi_priv_level: OPERATOR, ipmi_protocol_version: '1.5', ipmi_hex_kg_key: 0a",
    ))
    .levels;
    let options =
        "hexadecimal_kg=0a ip=192.0.2.11 lanplus=false password=from-the-file privlvl=operator";
    assert_eq!(levels, [format!("a: ipmilan {options} username=default")]);
    let both = "redfish_address: 192.0.2.12, redfish_verify_ca: false";
    import(&node(both))
        .has(&["a: 192.0.2.11"])
        .reports(&["ignored redfish_address; --option agent=redfish"]);
    let redfish = import(&node(&format!("{both}, driver: redfish")));
    assert!(redfish.has(&["a: 192.0.2.12"]).levels[0].contains("ssl_insecure=true"));
}

#[test]
fn a_bridged_blade_is_never_imported_as_its_enclosure() {
    let blade = sample("blades.yaml");
    assert!(import(&blade).levels[0].contains("target=0x82"));
    for other in [blade.replace("single", "dual"), blade.replace("'0'", "'7'")] {
        import(&other)
            .has(&[])
            .reports(&["only single ipmi_bridging on channel 0"]);
    }
    let unbridged = import(&blade.replace("single", "no"));
    assert!(!unbridged.reports(&["ignored ipmi_target_address"]).levels[0].contains("target"));
    assert_refused(
        &blade.replace("ipmi_bridging", "x"),
        "without ipmi_bridging",
    );
    assert_refused(
        &blade.replace("single", "yes"),
        "must be single, dual or no",
    );
    let table = "host,ipmi_address,ipmi_bridging,ipmi_target_address\na,192.0.2.10,single,0x82\nb,192.0.2.10,single,";
    assert!(import(&format!("{table}0x84")).levels[1].contains("target=0x84"));
    assert_refused(&format!("{table}0x82"), "already used by a");
}

#[test]
fn group_variables_have_the_precedence_that_ansible_gives_them() {
    let outcome = import(&sample("groups.yaml"));
    outcome.reports(&[
        "ignored ipmi_terminal_port",
        "1 host without ipmi_address or redfish_address: control",
    ]);
    let expected = [
        "a: ipmilan ip=192.0.2.11 lanplus=true password=compute username=own",
        "b: ipmilan ip=192.0.2.12 ipport=6230 lanplus=true password=dell username=own",
    ];
    assert_eq!(outcome.levels, expected);
    let siblings = "x: {hosts: {a: {ipmi_address: bmc}}, vars: {ipmi_port: 1}}\ny: {hosts: {a: }, vars: {ipmi_port: 2}}";
    assert!(import(siblings).levels[0].contains("ipport=2"));
    let preferred = siblings.replace("port: 1", "port: 1, ansible_group_priority: 2");
    assert!(import(&preferred).levels[0].contains("ipport=1"));
    for (source, cause) in [
        (
            "x: {children: {y: {children: {x: {hosts: {a: }}}}}}",
            "among its own children",
        ),
        ("hosts: {'n[1:3]': {ipmi_address: bmc}}", "a range of hosts"),
        (
            "a:\n ipmi_address: x\n ipmi_address: y",
            "also given on line 2",
        ),
        (
            "a: {ipmi_address: '{{ s3cr }}'}",
            "ipmi_address is a template",
        ),
        (
            "hosts:\n a:\n  ipmi_address:\u{a0}x",
            "line 3 has a no-break space",
        ),
        ("hosts: {a: {bmc_address: x}}", "ignored bmc_address"),
        (
            "hosts: {a: {ipmi_address: !vault s3cr}}",
            "ipmi_address has a YAML tag",
        ),
        (
            "a:\n ipmi_address: x\n ipmi_password: !s3cr",
            "quote a value that starts with !",
        ),
        (
            "{\"results\": [{\"name\": \"a\"}]}",
            "no mapping has the key ipmi_address",
        ),
        (
            "// Rack 1\n{\n\"hosts\": {\n\"a\": {}}}",
            "line 1: JSON has no comments",
        ),
    ] {
        assert_refused(source, cause);
    }
}

#[test]
fn a_placeholder_is_never_written_as_a_password() {
    let cib = sample("cib-secret.xml");
    for source in [
        cib.clone(),
        cib.replace("lrm://", "*****"),
        cib.replace("\"password\"", "\"passwd_script\""),
    ] {
        let outcome = import(&source);
        outcome
            .has(&TWO_NODES)
            .reports(&["so --password-file is used (2 devices"]);
        assert!(
            outcome
                .levels
                .iter()
                .all(|it| it.contains(DEFAULT_PASSWORD))
        );
        let problems = Import::parse(source.into(), &[], &[]).err().unwrap();
        assert!(problems[0].message.ends_with("use --password-file"));
    }
    assert_refused(
        &cib.replace("192.0.2.11", "lrm://"),
        "ip is kept outside the CIB",
    );
}

#[test]
fn levels_follow_the_topology_of_a_cib() {
    let cib = sample("cib-topology.xml");
    let ordered = [
        "node-1: 192.0.2.11",
        "node-1: 198.51.100.11",
        "node-2: 192.0.2.12",
        "node-2: 198.51.100.12",
    ];
    import(&cib)
        .has(&ordered)
        .reports(&["took the level from fencing-topology", "ignored method"]);
    import(&cib.replace("name=\"pcmk_host_list\"", "name=\"pcmk_x\"")).has(&ordered);
    import(&cib.replace(" target=", " target-pattern="))
        .has(&ordered)
        .reports(&["target-pattern"]);
    import(&cib.replace(
        "index=\"2\" target=\"node-1\"",
        "index=\"1\" target=\"node-1\"",
    ))
    .has(&["node-1: 198.51.100.11 192.0.2.11", ordered[2], ordered[3]]);
    import(&cib.replace("devices=\"node-1-shared\"", "devices=\"kdump\""))
        .has(&[ordered[0], ordered[2], ordered[3]])
        .reports(&["host node-1: the host's fencing-topology does not use this device"]);
}

#[test]
fn templates_references_and_host_maps_of_a_cib_are_resolved() {
    let cib = sample("cib-shared.xml");
    let outcome = import(&cib);
    outcome
        .has(&["a: 192.0.2.11", "b: 192.0.2.12", "c: 192.0.2.13"])
        .reports(&["the resource is disabled"]);
    assert!(
        outcome
            .levels
            .iter()
            .all(|it| it.ends_with("password=shared username=own"))
    );
    import(&cib.replace("score=\"5\">", "><rule/>")).reports(&["rules choose its parameters"]);
    assert_refused(
        &cib.replace("a a.example.org", "a,e"),
        "one BMC is given several hosts",
    );
    assert_refused(
        &cib.replace("id-ref=\"login\"", "id-ref=\"x\""),
        "id-ref is not in the file",
    );
}

#[test]
fn levels_of_tripleo_are_ordered_by_number() {
    let config = sample("tripleo-levels.yaml");
    import(&config)
        .has(&TWO_NODES)
        .reports(&["not an IPMI or Redfish device (fence_apc_snmp)"]);
    let level =
        |ip: &str| format!("[{{agent: fence_ipmilan, params: {{ip: {ip}, pcmk_host_list: a}}}}]");
    let config = format!(
        "FencingConfig: {{devices: {{level10: {}, level2: {}}}}}",
        level("x"),
        level("y")
    );
    import(&config).has(&["a: y", "a: x"]);
    assert_refused(&config.replace("level2", "second"), "level1, level2");
}

#[test]
fn the_fencing_config_of_a_kubernetes_secret_is_unpacked() {
    import(&sample("secret.yaml"))
        .has(&TWO_NODES)
        .reports(&["the key fencing.yaml of a Kubernetes Secret"]);
    let encoded = sample("secret-data.yaml");
    assert_eq!(
        import(&encoded).levels,
        import(&sample("instanceha.yaml")).levels
    );
    let both = sample("secret.yaml") + "data: {fencing.yaml: RmVuY2luZ0NvbmZpZzoge30=}\n";
    import(&both).has(&TWO_NODES);
    assert_refused(
        &sample("secret.yaml").replace("stringData", "data"),
        "is not Base64",
    );
    assert_refused(
        "apiVersion: v1\nkind: Secret\n",
        "no Secret with InstanceHA's FencingConfig",
    );
    assert_refused(
        &format!("{encoded}---\n{encoded}"),
        "also has a FencingConfig",
    );
}

#[test]
fn limits_stop_the_import_where_they_are_exceeded() {
    // The unclosed quote would be the error if the rest of the file were read.
    let rows = format!("host,address\n{}\"", "a,\n".repeat(20_001));
    assert_refused(&rows, "line 20002: more than 20000 devices");
    let list = format!("hosts:\n{}", "- a\n".repeat(50_001));
    assert_refused(&list, "line 50002: a list or mapping has more than 50000");
    let devices = "<primitive class='stonith'/>".repeat(20_001);
    assert_refused(&format!("<cib>{devices}</cib>"), "more than 20000 devices");
    import(&format!(
        "host,address\na,192.0.2.11\n{}",
        ",\r\n".repeat(1 << 20)
    ))
    .has(&["a: 192.0.2.11"]);
    assert_refused(
        &"<a b='/>'><!-- </a> -->".repeat(100_000),
        "too many nested elements",
    );
    let levels = String::from_iter((1..=9).map(|it| format!("a,192.0.2.{it}\n")));
    assert_refused(
        &format!("host,address\n{levels}"),
        "more than 8 BMCs have this host",
    );
}

#[test]
fn power_columns_are_imported_only_as_a_set_and_only_for_bmcs() {
    let beaker = "fqdn,ip,power_address,power_user,power_password,power_id,power_type\n\
                  a,198.51.100.1,192.0.2.11,fencer,s3cret,,ipmilan\n\
                  b,198.51.100.2,192.0.2.200,apc,s3cret,4,apc_snmp\n";
    let outcome = import(beaker);
    let expected = "a: ipmilan ip=192.0.2.11 lanplus=true password=s3cret username=fencer";
    assert_eq!(outcome.levels, [expected]);
    outcome.reports(&["not an IPMI or Redfish device"]);

    let beside_a_bmc =
        "host,bmc_ip,power_address,power_user,power_type\na,192.0.2.11,192.0.2.200,apc,AC\n";
    let expected = format!("a: ipmilan ip=192.0.2.11 {DEFAULTS}");
    assert_eq!(import(beside_a_bmc).levels, [expected]);
}

#[test]
fn port_column_with_implausible_values_needs_a_choice() {
    let xcat = "#node,bmc,bmcport\na,192.0.2.11,1\n";
    assert_refused(xcat, "ignore it with --column port=");
    let ignored = try_import(xcat, &[("port", "")]).unwrap();
    assert_eq!(
        ignored.levels,
        [format!("a: ipmilan ip=192.0.2.11 {DEFAULTS}")]
    );
    let chosen = try_import(xcat, &[("port", "bmcport")]).unwrap();
    assert!(
        chosen.levels[0].contains(" ipport=1 "),
        "{:?}",
        chosen.levels
    );
}

#[test]
fn whole_numbers_with_a_spreadsheets_decimals_are_accepted() {
    let outcome = import("host;address;port;cipher;password\na;192.0.2.11;6230,00;17.0;12.0\n");
    let expected = "a: ipmilan cipher=17 ip=192.0.2.11 ipport=6230 lanplus=true password=12.0 username=default";
    let sorted = |level: &str| {
        let mut words: Vec<String> = level.split(' ').map(str::to_owned).collect();
        words.sort();
        words
    };
    assert_eq!(sorted(&outcome.levels[0]), sorted(expected));
    assert_refused("host,address,cipher\na,192.0.2.11,17.5\n", "cipher");
}

#[test]
fn refusal_lists_the_columns_but_never_a_row() {
    let table = "name,controller,secret\na,192.0.2.11,s3cret\n";
    let found = r#"found the columns "name", "controller", "secret""#;
    assert_refused(table, found);
    let misspelt = try_import(table, &[("address", "controler")])
        .err()
        .unwrap();
    assert!(misspelt.contains(found), "{misspelt}");
    assert_refused("a,bmc-a,user,s3cret\n", "expected one BMC address");
    assert_refused("node,192.0.2.11,s3cret\n", "expected one BMC address");
}

#[test]
fn tripleo_nodes_with_a_vendor_driver_are_fenced_over_ipmi() {
    for driver in ["pxe_ilo", "ilo5", "idrac", "pxe_drac"] {
        let node = format!(r#"{{"name": "a", "pm_type": "{driver}", "pm_addr": "192.0.2.11"}}"#);
        let levels = import(&format!(r#"{{"nodes": [{node}]}}"#)).levels;
        assert_eq!(
            levels,
            [format!("a: ipmilan ip=192.0.2.11 {DEFAULTS}")],
            "{driver}"
        );
    }
}

#[test]
fn an_ansible_host_may_have_its_ssh_port() {
    let hosts = "node-1:2222: {ipmi_address: 192.0.2.11}\n    node-2: {ipmi_address: 192.0.2.12}";
    import(&format!("compute:\n  hosts:\n    {hosts}\n")).has(&TWO_NODES);
}

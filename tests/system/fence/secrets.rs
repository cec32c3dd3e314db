//! Tests that a device's secrets reach it through the real agents and tools, without being anyone's argument.

use std::fs;
use std::process::Command;

use ha_decider_core::Power;

use super::Site;
use crate::support::fence_devices::{PASSWORD, Protocol, SimulatedBmc, free_udp_port};
use crate::support::process::Process;

const UUID: &str = "4c4c4544-0042-3510-8052-b4c04f564433";
/// The state of the first outlet of an APC MasterSwitch, which the agent assumes for an unknown model.
const OUTLET: &str = ".1.3.6.1.4.1.318.1.1.4.4.2.1.3.1";

/// Returns the device option that makes the agent run this tool through a script, which records its arguments.
fn recorded(site: &Site, tool: &str) -> String {
    let script = site.script(
        tool,
        &format!("echo \"$@\" >>arguments; exec {tool} \"$@\""),
    );
    format!("{tool}_path: {script}")
}

fn bmc_with_key(key: &str) -> SimulatedBmc {
    let add_key = format!(r#"sed -i 's/^endlan/bmc_key {key:0<32}\n&/' "$3"; exec "$0" "$@""#);
    SimulatedBmc::start_with(Protocol::Ipmi, UUID, |program| {
        let mut command = Command::new("sh");
        command.args(["-c", &add_key]).arg(program);
        command
    })
}

/// Switches the host off with this Kg key, and returns ipmitool's arguments.
async fn fence_with_key(bmc: &SimulatedBmc, key: &str) -> Result<String, String> {
    let site = Site::new();
    let options = format!(
        "power_wait: 0, hexadecimal_kg: '{key}', {}",
        recorded(&site, "ipmitool")
    );
    let (fencer, ids) = site.fencer(&format!("{{<<: {}, {options}}}", bmc.device()));
    let check = fencer.check("n").await.unwrap().remove(0);
    check.power?;
    assert_eq!(check.system_uuid.as_deref(), Some(UUID));
    assert_eq!(fencer.power_off("n", &ids[0]).await, Ok(Power::On));
    Ok(fs::read_to_string(site.path("arguments")).unwrap())
}

#[tokio::test]
async fn the_ipmi_password_and_key_are_no_arguments() {
    let key = "FF0a27225c80c3a9240d41424344450000000000";
    let bmc = bmc_with_key(&key[..32]);
    assert!(fence_with_key(&bmc, "4142").await.is_err());
    let arguments = fence_with_key(&bmc, key).await.unwrap();
    assert!(!bmc.is_on());
    assert!(
        !arguments.contains(PASSWORD) && !arguments.contains("ABCD"),
        "{arguments}"
    );
    assert!(!arguments.contains(&key[..8]), "{arguments}");
}

#[tokio::test]
async fn a_key_with_a_zero_byte_inside_still_works() {
    let bmc = bmc_with_key("410042");
    fence_with_key(&bmc, "410042").await.unwrap();
    assert!(!bmc.is_on());
}

#[tokio::test]
async fn snmp_secrets_are_no_arguments() {
    let (site, port) = (Site::new(), free_udp_port());
    let settings = format!(
        r#"
        override -rw {OUTLET} integer 1
        rwcommunity "s3cret #1" 127.0.0.1
        createUser ha SHA "s3cret \"a\" $x" AES "s3cret\\b's"
        rwuser ha priv
        "#
    );
    fs::write(site.path("snmpd.conf"), settings).unwrap();
    let mut snmpd = Command::new("/usr/sbin/snmpd");
    snmpd
        .args(["-f", "-Le", "-m", "", "-I", "-smux", "-C", "-c"])
        .arg(site.path("snmpd.conf"));
    snmpd
        .arg(format!("udp:127.0.0.1:{port}"))
        .env("SNMP_PERSISTENT_DIR", site.path("state"));
    let snmpd = Process::start(&mut snmpd, &site.path("snmpd.log"));
    snmpd.wait_for_log("NET-SNMP version");

    let tools = ["snmpget", "snmpset", "snmpwalk"].map(|tool| recorded(&site, tool));
    let pdu = |login: &str| {
        let tools = tools.join(", ");
        site.fencer(&format!(
            "{{agent: fence_apc_snmp, ip: 127.0.0.1, ipport: {port}, plug: 1, power_wait: 0, {tools}, {login}}}"
        ))
    };
    let version_3 = r#"snmp_version: 3, username: ha, snmp_auth_prot: SHA, snmp_priv_prot: AES,
        password: 's3cret "a" $x', snmp_priv_passwd: 's3cret\b''s'"#;
    for login in ["community: 's3cret #1'", version_3] {
        let (fencer, ids) = pdu(login);
        assert_eq!(
            fencer.power_off("n", &ids[0]).await,
            Ok(Power::On),
            "{login}"
        );
        assert_eq!(fencer.power_status("n", &ids[0]).await, Ok(Power::Off));
        assert_eq!(fencer.power_on("n", &ids[0]).await, Ok(()));
    }
    let (fencer, ids) = pdu(&version_3.replace("$x", "$y"));
    assert!(fencer.power_status("n", &ids[0]).await.is_err());

    let arguments = fs::read_to_string(site.path("arguments")).unwrap();
    assert!(
        arguments.contains("-l authPriv") && !arguments.contains("s3cret"),
        "{arguments}"
    );
}

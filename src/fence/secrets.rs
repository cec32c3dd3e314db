//! Hands a device's secrets to `ipmitool` and Net-SNMP's programs without arguments, which every local user can read.
//!
//! The fence agents would pass them as arguments. So an agent gets no secret, and instead a shell command to put in
//! front of its tool, which makes that tool read them from the environment or from a private file.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::{fs, io};

use tempfile::TempDir;

use super::device::Device;

/// The agents that cut the power through Net-SNMP's programs.
const SNMP_AGENTS: [&str; 8] = [
    "fence_apc_snmp",
    "fence_eaton_snmp",
    "fence_emerson",
    "fence_ibmblade",
    "fence_intelmodular",
    "fence_ipdu",
    "fence_lindypdu",
    "fence_tripplite_snmp",
];

/// Their secret options, each with its name in `snmp.conf`.
const SNMP_SECRETS: [(&str, &str); 3] = [
    ("community", "defCommunity"),
    ("password", "defAuthPassphrase"),
    ("snmp_priv_passwd", "defPrivPassphrase"),
];

/// What an SNMP agent gets for a secret. It needs a value, because it derives the protocol's version and security level
/// from the secrets that are set.
const PLACEHOLDER: &str = "in-snmp.conf";

/// The directories of the system's own `snmp.conf`, which still apply.
const SNMP_DIRECTORIES: &str = "/etc/snmp:/usr/share/snmp:";

/// How one device's secrets reach its tool.
#[derive(Default)]
pub(super) struct Handover {
    pub(super) environment: Vec<(&'static str, OsString)>,
    /// The flags that make `ipmitool` read the environment.
    pub(super) ipmitool_flags: Vec<&'static str>,
    /// Lines for the fence agent's input.
    pub(super) agent_input: String,
    /// The device's options that the above replace.
    replaced: Vec<&'static str>,
    /// Holds `snmp.conf`, and deletes it when dropped.
    directory_guard: Option<TempDir>,
}

impl Handover {
    /// The result must be kept until the tool has ended.
    pub(super) fn prepare(device: &Device) -> io::Result<Handover> {
        if device.is_ipmi() {
            Ok(Handover::to_ipmitool(device))
        } else if SNMP_AGENTS.contains(&device.agent_name()) {
            Handover::to_snmp(device)
        } else {
            Ok(Handover::default())
        }
    }

    /// Whether this option must not be passed on.
    pub(super) fn replaces(&self, option: &str) -> bool {
        self.replaced.contains(&option)
    }

    pub(super) fn to_ipmitool(device: &Device) -> Handover {
        let password = device.option("password").unwrap_or_default();
        let mut handover = Handover {
            environment: vec![("IPMITOOL_PASSWORD", password.into())],
            ipmitool_flags: vec!["-E"],
            replaced: vec!["password"],
            ..Handover::default()
        };
        if let Some(key) = device.option("hexadecimal_kg").and_then(key_as_variable) {
            handover.environment.push(("IPMI_KGKEY", key));
            handover.ipmitool_flags.push("-K");
            handover.replaced.push("hexadecimal_kg");
        }
        // `sudo_path` is the only hook for this that needs no script on disk.
        if device.option("password").is_some() || handover.replaces("hexadecimal_kg") {
            let flags = handover.ipmitool_flags.join(" ");
            handover.agent_input =
                format!("use_sudo=1\nsudo_path=/bin/sh -c 'exec \"$0\" \"$@\" {flags}'\n");
        }
        handover
    }

    fn to_snmp(device: &Device) -> io::Result<Handover> {
        let mut handover = Handover::default();
        let mut settings = String::new();
        for (option, setting) in SNMP_SECRETS {
            if let Some(secret) = device.option(option) {
                let escaped = secret.replace('\\', "\\\\").replace('"', "\\\"");
                settings += &format!("{setting} \"{escaped}\"\n");
                handover.agent_input += &format!("{option}={PLACEHOLDER}\n");
                handover.replaced.push(option);
            }
        }
        if settings.is_empty() {
            return Ok(handover);
        }

        // An argument would override the file, so this drops each placeholder with its flag.
        let filter = format!(
            "for word; do shift; case $word:$1 in -?:{PLACEHOLDER} | {PLACEHOLDER}:*) ;; *) set -- \"$@\" \"$word\" ;; esac; \
             done; exec \"$0\" \"$@\""
        );
        for option in ["snmpget_path", "snmpset_path", "snmpwalk_path"] {
            let tool = device
                .option(option)
                .unwrap_or(option.trim_end_matches("_path"));
            handover.agent_input += &format!("{option}=/bin/sh -c '{filter}' {tool}\n");
            handover.replaced.push(option);
        }

        let private = fs::Permissions::from_mode(0o700);
        let directory = tempfile::Builder::new().permissions(private).tempdir()?;
        fs::write(directory.path().join("snmp.conf"), settings)?;
        let mut search_path = OsString::from(SNMP_DIRECTORIES);
        search_path.push(directory.path());
        handover.environment.push(("SNMPCONFPATH", search_path));
        handover.directory_guard = Some(directory);
        Ok(handover)
    }
}

/// Returns the bytes of a Kg key; None if a zero byte precedes another byte, which no variable can hold. `ipmitool` takes
/// such a key only as an argument.
fn key_as_variable(hexadecimal: &str) -> Option<OsString> {
    let mut key = base16ct::mixed::decode_vec(hexadecimal.trim_start_matches("0x")).ok()?;
    // ipmitool pads the key with zeros.
    while key.pop_if(|byte| *byte == 0).is_some() {}
    (!key.contains(&0)).then(|| OsString::from_vec(key))
}

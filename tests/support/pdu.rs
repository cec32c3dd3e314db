//! A simulated PDU for the real `fence_apc_snmp`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Creates the PDU's scripts in `directory`, and returns the PDU's entry for the fence devices file. `seen_as` is the
/// path under which the fence agent sees that directory.
pub(crate) fn install(directory: &Path, seen_as: &Path, plugs: &str) -> String {
    let mut entry = format!(
        "{{agent: fence_apc_snmp, ip: 127.0.0.1, community: private, plug: '{plugs}', power_wait: 0, power_timeout: 2"
    );
    for tool in ["snmpwalk", "snmpget", "snmpset"] {
        fs::write(directory.join(tool), include_str!("pdu.sh")).unwrap();
        fs::set_permissions(directory.join(tool), Permissions::from_mode(0o755)).unwrap();
        entry += &format!(", {tool}_path: {}", seen_as.join(tool).display());
    }
    entry + "}"
}

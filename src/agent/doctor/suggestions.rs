//! Suggests probes for shared storage that instances use but that no service or path probe covers.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use ha_doctor::{Code, Diagnosis};
use ha_model::storage_probe::{ProbeKind, UNKNOWN_DISK, address, server};

/// Placeholders for disks whose backing storage could not be identified. No probe can be suggested for them.
const UNTRACED: [&str; 3] = ["unknown:file", "unknown:block", "unknown:truncated"];

/// Returns a warning for each shared storage backend that has no probe. `disks` maps each storage identifier from the
/// instances' `disks` to the `HOST[:PORT]` of its servers, as reported by libvirt. `on_paths` lists the storage
/// identifiers that `storage_paths` already covers.
pub(super) fn suggest(
    disks: &BTreeMap<String, BTreeSet<String>>,
    configured: &[String],
    on_paths: &[String],
) -> Vec<Diagnosis> {
    let uncovered = disks.iter().filter(|(disk, _)| !on_paths.contains(disk));
    let findings = uncovered.filter_map(|(disk, servers)| {
        let advice = advice(disk, servers, configured)?;
        let found = "instances use this storage, but no service or path probe would detect a hang";
        Some(
            Code::storage_unprobed
                .found(found)
                .about(disk)
                .advising(advice),
        )
    });
    findings.collect()
}

fn advice(disk: &str, servers: &BTreeSet<String>, configured: &[String]) -> Option<String> {
    let (scheme, source) = disk.split_once(':')?;
    let export_host = source.split_once(":/").map(|(host, _)| host);
    let is_unknown_kind = disk.starts_with(UNKNOWN_DISK) && !UNTRACED.contains(&disk);
    let (kind, fallback) = match scheme {
        "rbd" => (ProbeKind::Ceph, "MON_HOST (from ceph.conf)"),
        "iscsi" => (ProbeKind::Iscsi, "PORTAL (from `iscsiadm -m session`)"),
        "nfs" => (ProbeKind::Nfs, export_host?),
        _ if scheme == "glusterfs" || is_unknown_kind => {
            return Some("add a device or file on it to `[compute] storage_paths`".to_owned());
        }
        _ => return None,
    };
    let is_address = |host: &str| address(host).is_some();
    // A host name and an IP address may refer to the same NFS server.
    let may_be_same = |host: &str| {
        host.eq_ignore_ascii_case(fallback) || is_address(host) != is_address(fallback)
    };
    let mut probes = configured.iter().filter(|name| ProbeKind::of(name) == kind);
    if probes.any(|name| kind != ProbeKind::Nfs || server(name).is_some_and(may_be_same)) {
        return None;
    }
    let hosts = servers.iter().map(String::as_str);
    let hosts = hosts.chain(servers.is_empty().then_some(fallback));
    let entries = Vec::from_iter(hosts.map(|host| format!("{}{host}", kind.prefix())));
    let entries = entries.join(", ");
    Some(format!(
        "append to `[compute] storage_server_address`: {entries}"
    ))
}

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
    let mut findings = Vec::new();
    for (disk, servers) in disks {
        if !on_paths.contains(disk)
            && let Some(advice) = probe_advice(disk, servers, configured)
        {
            let found =
                "instances use this storage, but no service or path probe would detect a hang";
            findings.push(
                Code::storage_unprobed
                    .found(found)
                    .about(disk)
                    .advising(advice),
            );
        }
    }
    findings
}

/// Returns how to add a probe for this storage, or `None` if it has one or none can be suggested.
fn probe_advice(disk: &str, servers: &BTreeSet<String>, configured: &[String]) -> Option<String> {
    let (scheme, source) = disk.split_once(':')?;
    let export_host = source.split_once(":/").map(|(host, _)| host);
    let is_unknown_kind = disk.starts_with(UNKNOWN_DISK) && !UNTRACED.contains(&disk);
    if scheme == "glusterfs" || is_unknown_kind {
        // No service probe speaks the protocol of such storage.
        return Some("add a device or file on it to `[compute] storage_paths`".to_owned());
    }
    // `fallback` is suggested as the server if libvirt names none.
    let (kind, fallback) = match scheme {
        "rbd" => (ProbeKind::Ceph, "MON_HOST (from ceph.conf)"),
        "iscsi" => (ProbeKind::Iscsi, "PORTAL (from `iscsiadm -m session`)"),
        "nfs" => (ProbeKind::Nfs, export_host?),
        _ => return None,
    };
    let is_address = |host: &str| address(host).is_some();
    // A host name and an IP address may refer to the same NFS server.
    let may_be_same = |host: &str| {
        host.eq_ignore_ascii_case(fallback) || is_address(host) != is_address(fallback)
    };
    // Any Ceph or iSCSI probe counts, but an NFS probe only if it may be for this server.
    let is_probed = configured
        .iter()
        .filter(|name| ProbeKind::of(name) == kind)
        .any(|name| kind != ProbeKind::Nfs || server(name).is_some_and(may_be_same));
    if is_probed {
        return None;
    }
    let probe_name = |host: &str| format!("{}{host}", kind.prefix());
    let entries = if servers.is_empty() {
        probe_name(fallback)
    } else {
        let names: Vec<String> = servers.iter().map(|host| probe_name(host)).collect();
        names.join(", ")
    };
    Some(format!(
        "append to `[compute] storage_server_address`: {entries}"
    ))
}

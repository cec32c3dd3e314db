//! Suggests probes for shared storage that instances use but that no service or path probe covers.
//!
//! Pure: no I/O and no clock.
//!
//! A *service probe* connects to a storage server, and a *path probe* reads a file or device. Unlike pings, they detect
//! a server that is up but hangs. Storage is identified as `KIND:SOURCE`, such as `rbd:vms` or `nfs:filer:/nova`.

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
    // `default_server` is suggested if libvirt names none. For NFS it is the real server, and otherwise a hint.
    let (kind, default_server) = match scheme {
        "rbd" => (ProbeKind::Ceph, "MON_HOST (from ceph.conf)"),
        "iscsi" => (ProbeKind::Iscsi, "PORTAL (from `iscsiadm -m session`)"),
        "nfs" => (ProbeKind::Nfs, export_host?),
        _ => return None,
    };
    let mut probes_of_kind = configured.iter().filter(|name| ProbeKind::of(name) == kind);
    // Any Ceph or iSCSI probe counts, but an NFS probe only if it may be for this server.
    let is_probed = if kind == ProbeKind::Nfs {
        probes_of_kind
            .any(|name| server(name).is_some_and(|host| may_be_same_server(host, default_server)))
    } else {
        probes_of_kind.next().is_some()
    };
    if is_probed {
        return None;
    }
    let probe_name = |host: &str| format!("{}{host}", kind.prefix());
    let entries = if servers.is_empty() {
        probe_name(default_server)
    } else {
        let names: Vec<String> = servers.iter().map(|host| probe_name(host)).collect();
        names.join(", ")
    };
    Some(format!(
        "append to `[compute] storage_server_address`: {entries}"
    ))
}

/// Whether two hosts are equal, or cannot be compared because one is a name and the other an IP address.
fn may_be_same_server(first: &str, second: &str) -> bool {
    let is_address = |host: &str| address(host).is_some();
    first.eq_ignore_ascii_case(second) || is_address(first) != is_address(second)
}

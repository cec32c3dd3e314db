//! Interprets the names of storage probes, and matches lost storage against the disks of instances.
//!
//! Pings, services and paths are all reported with the meter `storage_gateway.status` and the resource ID `HOST/NAME`.
//! `NAME` is `SCHEME://HOST:PORT` for a service, `path:/ABSOLUTE/PATH` for a path, and anything else for a ping.
//!
//! The name of a disk starts with its type of storage, such as `rbd:` or `local:`. When a probe fails, the agent lists
//! the affected storage in the same notation, and [`depends_on`] tells whether a disk is on it.
//!
//! Two metadata lists hold such names. `disks` has the disks of an instance. `nova_storage` has only the storage that
//! Nova manages itself, without Cinder volumes and swap.
//!
//! Pure: no I/O and no clock.

use std::net::IpAddr;

/// A metadata key of the `storage_connectivity` meter. Its value lists the storage that is unavailable because a
/// service or path probe failed.
pub const LOST_STORAGE: &str = "lost_storage";

/// The [`LOST_STORAGE`] entry that stands for unidentified storage. A loss detected only by pings is treated in the
/// same way.
pub const ANY_STORAGE: &str = "*";

/// The name prefixes of disks on shared storage, which other hosts can attach.
pub const SHARED_DISKS: [&str; 4] = ["rbd:", "nfs:", "iscsi:", "glusterfs:"];

/// The name prefix of a disk on the host's local storage.
pub const LOCAL_DISK: &str = "local:";

/// The prefix of a disk whose storage the agent cannot identify.
pub const UNKNOWN_DISK: &str = "unknown:";

/// The entry of a host's `nova_storage` that replaces a shared directory which the host may be unable to use.
pub const UNAVAILABLE_STORE: &str = "unknown:unavailable";

/// The name under which `pollster.failed` reports that a host has lost the mount of Nova's instances directory. The
/// failure follows each `instance.round` reading while it lasts.
pub const INSTANCES_PATH: &str = "instances_path";

/// The standard port of a Ceph monitor for msgr1.
pub const CEPH_V1_PORT: u16 = 6789;

/// The standard port of a Ceph monitor for msgr2.
pub const CEPH_V2_PORT: u16 = 3300;

/// How a storage probe tests its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ProbeKind {
    Ping,
    Tcp,
    Ceph,
    Nfs,
    Iscsi,
    Path,
}

impl ProbeKind {
    /// The kind of the probe with this name.
    pub fn of(name: &str) -> Self {
        use ProbeKind::{Ceph, Iscsi, Nfs, Path, Ping, Tcp};
        for kind in [Tcp, Ceph, Nfs, Iscsi, Path] {
            if name.starts_with(kind.prefix()) {
                return kind;
            }
        }
        Ping
    }

    /// Returns the name prefix of this kind of probe.
    pub fn prefix(self) -> &'static str {
        match self {
            ProbeKind::Ping => "",
            ProbeKind::Tcp => "tcp://",
            ProbeKind::Ceph => "ceph://",
            ProbeKind::Nfs => "nfs://",
            ProbeKind::Iscsi => "iscsi://",
            ProbeKind::Path => "path:",
        }
    }

    /// Returns the name prefix of the disks that this kind of service provides. `None` if the probe's protocol does not
    /// identify a disk type.
    pub fn disk_prefix(self) -> Option<&'static str> {
        match self {
            ProbeKind::Ceph => Some("rbd:"),
            ProbeKind::Nfs => Some("nfs:"),
            ProbeKind::Iscsi => Some("iscsi:"),
            ProbeKind::Ping | ProbeKind::Tcp | ProbeKind::Path => None,
        }
    }
}

/// Whether a name is that of a pinged gateway.
pub fn is_ping(name: &str) -> bool {
    ProbeKind::of(name) == ProbeKind::Ping
}

/// Returns the name of the probe's backend: the group of probes within which the option `storage_quorum` counts the
/// answers. All pings form one backend, as do all services with the same scheme; each path is a backend of its own.
pub fn backend(name: &str) -> &str {
    match ProbeKind::of(name) {
        ProbeKind::Ping => "ping",
        ProbeKind::Path => name,
        service => service.prefix(),
    }
}

/// Returns the host name or address of the probed server, as written in the probe's name. `None` for a path probe.
pub fn server(name: &str) -> Option<&str> {
    match ProbeKind::of(name) {
        ProbeKind::Ping => Some(name),
        ProbeKind::Path => None,
        service => {
            let host_and_port = name.strip_prefix(service.prefix())?;
            let (host, _port) = host_and_port.rsplit_once(':')?;
            Some(host)
        }
    }
}

/// A Ceph monitor may listen on either of two standard ports. If the name is that of a monitor on one of them, returns
/// the other.
pub fn other_port(name: &str) -> Option<u16> {
    if ProbeKind::of(name) != ProbeKind::Ceph {
        return None;
    }
    match port(name)? {
        CEPH_V1_PORT => Some(CEPH_V2_PORT),
        CEPH_V2_PORT => Some(CEPH_V1_PORT),
        _ => None,
    }
}

/// The port in a service's canonical name.
pub fn port(name: &str) -> Option<u16> {
    let (_, port) = name.rsplit_once(':')?;
    port.parse().ok()
}

/// The IP address in a probe's name, if it has one.
pub fn address(name: &str) -> Option<IpAddr> {
    server(name)?.trim_matches(['[', ']']).parse().ok()
}

/// Whether an entry of an instance's `disks` is on storage that other hosts can attach.
pub fn is_shared(disk: &str) -> bool {
    SHARED_DISKS.iter().any(|kind| disk.starts_with(kind))
}

/// Whether an entry of `nova_storage` is a directory on a shared file system.
pub fn is_shared_directory(store: &str) -> bool {
    let kinds = ["nfs:", "cephfs:", "glusterfs:"];
    kinds.iter().any(|kind| store.starts_with(kind))
}

/// Whether `disk`, an entry of an instance's `disks`, is on the storage `lost`, an entry of [`LOST_STORAGE`].
pub fn depends_on(disk: &str, lost: &str) -> bool {
    if lost == ANY_STORAGE {
        is_shared(disk)
    } else if lost.ends_with(':') {
        // The entry names a whole type of storage, as `rbd:` does, or a whole server, as `nfs:10.0.0.1:` does.
        disk.starts_with(lost)
    } else {
        disk == lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backend_server_and_address_are_parsed_from_the_probe_name() {
        #[rustfmt::skip]
        let table = [
            ("10.0.0.1", "ping", Some("10.0.0.1"), Some("10.0.0.1")),
            ("fd00::1", "ping", Some("fd00::1"), Some("fd00::1")),
            ("nfs", "ping", Some("nfs"), None),
            ("nfs://filer:2049", "nfs://", Some("filer"), None),
            ("tcp://10.0.0.1:80", "tcp://", Some("10.0.0.1"), Some("10.0.0.1")),
            ("ceph://[fd00::1]:3300", "ceph://", Some("[fd00::1]"), Some("fd00::1")),
            ("iscsi://", "iscsi://", None, None),
            ("path:/mnt/10.0.0.1:80", "path:/mnt/10.0.0.1:80", None, None),
        ];
        for (name, group, host, ip) in table {
            let ip = ip.map(|text| text.parse().unwrap());
            assert_eq!(
                (backend(name), server(name), address(name)),
                (group, host, ip)
            );
        }
    }

    #[test]
    fn lost_storage_matches_disks_by_prefix_only_if_it_ends_with_a_colon() {
        for (disk, lost, depends) in [
            ("rbd:vms", "rbd:", true),
            ("rbd:vms", "nfs:", false),
            ("nfs:10.0.0.1:/a", "nfs:10.0.0.1:", true),
            ("nfs:10.0.0.10:/a", "nfs:10.0.0.1:", false),
            ("nfs:filer:/a", "nfs:filer:/a", true),
            ("nfs:filer:/ab", "nfs:filer:/a", false),
            ("iscsi:iqn.2026-01.test:a", "*", true),
            ("local:sda", "*", false),
            ("unknown:file", "*", false),
            ("rbd:vms", "", false),
        ] {
            assert_eq!(depends_on(disk, lost), depends, "{disk} on {lost}");
        }
    }
}

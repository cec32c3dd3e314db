//! Finds the file system of a path, and whether it is a network mount, in the text of `/proc/self/mountinfo`.
//!
//! Pure: no I/O and no clock.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use procfs_core::process::MountInfo;

/// Name prefixes of network block devices.
const NETWORK_DEVICE_PREFIXES: &[&str] = &["/dev/drbd", "/dev/nbd", "/dev/rbd"];

/// The position of the mount point in a line of mountinfo, counted from 0.
const MOUNT_POINT_FIELD: usize = 4;

/// A mounted file system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mount {
    /// The file system type.
    pub(crate) kind: String,
    /// The mount source, such as a device or an NFS export.
    pub(crate) source: String,
    /// The device number, as `MAJOR:MINOR`.
    pub(crate) device: String,
    /// The directory within the file system that is mounted.
    pub(crate) root: PathBuf,
    /// The mount point.
    pub(crate) point: PathBuf,
    /// The file system's own options.
    options: HashMap<String, Option<String>>,
}

impl Mount {
    /// Returns the mount that contains `path`. Of several mounts on one mount point, the last hides the others.
    pub(crate) fn of(path: &Path, mountinfo: &str) -> Option<Self> {
        // Each path probe calls this, and a node with containers has hundreds of mounts, so only the candidates are parsed.
        let is_above_path = |line: &&str| {
            let point = line.split(' ').nth(MOUNT_POINT_FIELD);
            point.is_some_and(|point| path.starts_with(unescaped(point)))
        };
        let candidates: Vec<Mount> = mountinfo
            .lines()
            .filter(is_above_path)
            .filter_map(Mount::parse_line)
            .collect();
        Mount::containing(path, &candidates).cloned()
    }

    /// Parses the whole table. Malformed lines are skipped.
    pub(crate) fn parse_table(mountinfo: &str) -> Vec<Self> {
        mountinfo.lines().filter_map(Mount::parse_line).collect()
    }

    /// Like [`Mount::of`], for a parsed table.
    pub(crate) fn containing<'m>(path: &Path, mounts: &'m [Self]) -> Option<&'m Self> {
        mounts
            .iter()
            .filter(|mount| path.starts_with(&mount.point))
            .max_by_key(|mount| mount.point.components().count())
    }

    pub(crate) fn is_nfs(&self) -> bool {
        matches!(self.kind.as_str(), "nfs" | "nfs4")
    }

    /// Returns the value of one of the file system's own options.
    pub(crate) fn option(&self, name: &str) -> Option<&str> {
        self.options.get(name)?.as_deref()
    }

    /// Whether the file system is accessed over a network.
    pub(crate) fn is_over_a_network(&self) -> bool {
        match self.kind.trim_start_matches("fuse.") {
            "9p" | "afs" | "beegfs" | "ceph" | "ceph-fuse" | "cifs" | "gfs2" | "glusterfs"
            | "gpfs" | "lustre" | "nfs" | "nfs4" | "ocfs2" | "smb3" | "sshfs" => true,
            // A file system on a network block device is recognizable only by the device name.
            _ => NETWORK_DEVICE_PREFIXES
                .iter()
                .any(|start| self.source.starts_with(start)),
        }
    }

    /// Parses one line of mountinfo.
    fn parse_line(line: &str) -> Option<Self> {
        let mount = MountInfo::from_line(line).ok()?;
        Some(Mount {
            kind: mount.fs_type,
            source: unescaped(mount.mount_source.as_deref().unwrap_or("none")),
            options: mount.super_options,
            device: mount.majmin,
            root: unescaped(&mount.root).into(),
            point: unescaped(&mount.mount_point.to_string_lossy()).into(),
        })
    }
}

/// Decodes mountinfo's escapes, which write separator characters as a backslash and three octal digits.
fn unescaped(text: &str) -> String {
    // The backslash comes last, so that a decoded one cannot start another escape.
    text.replace(r"\040", " ")
        .replace(r"\011", "\t")
        .replace(r"\012", "\n")
        .replace(r"\043", "#")
        .replace(r"\134", r"\")
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTS: &str = "21 1 253:1 / / rw,relatime shared:1 - ext4 /dev/vda1 rw
30 21 0:44 / \
                          /var/lib/nova rw shared:9 - nfs4 10.0.0.1:/nova rw,vers=4.2
31 21 0:45 / \
                          /var/lib/with\\040blank rw - ceph :/ rw
32 21 252:0 / /srv rw master:2 \
                          propagate_from:1 - xfs /dev/rbd0 rw
33 21 0:46 / /var/lib/nova rw - \
                          tmpfs tmpfs rw
";

    #[test]
    fn path_resolves_to_its_closest_mount_point() {
        let of = |path: &str| Mount::of(Path::new(path), MOUNTS).unwrap();
        for (path, kind, is_over_a_network) in [
            ("/var/lib/ceilometer-ha", "ext4", false),
            ("/var/lib/nova-2", "ext4", false),
            ("/var/lib/nova/state", "tmpfs", false),
            ("/var/lib/with blank/x", "ceph", true),
            ("/srv/x", "xfs", true),
        ] {
            let mount = of(path);
            assert_eq!(
                (mount.kind.as_str(), mount.is_over_a_network()),
                (kind, is_over_a_network),
                "{path}"
            );
        }
        assert_eq!(Mount::of(Path::new("/x"), "nonsense"), None);
        let nfs = Mount::parse_line(MOUNTS.lines().nth(1).unwrap()).unwrap();
        assert!(nfs.is_over_a_network() && nfs.source == "10.0.0.1:/nova");
        assert_eq!(nfs.option("vers"), Some("4.2"));
        assert_eq!(nfs.option("ver"), None);
    }
}

//! Lists how the NFS exports under the guests' disks are mounted, which decides whether a dead host's locks expire.

use std::collections::BTreeSet;

use ha_model::{Value, metadata};

use super::{Backing, Resolver};

/// Maximum number of reported mounts, so that the reading fits into a small datagram. The mounts are sorted by NFS
/// version, and those with the oldest version are kept, since only they can cause a finding about locks.
const MOUNTS_MAX: usize = 4;

/// The options of one NFS mount.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::pollsters::libvirt) struct NfsMount {
    version: String,
    /// The export, as in an instance's `disks`.
    disk: String,
    local_lock: String,
}

impl NfsMount {
    /// Returns this mount as an entry of the `nfs_mounts` metadata.
    pub(in crate::pollsters::libvirt) fn value(&self) -> Value {
        let fields = metadata([
            ("disk", self.disk.as_str().into()),
            ("version", self.version.as_str().into()),
            ("local_lock", self.local_lock.as_str().into()),
        ]);
        Value::Map(fields.into_iter().collect())
    }
}

impl Resolver {
    /// Returns the NFS mounts that hold one of these entries of `disks`.
    pub(in crate::pollsters::libvirt) fn nfs_mounts(
        &self,
        disks: &BTreeSet<&String>,
    ) -> Vec<NfsMount> {
        if !disks.iter().any(|disk| disk.starts_with("nfs:")) {
            return Vec::new();
        }
        let mut mounts = BTreeSet::new();
        for mount in self.mounts().iter().filter(|mount| mount.is_nfs()) {
            let disk = Backing::Nfs(mount.source.clone()).text();
            if disks.contains(&disk)
                && let Some(version) = mount.option("vers")
            {
                mounts.insert(NfsMount {
                    version: version.to_owned(),
                    disk,
                    local_lock: mount.option("local_lock").unwrap_or("none").to_owned(),
                });
            }
        }
        mounts.into_iter().take(MOUNTS_MAX).collect()
    }
}

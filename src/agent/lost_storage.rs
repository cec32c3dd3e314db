//! Reports all NFS storage as lost if it is unclear whether an instance's disk is on the lost NFS server.
//!
//! Pure: no I/O and no clock.
//!
//! The `lost_storage` metadata of a sample lists the storage that this node cannot reach. Each entry is a prefix of the
//! names of the affected disks: `nfs:10.0.0.1:` matches the disks on that server, and `nfs:` all NFS disks.
//!
//! A disk may name its server differently. For example, `nfs:filer:/nova` does not match `nfs:10.0.0.1:`, although
//! `filer` may be that server. The entry is then widened to `nfs:`, so that the disk is not taken for healthy.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ha_model::storage_probe::LOST_STORAGE;
use ha_model::{Sample, Value, meters};

const NFS: &str = "nfs:";

/// The NFS servers used by this node's instances, as written in their disk definitions.
#[derive(Debug, Default)]
pub(super) struct NfsServers(BTreeSet<String>);

impl NfsServers {
    /// Updates the set of servers from the samples of an instance poll or of a batch of events.
    pub(super) fn update(&mut self, samples: &[Sample]) {
        // A complete round lists every instance, so it replaces the set. Events only add to it.
        if samples
            .iter()
            .any(|sample| sample.meter == meters::INSTANCE_ROUND)
        {
            self.0.clear();
        }
        for disk in samples
            .iter()
            .flat_map(|sample| metadata_strings(sample, "disks"))
        {
            if let Some(source) = disk.strip_prefix(NFS)
                && let Some((server, _export)) = source.split_once(":/")
            {
                self.0.insert(server.to_owned());
            }
        }
    }

    /// Replaces the individual NFS servers in `lost_storage` with `nfs:`, if any disk may be on one of them under
    /// another name.
    pub(super) fn widen(&self, samples: &mut [Sample]) {
        for sample in samples {
            let (lost_servers, mut other_entries): (BTreeSet<&str>, BTreeSet<&str>) =
                metadata_strings(sample, LOST_STORAGE)
                    .partition(|entry| is_nfs_server_entry(entry));
            if lost_servers.is_empty() || !self.may_have_alias_of(&lost_servers) {
                continue;
            }
            other_entries.insert(NFS);
            let widened = Value::List(other_entries.into_iter().map(Value::from).collect());
            sample.metadata.insert(LOST_STORAGE.to_owned(), widened);
        }
    }

    /// Whether a server of this node's disks is not listed in `lost_servers`, but may be another name for one that is.
    fn may_have_alias_of(&self, lost_servers: &BTreeSet<&str>) -> bool {
        self.0
            .iter()
            .filter(|server| !is_canonical_address(server))
            .any(|server| !lost_servers.contains(format!("{NFS}{server}:").as_str()))
    }
}

/// Whether an entry of `lost_storage` has the form `nfs:SERVER:`.
fn is_nfs_server_entry(entry: &str) -> bool {
    entry.starts_with(NFS) && entry.ends_with(':')
}

/// Whether `server` is an IP address in its standard spelling, such as `[fd00::1]` but not `[FD00::1]`.
fn is_canonical_address(server: &str) -> bool {
    let text = server.trim_matches(['[', ']']);
    text.parse::<IpAddr>()
        .is_ok_and(|address| address.to_string() == text)
}

/// Returns the strings in the sample's metadata list `key`, or nothing if there is no such list.
fn metadata_strings<'a>(sample: &'a Sample, key: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let list = match sample.metadata.get(key) {
        Some(Value::List(list)) => &list[..],
        _ => &[],
    };
    list.iter().filter_map(Value::as_str)
}

#[cfg(test)]
mod tests {
    use ha_model::{Meter, UtcTime, Volume, metadata};

    use super::*;

    fn sample(meter: Meter, key: &'static str, list: &str) -> Sample {
        let list = Value::List(list.split(' ').map(Value::from).collect());
        let at = UtcTime::from_unix_micros(0);
        Sample::new(meter, Volume::Int(0), "r", at, metadata([(key, list)]))
    }

    #[test]
    fn all_nfs_storage_is_lost_only_if_a_disk_uses_an_unknown_server_name() {
        let lost = "nfs:10.0.0.1: nfs:filer: rbd:";
        let mut servers = NfsServers::default();
        for (disks, expected) in [
            ("nfs:alias:/a nfs:10.0.0.1:/b", "nfs: rbd:"),
            ("nfs:filer:/a local:sda", lost),
            ("nfs:10.0.0.2:/a nfs:[fd00::1]:/b", lost),
            ("nfs:[FD00::1]:/b", "nfs: rbd:"),
        ] {
            servers.update(&[
                sample(meters::INSTANCE_STATE, "disks", disks),
                sample(meters::INSTANCE_ROUND, "other", ""),
            ]);
            let mut verdict = [sample(meters::STORAGE_CONNECTIVITY, LOST_STORAGE, lost)];
            servers.widen(&mut verdict);
            let widened: Vec<_> = metadata_strings(&verdict[0], LOST_STORAGE).collect();
            assert_eq!(widened.join(" "), expected, "{disks}");
        }
    }
}

//! Identifies the Ceph clusters of an instance's RBD disks by their monitor addresses, because pool names are not
//! unique.

use std::collections::BTreeSet;

use super::{Backing, Resolver};
use crate::pollsters::libvirt::domain::DiskSource;

/// Maximum size in bytes of one instance's monitor list, so that its state reading fits into a small datagram. A longer
/// list is replaced by `unknown`.
const LIST_BYTES_MAX: usize = 200;

/// Maximum number of monitors listed per disk. A single monitor that still belongs to the cluster is enough to identify
/// the cluster.
const MONITORS_MAX: usize = 3;

const UNKNOWN: &str = "unknown";

impl Resolver {
    /// Returns one entry for each distinct list of monitors, sorted. A kernel-mapped disk has no monitors in the domain
    /// XML and yields `unknown`.
    pub(super) fn rbd_monitors(&self, disks: &[DiskSource]) -> Vec<String> {
        let entries: BTreeSet<String> = disks
            .iter()
            .filter(|disk| self.is_on_rbd(disk))
            .map(monitor_list)
            .collect();
        let total_bytes: usize = entries.iter().map(String::len).sum();
        if total_bytes <= LIST_BYTES_MAX {
            entries.into_iter().collect()
        } else {
            vec![UNKNOWN.to_owned()]
        }
    }

    fn is_on_rbd(&self, disk: &DiskSource) -> bool {
        let backings = self.disk_backing(disk);
        backings
            .iter()
            .any(|backing| matches!(backing, Backing::Rbd(_)))
    }
}

/// Returns a disk's first monitors in sorted order, separated by commas.
fn monitor_list(disk: &DiskSource) -> String {
    match disk {
        DiskSource::Network { servers, .. } if !servers.is_empty() => {
            let sorted: BTreeSet<&str> = servers.iter().map(String::as_str).collect();
            let first: Vec<&str> = sorted.into_iter().take(MONITORS_MAX).collect();
            first.join(",")
        }
        _ => UNKNOWN.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pollsters::libvirt::domain;

    fn monitors(sources: &[String]) -> Vec<String> {
        let disks: String = sources
            .iter()
            .map(|source| format!("<disk type='network'>{source}</disk>"))
            .collect();
        let xml =
            format!("<domain><uuid>u</uuid><name>n</name><devices>{disks}</devices></domain>");
        Resolver::new().rbd_monitors(&domain::parse(&xml).unwrap().disk_sources)
    }

    fn source(protocol: &str, hosts: &[&str]) -> String {
        let hosts: String = hosts.iter().map(|host| format!("<host {host}/>")).collect();
        format!("<source protocol='{protocol}' name='vms/a'>{hosts}</source>")
    }

    #[test]
    fn same_named_pools_on_two_clusters_have_different_monitors() {
        let a = "name='10.0.0.1' port='6789'";
        let b = "name='10.0.0.2'";
        let sources = [
            source("rbd", &[a, b]),
            source("rbd", &[b, a]),
            source("rbd", &["name='fd00::1' port='3300'"]),
            source("rbd", &[]),
            source("iscsi", &["name='10.0.0.9'"]),
        ];
        let expected = ["10.0.0.1:6789,10.0.0.2", "[fd00::1]:3300", "unknown"];
        assert_eq!(monitors(&sources), expected);
    }

    #[test]
    fn oversized_monitor_list_is_reported_as_unknown() {
        let sources = (0..30).map(|n| source("rbd", &[&format!("name='10.0.0.{n}'")]));
        assert_eq!(monitors(&sources.collect::<Vec<_>>()), ["unknown"]);
    }
}

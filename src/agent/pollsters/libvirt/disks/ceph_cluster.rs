//! Reads the ID and the monitors of a Ceph cluster from a client's configuration file.

use std::io;
use std::path::{Path, PathBuf};

use ha_config::{ContainerMount, services_of};
use ha_model::storage_probe::ProbeKind;

use super::ceph_conf::CephConf;
use super::config_files::{excerpt, read_file};

/// A user of Ceph and its configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CephClient {
    pub(super) conf: PathBuf,
    /// The user's name, without `client.`.
    pub(super) user: String,
}

/// A cluster as one client sees it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct CephCluster {
    /// The cluster's UUID.
    pub(super) fsid: Option<String>,
    /// The monitors, each as the name of a probe, such as `ceph://10.0.0.1:3300`.
    pub(super) monitors: Vec<String>,
}

impl Default for CephClient {
    fn default() -> Self {
        CephClient {
            conf: "/etc/ceph/ceph.conf".into(),
            user: "admin".to_owned(),
        }
    }
}

impl CephClient {
    /// Returns the client `cinder` with this configuration file.
    pub(super) fn of_cinder(conf: PathBuf) -> Self {
        CephClient {
            conf,
            user: "cinder".to_owned(),
        }
    }

    pub(super) fn read(&self) -> io::Result<CephCluster> {
        self.read_at(&self.conf)
    }

    /// Reads the cluster that Nova uses. There are two sources: Nova's `ceph.conf`, and the excerpt of it that the
    /// agent's systemd unit creates.
    ///
    /// The file is preferred because it is more recent. However, it may be unreadable, and if Nova runs in a container,
    /// the host's file at that path may belong to another cluster. If there is an excerpt, the file is therefore used
    /// only if it has the same fsid and lists monitors.
    pub(super) fn read_as_nova(&self, mounts: &[ContainerMount]) -> io::Result<CephCluster> {
        let from_file = self.read_at(&ContainerMount::host_path(mounts, &self.conf));
        let from_excerpt = self.read_at(&excerpt("ceph.conf")).unwrap_or_default();
        let has_excerpt = from_excerpt != CephCluster::default();
        if !has_excerpt {
            return from_file;
        }
        match from_file {
            Ok(cluster) if cluster.fsid == from_excerpt.fsid && !cluster.monitors.is_empty() => {
                Ok(cluster)
            }
            _ => Ok(from_excerpt),
        }
    }

    fn read_at(&self, path: &Path) -> io::Result<CephCluster> {
        Ok(self.parse(&read_file(path)?))
    }

    fn parse(&self, text: &str) -> CephCluster {
        let conf = CephConf::parse(text);
        let fsid = conf.client_option(&self.user, "fsid");
        let fsid = fsid.and_then(|id| uuid::Uuid::try_parse(id).ok());
        let mut monitors = Vec::new();
        for list in conf.monitors(&self.user) {
            let list = with_cluster_name(list, &self.conf);
            monitors.extend(services_of(ProbeKind::Ceph, &list));
        }
        CephCluster {
            fsid: fsid.map(|id| id.to_string()),
            monitors,
        }
    }
}

/// Expands `$cluster`, which Ceph takes from the name of the file: it is `az1` for `/etc/ceph/az1.conf`.
fn with_cluster_name(value: &str, conf: &Path) -> String {
    let name = conf.file_stem().unwrap_or_default().to_string_lossy();
    value
        .replace("${cluster}", &name)
        .replace("$cluster", &name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn monitors_are_read_in_each_form_that_ceph_accepts() {
        let client = CephClient {
            conf: "/etc/ceph/az1.conf".into(),
            user: "nova".to_owned(),
        };
        let first = "10.0.0.1:3300";
        let both = "10.0.0.1:3300 10.0.0.2:3300";
        #[rustfmt::skip]
        let table = [
            ("# minimal\n[global]\n\tmon_host = [v2:10.0.0.1:3300/0,v1:10.0.0.1:6789/0] [v2:10.0.0.2:3300/0]\n", both),
            ("\u{feff}[global] # all\r\n  mon  host = 10.0.0.1,10.0.0.2 ; \"rack\" 1\r\n", both),
            ("[global]\nmon-host=10.0.0.1, \\\n  10.0.\\\r\n0.2 # two", both),
            ("[global]\n# a comment is not continued \\\nmon_host = '10.0.0.1' ; it's one\n", first),
            ("[global]\nmon_host = 10.0.0.1;10.0.0.2\n", first),
            ("[global]\nmon_host = 10.0.0.1\\;10.0.0.2\n", both),
            ("[global]\nmon_host = a\n[client]\nmon_host = \"10.0.0.1;10.0.0.2\"\n[osd]\nmon_host = b\n", both),
            ("[client.nova]\nmon_host = 10.0.0.1\n[client]\nmon_host = a\n[client.rgw]\nmon_host = b\n", first),
            ("[global]\nmon_host = a\n[Client]\nmon_host = b\n[ client ]\nmon_host = c\n[global]\nmon host = 10.0.0.1\n", first),
            ("[global]\nmon_host_override = 10.0.0.1\nmon_host = a\n", first),
            ("[global]\nmon_host = 10.0.0.1\n[mon.a]\nmon_addr = 10.0.0.9\n", first),
            ("[global]\nmon_host = a\n[client]\nmon_host =\n[mon.a]\nmon addr = 10.0.0.1:6789\n", "10.0.0.1:6789"),
            ("[mon.a]\nmon_addr = 10.0.0.1\n [mon.b]\npublic addr = 10.0.0.2\n[osd.0]\npublic_addr = 10.0.0.9\n", both),
            ("[mon]\nmon_addr = 10.0.0.1\n[mon.a]\nhost = a\n[mon.b]\nmon_addr = 10.0.0.300\n", first),
            ("[global]\nmon_host = [v1:[FD00::1]:6789/0] [fd00::2]\n", "[fd00::1]:6789 [fd00::2]:3300"),
            ("[global]\nmon_host = a.$cluster.test ${cluster}b\n", "a.az1.test:3300 az1b:3300"),
            ("[global]\npublic_addr = 10.0.0.9\n;mon_host = a\n[mon.a]\nhost = a\n", ""),
        ];
        for (text, expected) in table {
            let found = client.parse(text).monitors.join(" ");
            assert_eq!(found.replace("ceph://", ""), expected, "{text}");
        }
    }
}

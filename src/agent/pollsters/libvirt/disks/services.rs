//! Derives the storage services that a host depends on from its configuration and its guests' disks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::Resolver;
use super::nova_config::{CEPH_CONF, NovaConfig, ceph_option};
use crate::config::services_of;
use crate::model::storage_probe::{ProbeKind, server};

/// Storage identifiers such as `rbd:vms`, each with the `HOST[:PORT]` of its servers.
pub(crate) type Disks = BTreeMap<String, BTreeSet<String>>;

/// Returns the probe names of this host's storage services. `ceph.conf` and Nova's instance directory count even
/// without a guest, so that an empty host is a witness.
pub(crate) fn discover(of_guests: &Disks) -> BTreeSet<String> {
    let nova = NovaConfig::read();
    let ceph_conf = nova
        .as_ref()
        .map_or(Path::new(CEPH_CONF), |it| &it.ceph_conf);
    let mon_host = ceph_option(ceph_conf, "mon_host").unwrap_or_default();
    let mut disks = of_guests.clone();
    for store in Resolver::new().host_storage([].iter(), nova).stores {
        disks.entry(store).or_default();
    }
    services(&mon_host, &disks)
}

fn services(mon_host: &str, disks: &Disks) -> BTreeSet<String> {
    let monitors = services_of(ProbeKind::Ceph, mon_host);
    // Nova gives guests a monitor's v1 port. A witness must probe the same port, and an empty host has only ceph.conf.
    let is_listed = |name: &String| {
        ProbeKind::of(name) == ProbeKind::Ceph
            && monitors.iter().any(|it| server(it) == server(name))
    };
    let mut found = BTreeSet::from_iter(monitors.iter().cloned());
    for (disk, servers) in disks {
        let mut kinds = [ProbeKind::Ceph, ProbeKind::Nfs, ProbeKind::Iscsi].into_iter();
        let Some((kind, source)) =
            kinds.find_map(|it| Some((it, disk.strip_prefix(it.disk_prefix()?)?)))
        else {
            continue;
        };
        let mounted = source
            .split_once(":/")
            .filter(|_| kind == ProbeKind::Nfs && servers.is_empty());
        let servers = servers
            .iter()
            .map(String::as_str)
            .chain(mounted.map(|(host, _)| host));
        found.extend(
            servers
                .flat_map(|it| services_of(kind, it))
                .filter(|name| !is_listed(name)),
        );
    }
    found
}

#[cfg(test)]
mod tests {
    use super::super::nova_config::parse_ceph_option;
    use super::*;

    #[test]
    fn each_monitor_is_probed_once_and_unusable_servers_are_ignored() {
        let disks = [
            ("rbd:vms", "10.0.0.1:6789 10.0.0.9:6789"),
            ("nfs:[fd00::5]:/nova", ""),
            ("nfs:10.0.0.1:/volumes", ""),
            ("iscsi:iqn.2026-01.test:a", "10.0.1.5:3260 0.0.0.0"),
            ("local:nfs:localhost:/a", ""),
            ("unknown:gluster", "10.0.0.4"),
        ];
        let disks = disks.map(|(disk, servers)| {
            (
                disk.to_owned(),
                servers.split_whitespace().map(str::to_owned).collect(),
            )
        });
        let found = services(
            "[v2:10.0.0.1:3300/0,v1:10.0.0.1:6789/0], 10.0.0.2",
            &disks.into(),
        );
        let expected = "ceph://10.0.0.1:3300 ceph://10.0.0.2:3300 ceph://10.0.0.9:6789 iscsi://10.0.1.5:3260 \
                        nfs://10.0.0.1:2049 nfs://[fd00::5]:2049";
        assert_eq!(Vec::from_iter(found).join(" "), expected);
    }

    #[test]
    fn mon_host_is_read_in_each_form_that_ceph_accepts() {
        for text in [
            "# minimal ceph.conf\n[global]\n\tmon_host = [v2:10.0.0.1:3300/0,v1:10.0.0.1:6789/0] [v2:10.0.0.2:3300/0]\n",
            "[global]\r\n  mon host = 10.0.0.1,10.0.0.2 ; rack 1\r\n  fsid = x\r\n",
            "[global]\nmon-host=10.0.0.1, \\\n  10.0.0.2 # two\n",
            "[global]\nmon_host = 10.0.0.3\n[client]\nmon_host = \"10.0.0.1;10.0.0.2\"\n[osd]\nmon_host = x\n",
        ] {
            let found = services(&parse_ceph_option(text, "mon_host").unwrap(), &Disks::new());
            assert_eq!(
                Vec::from_iter(found),
                ["ceph://10.0.0.1:3300", "ceph://10.0.0.2:3300"],
                "{text}"
            );
        }
    }
}

//! Resolves disks against a mount table and a sysfs tree made for the test.

use std::os::unix::fs::{PermissionsExt, symlink};

use nix::unistd::{Uid, setfsuid};
use tempfile::TempDir;

use super::super::domain;
use super::nova_files::NovaFiles;
use super::*;

const UUID: &str = "00000000-0000-4000-8000-000000000001";
const PCI: &str = "pci0000:00/0000:00:1f.2";

/// A host whose files are in a temporary directory.
struct Host {
    root: PathBuf,
    _directory: TempDir,
}

impl Host {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let host = Host {
            root: directory.path().canonicalize().unwrap(),
            _directory: directory,
        };
        for device in [
            format!("{PCI}/ata1/host0/target0:0:0/0:0:0:0/block/sda/sda1"),
            "platform/host3/session7/target3:0:0/3:0:0:1/block/sdb".to_owned(),
            format!("{PCI}/host4/rport-4:0-1/target4:0:0/4:0:0:1/block/sdc"),
            "virtual/nvme-subsystem/nvme-subsys0/nvme0n1".to_owned(),
            "virtual/nvme-subsystem/nvme-subsys1/nvme1n1".to_owned(),
            "virtual/block/dm-0".to_owned(),
            "virtual/block/dm-1".to_owned(),
            "virtual/block/drbd0".to_owned(),
            "rbd/2/block/rbd2".to_owned(),
        ] {
            let name = device.rsplit('/').next().unwrap();
            host.write(&format!("sys/devices/{device}/size"), "1");
            host.link(
                &format!("sys/class/block/{name}"),
                &format!("sys/devices/{device}"),
            );
        }
        for (path, text) in [
            ("class/block/sda1/partition", "1"),
            ("class/block/sdb/device/wwid", "naa.600a"),
            ("class/block/dm-0/dm/name", "nova--vg-disk"),
            ("class/block/dm-1/dm/name", "mpatha"),
            ("class/block/dm-1/dm/uuid", "mpath-3600a"),
            (
                "class/iscsi_session/session7/targetname",
                "iqn.2010-10.org:v1",
            ),
            ("bus/rbd/devices/2/pool", "mapped"),
            (
                "devices/virtual/nvme-subsystem/nvme-subsys0/nvme0/transport",
                "pcie",
            ),
            (
                "devices/virtual/nvme-subsystem/nvme-subsys1/nvme1/transport",
                "tcp",
            ),
        ] {
            host.write(&format!("sys/{path}"), text);
        }
        for (link, device) in [
            ("class/block/dm-0/slaves/sda1", "sda1"),
            ("class/block/drbd0/slaves/sda1", "sda1"),
            ("class/block/dm-1/slaves/sdb", "sdb"),
            ("dev/block/8:1", "sda1"),
            ("dev/block/8:16", "sdb"),
        ] {
            host.link(&format!("sys/{link}"), &format!("sys/class/block/{device}"));
        }
        host
    }

    fn create(&self, path: &str) -> PathBuf {
        let path = self.root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        path
    }

    fn write(&self, path: &str, text: &str) {
        fs::write(self.create(path), format!("{text}\n")).unwrap();
    }

    fn link(&self, path: &str, target: &str) {
        symlink(self.root.join(target), self.create(path)).unwrap();
    }

    fn resolver(&self) -> Resolver {
        let root = self.root.display();
        let table = format!(
            "1 0 8:1 / / rw - ext4 /dev/root rw\n\
             2 1 0:44 / {root}/nfs rw - nfs4 10.0.0.1:/nova rw\n\
             3 1 0:45 / {root}/cephfs rw - ceph admin@fsid.fs=/ rw,secret=s3cret\n\
             4 1 8:16 / {root}/san rw - xfs /dev/sdb rw\n\
             5 1 0:46 /nova {root}/bound rw - ceph 10.0.0.2:6789,10.0.0.1:6789:/cloud rw\n\
             6 1 0:47 / {root}/gluster rw - fuse.glusterfs store:nova rw\n\
             7 1 0:48 / {root}/own rw - nfs4 localhost:/nova rw\n\
             8 1 0:49 / /var/lib/nova/mnt/a rw - nfs4 10.0.0.2:/cinder rw\n"
        );
        let container = [("nfs", "/var/lib/nova"), ("local", "/var/lib/nova/fast")];
        let container = container.map(|(host, container)| ContainerMount {
            host: self.root.join(host),
            container: container.into(),
        });
        Resolver {
            mounts: Mount::parse_table(&table).into(),
            devices: BlockDevices::new(self.root.join("sys")),
            ..Resolver::for_nova(&container)
        }
    }

    fn nova_files<'a>(&'a self, named: &'a [PathBuf]) -> NovaFiles<'a> {
        NovaFiles {
            named,
            root: &self.root,
            excerpt: self.root.join("excerpt"),
        }
    }

    /// Returns whether Nova resumes guests, or why that is unknown.
    fn nova_resumes(&self, named: &[PathBuf]) -> Result<bool, String> {
        match NovaConfig::read_from(&self.nova_files(named)) {
            Ok(config) => Ok(config.resumes_guests),
            Err(error) => Err(error.to_string()),
        }
    }

    fn report(&self, disks: &str) -> DiskReport {
        self.resolver().report(&with_devices(disks))
    }

    /// Returns the backing storage list of a domain with these `<disk>` elements.
    fn describe(&self, disks: &str) -> Vec<String> {
        self.report(disks).disks
    }
}

fn with_devices(devices: &str) -> Domain {
    let xml =
        format!("<domain><uuid>{UUID}</uuid><name>n</name><devices>{devices}</devices></domain>");
    domain::parse(&xml).unwrap()
}

#[test]
fn files_are_local_only_if_found_on_a_local_disk() {
    let host = Host::new();
    host.write("local/disk", "");
    host.link("to-nfs", "nfs/instances");
    host.link("to-local", "local");
    host.link("loop", "loop");
    // The resolver must not access the NFS mount. If it did, it would follow this link and report a local disk.
    host.link("nfs/instances", "local");
    for (path, expected) in [
        ("local/disk", "local:sda"),
        ("to-local/disk", "local:sda"),
        ("to-local/../nfs/disk", "nfs:10.0.0.1:/nova"),
        ("nfs/instances/disk", "nfs:10.0.0.1:/nova"),
        ("to-nfs/disk", "nfs:10.0.0.1:/nova"),
        ("cephfs/disk", "unknown:ceph"),
        ("gluster/disk", "glusterfs:store:/nova"),
        ("san/disk", "iscsi:iqn.2010-10.org:v1"),
        ("only-in-a-container/disk", "unknown:file"),
        ("loop/disk", "unknown:file"),
    ] {
        let root = host.root.display();
        let disk = format!("<disk type='file'><source file='{root}/{path}'/></disk>");
        assert_eq!(host.describe(&disk), [expected], "{path}");
    }
}

#[test]
fn container_paths_resolve_through_the_innermost_mount() {
    let host = Host::new();
    host.write("local/disk", "");
    host.link("local/link", "/var/lib/nova/instances");
    for (path, expected) in [
        ("nova/instances/disk", "nfs:10.0.0.1:/nova"),
        ("nova/fast/disk", "local:sda"),
        ("nova/fast/link/disk", "nfs:10.0.0.1:/nova"),
        ("nova/mnt/a/volume", "nfs:10.0.0.2:/cinder"),
        ("nova/mnt/unmounted/volume", "unknown:file"),
        ("nova-2/disk", "unknown:file"),
    ] {
        let disk = format!("<disk type='file'><source file='/var/lib/{path}'/></disk>");
        assert_eq!(host.describe(&disk), [expected], "{path}");
    }
}

#[test]
fn block_devices_are_traced_to_their_disks_or_targets() {
    let host = Host::new();
    let iscsi = "iscsi:iqn.2010-10.org:v1";
    for (path, expected) in [
        ("sda1", "local:sda"),
        ("nova-vg/disk", "local:sda"),
        ("nvme0n1", "local:nvme0n1"),
        ("sdb", iscsi),
        ("dm-1", iscsi),
        ("mapper/mpatha", iscsi),
        ("disk/by-id/dm-uuid-mpath-3600a", iscsi),
        ("disk/by-id/scsi-3600a", iscsi),
        ("disk/by-id/os-brick+dev+sdb", iscsi),
        ("disk/by-id/os-brick+dev+mapper+mpatha", iscsi),
        (
            "disk/by-path/ip-10.0.0.1:3260-iscsi-iqn.2010-10.org:v1-lun-1",
            iscsi,
        ),
        ("rbd2", "rbd:mapped"),
        ("rbd/volumes/volume-1", "rbd:volumes"),
        ("sdc", "unknown:fc"),
        ("nvme1n1", "unknown:block"),
        ("drbd0", "unknown:block"),
        ("sdz", "unknown:block"),
        (
            "disk/by-path/pci-0000:05:00.0-fc-0x5006-lun-1",
            "unknown:block",
        ),
    ] {
        let disk = format!("<disk type='block'><source dev='/dev/{path}'/></disk>");
        assert_eq!(host.describe(&disk), [expected], "{path}");
    }
}

#[test]
fn network_disk_list_omits_duplicates_and_read_only_media() {
    let disks = "
        <disk type='network'><auth username='nova'/><source protocol='rbd' name='vms/a_disk'/></disk>
        <disk type='network'><source protocol='rbd' name='vms/a_disk.eph0'/></disk>
        <disk type='network' device='lun'><source protocol='iscsi' name='iqn.2010-10.org:v2/1'/></disk>
        <disk type='network'><source protocol='nfs' name='/export/a'><host name='fd00::1'/></source></disk>
        <disk type='network'><source protocol='https' name='user:password@host/a'/></disk>
        <disk type='volume'><source pool='default' volume='a'/></disk>
        <disk type='network'><source protocol='rbd' name='config/a_disk.config'/></disk>
        <disk type='network' device='cdrom'><source protocol='rbd' name='isos/a'/></disk>
        <disk type='network'><source protocol='rbd' name='images/a'/><readonly/></disk>";
    let expected = [
        "iscsi:iqn.2010-10.org:v2",
        "nfs:[fd00::1]:/export",
        "rbd:vms",
        "unknown:https",
        "unknown:volume",
    ];
    assert_eq!(Host::new().describe(disks), expected);
}

#[test]
fn truncated_disk_list_ends_with_a_marker() {
    let disk =
        |n| format!("<disk type='network'><source protocol='rbd' name='pool-{n}/a'/></disk>");
    let list = Host::new().describe(&(0..200).map(disk).collect::<String>());
    let (last, kept) = list.split_last().unwrap();
    assert_eq!(last, "unknown:truncated");
    assert!(kept.len() > 10 && kept.concat().len() <= LIST_BYTES_MAX);
}

#[test]
fn only_shared_directories_and_pools_count_as_shared_storage() {
    let host = Host::new();
    host.write(&format!("local/{UUID}/disk"), "");
    let root = host.root.display();
    let file =
        |path: &str| format!("<disk type='file'><source file='{root}/{path}/{UUID}/disk'/></disk>");
    let block = |path: &str| format!("<disk type='block'><source dev='/dev/{path}'/></disk>");
    for (disk, expected) in [
        (file("local"), "local:sda"),
        (file("san"), "local:iscsi:iqn.2010-10.org:v1"),
        (block("mapper/mpatha"), "local:iscsi:iqn.2010-10.org:v1"),
        (block("rbd2"), "local:rbd:mapped"),
        (file("nfs"), "nfs:10.0.0.1:/nova"),
        (file("nfs/node-1"), "nfs:10.0.0.1:/nova/node-1"),
        (file("own"), "local:nfs:localhost:/nova"),
        (file("cephfs/instances"), "cephfs:fsid.fs:/instances"),
        (
            file("bound"),
            "cephfs:10.0.0.1:6789,10.0.0.2:6789:/cloud/nova",
        ),
        (file("gluster"), "glusterfs:store:/nova"),
        (file("only-in-a-container"), "unknown:file"),
    ] {
        assert_eq!(host.report(&disk).nova_storage, [expected], "{disk}");
    }
}

#[test]
fn volumes_and_swap_are_excluded_from_nova_storage() {
    let host = Host::new();
    host.write("local/disk.swap", "");
    let root = host.root.display();
    let devices = format!(
        "<disk type='block'><source dev='/dev/sdc'/><serial>{UUID}</serial></disk>
         <disk type='file'><source file='{root}/local/disk.swap'/></disk>"
    );
    let report = host.report(&devices);
    assert_eq!(
        (report.disks, report.nova_storage),
        (vec!["unknown:fc".to_owned()], vec![])
    );
    let flags = |domain: Domain| (domain.volumes, domain.has_encrypted_volume, domain.has_tpm);
    assert_eq!(flags(with_devices(&devices)), (1, false, false));
    let encrypted = devices.replace("<serial>", "<encryption format='luks'/><serial>") + "<tpm/>";
    assert_eq!(flags(with_devices(&encrypted)), (1, true, true));
}

#[test]
fn host_without_guests_reads_its_storage_from_nova_conf() {
    let host = Host::new();
    let root = host.root.display();
    let storage = |of_guests: &[String]| {
        let config = NovaConfig::read_from(&host.nova_files(&[])).ok();
        host.resolver().host_storage(of_guests.iter(), config)
    };
    assert_eq!(storage(&[]).stores, ["unknown:nova_config"]);
    host.write("excerpt", "[libvirt]\nimages_type=lvm");
    assert_eq!(storage(&[]).stores, ["local:lvm"]);
    host.write(
        "etc/nova/nova.conf",
        &format!("[DEFAULT]\nstate_path = {root}/nfs"),
    );
    assert_eq!(storage(&[]).stores, ["nfs:10.0.0.1:/nova/instances"]);

    host.write(
        "ceph.conf",
        &format!("[global]\n\tmon host = a\n\tfsid = {UUID}"),
    );
    let rbd = format!("[libvirt]\nimages_type = rbd\nimages_rbd_ceph_conf = {root}/ceph.conf");
    host.write("etc/nova/nova.conf.d/ceph.conf", &rbd);
    let stores = vec!["rbd:rbd".to_owned()];
    let ceph_fsid = Some(UUID.to_owned());
    assert_eq!(storage(&[]), HostStorage { stores, ceph_fsid });
    assert_eq!(storage(&["rbd:vms".to_owned()]).stores, ["rbd:vms"]);
}

#[test]
fn nova_conf_is_known_only_if_it_is_understood() {
    let host = Host::new();
    assert!(host.nova_resumes(&[]).is_err());
    for (text, expected) in [
        ("[DEFAULT]", Some(false)),
        ("[DEFAULT]\nRESUME = 'On'", Some(true)),
        ("[DEFAULT]\nRESUME = 1\nRESUME: NO", Some(false)),
        ("[DEFAULT]\nRESUME = 1\n[default]\nRESUME = 0", Some(true)),
        ("# nothing", None),
        ("RESUME = true", None),
        ("[DEFAULT]\n  RESUME = true", None),
        ("[DEFAULT]\nRESUME = true # for now", None),
        ("[DEFAULT]\nRESUME = $other", None),
        ("[libvirt]\nimages_type = qcow2", Some(false)),
        ("[libvirt]\nimages_type = RBD", None),
    ] {
        let text = text.replace("RESUME", "resume_guests_state_on_host_boot");
        host.write("etc/nova/nova.conf", &text);
        assert_eq!(host.nova_resumes(&[]).ok(), expected, "{text}");
    }
}

#[test]
fn the_report_interval_has_nova_s_default_and_is_in_the_excerpt() {
    let host = Host::new();
    for (line, expected) in [
        ("", Some(10)),
        ("report_interval = 50", Some(50)),
        ("report_interval = '60'", Some(60)),
        ("[agent]\nreport_interval = 50", Some(10)),
        ("report_interval = 0", None),
        ("report_interval = $other", None),
    ] {
        host.write("etc/nova/nova.conf", &format!("[DEFAULT]\n{line}"));
        let excerpt = host.nova_files(&[]).make_excerpt().unwrap();
        host.write("etc/nova/nova.conf", &excerpt);
        let config = NovaConfig::read_from(&host.nova_files(&[])).unwrap();
        assert_eq!(config.report_interval.map(u32::from), expected, "{line}");
    }
}

#[test]
fn every_file_of_nova_counts_and_only_their_own_excerpt_replaces_them() {
    let host = Host::new();
    let resumes = "[DEFAULT]\nresume_guests_state_on_host_boot = true";
    host.write("etc/nova/nova.conf", "[DEFAULT]");
    host.write("etc/kolla/nova-compute/nova.conf", resumes);
    assert_eq!(host.nova_resumes(&[]), Ok(true));
    let usual_excerpt = host.nova_files(&[]).make_excerpt().unwrap();

    host.link("etc/nova/nova.conf.d/hidden.conf", "nowhere");
    assert!(host.nova_resumes(&[]).unwrap_err().contains("hidden.conf"));
    host.write("excerpt", &usual_excerpt);
    assert_eq!(host.nova_resumes(&[]), Ok(true));

    let named = [host.root.join("own")];
    assert!(host.nova_resumes(&named).is_err());
    host.write("own/nova.conf", "[database]\nconnection = s3cret");
    let own_excerpt = host.nova_files(&named).make_excerpt().unwrap();
    assert!(!own_excerpt.contains("s3cret"));
    host.write("excerpt", &own_excerpt);
    fs::remove_dir_all(host.root.join("own")).unwrap();
    assert_eq!(host.nova_resumes(&named), Ok(false));
}

#[test]
fn volume_that_only_root_may_search_is_resolved_by_the_mount_table() {
    let host = Host::new();
    host.write("local/disk", "");
    let set_mode = |mode| {
        fs::set_permissions(host.root.join("local"), PermissionsExt::from_mode(mode)).unwrap();
    };
    set_mode(0o000);
    let user = setfsuid(Uid::from_raw(65534));
    let found = ["disk", "disk.swap"].map(|name| {
        host.describe(&format!(
            "<disk type='file'><source file='/var/lib/nova/fast/{name}'/></disk>"
        ))
    });
    setfsuid(user);
    set_mode(0o755);
    assert_eq!(found, [vec!["local:sda"], vec![]]);
}

#[test]
fn uefi_variables_and_manila_shares_are_recognised() {
    for (xml, expected) in [
        (
            "<os><loader type='pflash'/><nvram>/a_VARS.fd</nvram></os>",
            (true, false),
        ),
        ("<os firmware='efi'/>", (true, false)),
        (
            "<os firmware='efi'><loader stateless='yes'/></os>",
            (false, false),
        ),
        (
            "<devices><filesystem><driver type='virtiofs'/></filesystem></devices>",
            (false, true),
        ),
        (
            "<os/><devices><filesystem type='mount'/></devices>",
            (false, false),
        ),
    ] {
        let domain = format!("<domain><uuid>{UUID}</uuid><name>n</name>{xml}</domain>");
        let domain = domain::parse(&domain).unwrap();
        assert_eq!((domain.has_nvram, domain.has_share), expected, "{xml}");
    }
}

//! Traces a block device through sysfs to the disks or remote targets behind it.
//!
//! The agent's sandbox hides the device nodes and udev's symlinks, so this module derives the device from the path name
//! instead.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::Backing;

/// Maximum number of device-mapper and RAID layers to follow.
const LAYERS_MAX: usize = 8;

/// The block devices in sysfs.
pub(super) struct BlockDevices {
    sys: PathBuf,
    /// Maps the file name of each udev symlink to the kernel's device name.
    aliases: OnceCell<BTreeMap<String, String>>,
}

impl BlockDevices {
    pub(super) fn new(sys: PathBuf) -> Self {
        BlockDevices {
            sys,
            aliases: OnceCell::new(),
        }
    }

    /// Returns the backing storage of a device number, given as `MAJOR:MINOR`.
    pub(super) fn by_number(&self, number: &str) -> Vec<Backing> {
        self.trace(&self.sys.join("dev/block").join(number), LAYERS_MAX)
    }

    /// Returns the backing storage of a path in `/dev`.
    pub(super) fn by_path(&self, path: &str) -> Vec<Backing> {
        let parts: Vec<&str> = path.split('/').collect();
        match parts[..] {
            ["", "dev", "disk", "by-path", link] => match iscsi_target_in(link) {
                Some(target) => vec![Backing::Iscsi(target.to_owned())],
                None => Backing::unknown("block"),
            },
            ["", "dev", "rbd", pool, _, ..] => vec![Backing::Rbd(pool.to_owned())],
            ["", "dev", "disk", "by-id", link] => match link.strip_prefix("os-brick+") {
                // For an encrypted volume, the link name contains the device path, with each `/` replaced by `+`.
                Some(device) => self.by_path(&format!("/{}", device.replace('+', "/"))),
                None => self.by_alias(link),
            },
            ["", "dev", "mapper", name] => self.by_alias(&format!("dm-name-{name}")),
            ["", "dev", group, volume] => {
                // LVM doubles the hyphens within both names, because a single one separates them.
                let group = group.replace('-', "--");
                let volume = volume.replace('-', "--");
                self.by_alias(&format!("dm-name-{group}-{volume}"))
            }
            ["", "dev", name] => self.by_kernel_name(name),
            _ => Backing::unknown("block"),
        }
    }

    /// Returns the backing storage of the device that udev links to as `/dev/disk/by-id/ALIAS`.
    fn by_alias(&self, alias: &str) -> Vec<Backing> {
        let aliases = self.aliases.get_or_init(|| self.read_aliases());
        match aliases.get(alias) {
            Some(name) => self.by_kernel_name(name),
            None => Backing::unknown("block"),
        }
    }

    /// Returns the backing storage of a device such as `sda` or `dm-3`.
    fn by_kernel_name(&self, name: &str) -> Vec<Backing> {
        self.trace(&self.sys.join("class/block").join(name), LAYERS_MAX)
    }

    /// Returns the kernel's device name for each name that udev would give a symlink.
    fn read_aliases(&self) -> BTreeMap<String, String> {
        let mut aliases = BTreeMap::new();
        for device in list_directory(&self.sys.join("class/block")) {
            let mut add = |link: String| aliases.insert(link, name_of(&device).to_owned());
            let wwid = read_attribute(&device.join("device/wwid"));
            if let Some(name) = read_attribute(&device.join("dm/name")) {
                add(format!("dm-name-{name}"));
            }
            if let Some(uuid) = read_attribute(&device.join("dm/uuid")) {
                add(format!("dm-uuid-{uuid}"));
            }
            // For a SCSI disk whose world-wide ID is `naa.HEX`, udev creates the links `scsi-3HEX` and `wwn-0xHEX`.
            if let Some(naa) = wwid.as_deref().and_then(|wwid| wwid.strip_prefix("naa.")) {
                add(format!("scsi-3{naa}"));
                add(format!("wwn-0x{naa}"));
            }
        }
        aliases
    }

    /// Returns the backing storage of the device at the sysfs path `link`. Follows device-mapper and RAID devices down
    /// through at most `layers_left` layers.
    fn trace(&self, link: &Path, layers_left: usize) -> Vec<Backing> {
        let Ok(mut device) = link.canonicalize() else {
            return Backing::unknown("block");
        };
        if layers_left == 0 {
            return Backing::unknown("block");
        }
        // In sysfs, a partition is a subdirectory of its disk.
        if device.join("partition").exists() {
            device.pop();
        }
        let name = name_of(&device);
        let lower = list_directory(&device.join("slaves"));
        // Follow only device-mapper and RAID devices. DRBD also has an underlying device, but replicates it to other
        // hosts.
        if !lower.is_empty() && (name.starts_with("dm-") || name.starts_with("md")) {
            return lower
                .iter()
                .flat_map(|below| self.trace(below, layers_left - 1))
                .collect();
        }
        match self.classify_disk(&device) {
            Some(backing) => vec![backing],
            None => Backing::unknown("block"),
        }
    }

    /// Classifies a disk by its place in the device tree. Returns `None` if its storage cannot be identified.
    fn classify_disk(&self, device: &Path) -> Option<Backing> {
        let name = name_of(device);
        let below_sys = device.strip_prefix(&self.sys).ok()?;
        let ancestor_starting_with = |prefix: &str| {
            let mut names = below_sys.ancestors().map(name_of);
            names.find(|name| name.starts_with(prefix))
        };
        let class = |class: &str, entry: &str| self.sys.join("class").join(class).join(entry);
        // An iSCSI disk is below a directory `sessionN`.
        if let Some(session) = ancestor_starting_with("session") {
            return read_attribute(&class("iscsi_session", session).join("targetname"))
                .map(Backing::Iscsi);
        }
        if let Some(id) = name.strip_prefix("rbd") {
            return read_attribute(&self.sys.join(format!("bus/rbd/devices/{id}/pool")))
                .map(Backing::Rbd);
        }
        // A Fibre Channel disk is below a remote port, `rport-…`.
        if ancestor_starting_with("rport-").is_some() {
            return Some(Backing::Unknown("fc".to_owned()));
        }
        let is_local = if name.starts_with("nvme") {
            is_pcie_nvme(device.parent()?)
        } else {
            // Any other disk is local, unless it is a virtual device (such as a loop device) or is attached through SRP
            // (SCSI over RDMA).
            let is_srp =
                ancestor_starting_with("host").is_some_and(|host| class("srp_host", host).exists());
            ancestor_starting_with("virtual").is_none() && !is_srp
        };
        is_local.then(|| Backing::Local(name.to_owned()))
    }
}

/// Returns the IQN in a link name of the form `ip-PORTAL-iscsi-IQN-lun-N`, which a PCI address may precede.
fn iscsi_target_in(link: &str) -> Option<&str> {
    let (_portal, rest) = link.split_once("-iscsi-")?;
    let (target, _lun) = rest.rsplit_once("-lun-")?;
    Some(target)
}

/// Whether an NVMe disk is attached only through PCIe, and not over a network. `parent` is the disk's parent in sysfs:
/// its controller or, with native multipath, a subsystem that links to its controllers.
fn is_pcie_nvme(parent: &Path) -> bool {
    let controllers = list_directory(parent)
        .into_iter()
        .chain([parent.to_owned()]);
    let transports: Vec<String> = controllers
        .filter_map(|controller| read_attribute(&controller.join("transport")))
        .collect();
    !transports.is_empty() && transports.iter().all(|transport| transport == "pcie")
}

/// Returns the paths in a directory, or nothing if it cannot be read.
fn list_directory(directory: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(directory) else {
        return Vec::new();
    };
    entries.flatten().map(|entry| entry.path()).collect()
}

fn name_of(path: &Path) -> &str {
    let name = path.file_name().and_then(|name| name.to_str());
    name.unwrap_or_default()
}

/// Reads a sysfs attribute. Returns `None` if it is unreadable or empty.
fn read_attribute(attribute: &Path) -> Option<String> {
    let text = fs::read_to_string(attribute).ok()?;
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

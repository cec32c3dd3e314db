//! Finds out whether nova-compute's systemd unit depends on a mount.

use std::path::Path;

use ha_config::ini;

use super::unit_directories;
use crate::pollsters::libvirt::disks::config_files::{conf_files, read_file};

/// Parts of the names that distributions, kolla-ansible and DevStack give nova-compute's unit.
const UNIT_NAMES: [&str; 3] = ["nova-compute", "nova_compute", "n-cpu"];

/// Whether a drop-in below `root` makes nova-compute's unit require the file system at `mount_point`.
pub(crate) fn is_mount_required(root: &Path, mount_point: &Path) -> bool {
    let is_novas =
        |name: &str| name.ends_with(".d") && UNIT_NAMES.iter().any(|unit| name.contains(unit));
    let directories = unit_directories(root, is_novas).unwrap_or_default();
    directories
        .iter()
        .flat_map(|directory| conf_files(directory).unwrap_or_default())
        .filter_map(|path| read_file(&path).ok())
        .any(|drop_in| requires(&drop_in, mount_point))
}

/// systemd requires every mount on the way to a listed path, and does not follow symbolic links. Assignments add up,
/// and an empty one resets nothing.
fn requires(drop_in: &str, mount_point: &Path) -> bool {
    // Unlike oslo.config, systemd ignores indentation, and continues a line after a backslash.
    let lines: Vec<&str> = drop_in.lines().map(str::trim).collect();
    let entries = ini::read(&lines.join("\n").replace("\\\n", " ")).entries;
    entries
        .iter()
        .filter(|entry| entry.section == "Unit" && entry.key == "RequiresMountsFor")
        .flat_map(|entry| entry.value.split_whitespace())
        .any(|path| Path::new(path.trim_matches(['"', '\''])).starts_with(mount_point))
}

#[cfg(test)]
mod tests {
    use super::super::{UNITS, root_with};
    use super::*;

    const MOUNT_POINT: &str = "/var/lib/nova";

    #[test]
    fn a_drop_in_must_name_a_path_on_the_mount() {
        #[rustfmt::skip]
        let table = [
            ("[Unit]\nRequiresMountsFor=/var/lib/nova\n", true),
            ("[Unit]\nRequiresMountsFor=/srv \"/var/lib/nova/instances/\"\nRequiresMountsFor=\n", true),
            ("[Unit]\nAfter=a\n  RequiresMountsFor = /srv \\\n  /var/lib/nova\n", true),
            ("[Unit]\nRequiresMountsFor=/var/lib\n", false),
            ("[Unit]\nRequiresMountsFor=/var/lib/nova-2\n", false),
            ("[Unit]\n#RequiresMountsFor=/var/lib/nova\n", false),
            ("[Unit]\nWantsMountsFor=/var/lib/nova\n", false),
            ("[Service]\nRequiresMountsFor=/var/lib/nova\n", false),
        ];
        for (text, expected) in table {
            assert_eq!(requires(text, Path::new(MOUNT_POINT)), expected, "{text}");
        }
    }

    #[test]
    fn only_the_drop_ins_of_nova_compute_count() {
        for (name, expected) in [
            ("nova-compute.service.d/mount.conf", true),
            ("kolla-nova_compute-container.service.d/mount.conf", true),
            ("devstack@n-cpu.service.d/mount.conf", true),
            ("nova-compute.service.d/mount.conf.bak", false),
            ("nova-api.service.d/mount.conf", false),
        ] {
            let drop_in = "[Unit]\nRequiresMountsFor=/var/lib/nova/instances\n";
            let root = root_with(&[(&format!("{UNITS}/{name}"), drop_in)]);
            let is_required = is_mount_required(root.path(), Path::new(MOUNT_POINT));
            assert_eq!(is_required, expected, "{name}");
        }
    }
}

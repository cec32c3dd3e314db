//! Finds out what would start guests when the node boots: libvirt's autostart flags, libvirt-guests or Nova.

use std::path::Path;
use std::{fs, io};

use super::{UNITS, unit_directories};
use crate::pollsters::libvirt::disks::NovaConfig;
use crate::pollsters::libvirt::disks::config_files::{existing, read_optional};

/// The rules for systemd-tmpfiles, which are installed when the host leaves `observe` mode.
const RULE_FILE: &str = "etc/tmpfiles.d/ceilometer-polling-ha.conf";

/// The end of the path in a rule that removes the autostart links of Nova's domains.
const LINK_PATTERN: &str = "/autostart/instance-*.xml";
/// What libvirt 11.2 and later appends to the name of a link that starts its domain at the next boot only.
const ONCE_SUFFIX: &str = ".once";
/// The beginning of the domain names that [`LINK_PATTERN`] matches.
const DOMAIN_PREFIX: &str = "instance-";

const GUESTS_UNIT: &str = "libvirt-guests.service";
const GUESTS_SETTINGS: [&str; 2] = ["etc/default/libvirt-guests", "etc/sysconfig/libvirt-guests"];
/// The script has the default of `ON_BOOT`, which is `start` upstream and `ignore` on Debian.
const GUESTS_SCRIPTS: [&str; 2] = [
    "usr/lib/libvirt/libvirt-guests.sh",
    "usr/libexec/libvirt-guests.sh",
];

/// What happens to the node's guests at boot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Autostart {
    /// Whether the autostart flags of Nova's domains are removed before libvirt starts.
    pub(crate) are_flags_removed: bool,
    /// Whether each of those rules has a twin for the one-time flags, which libvirt can set when the host shuts down.
    pub(crate) are_once_flags_removed: bool,
    /// Whether libvirt-guests may start the guests that ran before a shutdown.
    pub(crate) libvirt_guests_starts: bool,
    /// Nova's `resume_guests_state_on_host_boot`; `None` if Nova's configuration is unknown.
    pub(crate) nova_resumes: Option<bool>,
}

impl Autostart {
    /// Reads the files below `root`.
    pub(crate) fn read(root: &Path, nova: Option<&NovaConfig>) -> Self {
        let rules = read_optional(&root.join(RULE_FILE));
        let rules = rules.ok().flatten().unwrap_or_default();
        let removed: Vec<&str> = rules.lines().filter_map(removed_at_boot).collect();
        let links: Vec<&str> = removed
            .iter()
            .copied()
            .filter(|path| path.ends_with(LINK_PATTERN))
            .collect();
        let has_once_rule =
            |path: &&str| removed.contains(&format!("{path}{ONCE_SUFFIX}").as_str());
        Autostart {
            are_flags_removed: !links.is_empty(),
            are_once_flags_removed: links.iter().all(has_once_rule),
            libvirt_guests_starts: libvirt_guests_starts(root).unwrap_or(true),
            nova_resumes: nova.map(|config| config.resumes_guests),
        }
    }

    pub(crate) fn is_prevented(self) -> bool {
        let are_all_flags_removed = self.are_flags_removed && self.are_once_flags_removed;
        are_all_flags_removed && !self.libvirt_guests_starts && self.nova_resumes == Some(false)
    }

    /// Whether a boot may start this domain even if its instance has left the host. Nova resumes only instances that
    /// are still its own.
    pub(crate) fn starts(self, domain_name: &str, has_flag: bool) -> bool {
        let is_flag_removed = self.are_flags_removed && domain_name.starts_with(DOMAIN_PREFIX);
        self.libvirt_guests_starts || (has_flag && !is_flag_removed)
    }
}

/// Returns the path of a rule that removes files at boot.
fn removed_at_boot(rule: &str) -> Option<&str> {
    let mut fields = rule.split_whitespace();
    if fields.next()? != "r!" {
        return None;
    }
    fields.next()
}

fn libvirt_guests_starts(root: &Path) -> io::Result<bool> {
    // If the units cannot be listed, only the settings can show that it is harmless.
    if !is_libvirt_guests_enabled(root).unwrap_or(true) {
        return Ok(false);
    }
    let mut actions = on_boot_actions(root, GUESTS_SETTINGS)?;
    if actions.is_empty() {
        actions = on_boot_actions(root, GUESTS_SCRIPTS)?;
    }
    Ok(actions.is_empty() || actions.iter().any(|action| action != "ignore"))
}

fn is_libvirt_guests_enabled(root: &Path) -> io::Result<bool> {
    let unit = fs::read_link(root.join(UNITS).join(GUESTS_UNIT));
    let is_masked = unit.is_ok_and(|target| target == Path::new("/dev/null"));
    if is_masked {
        return Ok(false);
    }
    let lists_dependencies = |name: &str| name.ends_with(".wants") || name.ends_with(".requires");
    for directory in unit_directories(root, lists_dependencies)? {
        if existing(fs::symlink_metadata(directory.join(GUESTS_UNIT)))?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the value of `ON_BOOT` from each of these shell scripts that sets it.
fn on_boot_actions(root: &Path, names: [&str; 2]) -> io::Result<Vec<String>> {
    let mut actions = Vec::new();
    for name in names {
        let script = read_optional(&root.join(name))?.unwrap_or_default();
        let last_value = script.lines().rev().find_map(assigned_action);
        actions.extend(last_value.map(str::to_owned));
    }
    Ok(actions)
}

/// Returns the value that a line gives `ON_BOOT`. For anything but a plain assignment, that is the whole command, which
/// never equals `ignore`.
fn assigned_action(line: &str) -> Option<&str> {
    let command = line.split(" #").next()?.trim();
    let may_assign = command.contains("ON_BOOT=") || command.contains("ON_BOOT:=");
    if command.starts_with('#') || !may_assign {
        return None;
    }
    let assignment = command.trim_start_matches("export ").trim_start();
    let value = assignment.strip_prefix("ON_BOOT=").unwrap_or(command);
    Some(value.trim_matches(['"', '\'']))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::super::root_with;
    use super::*;

    const RULE: &str = "r! /etc/libvirt/qemu/autostart/instance-*.xml\n\
                        r! /etc/libvirt/qemu/autostart/instance-*.xml.once\n";
    const ENABLED: (&str, &str) = (
        "etc/systemd/system/multi-user.target.wants/libvirt-guests.service",
        "",
    );

    fn read(files: &[(&str, &str)]) -> Autostart {
        let root = root_with(files);
        fs::create_dir_all(root.path().join(UNITS)).unwrap();
        Autostart {
            nova_resumes: Some(false),
            ..Autostart::read(root.path(), None)
        }
    }

    #[test]
    fn what_cannot_be_read_is_no_safeguard() {
        let root = root_with(&[(RULE_FILE, RULE)]);
        let read = || Autostart::read(root.path(), None);
        assert!(read().libvirt_guests_starts, "the units are unknown");

        fs::create_dir_all(root.path().join(UNITS)).unwrap();
        assert!(read().are_flags_removed && !read().libvirt_guests_starts);
        assert!(!read().is_prevented(), "Nova's configuration is unknown");

        fs::remove_file(root.path().join(RULE_FILE)).unwrap();
        symlink("/nowhere", root.path().join(RULE_FILE)).unwrap();
        assert!(!read().are_flags_removed);
    }

    #[test]
    fn only_a_rule_for_the_flags_of_instances_counts() {
        assert!(!read(&[]).is_prevented());
        assert!(read(&[(RULE_FILE, RULE)]).is_prevented());
        for rules in ["", &format!("# {RULE}"), "r! /etc/libvirt/other-*.xml"] {
            assert!(!read(&[(RULE_FILE, rules)]).is_prevented());
        }
    }

    #[test]
    fn each_directory_needs_a_rule_for_one_time_flags_too() {
        let rules = format!("{RULE}r! /srv/qemu/autostart/instance-*.xml\n");
        let autostart = read(&[(RULE_FILE, &rules)]);
        assert!(autostart.are_flags_removed && !autostart.is_prevented());
    }

    #[test]
    fn libvirt_guests_is_harmless_if_it_is_disabled_or_ignores_the_guests() {
        let [debian, red_hat] = GUESTS_SETTINGS;
        let [debian_script, upstream_script] = GUESTS_SCRIPTS;
        let ignores_by_default = (debian_script, "ON_BOOT=\"ignore\"\n");
        let starts_by_default = (upstream_script, "ON_BOOT=\"start\"\n");
        #[rustfmt::skip]
        let table: [(&[(&str, &str)], bool); 11] = [
            (&[(debian, "ON_BOOT=start")], false),
            (&[ENABLED], true),
            (&[ENABLED, ignores_by_default, (debian, "#ON_BOOT=start")], false),
            (&[ENABLED, ignores_by_default, (debian, "ON_BOOT=ignore\n export ON_BOOT=start")], true),
            (&[ENABLED, ignores_by_default, (debian, "ON_BOOT=$ACTION")], true),
            (&[ENABLED, ignores_by_default, (debian, "readonly ON_BOOT=start")], true),
            (&[ENABLED, ignores_by_default, (debian, "START_DELAY=5; ON_BOOT=start")], true),
            (&[ENABLED, ignores_by_default, (debian, "ON_BOOT=ignore ON_BOOT=start")], true),
            (&[ENABLED, starts_by_default, (red_hat, "# ON_BOOT=ignore")], true),
            (&[ENABLED, starts_by_default, (red_hat, "ON_BOOT='ignore' # for Nova")], false),
            (&[ENABLED, (debian, "ON_BOOT=ignore"), (red_hat, "ON_BOOT=start")], true),
        ];
        for (files, expected) in table {
            assert_eq!(read(files).libvirt_guests_starts, expected, "{files:?}");
        }

        let masked = root_with(&[ENABLED]);
        symlink("/dev/null", masked.path().join(UNITS).join(GUESTS_UNIT)).unwrap();
        assert!(!Autostart::read(masked.path(), None).libvirt_guests_starts);
    }

    #[test]
    fn the_rule_removes_only_the_flags_of_novas_domains() {
        assert!(read(&[]).starts("instance-0000002a", true));
        let with_rule = read(&[(RULE_FILE, RULE)]);
        assert!(!with_rule.starts("instance-0000002a", true));
        assert!(with_rule.starts("vm-42", true));
        assert!(!with_rule.starts("vm-42", false));

        let with_libvirt_guests = read(&[(RULE_FILE, RULE), ENABLED]);
        assert!(!with_libvirt_guests.is_prevented());
        assert!(with_libvirt_guests.starts("instance-0000002a", false));
    }
}

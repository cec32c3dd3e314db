//! Checks that the kernel reports a panic to the BMC, the server's management controller.
//!
//! A panic in the BMC's event log shows that the host has crashed, so its failover need not wait for the grace period.

use std::fs;
use std::path::Path;

use ha_doctor::runner::Findings;
use ha_doctor::{Code, Finding};

use super::Node;

pub(super) fn check(_: &Node, findings: &Findings) {
    findings.extend(examine(Path::new("/sys")));
}

/// Checks the kernel's panic settings in the sysfs tree at `sys`. Returns `None` for a machine without an IPMI
/// interface.
fn examine(sys: &Path) -> Option<Finding> {
    // `ipmi_bmc.0` appears when the driver has found a BMC. DMI entry 38 is the firmware's record of a BMC.
    let has_driver = sys.join("bus/platform/devices/ipmi_bmc.0").exists();
    let has_bmc = has_driver || sys.join("firmware/dmi/entries/38-0").exists();
    if !has_bmc {
        return None;
    }

    let consequence =
        "the BMC will not learn of a kernel panic, so a failover waits for the grace period";
    let finding = if !has_driver {
        Code::ipmi_driver_missing.found(consequence)
    } else if !is_panic_event_enabled(sys) {
        Code::panic_event_off.found(consequence)
    } else if kdump_runs_first(sys) {
        Code::panic_event_preempted.found(consequence)
    } else {
        // Linux sends event message revision 3, and OpenBMC's dbus-sdr handler accepts only 4.
        let found = "the kernel is set to send a panic event; whether it is logged depends on the BMC, and some \
                     OpenBMC builds discard it";
        Code::panic_event_on.found(found)
    };
    Some(finding)
}

fn is_panic_event_enabled(sys: &Path) -> bool {
    read_setting(sys, "module/ipmi_msghandler/parameters/panic_op")
        .is_some_and(|operation| operation != "none")
}

/// Whether a panic starts the crash kernel (kdump) before the IPMI driver is notified, so that no event is sent.
fn kdump_runs_first(sys: &Path) -> bool {
    let is_kdump_loaded = read_setting(sys, "kernel/kexec_crash_loaded").as_deref() == Some("1");
    if !is_kdump_loaded {
        return false;
    }
    let post_notifiers = read_setting(sys, "module/kernel/parameters/crash_kexec_post_notifiers");
    let notifies_drivers_first = post_notifiers.as_deref() == Some("Y");
    !notifies_drivers_first
}

fn read_setting(sys: &Path, name: &str) -> Option<String> {
    let text = fs::read_to_string(sys.join(name)).ok()?;
    Some(text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use ha_doctor::CheckResult;

    use super::*;

    #[test]
    fn enabled_panic_event_passes_without_promising_that_the_bmc_logs_it() {
        let sys = tempfile::tempdir().unwrap();
        assert!(examine(sys.path()).is_none());
        let parameters = sys.path().join("module/ipmi_msghandler/parameters");
        fs::create_dir_all(&parameters).unwrap();
        fs::create_dir_all(sys.path().join("bus/platform/devices/ipmi_bmc.0")).unwrap();
        let with = |operation| {
            fs::write(parameters.join("panic_op"), operation).unwrap();
            examine(sys.path()).unwrap()
        };
        assert_eq!(with("none\n").verdict, CheckResult::Warn);
        let finding = with("event\n");
        assert_eq!(finding.verdict, CheckResult::Pass);
        assert!(finding.found.contains("depends on the BMC"));
    }
}

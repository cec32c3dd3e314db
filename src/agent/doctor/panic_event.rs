//! Checks that the kernel tells the BMC of a panic, which lets the decider skip the grace period.

use std::fs;
use std::path::Path;

use ha_doctor::runner::Findings;
use ha_doctor::{Code, Diagnosis};

use super::Node;

pub(super) fn check(_: &Node, findings: &Findings) {
    findings.extend(examine(Path::new("/sys")));
}

/// Checks the kernel's panic settings in the sysfs tree at `sys`. Returns `None` for a machine without an IPMI
/// interface.
fn examine(sys: &Path) -> Option<Diagnosis> {
    let read = |name: &str| {
        fs::read_to_string(sys.join(name))
            .map(|text| text.trim().to_owned())
            .ok()
    };
    // `ipmi_bmc.0` appears when the driver has found a BMC. DMI entry 38 is the firmware's record of a BMC.
    let has_driver = sys.join("bus/platform/devices/ipmi_bmc.0").exists();
    if !has_driver && !sys.join("firmware/dmi/entries/38-0").exists() {
        return None;
    }
    let is_enabled = read("module/ipmi_msghandler/parameters/panic_op")
        .is_some_and(|operation| operation != "none");
    // If a crash kernel is loaded (kdump), a panic starts it before the IPMI driver is notified, unless
    // `crash_kexec_post_notifiers` is set.
    let kdump_comes_first = read("kernel/kexec_crash_loaded").as_deref() == Some("1")
        && read("module/kernel/parameters/crash_kexec_post_notifiers").as_deref() != Some("Y");
    let code = if !has_driver {
        Code::ipmi_driver_missing
    } else if !is_enabled {
        Code::panic_event_off
    } else if kdump_comes_first {
        Code::panic_event_preempted
    } else {
        // Linux sends event message revision 3, and OpenBMC's dbus-sdr handler accepts only 4.
        let found = "the kernel is set to send a panic event; whether it is logged depends on the BMC, and some \
                     OpenBMC builds discard it";
        return Some(Code::panic_event_on.found(found));
    };
    Some(code.found(
        "the BMC will not learn of a kernel panic, so a failover waits for the grace period",
    ))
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
            examine(sys.path()).unwrap().finding
        };
        assert_eq!(with("none\n").verdict, CheckResult::Warn);
        let finding = with("event\n");
        assert_eq!(finding.verdict, CheckResult::Pass);
        assert!(finding.found.contains("depends on the BMC"));
    }
}

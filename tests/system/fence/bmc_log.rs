//! Reads the event log of `ipmi_sim` and the boot progress of a Redfish emulator. `tests/hosts/panic.rs` has a real
//! kernel write the log.

use std::process::Command;

use ha_decider_core::{BmcLog, CrashKind, LogEntry};
use ha_fence::Fencer;

use super::Site;
use crate::support::fence_devices::{PASSWORD, Protocol, SimulatedBmc, USERNAME};
use crate::support::{run, wait_for};

const UUID: &str = "4c4c4544-0042-3510-8052-b4c04f564433";
const ADD_ENTRY: &str = "raw 0x0a 0x44 0 0 2 0 0 0 0";

fn ipmitool(bmc: &SimulatedBmc, words: &str) -> String {
    let mut command = Command::new("ipmitool");
    command.args([
        "-I",
        "lanplus",
        "-C",
        "3",
        "-H",
        "127.0.0.1",
        "-U",
        USERNAME,
        "-P",
        PASSWORD,
        "-p",
    ]);
    run(command.arg(bmc.port.to_string()).args(words.split(' ')))
}

async fn mark(fencer: &Fencer) -> BmcLog {
    fencer.check("n").await.unwrap().remove(0).log.unwrap()
}

#[tokio::test]
async fn only_ipmi_entries_after_the_mark_show_a_crash() {
    let (site, bmc) = (Site::new(), SimulatedBmc::start(Protocol::Ipmi, UUID));
    let (fencer, ids) = site.fencer(&bmc.device());
    let crash_since = async |mark: &BmcLog| {
        let BmcLog::Events { entries, .. } = mark else {
            panic!("{mark:?}")
        };
        let clock = ipmitool(&bmc, "raw 0x0a 0x48");
        wait_for("the BMC's clock", || {
            (ipmitool(&bmc, "raw 0x0a 0x48") != clock).then_some(())
        });
        let from = entries.last().map_or(LogEntry::FIRST, |it| it.id());
        let log = fencer.bmc_log("n", &ids[0], from).await.unwrap();
        log.crash_since(mark).map(|(kind, _)| kind)
    };
    let watchdog = format!("{ADD_ENTRY} 0x20 0 4 0x23 1 0x6f 0xc1 4 0xff");

    let empty = mark(&fencer).await;
    assert_eq!(crash_since(&empty).await, None);
    ipmitool(&bmc, &watchdog);
    assert_eq!(crash_since(&empty).await, Some(CrashKind::Watchdog));

    let later = mark(&fencer).await;
    ipmitool(&bmc, &format!("{ADD_ENTRY} 0x81 0 4 0x20 1 0x6f 0xa1 0 0"));
    assert_eq!(crash_since(&later).await, None);
    ipmitool(&bmc, &format!("{ADD_ENTRY} 0x01 0 4 0x1d 1 0x6f 2 0 0"));
    assert_eq!(crash_since(&later).await, Some(CrashKind::Reset));

    ipmitool(&bmc, "sel clear");
    ipmitool(&bmc, &watchdog);
    assert_eq!(crash_since(&later).await, None);
}

#[tokio::test]
async fn only_the_whole_power_unit_shows_a_power_failure() {
    let (site, bmc) = (Site::new(), SimulatedBmc::start(Protocol::Ipmi, UUID));
    let (fencer, ids) = site.fencer(&bmc.device());
    let mark = mark(&fencer).await;
    let clock = ipmitool(&bmc, "raw 0x0a 0x48");
    wait_for("the BMC's clock", || {
        (ipmitool(&bmc, "raw 0x0a 0x48") != clock).then_some(())
    });
    for (event, description, is_failure) in [
        ("0x08 1 0x6f 3", "Power Supply AC lost", false),
        ("0x09 1 0x6f 0", "Power off/down", false),
        ("0x09 1 0x6f 4", "| AC lost", true),
    ] {
        ipmitool(&bmc, &format!("{ADD_ENTRY} 0x20 0 4 {event} 0xff 0xff"));
        let listed = ipmitool(&bmc, "sel list last 1");
        assert!(listed.contains(description), "{listed}");
        let log = fencer.bmc_log("n", &ids[0], LogEntry::FIRST).await.unwrap();
        assert_eq!(log.power_failure_since(&mark).is_some(), is_failure);
        assert!(!log.has_ac_failed());
    }
}

#[tokio::test]
async fn redfish_shows_a_reset_only_if_a_booted_host_is_back_in_its_firmware() {
    let (site, bmc) = (Site::new(), SimulatedBmc::start(Protocol::Redfish, UUID));
    let (fencer, ids) = site.fencer(&bmc.device());
    for (before, after, expected) in [
        (
            "OSRunning",
            "MemoryInitializationStarted",
            Some(CrashKind::Reset),
        ),
        ("OSRunning", "None", None),
        (
            "MemoryInitializationStarted",
            "MemoryInitializationStarted",
            None,
        ),
    ] {
        bmc.set_boot_progress(before);
        let mark = mark(&fencer).await;
        bmc.set_boot_progress(after);
        let log = fencer.bmc_log("n", &ids[0], LogEntry::FIRST).await.unwrap();
        assert_eq!(log.crash_since(&mark).map(|it| it.0), expected, "{after}");
    }
}

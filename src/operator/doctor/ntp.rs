//! Checks NTP synchronization with `timedatectl`, which reads the kernel's status for any NTP client.

use std::process::{Command, Stdio};
use std::time::Duration;

use super::{Check, Finding};
use crate::app::workers::within;

/// Timeout for `timedatectl`, which has to activate a service over D-Bus.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks whether the clock is synchronized by NTP.
pub(super) fn check_ntp() -> Finding {
    let about = Check::Clock.about("this machine");
    let result = within("clock", RESPONSE_TIMEOUT, || {
        let mut command = Command::new("timedatectl");
        command
            .args(["show", "--property=NTPSynchronized", "--value"])
            .stdin(Stdio::null())
            .output()
    });
    let printed = result.flatten().map(|output| output.stdout);
    match printed.as_deref().map(<[u8]>::trim_ascii) {
        Ok(b"yes") => about.pass("the clock is synchronized by NTP"),
        Ok(b"no") => about.warn(
            "the clock is not synchronized by NTP",
            "install an NTP client such as chrony and check that it can reach its servers",
        ),
        _ => about.unseen(
            "timedatectl did not report the NTP status",
            "check with `chronyc tracking` or `ntpq -p`",
        ),
    }
}

//! Checks NTP synchronization with `timedatectl`, which reads the kernel's status for any NTP client.

use std::process::{Command, Stdio};
use std::time::Duration;

use ha_app::workers::within;

use super::{Code, Finding};

/// Timeout for `timedatectl`, which has to activate a service over D-Bus.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks whether the clock is synchronized by NTP.
pub fn check_ntp() -> Finding {
    let result = within("clock", RESPONSE_TIMEOUT, || {
        let mut command = Command::new("timedatectl");
        command
            .args(["show", "--property=NTPSynchronized", "--value"])
            .stdin(Stdio::null())
            .output()
    });
    let printed = result.flatten().map(|output| output.stdout);
    match printed.as_deref().map(<[u8]>::trim_ascii) {
        Ok(b"yes") => Code::ntp_ok.found("the clock is synchronized by NTP"),
        Ok(b"no") => Code::ntp_off.found("the clock is not synchronized by NTP"),
        _ => Code::ntp_unchecked.found("timedatectl did not report the NTP status"),
    }
}

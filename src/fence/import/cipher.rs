//! Finds the cipher suite of IPMI BMCs. Without one, ipmitool first asks the BMC for its list, and waits 10 s for a BMC
//! that does not give it. Every request of a fence would take that much longer.

use std::time::Duration;

use ha_model::Secret;

use crate::device::Device;
use crate::file::DevicesFile;
use crate::ipmi;
use crate::process::Deadline;

const OPTION: &str = "cipher";

/// The suites that authenticate and encrypt, and that BMCs offer, the stronger first.
const SUITES: [&str; 2] = ["17", "3"];

/// The request "Get Chassis Status", which needs the lowest privilege and switches nothing.
const GET_CHASSIS_STATUS: [u8; 2] = [0x00, 0x01];

/// The timeout for one suite. A BMC refuses a wrong one at once.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Whether the device uses IPMI 2.0, and has no cipher suite.
pub(crate) fn is_missing(device: &Device) -> bool {
    device.is_ipmi() && device.uses_lanplus() && device.option(OPTION).is_none()
}

/// Gives a device without a suite the one that its BMC accepts, and returns a line for the operator. A BMC that accepts
/// none, for example because it is down, keeps the suite that it has in the `earlier` file.
pub(super) async fn add(device: &mut Device, earlier: Option<&DevicesFile>) -> String {
    let name = device.describe();
    let mut last_error = String::new();
    for suite in SUITES {
        set(device, suite);
        match ipmi::raw(device, &GET_CHASSIS_STATUS, Deadline::after(TIMEOUT)).await {
            Ok(_) => return format!("{name} accepts cipher suite {suite}"),
            Err(error) => last_error = error.to_string(),
        }
    }
    let mut earlier_devices = earlier.into_iter().flat_map(DevicesFile::devices);
    let same = earlier_devices.find(|(_, other)| other.describe() == name);
    if let Some(suite) = same.and_then(|(_, other)| other.option(OPTION)) {
        set(device, suite);
        return format!("{name} does not answer, and keeps cipher suite {suite}: {last_error}");
    }
    device.options.remove(OPTION);
    format!("{name} answers with neither cipher suite 17 nor 3: {last_error}")
}

fn set(device: &mut Device, suite: &str) {
    let value = Secret::new(suite.to_owned());
    device.options.insert(OPTION.to_owned(), value);
}

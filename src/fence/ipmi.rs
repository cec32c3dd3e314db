//! Sends raw IPMI requests to a BMC through `ipmitool`, whose formatted output differs between versions.

use super::agent::ipmitool;
use super::device::Device;
use super::process::{self, Deadline, Invocation};
use super::secrets::Handover;

/// How `ipmitool` prints the completion code "requested record not present".
const NOT_PRESENT: &str = "rsp=0xcb";

/// Why an IPMI request failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum IpmiError {
    #[error("the BMC has no such record")]
    NotPresent,
    #[error("{0}")]
    Other(String),
}

/// Sends a request, which starts with the network function and the command. Returns the response's data.
pub(super) async fn raw(
    device: &Device,
    request: &[u8],
    deadline: Deadline,
) -> Result<Vec<u8>, IpmiError> {
    let secrets = Handover::to_ipmitool(device);
    let mut arguments = connection_arguments(device, &secrets);
    let request: Vec<String> = request.iter().map(|byte| format!("{byte:#04x}")).collect();
    arguments.push("raw");
    arguments.extend(request.iter().map(String::as_str));
    let invocation = Invocation {
        program: ipmitool(device),
        arguments,
        environment: &secrets.environment,
        ..Invocation::default()
    };
    let output = process::run(&invocation, deadline)
        .await
        .map_err(|error| IpmiError::Other(format!("ipmitool: {error}")))?;

    // ipmitool prints the response as hexadecimal bytes, such as `01 a4 ff`.
    let bytes: Result<Vec<u8>, _> = output
        .stdout
        .split_whitespace()
        .map(|hex| u8::from_str_radix(hex, 16))
        .collect();
    if output.code == Some(0)
        && let Ok(bytes) = bytes
    {
        return Ok(bytes);
    }
    if output.stderr.contains(NOT_PRESENT) {
        return Err(IpmiError::NotPresent);
    }
    let message = format!("ipmitool failed: {}", output.stderr.trim());
    Err(IpmiError::Other(device.redact(&message)))
}

/// Translates the device's options to ipmitool's flags.
fn connection_arguments<'a>(device: &'a Device, secrets: &Handover) -> Vec<&'a str> {
    let interface = if device.uses_lanplus() {
        "lanplus"
    } else {
        "lan"
    };
    let mut arguments = vec!["-I", interface];
    arguments.extend(&secrets.ipmitool_flags);
    for (flag, name) in [
        ("-H", "ip"),
        ("-p", "ipport"),
        ("-U", "username"),
        ("-A", "auth"),
        ("-C", "cipher"),
        ("-L", "privlvl"),
        ("-t", "target"),
        ("-y", "hexadecimal_kg"),
    ] {
        if let Some(value) = device.option(name)
            && !secrets.replaces(name)
        {
            arguments.extend([flag, value]);
        }
    }
    arguments
}

//! Sends raw IPMI requests to a BMC through `ipmitool`, whose formatted output differs between versions.

use super::agent::{IPMI_PASSWORD_VARIABLE, ipmitool};
use super::device::Device;
use super::process::{self, Deadline, Invocation};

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
    let interface = if device.uses_lanplus() {
        "lanplus"
    } else {
        "lan"
    };
    let mut arguments = vec!["-I", interface, "-E"];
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
        arguments.extend(
            device
                .option(name)
                .into_iter()
                .flat_map(|value| [flag, value]),
        );
    }
    let request = Vec::from_iter(request.iter().map(|byte| format!("{byte:#04x}")));
    arguments.push("raw");
    arguments.extend(request.iter().map(String::as_str));
    let invocation = Invocation {
        program: ipmitool(device),
        arguments,
        environment: vec![(
            IPMI_PASSWORD_VARIABLE,
            device.option("password").unwrap_or_default(),
        )],
        ..Invocation::default()
    };
    let output = process::run(&invocation, deadline)
        .await
        .map_err(|error| IpmiError::Other(format!("ipmitool: {error}")))?;
    let bytes = output
        .stdout
        .split_whitespace()
        .map(|it| u8::from_str_radix(it, 16));
    match (output.code, bytes.collect()) {
        (Some(0), Ok(bytes)) => Ok(bytes),
        _ if output.stderr.contains(NOT_PRESENT) => Err(IpmiError::NotPresent),
        _ => Err(IpmiError::Other(
            device.redact(&format!("ipmitool failed: {}", output.stderr.trim())),
        )),
    }
}

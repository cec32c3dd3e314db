//! Reads a machine's system UUID from its BMC.
//!
//! Some firmware reports a placeholder, such as all zeros, which does not identify the machine.

use ha_model::{hyphenated, is_placeholder};
use serde_json::Value;

use super::device::Device;
use super::process::Deadline;
use super::{ipmi, redfish};

/// The IPMI command Get System GUID. `ipmitool mc guid` sends it too, but guesses the byte order, and its guess differs
/// between versions.
const GET_SYSTEM_GUID: [u8; 2] = [0x06, 0x37];

/// Reads the system UUID, in the byte order that the device uses. Returns None if the device has no UUID, reports a
/// placeholder or fails.
pub(super) async fn read(device: &Device, deadline: Deadline) -> Option<String> {
    if !device.is_ipmi() && !device.is_redfish() {
        return None;
    }
    match query_bmc(device, deadline).await {
        Ok(bits) if is_placeholder(bits) => None,
        Ok(bits) => Some(hyphenated(bits)),
        Err(error) => {
            tracing::info!(
                device = device.describe(),
                error,
                "failed to read the system UUID"
            );
            None
        }
    }
}

/// Like [`read`] for an IPMI or Redfish device, but returns the reason why there is no UUID.
pub(super) async fn try_read(device: &Device, deadline: Deadline) -> Result<String, String> {
    let bits = query_bmc(device, deadline).await?;
    if is_placeholder(bits) {
        return Err("its system UUID is a placeholder".to_owned());
    }
    Ok(hyphenated(bits))
}

/// Asks the BMC for the system UUID over IPMI or Redfish.
async fn query_bmc(device: &Device, deadline: Deadline) -> Result<u128, String> {
    if device.is_ipmi() {
        query_over_ipmi(device, deadline).await
    } else {
        query_over_redfish(device, deadline).await
    }
}

async fn query_over_ipmi(device: &Device, deadline: Deadline) -> Result<u128, String> {
    let response = ipmi::raw(device, &GET_SYSTEM_GUID, deadline)
        .await
        .map_err(|error| error.to_string())?;
    match <[u8; 16]>::try_from(response) {
        Ok(bytes) => Ok(u128::from_be_bytes(bytes)),
        Err(_) => Err("ipmitool returned no GUID".to_owned()),
    }
}

async fn query_over_redfish(device: &Device, deadline: Deadline) -> Result<u128, String> {
    let system = redfish::system(device, deadline).await?;
    let bits = system
        .get("UUID")
        .and_then(Value::as_str)
        .and_then(parse_uuid);
    bits.ok_or_else(|| "the system has no UUID".to_owned())
}

/// Reads 32 hexadecimal digits, ignoring separators.
fn parse_uuid(text: &str) -> Option<u128> {
    let digits = text.replace(|c: char| c.is_whitespace() || c == '-', "");
    let is_uuid = digits.len() == 32 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !is_uuid {
        return None;
    }
    u128::from_str_radix(&digits, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_recognised_in_any_byte_order() {
        for (text, expected) in [
            ("00000000-0000-0000-0000-000000000000", true),
            ("FFFFFFFF-FFFF-FFFF-FFFF-FFFFFFFFFFFF", true),
            ("03000200-0400-0500-0006-000700080009", true),
            ("00020003-0004-0005-0006-000700080009", true),
            (" 09 00 08 00 07 00 06 00 00 05 00 04 00 02 00 03\n", true),
            ("fefefefe-fefe-fefe-fefe-fefefefefefe", true),
            // Supermicro: zeros and a MAC address.
            ("00000000-0000-0000-0000-ac1f6b8a12c4", false),
            ("4c4c4544-0042-3510-8052-b4c04f564433", false),
        ] {
            assert_eq!(
                parse_uuid(text).map(is_placeholder),
                Some(expected),
                "{text}"
            );
        }
        assert_eq!(parse_uuid("4c4c4544-0042"), None);
    }
}

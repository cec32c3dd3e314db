//! Queries a BMC directly over IPMI or Redfish, to read the machine's system UUID and to find out why a login was
//! refused.

use std::{env, fs};

use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, StatusCode};
use serde_json::Value;
use tokio::time::timeout_at;

use super::agent::{IPMI_PASSWORD_VARIABLE, ipmitool};
use super::device::Device;
use super::process::{self, Deadline, Invocation};
use crate::model::{hyphenated, is_placeholder};
use crate::support::log::Chain;

/// Maximum size of a Redfish document; a system resource has about 10 kB.
const DOCUMENT_BYTES_MAX: usize = 1 << 20;

/// Maximum number of redirects to follow. Only redirects to the same BMC are followed.
const REDIRECTS_MAX: usize = 3;

/// Why a Redfish request failed.
#[derive(Debug, thiserror::Error)]
enum RedfishError {
    #[error("the BMC refused the login with {0}{1}; check username and password")]
    Refused(StatusCode, String),
    #[error("{0}")]
    Other(String),
}

impl From<String> for RedfishError {
    fn from(message: String) -> Self {
        RedfishError::Other(message)
    }
}

/// Returns a description of the error if the device's Redfish service refuses the login. `fence_redfish` prints only a
/// traceback in that case.
pub(super) async fn refusal(device: &Device, deadline: Deadline) -> Option<String> {
    if !device.is_redfish() {
        return None;
    }
    match timeout_at(deadline.at, over_redfish(device)).await {
        Ok(Err(error @ RedfishError::Refused(..))) => Some(format!(
            "{}: {}",
            device.describe(),
            device.redact(&error.to_string())
        )),
        _ => None,
    }
}

/// Reads the system UUID, in the byte order that the device uses. Returns None if the device has no UUID, reports a
/// placeholder or fails.
pub(super) async fn read(device: &Device, deadline: Deadline) -> Option<String> {
    if !device.is_ipmi() && !device.is_redfish() {
        return None;
    }
    let bits = query(device, deadline).await.inspect_err(|error| {
        tracing::info!(
            device = device.describe(),
            error,
            "failed to read the system UUID"
        );
    });
    bits.ok()
        .filter(|bits| !is_placeholder(*bits))
        .map(hyphenated)
}

/// Like [`read`] for an IPMI or Redfish device, but returns the reason why there is no UUID.
pub(super) async fn try_read(device: &Device, deadline: Deadline) -> Result<String, String> {
    match query(device, deadline).await? {
        bits if is_placeholder(bits) => Err("its system UUID is a placeholder".to_owned()),
        bits => Ok(hyphenated(bits)),
    }
}

async fn query(device: &Device, deadline: Deadline) -> Result<u128, String> {
    let bits = if device.is_ipmi() {
        over_ipmi(device, deadline).await
    } else {
        let bits = timeout_at(deadline.at, over_redfish(device)).await;
        let bits = bits.map(|it| it.map_err(|error| error.to_string()));
        bits.unwrap_or_else(|_| Err("timed out".to_owned()))
    };
    bits.map_err(|error| device.redact(&error))
}

/// Sends the IPMI command Get System GUID as a raw request. `ipmitool mc guid` sends the same command, but it guesses
/// the byte order, and its guess differs between versions.
async fn over_ipmi(device: &Device, deadline: Deadline) -> Result<u128, String> {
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
    arguments.extend(["raw", "0x06", "0x37"]);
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
        .map_err(|error| format!("ipmitool: {error}"))?;
    let bits = parse(&output.stdout).filter(|_| output.code == Some(0));
    bits.ok_or_else(|| format!("ipmitool returned no GUID: {}", output.stderr.trim()))
}

async fn over_redfish(device: &Device) -> Result<u128, RedfishError> {
    let client = client(device).map_err(|error| Chain(&*error).to_string())?;
    let system = match device.option("systems_uri") {
        Some(path) => path.to_owned(),
        None => default_system(&client, device).await?,
    };
    let system = get(&client, device, &system).await?;
    let bits = system.get("UUID").and_then(Value::as_str).and_then(parse);
    Ok(bits.ok_or_else(|| "the system has no UUID".to_owned())?)
}

/// Returns the path of the last system that the service lists. `fence_redfish` controls that system if `systems_uri` is
/// not set.
async fn default_system(client: &Client, device: &Device) -> Result<String, RedfishError> {
    let link = |value: Option<&Value>| {
        let path = value.and_then(|value| value.get("@odata.id")?.as_str());
        path.map(str::to_owned)
            .ok_or_else(|| "the service lists no system".to_owned())
    };
    let root = get(
        client,
        device,
        device.option("redfish_uri").unwrap_or("/redfish/v1"),
    )
    .await?;
    let systems = get(client, device, &link(root.get("Systems"))?).await?;
    let members = systems.get("Members").and_then(Value::as_array);
    Ok(link(members.and_then(|members| members.last()))?)
}

/// Builds an HTTP client that trusts the same certificates as `fence_redfish`.
fn client(device: &Device) -> Result<Client, Box<dyn std::error::Error + Send + Sync>> {
    // This fails only if a crypto provider is already installed.
    let _ = tokio_rustls::rustls::crypto::ring::default_provider().install_default();
    let redirects = Policy::custom(|attempt| {
        let origin = attempt.previous().first().map(reqwest::Url::origin);
        match origin == Some(attempt.url().origin()) && attempt.previous().len() <= REDIRECTS_MAX {
            true => attempt.follow(),
            false => attempt.stop(),
        }
    });
    let mut builder = Client::builder().no_proxy().redirect(redirects);
    if device.flag("ssl_insecure") == Some(true) {
        builder = builder.tls_danger_accept_invalid_certs(true);
    } else if let Some(bundle) = env::var_os("REQUESTS_CA_BUNDLE") {
        builder = builder.tls_certs_only(Certificate::from_pem_bundle(&fs::read(bundle)?)?);
    }
    Ok(builder.build()?)
}

async fn get(client: &Client, device: &Device, path: &str) -> Result<Value, RedfishError> {
    // Accept only paths. Any other link could change the URL's host, and the password would then be sent to that host.
    if !path.starts_with('/') {
        return Err("the service returned a link that is not a path"
            .to_owned()
            .into());
    }
    let (ip, port) = (
        device.option("ip").unwrap_or_default(),
        device.option("ipport").unwrap_or("443"),
    );
    let url = match ip.contains(':') {
        true => format!("https://[{ip}]:{port}{path}"),
        false => format!("https://{ip}:{port}{path}"),
    };
    let request = client
        .get(url)
        .basic_auth(
            device.option("username").unwrap_or_default(),
            device.option("password"),
        )
        .header("Accept", "application/json")
        .header("OData-Version", "4.0");
    let describe = |error: reqwest::Error| Chain(&error.without_url()).to_string();
    let mut response = request.send().await.map_err(describe)?;
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(describe)? {
        body.extend_from_slice(&chunk);
        if body.len() > DOCUMENT_BYTES_MAX {
            return Err("the response is larger than 1 MiB".to_owned().into());
        }
    }
    let document = serde_json::from_slice::<Value>(&body);
    match response.status() {
        status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
            let document = document.unwrap_or_default();
            let places = ["/error/@Message.ExtendedInfo/0/Message", "/error/message"];
            let reason = places.iter().find_map(|it| document.pointer(it)?.as_str());
            let reason = reason.map_or(String::new(), |it| format!(" ({it:.100})"));
            Err(RedfishError::Refused(status, reason))
        }
        status if !status.is_success() => Err(format!("HTTP status {status}").into()),
        _ => Ok(document.map_err(|error| format!("invalid JSON: {error}"))?),
    }
}

/// Reads 32 hexadecimal digits, ignoring separators.
fn parse(text: &str) -> Option<u128> {
    let digits = text.replace(|c: char| c.is_whitespace() || c == '-', "");
    let is_uuid = digits.len() == 32 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    u128::from_str_radix(&digits, 16).ok().filter(|_| is_uuid)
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
            assert_eq!(parse(text).map(is_placeholder), Some(expected), "{text}");
        }
        assert_eq!(parse("4c4c4544-0042"), None);
    }
}

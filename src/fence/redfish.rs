//! Reads a host's system resource from its BMC over Redfish, which `fence_redfish` does not pass on.

use std::env;

use ha_support::log::Chain;
use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, StatusCode};
use serde_json::Value;
use tokio::time::timeout_at;

use super::device::Device;
use super::process::Deadline;

/// Maximum size of a Redfish document; a system resource has about 10 kB.
const DOCUMENT_BYTES_MAX: usize = 1 << 20;

/// Maximum number of redirects to follow. Only redirects to the same BMC are followed.
const REDIRECTS_MAX: usize = 3;

/// Maximum length of a quoted error message of the BMC, in characters.
const REASON_CHARS_MAX: usize = 100;

/// Why a Redfish request failed.
#[derive(Debug, thiserror::Error)]
enum RedfishError {
    /// The HTTP status, and the BMC's explanation as [`quote_reason`] formats it.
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
pub(super) async fn login_refusal(device: &Device, deadline: Deadline) -> Option<String> {
    if !device.is_redfish() {
        return None;
    }
    match timeout_at(deadline.at, read_system(device)).await {
        Ok(Err(error @ RedfishError::Refused(..))) => Some(format!(
            "{}: {}",
            device.describe(),
            device.redact(&error.to_string())
        )),
        _ => None,
    }
}

/// Returns the `ComputerSystem` resource of the machine that the device controls.
pub(super) async fn system(device: &Device, deadline: Deadline) -> Result<Value, String> {
    match timeout_at(deadline.at, read_system(device)).await {
        Ok(result) => result.map_err(|error| device.redact(&error.to_string())),
        Err(_) => Err("timed out".to_owned()),
    }
}

async fn read_system(device: &Device) -> Result<Value, RedfishError> {
    let client = build_client(device).map_err(|error| Chain(&*error).to_string())?;
    let system = match device.option("systems_uri") {
        Some(path) => path.to_owned(),
        None => default_system_path(&client, device).await?,
    };
    get_json(&client, device, &system).await
}

/// Returns the path of the last system that the service lists. `fence_redfish` controls that system if `systems_uri` is
/// not set.
async fn default_system_path(client: &Client, device: &Device) -> Result<String, RedfishError> {
    let root_path = device.option("redfish_uri").unwrap_or("/redfish/v1");
    let root = get_json(client, device, root_path).await?;
    let systems_path = link_path(root.get("Systems"))?;
    let systems = get_json(client, device, &systems_path).await?;
    let members = systems.get("Members").and_then(Value::as_array);
    link_path(members.and_then(|members| members.last()))
}

/// Returns the path in a link on the way to the system. A link has the form `{"@odata.id": "/redfish/v1/Systems"}`.
fn link_path(link: Option<&Value>) -> Result<String, RedfishError> {
    match link.and_then(|link| link.get("@odata.id")) {
        Some(Value::String(path)) => Ok(path.clone()),
        _ => Err(RedfishError::Other(
            "the service lists no system".to_owned(),
        )),
    }
}

/// Builds an HTTP client that trusts the same certificates as `fence_redfish`.
fn build_client(device: &Device) -> Result<Client, Box<dyn std::error::Error + Send + Sync>> {
    // This fails only if a crypto provider is already installed.
    #[expect(deprecated, reason = "ring is kept; see docs/development/design.md")]
    let _ = tokio_rustls::rustls::crypto::ring::default_provider().install_default();
    let redirects = Policy::custom(|attempt| {
        let first_origin = attempt.previous().first().map(reqwest::Url::origin);
        let is_same_bmc = first_origin == Some(attempt.url().origin());
        if is_same_bmc && attempt.previous().len() <= REDIRECTS_MAX {
            attempt.follow()
        } else {
            attempt.stop()
        }
    });
    let mut builder = Client::builder().no_proxy().redirect(redirects);
    if device.flag("ssl_insecure") == Some(true) {
        builder = builder.tls_danger_accept_invalid_certs(true);
    } else if let Some(bundle) = env::var_os("REQUESTS_CA_BUNDLE") {
        let trusted: Result<Vec<_>, _> = ha_support::pem::certificates(bundle.as_ref())?
            .iter()
            .map(|certificate| Certificate::from_der(certificate))
            .collect();
        builder = builder.tls_certs_only(trusted?);
    }
    Ok(builder.build()?)
}

/// Fetches one Redfish document from the device's BMC, with the device's login.
async fn get_json(client: &Client, device: &Device, path: &str) -> Result<Value, RedfishError> {
    let url = document_url(device, path)?;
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
            let message = "the response is larger than 1 MiB";
            return Err(RedfishError::Other(message.to_owned()));
        }
    }
    let document = serde_json::from_slice::<Value>(&body);
    let status = response.status();
    if matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
        let reason = quote_reason(&document.unwrap_or_default());
        return Err(RedfishError::Refused(status, reason));
    }
    if !status.is_success() {
        return Err(RedfishError::Other(format!("HTTP status {status}")));
    }
    document.map_err(|error| RedfishError::Other(format!("invalid JSON: {error}")))
}

fn document_url(device: &Device, path: &str) -> Result<String, RedfishError> {
    // Accept only paths. Any other link could change the URL's host, and the password would then be sent to that host.
    if !path.starts_with('/') {
        let message = "the service returned a link that is not a path";
        return Err(RedfishError::Other(message.to_owned()));
    }
    let ip = device.option("ip").unwrap_or_default();
    let port = device.option("ipport").unwrap_or("443");
    let is_ipv6 = ip.contains(':');
    if is_ipv6 {
        Ok(format!("https://[{ip}]:{port}{path}"))
    } else {
        Ok(format!("https://{ip}:{port}{path}"))
    }
}

/// Returns the message of an error response in parentheses, or an empty string if it has none.
fn quote_reason(document: &Value) -> String {
    for pointer in ["/error/@Message.ExtendedInfo/0/Message", "/error/message"] {
        if let Some(Value::String(reason)) = document.pointer(pointer) {
            return format!(" ({reason:.REASON_CHARS_MAX$})");
        }
    }
    String::new()
}

//! Posts a notification as JSON. The URL is a secret, so errors quote no part of it.

use std::path::Path;
use std::time::Duration;

use ha_config::{NotifySettings as Options, Problem};
use ha_model::Secret;
use ha_openstack::{TlsFiles, http, tls};
use ha_support::log::Chain;
use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, Response, StatusCode, Url};
use serde_json::Value;

use super::error::{SendError, invalid};
use super::message::Notification;
use super::webhook_body::body;

/// Maximum number of bytes read from a response.
const RESPONSE_BYTES_MAX: usize = 16 << 10;

/// How long to wait for a response's body. After this time the response is judged by its status and by the part that
/// has arrived, so that a slow body does not cause a delivered notification to be sent again.
const BODY_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of characters quoted from an error response.
const QUOTED_CHARS_MAX: usize = 200;

/// Minimum length of a URL part that is redacted. Shorter parts are ordinary words, such as `hooks`.
const SECRET_CHARS_MIN: usize = 6;

pub(super) struct Webhook {
    url: Url,
    client: Client,
}

impl Webhook {
    /// Creates the webhook client. Reads the CA certificates with blocking I/O.
    pub(super) fn new(url: &Secret, ca: Option<&Path>) -> Result<Webhook, Problem> {
        let is_http = |url: &Url| matches!(url.scheme(), "http" | "https");
        let url = Url::parse(url.expose()).ok().filter(is_http);
        let expected = "the file does not contain an HTTP or HTTPS URL";
        let url = url.ok_or_else(|| invalid(&Options::webhook_url_file, expected))?;
        let files = (url.scheme() == "https").then(|| TlsFiles {
            ca: ca.map(Path::to_owned),
            identity: None,
        });
        let unusable =
            |error: &dyn std::error::Error| invalid(&Options::webhook_ca_file, Chain(error));
        // Unlike the OpenStack client, the webhook client honours the proxy environment variables, because chat
        // services are often on the internet.
        let config = tls::config(files.as_ref()).map_err(|error| unusable(&error))?;
        let client = http::client_builder(config).build();
        let client = client.map_err(|error| unusable(&error))?;
        Ok(Webhook { url, client })
    }

    pub(super) async fn send(&self, notification: &Notification) -> Result<(), SendError> {
        let body = body(&self.url, notification);
        let request = self.client.post(self.url.clone());
        let request = request.header(CONTENT_TYPE, "application/json");
        let response = request.body(body.to_string()).send().await;
        let response = response.map_err(|error| self.describe_send_error(error))?;
        let status = response.status();
        let bytes = read_body(response).await;
        if status.is_success() && !is_refusal(&bytes) {
            return Ok(());
        }
        let summary = if status.is_success() {
            format!("the webhook returned {status}, but refused the notification")
        } else {
            format!("the webhook returned {status}")
        };
        let message = match self.extract_error_message(&bytes) {
            Some(reason) => format!("{summary}: {reason}"),
            None => summary,
        };
        Err(SendError::new(&message, is_permanent(status)))
    }

    /// Extracts the server's error message, with any parts of the URL redacted. An HTML page yields None.
    fn extract_error_message(&self, body: &[u8]) -> Option<String> {
        let json: Value = serde_json::from_slice(body).unwrap_or_default();
        let places = ["/error/message", "/message", "/error", "/errmsg", "/msg"];
        let message = places
            .iter()
            .find_map(|place| json.pointer(place)?.as_str());
        let text = message.map_or(String::from_utf8_lossy(body), Into::into);
        let words: Vec<&str> = text.split_whitespace().collect();
        let text = self.redact(words.join(" "));
        if text.is_empty() || text.starts_with('<') {
            return None;
        }
        Some(format!("{text:.QUOTED_CHARS_MAX$}"))
    }

    /// Replaces the parts of the URL that may be secret, whether or not they are percent-encoded.
    fn redact(&self, mut text: String) -> String {
        let url = self.url.as_str();
        let decoded = percent_encoding::percent_decode_str(url).decode_utf8_lossy();
        let is_separator = |c: char| "/?&=:@#.".contains(c);
        let mut parts: Vec<&str> = url
            .split(is_separator)
            .chain(decoded.split(is_separator))
            .filter(|part| part.len() >= SECRET_CHARS_MIN)
            .collect();
        parts.extend(self.url.password());
        // Replace the longest parts first, because a part may contain a shorter one.
        parts.sort_by_key(|part| std::cmp::Reverse(part.len()));
        for part in parts {
            text = text.replace(part, "***");
        }
        text
    }

    /// Converts the error of a request that got no response. Such an error is never permanent.
    fn describe_send_error(&self, error: reqwest::Error) -> SendError {
        let cause = http::innermost(&error.without_url());
        // Redact the host name. A certificate error contains it, and for some services it is the secret part of the
        // URL.
        let host = self.url.host_str().unwrap_or("HOST");
        let cause = cause.replace(host, "HOST");
        SendError::transient(&format!("no response from the webhook: {cause}"))
    }
}

/// Reads a response's body until it ends, reaches [`RESPONSE_BYTES_MAX`] or has taken [`BODY_TIMEOUT`].
async fn read_body(mut response: Response) -> Vec<u8> {
    let mut bytes = Vec::new();
    let reading = async {
        while bytes.len() < RESPONSE_BYTES_MAX
            && let Ok(Some(chunk)) = response.chunk().await
        {
            bytes.extend_from_slice(&chunk);
        }
    };
    // What has arrived by then is used.
    let _ = tokio::time::timeout(BODY_TIMEOUT, reading).await;
    bytes
}

/// Whether a body reports a failure, as several chat services do with the status 200.
fn is_refusal(body: &[u8]) -> bool {
    // The connectors of Microsoft Teams answer in plain text.
    if body.starts_with(b"Webhook message delivery failed") {
        return true;
    }
    let json: Value = serde_json::from_slice(body).unwrap_or_default();
    let flag = |name: &str| json.get(name).and_then(Value::as_bool);
    let text = |name: &str| json.get(name).and_then(Value::as_str);
    let is_error_code = |name: &str| {
        let code = json.get(name).and_then(Value::as_i64);
        // Some servers repeat the HTTP status instead of 0.
        code.is_some_and(|code| code != 0 && !(200..300).contains(&code))
    };
    // Slack's API and Rocket.Chat
    let denies_success = flag("ok") == Some(false) || flag("success") == Some(false);
    let names_error = text("status") == Some("error") || text("result") == Some("error");
    // DingTalk and WeCom have `errcode`. Feishu has `code`, which other servers use for a success too.
    let has_failure_text = text("msg").is_some_and(|message| {
        !message.eq_ignore_ascii_case("ok") && !message.eq_ignore_ascii_case("success")
    });
    let has_error_code = is_error_code("errcode") || (is_error_code("code") && has_failure_text);
    denies_success || names_error || has_error_code
}

fn is_permanent(status: StatusCode) -> bool {
    let transient = [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS];
    !status.is_server_error() && !transient.contains(&status)
}

//! Posts a notification as JSON. The URL is a secret, so errors quote no part of it.

use std::path::Path;
use std::time::Duration;

use ha_config::{NotifySettings, Problem};
use ha_model::Secret;
use ha_openstack::{TlsFiles, http, tls};
use ha_support::log::Chain;
use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, Response, StatusCode, Url};
use serde_json::Value;

use super::error::{SendError, invalid};
use super::message::Notification;
use super::webhook_body;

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
        let url = match Url::parse(url.expose()) {
            Ok(url) if matches!(url.scheme(), "http" | "https") => url,
            _ => {
                let why = "the file does not contain an HTTP or HTTPS URL";
                return Err(invalid(&NotifySettings::webhook_url_file, why));
            }
        };
        let files = (url.scheme() == "https").then(|| TlsFiles {
            ca: ca.map(Path::to_owned),
            identity: None,
        });
        let unusable =
            |error: &dyn std::error::Error| invalid(&NotifySettings::webhook_ca_file, Chain(error));
        let config = tls::config(files.as_ref()).map_err(|error| unusable(&error))?;
        // Unlike the OpenStack client, the webhook client honours the proxy environment variables, because chat
        // services are often on the internet.
        let client = http::client_builder(config).build();
        let client = client.map_err(|error| unusable(&error))?;
        Ok(Webhook { url, client })
    }

    pub(super) async fn send(&self, notification: &Notification) -> Result<(), SendError> {
        let request_body = webhook_body::build(&self.url, notification);
        let response = self
            .client
            .post(self.url.clone())
            .header(CONTENT_TYPE, "application/json")
            .body(request_body.to_string())
            .send()
            .await
            .map_err(|error| self.describe_send_error(error))?;
        let status = response.status();
        let response_body = read_body(response).await;
        if status.is_success() && !reports_failure(&response_body) {
            return Ok(());
        }
        Err(self.describe_rejection(status, &response_body))
    }

    /// Converts a response that did not accept the notification to an error.
    fn describe_rejection(&self, status: StatusCode, body: &[u8]) -> SendError {
        let summary = if status.is_success() {
            format!("the webhook returned {status}, but refused the notification")
        } else {
            format!("the webhook returned {status}")
        };
        let message = match self.extract_error_message(body) {
            Some(reason) => format!("{summary}: {reason}"),
            None => summary,
        };
        SendError::new(&message, is_permanent(status))
    }

    /// Extracts the server's error message, with any parts of the URL redacted. An HTML page yields None.
    fn extract_error_message(&self, body: &[u8]) -> Option<String> {
        let text = match json_error_message(body) {
            Some(message) => message,
            None => String::from_utf8_lossy(body).into_owned(),
        };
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
    // A timeout is not an error here. The caller gets the bytes that have arrived.
    let _ = tokio::time::timeout(BODY_TIMEOUT, reading).await;
    bytes
}

/// Finds the error message in a JSON body, in the places where chat services put it.
fn json_error_message(body: &[u8]) -> Option<String> {
    let json: Value = serde_json::from_slice(body).ok()?;
    for pointer in ["/error/message", "/message", "/error", "/errmsg", "/msg"] {
        if let Some(Value::String(message)) = json.pointer(pointer) {
            return Some(message.clone());
        }
    }
    None
}

/// Whether a body reports a failure, as several chat services do with the status 200.
fn reports_failure(body: &[u8]) -> bool {
    // The connectors of Microsoft Teams answer in plain text.
    if body.starts_with(b"Webhook message delivery failed") {
        return true;
    }
    let json: Value = serde_json::from_slice(body).unwrap_or_default();
    // Slack's API and Rocket.Chat
    if bool_field(&json, "ok") == Some(false) || bool_field(&json, "success") == Some(false) {
        return true;
    }
    if string_field(&json, "status") == Some("error")
        || string_field(&json, "result") == Some("error")
    {
        return true;
    }
    // DingTalk and WeCom
    if has_error_code(&json, "errcode") {
        return true;
    }
    // Feishu. Other servers put arbitrary numbers in `code` even for a success, so `msg` must indicate a failure too.
    has_error_code(&json, "code")
        && string_field(&json, "msg").is_some_and(|message| !is_success_word(message))
}

/// Whether the field is a number that does not mean success. Servers report success as 0 or as a 2xx status.
fn has_error_code(json: &Value, key: &str) -> bool {
    match json.get(key).and_then(Value::as_i64) {
        None | Some(0 | 200..=299) => false,
        Some(_) => true,
    }
}

fn is_success_word(text: &str) -> bool {
    text.eq_ignore_ascii_case("ok") || text.eq_ignore_ascii_case("success")
}

fn bool_field(json: &Value, key: &str) -> Option<bool> {
    json.get(key).and_then(Value::as_bool)
}

fn string_field<'a>(json: &'a Value, key: &str) -> Option<&'a str> {
    json.get(key).and_then(Value::as_str)
}

/// Whether sending the same notification again would get the same rejection.
fn is_permanent(status: StatusCode) -> bool {
    let is_transient = status.is_server_error()
        || status == StatusCode::REQUEST_TIMEOUT
        || status == StatusCode::TOO_MANY_REQUESTS;
    !is_transient
}

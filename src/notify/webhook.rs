//! Posts a notification as JSON. The URL is a secret, so errors quote neither it nor the response.

use std::path::Path;

use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, StatusCode, Url};
use serde_json::json;

use super::error::{SendError, invalid};
use super::message::Notification;
use crate::config::{NotifySettings as Options, Problem};
use crate::log::Chain;
use crate::model::Secret;
use crate::openstack::{TlsFiles, http, tls};

/// The size at which `text` takes no further events, and counts them instead. Chat servers cut or refuse long messages.
const TEXT_BYTES_MAX: usize = 3500;

pub(super) struct Webhook {
    url: Url,
    client: Client,
}

impl Webhook {
    /// Reads the CA certificates, which blocks.
    pub(super) fn new(url: &Secret, ca: Option<&Path>) -> Result<Webhook, Problem> {
        let is_http = |url: &Url| matches!(url.scheme(), "http" | "https");
        let url = Url::parse(url.expose()).ok().filter(is_http);
        let expected = "the file does not contain an HTTP or HTTPS URL";
        let url = url.ok_or_else(|| invalid(&Options::webhook_url_file, expected))?;
        let files = (url.scheme() == "https").then(|| TlsFiles {
            ca: ca.map(Path::to_owned),
            identity: None,
        });
        let unusable = |it: &dyn std::error::Error| invalid(&Options::webhook_ca_file, Chain(it));
        // Unlike the OpenStack client, this one obeys the proxy variables: chat services are often on the internet.
        let config = tls::config(files.as_ref()).map_err(|error| unusable(&error))?;
        let client = http::client_builder(config).build();
        let client = client.map_err(|error| unusable(&error))?;
        Ok(Webhook { url, client })
    }

    pub(super) async fn send(&self, notification: &Notification) -> Result<(), SendError> {
        let body = json!({
            "id": notification.id,
            "decider": notification.decider,
            "text": text(notification),
            "events": notification.events,
        });
        let request = self.client.post(self.url.clone());
        let request = request.header(CONTENT_TYPE, "application/json");
        let response = request.body(body.to_string()).send().await;
        let status = response.map_err(|error| self.failure(error))?.status();
        if status.is_success() {
            return Ok(());
        }
        let message = format!("the webhook returned {status}");
        Err(SendError::new(&message, is_permanent(status)))
    }

    fn failure(&self, error: reqwest::Error) -> SendError {
        let cause = http::innermost(&error.without_url());
        // A certificate error names the host, which for some services is the secret.
        let host = self.url.host_str().unwrap_or("HOST");
        let cause = cause.replace(host, "HOST");
        SendError::new(&format!("no response from the webhook: {cause}"), false)
    }
}

fn is_permanent(status: StatusCode) -> bool {
    let transient = [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS];
    !status.is_server_error() && !transient.contains(&status)
}

/// The subject and the first events, for a chat server.
fn text(notification: &Notification) -> String {
    let mut text = escape(&notification.subject());
    let paragraphs = notification.paragraphs();
    for (shown, paragraph) in paragraphs.iter().enumerate() {
        let paragraph = escape(paragraph);
        if shown > 0 && text.len() + paragraph.len() > TEXT_BYTES_MAX {
            let more = paragraphs.len() - shown;
            return format!("{text}\n\nAnd {more} more; run compute-ha incidents");
        }
        text = format!("{text}\n\n{paragraph}");
    }
    text
}

/// Disarms Slack's `<!channel>` and `<URL|label>`, other servers' `@all`, and Markdown's `[label](URL)`.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('@', "\u{ff20}")
        .replace("](", "] (")
}

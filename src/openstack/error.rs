//! Defines request errors, classified by whether the server may have processed the request.

use std::io;

use ha_support::text::sanitize;
use reqwest::StatusCode;
use serde_json::Value;

use super::catalog::CatalogError;

/// How many characters of an error response are quoted.
const QUOTED_CHARS_MAX: usize = 300;

/// A lower layer's error.
pub(super) type Cause = Box<dyn std::error::Error + Send + Sync>;

/// A failed request.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A certificate or key file is unusable. `name` is its path.
    #[error("cannot use {name}")]
    Tls { name: String, source: io::Error },
    /// The URL is not quoted, because it may contain a password.
    #[error("{0} is not an HTTP or HTTPS URL without user, query and fragment")]
    Url(&'static str),
    #[error(transparent)]
    Catalog(#[from] CatalogError),
    /// The login failed, so the actual request was not sent.
    #[error("Keystone login failed")]
    Login(#[source] Cause),
    /// The request was not sent.
    #[error("cannot connect to {url}")]
    Connect { url: String, source: Cause },
    /// The request may have been sent.
    #[error("no complete response from {url}")]
    NoResponse { url: String, source: Cause },
    /// The request has succeeded, but its response exceeds the size limit.
    #[error("the response from {url} is too large")]
    TooLarge { url: String },
    /// The status is not 2xx. The body is null unless it is JSON.
    #[error("{url} returned {status}{}", quote_body(.body))]
    Status {
        url: String,
        status: StatusCode,
        body: Value,
    },
}

impl Error {
    /// The HTTP status with which the service answered.
    pub fn status(&self) -> Option<StatusCode> {
        match self {
            Error::Status { status, .. } => Some(*status),
            _ => None,
        }
    }
}

/// Formats a response body as the end of an error message. A body without a recognized message is quoted as JSON.
fn quote_body(body: &Value) -> String {
    if body.is_null() {
        return String::new();
    }
    let text = match find_message(body) {
        Some(message) => message.to_owned(),
        None => body.to_string(),
    };
    format!(": {}", one_line(&text))
}

fn find_message(body: &Value) -> Option<&str> {
    let fields = body.as_object()?;
    // Nova nests the message in an object named after the error, as in `{"itemNotFound": {"message": "…"}}`.
    for field in fields.values() {
        if let Some(message) = field.get("message").and_then(Value::as_str) {
            return Some(message);
        }
    }
    // Barbican uses a top-level field.
    fields.get("description").and_then(Value::as_str)
}

/// Joins the lines of a service's message into one line, and truncates it. It may quote a tenant, so it gets no
/// backticks, which would enclose a command.
pub fn one_line(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let line = line.replace('`', "'");
    sanitize(&format!("{line:.QUOTED_CHARS_MAX$}"))
}

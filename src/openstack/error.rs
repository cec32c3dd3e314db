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
    #[error("cannot connect to {url}")]
    Connect { url: String, source: Cause },
    /// The request may have been sent.
    #[error("no complete response from {url}")]
    NoResponse { url: String, source: Cause },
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

/// Extracts the error message from a response body. Nova nests its message in an object named after the error, and
/// Barbican uses the field `description`. Other bodies are quoted as JSON.
fn quote_body(body: &Value) -> String {
    if body.is_null() {
        return String::new();
    }
    let nested = body.as_object().and_then(|fields| {
        fields
            .values()
            .find_map(|field| field.get("message")?.as_str())
    });
    let description = body.get("description").and_then(Value::as_str);
    let text = match nested.or(description) {
        Some(message) => message.to_owned(),
        None => body.to_string(),
    };
    format!(": {}", one_line(&text))
}

/// Joins the lines of a service's message into one line, and truncates it.
pub fn one_line(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    sanitize(&format!("{line:.QUOTED_CHARS_MAX$}"))
}

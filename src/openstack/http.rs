//! Sends each HTTP request exactly once, on a connection of its own.
//!
//! - No connection pooling. A failure on a connection that a load balancer has just closed cannot be distinguished from
//!   a request that took effect but lost its response.
//! - No redirects. They would send the token or password to another server.
//! - No proxies. `http_proxy` and related variables usually point to the internet, not to the control plane.

use std::time::{Duration, Instant};

use ha_support::clock;
use reqwest::header::{ACCEPT, CONTENT_TYPE, HeaderMap};
use reqwest::{Method, Url, redirect, retry};
use rustls_connector::rustls::ClientConfig;
use serde_json::Value;

use super::error::{Cause, Error};
use super::tls::{self, TlsFiles};

/// Maximum size of a response body. A listing that exceeds it is requested again in smaller pages.
pub const BODY_BYTES_MAX: usize = 16 << 20;

/// Maximum memory that a body may need once it is parsed as JSON.
const PARSED_BYTES_MAX: usize = 64 << 20;

/// A 2xx response.
pub(super) struct Response<Body = Value> {
    pub(super) headers: HeaderMap,
    /// The body. A `Value` is null unless the body is JSON.
    pub(super) body: Body,
}

/// An HTTP client for one API, with that API's root URL.
pub(super) struct Api {
    root: Url,
    client: reqwest::Client,
}

/// Parses the root URL of an API. `name` identifies it in the error.
pub(super) fn parse_url(text: &str, name: &'static str) -> Result<Url, Error> {
    let url = Url::parse(text).map_err(|_| Error::Url(name))?;
    let is_http = matches!(url.scheme(), "http" | "https");
    let has_credentials = !url.username().is_empty() || url.password().is_some();
    let has_suffix = url.query().is_some() || url.fragment().is_some();
    if !is_http || has_credentials || has_suffix {
        return Err(Error::Url(name));
    }
    Ok(url)
}

/// Appends `version` to the URL's path. An existing version segment, such as `v2.0`, and everything after it are
/// removed first.
pub(crate) fn with_version(mut url: Url, version: &str) -> Url {
    let mut segments: Vec<&str> = url
        .path()
        .split('/')
        .filter(|segment| !segment.is_empty())
        .collect();
    if let Some(last) = segments.iter().rposition(|segment| is_version(segment)) {
        segments.truncate(last);
    }
    segments.push(version);
    url.set_path(&segments.join("/"));
    url
}

/// Whether a path segment names an API version, such as `v3` or `v2.1`.
fn is_version(segment: &str) -> bool {
    let Some(number) = segment.strip_prefix(['v', 'V']) else {
        return false;
    };
    !number.is_empty() && number.chars().all(|c| c.is_ascii_digit() || c == '.')
}

/// A client that sends each request once, on a new connection, and follows no redirect.
pub fn client_builder(tls: ClientConfig) -> reqwest::ClientBuilder {
    reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .pool_max_idle_per_host(0)
        .redirect(redirect::Policy::none())
        .retry(retry::never())
        .user_agent(concat!("ceilometer-ha/", env!("CARGO_PKG_VERSION")))
}

impl Api {
    /// Creates an HTTP client for the API at `root`. The TLS files are read only for an HTTPS URL.
    pub(super) async fn open(
        root: Url,
        files: &TlsFiles,
        connect_timeout: Duration,
    ) -> Result<Api, Error> {
        let failed = |source: Cause| Error::Connect {
            url: root.to_string(),
            source,
        };
        let files = (root.scheme() == "https").then(|| files.clone());
        let reading = tokio::task::spawn_blocking(move || tls::config(files.as_ref()));
        // The outer error comes from the blocking task, and the inner one from the TLS files.
        let config = reading.await.map_err(|error| failed(error.into()))??;
        let client = client_builder(config)
            .no_proxy()
            .connect_timeout(connect_timeout)
            .build()
            .map_err(|error| failed(error.into()))?;
        Ok(Api { root, client })
    }

    /// Appends path segments and a query to the root, escaping them.
    pub(super) fn url(&self, path: &[&str], query: &[(&str, &str)]) -> Url {
        let mut url = self.root.clone();
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.pop_if_empty().extend(path);
        }
        if !query.is_empty() {
            url.query_pairs_mut().extend_pairs(query);
        }
        url
    }

    /// Like [`Self::send_raw`], and parses the body as JSON.
    pub(super) async fn send(
        &self,
        method: Method,
        url: Url,
        headers: HeaderMap,
        body: Option<&Value>,
        deadline: Instant,
    ) -> Result<Response, Error> {
        let Response { headers, body } =
            self.send_raw(method, url, headers, body, deadline).await?;
        let body = to_json(&body);
        Ok(Response { headers, body })
    }

    /// Sends one request, and returns a 2xx response with its body unparsed. Any other status is an error.
    pub(super) async fn send_raw(
        &self,
        method: Method,
        url: Url,
        headers: HeaderMap,
        body: Option<&Value>,
        deadline: Instant,
    ) -> Result<Response<Vec<u8>>, Error> {
        let request = self.client.request(method, url.clone());
        let mut request = request
            .timeout(deadline.saturating_duration_since(clock::now()))
            .headers(headers)
            // Without this header, Gnocchi returns its errors as HTML.
            .header(ACCEPT, "application/json");
        if let Some(body) = body {
            request = request.header(CONTENT_TYPE, "application/json");
            request = request.body(body.to_string());
        }
        let url = url.to_string();
        let mut response = match request.send().await {
            Ok(response) => response,
            Err(error) => return Err(classify_send_error(url, &error)),
        };
        let headers = std::mem::take(response.headers_mut());
        let status = response.status();
        match read_body(response).await {
            Ok(Some(body)) if status.is_success() => Ok(Response { headers, body }),
            Ok(None) if status.is_success() => Err(Error::TooLarge { url }),
            Ok(body) => {
                let body = to_json(&body.unwrap_or_default());
                Err(Error::Status { url, status, body })
            }
            Err(source) => Err(Error::NoResponse { url, source }),
        }
    }
}

/// Converts the error of a request that got no response. Only a failure to connect shows that it was not sent.
fn classify_send_error(url: String, error: &reqwest::Error) -> Error {
    let source = to_cause(error);
    if error.is_connect() {
        Error::Connect { url, source }
    } else {
        Error::NoResponse { url, source }
    }
}

/// Parses a body as JSON; returns null if it is not JSON.
pub(super) fn to_json(body: &[u8]) -> Value {
    serde_json::from_slice(body).unwrap_or_default()
}

/// Reads the body. Returns None if it is too large to hold, or to parse.
async fn read_body(mut response: reqwest::Response) -> Result<Option<Vec<u8>>, Cause> {
    let mut bytes = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(|error| to_cause(&error))? {
        if bytes.len() + chunk.len() > BODY_BYTES_MAX {
            return Ok(None);
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok((parsed_size(&bytes) <= PARSED_BYTES_MAX).then_some(bytes))
}

/// Estimates the memory for the structure of a parsed body. Even the smallest object allocates a whole node of a map.
fn parsed_size(json: &[u8]) -> usize {
    let cost = |byte: &u8| match byte {
        b'{' => 640,
        b'[' => 128,
        b',' => 64,
        _ => 0,
    };
    json.iter().map(cost).sum()
}

/// Reduces an error of the HTTP library to a short message.
fn to_cause(error: &reqwest::Error) -> Cause {
    if error.is_timeout() {
        "timed out".into()
    } else {
        innermost(error).into()
    }
}

/// Returns the message of the innermost error. The outer errors only name the HTTP library's layers.
pub fn innermost(mut error: &dyn std::error::Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn with_version_replaces_an_existing_version_in_the_url() {
        for (given, expected) in [
            ("http://a:5000", "http://a:5000/v3"),
            ("http://v3/", "http://v3/v3"),
            ("https://a/identity/v2.0/", "https://a/identity/v3"),
            ("https://a/v3/auth/tokens", "https://a/v3"),
            ("https://[::1]/vault", "https://[::1]/vault/v3"),
        ] {
            let url = with_version(parse_url(given, "it").unwrap(), "v3");
            assert_eq!(url.as_str(), expected);
        }
    }

    #[test]
    fn unusable_urls_are_rejected_without_quoting_them() {
        for url in ["a:5000", "ftp://a", "http://u:pw@a", "http://a?pw", ""] {
            let error = parse_url(url, "auth_url").unwrap_err().to_string();
            assert!(error.starts_with("auth_url is not") && !error.contains("pw"));
        }
    }
}

//! Authenticates requests by token or trusted proxy, and sets security headers on responses.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::{
    AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, HOST, WWW_AUTHENTICATE,
};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use ha_config::DashboardSettings;
use ha_model::Secret;
use ha_status::i18n::{Language, tr};
use sha2::{Digest, Sha256};

use super::context::language_of;

/// The Content Security Policy: no third-party resources, no inline scripts or styles, and no framing.
const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src data:; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// The header in which a trusted proxy passes the authenticated user.
const USER_HEADER: &str = "x-forwarded-user";

/// The access policy: the required token and the trusted proxies.
#[derive(Debug, Clone)]
pub(super) struct Access {
    token: Option<Secret>,
    /// Where the token is kept, if it is in a file.
    token_file: Option<PathBuf>,
    proxies: Vec<IpAddr>,
}

/// The client's IP address.
#[derive(Debug, Clone, Copy)]
pub(super) struct Peer(pub(super) IpAddr);

/// Why a request is refused.
enum Refusal {
    /// Holds the file that contains the token, if there is one.
    TokenRequired(Option<PathBuf>, Language),
    ProxyRequired,
    UntrustedHostName,
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        match self {
            Refusal::TokenRequired(file, language) => {
                // This header makes a browser ask for a password.
                let challenge = [(
                    WWW_AUTHENTICATE,
                    "Basic realm=\"compute-ha\", charset=\"UTF-8\"",
                )];
                let message = match file {
                    Some(file) => tr!(
                        language,
                        "page-token-file",
                        file = file.display().to_string()
                    ),
                    None => language.text("page-token-option"),
                } + "\n";
                (StatusCode::UNAUTHORIZED, challenge, message).into_response()
            }
            Refusal::ProxyRequired => {
                let message = "Access denied: connect through an authenticating proxy listed in [dashboard] proxies.\n";
                (StatusCode::FORBIDDEN, message).into_response()
            }
            Refusal::UntrustedHostName => {
                let message = "Host header rejected to prevent DNS rebinding: use localhost or an IP address, \
                               or set [dashboard] token.\n";
                (StatusCode::MISDIRECTED_REQUEST, message).into_response()
            }
        }
    }
}

impl Access {
    pub(super) fn new(settings: &DashboardSettings) -> Arc<Self> {
        Arc::new(Access {
            token: settings.token.clone(),
            token_file: settings.token_file.clone(),
            proxies: settings.proxies.clone(),
        })
    }

    /// Decides whether a request may proceed.
    fn check(&self, headers: &HeaderMap, peer: Option<IpAddr>) -> Result<(), Refusal> {
        if self.is_authenticated_by_proxy(headers, peer) {
            return Ok(());
        }
        if let Some(token) = &self.token {
            if !has_token(token, headers) {
                let language = language_of(headers);
                return Err(Refusal::TokenRequired(self.token_file.clone(), language));
            }
            return Ok(());
        }
        // Without a token, a configured proxy is the only way in.
        if !self.proxies.is_empty() {
            return Err(Refusal::ProxyRequired);
        }
        // No authentication is configured. A hostile website could point its own DNS name at this server and read the
        // pages through a visitor's browser, so requests for such names are refused.
        if !is_ip_or_localhost(headers) {
            return Err(Refusal::UntrustedHostName);
        }
        Ok(())
    }

    /// Whether a trusted proxy has named the user. Any client can set that header, so the peer's address matters too.
    fn is_authenticated_by_proxy(&self, headers: &HeaderMap, peer: Option<IpAddr>) -> bool {
        let has_user = headers
            .get(USER_HEADER)
            .is_some_and(|user| !user.is_empty());
        let is_from_proxy = peer.is_some_and(|peer| self.proxies.contains(&peer));
        has_user && is_from_proxy
    }
}

/// Middleware that rejects unauthorized requests and adds security headers to every response.
pub(super) async fn guard(
    State(access): State<Arc<Access>>,
    request: Request,
    next: Next,
) -> Response {
    let peer = request.extensions().get::<Peer>().map(|peer| peer.0);
    let mut response = match access.check(request.headers(), peer) {
        Ok(()) => next.run(request).await,
        Err(refusal) => refusal.into_response(),
    };
    let headers = response.headers_mut();
    for (name, value) in [
        (CONTENT_SECURITY_POLICY, POLICY),
        (HeaderName::from_static("x-content-type-options"), "nosniff"),
        (HeaderName::from_static("referrer-policy"), "no-referrer"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    // Forbid caching, unless the handler has chosen a policy of its own.
    let no_store = HeaderValue::from_static("no-store");
    headers.entry(CACHE_CONTROL).or_insert(no_store);
    response
}

/// Whether the request carries the token, as a Basic password (browsers) or a Bearer token (API clients).
fn has_token(token: &Secret, headers: &HeaderMap) -> bool {
    let header = headers
        .get(AUTHORIZATION)
        .and_then(|value| value.to_str().ok());
    let Some((scheme, credentials)) = header.and_then(|header| header.split_once(' ')) else {
        return false;
    };
    let given_token = match scheme.to_ascii_lowercase().as_str() {
        "bearer" => credentials.as_bytes().to_vec(),
        "basic" => basic_password(credentials),
        _ => return false,
    };
    // Compare digests, so that the comparison time reveals nothing about the token.
    Sha256::digest(given_token) == Sha256::digest(token.expose())
}

/// Returns the password in Basic credentials, which are `user:password` in Base64. It is empty if they are malformed.
fn basic_password(credentials: &str) -> Vec<u8> {
    let mut login = BASE64_STANDARD.decode(credentials).unwrap_or_default();
    match login.iter().position(|byte| *byte == b':') {
        Some(colon) => login.split_off(colon + 1),
        None => Vec::new(),
    }
}

/// Whether the `Host` header is an IP address or `localhost`. Any other name could be used for DNS rebinding.
fn is_ip_or_localhost(headers: &HeaderMap) -> bool {
    let host = headers.get(HOST).and_then(|value| value.to_str().ok());
    let host = host.unwrap_or_default();
    // Remove the port. An IPv6 address is in brackets, as in `[::1]:8780`.
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    };
    name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejection_status(token: Option<&str>, name: HeaderName, value: &str) -> Option<StatusCode> {
        let access = Access {
            token: token.map(Secret::new),
            token_file: None,
            proxies: Vec::new(),
        };
        let headers = HeaderMap::from_iter([(name, HeaderValue::from_str(value).unwrap())]);
        access
            .check(&headers, None)
            .err()
            .map(|refusal| refusal.into_response().status())
    }

    #[test]
    fn token_is_accepted_as_bearer_or_basic_password() {
        let login = |text: &str| format!("Basic {}", BASE64_STANDARD.encode(text));
        let refused = Some(StatusCode::UNAUTHORIZED);
        for (given, expected) in [
            ("Bearer s3cret".to_owned(), None),
            ("bearer s3cret".to_owned(), None),
            (login("anybody:s3cret"), None),
            (login(":s3cret"), None),
            (login("s3cret"), refused),
            (login("a:s3cret:"), refused),
            ("Basic !".to_owned(), refused),
            ("Bearer".to_owned(), refused),
            ("Bearer s3cre".to_owned(), refused),
            ("Digest s3cret".to_owned(), refused),
        ] {
            assert_eq!(
                rejection_status(Some("s3cret"), AUTHORIZATION, &given),
                expected,
                "{given}"
            );
        }
    }

    #[test]
    fn without_a_token_host_header_must_be_localhost_or_an_ip_address() {
        let refused = Some(StatusCode::MISDIRECTED_REQUEST);
        for (host, expected) in [
            ("localhost:8780", None),
            ("127.0.0.1", None),
            ("[::1]:8780", None),
            ("attacker.example:8780", refused),
            ("127.0.0.1.attacker.example", refused),
            ("", refused),
        ] {
            assert_eq!(rejection_status(None, HOST, host), expected, "{host}");
        }
    }

    #[test]
    fn users_authenticated_by_a_trusted_proxy_are_allowed() {
        let access = Access {
            token: Some(Secret::new("s3cret")),
            token_file: None,
            proxies: vec![[192, 0, 2, 5].into()],
        };
        let is_allowed = |peer: [u8; 4], user: &'static str| {
            let name = HeaderName::from_static(USER_HEADER);
            let headers = HeaderMap::from_iter([(name, HeaderValue::from_static(user))]);
            access.check(&headers, Some(peer.into())).is_ok()
        };
        assert!(is_allowed([192, 0, 2, 5], "operator"));
        assert!(!is_allowed([192, 0, 2, 5], ""));
        assert!(!is_allowed([192, 0, 2, 6], "operator"));
    }

    #[test]
    fn with_proxies_and_no_token_anonymous_requests_are_rejected() {
        let access = Access {
            token: None,
            token_file: None,
            proxies: vec![[192, 0, 2, 5].into()],
        };
        let headers = HeaderMap::from_iter([(HOST, HeaderValue::from_static("192.0.2.10:8780"))]);
        for peer in [[192, 0, 2, 5], [192, 0, 2, 6], [127, 0, 0, 1]] {
            assert!(access.check(&headers, Some(peer.into())).is_err());
        }
    }
}

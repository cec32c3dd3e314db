//! Authenticates requests by token or trusted proxy, and sets security headers on responses.

use std::net::IpAddr;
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
use sha2::{Digest, Sha256};

/// The Content Security Policy: no third-party resources, no inline scripts or styles, and no framing.
const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src data:; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// The header in which a trusted proxy passes the authenticated user.
const USER_HEADER: &str = "x-forwarded-user";

/// The access policy: the required token and the trusted proxies.
#[derive(Debug, Clone)]
pub(super) struct Access {
    token: Option<Secret>,
    proxies: Vec<IpAddr>,
}

/// The client's IP address.
#[derive(Debug, Clone, Copy)]
pub(super) struct Peer(pub(super) IpAddr);

impl Access {
    pub(super) fn new(settings: &DashboardSettings) -> Arc<Self> {
        Arc::new(Access {
            token: settings.token.clone(),
            proxies: settings.proxies.clone(),
        })
    }

    /// Returns the error response for an unauthorized request, or `None` if access is allowed.
    fn refusal(&self, headers: &HeaderMap, peer: Option<IpAddr>) -> Option<Response> {
        if self.is_authenticated_by_proxy(headers, peer) {
            return None;
        }
        if let Some(token) = &self.token {
            if has_token(token, headers) {
                return None;
            }
            let challenge = [(
                WWW_AUTHENTICATE,
                "Basic realm=\"compute-ha\", charset=\"UTF-8\"",
            )];
            let message = "Authentication required: use any user name and [dashboard] token as the password.\n";
            return Some((StatusCode::UNAUTHORIZED, challenge, message).into_response());
        }
        // Without a token, a configured proxy is the only way in.
        let requires_proxy = !self.proxies.is_empty();
        if requires_proxy {
            let message = "Access denied: connect through an authenticating proxy listed in [dashboard] proxies.\n";
            return Some((StatusCode::FORBIDDEN, message).into_response());
        }
        // No authentication is configured. A hostile website could point its own DNS name at this server and read the
        // pages through a visitor's browser, so requests for such names are refused.
        if is_ip_or_localhost(headers) {
            return None;
        }
        let message = "Host header rejected to prevent DNS rebinding: use localhost or an IP address, \
                       or set [dashboard] token.\n";
        Some((StatusCode::MISDIRECTED_REQUEST, message).into_response())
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
    let mut response = match access.refusal(request.headers(), peer) {
        Some(refusal) => refusal,
        None => next.run(request).await,
    };
    let headers = response.headers_mut();
    for (name, value) in [
        (CONTENT_SECURITY_POLICY, POLICY),
        (HeaderName::from_static("x-content-type-options"), "nosniff"),
        (HeaderName::from_static("referrer-policy"), "no-referrer"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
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
        "basic" => {
            // The login has the form `user:password`, and the user is ignored.
            let mut login = BASE64_STANDARD.decode(credentials).unwrap_or_default();
            let colon = login.iter().position(|byte| *byte == b':');
            login.split_off(colon.map_or(login.len(), |colon| colon + 1))
        }
        _ => return false,
    };
    // Compare digests, so that the comparison time reveals nothing about the token.
    Sha256::digest(given_token) == Sha256::digest(token.expose())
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
            proxies: Vec::new(),
        };
        let headers = HeaderMap::from_iter([(name, HeaderValue::from_str(value).unwrap())]);
        access
            .refusal(&headers, None)
            .map(|refusal| refusal.status())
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
            proxies: vec![[192, 0, 2, 5].into()],
        };
        let is_allowed = |peer: [u8; 4], user: &'static str| {
            let name = HeaderName::from_static(USER_HEADER);
            let headers = HeaderMap::from_iter([(name, HeaderValue::from_static(user))]);
            access.refusal(&headers, Some(peer.into())).is_none()
        };
        assert!(is_allowed([192, 0, 2, 5], "operator"));
        assert!(!is_allowed([192, 0, 2, 5], ""));
        assert!(!is_allowed([192, 0, 2, 6], "operator"));
    }

    #[test]
    fn with_proxies_and_no_token_anonymous_requests_are_rejected() {
        let access = Access {
            token: None,
            proxies: vec![[192, 0, 2, 5].into()],
        };
        let headers = HeaderMap::from_iter([(HOST, HeaderValue::from_static("192.0.2.10:8780"))]);
        for peer in [[192, 0, 2, 5], [192, 0, 2, 6], [127, 0, 0, 1]] {
            assert!(access.refusal(&headers, Some(peer.into())).is_some());
        }
    }
}

//! Calls one OpenStack service with a Keystone token, which it obtains and renews.
//!
//! Keystone is OpenStack's identity service. A login returns a token, and a catalog with the URLs of the other
//! services. The client logs in at its first call, and keeps the result as a session. It discards the session once the
//! token is due for renewal or is rejected, or if the service does not respond.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ha_support::clock;
use reqwest::header::{HeaderMap, HeaderValue};
use reqwest::{Method, StatusCode, Url};
use serde_json::Value;
use tokio::sync::Mutex;

use super::auth::{self, Credentials, Project};
use super::catalog::{self, Endpoint};
use super::error::Error;
use super::http::{Api, parse_url, to_json, with_version};
use super::tls::TlsFiles;

const MICROVERSION_HEADER: &str = "openstack-api-version";

/// The settings for connecting and authenticating to a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    pub auth_url: String,
    pub credentials: Credentials,
    pub endpoint: Endpoint,
    pub tls: TlsFiles,
}

/// One request.
pub struct Call<'a> {
    pub method: Method,
    /// The URL path segments that come after the API version.
    pub path: &'a [&'a str],
    pub query: &'a [(&'a str, &'a str)],
    pub body: Option<&'a Value>,
    /// Overrides the client's default microversion, which is the revision of the service's API.
    pub microversion: Option<&'static str>,
    /// Time that the request may take beyond the client's timeout.
    pub extra_time: Duration,
}

/// A client that concurrent tasks can share. Each call returns within the timeout, including any login.
pub struct Client {
    settings: Settings,
    timeout: Duration,
    /// The headers sent with every call.
    headers: HeaderMap,
    /// Whether a token with the role `service` is also sent as the service token.
    acts_as_service: bool,
    /// The current session. It is locked during a login, so that concurrent calls share one login.
    session: Mutex<Option<Arc<Session>>>,
}

/// The result of a login. Each login rereads the TLS files and the catalog.
struct Session {
    keystone: Api,
    service: Api,
    token: HeaderValue,
    project: Option<Project>,
    user_id: Option<String>,
    has_service_role: bool,
    service_types: BTreeSet<String>,
    logged_in_at: Instant,
    /// How long after `logged_in_at` the token is used before it is renewed.
    usable_for: Duration,
}

impl Session {
    fn is_due_for_renewal(&self) -> bool {
        clock::now() - self.logged_in_at >= self.usable_for
    }
}

impl<'a> Call<'a> {
    pub fn get(path: &'a [&'a str], query: &'a [(&'a str, &'a str)]) -> Self {
        Call {
            method: Method::GET,
            path,
            query,
            body: None,
            microversion: None,
            extra_time: Duration::ZERO,
        }
    }

    pub fn with_body(method: Method, path: &'a [&'a str], body: &'a Value) -> Self {
        Call {
            method,
            body: Some(body),
            ..Call::get(path, &[])
        }
    }

    /// Requests a microversion for this call only.
    pub fn at(self, microversion: &'static str) -> Self {
        let microversion = Some(microversion);
        Call {
            microversion,
            ..self
        }
    }
}

impl Client {
    /// Creates a client without doing any I/O.
    pub fn new(settings: Settings, timeout: Duration) -> Self {
        Client {
            settings,
            timeout,
            headers: HeaderMap::new(),
            acts_as_service: false,
            session: Mutex::new(None),
        }
    }

    /// Requests a microversion, such as `compute 2.59`.
    pub fn with_microversion(mut self, version: &'static str) -> Self {
        let version = HeaderValue::from_static(version);
        self.headers.insert(MICROVERSION_HEADER, version);
        self
    }

    /// Makes the requests count as those of an OpenStack service, if the token has the role `service`.
    pub fn acting_as_service(mut self) -> Self {
        self.acts_as_service = true;
        self
    }

    /// Returns a copy of the client with its own session.
    pub fn detached(&self) -> Self {
        Client {
            headers: self.headers.clone(),
            ..Client::new(self.settings.clone(), self.timeout)
        }
    }

    /// Creates a client for another service, with the same credentials, interface and region. `version` may be empty.
    pub fn for_service(&self, service: &'static str, version: &'static str) -> Self {
        let mut settings = self.settings.clone();
        settings.endpoint = Endpoint {
            service,
            version,
            url: None,
            // No option sets this service's URL. The advice for a missing service then ends with "register it or set
            // another region_name".
            url_option: "another region_name",
            ..settings.endpoint
        };
        Client::new(settings, self.timeout)
    }

    /// The time allowed for one request.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    fn deadline(&self) -> Instant {
        clock::now() + self.timeout
    }

    /// Sends a request, and returns the body of a 2xx response.
    ///
    /// The request is retried in only one case: when a token cached from an earlier call is rejected with 401. That is
    /// safe, because a service returns 401 before it processes the request.
    pub async fn call(&self, call: &Call<'_>) -> Result<Value, Error> {
        Ok(to_json(&self.call_raw(call).await?))
    }

    /// Like [`Client::call`], without parsing the body.
    pub async fn call_raw(&self, call: &Call<'_>) -> Result<Vec<u8>, Error> {
        let call_started_at = clock::now();
        let deadline = self.deadline() + call.extra_time;
        let session = self.ensure_session(deadline).await?;
        let result = self.send(&session, call, deadline).await;

        // A token from before this call may have been revoked. `send` has then discarded the session, so the retry uses
        // a new login. If even a new token is rejected, a retry is useless.
        let is_token_rejected = result.as_ref().is_err_and(is_unauthorized);
        let is_token_reused = session.logged_in_at < call_started_at;
        if is_token_rejected && is_token_reused {
            let session = self.ensure_session(deadline).await?;
            return self.send(&session, call, deadline).await;
        }
        result
    }

    /// The token's project.
    pub async fn project(&self) -> Result<Option<Project>, Error> {
        Ok(self.ensure_session(self.deadline()).await?.project.clone())
    }

    /// The ID of the token's user.
    pub async fn user_id(&self) -> Result<Option<String>, Error> {
        Ok(self.ensure_session(self.deadline()).await?.user_id.clone())
    }

    /// Whether the token has the role `service`.
    pub async fn has_service_role(&self) -> Result<bool, Error> {
        Ok(self.ensure_session(self.deadline()).await?.has_service_role)
    }

    /// The service types in the token's catalog.
    pub async fn service_types(&self) -> Result<BTreeSet<String>, Error> {
        Ok(self
            .ensure_session(self.deadline())
            .await?
            .service_types
            .clone())
    }

    /// Checks that Keystone is up by requesting its version document. A response from another service is not enough,
    /// because services cache tokens.
    pub async fn check_keystone(&self) -> Result<(), Error> {
        let deadline = self.deadline();
        let keystone = &self.ensure_session(deadline).await?.keystone;
        let url = keystone.url(&[], &[]);
        keystone
            .send(Method::GET, url, HeaderMap::new(), None, deadline)
            .await?;
        Ok(())
    }

    /// Sends one request with the session's token. Discards the session if the token is rejected or the service does
    /// not respond, so that the next call logs in again.
    async fn send(
        &self,
        session: &Arc<Session>,
        call: &Call<'_>,
        deadline: Instant,
    ) -> Result<Vec<u8>, Error> {
        let headers = self.request_headers(session, call);
        let api = &session.service;
        let method = call.method.clone();
        let url = api.url(call.path, call.query);
        let result = api
            .send_raw(method, url, headers, call.body, deadline)
            .await;
        if result.as_ref().is_err_and(needs_new_login) {
            self.discard_session(session, deadline).await;
        }
        result.map(|response| response.body)
    }

    fn request_headers(&self, session: &Session, call: &Call<'_>) -> HeaderMap {
        let mut headers = self.headers.clone();
        headers.insert("x-auth-token", session.token.clone());
        if self.acts_as_service && session.has_service_role {
            headers.insert("x-service-token", session.token.clone());
        }
        if let Some(version) = call.microversion {
            headers.insert(MICROVERSION_HEADER, HeaderValue::from_static(version));
        }
        headers
    }

    /// Discards `stale` if it is still the current session. Another call may already have logged in again.
    async fn discard_session(&self, stale: &Arc<Session>, deadline: Instant) {
        // It is safe to give up at the deadline. The lock is then held by a login, which replaces the session anyway.
        let locking = tokio::time::timeout_at(deadline.into(), self.session.lock());
        if let Ok(mut current) = locking.await {
            current.take_if(|current| Arc::ptr_eq(current, stale));
        }
    }

    /// Returns the current session, and logs in if necessary. The login may use only half of the remaining time, so
    /// that the actual request is never sent just before its deadline.
    async fn ensure_session(&self, deadline: Instant) -> Result<Arc<Session>, Error> {
        let time_left = deadline.saturating_duration_since(clock::now());
        match tokio::time::timeout(time_left / 2, self.reuse_session_or_log_in(deadline)).await {
            Ok(result) => result,
            Err(_) => Err(Error::Login("timed out".into())),
        }
    }

    async fn reuse_session_or_log_in(&self, deadline: Instant) -> Result<Arc<Session>, Error> {
        let mut current = self.session.lock().await;
        if let Some(session) = current.as_ref()
            && !session.is_due_for_renewal()
        {
            return Ok(Arc::clone(session));
        }
        let session = Arc::new(self.log_in(deadline).await?);
        *current = Some(Arc::clone(&session));
        Ok(session)
    }

    /// Requests a token from Keystone, and finds the service's endpoint.
    async fn log_in(&self, deadline: Instant) -> Result<Session, Error> {
        let Settings {
            auth_url,
            credentials,
            endpoint,
            tls,
        } = &self.settings;
        let logged_in_at = clock::now();
        // A login takes at most half of the timeout, so a third fits into what remains. An unreachable server therefore
        // causes a connect error, which shows that the request was not sent, instead of an ambiguous timeout.
        let connect_timeout = self.timeout / 3;

        let keystone_root = with_version(parse_url(auth_url, "auth_url")?, "v3");
        let keystone = Api::open(keystone_root, tls, connect_timeout).await?;
        let url = keystone.url(&["auth", "tokens"], &[]);
        let body = credentials.login_body();
        let mut response = keystone
            .send(Method::POST, url, HeaderMap::new(), Some(&body), deadline)
            .await
            .map_err(login_error)?;
        let Some(mut token) = response.headers.remove("x-subject-token") else {
            return Err(Error::Login(
                "the response has no token; check auth_url".into(),
            ));
        };
        token.set_sensitive(true);

        let service_root = find_service_root(endpoint, &response.body)?;
        Ok(Session {
            keystone,
            service: Api::open(service_root, tls, connect_timeout).await?,
            token,
            project: auth::project(&response.body),
            user_id: auth::user_id(&response.body),
            has_service_role: auth::has_role(&response.body, "service"),
            service_types: catalog::service_types(&response.body),
            logged_in_at,
            usable_for: auth::usable_for(&response.body),
        })
    }
}

/// Returns the service's root URL: the configured one, or else the one in the token's catalog.
fn find_service_root(endpoint: &Endpoint, token: &Value) -> Result<Url, Error> {
    let url = match &endpoint.url {
        Some(configured) => parse_url(configured, endpoint.url_option)?,
        None => {
            let listed = catalog::find_url(token, endpoint)?;
            parse_url(listed, "the endpoint in Keystone's catalog")?
        }
    };
    Ok(with_version(url, endpoint.version))
}

/// Whether a new login may cure this error. Besides a new token, a login gets the current endpoint and CA certificates.
fn needs_new_login(error: &Error) -> bool {
    let is_unreachable = matches!(error, Error::Connect { .. } | Error::NoResponse { .. });
    is_unreachable || is_unauthorized(error)
}

fn is_unauthorized(error: &Error) -> bool {
    error.status() == Some(StatusCode::UNAUTHORIZED)
}

/// Converts a login failure. The response body is omitted, because it might repeat the secret.
fn login_error(error: Error) -> Error {
    let Error::Status { url, status, .. } = error else {
        return Error::Login(error.into());
    };
    let hint = match status {
        StatusCode::UNAUTHORIZED => "; check the credentials and the user's role in the project",
        StatusCode::NOT_FOUND => "; check auth_url, and that any application credential exists",
        _ if status.is_redirection() => "; set auth_url to the redirect's target",
        _ => "",
    };
    Error::Login(format!("{url} returned {status}{hint}").into())
}

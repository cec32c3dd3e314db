//! A client for Gnocchi's REST API, authenticated with a Keystone token.

use hyper::{Method, StatusCode};
use rustls_connector::RustlsConnector;
use serde_json::Value;
use thiserror::Error;

use super::catalog::{self, CatalogError};
use super::http::{self, Response};
use super::{ceilometer, message};
use crate::broker::{BrokerError, tls_connector};
use crate::clock;
use crate::config::{BrokerTls, CatalogSettings, CredentialSettings, GnocchiSettings, Settings};
use crate::log::now_and_then;
use crate::storage::{StoreError, StoredSample};

/// How much of an answer is repeated in an error, in characters; the rest is left out.
const SHOWN_CHARS_MAX: usize = 300;

/// Where measures of many resources go at once.
const MEASURES: &str = "/v1/batch/resources/metrics/measures?create_metrics=true";

/// Why samples aren't in Gnocchi.
#[derive(Debug, Error)]
pub(super) enum SendError {
    /// They couldn't be read.
    #[error(transparent)]
    Database(#[from] StoreError),
    /// The certificates couldn't be read.
    #[error(transparent)]
    Tls(#[from] BrokerError),
    /// Keystone's catalog does not identify Gnocchi.
    #[error(transparent)]
    Catalog(#[from] CatalogError),
    /// There was no answer.
    #[error("request to {url} failed")]
    NoResponse {
        url: String,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The answer is no.
    #[error(transparent)]
    Refused(Refused),
}

/// An answer that says no.
#[derive(Debug, Error)]
#[error("{url} returned {status}: {:.SHOWN_CHARS_MAX$}", .body.to_string())]
pub(super) struct Refused {
    url: String,
    status: StatusCode,
    body: Value,
}

impl SendError {
    /// Whether it may be about what was sent, so that the same would be refused again. Gnocchi has no better answer than
    /// 500 to what its own database can't hold.
    pub(super) fn may_be_about_content(&self) -> bool {
        let answers = [
            StatusCode::BAD_REQUEST,
            StatusCode::PAYLOAD_TOO_LARGE,
            StatusCode::INTERNAL_SERVER_ERROR,
        ];
        matches!(self, SendError::Refused(no) if answers.contains(&no.status))
    }
}

/// What Gnocchi is asked by.
pub(super) struct Gnocchi {
    settings: GnocchiSettings,
    credentials: CredentialSettings,
    catalog: CatalogSettings,
    /// None until it is logged in.
    session: Option<Session>,
    /// The id of the project whose samples aren't sent.
    filtered: Option<String>,
    /// Whether the archive policy is known to be there.
    has_policy: bool,
    /// Whether Ceilometer is known to use this Gnocchi, and its archive policies exist.
    is_shared: bool,
}

/// What a login came to.
struct Session {
    tls: Option<RustlsConnector>,
    token: String,
    /// Gnocchi's root URL.
    endpoint: String,
}

impl Gnocchi {
    pub(super) fn new(settings: &Settings, catalog: CatalogSettings) -> Self {
        Gnocchi {
            settings: settings.gnocchi.clone(),
            credentials: settings.credentials.clone(),
            catalog,
            session: None,
            filtered: None,
            has_policy: false,
            is_shared: false,
        }
    }

    /// Has Gnocchi take samples, and makes what it lacks for that: the archive policy, resources, metrics.
    pub(super) async fn take(&mut self, samples: &[StoredSample]) -> Result<(), SendError> {
        if !self.has_policy {
            let name = self.settings.archive_policy.clone();
            self.make_policy(&name, &message::archive_policy(&name))
                .await?;
            self.has_policy = true;
        }
        let filtered = self.filtered.clone();
        let samples = samples.iter();
        let samples = samples.filter(|it| it.project.is_none() || it.project != filtered);
        let samples: Vec<&StoredSample> = samples.collect();
        if !self.is_shared
            && samples
                .iter()
                .any(|it| ceilometer::archive_policy(&it.meter).is_some())
        {
            self.is_shared = self.prepare_sharing().await?;
        }
        let measures = message::measures(&samples, |meter| {
            let shared = ceilometer::archive_policy(meter).filter(|_| self.is_shared);
            shared.unwrap_or(&self.settings.archive_policy)
        });
        let refused = match self.post(MEASURES, &measures).await {
            Err(SendError::Refused(refused)) => refused,
            done => return done,
        };
        let unknown = message::unknown_resources(&refused.body);
        if unknown.is_empty() {
            // It may be about a policy that is gone, with all that Gnocchi had.
            self.has_policy = false;
            self.is_shared = false;
            return Err(SendError::Refused(refused));
        }
        for id in unknown {
            self.make_resource(message::resources(id, &samples)).await?;
        }
        self.post(MEASURES, &measures).await
    }

    /// Whether it takes a sample that is certainly good.
    pub(super) async fn takes_others(&mut self) -> bool {
        let sample = StoredSample {
            id: 0,
            resource: "ceilometer-collector-ha".to_owned(),
            user: None,
            project: None,
            meter: "gnocchi.probe".to_owned(),
            unit: None,
            volume: Some(1.0),
            taken_at: Some(clock::utc()),
        };
        self.take(&[sample]).await.is_ok()
    }

    /// Creates Ceilometer's archive policies if Ceilometer uses this Gnocchi. Returns whether they can be used.
    async fn prepare_sharing(&mut self) -> Result<bool, SendError> {
        let preparing = async {
            if !self
                .exists(&format!("/v1/resource_type/{}", ceilometer::DISK))
                .await?
            {
                return Ok(false);
            }
            for (name, policy) in ceilometer::archive_policies() {
                self.make_policy(name, &policy).await?;
            }
            Ok(true)
        };
        match preparing.await {
            Err(SendError::Refused(no)) if no.status == StatusCode::FORBIDDEN => {
                if let Some(kept_back) = now_and_then("gnocchi_policies", "", clock::now()) {
                    tracing::warn!(
                        kept_back,
                        "no permission to create Ceilometer's archive policies; new metrics get \
                         [dispatcher_gnocchi] archive_policy until Ceilometer creates them: {no}"
                    );
                }
                Ok(false)
            }
            result => result,
        }
    }

    async fn make_policy(&mut self, name: &str, policy: &Value) -> Result<(), SendError> {
        if self.exists(&format!("/v1/archive_policy/{name}")).await? {
            return Ok(());
        }
        match self.post("/v1/archive_policy", policy).await {
            // Another client created it in the meantime.
            Err(SendError::Refused(no)) if no.status == StatusCode::CONFLICT => Ok(()),
            result => result,
        }
    }

    async fn exists(&mut self, path: &str) -> Result<bool, SendError> {
        match self.ask(Method::GET, path, None).await {
            Err(SendError::Refused(no)) if no.status == StatusCode::NOT_FOUND => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Makes a resource of the first of these types that Gnocchi takes.
    async fn make_resource(&mut self, types: Vec<(&str, Value)>) -> Result<(), SendError> {
        let mut done = Ok(());
        for (name, resource) in types {
            done = self.post(&format!("/v1/resource/{name}"), &resource).await;
            match &done {
                // Somebody else made it just now.
                Err(SendError::Refused(no)) if no.status == StatusCode::CONFLICT => return Ok(()),
                // The type is missing or defined differently. A temporary error must not select the wrong type for good.
                Err(SendError::Refused(no))
                    if matches!(no.status, StatusCode::NOT_FOUND | StatusCode::BAD_REQUEST) => {}
                _ => break,
            }
        }
        done
    }

    async fn post(&mut self, path: &str, body: &Value) -> Result<(), SendError> {
        self.ask(Method::POST, path, Some(body)).await.map(drop)
    }

    /// Asks, and once more with a new token if the one that was there has expired or was revoked.
    async fn ask(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Response, SendError> {
        loop {
            let kept = self.session.take();
            let is_new = kept.is_none();
            let session = match kept {
                Some(session) => session,
                None => self.login().await?,
            };
            let url = format!("{}{path}", session.endpoint);
            let (tls, token) = (session.tls.as_ref(), session.token.as_str());
            let answer = ask(tls, (method.clone(), &url), token, body).await;
            match &answer {
                Err(SendError::Refused(no)) if no.status == StatusCode::UNAUTHORIZED => {
                    if is_new {
                        return answer;
                    }
                }
                // The endpoint may have moved, so the next login reads the catalog again.
                Err(SendError::NoResponse { .. }) if self.settings.url.is_empty() => return answer,
                _ => {
                    self.session = Some(session);
                    return answer;
                }
            }
        }
    }

    async fn login(&mut self) -> Result<Session, SendError> {
        let CredentialSettings {
            auth_url, cafile, ..
        } = &self.credentials;
        let connector = async |url: &str| {
            let files = url.starts_with("https:").then(|| BrokerTls {
                ca: cafile.clone(),
                identity: None,
            });
            tls_connector(files.as_ref()).await
        };
        let configured = Some(&*self.settings.url).filter(|url| !url.is_empty());
        let query = configured.map_or("", |_| "?nocatalog");
        let url = auth_url.trim_end_matches("/v3");
        let url = format!("{url}/v3/auth/tokens{query}");
        let login = message::login(&self.credentials);
        let tls = connector(&url).await?;
        let answer = ask(tls.as_ref(), (Method::POST, &url), "", Some(&login)).await?;
        let endpoint = match configured {
            Some(url) => url,
            None => catalog::endpoint(&answer.body, &self.catalog)?,
        };
        let endpoint = endpoint.trim_end_matches('/');
        let endpoint = endpoint.strip_suffix("/v1").unwrap_or(endpoint).to_owned();
        let tls = connector(&endpoint).await?;
        let GnocchiSettings {
            filter_project,
            filter_service_activity,
            ..
        } = &self.settings;
        let filtered = message::project_id(&answer.body, filter_project);
        self.filtered = filter_service_activity.then_some(filtered);
        let token = answer.headers.get("X-Subject-Token");
        let token = token.and_then(|token| token.to_str().ok());
        // Without one, Gnocchi says that it wants one.
        let token = token.unwrap_or_default().to_owned();
        Ok(Session {
            tls,
            token,
            endpoint,
        })
    }
}

/// Asks; every answer but a good one is an error.
async fn ask(
    tls: Option<&RustlsConnector>,
    (method, url): (Method, &str),
    token: &str,
    body: Option<&Value>,
) -> Result<Response, SendError> {
    let answer = http::ask(tls, (method, url), token, body).await;
    let url = || url.to_owned();
    let answer = answer.map_err(|source| SendError::NoResponse { url: url(), source })?;
    match answer.status.is_success() {
        true => Ok(answer),
        false => Err(SendError::Refused(Refused {
            url: url(),
            status: answer.status,
            body: answer.body,
        })),
    }
}

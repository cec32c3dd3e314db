//! A client for Gnocchi's REST API, authenticated with a Keystone token.

use std::time::Duration;

use serde_json::Value;
use thiserror::Error;

use super::{ceilometer, message};
use crate::clock;
use crate::config::{CatalogSettings, GnocchiSettings, Settings};
use crate::log::now_and_then;
use crate::openstack::{self, Call, Client, Endpoint, Method, StatusCode, TlsFiles};
use crate::storage::{StoreError, StoredSample};

/// How long a request may take, including any login. Its samples are then sent again later.
const REQUEST_LIMIT: Duration = Duration::from_secs(30);

/// Why samples aren't in Gnocchi.
#[derive(Debug, Error)]
pub(super) enum SendError {
    /// They couldn't be read.
    #[error(transparent)]
    Database(#[from] StoreError),
    /// A request to Keystone or Gnocchi failed.
    #[error(transparent)]
    Request(#[from] openstack::Error),
}

impl SendError {
    /// Whether it may be about what was sent, so that the same would be refused again. Gnocchi has no better answer than
    /// 500 to what its own database can't hold.
    pub(super) fn may_be_about_content(&self) -> bool {
        self.is(StatusCode::BAD_REQUEST)
            || self.is(StatusCode::PAYLOAD_TOO_LARGE)
            || self.is(StatusCode::INTERNAL_SERVER_ERROR)
    }

    /// Whether Gnocchi answered with this status.
    fn is(&self, status: StatusCode) -> bool {
        matches!(self, SendError::Request(error) if error.status() == Some(status))
    }
}

/// What Gnocchi is asked by.
pub(super) struct Gnocchi {
    settings: GnocchiSettings,
    client: Client,
    /// Whether the archive policy is known to be there.
    has_policy: bool,
    /// Whether Ceilometer is known to use this Gnocchi, and its archive policies exist.
    is_shared: bool,
}

impl Gnocchi {
    pub(super) fn new(settings: &Settings, catalog: CatalogSettings) -> Self {
        let access = openstack::Settings {
            auth_url: settings.credentials.auth_url.clone(),
            credentials: (&settings.credentials).into(),
            endpoint: Endpoint {
                service: "metric",
                version: "v1",
                interface: catalog.interface,
                region: catalog.region_name,
                url: Some(settings.gnocchi.url.clone()).filter(|url| !url.is_empty()),
                url_option: "[dispatcher_gnocchi] url",
            },
            tls: TlsFiles {
                ca: settings.credentials.cafile.clone(),
                identity: None,
            },
        };
        Gnocchi {
            settings: settings.gnocchi.clone(),
            client: Client::new(access, REQUEST_LIMIT),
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
        let filtered = self.filtered_project().await?;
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
        let refused = match self.post_measures(&measures).await {
            Ok(()) => return Ok(()),
            Err(error) => error,
        };
        let openstack::Error::Status { body, .. } = &refused else {
            return Err(refused.into());
        };
        let unknown = message::unknown_resources(body);
        if unknown.is_empty() {
            // It may be about a policy that is gone, with all that Gnocchi had.
            self.has_policy = false;
            self.is_shared = false;
            return Err(refused.into());
        }
        for id in unknown {
            self.make_resource(message::resources(id, &samples)).await?;
        }
        Ok(self.post_measures(&measures).await?)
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
    async fn prepare_sharing(&self) -> Result<bool, SendError> {
        let preparing = async {
            if !self.exists(&["resource_type", ceilometer::DISK]).await? {
                return Ok::<_, SendError>(false);
            }
            for (name, policy) in ceilometer::archive_policies() {
                self.make_policy(name, &policy).await?;
            }
            Ok(true)
        };
        match preparing.await {
            Err(no) if no.is(StatusCode::FORBIDDEN) => {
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

    async fn make_policy(&self, name: &str, policy: &Value) -> Result<(), SendError> {
        if self.exists(&["archive_policy", name]).await? {
            return Ok(());
        }
        match self.post(&["archive_policy"], policy).await {
            // Another client created it in the meantime.
            Err(no) if no.is(StatusCode::CONFLICT) => Ok(()),
            result => result,
        }
    }

    async fn exists(&self, path: &[&str]) -> Result<bool, SendError> {
        match self.call(&Call::get(path, &[])).await {
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(false),
            result => Ok(result.map(|()| true)?),
        }
    }

    /// Makes a resource of the first of these types that Gnocchi takes.
    async fn make_resource(&self, types: Vec<(&str, Value)>) -> Result<(), SendError> {
        let mut done = Ok(());
        for (name, resource) in types {
            done = self.post(&["resource", name], &resource).await;
            match &done {
                // Somebody else made it just now.
                Err(no) if no.is(StatusCode::CONFLICT) => return Ok(()),
                // The type is missing or defined differently. A temporary error must not select the wrong type for good.
                Err(no) if no.is(StatusCode::NOT_FOUND) || no.is(StatusCode::BAD_REQUEST) => {}
                _ => break,
            }
        }
        done
    }

    /// The ID of the project whose samples aren't sent.
    async fn filtered_project(&self) -> Result<Option<String>, SendError> {
        if !self.settings.filter_service_activity {
            return Ok(None);
        }
        let own = self.client.project(self.client.deadline()).await?;
        Ok(Some(message::project_id(
            own,
            &self.settings.filter_project,
        )))
    }

    async fn post_measures(&self, measures: &Value) -> Result<(), openstack::Error> {
        let path = ["batch", "resources", "metrics", "measures"];
        let call = Call {
            microversion: None,
            query: &[("create_metrics", "true")],
            ..Call::with_body(Method::POST, &path, measures)
        };
        self.call(&call).await
    }

    async fn post(&self, path: &[&str], body: &Value) -> Result<(), SendError> {
        Ok(self
            .call(&Call::with_body(Method::POST, path, body))
            .await?)
    }

    async fn call(&self, call: &Call<'_>) -> Result<(), openstack::Error> {
        self.client
            .call(call, self.client.deadline())
            .await
            .map(drop)
    }
}

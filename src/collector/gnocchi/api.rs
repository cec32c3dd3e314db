//! A client for Gnocchi's REST API, authenticated with a Keystone token.
//!
//! Gnocchi stores *measures* (timestamped values) in *metrics*, and each metric belongs to a *resource*, such as a host
//! or an instance. A metric's *archive policy* defines how its measures are aggregated and how long they are kept.

use std::time::Duration;

use ha_config::{CatalogSettings, GnocchiSettings, Settings};
use ha_db::{StoreError, StoredSample};
use ha_openstack::{Call, Client, Endpoint, Method, StatusCode, TlsFiles};
use ha_support::clock;
use ha_support::log::now_and_then;
use serde_json::Value;
use thiserror::Error;

use super::{ceilometer, message};

/// Timeout for a request, including any login. After a timeout, the request's samples are sent again later.
const REQUEST_LIMIT: Duration = Duration::from_secs(30);

/// A failure to send samples to Gnocchi.
#[derive(Debug, Error)]
pub(super) enum SendError {
    /// Reading the samples from the database failed.
    #[error(transparent)]
    Database(#[from] StoreError),
    /// A request to Keystone or Gnocchi failed.
    #[error(transparent)]
    Request(#[from] ha_openstack::Error),
}

impl SendError {
    /// Whether the samples themselves may have caused the error, so that a retry would fail again. This includes status
    /// 500, which Gnocchi returns for values that its database can't store.
    pub(super) fn may_be_caused_by_samples(&self) -> bool {
        self.has_status(StatusCode::BAD_REQUEST)
            || self.has_status(StatusCode::PAYLOAD_TOO_LARGE)
            || self.has_status(StatusCode::INTERNAL_SERVER_ERROR)
    }

    /// Whether Gnocchi answered with this status.
    fn has_status(&self, status: StatusCode) -> bool {
        matches!(self, SendError::Request(error) if error.status() == Some(status))
    }
}

/// The Gnocchi client.
pub(super) struct Gnocchi {
    settings: GnocchiSettings,
    client: Client,
    /// Whether the archive policy is known to exist.
    has_policy: bool,
    /// Whether this Gnocchi is shared with Ceilometer, and Ceilometer's archive policies exist in it. If so, meters
    /// that Ceilometer also sends get Ceilometer's policy instead of the configured one. False until that has been
    /// checked.
    is_shared: bool,
}

impl Gnocchi {
    pub(super) fn new(settings: &Settings, catalog: CatalogSettings) -> Self {
        let url = &settings.gnocchi.url;
        let access = ha_openstack::Settings {
            auth_url: settings.credentials.auth_url.clone(),
            credentials: (&settings.credentials).into(),
            endpoint: Endpoint {
                service: "metric",
                version: "v1",
                interface: catalog.interface,
                region: catalog.region_name,
                url: (!url.is_empty()).then(|| url.clone()),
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

    /// Sends samples to Gnocchi, creating any missing archive policy, resources and metrics.
    pub(super) async fn send(&mut self, samples: &[StoredSample]) -> Result<(), SendError> {
        if !self.has_policy {
            let name = self.settings.archive_policy.clone();
            self.ensure_policy(&name, &message::archive_policy(&name))
                .await?;
            self.has_policy = true;
        }

        let excluded_project = self.filtered_project().await?;
        let samples: Vec<&StoredSample> = samples
            .iter()
            .filter(|sample| sample.project.is_none() || sample.project != excluded_project)
            .collect();
        let has_ceilometer_meter =
            |sample: &&StoredSample| ceilometer::archive_policy(&sample.meter).is_some();
        if !self.is_shared && samples.iter().any(has_ceilometer_meter) {
            self.is_shared = self.prepare_sharing().await?;
        }

        let measures = message::measures(&samples, |meter| self.archive_policy_of(meter));
        if let Err(error) = self.post_measures(&measures).await {
            self.create_missing_resources(error, &samples).await?;
            self.post_measures(&measures).await?;
        }
        Ok(())
    }

    /// Creates the resources whose absence caused `post_error`. Returns that error if it has another cause.
    async fn create_missing_resources(
        &mut self,
        post_error: ha_openstack::Error,
        samples: &[&StoredSample],
    ) -> Result<(), SendError> {
        // Gnocchi creates missing metrics, but not missing resources: it lists those in its error response.
        let ha_openstack::Error::Status { body, .. } = &post_error else {
            return Err(post_error.into());
        };
        let unknown_resources = message::unknown_resources(body);
        if unknown_resources.is_empty() {
            // Gnocchi may have lost its data, including the archive policies, so check them again next time.
            self.has_policy = false;
            self.is_shared = false;
            return Err(post_error.into());
        }
        for id in unknown_resources {
            self.create_resource(message::resources(id, samples))
                .await?;
        }
        Ok(())
    }

    /// Whether Gnocchi accepts a test sample that is known to be valid.
    pub(super) async fn accepts_test_sample(&mut self) -> bool {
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
        self.send(&[sample]).await.is_ok()
    }

    /// The archive policy for a new metric of this meter.
    fn archive_policy_of(&self, meter: &str) -> &str {
        if self.is_shared
            && let Some(policy) = ceilometer::archive_policy(meter)
        {
            return policy;
        }
        &self.settings.archive_policy
    }

    /// Creates Ceilometer's archive policies if Ceilometer uses this Gnocchi. Returns whether they can be used.
    async fn prepare_sharing(&self) -> Result<bool, SendError> {
        match self.create_ceilometer_policies().await {
            Err(error) if error.has_status(StatusCode::FORBIDDEN) => {
                // Log at most one such line every 10 s. `kept_back` counts the lines suppressed in between.
                if let Some(kept_back) = now_and_then("gnocchi_policies", "", clock::now()) {
                    tracing::warn!(
                        kept_back,
                        "no permission to create Ceilometer's archive policies; new metrics get \
                         [dispatcher_gnocchi] archive_policy until Ceilometer creates them: {error}"
                    );
                }
                Ok(false)
            }
            result => result,
        }
    }

    /// Like [`Self::prepare_sharing`], but a missing permission is an error.
    async fn create_ceilometer_policies(&self) -> Result<bool, SendError> {
        let is_used_by_ceilometer = self.exists(&["resource_type", ceilometer::DISK]).await?;
        if !is_used_by_ceilometer {
            return Ok(false);
        }
        for (name, policy) in ceilometer::archive_policies() {
            self.ensure_policy(name, &policy).await?;
        }
        Ok(true)
    }

    /// Creates an archive policy unless one with this name exists.
    async fn ensure_policy(&self, name: &str, policy: &Value) -> Result<(), SendError> {
        if self.exists(&["archive_policy", name]).await? {
            return Ok(());
        }
        match self.post(&["archive_policy"], policy).await {
            // Another client created it in the meantime.
            Err(error) if error.has_status(StatusCode::CONFLICT) => Ok(()),
            result => result,
        }
    }

    async fn exists(&self, path: &[&str]) -> Result<bool, SendError> {
        match self.call(&Call::get(path, &[])).await {
            Ok(()) => Ok(true),
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Creates a resource. `types` lists resource types with their request bodies, and the first type that Gnocchi
    /// accepts is used.
    async fn create_resource(&self, types: Vec<(&str, Value)>) -> Result<(), SendError> {
        let mut result = Ok(());
        for (name, resource) in types {
            result = self.post(&["resource", name], &resource).await;
            let Err(error) = &result else { break };
            if error.has_status(StatusCode::CONFLICT) {
                // Another client created it in the meantime.
                return Ok(());
            }
            // Try the next type only if this one is missing or defined differently. Other errors may be temporary,
            // whereas a resource's type is permanent.
            let is_type_unusable = error.has_status(StatusCode::NOT_FOUND)
                || error.has_status(StatusCode::BAD_REQUEST);
            if !is_type_unusable {
                break;
            }
        }
        result
    }

    /// Returns the ID of the project whose samples are excluded from the export, if there is one.
    async fn filtered_project(&self) -> Result<Option<String>, SendError> {
        if !self.settings.filter_service_activity {
            return Ok(None);
        }
        let login_project = self.client.project(self.client.deadline()).await?;
        Ok(Some(message::project_id(
            login_project,
            &self.settings.filter_project,
        )))
    }

    async fn post_measures(&self, measures: &Value) -> Result<(), ha_openstack::Error> {
        let path = ["batch", "resources", "metrics", "measures"];
        let call = Call {
            microversion: None,
            query: &[("create_metrics", "true")],
            ..Call::with_body(Method::POST, &path, measures)
        };
        self.call(&call).await
    }

    async fn post(&self, path: &[&str], body: &Value) -> Result<(), SendError> {
        let call = Call::with_body(Method::POST, path, body);
        Ok(self.call(&call).await?)
    }

    async fn call(&self, call: &Call<'_>) -> Result<(), ha_openstack::Error> {
        self.client.call(call, self.client.deadline()).await?;
        Ok(())
    }
}

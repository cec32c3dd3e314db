//! A client for Gnocchi's REST API, authenticated with a Keystone token.
//!
//! Gnocchi stores *measures* (timestamped values) in *metrics*, and each metric belongs to a *resource*, such as a host
//! or an instance. A metric's *archive policy* defines how its measures are aggregated and how long they are kept.

use std::time::Duration;

use ha_config::{GnocchiSettings, Settings};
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

    /// Whether creating a resource failed because its type is missing in Gnocchi, or is defined differently there.
    fn is_unusable_resource_type(&self) -> bool {
        self.has_status(StatusCode::NOT_FOUND) || self.has_status(StatusCode::BAD_REQUEST)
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
    /// Whether the configured archive policy is known to exist.
    has_configured_policy: bool,
    /// Whether Ceilometer also uses this Gnocchi, and its archive policies are known to exist. If so, meters that
    /// Ceilometer also sends get Ceilometer's policy instead of the configured one.
    has_ceilometer_policies: bool,
}

impl Gnocchi {
    pub(super) fn new(settings: &Settings) -> Self {
        let url = &settings.gnocchi.url;
        let access = ha_openstack::Settings {
            auth_url: settings.credentials.auth_url.clone(),
            credentials: (&settings.credentials).into(),
            endpoint: Endpoint {
                service: "metric",
                version: "v1",
                interface: settings.credentials.interface.clone(),
                region: settings.credentials.region_name.clone(),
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
            has_configured_policy: false,
            has_ceilometer_policies: false,
        }
    }

    /// Sends samples to Gnocchi, creating any missing archive policy, resources and metrics.
    pub(super) async fn send(&mut self, samples: &[StoredSample]) -> Result<(), SendError> {
        self.ensure_configured_policy().await?;
        let samples = self.without_excluded_project(samples).await?;
        self.ensure_ceilometer_policies(&samples).await?;

        let measures = message::measures(&samples, |meter| self.archive_policy_of(meter));
        let Err(error) = self.post_measures(&measures).await else {
            return Ok(());
        };

        // Gnocchi creates missing metrics, but not missing resources: it lists those in its error response.
        let ha_openstack::Error::Status { body, .. } = &error else {
            return Err(error.into());
        };
        let missing_resources = message::unknown_resources(body);
        if missing_resources.is_empty() {
            // Gnocchi may have lost its data, including the archive policies, so check them again next time.
            self.has_configured_policy = false;
            self.has_ceilometer_policies = false;
            return Err(error.into());
        }
        for id in missing_resources {
            self.create_resource(message::resource_candidates(id, &samples))
                .await?;
        }
        Ok(self.post_measures(&measures).await?)
    }

    async fn ensure_configured_policy(&mut self) -> Result<(), SendError> {
        if !self.has_configured_policy {
            let name = &self.settings.archive_policy;
            self.ensure_policy(name, &message::archive_policy(name))
                .await?;
            self.has_configured_policy = true;
        }
        Ok(())
    }

    async fn without_excluded_project<'s>(
        &self,
        samples: &'s [StoredSample],
    ) -> Result<Vec<&'s StoredSample>, SendError> {
        let excluded = self.excluded_project().await?;
        let included = samples
            .iter()
            .filter(|sample| sample.project.is_none() || sample.project != excluded);
        Ok(included.collect())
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
        if self.has_ceilometer_policies
            && let Some(policy) = ceilometer::archive_policy(meter)
        {
            return policy;
        }
        &self.settings.archive_policy
    }

    /// Creates Ceilometer's archive policies, if these samples need them and Ceilometer uses this Gnocchi. A missing
    /// permission is only logged, because the configured policy works too.
    async fn ensure_ceilometer_policies(
        &mut self,
        samples: &[&StoredSample],
    ) -> Result<(), SendError> {
        if self.has_ceilometer_policies {
            return Ok(());
        }
        let has_ceilometer_meter = samples
            .iter()
            .any(|sample| ceilometer::archive_policy(&sample.meter).is_some());
        if !has_ceilometer_meter {
            return Ok(());
        }
        match self.create_policies_if_shared().await {
            Ok(is_shared) => self.has_ceilometer_policies = is_shared,
            Err(error) if error.has_status(StatusCode::FORBIDDEN) => log_policies_forbidden(&error),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Returns whether Ceilometer uses this Gnocchi, and if so creates its archive policies.
    async fn create_policies_if_shared(&self) -> Result<bool, SendError> {
        // Ceilometer's installation creates this resource type.
        let is_shared = self.exists(&["resource_type", ceilometer::DISK]).await?;
        if is_shared {
            for (name, policy) in ceilometer::archive_policies() {
                self.ensure_policy(name, &policy).await?;
            }
        }
        Ok(is_shared)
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

    /// Creates a resource with the first of the candidate types that Gnocchi accepts. Each candidate is the name of a
    /// resource type and its request body.
    async fn create_resource(&self, candidates: Vec<(&str, Value)>) -> Result<(), SendError> {
        let mut last_result = Ok(());
        for (resource_type, body) in candidates {
            match self.post(&["resource", resource_type], &body).await {
                Ok(()) => return Ok(()),
                // Another client created it in the meantime.
                Err(error) if error.has_status(StatusCode::CONFLICT) => return Ok(()),
                Err(error) if error.is_unusable_resource_type() => last_result = Err(error),
                // Don't fall back to the next type: this error may be temporary, but a resource's type is permanent.
                Err(error) => return Err(error),
            }
        }
        last_result
    }

    /// Returns the ID of the project whose samples are excluded from the export, if there is one.
    async fn excluded_project(&self) -> Result<Option<String>, SendError> {
        if !self.settings.filter_service_activity {
            return Ok(None);
        }
        let login_project = self.client.project().await?;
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
        self.client.call(call).await?;
        Ok(())
    }
}

fn log_policies_forbidden(error: &SendError) {
    // Log at most one such line every 10 s. `kept_back` counts the lines suppressed in between.
    if let Some(kept_back) = now_and_then("gnocchi_policies", "", clock::now()) {
        tracing::warn!(
            kept_back,
            "no permission to create Ceilometer's archive policies; new metrics get \
             [dispatcher_gnocchi] archive_policy until Ceilometer creates them: {error}"
        );
    }
}

//! Performs the decider's actions on Nova, and classifies each failure by what it may have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt, stream};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use super::client::{Call, Client};
use super::clouds::{self, CloudsError};
use super::error::Error;
use super::records::{self, RecordError};
use super::rights;
use crate::decider::{Failure, FailureKind, Inventory, Migration, Server, Service};
use crate::log::Chain;
use crate::status::text::harmless;

/// Queens, the first release that pages migrations. From 2.95 on, an evacuated instance would stay stopped.
const MICROVERSION: &str = "compute 2.59";

/// Instances per page. Each can carry 64 kB of user data and as much metadata.
const SERVERS_PER_PAGE: &str = "100";

/// The most pages of one listing. A longer one fails.
const PAGES_MAX: usize = 200;

/// The most concurrent requests of one inventory. Further ones wait.
const CONCURRENT_REQUESTS_MAX: usize = 4;

/// The longest `disabled_reason` that Nova accepts. A longer one is truncated.
const REASON_CHARS_MAX: usize = 255;

/// The compute API of one cloud. Each method ends within the timeout, including any login.
pub struct Nova {
    pub(super) client: Client,
}

impl Nova {
    /// Reads a cloud from `clouds.yaml` and the `secure.yaml` beside it, without network access.
    ///
    /// Without a name, the file must define exactly one cloud.
    pub fn from_clouds_yaml(
        path: &Path,
        cloud: Option<&str>,
        timeout: Duration,
    ) -> Result<Nova, CloudsError> {
        let client = Client::new(clouds::load(path, cloud)?, timeout);
        Ok(Nova {
            client: client.with_microversion(MICROVERSION),
        })
    }

    /// Checks that Keystone responds, and lists the `nova-compute` services.
    pub async fn services(&self) -> Result<Vec<Service>, Failure> {
        let deadline = self.client.deadline();
        self.client.check_keystone(deadline).await?;
        let (path, query) = (["os-services"], [("binary", "nova-compute")]);
        self.list(&path, &query, "services", records::service, deadline)
            .await
    }

    /// Reads the host's instances and migrations, the further `instances` wherever they are, and the newest
    /// evacuation of each `traced` instance.
    ///
    /// Migrations are read last, so they are never older than the instances.
    pub async fn inventory(
        &self,
        host: &str,
        instances: &[String],
        traced: &[String],
    ) -> Result<Inventory, Failure> {
        let deadline = self.client.deadline();
        let listed = self.servers_on(host, deadline).await?;
        let mut servers = BTreeMap::from_iter(listed.into_iter().map(|it| (it.id.clone(), it)));

        let mut further = BTreeSet::from_iter(instances.iter().chain(traced));
        further.retain(|id| is_uuid(id) && !servers.contains_key(*id));
        let reads = Vec::from_iter(further.into_iter().map(|id| self.server(id, deadline)));
        let found = concurrently(reads).await?.into_iter().flatten();
        servers.extend(found.map(|server| (server.id.clone(), server)));

        let to_trace = servers.values_mut().filter(|it| traced.contains(&it.id));
        concurrently(Vec::from_iter(to_trace.map(|it| self.trace(it, deadline)))).await?;

        Ok(Inventory {
            servers: servers.into_values().collect(),
            migrations: self.migrations_of(host, deadline).await?,
        })
    }

    /// Stops scheduling to a service.
    ///
    /// If the host is dead but still counts as up, Nova applies the change and then blocks until our timeout.
    pub async fn disable(&self, service: &str, reason: &str) -> Result<(), Failure> {
        let reason = format!("{:.REASON_CHARS_MAX$}", harmless(reason));
        let change = json!({"status": "disabled", "disabled_reason": reason});
        self.update_service(service, &change).await
    }

    /// Resumes scheduling to a service.
    pub async fn enable(&self, service: &str) -> Result<(), Failure> {
        let change = json!({"status": "enabled"});
        self.update_service(service, &change).await
    }

    /// Sets or clears a service's `forced_down`.
    pub async fn force_down(&self, service: &str, is_down: bool) -> Result<(), Failure> {
        let change = json!({"forced_down": is_down});
        self.update_service(service, &change).await
    }

    /// Requests an evacuation to a host of the scheduler's choice.
    pub async fn evacuate(&self, instance: &str) -> Result<(), Failure> {
        self.act(instance, &json!({"evacuate": {}})).await
    }

    /// Starts a stopped instance.
    pub async fn start(&self, instance: &str) -> Result<(), Failure> {
        self.act(instance, &json!({"os-start": null})).await
    }

    /// Hard-reboots an instance.
    pub async fn reboot(&self, instance: &str) -> Result<(), Failure> {
        self.act(instance, &json!({"reboot": {"type": "HARD"}}))
            .await
    }

    /// Checks the rights to change services and, given an instance that is active on `host`, to evacuate and start.
    pub async fn check_rights(
        &self,
        host: &str,
        instance: Option<&str>,
    ) -> Result<Vec<String>, Failure> {
        rights::check(&self.client, host, instance.map(checked).transpose()?).await
    }

    async fn update_service(&self, service: &str, change: &Value) -> Result<(), Failure> {
        let path = ["os-services", checked(service)?];
        let call = Call::with_body(Method::PUT, &path, change);
        self.client.call(&call, self.client.deadline()).await?;
        Ok(())
    }

    async fn act(&self, instance: &str, action: &Value) -> Result<(), Failure> {
        let path = ["servers", checked(instance)?, "action"];
        let call = Call::with_body(Method::POST, &path, action);
        self.client.call(&call, self.client.deadline()).await?;
        Ok(())
    }

    async fn servers_on(&self, host: &str, deadline: Instant) -> Result<Vec<Server>, Failure> {
        let query = [
            ("all_tenants", "1"),
            ("host", host),
            ("limit", SERVERS_PER_PAGE),
        ];
        let convert = |item: &Value| records::server_on(host, item);
        self.list(&["servers", "detail"], &query, "servers", convert, deadline)
            .await
    }

    async fn migrations_of(
        &self,
        host: &str,
        deadline: Instant,
    ) -> Result<Vec<Migration>, Failure> {
        let (path, query) = (["os-migrations"], [("host", host)]);
        self.list(&path, &query, "migrations", records::migration, deadline)
            .await
    }

    /// None if the instance was deleted.
    async fn server(&self, id: &str, deadline: Instant) -> Result<Option<Server>, Failure> {
        let path = ["servers", id];
        match self.client.call(&Call::get(&path, &[]), deadline).await {
            Ok(body) => Ok(Some(records::server(body.get("server").unwrap_or(&body))?)),
            Err(error) if is_not_found(&error) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    async fn trace(&self, server: &mut Server, deadline: Instant) -> Result<(), Failure> {
        let path = ["servers", &server.id, "os-instance-actions"];
        let convert = records::evacuation_start;
        let starts = self.list(&path, &[], "instanceActions", convert, deadline);
        server.evacuation_started_at = starts.await?.into_iter().flatten().max();
        Ok(())
    }

    /// Converts the items under `key` on every page.
    pub(super) async fn list<T>(
        &self,
        path: &[&str],
        query: &[(&str, &str)],
        key: &str,
        convert: impl Fn(&Value) -> Result<T, RecordError>,
        deadline: Instant,
    ) -> Result<Vec<T>, Failure> {
        let (mut all, mut marker) = (Vec::new(), None::<String>);
        for _ in 0..PAGES_MAX {
            let mut query = query.to_vec();
            query.extend(marker.as_deref().map(|marker| ("marker", marker)));
            let page = self.client.call(&Call::get(path, &query), deadline).await?;
            for item in records::items(&page, key)? {
                all.push(convert(item)?);
            }
            marker = records::next_marker(&page, key)?;
            if marker.is_none() {
                return Ok(all);
            }
        }
        Err(RecordError::Malformed("listing", format!("{key} exceed {PAGES_MAX} pages")).into())
    }
}

async fn concurrently<T>(
    requests: Vec<impl Future<Output = Result<T, Failure>>>,
) -> Result<Vec<T>, Failure> {
    let results = stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS_MAX);
    results.try_collect().await
}

/// Whether Nova itself, and not a proxy, answered that the instance does not exist.
fn is_not_found(error: &Error) -> bool {
    matches!(error, Error::Status { status: StatusCode::NOT_FOUND, body, .. } if body.get("itemNotFound").is_some())
}

/// Loose, but enough to keep an ID from naming another route.
fn is_uuid(id: &str) -> bool {
    !id.is_empty() && id.chars().all(|c| c == '-' || c.is_ascii_hexdigit())
}

fn checked(id: &str) -> Result<&str, Failure> {
    is_uuid(id).then_some(id).ok_or_else(|| Failure {
        kind: FailureKind::NotSent,
        message: format!("{:?} is not a UUID", format!("{id:.64}")),
    })
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let kind = match &error {
            Error::Tls { .. }
            | Error::Url(_)
            | Error::Catalog(_)
            | Error::Login(_)
            | Error::Connect { .. } => FailureKind::NotSent,
            Error::Status { status, .. } if status.is_client_error() => FailureKind::Refused,
            Error::Status { .. } | Error::NoResponse { .. } => FailureKind::Unknown,
        };
        let mut message = harmless(&Chain(&error).to_string());
        if is_not_found(&error) && message.contains("/servers/") {
            message += " (if it exists, the user lacks the policy rule context_is_admin)";
        }
        Failure { kind, message }
    }
}

impl From<RecordError> for Failure {
    fn from(error: RecordError) -> Self {
        let kind = match error {
            RecordError::Malformed(..) => FailureKind::Unknown,
            RecordError::MissingRight(..) => FailureKind::Refused,
        };
        let message = harmless(&error.to_string());
        Failure { kind, message }
    }
}

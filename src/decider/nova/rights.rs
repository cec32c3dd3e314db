//! Tests the decider's OpenStack permissions without changing anything, and lists the server groups.
//!
//! No service has an API for querying permissions. A Nova permission is tested with a request that passes authorization
//! and is then rejected for another reason.
//!
//! Permissions in Neutron, Cinder and Glance are tested through Nova's proxy APIs, which forward the token just as an
//! evacuation does. These tests only read. They suffice because the default policies grant these reads only to users
//! who may also make the changes that an evacuation needs.
//!
//! A [`Right`] is one such permission, and a [`Sample`] is an existing instance on which it is tested.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{join_all, join3};
use ha_decider_core::{Access, Failure, Group, Preflight, Right, Sample, Samples, VmState};
use ha_openstack::client::{Call, Client};
use ha_openstack::error::Error;
use ha_support::clock;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use super::compute::Nova;
use super::failure::{is_not_found, request_failure};
use super::listing::{PAGES_MAX, endless};
use super::records;

/// How long further samples are tried for one permission. This keeps a hung service from delaying instances that do not
/// depend on it by more than one timeout.
const SAMPLING_TIME_MAX: Duration = Duration::from_secs(15);

/// The last microversion that includes Nova's proxy APIs for Cinder and Glance.
pub(super) const PROXY_MICROVERSION: &str = "compute 2.35";

/// A well-formed UUID that matches no service.
const NO_SERVICE: &str = "00000000-0000-4000-8000-000000000000";

impl Nova {
    /// Tests the permission to update services, and each permission listed in `samples`. Also lists the server groups,
    /// whose affinity rules restrict where an instance can be evacuated to.
    pub async fn preflight(&self, samples: &Samples) -> Preflight {
        let mut instance_tests = Vec::new();
        for (&right, instances) in samples {
            // This permission does not concern instances, and is always tested below.
            if right == Right::Services {
                continue;
            }
            instance_tests.push(async move {
                let access = self.test_on_samples(right, instances).await;
                (right, access)
            });
        }
        let (mut rights, services, groups) = join3(
            join_all(instance_tests),
            self.test_services(),
            self.list_server_groups(),
        )
        .await;
        rights.push((Right::Services, services));
        Preflight {
            rights: rights.into_iter().collect(),
            groups: groups.map_err(|failure| failure.message),
        }
    }

    /// Tests a permission on one sample instance after another, until a result is conclusive.
    async fn test_on_samples(&self, right: Right, samples: &[Sample]) -> Access {
        // If the login fails here, the tests below report that.
        let own_project = self.client.project().await.unwrap_or_default();
        let own_project_id = own_project.as_ref().map(|project| project.id.as_str());

        let started_at = clock::now();
        let mut results = Vec::new();
        for sample in prefer_other_projects(samples, own_project_id) {
            let access = self.test_on_sample(right, sample).await;
            if is_conclusive(right, &access) {
                return access;
            }
            results.push(access);
            if clock::now() - started_at > SAMPLING_TIME_MAX {
                break;
            }
        }
        most_informative(results)
    }

    /// Tests one permission on one sample instance.
    async fn test_on_sample(&self, right: Right, sample: &Sample) -> Access {
        let instance = sample.instance.as_str();
        match right {
            Right::Services => self.test_services().await,
            Right::CleanUp => self
                .test_cleanup(instance)
                .await
                .unwrap_or_else(access_from_error),
            Right::Evacuate => self.test_evacuate(instance).await,
            Right::Migrate => self.test_migrate(instance).await,
            Right::Start => self.test_start(instance).await,
            Right::Actions => self.test_action_history(instance).await,
            Right::Ports => self.test_ports(instance).await,
            Right::Volumes => self.test_volume(sample).await,
            Right::Images => self.test_image(sample).await,
            Right::Keys => self
                .test_keys(&sample.volumes)
                .await
                .unwrap_or_else(unverified),
        }
    }

    /// Requests a forced evacuation without a target host. Nova always rejects that, whatever the instance's state.
    async fn test_evacuate(&self, instance: &str) -> Access {
        let body = json!({"evacuate": {"force": true}});
        self.test_action(instance, &body, StatusCode::BAD_REQUEST)
            .await
    }

    /// Requests a forced live migration without a target host, which Nova always rejects too.
    async fn test_migrate(&self, instance: &str) -> Access {
        let options = json!({"host": null, "block_migration": "auto", "force": true});
        let body = json!({"os-migrateLive": options});
        self.test_action(instance, &body, StatusCode::BAD_REQUEST)
            .await
    }

    /// Sends an instance action that Nova rejects with the status `expected` if the user is authorized.
    async fn test_action(&self, instance: &str, body: &Value, expected: StatusCode) -> Access {
        let path = ["servers", instance, "action"];
        let call = Call::with_body(Method::POST, &path, body);
        expect_rejection(self.client.call(&call).await, expected)
    }

    async fn test_start(&self, instance: &str) -> Access {
        // Reread the instance, because the sample may be minutes old. A start request is certain to be rejected only if
        // the instance is active.
        match self.read_server(instance).await {
            Ok(Some(server))
                if server.vm_state == VmState::Active && server.task_state.is_none() =>
            {
                let body = json!({"os-start": null});
                self.test_action(instance, &body, StatusCode::CONFLICT)
                    .await
            }
            Ok(_) => Access::Unverified("the instance is no longer active".to_owned()),
            Err(failure) => Access::Unverified(failure.message),
        }
    }

    /// Updates a service that does not exist. Nova answers 404 only if the user is authorized.
    async fn test_services(&self) -> Access {
        let path = ["os-services", NO_SERVICE];
        let body = json!({"forced_down": false});
        let call = Call::with_body(Method::PUT, &path, &body);
        expect_rejection(self.client.call(&call).await, StatusCode::NOT_FOUND)
    }

    async fn test_action_history(&self, instance: &str) -> Access {
        let path = ["servers", instance, "os-instance-actions"];
        match self.client.call(&Call::get(&path, &[("limit", "1")])).await {
            Ok(_) => Access::Granted,
            Err(error) => access_from_error(error),
        }
    }

    /// Lists the ports of an instance that has some. If the list is empty, Neutron has hidden them.
    async fn test_ports(&self, instance: &str) -> Access {
        let path = ["servers", instance, "os-interface"];
        match self.client.call(&Call::get(&path, &[])).await {
            Ok(body) if body.pointer("/interfaceAttachments/0").is_some() => Access::Granted,
            Ok(_) => Access::Denied(format!("Neutron hides the ports of instance {instance}")),
            Err(error) => unverified(error),
        }
    }

    async fn test_volume(&self, sample: &Sample) -> Access {
        let volume = sample.volumes.first().map_or("", String::as_str);
        let denial = format!("Cinder hides volume {volume}");
        self.test_proxy(["os-volumes", volume], denial).await
    }

    async fn test_image(&self, sample: &Sample) -> Access {
        let image = sample.image.as_deref().unwrap_or_default();
        let denial = format!("Glance hides image {image}");
        self.test_proxy(["images", image], denial).await
    }

    /// Reads a volume or an image through Nova's proxy API. If Nova does not find it, the permission is denied with the
    /// message `denial`.
    async fn test_proxy(&self, path: [&str; 2], denial: String) -> Access {
        let call = Call::get(&path, &[]).at(PROXY_MICROVERSION);
        match self.client.call(&call).await {
            Ok(_) | Err(Error::TooLarge { .. }) => Access::Granted,
            Err(error) if is_not_found(&error) => Access::Denied(denial),
            Err(error) => unverified(error),
        }
    }

    /// Tests access to the volumes' encryption keys. Nova has no proxy API for keys, so Cinder and Barbican are queried
    /// directly.
    async fn test_keys(&self, volumes: &[String]) -> Result<Access, Error> {
        let cinder = self.new_cinder_client().await?;
        let barbican = self.client.for_service("key-manager", "v1");
        let mut has_tested_key = false;
        for volume in volumes {
            let path = ["volumes", volume, "encryption"];
            let encryption = cinder.call(&Call::get(&path, &[])).await?;
            if let Some(key) = encryption.get("encryption_key_id").and_then(Value::as_str) {
                let access = test_key(&barbican, key).await;
                if access != Access::Granted {
                    return Ok(access);
                }
                has_tested_key = true;
            }
        }
        if has_tested_key {
            Ok(Access::Granted)
        } else {
            Ok(Access::Unverified("Cinder names no key".to_owned()))
        }
    }

    /// Returns the server group of each instance that is in one, by instance ID.
    async fn list_server_groups(&self) -> Result<BTreeMap<String, Group>, Failure> {
        let mut groups = BTreeMap::new();
        let mut count = 0;
        // Nova paginates this listing by offset and does not indicate the last page, so read until a page is empty.
        for _ in 0..PAGES_MAX {
            let offset = count.to_string();
            let query = [("all_projects", "1"), ("offset", &offset)];
            let call = Call::get(&["os-server-groups"], &query);
            let page = self.client.call(&call).await.map_err(request_failure)?;
            let items = records::items(&page, "server_groups")?;
            if items.is_empty() {
                return Ok(groups);
            }
            count += items.len();
            for item in items {
                groups.extend(records::parse_group_members(item)?);
            }
        }
        Err(endless("server_groups").into())
    }
}

/// Whether one sample's result settles the permission for all samples.
fn is_conclusive(right: Right, access: &Access) -> bool {
    match right {
        // Each encryption key has its own access list, so a success shows nothing about the other keys.
        Right::Keys => matches!(access, Access::Denied(_)),
        // A failure may be specific to one instance, but a success confirms the permission.
        _ => *access == Access::Granted,
    }
}

/// Chooses among inconclusive results. A definite answer is preferred to a test that could not be made.
fn most_informative(results: Vec<Access>) -> Access {
    let best = results.into_iter().min_by_key(|access| match access {
        Access::Granted => 0,
        Access::Denied(_) => 1,
        Access::Unverified(_) => 2,
    });
    best.unwrap_or_else(|| Access::Unverified("no instance was given".to_owned()))
}

/// Returns the samples from other projects, or all samples if there are none. A permission in the decider's own project
/// implies nothing about other projects.
fn prefer_other_projects<'a>(samples: &'a [Sample], own_project: Option<&str>) -> Vec<&'a Sample> {
    let foreign: Vec<&Sample> = samples
        .iter()
        .filter(|sample| Some(sample.project.as_str()) != own_project)
        .collect();
    if foreign.is_empty() {
        samples.iter().collect()
    } else {
        foreign
    }
}

/// Tests access to one key by requesting its payload as JSON. Barbican authorizes the request and then rejects the
/// format, so the key is never transferred.
async fn test_key(barbican: &Client, key: &str) -> Access {
    let metadata = ["secrets", key];
    let payload = ["secrets", key, "payload"];
    let result = match barbican.call(&Call::get(&metadata, &[])).await {
        Ok(_) => barbican.call(&Call::get(&payload, &[])).await,
        // The key's owner may have deleted it.
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => return unverified(error),
        Err(error) => Err(error),
    };
    expect_rejection(result, StatusCode::NOT_ACCEPTABLE)
}

/// Interprets the response to a request that fails with status `expected` if the user is authorized.
fn expect_rejection(result: Result<Value, Error>, expected: StatusCode) -> Access {
    match result {
        Err(error) if error.status() == Some(expected) => Access::Granted,
        Err(error) => access_from_error(error),
        Ok(_) => {
            Access::Unverified("a request that should have been rejected was accepted".to_owned())
        }
    }
}

/// Converts an error to an access result. "Not found" counts as denied, because Nova hides an instance from a user who
/// may not see it.
fn access_from_error(error: Error) -> Access {
    let is_forbidden = matches!(
        error.status(),
        Some(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
    );
    if is_forbidden || is_not_found(&error) {
        Access::Denied(request_failure(error).message)
    } else {
        unverified(error)
    }
}

fn unverified(error: Error) -> Access {
    Access::Unverified(request_failure(error).message)
}

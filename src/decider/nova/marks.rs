//! Reads the `evacuable` mark from aggregates and images, following the convention of InstanceHA.
//!
//! A mark is a metadata key, property or tag named `evacuable`, with which operators choose the instances to evacuate.
//! Its source is the kind of object that carries it: here, a host aggregate or an image.
//!
//! The marks are cached. The periodic coverage report refreshes the cache, so that a failover rarely waits for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use ha_decider_core::{Failure, FailureKind, MARK_KEY, MarkSource, Server, Service};
use ha_openstack::client::{Call, Client};
use ha_support::clock;
use parking_lot::Mutex;
use serde_json::Value;

use super::failure::request_failure;
use super::listing::Listing;
use super::records;

/// Maximum age of the cached marks that a failover uses.
const AGE_MAX: Duration = Duration::from_secs(600);

/// The retry interval after a read failed because of an outage.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// Maximum time that a failover waits for the marks.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// The latest marks; None until they have been read once.
#[derive(Default)]
pub(super) struct MarkCache(Mutex<Option<Cached>>);

#[derive(Clone)]
struct Cached {
    marks: Arc<Marks>,
    valid_until: Instant,
}

/// The mark's values, such as `true`, by lower-case host name (for aggregates) or by image ID (for images).
type MarkValues = BTreeMap<String, Vec<String>>;

/// The names of each host's aggregates, by lower-case host name.
type Memberships = BTreeMap<String, BTreeSet<String>>;

/// The result of listing the aggregates.
struct Aggregates {
    marks: MarkValues,
    memberships: Memberships,
}

/// The marks of all aggregates and images.
#[derive(Debug, Clone, Default)]
pub(super) struct Marks {
    /// The mark's values for each source. A source that has never been read successfully has no entry.
    values: BTreeMap<MarkSource, MarkValues>,
    /// Not a mark, but cached here because it comes from the same listing of aggregates.
    memberships: Memberships,
    /// Why the latest read of a source failed.
    pub(super) failures: BTreeMap<MarkSource, Failure>,
}

impl Marks {
    /// Fills in the names of the aggregates that the service's host belongs to.
    pub(super) fn add_aggregates(&self, service: &mut Service) {
        let names = self.memberships.get(&service.host.to_ascii_lowercase());
        service.aggregates = names.cloned().unwrap_or_default();
    }

    /// Adds the marks of the instance's aggregates and image to the instance.
    pub(super) fn add_to_server(&self, server: &mut Server) {
        if let Some(host) = server.host.as_ref().map(|host| host.to_ascii_lowercase()) {
            self.add_from_source(MarkSource::Aggregate, &host, server);
        }
        if let Some(image) = server.image.clone() {
            self.add_from_source(MarkSource::Image, &image, server);
        }
    }

    /// Adds the marks that one source has under `key`, which is the instance's host or image.
    fn add_from_source(&self, source: MarkSource, key: &str, server: &mut Server) {
        let Some(values) = self.values.get(&source) else {
            // A refused read does not set `has_unread_marks`, because a credential that lacks the permission can never
            // read the marks. The coverage report shows that problem instead.
            if self.failures.get(&source).is_some_and(is_outage) {
                server.has_unread_marks = true;
            }
            return;
        };
        for value in values.get(key).into_iter().flatten() {
            server.marks.push((source, value.clone()));
        }
    }

    /// Stores the results of a read. A source that could not be read keeps its earlier values.
    fn update(
        &mut self,
        aggregates: Result<Aggregates, Failure>,
        images: Result<MarkValues, Failure>,
    ) {
        self.failures.clear();
        match aggregates {
            Ok(aggregates) => {
                self.memberships = aggregates.memberships;
                self.values.insert(MarkSource::Aggregate, aggregates.marks);
            }
            Err(failure) => {
                self.failures.insert(MarkSource::Aggregate, failure);
            }
        }
        match images {
            Ok(values) => {
                self.values.insert(MarkSource::Image, values);
            }
            Err(failure) => {
                self.failures.insert(MarkSource::Image, failure);
            }
        }
    }
}

impl MarkCache {
    /// Returns the cached marks, or reads them again within [`WAIT_MAX`] if the cache has expired.
    pub(super) async fn get_or_refresh(&self, client: &Client) -> Arc<Marks> {
        let cached = self.0.lock().clone();
        if let Some(Cached { marks, valid_until }) = cached
            && clock::now() < valid_until
        {
            return marks;
        }
        self.refresh(client, WAIT_MAX).await
    }

    /// Reads the marks and updates the cache, however recent it is. A source that takes over `wait_max` has failed.
    pub(super) async fn refresh(&self, client: &Client, wait_max: Duration) -> Arc<Marks> {
        let (aggregates, images) = tokio::join!(
            within(wait_max, read_aggregates(client)),
            within(wait_max, read_image_marks(client))
        );
        let mut cache = self.0.lock();
        let mut marks = match cache.take() {
            Some(earlier) => Marks::clone(&earlier.marks),
            None => Marks::default(),
        };
        marks.update(aggregates, images);

        let has_outage = marks.failures.values().any(is_outage);
        let lifetime = if has_outage { RETRY_AFTER } else { AGE_MAX };
        let marks = Arc::new(marks);
        *cache = Some(Cached {
            marks: Arc::clone(&marks),
            valid_until: clock::now() + lifetime,
        });
        marks
    }
}

async fn within<T>(
    wait_max: Duration,
    read: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let timed_out = Failure {
        kind: FailureKind::Unknown,
        message: "timed out".to_owned(),
    };
    let result = tokio::time::timeout(wait_max, read).await;
    result.unwrap_or(Err(timed_out))
}

/// Whether a read may succeed if it is retried soon. A refused read would only be refused again.
fn is_outage(failure: &Failure) -> bool {
    failure.kind != FailureKind::Refused
}

/// Reads the marks that each host gets from its aggregates, and the names of those aggregates.
async fn read_aggregates(client: &Client) -> Result<Aggregates, Failure> {
    let page = client
        .call(&Call::get(&["os-aggregates"], &[]))
        .await
        .map_err(request_failure)?;
    let mut values = MarkValues::new();
    let mut memberships = Memberships::new();
    for aggregate in records::items(&page, "aggregates")? {
        let marks = aggregate
            .get("metadata")
            .map(records::mark_values)
            .unwrap_or_default();
        let name = records::string_field(aggregate, "name");
        for host in strings_under(aggregate, "hosts") {
            let host = host.to_ascii_lowercase();
            values
                .entry(host.clone())
                .or_default()
                .extend(marks.clone());
            memberships
                .entry(host)
                .or_default()
                .extend(name.map(str::to_owned));
        }
    }
    Ok(Aggregates {
        marks: values,
        memberships,
    })
}

/// Reads the marks of images, from both the image tag that InstanceHA uses and the image property of the same name.
async fn read_image_marks(client: &Client) -> Result<MarkValues, Failure> {
    let mut values = MarkValues::new();
    let service_types = client.service_types().await.map_err(request_failure)?;
    if !service_types.contains("image") {
        return Ok(values);
    }
    let glance = client.for_service("image", "v2");
    let listing = Listing::new(&["images"], "images");
    let convert = |image: Value| {
        let id = records::string_field(&image, "id");
        Ok(id.map(|id| (id.to_owned(), marks_of_image(&image))))
    };
    let queries = marked_image_queries();
    let mut requests = Vec::new();
    for query in &queries {
        requests.push(listing.read(&glance, query, convert));
    }
    for images in try_join_all(requests).await? {
        values.extend(images.into_iter().flatten());
    }
    Ok(values)
}

/// Returns the Glance queries that together list all images with the tag or the property.
fn marked_image_queries() -> Vec<[(&'static str, &'static str); 3]> {
    let mut queries = Vec::new();
    for filter in [("tag", MARK_KEY), (MARK_KEY, "true"), (MARK_KEY, "false")] {
        // Glance lists either the hidden images or the others.
        for hidden in ["false", "true"] {
            queries.push([filter, ("os_hidden", hidden), ("visibility", "all")]);
        }
    }
    queries
}

/// Returns the values of an image's mark. A tag has no value, and counts as `true`.
fn marks_of_image(image: &Value) -> Vec<String> {
    let mut marks = records::mark_values(image);
    if strings_under(image, "tags").any(|tag| tag.eq_ignore_ascii_case(MARK_KEY)) {
        marks.push("true".to_owned());
    }
    marks
}

/// The strings in the array under `key`.
fn strings_under<'a>(object: &'a Value, key: &str) -> impl Iterator<Item = &'a str> {
    let items = object
        .get(key)
        .and_then(Value::as_array)
        .into_iter()
        .flatten();
    items.filter_map(Value::as_str)
}

//! Reads the `evacuable` mark from aggregates and images, following the convention of InstanceHA.
//!
//! The marks are cached, and each coverage report refreshes the cache, so that a failover rarely has to wait for them.
//!
//! A mark is a metadata key, property or tag named `evacuable`, with which operators choose the instances to evacuate.
//! Its source is the kind of object that carries it, such as an aggregate or an image.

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
use super::records;

/// Maximum age of the cached marks that a failover uses.
const AGE_MAX: Duration = Duration::from_secs(600);

/// The retry interval after a read failed because of an outage.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// Maximum time that a failover waits for the marks.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// Maximum number of marked images per query, which is Glance's default page limit. If there are more, the image marks
/// are reported as unread.
const IMAGES_MAX: &str = "1000";

/// The latest marks; None until they have been read once.
#[derive(Default)]
pub(super) struct MarkCache(Mutex<Option<Cached>>);

#[derive(Clone)]
struct Cached {
    marks: Arc<Marks>,
    valid_until: Instant,
}

/// The values of the mark, by lower-case host name or by image ID.
type Values = BTreeMap<String, Vec<String>>;

/// The names of each host's aggregates, by lower-case host name.
type Memberships = BTreeMap<String, BTreeSet<String>>;

#[derive(Debug, Clone, Default)]
pub(super) struct Marks {
    /// The mark's values for each source. A source that has never been read successfully has no entry.
    values: BTreeMap<MarkSource, Values>,
    aggregates: Memberships,
    /// Why the latest read of a source failed.
    pub(super) failures: BTreeMap<MarkSource, Failure>,
}

impl Marks {
    pub(super) fn add_aggregates(&self, service: &mut Service) {
        let names = self.aggregates.get(&service.host.to_ascii_lowercase());
        service.aggregates = names.cloned().unwrap_or_default();
    }

    /// Adds the marks of the instance's aggregates and image to the instance.
    pub(super) fn apply(&self, server: &mut Server) {
        if let Some(host) = server.host.as_ref().map(|host| host.to_ascii_lowercase()) {
            self.apply_source(MarkSource::Aggregate, &host, server);
        }
        if let Some(image) = server.image.clone() {
            self.apply_source(MarkSource::Image, &image, server);
        }
    }

    /// Adds the marks that one source has under `key`, which is the instance's host or image.
    fn apply_source(&self, source: MarkSource, key: &str, server: &mut Server) {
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
}

impl MarkCache {
    /// Returns the cached marks, or reads them again within [`WAIT_MAX`] if the cache has expired.
    pub(super) async fn recent(&self, client: &Client) -> Arc<Marks> {
        let cached = self.0.lock().clone();
        if let Some(Cached { marks, valid_until }) = cached
            && clock::now() < valid_until
        {
            return marks;
        }
        let deadline = client.deadline().min(clock::now() + WAIT_MAX);
        self.read(client, deadline).await
    }

    /// Reads the marks and updates the cache. A source that cannot be read keeps its earlier values.
    pub(super) async fn read(&self, client: &Client, deadline: Instant) -> Arc<Marks> {
        let (aggregates, images) = tokio::join!(
            read_aggregate_marks(client, deadline),
            read_image_marks(client, deadline)
        );
        let mut cache = self.0.lock();
        let mut marks = match cache.take() {
            Some(earlier) => Marks::clone(&earlier.marks),
            None => Marks::default(),
        };
        marks.failures.clear();
        match aggregates {
            Ok((values, memberships)) => {
                marks.aggregates = memberships;
                marks.values.insert(MarkSource::Aggregate, values);
            }
            Err(failure) => {
                marks.failures.insert(MarkSource::Aggregate, failure);
            }
        }
        match images {
            Ok(values) => {
                marks.values.insert(MarkSource::Image, values);
            }
            Err(failure) => {
                marks.failures.insert(MarkSource::Image, failure);
            }
        }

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

/// Whether a read may succeed if it is retried soon. A refused read would only be refused again.
fn is_outage(failure: &Failure) -> bool {
    failure.kind != FailureKind::Refused
}

/// Reads the marks that each host gets from its aggregates, and the names of those aggregates.
async fn read_aggregate_marks(
    client: &Client,
    deadline: Instant,
) -> Result<(Values, Memberships), Failure> {
    let page = client
        .call(&Call::get(&["os-aggregates"], &[]), deadline)
        .await
        .map_err(request_failure)?;
    let mut values = Values::new();
    let mut memberships = Memberships::new();
    for aggregate in records::items(&page, "aggregates")? {
        let marks = aggregate
            .get("metadata")
            .map(records::marks)
            .unwrap_or_default();
        for host in strings_under(aggregate, "hosts") {
            values
                .entry(host.to_ascii_lowercase())
                .or_default()
                .extend(marks.clone());
            let name = aggregate.get("name").and_then(Value::as_str);
            memberships
                .entry(host.to_ascii_lowercase())
                .or_default()
                .extend(name.map(str::to_owned));
        }
    }
    Ok((values, memberships))
}

/// Reads the marks of images, from both the image tag that InstanceHA uses and the image property of the same name.
async fn read_image_marks(client: &Client, deadline: Instant) -> Result<Values, Failure> {
    let mut values = Values::new();
    let service_types = client
        .service_types(deadline)
        .await
        .map_err(request_failure)?;
    if !service_types.contains("image") {
        return Ok(values);
    }
    let glance = client.for_service("image", "v2");
    let queries = marked_image_queries();
    let calls: Vec<_> = queries
        .iter()
        .map(|query| Call::get(&["images"], query))
        .collect();
    let pages: Vec<_> = calls
        .iter()
        .map(|call| glance.call(call, deadline))
        .collect();
    for page in try_join_all(pages).await.map_err(request_failure)? {
        if page.get("next").is_some() {
            let message = format!("more than {IMAGES_MAX} images have the mark");
            return Err(Failure {
                kind: FailureKind::Unknown,
                message,
            });
        }
        for image in records::items(&page, "images")? {
            if let Some(id) = records::text(image, "id") {
                values.insert(id.to_owned(), marks_of_image(image));
            }
        }
    }
    Ok(values)
}

/// Returns the Glance queries that together list all images with the tag or the property.
fn marked_image_queries() -> Vec<[(&'static str, &'static str); 4]> {
    let mut queries = Vec::new();
    for filter in [("tag", MARK_KEY), (MARK_KEY, "true"), (MARK_KEY, "false")] {
        // Glance lists either the hidden images or the others.
        for hidden in ["false", "true"] {
            queries.push([
                filter,
                ("os_hidden", hidden),
                ("visibility", "all"),
                ("limit", IMAGES_MAX),
            ]);
        }
    }
    queries
}

/// Returns the values of an image's mark. A tag has no value, and counts as `true`.
fn marks_of_image(image: &Value) -> Vec<String> {
    let mut marks = records::marks(image);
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

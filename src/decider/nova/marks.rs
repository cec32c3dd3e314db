//! Reads the `evacuable` mark from aggregates and images, following the convention of InstanceHA.
//!
//! The marks are cached, and each coverage report refreshes the cache, so that a failover rarely has to wait for them.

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

/// The latest marks, and when to read them again.
#[derive(Default)]
pub(super) struct MarkCache(Mutex<Option<(Arc<Marks>, Instant)>>);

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

    pub(super) fn apply(&self, server: &mut Server) {
        let host = server.host.as_ref().map(|it| it.to_ascii_lowercase());
        for (source, key) in [
            (MarkSource::Aggregate, host),
            (MarkSource::Image, server.image.clone()),
        ] {
            let Some(key) = key else { continue };
            match self.values.get(&source) {
                Some(values) => {
                    let values = values.get(&key).into_iter().flatten();
                    server.marks.extend(values.map(|it| (source, it.clone())));
                }
                // A refused read does not set `has_unread_marks`, because a credential that lacks the permission can
                // never read the marks. The coverage report shows that problem instead.
                None => {
                    server.has_unread_marks |= self
                        .failures
                        .get(&source)
                        .is_some_and(|it| it.kind != FailureKind::Refused);
                }
            }
        }
    }
}

impl MarkCache {
    pub(super) async fn recent(&self, client: &Client) -> Arc<Marks> {
        let cached = self.0.lock().clone();
        match cached.filter(|(_, until)| clock::now() < *until) {
            Some((marks, _)) => marks,
            None => {
                self.read(client, client.deadline().min(clock::now() + WAIT_MAX))
                    .await
            }
        }
    }

    /// Reads the marks and updates the cache. A source that cannot be read keeps its earlier values.
    pub(super) async fn read(&self, client: &Client, deadline: Instant) -> Arc<Marks> {
        let (aggregates, images) =
            tokio::join!(of_aggregates(client, deadline), of_images(client, deadline));
        let mut cache = self.0.lock();
        let mut marks = cache
            .take()
            .map(|it| Marks::clone(&it.0))
            .unwrap_or_default();
        marks.failures.clear();
        let aggregates = aggregates.map(|(values, memberships)| {
            marks.aggregates = memberships;
            values
        });
        for (source, result) in [
            (MarkSource::Aggregate, aggregates),
            (MarkSource::Image, images),
        ] {
            match result {
                Ok(values) => drop(marks.values.insert(source, values)),
                Err(failure) => drop(marks.failures.insert(source, failure)),
            }
        }
        let is_settled = marks
            .failures
            .values()
            .all(|it| it.kind == FailureKind::Refused);
        let until = clock::now() + if is_settled { AGE_MAX } else { RETRY_AFTER };
        Arc::clone(&cache.insert((Arc::new(marks), until)).0)
    }
}

async fn of_aggregates(
    client: &Client,
    deadline: Instant,
) -> Result<(Values, Memberships), Failure> {
    let page = client
        .call(&Call::get(&["os-aggregates"], &[]), deadline)
        .await
        .map_err(request_failure)?;
    let (mut values, mut memberships) = (Values::new(), Memberships::new());
    for aggregate in records::items(&page, "aggregates")? {
        let marks = aggregate
            .get("metadata")
            .map(records::marks)
            .unwrap_or_default();
        for host in texts(aggregate, "hosts") {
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
async fn of_images(client: &Client, deadline: Instant) -> Result<Values, Failure> {
    let mut values = Values::new();
    if !client
        .service_types(deadline)
        .await
        .map_err(request_failure)?
        .contains("image")
    {
        return Ok(values);
    }
    let glance = client.for_service("image", "v2");
    // Glance lists either the hidden images or the others.
    let filters = [("tag", MARK_KEY), (MARK_KEY, "true"), (MARK_KEY, "false")];
    let queries = filters.map(|filter| {
        ["false", "true"].map(|hidden| {
            [
                filter,
                ("os_hidden", hidden),
                ("visibility", "all"),
                ("limit", IMAGES_MAX),
            ]
        })
    });
    let calls = Vec::from_iter(
        queries
            .iter()
            .flatten()
            .map(|it| Call::get(&["images"], it)),
    );
    let pages = Vec::from_iter(calls.iter().map(|it| glance.call(it, deadline)));
    for page in try_join_all(pages).await.map_err(request_failure)? {
        if page.get("next").is_some() {
            let message = format!("more than {IMAGES_MAX} images have the mark");
            return Err(Failure {
                kind: FailureKind::Unknown,
                message,
            });
        }
        for image in records::items(&page, "images")? {
            let tagged = texts(image, "tags").any(|it| it.eq_ignore_ascii_case(MARK_KEY));
            let mut marks = records::marks(image);
            marks.extend(tagged.then(|| "true".to_owned()));
            values.extend(
                image
                    .get("id")
                    .and_then(Value::as_str)
                    .map(|id| (id.to_owned(), marks)),
            );
        }
    }
    Ok(values)
}

fn texts<'a>(object: &'a Value, key: &str) -> impl Iterator<Item = &'a str> {
    let items = object
        .get(key)
        .and_then(Value::as_array)
        .into_iter()
        .flatten();
    items.filter_map(Value::as_str)
}

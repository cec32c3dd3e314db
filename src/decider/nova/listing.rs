//! Reads an OpenStack listing page by page, in pages that shrink to fit.
//!
//! Tenants decide how large an item is: an instance with all the metadata and user data that Nova accepts takes a
//! hundred times the usual space. A page that is too large or too slow is therefore requested again with fewer items.

use std::collections::BTreeMap;
use std::time::Duration;

use ha_decider_core::Failure;
use ha_openstack::http::BODY_BYTES_MAX;
use ha_openstack::{Call, Client, Error, StatusCode};
use ha_support::clock;
use reqwest::Url;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::failure::request_failure;
use super::records::RecordError;

/// The largest page that OpenStack's services allow by default.
const PAGE_SIZE_MAX: usize = 1000;

/// The factor by which a page shrinks after it has failed.
const SHRINK_FACTOR: usize = 10;

/// Maximum number of requests for one listing. A longer listing fails.
pub(super) const PAGES_MAX: usize = 2000;

/// A collection, and how to read it.
pub(super) struct Listing<'a> {
    pub(super) path: &'a [&'a str],
    /// The field of a page that holds the items.
    pub(super) key: &'a str,
    pub(super) page_size: usize,
    /// The number of items after which no further page is read.
    pub(super) enough: usize,
    /// Time that a page may take beyond the client's timeout.
    pub(super) extra_time: Duration,
}

struct Page<Item> {
    items: Vec<Item>,
    /// None on the last page.
    next_marker: Option<String>,
}

#[derive(Deserialize)]
struct Link {
    rel: String,
    href: String,
}

impl<'a> Listing<'a> {
    pub(super) fn new(path: &'a [&'a str], key: &'a str) -> Self {
        Listing {
            path,
            key,
            page_size: PAGE_SIZE_MAX,
            enough: usize::MAX,
            extra_time: Duration::ZERO,
        }
    }

    /// Reads and converts the items that match `filters`.
    pub(super) async fn read<Item: DeserializeOwned, T>(
        &self,
        client: &Client,
        filters: &[(&str, &str)],
        convert: impl Fn(Item) -> Result<T, RecordError>,
    ) -> Result<Vec<T>, Failure> {
        let mut all = Vec::new();
        let mut marker: Option<String> = None;
        let mut page_size = self.page_size;
        for _ in 0..PAGES_MAX {
            let started_at = clock::now();
            let request = self.request(client, filters, page_size, marker.as_deref());
            let body = match request.await {
                Ok(body) => body,
                Err(error) if page_size > 1 && may_be_too_large(&error) => {
                    page_size = page_size.div_ceil(SHRINK_FACTOR);
                    continue;
                }
                Err(error) => return Err(request_failure(error)),
            };
            let was_quick = (clock::now() - started_at) * 2 < client.timeout();
            if was_quick && body.len() * 4 < BODY_BYTES_MAX {
                page_size = self.page_size.min(page_size * 2);
            }
            let page: Page<Item> = parse_page(&body, self.key)?;
            for item in page.items {
                all.push(convert(item)?);
            }
            if page.next_marker.is_none() || all.len() >= self.enough {
                return Ok(all);
            }
            if page.next_marker == marker {
                break;
            }
            marker = page.next_marker;
        }
        Err(endless(self.key).into())
    }

    async fn request(
        &self,
        client: &Client,
        filters: &[(&str, &str)],
        page_size: usize,
        marker: Option<&str>,
    ) -> Result<Vec<u8>, Error> {
        let limit = page_size.to_string();
        let mut query = filters.to_vec();
        query.push(("limit", &limit));
        query.extend(marker.map(|marker| ("marker", marker)));
        let call = Call {
            extra_time: self.extra_time,
            ..Call::get(self.path, &query)
        };
        client.call_raw(&call).await
    }
}

pub(super) fn endless(key: &str) -> RecordError {
    RecordError::Malformed("listing", format!("the pages of {key} do not end"))
}

/// Whether a smaller page might succeed. A load balancer reports its own timeout as a 5xx.
fn may_be_too_large(error: &Error) -> bool {
    match error {
        Error::TooLarge { .. } | Error::NoResponse { .. } => true,
        Error::Status { status, .. } => {
            status.is_server_error() && *status != StatusCode::SERVICE_UNAVAILABLE
        }
        _ => false,
    }
}

fn parse_page<Item: DeserializeOwned>(body: &[u8], key: &str) -> Result<Page<Item>, RecordError> {
    let malformed = |why: String| RecordError::Malformed("page", format!("{why:.200}"));
    let invalid = |error: serde_json::Error| malformed(error.to_string());
    let fields: BTreeMap<String, &RawValue> = serde_json::from_slice(body).map_err(invalid)?;
    let Some(items) = fields.get(key) else {
        return Err(malformed(format!("it has no list {key:?}")));
    };
    let links = fields.get(&format!("{key}_links")).or(fields.get("links"));
    // Glance has a single link of its own.
    let next_url: Option<String> = match (links, fields.get("next")) {
        (Some(links), _) => {
            let links: Option<Vec<Link>> = serde_json::from_str(links.get()).map_err(invalid)?;
            let next = links.into_iter().flatten().find(|link| link.rel == "next");
            next.map(|link| link.href)
        }
        (None, Some(next)) => serde_json::from_str(next.get()).map_err(invalid)?,
        (None, None) => None,
    };
    let no_marker = || malformed("its link has no marker".to_owned());
    Ok(Page {
        items: serde_json::from_str(items.get()).map_err(invalid)?,
        next_marker: next_url
            .map(|url| marker_in(&url).ok_or_else(no_marker))
            .transpose()?,
    })
}

/// The marker in a link, which may be relative. The link itself is not followed, because behind a proxy it often names
/// the wrong server.
fn marker_in(link: &str) -> Option<String> {
    let url = Url::parse("http://localhost").ok()?.join(link).ok()?;
    let (_, marker) = url.query_pairs().find(|(name, _)| name == "marker")?;
    Some(marker.into_owned())
}

//! Finds a service in the catalog of a Keystone token.
//!
//! The catalog lists each service's endpoints. An endpoint is a URL for one region and one interface, which is
//! `public`, `internal` or `admin`.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;

use serde_json::Value;

/// Maximum number of endpoints listed in an error.
const LISTED_MAX: usize = 12;

/// The criteria that select a service endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The service type, such as `compute`.
    pub service: &'static str,
    /// The API's version in URLs, such as `v2.1`.
    pub version: &'static str,
    pub interface: String,
    pub region: Option<String>,
    /// A configured URL that overrides the catalog.
    pub url: Option<String>,
    /// The name of the option that sets `url`, for use in error messages.
    pub url_option: &'static str,
}

/// Why the catalog does not identify one endpoint.
#[derive(Debug, thiserror::Error)]
pub enum CatalogError {
    #[error("Keystone's catalog has no {0} service; register it or set {1}")]
    NoService(&'static str, &'static str),
    #[error("no {0} endpoint in Keystone's catalog matches interface and region_name; it has {1}")]
    NoMatch(&'static str, String),
    #[error("Keystone's catalog has {0} endpoints in several regions ({1}); set region_name")]
    SeveralRegions(&'static str, String),
}

/// The URL of the service for the configured interface and region.
pub(super) fn find_url<'a>(token: &'a Value, wanted: &Endpoint) -> Result<&'a str, CatalogError> {
    let endpoints: Vec<&Value> = array_items(token.pointer("/token/catalog"))
        .filter(|service| string_field(service, "type") == wanted.service)
        .flat_map(|service| array_items(service.get("endpoints")))
        .collect();
    if endpoints.is_empty() {
        return Err(CatalogError::NoService(wanted.service, wanted.url_option));
    }

    let mut matching = endpoints
        .iter()
        .copied()
        .filter(|endpoint| is_match(endpoint, wanted));
    let Some(first) = matching.next() else {
        return Err(CatalogError::NoMatch(
            wanted.service,
            describe_endpoints(&endpoints),
        ));
    };
    // Several matches in one region are interchangeable, but those in different regions are not.
    if matching.any(|other| region_of(other) != region_of(first)) {
        return Err(CatalogError::SeveralRegions(
            wanted.service,
            describe_endpoints(&endpoints),
        ));
    }
    Ok(string_field(first, "url"))
}

/// Whether an endpoint has the wanted interface, and the wanted region if one is configured.
fn is_match(endpoint: &Value, wanted: &Endpoint) -> bool {
    // The configuration may use Keystone v2's names, such as `internalURL` for `internal`.
    let interface = wanted.interface.to_ascii_lowercase();
    if string_field(endpoint, "interface") != interface.trim_end_matches("url") {
        return false;
    }
    wanted
        .region
        .as_deref()
        .is_none_or(|region| region == region_of(endpoint))
}

/// The types of the services in the catalog.
pub(super) fn service_types(token: &Value) -> BTreeSet<String> {
    array_items(token.pointer("/token/catalog"))
        .map(|service| string_field(service, "type").to_owned())
        .collect()
}

/// The elements of a JSON array. Anything else counts as empty.
fn array_items(value: Option<&Value>) -> std::slice::Iter<'_, Value> {
    let items = value.and_then(Value::as_array);
    items.map(|items| items.iter()).unwrap_or_default()
}

/// The string under `key` in a JSON object. Anything else counts as an empty string.
fn string_field<'a>(value: &'a Value, key: &str) -> &'a str {
    value.get(key).and_then(Value::as_str).unwrap_or_default()
}

/// Returns an endpoint's region. Older Keystone releases provide `region` but not `region_id`.
fn region_of(endpoint: &Value) -> &str {
    match string_field(endpoint, "region_id") {
        "" => string_field(endpoint, "region"),
        id => id,
    }
}

/// Lists the distinct interfaces and regions of these endpoints, for an error message.
fn describe_endpoints(endpoints: &[&Value]) -> String {
    let names: BTreeSet<String> = endpoints
        .iter()
        .map(|endpoint| {
            format!(
                "{} in {:?}",
                string_field(endpoint, "interface"),
                region_of(endpoint)
            )
        })
        .collect();
    let listed: Vec<String> = names.into_iter().take(LISTED_MAX).collect();
    listed.join(", ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn interface_and_region_select_one_endpoint() {
        let token = json!({"token": {"catalog": [
            {"type": "compute", "endpoints": [{"interface": "admin", "region_id": "a", "url": "nova"}]},
            {"type": "metric", "endpoints": [
                {"interface": "public", "region_id": "a", "url": "public-a"},
                {"interface": "public", "region": "b", "url": "public-b"},
                {"interface": "internal", "region_id": "b", "url": "internal-b"},
            ]},
        ]}});
        let wanted = |interface: &str, region: Option<&str>| Endpoint {
            service: "metric",
            version: "v1",
            interface: interface.to_owned(),
            region: region.map(str::to_owned),
            url: None,
            url_option: "url",
        };
        for (interface, region, expected) in [
            ("public", Some("b"), "public-b"),
            ("internalURL", None, "internal-b"),
            ("public", None, "several regions"),
            ("admin", Some("a"), "it has internal in \"b\""),
        ] {
            let wanted = wanted(interface, region);
            let found =
                find_url(&token, &wanted).map_or_else(|error| error.to_string(), str::to_owned);
            assert!(found.contains(expected), "{found}");
        }
        let none = find_url(&Value::Null, &wanted("public", None));
        assert!(matches!(none, Err(CatalogError::NoService(..))));
    }
}

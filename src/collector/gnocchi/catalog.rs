//! Finds Gnocchi in the service catalog of a Keystone token.
//!
//! Pure: no I/O and no clock.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::config::CatalogSettings;

/// How many endpoints an error lists.
const LISTED_MAX: usize = 12;

/// Why the catalog does not identify one endpoint.
#[derive(Debug, thiserror::Error)]
pub(super) enum CatalogError {
    #[error(
        "Keystone's catalog has no metric service; register Gnocchi or set [dispatcher_gnocchi] url"
    )]
    NoService,
    #[error(
        "no metric endpoint in Keystone's catalog matches [service_credentials] interface and region_name; it has {0}"
    )]
    NoMatch(String),
    #[error(
        "Keystone's catalog has metric endpoints in several regions ({0}); set [service_credentials] region_name"
    )]
    SeveralRegions(String),
}

/// The URL of the metric service for the configured interface and region.
pub(super) fn endpoint<'a>(
    token: &'a Value,
    wanted: &CatalogSettings,
) -> Result<&'a str, CatalogError> {
    let services = list(token.pointer("/token/catalog"));
    let services = services.filter(|service| text(service, "type") == "metric");
    let all = services.flat_map(|service| list(service.get("endpoints")));
    let interface = wanted.interface.to_ascii_lowercase();
    let mut matching = all.clone().filter(|endpoint| {
        let name = wanted.region_name.as_deref();
        text(endpoint, "interface") == interface.trim_end_matches("url")
            && name.is_none_or(|name| name == region(endpoint))
    });
    match (matching.next(), all.clone().next()) {
        (_, None) => Err(CatalogError::NoService),
        (None, _) => Err(CatalogError::NoMatch(describe(all))),
        (Some(first), _) if matching.any(|other| region(other) != region(first)) => {
            Err(CatalogError::SeveralRegions(describe(all)))
        }
        (Some(first), _) => Ok(text(first, "url")),
    }
}

fn list(value: Option<&Value>) -> std::slice::Iter<'_, Value> {
    let items = value.and_then(Value::as_array);
    items.map(|items| items.iter()).unwrap_or_default()
}

fn text<'a>(value: &'a Value, key: &str) -> &'a str {
    value.get(key).and_then(Value::as_str).unwrap_or_default()
}

/// Older releases of Keystone have only `region`.
fn region(endpoint: &Value) -> &str {
    match text(endpoint, "region_id") {
        "" => text(endpoint, "region"),
        id => id,
    }
}

fn describe<'a>(endpoints: impl Iterator<Item = &'a Value>) -> String {
    let names = endpoints.map(|it| format!("{} in {:?}", text(it, "interface"), region(it)));
    let names = BTreeSet::from_iter(names).into_iter().take(LISTED_MAX);
    Vec::from_iter(names).join(", ")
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
        for (interface, region, expected) in [
            ("public", Some("b"), "public-b"),
            ("internalURL", None, "internal-b"),
            ("public", None, "several regions"),
            ("admin", Some("a"), "it has internal in \"b\""),
        ] {
            let wanted = CatalogSettings {
                interface: interface.to_owned(),
                region_name: region.map(str::to_owned),
            };
            let found = endpoint(&token, &wanted).map_or_else(|it| it.to_string(), str::to_owned);
            assert!(found.contains(expected), "{found}");
        }
        let none = endpoint(&Value::Null, &CatalogSettings::default());
        assert!(matches!(none, Err(CatalogError::NoService)));
    }
}

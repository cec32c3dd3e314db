//! Adapts the shipped access rules to a cloud's catalog.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use ha_openstack::http::with_version;
use reqwest::Url;
use serde::{Deserialize, Serialize};

const SHIPPED: &str = include_str!("access-rules.json");

/// The service types under which clouds register Cinder. Cinder honours a rule only if the rule has the service type
/// from Cinder's own configuration. That type is unknown here, so each rule is repeated for every one of these types
/// that the catalog has.
const CINDER_TYPES: [&str; 3] = ["block-storage", "volumev3", "volume"];

/// A route that an application credential may call.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Rule {
    service: String,
    method: String,
    path: String,
}

pub(super) type Rules = BTreeSet<Rule>;

/// Returns the access rules for a cloud. `catalog` has the endpoint URLs by service type.
///
/// An endpoint may have a path prefix, such as `/compute` in `https://cloud/compute/v2.1`. Whether the service sees
/// that prefix depends on the proxy in front of it. Each shipped rule is therefore included both without and with it.
pub(super) fn for_catalog(
    catalog: &BTreeMap<String, BTreeSet<String>>,
) -> serde_json::Result<Rules> {
    let mut rules: Rules = serde_json::from_str(SHIPPED)?;
    for rule in rules.clone() {
        for (service, urls) in catalog {
            if !is_same_service(service, &rule.service) {
                continue;
            }
            let prefixes = urls.iter().filter_map(|url| path_prefix(url));
            // The empty prefix adds the plain rule under Cinder's other service types.
            for prefix in prefixes.chain([String::new()]) {
                rules.insert(Rule {
                    service: service.clone(),
                    method: rule.method.clone(),
                    path: prefix + &rule.path,
                });
            }
        }
    }
    Ok(rules)
}

fn is_same_service(left: &str, right: &str) -> bool {
    left == right || (CINDER_TYPES.contains(&left) && CINDER_TYPES.contains(&right))
}

/// The part of an endpoint's path before the API version.
fn path_prefix(url: &str) -> Option<String> {
    let root = with_version(Url::parse(url).ok()?, "");
    Some(root.path().trim_end_matches('/').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rules that a catalog with this one endpoint adds to the shipped ones.
    fn added(service: &str, url: &str) -> Vec<String> {
        let catalog = [(service.to_owned(), [url.to_owned()].into())].into();
        let all = for_catalog(&catalog).unwrap();
        let shipped = for_catalog(&BTreeMap::new()).unwrap();
        all.difference(&shipped)
            .map(|rule| format!("{} {}", rule.service, rule.path))
            .collect()
    }

    #[test]
    fn endpoint_without_a_prefix_adds_no_rule() {
        assert_eq!(added("compute", "http://nova:8774/v2.1/0123"), [""; 0]);
        assert_eq!(added("dns", "http://cloud/dns"), [""; 0]);
    }

    #[test]
    fn prefixes_and_other_names_of_cinder_add_rules() {
        assert_eq!(
            added("image", "http://cloud/image/"),
            ["image /image/v2/images"]
        );
        let mut of_cinder = added("volumev3", "http://cloud/volume/v3/0123");
        of_cinder.retain(|rule| rule.ends_with("encryption"));
        let expected = [
            "volumev3 /v3/volumes/*/encryption",
            "volumev3 /volume/v3/volumes/*/encryption",
        ];
        assert_eq!(of_cinder, expected);
    }
}

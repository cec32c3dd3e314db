//! Adapts the shipped access rules to a cloud's catalog.
//!
//! A Keystone *access rule* lets an application credential call one route: a service type, an HTTP method and a path.
//! The shipped rules list the routes that a failover needs. The *catalog* is Keystone's list of service endpoints.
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
    let shipped_rules: Rules = serde_json::from_str(SHIPPED)?;
    let mut rules = shipped_rules.clone();
    for shipped in &shipped_rules {
        for (service, urls) in catalog {
            if !is_same_service(service, &shipped.service) {
                continue;
            }
            // Without a prefix, this is a new rule only if the catalog has Cinder under another of its types.
            rules.insert(adapt_rule(shipped, service, ""));
            for prefix in urls.iter().filter_map(|url| path_prefix(url)) {
                rules.insert(adapt_rule(shipped, service, &prefix));
            }
        }
    }
    Ok(rules)
}

/// Returns a copy of a rule for the service type `service`, with `prefix` before its path.
fn adapt_rule(rule: &Rule, service: &str, prefix: &str) -> Rule {
    Rule {
        service: service.to_owned(),
        method: rule.method.clone(),
        path: format!("{prefix}{}", rule.path),
    }
}

fn is_same_service(left: &str, right: &str) -> bool {
    let are_both_cinder = CINDER_TYPES.contains(&left) && CINDER_TYPES.contains(&right);
    left == right || are_both_cinder
}

/// Returns the part of an endpoint's path before the API version, or `None` if the URL is invalid.
fn path_prefix(url: &str) -> Option<String> {
    let url = Url::parse(url).ok()?;
    // Replacing the version with nothing also removes what follows it, such as a project ID.
    let without_version = with_version(url, "");
    Some(without_version.path().trim_end_matches('/').to_owned())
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

//! Adapts the shipped access rules to a cloud's catalog.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use ha_openstack::http::with_version;
use reqwest::Url;
use serde::{Deserialize, Serialize};

const SHIPPED: &str = include_str!("access-rules.json");

/// The service types under which clouds register Cinder. A rule applies only under the type that Cinder's own
/// configuration names, which may be any of those in the catalog.
const CINDER_TYPES: [&str; 3] = ["block-storage", "volumev3", "volume"];

/// A route that an application credential may call.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Rule {
    service: String,
    method: String,
    path: String,
}

pub(super) type Rules = BTreeSet<Rule>;

/// Returns the shipped rules, and a copy of each for the path prefix of each endpoint. Both forms are needed, because
/// a proxy may remove the prefix. `catalog` has the URLs by service type.
pub(super) fn for_catalog(
    catalog: &BTreeMap<String, BTreeSet<String>>,
) -> serde_json::Result<Rules> {
    let mut rules: Rules = serde_json::from_str(SHIPPED)?;
    for rule in rules.clone() {
        let is_cinder = |kind: &str| CINDER_TYPES.contains(&kind);
        let is_same =
            |kind: &str| kind == rule.service || (is_cinder(kind) && is_cinder(&rule.service));
        for (service, urls) in catalog.iter().filter(|(kind, _)| is_same(kind)) {
            let prefixes = urls.iter().filter_map(|url| prefix(url));
            rules.extend(prefixes.chain([String::new()]).map(|prefix| Rule {
                service: service.clone(),
                method: rule.method.clone(),
                path: prefix + &rule.path,
            }));
        }
    }
    Ok(rules)
}

/// The part of an endpoint's path before the API version.
fn prefix(url: &str) -> Option<String> {
    let root = with_version(Url::parse(url).ok()?, "");
    Some(root.path().trim_end_matches('/').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rules that a catalog with this one endpoint adds to the shipped ones.
    fn added(service: &str, url: &str) -> Vec<String> {
        let catalog = [(service.to_owned(), [url.to_owned()].into())].into();
        let (all, shipped) = (
            for_catalog(&catalog).unwrap(),
            for_catalog(&BTreeMap::new()).unwrap(),
        );
        let added = all.difference(&shipped);
        added
            .map(|it| format!("{} {}", it.service, it.path))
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

//! Parses `clouds.yaml`, `secure.yaml` and `clouds-public.yaml`.
//!
//! ```yaml
//! clouds:
//!   production:
//!     auth: {auth_url: "https://keystone.example.org", username: ha}
//!     regions: [east, {name: west, values: {interface: internal}}]
//! ```
//!
//! Each cloud becomes one flat map of keys. The visitors are written by hand, so that values stay text exactly as
//! written, and unknown keys can be reported.

use std::collections::BTreeMap;
use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, Error, IgnoredAny, MapAccess, Visitor};

use super::cloud::{Cloud, Region};

/// Maximum nesting depth, which limits the parser's stack use. Real files have six levels.
const DEPTH_MAX: usize = 16;

pub(super) fn parse(text: &str) -> Result<BTreeMap<String, Cloud>, String> {
    #[derive(Deserialize)]
    struct Document {
        #[serde(alias = "public-clouds")]
        clouds: Option<BTreeMap<String, Cloud>>,
    }
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! { max_depth: DEPTH_MAX, max_documents: 1 },
        with_snippet: false,
    };
    match serde_saphyr::from_str_with_options::<Option<Document>>(text, options) {
        Ok(Some(document)) => Ok(document.clouds.unwrap_or_default()),
        // The file is empty.
        Ok(None) => Ok(BTreeMap::new()),
        // Report only the location, because the parser's own message may quote a password.
        Err(error) => {
            let place = error.location().map_or(String::new(), |at| {
                format!(" at line {}, column {}", at.line(), at.column())
            });
            Err(format!(
                "invalid YAML or structure{place}; indent with spaces, give each key once, \
                 and quote values with special characters"
            ))
        }
    }
}

impl<'de> Deserialize<'de> for Cloud {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(CloudVisitor)
    }
}

/// Reads a map of keys: a cloud's entry, its `auth` section, or the `values` of a region.
struct CloudVisitor;

impl<'de> Visitor<'de> for CloudVisitor {
    type Value = Cloud;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Cloud, A::Error> {
        let mut cloud = Cloud::default();
        let mut auth = None;
        while let Some(key) = map.next_key::<String>()? {
            let key = key.replace('-', "_");
            match key.as_str() {
                "auth" => auth = map.next_value::<Option<Cloud>>()?,
                "regions" => {
                    cloud.regions = map.next_value::<Option<Vec<Region>>>()?.unwrap_or_default();
                }
                _ if Cloud::is_used_key(&key) => cloud.set(key, map.next_value()?),
                _ => {
                    // The value of any other key may have any shape.
                    map.next_value::<IgnoredAny>()?;
                    cloud.record_if_unknown(key);
                }
            }
        }
        // The keys of the `auth` section take precedence, wherever it appears in the entry.
        cloud.merge(auth.unwrap_or_default());
        Ok(cloud)
    }
}

impl<'de> Deserialize<'de> for Region {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(RegionVisitor)
    }
}

/// Reads an entry of `regions`: either a region name, or a map with `name` and `values`.
struct RegionVisitor;

impl<'de> Visitor<'de> for RegionVisitor {
    type Value = Region;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a region")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Region, E> {
        Ok(Region {
            name: name.to_owned(),
            values: Cloud::default(),
        })
    }

    /// YAML reads an unquoted region name such as `1` as a number.
    fn visit_u64<E: Error>(self, name: u64) -> Result<Region, E> {
        self.visit_str(&name.to_string())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Region, A::Error> {
        let mut region = Region::default();
        while let Some(key) = map.next_key::<String>()? {
            match key.as_str() {
                "name" => region.name = map.next_value()?,
                "values" => region.values = map.next_value::<Option<Cloud>>()?.unwrap_or_default(),
                _ => {
                    map.next_value::<IgnoredAny>()?;
                    region.values.record_if_unknown(key);
                }
            }
        }
        Ok(region)
    }
}

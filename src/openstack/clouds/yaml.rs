//! Parses `clouds.yaml`, `secure.yaml` and `clouds-public.yaml`.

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
        Ok(document) => Ok(document
            .and_then(|document| document.clouds)
            .unwrap_or_default()),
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
        deserializer.deserialize_map(Cloud::default())
    }
}

impl<'de> Visitor<'de> for Cloud {
    type Value = Cloud;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Cloud, A::Error> {
        let mut auth = None;
        while let Some(key) = map.next_key::<String>()? {
            let key = key.replace('-', "_");
            match key.as_str() {
                "auth" => auth = map.next_value::<Option<Cloud>>()?,
                "regions" => {
                    self.regions = map.next_value::<Option<Vec<Region>>>()?.unwrap_or_default();
                }
                _ if Cloud::reads(&key) => self.set(key, map.next_value()?),
                _ => {
                    // The value of any other key may have any shape.
                    map.next_value::<IgnoredAny>()?;
                    self.set(key, None);
                }
            }
        }
        // The keys of the `auth` section take precedence, wherever it appears in the entry.
        self.merge(auth.unwrap_or_default());
        Ok(self)
    }
}

/// An entry of `regions`: either a region name, or a map with `name` and `values`.
impl<'de> Deserialize<'de> for Region {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Region::default())
    }
}

impl<'de> Visitor<'de> for Region {
    type Value = Region;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a region")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Region, E> {
        Ok(Region {
            name: name.to_owned(),
            ..self
        })
    }

    fn visit_u64<E: Error>(self, name: u64) -> Result<Region, E> {
        self.visit_str(&name.to_string())
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Region, A::Error> {
        while let Some(key) = map.next_key::<String>()? {
            match key.as_str() {
                "name" => self.name = map.next_value()?,
                "values" => self.values = map.next_value::<Option<Cloud>>()?.unwrap_or_default(),
                _ => {
                    map.next_value::<IgnoredAny>()?;
                    self.values.set(key, None);
                }
            }
        }
        Ok(self)
    }
}

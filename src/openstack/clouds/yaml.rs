//! Parses `clouds.yaml`, `secure.yaml` and `clouds-public.yaml`.
//!
//! ```yaml
//! clouds:
//!   production:
//!     auth: {auth_url: "https://keystone.example.org", username: ha}
//!     regions: [east, {name: west, values: {interface: internal}}]
//! ```
//!
//! Each cloud becomes one flat map of keys.

use std::collections::BTreeMap;

use ha_support::yaml::{self, Entry, Node, Problem, Rules, Value};

use super::cloud::{Cloud, Region};

pub(super) fn parse(text: &str) -> Result<BTreeMap<String, Cloud>, String> {
    read_clouds(text).map_err(|Problem { line, message }| format!("at line {line}: {message}"))
}

fn read_clouds(text: &str) -> Result<BTreeMap<String, Cloud>, Problem> {
    let mut clouds = BTreeMap::new();
    for section in entries(&yaml::read(text, Rules::SETTINGS)?)? {
        if matches!(&*section.key, "clouds" | "public-clouds") {
            for cloud in entries(&section.node)? {
                clouds.insert(cloud.key.to_string(), read_cloud(&cloud.node)?);
            }
        }
    }
    Ok(clouds)
}

/// Reads a cloud's entry, its `auth` section, or the `values` of a region.
fn read_cloud(map: &Node) -> Result<Cloud, Problem> {
    let mut cloud = Cloud::default();
    let mut auth = Cloud::default();
    for Entry { key, node, .. } in entries(map)? {
        let key = key.replace('-', "_");
        match (key.as_str(), &node.value) {
            ("auth", _) => auth = read_cloud(node)?,
            ("regions", Value::List(regions)) => {
                cloud.regions = regions.iter().map(read_region).collect::<Result<_, _>>()?;
            }
            ("regions", Value::Empty) => {}
            ("regions", _) => return Err(unexpected(node, "a list")),
            _ if Cloud::is_used_key(&key) => cloud.set(key, Some(text(node)?)),
            _ => cloud.record_if_unknown(key),
        }
    }
    // The keys of the `auth` section take precedence, wherever it appears in the entry.
    cloud.merge(auth);
    Ok(cloud)
}

/// Reads either a region's name, or a map with `name` and `values`.
fn read_region(item: &Node) -> Result<Region, Problem> {
    let mut region = Region::default();
    let Value::Map(entries) = &item.value else {
        region.name = text(item)?;
        return Ok(region);
    };
    for Entry { key, node, .. } in entries.iter() {
        match &**key {
            "name" => region.name = text(node)?,
            "values" => region.values.merge(read_cloud(node)?),
            _ => region.values.record_if_unknown(key.to_string()),
        }
    }
    Ok(region)
}

fn entries(node: &Node) -> Result<&[Entry], Problem> {
    match &node.value {
        Value::Map(entries) => Ok(entries),
        Value::Empty => Ok(&[]),
        _ => Err(unexpected(node, "a map; check the indentation")),
    }
}

fn text(node: &Node) -> Result<String, Problem> {
    match &node.value {
        Value::Text(text) => Ok(text.to_string()),
        Value::Empty => Ok(String::new()),
        _ => Err(unexpected(node, "a string; put it in quotes")),
    }
}

fn unexpected(node: &Node, expected: &str) -> Problem {
    let found = node.value.type_name();
    Problem::at(node.line, format!("found {found}, expected {expected}"))
}

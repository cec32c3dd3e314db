//! Builds the JSON requests for Gnocchi, and parses its responses.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use ha_db::StoredSample;
use ha_openstack::Project;
use serde_json::{Value, json};

use super::ceilometer;

/// Maximum length of a unit in Gnocchi, in characters. Longer units are truncated.
const UNIT_CHARS_MAX: usize = 31;

/// Resolves a project ID or name to an ID. The only name that can be resolved is that of the project the collector is
/// logged in to.
pub(super) fn project_id(login_project: Option<Project>, id_or_name: &str) -> String {
    match login_project {
        Some(login_project) if login_project.name == id_or_name => login_project.id,
        _ => id_or_name.to_owned(),
    }
}

/// The definition of a new archive policy, with the granularities of Gnocchi's built-in `medium` policy.
pub(super) fn archive_policy(name: &str) -> Value {
    json!({"name": name, "definition": [
        {"granularity": "1 minute", "timespan": "7 days"},
        {"granularity": "1 hour", "timespan": "365 days"},
    ]})
}

/// Builds the body of a batch request for these samples. `policy_of` returns a meter's archive policy. The body has the
/// form `{RESOURCE: {METER: {"archive_policy_name": …, "unit": …, "measures": [{"timestamp": …, "value": …}]}}}`.
pub(super) fn measures<'a>(
    samples: &[&StoredSample],
    policy_of: impl Fn(&str) -> &'a str,
) -> Value {
    let mut by_resource: BTreeMap<String, BTreeMap<String, Value>> = BTreeMap::new();
    for sample in samples {
        // JSON has no numbers for infinity and NaN.
        let volume = sample.volume.filter(|volume| volume.is_finite());
        let Some(volume) = volume else { continue };
        let Some(taken_at) = sample.taken_at else {
            continue;
        };
        let metrics = by_resource
            .entry(gnocchi_name(&sample.resource))
            .or_default();
        let metric = metrics
            .entry(gnocchi_name(&sample.meter))
            .or_insert_with(|| metric_without_measures(sample, policy_of(&sample.meter)));
        if let Some(measures) = metric.get_mut("measures").and_then(Value::as_array_mut) {
            measures.push(json!({"timestamp": taken_at.to_string(), "value": volume}));
        }
    }
    json!(by_resource)
}

fn metric_without_measures(sample: &StoredSample, archive_policy: &str) -> Value {
    let unit = sample.unit.as_deref().unwrap_or_default();
    let unit: String = unit.chars().take(UNIT_CHARS_MAX).collect();
    json!({"archive_policy_name": archive_policy, "unit": unit, "measures": []})
}

/// Replaces the slashes in a resource or metric name, because Gnocchi forbids them. Ceilometer's publisher does the
/// same.
fn gnocchi_name(original: &str) -> String {
    original.replace('/', "_")
}

/// The resource IDs listed in an "Unknown resources" error response. Empty for other responses.
pub(super) fn unknown_resources(answer: &Value) -> BTreeSet<&str> {
    // The error's fields are either nested under `description`, or at the top level.
    let description = answer.get("description").unwrap_or(answer);
    if description.get("cause").and_then(Value::as_str) != Some("Unknown resources") {
        return BTreeSet::new();
    }
    let Some(resources) = description.get("detail").and_then(Value::as_array) else {
        return BTreeSet::new();
    };
    resources
        .iter()
        .filter_map(|resource| resource.get("original_resource_id")?.as_str())
        .collect()
}

/// Returns the candidate types and request bodies for creating a resource, in order of preference. Ceilometer's type
/// comes first. `generic` is the fallback if Gnocchi does not have that type.
pub(super) fn resource_candidates(
    id: &str,
    samples: &[&StoredSample],
) -> Vec<(&'static str, Value)> {
    let own_samples: Vec<&StoredSample> = samples
        .iter()
        .copied()
        .filter(|sample| gnocchi_name(&sample.resource) == id)
        .collect();
    let meters = own_samples.iter().map(|sample| sample.meter.as_str());
    let mut candidates = Vec::new();
    if let Some(candidate) = ceilometer::resource(id, meters) {
        candidates.push(candidate);
    }
    candidates.push(("generic", json!({})));

    // Every type also has an ID and an owner. The owner is taken from the resource's first sample.
    let first = own_samples.first();
    let user = first.and_then(|sample| sample.user.as_deref());
    let project = first.and_then(|sample| sample.project.as_deref());
    for (_, body) in &mut candidates {
        if let Some(body) = body.as_object_mut() {
            body.insert("id".to_owned(), json!(id));
            body.insert("user_id".to_owned(), json!(user));
            body.insert("project_id".to_owned(), json!(project));
        }
    }
    candidates
}

#[cfg(test)]
mod tests {
    use ha_model::UtcTime;

    use super::*;

    fn sample(resource: &str, meter: &str, volume: f64) -> StoredSample {
        StoredSample {
            id: 1,
            resource: resource.to_owned(),
            user: None,
            project: Some("p".to_owned()),
            meter: meter.to_owned(),
            unit: Some("a".repeat(40)),
            volume: Some(volume),
            taken_at: Some(UtcTime::from_unix_micros(1_500_000)),
        }
    }

    #[test]
    fn measures_skip_infinity_replace_slashes_and_truncate_units() {
        let samples = [
            sample("h/10.0.0.1", "loss", 0.5),
            sample("h/10.0.0.1", "loss", f64::INFINITY),
            sample("h/10.0.0.1", "loss", 1.0),
            sample("h", "a/b", 1.0),
        ];
        let samples: Vec<&StoredSample> = samples.iter().collect();
        let metric = |volumes: &[f64]| {
            let at = "1970-01-01T00:00:01.500000";
            let measures = volumes
                .iter()
                .map(|volume| json!({"timestamp": at, "value": volume}));
            let measures: Vec<Value> = measures.collect();
            json!({"archive_policy_name": "low", "unit": "a".repeat(31), "measures": measures})
        };
        let expected = json!({
            "h_10.0.0.1": {"loss": metric(&[0.5, 1.0])},
            "h": {"a_b": metric(&[1.0])},
        });
        assert_eq!(measures(&samples, |_| "low"), expected);
    }

    #[test]
    fn uuid_resource_gets_ceilometers_instance_type() {
        let id = "b0000000-0000-4000-8000-000000000001";
        let sample = sample(id, "instance.state", 1.0);
        let types = |id| resource_candidates(id, &[&sample]);
        assert_eq!(
            types(id).iter().map(|(name, _)| *name).collect::<Vec<_>>(),
            ["instance", "generic"]
        );
        let other = json!({"id": "node-1", "user_id": null, "project_id": null});
        assert_eq!(types("node-1"), [("generic", other)]);
    }

    #[test]
    fn project_id_accepts_an_id_or_the_name_of_the_logged_in_project() {
        let own = Project {
            id: "1".to_owned(),
            name: "service".to_owned(),
        };
        assert_eq!(project_id(Some(own.clone()), "service"), "1");
        assert_eq!(project_id(Some(own), "2"), "2");
    }
}

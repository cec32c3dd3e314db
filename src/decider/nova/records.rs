//! Converts Nova's JSON into the decider's records.
//!
//! If a user lacks a permission, Nova may silently omit fields or ignore filters. These functions detect those cases.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use ha_decider_core::{
    Group, MARK_KEY, MarkSource, Migration, Resources, Server, Service, Task, VmState,
};
use ha_model::UtcTime;
use ha_openstack::error::one_line;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

/// Why a 2xx response cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum RecordError {
    /// Holds the kind of record, and what is wrong with it.
    #[error("unexpected {0} in Nova's response: {1}")]
    Malformed(&'static str, String),
    /// Holds what Nova did, and the policy rule that the user lacks.
    #[error("Nova {0}; grant the policy rule os_compute_api:{1}")]
    MissingRight(&'static str, &'static str),
}

pub(super) fn parse_service(value: &Value) -> Result<Service, RecordError> {
    #[derive(Deserialize)]
    struct Fields {
        id: String,
        host: String,
        status: String,
        state: String,
        disabled_reason: Option<String>,
        forced_down: bool,
        updated_at: Option<String>,
        zone: Option<String>,
    }
    let fields: Fields = parse("service", value)?;
    Ok(Service {
        id: fields.id,
        host: fields.host,
        is_enabled: fields.status == "enabled",
        disabled_reason: fields.disabled_reason,
        is_forced_down: fields.forced_down,
        is_up: fields.state == "up",
        updated_at: fields.updated_at.as_deref().map(parse_time).transpose()?,
        zone: fields.zone,
        // The caller fills these in from other requests.
        may_be_ironic: false,
        aggregates: BTreeSet::new(),
        masakari: None,
    })
}

/// The extra specs with which a flavor requests devices that a host has to claim.
const DEVICE_SPECS: [&str; 2] = ["pci_passthrough:alias", "accel:device_profile"];

/// An instance as Nova lists it.
#[derive(Deserialize)]
pub(super) struct ServerFields {
    id: String,
    name: Option<String>,
    #[serde(rename = "OS-EXT-SRV-ATTR:host", default)]
    host: HostAttribute,
    #[serde(rename = "OS-EXT-STS:vm_state")]
    vm_state: Option<VmState>,
    #[serde(rename = "OS-EXT-STS:task_state")]
    task_state: Option<Task>,
    #[serde(rename = "OS-SRV-USG:launched_at")]
    launched_at: Option<IgnoredAny>,
    metadata: BTreeMap<String, Option<String>>,
    #[serde(default)]
    pub(super) flavor: Flavor,
    #[serde(default)]
    tenant_id: String,
    image: Option<Image>,
    #[serde(rename = "os-extended-volumes:volumes_attached", default)]
    volumes: Vec<Reference>,
    /// The instance's addresses by network.
    #[serde(default)]
    addresses: BTreeMap<String, IgnoredAny>,
    fault: Option<Fault>,
    updated: Option<String>,
}

/// An instance's host. A missing attribute differs from a null one.
#[derive(Default)]
enum HostAttribute {
    /// Nova has omitted the attribute, because the user may not see it.
    #[default]
    Hidden,
    /// None if the instance is on no host.
    Visible(Option<String>),
}

impl<'de> Deserialize<'de> for HostAttribute {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Option::<String>::deserialize(deserializer).map(HostAttribute::Visible)
    }
}

/// An instance's flavor; empty if Nova no longer has it. `ram` and `swap` are in MiB, and the disks in GiB.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Flavor {
    pub(super) vcpus: u64,
    pub(super) ram: u64,
    pub(super) disk: u64,
    pub(super) ephemeral: u64,
    pub(super) swap: u64,
    /// None if Nova's policy hides them.
    pub(super) extra_specs: Option<Value>,
}

/// An instance's image. Nova sends an empty string for an instance that boots from a volume.
#[derive(Deserialize)]
#[serde(untagged)]
enum Image {
    Given(Reference),
    BootsFromVolume(IgnoredAny),
}

#[derive(Deserialize)]
pub(super) struct Reference {
    pub(super) id: String,
}

#[derive(Deserialize)]
struct Fault {
    message: Option<String>,
}

impl Flavor {
    /// Whether this is an Ironic flavor. Such flavors request a whole node and set their memory request to zero.
    pub(super) fn is_bare_metal(&self) -> bool {
        let memory = self
            .extra_specs
            .as_ref()
            .and_then(|specs| specs.get("resources:MEMORY_MB"));
        memory.is_some_and(|amount| amount == "0")
    }
}

impl ServerFields {
    /// Converts an instance from a listing that was filtered by `host`. Fails if the instance is on a different host.
    pub(super) fn into_server_on(self, host: &str) -> Result<Server, RecordError> {
        let server = self.into_server()?;
        // Nova's database compares host names case-insensitively.
        match &server.host {
            Some(actual) if actual.eq_ignore_ascii_case(host) => Ok(server),
            _ => Err(RecordError::MissingRight(
                "ignored the host filter and listed instances of other hosts",
                "servers:allow_all_filters",
            )),
        }
    }

    /// Converts the fields. Those that come from other requests, such as the action history, are left empty.
    pub(super) fn into_server(self) -> Result<Server, RecordError> {
        let HostAttribute::Visible(host) = self.host else {
            return Err(RecordError::MissingRight(
                "hides the hosts of instances",
                "os-extended-server-attributes",
            ));
        };
        let metadata = self
            .metadata
            .into_iter()
            .map(|(key, value)| (key, value.unwrap_or_default()))
            .collect();
        let fault = self.fault.and_then(|fault| fault.message);
        let updated_at = self.updated.as_deref().map(parse_time).transpose()?;
        let specs = self.flavor.extra_specs.as_ref();
        let flavor_marks = specs.map(mark_values).unwrap_or_default();
        Ok(Server {
            id: self.id,
            name: self.name.unwrap_or_default(),
            host,
            vm_state: self.vm_state.unwrap_or_default(),
            task_state: self.task_state,
            metadata,
            evacuation_started_at: None,
            evacuation_error: None,
            evacuation_log: None,
            open_rebuilds: None,
            is_stopped_by_user: None,
            is_stopped_by_decider: false,
            is_started_since_evacuation: false,
            has_last_request_failed: false,
            is_last_request_delete: false,
            last_request: None,
            fault: fault.map(|message| one_line(&message)),
            updated_at,
            is_unlaunched: self.launched_at.is_none(),
            is_bare_metal: self.flavor.is_bare_metal(),
            project: self.tenant_id,
            image: match self.image {
                Some(Image::Given(image)) => Some(image.id),
                Some(Image::BootsFromVolume(_)) | None => None,
            },
            volumes: self.volumes.into_iter().map(|volume| volume.id).collect(),
            has_ports: !self.addresses.is_empty(),
            has_vtpm: specs.map(|specs| specs.get("hw:tpm_version").is_some()),
            has_devices: specs
                .is_some_and(|specs| DEVICE_SPECS.iter().any(|key| specs.get(key).is_some())),
            marks: flavor_marks
                .into_iter()
                .map(|mark| (MarkSource::Flavor, mark))
                .collect(),
            has_unread_marks: false,
            size: Resources {
                cpus: self.flavor.vcpus,
                memory_mb: self.flavor.ram,
            },
        })
    }
}

/// Returns the values of the `evacuable` key in a JSON object. Operators set this *mark* to choose the instances to
/// evacuate.
pub(super) fn mark_values(object: &Value) -> Vec<String> {
    let Some(entries) = object.as_object() else {
        return Vec::new();
    };
    let mut values = Vec::new();
    for (key, value) in entries {
        if is_mark_key(key)
            && let Some(value) = value.as_str()
        {
            values.push(value.to_owned());
        }
    }
    values
}

/// Whether the key is `evacuable` or `NAMESPACE:evacuable`. A flavor may use a namespace, so that the scheduler's
/// filters ignore the key.
fn is_mark_key(key: &str) -> bool {
    let name = key.rsplit_once(':').map_or(key, |(_namespace, name)| name);
    name.eq_ignore_ascii_case(MARK_KEY)
}

pub(super) fn parse_server(value: &Value) -> Result<Server, RecordError> {
    parse::<ServerFields>("instance", value)?.into_server()
}

/// Parses a migration. Fails if it names no host at all, because Nova then hides the hosts.
pub(super) fn parse_migration(value: &Value) -> Result<Migration, RecordError> {
    #[derive(Deserialize)]
    struct Fields {
        id: u64,
        instance_uuid: String,
        migration_type: Option<String>,
        status: Option<String>,
        source_compute: Option<String>,
        dest_compute: Option<String>,
        created_at: Option<String>,
        updated_at: Option<String>,
    }
    let fields: Fields = parse("migration", value)?;
    if fields.source_compute.is_none() && fields.dest_compute.is_none() {
        return Err(RecordError::MissingRight(
            "hides the hosts of migrations",
            "os-migrations:index:host",
        ));
    }
    Ok(Migration {
        id: fields.id,
        instance: fields.instance_uuid,
        kind: fields.migration_type.unwrap_or_default(),
        status: fields.status.unwrap_or_default(),
        source: fields.source_compute,
        destination: fields.dest_compute,
        created_at: fields.created_at.as_deref().map(parse_time).transpose()?,
        updated_at: fields.updated_at.as_deref().map(parse_time).transpose()?,
    })
}

/// A row of `os-instance-actions`.
pub(super) struct InstanceAction {
    pub(super) name: String,
    pub(super) started_at: UtcTime,
    /// When one of its steps last began or ended.
    pub(super) updated_at: Option<UtcTime>,
    /// The ID of the user who started the action. None if one of Nova's periodic tasks started it.
    pub(super) user: Option<String>,
    pub(super) request_id: String,
    /// Whether one of the action's steps has failed.
    pub(super) has_failed: bool,
}

pub(super) fn parse_action(value: &Value) -> Result<InstanceAction, RecordError> {
    #[derive(Deserialize)]
    struct Fields {
        action: Option<String>,
        start_time: String,
        updated_at: Option<String>,
        request_id: Option<String>,
        user_id: Option<String>,
        /// The string `Error` if the action failed, and otherwise null.
        message: Option<String>,
    }
    let fields: Fields = parse("instance action", value)?;
    Ok(InstanceAction {
        name: fields.action.unwrap_or_default(),
        started_at: parse_time(&fields.start_time)?,
        updated_at: fields.updated_at.as_deref().map(parse_time).transpose()?,
        user: fields.user_id,
        request_id: fields.request_id.unwrap_or_default(),
        has_failed: fields.message.is_some(),
    })
}

/// A step of an action that a nova-compute has begun.
pub(super) struct ComputeEvent {
    /// None if the policy hides it.
    pub(super) host: Option<String>,
    pub(super) started_at: UtcTime,
    pub(super) is_finished: bool,
}

/// Returns nova-compute's steps among the details of an action.
pub(super) fn parse_compute_events(details: &Value) -> Result<Vec<ComputeEvent>, RecordError> {
    #[derive(Deserialize)]
    struct Fields {
        event: String,
        host: Option<String>,
        start_time: String,
        finish_time: Option<IgnoredAny>,
    }
    let events = details.pointer("/instanceAction/events");
    let events: Vec<Fields> = parse("instance action", events.unwrap_or(&Value::Null))?;
    let convert = |fields: Fields| {
        Ok(ComputeEvent {
            host: fields.host,
            started_at: parse_time(&fields.start_time)?,
            is_finished: fields.finish_time.is_some(),
        })
    };
    events
        .into_iter()
        .filter(|fields| fields.event.starts_with("compute_"))
        .map(convert)
        .collect()
}

/// Why an action has failed.
pub(super) struct ActionError {
    pub(super) message: String,
    /// The request's ID, and the log that has more about it.
    pub(super) log: String,
}

/// Extracts the error of a failed action from its `details`, which may be null.
pub(super) fn parse_action_error(
    details: &Value,
    request: &str,
    fault: Option<&str>,
) -> ActionError {
    let failed_event = first_failed_event(details).unwrap_or(&Value::Null);
    let service = match non_empty_field(failed_event, "event") {
        Some(name) if name.starts_with("compute_") => "nova-compute",
        Some(_) => "nova-conductor",
        None => "Nova",
    };
    let place = match non_empty_field(failed_event, "host") {
        Some(host) => format!("{request} in the log of {service} on {host}"),
        None => format!("{request} in the log of {service}"),
    };
    let message = non_empty_field(failed_event, "details")
        .or(fault)
        .unwrap_or("no message");
    ActionError {
        message: one_line(message).trim_end_matches('.').to_owned(),
        log: one_line(&place),
    }
}

/// Returns the event that failed first, among the details of an action.
fn first_failed_event(details: &Value) -> Option<&Value> {
    let events = details.pointer("/instanceAction/events")?.as_array()?;
    events
        .iter()
        .filter(|event| string_field(event, "result") == Some("Error"))
        .min_by_key(|event| string_field(event, "finish_time"))
}

/// Converts a server group into one entry per member.
pub(super) fn parse_group_members(value: &Value) -> Result<Vec<(String, Group)>, RecordError> {
    #[derive(Deserialize)]
    struct Fields {
        id: String,
        policies: Vec<String>,
        members: Vec<String>,
    }
    let fields: Fields = parse("server group", value)?;
    let group = Group {
        id: fields.id,
        is_affine: fields.policies.iter().any(|policy| policy == "affinity"),
    };
    Ok(fields
        .members
        .into_iter()
        .map(|member| (member, group.clone()))
        .collect())
}

/// The items of one page.
pub(super) fn items<'a>(page: &'a Value, key: &str) -> Result<&'a Vec<Value>, RecordError> {
    let items = page.get(key).and_then(Value::as_array);
    items.ok_or_else(|| RecordError::Malformed("page", format!("it has no list {key:?}")))
}

pub(super) fn string_field<'a>(record: &'a Value, key: &str) -> Option<&'a str> {
    record.get(key)?.as_str()
}

fn non_empty_field<'a>(record: &'a Value, key: &str) -> Option<&'a str> {
    string_field(record, key).filter(|value| !value.is_empty())
}

/// Deserializes a record. `what` names it in the error.
pub(super) fn parse<T: DeserializeOwned>(
    what: &'static str,
    value: &Value,
) -> Result<T, RecordError> {
    T::deserialize(value)
        .map_err(|error| RecordError::Malformed(what, format!("{:.200}", error.to_string())))
}

fn parse_time(text: &str) -> Result<UtcTime, RecordError> {
    UtcTime::parse(text).map_err(|error| RecordError::Malformed("time", error.to_string()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn evacuable_flavor_key_is_case_insensitive_and_may_have_a_namespace() {
        for (key, is_mark) in [
            ("evacuable", true),
            ("aggregate_instance_extra_specs:Evacuable", true),
            ("not_evacuable", false),
        ] {
            let flavor = json!({"extra_specs": {key: "true"}});
            let fields =
                json!({"id": "1", "OS-EXT-SRV-ATTR:host": "a", "metadata": {}, "flavor": flavor});
            let mut expected = Vec::new();
            if is_mark {
                expected.push((MarkSource::Flavor, "true".to_owned()));
            }
            assert_eq!(parse_server(&fields).unwrap().marks, expected, "{key}");
        }
    }

    #[test]
    fn an_actions_error_is_kept_apart_from_its_request_id() {
        let event = json!({
            "event": "compute_rebuild_instance",
            "result": "Error",
            "host": "n2",
            "details": "Binding failed.",
        });
        let details = json!({"instanceAction": {"events": [event]}});
        let error = parse_action_error(&details, "req-1", Some("an older fault"));
        assert_eq!(error.message, "Binding failed");
        assert_eq!(error.log, "req-1 in the log of nova-compute on n2");
    }

    #[test]
    fn an_instance_has_its_time_of_change_and_shows_whether_it_was_launched() {
        let server = |launched_at: Option<&str>| {
            let record = json!({
                "id": "1",
                "metadata": {},
                "OS-EXT-SRV-ATTR:host": "n1",
                "OS-SRV-USG:launched_at": launched_at,
                "OS-EXT-STS:vm_state": "error",
                "updated": "2030-01-02T00:00:00Z",
            });
            let fields: ServerFields = parse("server", &record).unwrap();
            fields.into_server().unwrap()
        };
        let launched = server(Some("2030-01-01T00:00:00.000000"));
        assert_eq!(
            launched.updated_at,
            UtcTime::parse("2030-01-02T00:00:00Z").ok()
        );
        assert!(!launched.is_unlaunched);
        assert!(server(None).is_unlaunched);
    }
}

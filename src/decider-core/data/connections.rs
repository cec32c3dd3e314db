//! Defines what Neutron and Cinder hold for an instance: its port bindings and volume attachments.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// An instance whose ports and volumes are to be read.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ConnectionQuery {
    pub instance: String,
    /// The instance's project. Any member of another can name the instance in a port.
    pub project: String,
    pub has_ports: bool,
    /// Whether a live migration has not finished. The inactive bindings are then read even for ports that are not down,
    /// because a port keeps the status `ACTIVE` if its host reboots and then skips it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_unfinished_live_migration: bool,
    pub volumes: Vec<String>,
}

/// The ports and volumes of one instance.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Connections {
    pub ports: Lookup<Vec<Port>>,
    pub attachments: Lookup<Vec<Attachment>>,
    /// Cinder's status of each volume, such as `in-use`, or why it is unknown. Every credential that may evacuate the
    /// instance can read this, through Nova if necessary.
    pub volume_statuses: Result<BTreeMap<String, String>, String>,
}

impl Connections {
    /// Stands for the status of a volume that Nova lists, but cannot find in Cinder.
    pub const MISSING_VOLUME: &str = "missing";
}

/// The answer of Neutron or Cinder.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Lookup<T> {
    Found(T),
    /// The service works, but the decider cannot read this. Waiting does not help.
    Hidden(String),
    /// The service has failed.
    Unavailable(String),
}

/// A Neutron port.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Port {
    pub id: String,
    /// The host to which it is bound; None if it is unbound, or its binding has failed.
    pub host: Option<String>,
    /// Whether its binding names a device or a resource provider of that host, as with SR-IOV or guaranteed bandwidth.
    pub is_passthrough: bool,
    /// Whether it is enabled, but its host's network agent has not connected it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_down: bool,
    /// The target of a live migration that has marked the port. Open vSwitch's agent on any other host does not connect
    /// a marked port, and only the end of that migration or a move to another host removes the mark.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migrating_to: Option<String>,
    /// The host of an inactive binding, if the port is down or a live migration has not finished. Since Neutron 29, Open
    /// vSwitch's agent treats that binding like the mark. An evacuation does not remove it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inactive_binding: Option<String>,
}

/// The attachment that Nova uses for one volume.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Attachment {
    pub volume: String,
    pub state: AttachmentState,
    /// Whether Cinder has further attachments of the volume to this instance.
    pub has_unused_siblings: bool,
    /// The ID of such an attachment that a host has connected. While it exists, Cinder connects no other host, unless
    /// the volume is multi-attach.
    pub conflicting_sibling: Option<String>,
}

/// How far an attachment has come.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AttachmentState {
    /// It is complete. Cinder names no host for some attachments of early releases.
    Attached { host: Option<String> },
    /// Cinder has exported the volume to a host, which has not confirmed that.
    Attaching,
    /// It is only reserved, has failed, or was deleted.
    Disconnected,
}

impl Connections {
    /// The result of a read that failed altogether.
    pub fn unavailable(cause: &str) -> Connections {
        Connections {
            ports: Lookup::Unavailable(cause.to_owned()),
            attachments: Lookup::Unavailable(cause.to_owned()),
            volume_statuses: Err(cause.to_owned()),
        }
    }
}

impl<T> Lookup<Vec<T>> {
    /// The items that were found; none if they could not be read.
    pub(crate) fn items(&self) -> &[T] {
        match self {
            Lookup::Found(items) => items,
            Lookup::Hidden(_) | Lookup::Unavailable(_) => &[],
        }
    }
}

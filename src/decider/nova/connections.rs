//! Reads instances' ports and volumes directly from Neutron and Cinder.
//!
//! If a direct read fails, the same service is queried through Nova's proxy API. That shows whether the service is
//! down, or only hides the data from the decider's credential.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use ha_decider_core::{Attachment, ConnectionQuery, Connections, Lookup, Port};
use ha_openstack::client::Call;

use super::compute::Nova;
use super::direct::CallError;
use super::volumes::Statuses;

impl Nova {
    /// Reads the ports and volumes of each instance, and returns them by instance ID. A failed read is recorded in the
    /// instance's entry. All are read at once, so that a service that hangs delays the answer by only one timeout.
    pub(crate) async fn connections(
        &self,
        queries: &[ConnectionQuery],
    ) -> BTreeMap<String, Connections> {
        let mut reads = Vec::new();
        for query in queries {
            reads.push(async move {
                let connections = self.look_up_instance(query).await;
                (query.instance.clone(), connections)
            });
        }
        join_all(reads).await.into_iter().collect()
    }

    async fn look_up_instance(&self, query: &ConnectionQuery) -> Connections {
        let (ports, volumes) = tokio::join!(self.look_up_ports(query), self.look_up_volumes(query));
        let (attachments, volume_statuses) = volumes;
        Connections {
            ports,
            attachments,
            volume_statuses,
        }
    }

    async fn look_up_ports(&self, query: &ConnectionQuery) -> Lookup<Vec<Port>> {
        if !query.has_ports {
            return Lookup::Found(Vec::new());
        }
        match self.list_ports(query).await {
            Ok(ports) => Lookup::Found(ports),
            Err(CallError::Failed(failure)) => Lookup::Unavailable(failure.message),
            Err(error) => {
                let path = ["servers", &query.instance, "os-interface"];
                let through_nova = self.client.call(&Call::get(&path, &[])).await;
                classify_failed_lookup(error, through_nova.is_ok())
            }
        }
    }

    /// Returns the instance's attachments and its volumes' statuses. If Cinder cannot be read directly, the statuses
    /// are read through Nova's proxy, and the attachments stay unknown.
    async fn look_up_volumes(
        &self,
        query: &ConnectionQuery,
    ) -> (Lookup<Vec<Attachment>>, Result<Statuses, String>) {
        if query.volumes.is_empty() {
            return (Lookup::Found(Vec::new()), Ok(Statuses::new()));
        }
        match self.read_volumes(query).await {
            Ok((attachments, statuses)) => (Lookup::Found(attachments), Ok(statuses)),
            Err(error) => {
                let statuses = self.statuses_through_nova(&query.volumes).await;
                let attachments = classify_failed_lookup(error, statuses.is_ok());
                (attachments, statuses.map_err(|failure| failure.message))
            }
        }
    }
}

/// Classifies a failed direct read of Neutron or Cinder. If the read was denied but the service `answers_through_nova`,
/// the data is merely hidden from the decider. Otherwise the service is unavailable.
fn classify_failed_lookup<T>(error: CallError, answers_through_nova: bool) -> Lookup<T> {
    match error {
        CallError::Denied(failure) if answers_through_nova => Lookup::Hidden(failure.message),
        CallError::Denied(failure) | CallError::Failed(failure) => {
            Lookup::Unavailable(failure.message)
        }
    }
}

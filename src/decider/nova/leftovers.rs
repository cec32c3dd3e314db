//! Cleans up after an evacuation or a live migration that did not finish.
//!
//! Nova prepares the target in Placement, Neutron and Cinder, and only the nova-compute of the two hosts undoes that.
//! If one of them dies, the target's capacity stays claimed, and Cinder refuses the attachment for the next evacuation.
//! The records of a live migration can be removed only with the role `service`, or in Cinder with an administrator's
//! password login.

use std::time::Instant;

use ha_decider_core::{Access, Failure, Outcome};
use ha_openstack::Error;
use ha_openstack::client::Call;
use reqwest::{Method, StatusCode};

use super::compute::{Nova, checked_uuid};
use super::peer::{Peer, PeerError};

impl Nova {
    /// Removes the instance's unused volume attachments. Unless its guest `is_running`, also removes its inactive port
    /// bindings and its allocations on other hosts.
    ///
    /// Some credentials are not allowed to do all of this, so a refusal is reported as skipped and not as a failure.
    pub(crate) async fn remove_leftovers(
        &self,
        instance: &str,
        is_running: bool,
    ) -> Result<Outcome, Failure> {
        let instance = checked_uuid(instance)?;
        let deadline = self.client.deadline();
        let attachments = self.repair_attachments(instance, is_running, deadline);
        let result = if is_running {
            attachments.await
        } else {
            let (attachments, bindings, allocations) = tokio::join!(
                attachments,
                self.remove_inactive_bindings(instance, deadline),
                self.remove_foreign_allocations(instance, deadline)
            );
            // All three have been attempted. Report the first error.
            attachments.and(bindings).and(allocations)
        };
        match result {
            Ok(()) => Ok(Outcome::Done),
            Err(PeerError::Denied(failure)) => Ok(Outcome::Skipped(format!(
                "the clean-up of {instance} is incomplete: {failure}"
            ))),
            Err(PeerError::Failed(failure)) => Err(failure),
        }
    }

    /// Checks the permissions that the clean-up after a live migration needs. Nova's listing of attachments is tested
    /// first, so that an operator is not told to grant the role `service` if the clean-up would fail anyway.
    pub(super) async fn test_cleanup(
        &self,
        instance: &str,
        deadline: Instant,
    ) -> Result<Access, Error> {
        self.used_attachments(instance, deadline).await?;
        let cause = "its credential lacks the role service, which `compute-ha setup ADMIN_FILE --service-role` grants";
        Ok(if self.client.has_service_role(deadline).await? {
            Access::Granted
        } else {
            Access::Denied(cause.to_owned())
        })
    }
}

/// Sends `target` with the method `DELETE`. A resource that is already gone counts as deleted.
pub(super) async fn delete(peer: &Peer, target: Call<'_>, deadline: Instant) -> Result<(), Error> {
    let call = Call {
        method: Method::DELETE,
        ..target
    };
    match peer.change(&call, deadline).await {
        Ok(_) => Ok(()),
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(()),
        Err(error) => Err(error),
    }
}

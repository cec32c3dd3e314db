//! Cleans up after an evacuation or a live migration that did not finish.
//!
//! Before it moves an instance, Nova reserves resources on the target host: capacity in Placement, port bindings in
//! Neutron and volume attachments in Cinder. If the move fails, the nova-compute services of the two hosts release
//! them. If one of those has died, the capacity stays claimed, and Cinder refuses the next evacuation's attachment.
//!
//! To remove what a live migration has left, the decider needs the Keystone role `service`. Cinder also accepts an
//! administrator's password login.

use ha_decider_core::{Access, Failure, Outcome};
use ha_openstack::Error;

use super::compute::{Nova, checked_uuid};
use super::direct::CallError;

impl Nova {
    /// Removes what an unfinished move has left of the instance. If its guest `is_running`, only volume reservations
    /// are removed, because those cannot be in use.
    ///
    /// Some credentials are not allowed to do all of this, so a refusal is reported as skipped and not as a failure.
    pub(crate) async fn remove_leftovers(
        &self,
        instance: &str,
        is_running: bool,
    ) -> Result<Outcome, Failure> {
        let instance = checked_uuid(instance)?;
        let result = if is_running {
            self.remove_unused_reservations(instance).await
        } else {
            self.remove_all_leftovers(instance).await
        };
        match result {
            Ok(()) => Ok(Outcome::Done),
            Err(CallError::Denied(failure)) => Ok(Outcome::Skipped(format!(
                "the clean-up of {instance} is incomplete: {failure}"
            ))),
            Err(CallError::Failed(failure)) => Err(failure),
        }
    }

    /// Cleans up in Cinder, Neutron and Placement concurrently. All three are attempted, even if one fails.
    async fn remove_all_leftovers(&self, instance: &str) -> Result<(), CallError> {
        let (attachments, bindings, allocations) = tokio::join!(
            self.repair_attachments(instance),
            self.remove_inactive_bindings(instance),
            self.remove_foreign_allocations(instance)
        );
        attachments?;
        bindings?;
        allocations
    }

    /// Checks the permissions that the clean-up after a live migration needs.
    pub(super) async fn test_cleanup(&self, instance: &str) -> Result<Access, Error> {
        // The clean-up needs this listing. If it fails, granting the role would not help, so that error comes first.
        self.read_nova_attachments(instance).await?;
        if self.client.has_service_role().await? {
            return Ok(Access::Granted);
        }
        let cause =
            "its credential lacks the role service, which `compute-ha setup ADMIN_FILE` grants";
        Ok(Access::Denied(cause.to_owned()))
    }
}

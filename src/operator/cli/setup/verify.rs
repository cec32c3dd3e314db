//! Tests whether a credential has each right that the decider needs, such as the right to evacuate an instance.

use ha_app::DaemonError;
use ha_app::output::print_line;
use ha_decider::nova::Nova;
use ha_decider_core::{Access, Right, all_samples};
use ha_openstack::Settings;

use super::TIMEOUT;

/// Prints which of the decider's rights the credential has. Fails if a missing right would prevent an evacuation.
pub(super) async fn test_credential(settings: Settings) -> Result<(), DaemonError> {
    let nova = Nova::new(settings, TIMEOUT);
    let cloud = nova.cloud().await.map_err(|error| failed(error.message))?;
    // Some rights can be tested only on an existing instance, so choose instances for them.
    let test_instances = all_samples(cloud.servers.iter());
    let results = nova.preflight(&test_instances).await;
    let mut problems = Vec::new();
    for right in Right::ALL {
        let verb = right.verb();
        // The decider uses an unverified right only if a refusal by Nova would do no harm.
        let would_decider_try = results.objection(right).is_none();
        match results.rights.get(&right) {
            Some(Access::Granted) => print_line!("  may {verb}")?,
            Some(Access::Unverified(why)) if would_decider_try => {
                print_line!("  not proven: {verb}: {why}")?;
            }
            Some(denied_or_unverified) => problems.extend(denied_or_unverified.problem(right)),
            None if right.is_for_drains() => {
                print_line!("  not tested: {verb}; `compute-ha drain HOST --dry-run` tests it")?;
            }
            None => print_line!(
                "  not tested: {verb}; `compute-ha coverage` tests it where an instance needs it"
            )?,
        }
    }
    if let Err(why) = &cloud.free {
        print_line!("  not proven: read the free capacity: {why}")?;
    }
    if let Err(why) = &results.groups {
        print_line!("  not proven: list server groups: {why}")?;
    }
    if problems.is_empty() {
        Ok(())
    } else {
        Err(failed(problems.join("; ")))
    }
}

fn failed(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> DaemonError {
    DaemonError::failed("testing the credential", cause)
}

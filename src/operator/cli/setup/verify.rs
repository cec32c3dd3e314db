//! Tests a credential, prints the results, and explains a failure.
//!
//! The credential is meant for the *decider*, the daemon that evacuates failed hosts. There are two tests: whether each
//! OpenStack service accepts the credential's token, and whether the credential has each *right* that the decider
//! needs, such as the right to evacuate an instance. `has_rules` is whether access rules limit it to certain routes.

use ha_app::DaemonError;
use ha_app::output::print_line;
use ha_decider::nova::Nova;
use ha_decider_core::{Access, Right, all_samples};
use ha_openstack::Settings;

use super::TIMEOUT;
use super::services::{self, Outcome};

/// Fails if a service rejects the credential, or if the decider would not evacuate an instance for lack of a right.
pub(super) async fn test_credential(
    settings: Settings,
    has_rules: bool,
    admin: &Settings,
) -> Result<(), DaemonError> {
    check_acceptance(&settings, has_rules, admin).await?;
    check_rights(settings).await
}

fn failed(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> DaemonError {
    DaemonError::failed("testing the credential", cause)
}

/// Prints which services accept the credential. Fails with the possible remedies if any service rejects it.
async fn check_acceptance(
    settings: &Settings,
    has_rules: bool,
    admin: &Settings,
) -> Result<(), DaemonError> {
    let rejected = if has_rules { "its access rules" } else { "it" };
    let outcomes = services::test_all(settings, admin, TIMEOUT)
        .await
        .map_err(failed)?;
    let mut error_lines = Vec::new();
    let mut remedies = Vec::new();
    for (name, outcome) in outcomes {
        match outcome {
            Outcome::Accepted => print_line!("  accepted by {name}")?,
            Outcome::Unknown(why) => {
                print_line!("warning: cannot test whether {name} accepts the credential: {why}")?;
            }
            Outcome::Rejected { cause, remedy } => {
                error_lines.push(format!("{name} rejects {rejected}: {cause}"));
                remedies.push(format!("  {remedy}"));
            }
        }
    }
    if error_lines.is_empty() {
        return Ok(());
    }
    // The remedies only make a service accept access rules, so they do not help a credential without any.
    if has_rules {
        remedies.dedup();
        error_lines.push(format!(
            "Either reconfigure the cloud, and repeat this command:\n{}\n\
             or allow a credential that can do all that an administrator can:\n  \
             use --no-access-rules (playbook: `ceilometer_ha_access_rules: false`)",
            remedies.join("\n")
        ));
    }
    Err(failed(error_lines.join("\n")))
}

/// Prints which of the decider's rights the credential has. Fails if a missing right would prevent an evacuation.
async fn check_rights(settings: Settings) -> Result<(), DaemonError> {
    let nova = Nova::new(settings, TIMEOUT);
    let cloud = nova.cloud().await.map_err(|error| failed(error.message))?;
    // Some rights can be tested only on an existing instance, so choose instances for them.
    let test_instances = all_samples(cloud.workloads.iter().map(|workload| &workload.server));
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

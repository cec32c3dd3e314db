//! Asks the OpenStack services that an evacuation needs whether they are up.
//!
//! The decider (the daemon that evacuates instances) reports on OpenStack too, but cannot name a hung service in time:
//! its requests may take `api_timeout`, and it reaches Neutron, Cinder and Glance only through Nova.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use ha_doctor::runner::Findings;
use ha_doctor::{Code, Finding};
use ha_openstack::{Call, Client, Error, clouds};
use ha_support::log::Chain;

use super::Controller;

/// Timeout for one request, of which its login may take half. A login and then a request fit into the overall timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);

/// A service that Nova calls during an evacuation.
struct Service {
    name: &'static str,
    /// Its types in Keystone's catalog, in order of preference.
    types: &'static [&'static str],
    /// The API version in the service's URL, such as `v3`. It is empty if the URL has none.
    version: &'static str,
    /// The finding to report if the service does not answer.
    unavailable: Code,
}

#[rustfmt::skip]
const BEHIND_NOVA: [Service; 4] = [
    Service { name: "Placement", types: &["placement"], version: "", unavailable: Code::placement_unavailable },
    Service { name: "Neutron", types: &["network"], version: "v2.0", unavailable: Code::neutron_unavailable },
    Service { name: "Cinder", types: &["volumev3", "block-storage"], version: "v3", unavailable: Code::cinder_unavailable },
    Service { name: "Glance", types: &["image"], version: "v2", unavailable: Code::glance_unavailable },
];

/// Runs the OpenStack checks, unless the decider neither may act nor has a credential.
pub(super) fn check(controller: &Controller, findings: &Findings) {
    if !controller.has_decider() {
        return;
    }
    let settings = &controller.settings.decider;
    let Some(path) = &settings.clouds_file else {
        return;
    };
    match clouds::load(path, settings.cloud.as_deref()) {
        Ok((cloud, _warnings)) => {
            let nova = Client::new(cloud, REQUEST_TIMEOUT.min(settings.api_timeout));
            findings.extend(controller.runtime.block_on(check_services(&nova)));
        }
        Err(error) => findings.add(Code::clouds_file_unchecked.found(Chain(&error).to_string())),
    }
}

/// Probes Nova and the services behind it in parallel. Returns a finding for each failure, and one that lists the
/// services that answered.
async fn check_services(nova: &Client) -> Vec<Finding> {
    let catalog = match nova.service_types().await {
        Ok(catalog) => catalog,
        Err(error) => {
            let why =
                "without a token and a catalog, Nova and the services behind it cannot be asked";
            return vec![
                diagnose_failure("Nova", Code::nova_unavailable, &error),
                Code::openstack_unchecked.found(why),
            ];
        }
    };
    // Ask Nova for its compute services and not just for its API version, because only the former shows that its
    // databases work.
    let listing = Call::get(&["os-services"], &[("binary", "nova-compute")]);
    let other_probes = BEHIND_NOVA
        .iter()
        .map(|service| probe_service_root(nova, &catalog, service));
    let (nova_answer, other_answers) = tokio::join!(
        probe_service(nova, &listing, "Nova", Code::nova_unavailable),
        join_all(other_probes)
    );
    let mut answers = vec![nova_answer];
    // Services that the cloud does not have are left out.
    answers.extend(other_answers.into_iter().flatten());
    judge_answers(answers)
}

/// Returns the failures among `answers`, and one finding that lists the services that answered.
fn judge_answers(answers: Vec<Answer>) -> Vec<Finding> {
    let mut answering = Vec::new();
    let mut findings: Vec<Finding> = Vec::new();
    for answer in answers {
        match answer {
            Ok(name) => answering.push(name),
            Err(finding) => findings.push(*finding),
        }
    }
    // Each service has its own login, so Keystone may have failed several times.
    findings.dedup();
    // Keystone is not probed separately. It counts as answering if no login has failed.
    let has_login_failed = findings
        .iter()
        .any(|finding| finding.is(Code::keystone_unavailable));
    if !has_login_failed {
        answering.insert(0, "Keystone");
    }
    if !answering.is_empty() {
        findings.push(Code::openstack_ok.found(format!("answers from {}", answering.join(", "))));
    }
    findings
}

/// The name of a service that answers, or the finding that it does not.
type Answer = Result<&'static str, Box<Finding>>;

/// Requests the root of a service's API. Returns `None` if the cloud does not have the service.
async fn probe_service_root(
    nova: &Client,
    catalog: &BTreeSet<String>,
    service: &Service,
) -> Option<Answer> {
    let kind = service.types.iter().find(|kind| catalog.contains(**kind))?;
    let client = nova.for_service(kind, service.version);
    let root = Call::get(&[], &[]);
    Some(probe_service(&client, &root, service.name, service.unavailable).await)
}

/// Sends one request to see whether a service is up. A client error such as 403 counts as an answer, because the
/// credential may be restricted to other requests. The leader tests the credential's rights separately.
async fn probe_service(
    client: &Client,
    call: &Call<'_>,
    name: &'static str,
    unavailable: Code,
) -> Answer {
    let Err(error) = client.call_raw(call).await else {
        return Ok(name);
    };
    let has_answered = error
        .status()
        .is_some_and(|status| !status.is_server_error());
    if has_answered {
        Ok(name)
    } else {
        Err(Box::new(diagnose_failure(name, unavailable, &error)))
    }
}

/// Turns a failed request into a finding about its service, or about Keystone if the login failed.
fn diagnose_failure(name: &str, unavailable: Code, error: &Error) -> Finding {
    let why = Chain(error).to_string();
    match error {
        Error::Login(_) | Error::Tls { .. } | Error::Url(_) => {
            Code::keystone_unavailable.found(why)
        }
        _ => unavailable.found(format!("{name} cannot be used: {why}")),
    }
}

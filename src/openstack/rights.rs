//! Checks the decider's rights in Nova without changing anything.
//!
//! Nova has no call for this. Each probe is a request that Nova checks against its policy first, and then rejects.

use reqwest::{Method, StatusCode};
use serde_json::json;

use super::client::{Call, Client};
use crate::decider::{Failure, FailureKind};

/// A well-formed ID that no service has.
const NO_SERVICE: &str = "00000000-0000-4000-8000-000000000000";

/// Returns what is allowed, or fails with the first thing that is not. `instance` must be active on `host`.
pub(super) async fn check(
    client: &Client,
    host: &str,
    instance: Option<&str>,
) -> Result<Vec<String>, Failure> {
    let update = json!({"forced_down": false});
    let mut probes = vec![(
        "update services",
        Method::PUT,
        vec!["os-services", NO_SERVICE],
        update,
        StatusCode::NOT_FOUND,
    )];
    if let Some(instance) = instance {
        let path = vec!["servers", instance, "action"];
        // An instance cannot be evacuated to its own host, nor started while it is active.
        let evacuate = json!({"evacuate": {"host": host}});
        probes.push((
            "evacuate",
            Method::POST,
            path.clone(),
            evacuate,
            StatusCode::BAD_REQUEST,
        ));
        probes.push((
            "start instances",
            Method::POST,
            path,
            json!({"os-start": null}),
            StatusCode::CONFLICT,
        ));
    }
    let (mut allowed, deadline) = (Vec::new(), client.deadline());
    for (right, method, path, body, expected) in probes {
        let cause = match client
            .call(&Call::with_body(method, &path, &body), deadline)
            .await
        {
            Err(error) if error.status() == Some(expected) => {
                allowed.push(right.to_owned());
                continue;
            }
            Err(error) => Failure::from(error).message,
            Ok(_) => "Nova accepted a request that it should have rejected".to_owned(),
        };
        return Err(Failure {
            kind: FailureKind::Refused,
            message: format!("cannot {right}: {cause}"),
        });
    }
    Ok(allowed)
}

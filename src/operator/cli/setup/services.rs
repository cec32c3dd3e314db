//! Tests whether each service that a failover needs accepts a credential's token, even in a cloud without instances.
//!
//! keystonemiddleware, which authenticates requests in each service, rejects a token with access rules unless the
//! service's own `service_type` setting is in the catalog. If it is, a request is accepted when it matches a rule, or
//! when it comes with a service token, as requests from Nova should.
//!
//! Services are therefore tested in up to two ways. A *direct* request tests the `service_type` setting. A *proxied*
//! request asks Nova for something that it has to fetch from the service, and so tests Nova's service token. Nova
//! reports a rejection as 500, just like an outage. To tell the two apart, a failed request is repeated with the
//! administrator's login.

use std::time::Duration;

use ha_openstack::{Call, Client, Error, Settings, StatusCode};
use ha_support::log::Chain;

/// The last microversion that includes Nova's proxy APIs.
const PROXY_MICROVERSION: &str = "compute 2.35";

/// A well-formed UUID that matches nothing.
const ABSENT_UUID: &str = "00000000-0000-4000-8000-000000000000";

/// A service, and the read requests that test it.
struct Service {
    name: &'static str,
    /// Its possible types in the catalog, the preferred one first.
    types: &'static [&'static str],
    /// The API version, and a path that the access rules allow.
    direct: Option<(&'static str, &'static [&'static str])>,
    /// A path in Nova's API that passes the token on to the service.
    proxied: Option<&'static [&'static str]>,
}

/// The services besides Nova.
const OTHER_SERVICES: [Service; 5] = [
    Service {
        name: "Cinder",
        types: &["block-storage", "volumev3"],
        direct: Some(("v3", &["volumes", ABSENT_UUID, "encryption"])),
        proxied: Some(&["os-volumes", ABSENT_UUID]),
    },
    Service {
        name: "Neutron",
        types: &["network"],
        direct: None,
        proxied: Some(&["os-floating-ip-pools"]),
    },
    Service {
        name: "Glance",
        types: &["image"],
        direct: Some(("v2", &["images"])),
        proxied: Some(&["images", ABSENT_UUID]),
    },
    Service {
        name: "Placement",
        types: &["placement"],
        direct: Some(("", &["resource_providers"])),
        proxied: None,
    },
    Service {
        name: "Barbican",
        types: &["key-manager"],
        direct: Some(("v1", &["secrets", ABSENT_UUID])),
        proxied: None,
    },
];

/// How a service responds to the credential.
pub(super) enum Outcome {
    Accepted,
    /// It accepts the administrator, but not the credential. `remedy` is the setting that access rules need.
    Rejected {
        cause: String,
        remedy: String,
    },
    /// The request failed for another reason, such as an outage.
    Unknown(String),
}

/// Two clients for the same service.
struct Clients {
    /// Uses the credential under test.
    tested: Client,
    admin: Client,
}

/// Returns the outcome for Nova and for each other service in the catalog, with its name.
pub(super) async fn test(
    credential: &Settings,
    admin: &Settings,
    timeout: Duration,
) -> Result<Vec<(&'static str, Outcome)>, Error> {
    let nova_client = |settings: &Settings| {
        Client::new(settings.clone(), timeout).with_microversion(PROXY_MICROVERSION)
    };
    let nova = Clients {
        tested: nova_client(credential),
        admin: nova_client(admin),
    };
    let catalog = nova.tested.service_types(nova.tested.deadline()).await?;
    let remedy = service_type_remedy("Nova", "compute");
    let nova_outcome = test_request(
        &nova,
        &["flavors", ABSENT_UUID],
        StatusCode::UNAUTHORIZED,
        remedy,
    )
    .await;
    // A request through Nova tests another service only if Nova itself accepts the credential.
    let can_test_through_nova = matches!(nova_outcome, Outcome::Accepted);
    let mut outcomes = vec![("Nova", nova_outcome)];
    for service in &OTHER_SERVICES {
        if let Some(kind) = service.types.iter().find(|kind| catalog.contains(**kind)) {
            outcomes.push((
                service.name,
                service.test(kind, &nova, can_test_through_nova).await,
            ));
        }
    }
    Ok(outcomes)
}

impl Service {
    /// Tests the service directly and then, where possible, through Nova's proxy API. `kind` is the service's type in
    /// the catalog.
    async fn test(
        &self,
        kind: &'static str,
        nova: &Clients,
        can_test_through_nova: bool,
    ) -> Outcome {
        let set_type = service_type_remedy(self.name, kind);
        let direct = match self.direct {
            Some((version, path)) => {
                let clients = Clients {
                    tested: nova.tested.for_service(kind, version),
                    admin: nova.admin.for_service(kind, version),
                };
                test_request(&clients, path, StatusCode::UNAUTHORIZED, set_type.clone()).await
            }
            None => Outcome::Unknown("it can be tested only through Nova".to_owned()),
        };
        if !can_test_through_nova {
            return direct;
        }
        let Some(path) = self.proxied else {
            return direct;
        };
        let send_tokens = "set `[service_user] send_service_user_token = true` for Nova";
        // If the service accepted the direct request, only Nova's service token can be at fault. If that is unknown,
        // either setting may be.
        let remedy = match direct {
            Outcome::Rejected { .. } => return direct,
            Outcome::Accepted => send_tokens.to_owned(),
            Outcome::Unknown(_) => format!("{set_type}, and {send_tokens}"),
        };
        test_request(nova, path, StatusCode::INTERNAL_SERVER_ERROR, remedy).await
    }
}

/// Returns the advice to configure `kind` as the type of the service `name`.
fn service_type_remedy(name: &str, kind: &str) -> String {
    let file = name.to_ascii_lowercase();
    format!(
        "set `[keystone_authtoken] service_type = {kind}` for {name} (kolla-ansible: in /etc/kolla/config/{file}.conf)"
    )
}

/// Sends a request with the credential under test. `rejection` is the status by which this route reports a rejected
/// token: 401 for a direct request, and 500 for one through Nova. That status, or 401, counts as a rejection only if
/// the same request succeeds for the administrator. Any other failure leaves the outcome unknown.
async fn test_request(
    clients: &Clients,
    path: &[&str],
    rejection: StatusCode,
    remedy: String,
) -> Outcome {
    let Err(error) = send_get(&clients.tested, path).await else {
        return Outcome::Accepted;
    };
    let cause = Chain(&error).to_string();
    let is_suspect = error
        .status()
        .is_some_and(|status| status == rejection || status == StatusCode::UNAUTHORIZED);
    if is_suspect && send_get(&clients.admin, path).await.is_ok() {
        Outcome::Rejected { cause, remedy }
    } else {
        Outcome::Unknown(cause)
    }
}

/// Sends a GET request to see whether the token is accepted. The status 404 counts as a success, because a service
/// authenticates a request before it looks for the resource.
async fn send_get(client: &Client, path: &[&str]) -> Result<(), Error> {
    match client
        .call_raw(&Call::get(path, &[]), client.deadline())
        .await
    {
        Err(error) if error.status() != Some(StatusCode::NOT_FOUND) => Err(error),
        _ => Ok(()),
    }
}

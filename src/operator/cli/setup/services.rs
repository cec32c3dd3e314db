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
    direct: Option<DirectRequest>,
    /// A path in Nova's API that passes the token on to the service.
    proxied: Option<&'static [&'static str]>,
}

/// A request to a service's own API that the access rules allow.
struct DirectRequest {
    /// Empty if the service's URLs have no version.
    api_version: &'static str,
    path: &'static [&'static str],
}

/// The services besides Nova.
const OTHER_SERVICES: [Service; 5] = [
    Service {
        name: "Cinder",
        types: &["block-storage", "volumev3"],
        direct: Some(DirectRequest {
            api_version: "v3",
            path: &["volumes", ABSENT_UUID, "encryption"],
        }),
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
        direct: Some(DirectRequest {
            api_version: "v2",
            path: &["images"],
        }),
        proxied: Some(&["images", ABSENT_UUID]),
    },
    Service {
        name: "Placement",
        types: &["placement"],
        direct: Some(DirectRequest {
            api_version: "",
            path: &["resource_providers"],
        }),
        proxied: None,
    },
    Service {
        name: "Barbican",
        types: &["key-manager"],
        direct: Some(DirectRequest {
            api_version: "v1",
            path: &["secrets", ABSENT_UUID],
        }),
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

/// How a test request reaches a service.
#[derive(Clone, Copy)]
enum Route {
    Direct,
    Proxied,
}

impl Route {
    /// Whether a response with this status can mean that the token was rejected.
    fn may_be_rejection(self, status: StatusCode) -> bool {
        match self {
            Route::Direct => status == StatusCode::UNAUTHORIZED,
            Route::Proxied => {
                status == StatusCode::UNAUTHORIZED || status == StatusCode::INTERNAL_SERVER_ERROR
            }
        }
    }
}

/// Two clients for the same service.
struct Clients {
    /// Uses the credential under test.
    tested: Client,
    admin: Client,
}

/// Returns the outcome for Nova and for each other service in the catalog, with its name.
pub(super) async fn test_all(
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
    let nova_outcome = test_request(&nova, &["flavors", ABSENT_UUID], Route::Direct, remedy).await;
    let is_accepted_by_nova = matches!(nova_outcome, Outcome::Accepted);

    let mut outcomes = vec![("Nova", nova_outcome)];
    for service in &OTHER_SERVICES {
        let type_in_catalog = service.types.iter().find(|name| catalog.contains(**name));
        let Some(&service_type) = type_in_catalog else {
            continue;
        };
        let mut outcome = service.test_directly(service_type, &nova).await;
        // A request through Nova reaches another service only if Nova itself accepts the credential.
        if is_accepted_by_nova {
            outcome = service
                .test_through_nova(service_type, &nova, outcome)
                .await;
        }
        outcomes.push((service.name, outcome));
    }
    Ok(outcomes)
}

impl Service {
    /// Sends the direct request, with clients that use the same logins as those for Nova.
    async fn test_directly(&self, service_type: &'static str, nova: &Clients) -> Outcome {
        let Some(request) = &self.direct else {
            return Outcome::Unknown("it can be tested only through Nova".to_owned());
        };
        let clients = Clients {
            tested: nova.tested.for_service(service_type, request.api_version),
            admin: nova.admin.for_service(service_type, request.api_version),
        };
        let remedy = service_type_remedy(self.name, service_type);
        test_request(&clients, request.path, Route::Direct, remedy).await
    }

    /// Sends the proxied request. The direct outcome stands if the service has no such request, or if it has already
    /// rejected the credential.
    async fn test_through_nova(
        &self,
        service_type: &str,
        nova: &Clients,
        direct_outcome: Outcome,
    ) -> Outcome {
        let Some(path) = self.proxied else {
            return direct_outcome;
        };
        let token_remedy = "set `[service_user] send_service_user_token = true` for Nova";
        let remedy = match direct_outcome {
            Outcome::Rejected { .. } => return direct_outcome,
            // The service's own setting is right, so only Nova's service token can be at fault.
            Outcome::Accepted => token_remedy.to_owned(),
            // Either setting may be at fault.
            Outcome::Unknown(_) => {
                let type_remedy = service_type_remedy(self.name, service_type);
                format!("{type_remedy}, and {token_remedy}")
            }
        };
        test_request(nova, path, Route::Proxied, remedy).await
    }
}

/// Returns the advice to configure `kind` as the type of the service `name`.
fn service_type_remedy(name: &str, kind: &str) -> String {
    let file = name.to_ascii_lowercase();
    format!(
        "set `[keystone_authtoken] service_type = {kind}` for {name} (kolla-ansible: in /etc/kolla/config/{file}.conf)"
    )
}

/// Sends a request with the credential under test. A failure counts as a rejection only if its status fits, and the
/// same request succeeds for the administrator.
async fn test_request(clients: &Clients, path: &[&str], route: Route, remedy: String) -> Outcome {
    let Err(error) = send_get(&clients.tested, path).await else {
        return Outcome::Accepted;
    };
    let cause = Chain(&error).to_string();
    let may_be_rejection = error
        .status()
        .is_some_and(|status| route.may_be_rejection(status));
    if may_be_rejection && send_get(&clients.admin, path).await.is_ok() {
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

//! Reads and creates the decider's project, user and application credentials in Keystone.
//!
//! `compute-ha setup` gives the decider a login in three steps:
//!
//! 1. [`AdminSession::read_account`] reads what exists.
//! 2. [`AdminSession::complete_account_and_log_in`] creates the rest, and logs in as the decider's user.
//! 3. [`UserSession::create_credential`] creates the application credential.

use std::collections::BTreeSet;
use std::time::Duration;

use ha_app::secret;
use ha_model::Secret;
use ha_openstack::{Call, Client, Credentials, Endpoint, Method, Reference, Settings};
use ha_support::clock;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

/// The roles of the decider's user. Neutron and Cinder let only the role `service` remove what an interrupted live
/// migration has left.
pub(super) const ROLES: [&str; 2] = ["admin", SERVICE_ROLE];

/// The only role that setup creates. Keystone has bootstrapped it only since 2023.2.
const SERVICE_ROLE: &str = "service";

/// The value of the attribute `managed_by` on a user that setup created. Setup resets only such a user's password.
const MANAGED_BY_SETUP: &str = "compute-ha";

/// How long to wait between changing the user's password and logging in. A new password revokes the user's tokens,
/// including those issued later in the same second. One more second allows for differences between the clocks of
/// several Keystone servers.
const WAIT_AFTER_PASSWORD_CHANGE: Duration = Duration::from_secs(2);

/// A failed step.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(transparent)]
    Request(#[from] ha_openstack::Error),
    #[error("unexpected response from Keystone: {0} is missing or invalid")]
    Response(String),
    #[error("Keystone has no role named {0}")]
    NoRole(&'static str),
    #[error("the user {0:?} exists and was not created by setup; choose another name with --user")]
    ForeignUser(String),
    #[error("cannot generate a password")]
    Random(#[from] std::io::Error),
}

/// The parts of the decider's account that already exist. `project` and `user` are IDs, or `None` if missing.
pub(super) struct Account {
    pub(super) project: Option<String>,
    pub(super) user: Option<String>,
    pub(super) missing_roles: Vec<MissingRole>,
    pub(super) credentials: Vec<Credential>,
}

/// A role that the user has yet to be granted.
pub(super) struct MissingRole {
    pub(super) name: &'static str,
    /// `None` if the role has to be created first.
    pub(super) id: Option<String>,
}

/// An application credential, without its secret.
#[derive(Deserialize)]
pub(super) struct Credential {
    pub(super) id: String,
    user_id: String,
    /// The host on which setup created the credential.
    #[serde(rename = "description")]
    pub(super) host: Option<String>,
    #[serde(default)]
    access_rules: Vec<IgnoredAny>,
    #[serde(default)]
    roles: Vec<Role>,
}

#[derive(Deserialize)]
struct Role {
    name: String,
}

impl Credential {
    pub(super) fn has_role(&self, name: &str) -> bool {
        self.roles.iter().any(|role| role.name == name)
    }

    pub(super) fn has_access_rules(&self) -> bool {
        !self.access_rules.is_empty()
    }
}

/// A project, user or role.
#[derive(Deserialize)]
struct Record {
    id: String,
    managed_by: Option<String>,
}

/// The administrator's session.
pub(super) struct AdminSession<'a> {
    client: Client,
    settings: &'a Settings,
    /// The name of both the user and its project.
    name: &'a str,
    domain: &'a str,
    timeout: Duration,
}

/// A session of the decider's user. Keystone lets only the owner create an application credential.
pub(super) struct UserSession {
    client: Client,
    user_id: String,
}

impl<'a> AdminSession<'a> {
    pub(super) fn new(
        settings: &'a Settings,
        name: &'a str,
        domain: &'a str,
        timeout: Duration,
    ) -> Self {
        let client = identity_client(settings.clone(), timeout);
        AdminSession {
            client,
            settings,
            name,
            domain,
            timeout,
        }
    }

    /// The service types in Keystone's catalog.
    pub(super) async fn service_types(&self) -> Result<BTreeSet<String>, Error> {
        Ok(self.client.service_types().await?)
    }

    /// Reads the account without changing anything.
    pub(super) async fn read_account(&self) -> Result<Account, Error> {
        self.check_domain_exists().await?;
        let mut missing_roles = self.find_roles().await?;
        let name_query = [("name", self.name), ("domain_id", self.domain)];
        let project = self.find("projects", &name_query).await?;
        let user = self.find("users", &name_query).await?;
        if let Some(user) = &user
            && user.managed_by.as_deref() != Some(MANAGED_BY_SETUP)
        {
            return Err(Error::ForeignUser(self.name.to_owned()));
        }

        let mut credentials = Vec::new();
        if let Some(project) = &project
            && let Some(user) = &user
        {
            for granted in self.granted_roles(&project.id, &user.id).await? {
                missing_roles.retain(|role| role.id.as_ref() != Some(&granted.id));
            }
            credentials = self.credentials_of(&user.id).await?;
        }
        Ok(Account {
            project: project.map(|project| project.id),
            user: user.map(|user| user.id),
            missing_roles,
            credentials,
        })
    }

    async fn check_domain_exists(&self) -> Result<(), Error> {
        let _domain: Record = self.get(&["domains", self.domain], &[], "domain").await?;
        Ok(())
    }

    /// Looks up [`ROLES`]. Fails if one is missing that setup does not create.
    async fn find_roles(&self) -> Result<Vec<MissingRole>, Error> {
        let mut roles = Vec::new();
        for name in ROLES {
            let found = self.find("roles", &[("name", name)]).await?;
            if found.is_none() && name != SERVICE_ROLE {
                return Err(Error::NoRole(name));
            }
            let id = found.map(|role| role.id);
            roles.push(MissingRole { name, id });
        }
        Ok(roles)
    }

    async fn granted_roles(&self, project_id: &str, user_id: &str) -> Result<Vec<Record>, Error> {
        let path = ["projects", project_id, "users", user_id, "roles"];
        self.get(&path, &[], "roles").await
    }

    async fn credentials_of(&self, user_id: &str) -> Result<Vec<Credential>, Error> {
        let path = ["users", user_id, "application_credentials"];
        self.get(&path, &[], "application_credentials").await
    }

    /// Creates what is missing, and logs in as the user with a new password. The password is never stored, so that of
    /// an existing user has to be reset.
    pub(super) async fn complete_account_and_log_in(
        &self,
        account: &Account,
    ) -> Result<UserSession, Error> {
        // Keystone can require passwords to have upper-case and lower-case letters, digits and punctuation. The prefix
        // supplies one of each.
        let password = format!("Aa1-{}", secret::generate()?);
        let project = match &account.project {
            Some(id) => id.clone(),
            None => self.create_project().await?,
        };
        let user = match &account.user {
            Some(id) => {
                self.reset_password(id, &password).await?;
                id.clone()
            }
            None => self.create_user(&password).await?,
        };
        for role in &account.missing_roles {
            let role_id = match &role.id {
                Some(id) => id.clone(),
                None => self.create("role", json!({"name": role.name})).await?,
            };
            let path = ["projects", &project, "users", &user, "roles", &role_id];
            send_request(&self.client, Method::PUT, &path, None).await?;
        }
        let credentials = Credentials::Password {
            user: Reference::Id(user.clone()),
            password: Secret::new(password),
            project: Reference::Id(project),
        };
        let settings = Settings {
            credentials,
            ..self.settings.clone()
        };
        Ok(UserSession {
            client: identity_client(settings, self.timeout),
            user_id: user,
        })
    }

    /// Creates the decider's project, and returns its ID.
    async fn create_project(&self) -> Result<String, Error> {
        let project = json!({"name": self.name, "domain_id": self.domain});
        self.create("project", project).await
    }

    /// Creates the decider's user, and returns its ID.
    async fn create_user(&self, password: &str) -> Result<String, Error> {
        let options = json!({
            "ignore_change_password_upon_first_use": true,
            "ignore_user_inactivity": true,
        });
        let user = json!({
            "name": self.name,
            "domain_id": self.domain,
            "password": password,
            "managed_by": MANAGED_BY_SETUP,
            "options": options,
        });
        self.create("user", user).await
    }

    /// Sets a user's password, and waits until a new login will no longer be revoked by the change.
    async fn reset_password(&self, user: &str, password: &str) -> Result<(), Error> {
        let body = json!({"user": {"password": password}});
        send_request(&self.client, Method::PATCH, &["users", user], Some(&body)).await?;
        tokio::time::sleep(WAIT_AFTER_PASSWORD_CHANGE).await;
        Ok(())
    }

    pub(super) async fn delete_credential(&self, credential: &Credential) -> Result<(), Error> {
        delete_credential(&self.client, &credential.user_id, &credential.id).await
    }

    /// Sends a GET request, and returns the field `key` of the response.
    async fn get<T: DeserializeOwned>(
        &self,
        path: &[&str],
        query: &[(&str, &str)],
        key: &str,
    ) -> Result<T, Error> {
        let call = Call::get(path, query);
        parse_field(self.client.call(&call).await?, key)
    }

    /// Returns the first record that matches `query` in a collection such as `users`.
    async fn find(
        &self,
        collection: &str,
        query: &[(&str, &str)],
    ) -> Result<Option<Record>, Error> {
        // The collection's name is both the path and the field of the response.
        let records: Vec<Record> = self.get(&[collection], query, collection).await?;
        Ok(records.into_iter().next())
    }

    /// Creates a project, a user or a role, as `kind` selects, and returns its ID.
    async fn create(&self, kind: &str, fields: Value) -> Result<String, Error> {
        let collection = format!("{kind}s");
        let body = json!({kind: fields});
        let created = send_request(&self.client, Method::POST, &[&collection], Some(&body)).await?;
        Ok(parse_field::<Record>(created, kind)?.id)
    }
}

impl UserSession {
    /// Returns the new credential's ID and secret.
    pub(super) async fn create_credential(&self, host: &str) -> Result<(String, Secret), Error> {
        #[derive(Deserialize)]
        struct Created {
            id: String,
            secret: String,
        }
        let name = format!("compute-ha-{}", clock::utc().unix_micros());
        let body = json!({"application_credential": {"name": name, "description": host}});
        let path = ["users", &self.user_id, "application_credentials"];
        let response = send_request(&self.client, Method::POST, &path, Some(&body)).await?;
        let Created { id, secret } = parse_field(response, "application_credential")?;
        Ok((id, Secret::new(secret)))
    }

    pub(super) async fn delete_credential(&self, id: &str) -> Result<(), Error> {
        delete_credential(&self.client, &self.user_id, id).await
    }
}

/// Builds a client for Keystone's own API. It uses `auth_url` instead of an endpoint from the catalog.
fn identity_client(mut settings: Settings, timeout: Duration) -> Client {
    settings.endpoint = Endpoint {
        service: "identity",
        version: "v3",
        url: Some(settings.auth_url.clone()),
        url_option: "auth_url",
        ..settings.endpoint
    };
    Client::new(settings, timeout)
}

async fn delete_credential(client: &Client, user: &str, id: &str) -> Result<(), Error> {
    let path = ["users", user, "application_credentials", id];
    send_request(client, Method::DELETE, &path, None)
        .await
        .map(drop)
}

async fn send_request(
    client: &Client,
    method: Method,
    path: &[&str],
    body: Option<&Value>,
) -> Result<Value, Error> {
    let call = Call {
        method,
        body,
        ..Call::get(path, &[])
    };
    Ok(client.call(&call).await?)
}

/// Deserializes the field `key` of a response. The error does not quote the response, which may hold a secret.
fn parse_field<T: DeserializeOwned>(mut response: Value, key: &str) -> Result<T, Error> {
    let value = response.get_mut(key).map(Value::take).unwrap_or_default();
    serde_json::from_value(value).map_err(|_| Error::Response(key.to_owned()))
}

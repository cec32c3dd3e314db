//! Builds Keystone v3 login requests and reads the tokens that they return.
//!
//! Pure: no I/O and no clock.

use std::time::Duration;

use ha_config::CredentialSettings;
use ha_model::{Secret, UtcTime};
use serde_json::{Value, json};

/// The fraction of a token's lifetime after which the token is renewed. The remaining time lets Nova finish the
/// operations that use the token.
const RENEW_AFTER: f64 = 0.75;

/// The lifetime assumed for a token whose timestamps cannot be parsed. If the token expires sooner, a 401 response
/// triggers a renewal.
const ASSUMED_LIFETIME_SECONDS: f64 = 600.0;

/// The credentials for a Keystone login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Credentials {
    Password {
        user: Reference,
        password: Secret,
        project: Reference,
    },
    Application {
        id: String,
        secret: Secret,
    },
    /// An application credential identified by its name, which is unique per user.
    NamedApplication {
        name: String,
        user: Reference,
        secret: Secret,
    },
}

/// Identifies a user or project by ID or by name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reference {
    Id(String),
    Name { name: String, domain: Named },
}

/// Identifies a domain by ID or by name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Named {
    Id(String),
    Name(String),
}

/// The project that a token is scoped to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Project {
    pub id: String,
    pub name: String,
}

impl From<&CredentialSettings> for Credentials {
    fn from(settings: &CredentialSettings) -> Self {
        if let Some(id) = settings.application_credential_id.clone() {
            let secret = settings.application_credential_secret.clone();
            return Credentials::Application { id, secret };
        }
        let user = Reference::Name {
            name: settings.username.clone(),
            domain: domain_by_name_or_id(
                settings.user_domain_name.as_deref(),
                &settings.user_domain_id,
            ),
        };
        let project = Reference::Name {
            name: settings.project_name.clone(),
            domain: domain_by_name_or_id(
                settings.project_domain_name.as_deref(),
                &settings.project_domain_id,
            ),
        };
        Credentials::Password {
            user,
            password: settings.password.clone(),
            project,
        }
    }
}

/// Identifies a domain by its name if one is configured, and otherwise by its ID.
fn domain_by_name_or_id(name: Option<&str>, id: &str) -> Named {
    match name {
        Some(name) => Named::Name(name.to_owned()),
        None => Named::Id(id.to_owned()),
    }
}

impl Credentials {
    /// The body of `POST /v3/auth/tokens`.
    pub(super) fn login_body(&self) -> Value {
        match self {
            Credentials::Password {
                user,
                password,
                project,
            } => password_login(user, password, project),
            Credentials::Application { id, secret } => {
                application_login(&json!({"id": id, "secret": secret.expose()}))
            }
            Credentials::NamedApplication { name, user, secret } => application_login(
                &json!({"name": name, "user": user.to_json(), "secret": secret.expose()}),
            ),
        }
    }
}

fn password_login(user: &Reference, password: &Secret, project: &Reference) -> Value {
    let mut user = user.to_json();
    if let Some(fields) = user.as_object_mut() {
        fields.insert("password".to_owned(), json!(password.expose()));
    }
    let identity = json!({"methods": ["password"], "password": {"user": user}});
    json!({"auth": {"identity": identity, "scope": {"project": project.to_json()}}})
}

/// This request has no scope, because an application credential belongs to one project.
fn application_login(credential: &Value) -> Value {
    let identity =
        json!({"methods": ["application_credential"], "application_credential": credential});
    json!({"auth": {"identity": identity}})
}

impl Reference {
    fn to_json(&self) -> Value {
        match self {
            Reference::Id(id) => json!({"id": id}),
            Reference::Name { name, domain } => match domain {
                Named::Id(id) => json!({"name": name, "domain": {"id": id}}),
                Named::Name(domain) => json!({"name": name, "domain": {"name": domain}}),
            },
        }
    }
}

/// The project that a token is scoped to, if any. `token` is the body of Keystone's response to a login.
pub(super) fn project(token: &Value) -> Option<Project> {
    Some(Project {
        id: string_at(token, "/token/project/id")?.to_owned(),
        name: string_at(token, "/token/project/name")?.to_owned(),
    })
}

pub(super) fn user_id(token: &Value) -> Option<String> {
    string_at(token, "/token/user/id").map(str::to_owned)
}

pub(super) fn has_role(token: &Value, name: &str) -> bool {
    let Some(roles) = token.pointer("/token/roles").and_then(Value::as_array) else {
        return false;
    };
    roles
        .iter()
        .any(|role| role.get("name").and_then(Value::as_str) == Some(name))
}

/// Returns how long to use a token. Both timestamps come from Keystone, so local clock skew does not matter.
pub(super) fn usable_for(token: &Value) -> Duration {
    let lifetime = lifetime_seconds(token).unwrap_or(ASSUMED_LIFETIME_SECONDS);
    // A negative lifetime gives zero, so that the token is not reused.
    Duration::try_from_secs_f64(lifetime * RENEW_AFTER).unwrap_or_default()
}

fn lifetime_seconds(token: &Value) -> Option<f64> {
    let issued_at = UtcTime::parse(string_at(token, "/token/issued_at")?).ok()?;
    let expires_at = UtcTime::parse(string_at(token, "/token/expires_at")?).ok()?;
    Some(expires_at.seconds_since(issued_at))
}

fn string_at<'a>(token: &'a Value, pointer: &str) -> Option<&'a str> {
    token.pointer(pointer)?.as_str()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_uses_a_password_or_an_application_credential() {
        let login = |settings: &CredentialSettings| Credentials::from(settings).login_body();
        let mut credentials = CredentialSettings {
            password: Secret::new("s"),
            project_domain_name: Some("d".to_owned()),
            ..CredentialSettings::default()
        };
        let user = json!({"name": "ceilometer", "password": "s", "domain": {"id": "default"}});
        let project = json!({"name": "service", "domain": {"name": "d"}});
        let identity = json!({"methods": ["password"], "password": {"user": user}});
        let expected = json!({"auth": {"identity": identity, "scope": {"project": project}}});
        assert_eq!(login(&credentials), expected);
        credentials.application_credential_id = Some("i".to_owned());
        let identity = json!({
            "methods": ["application_credential"],
            "application_credential": {"id": "i", "secret": ""},
        });
        assert_eq!(login(&credentials), json!({"auth": {"identity": identity}}));
    }

    #[test]
    fn a_token_is_renewed_before_it_expires() {
        let seconds = |expires_at| {
            let token =
                json!({"issued_at": "2001-01-01T00:00:00.000000Z", "expires_at": expires_at});
            usable_for(&json!({"token": token})).as_secs()
        };
        assert_eq!(seconds("2001-01-01T01:00:00.000000Z"), 2700);
        assert_eq!(seconds("2000-01-01T00:00:00.000000Z"), 0);
        assert_eq!(seconds("soon"), 450);
    }
}

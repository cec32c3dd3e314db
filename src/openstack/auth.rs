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
        let reference = |name: &str, domain: &Option<String>, domain_id: &str| Reference::Name {
            name: name.to_owned(),
            domain: match domain {
                Some(domain) => Named::Name(domain.clone()),
                None => Named::Id(domain_id.to_owned()),
            },
        };
        Credentials::Password {
            user: reference(
                &settings.username,
                &settings.user_domain_name,
                &settings.user_domain_id,
            ),
            password: settings.password.clone(),
            project: reference(
                &settings.project_name,
                &settings.project_domain_name,
                &settings.project_domain_id,
            ),
        }
    }
}

impl Credentials {
    /// The body of `POST /v3/auth/tokens`.
    pub(super) fn request(&self) -> Value {
        // Keystone expects the method's name twice: `{"methods": ["password"], "password": {…}}`.
        let identity = |method: &str, fields: Value| json!({"methods": [method], method: fields});
        let application =
            |fields| json!({"auth": {"identity": identity("application_credential", fields)}});
        match self {
            Credentials::Password {
                user,
                password,
                project,
            } => {
                let mut user = user.to_json();
                if let Some(fields) = user.as_object_mut() {
                    fields.insert("password".to_owned(), json!(password.expose()));
                }
                let identity = identity("password", json!({"user": user}));
                json!({"auth": {"identity": identity, "scope": {"project": project.to_json()}}})
            }
            Credentials::Application { id, secret } => {
                application(json!({"id": id, "secret": secret.expose()}))
            }
            Credentials::NamedApplication { name, user, secret } => application(
                json!({"name": name, "user": user.to_json(), "secret": secret.expose()}),
            ),
        }
    }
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

pub(super) fn project(token: &Value) -> Option<Project> {
    let field = |path| Some(token.pointer(path)?.as_str()?.to_owned());
    Some(Project {
        id: field("/token/project/id")?,
        name: field("/token/project/name")?,
    })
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
    let time = |path| UtcTime::parse(token.pointer(path)?.as_str()?).ok();
    let lifetime = if let Some(issued_at) = time("/token/issued_at")
        && let Some(expires_at) = time("/token/expires_at")
    {
        expires_at.seconds_since(issued_at)
    } else {
        ASSUMED_LIFETIME_SECONDS
    };
    // A negative lifetime gives zero, so that the token is not reused.
    Duration::try_from_secs_f64(lifetime * RENEW_AFTER).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_uses_a_password_or_an_application_credential() {
        let login = |settings: &CredentialSettings| Credentials::from(settings).request();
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

//! Turns one cloud's keys into the client's settings.
//!
//! A cloud is one entry of `clouds.yaml`, the file in which OpenStack's clients keep their credentials, or the `OS_`
//! variables of an `openrc` shell script. Both are first reduced to a flat map with the keys of `clouds.yaml`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use ha_config::nearest::nearest;
use ha_model::Secret;
use ha_support::log::Chain;

use crate::auth::{Credentials, Named, Reference};
use crate::catalog::Endpoint;
use crate::client::Settings;
use crate::http::parse_url;
use crate::tls::{self, TlsFiles};

/// The keys that the decider reads, either directly in a cloud's entry or in its `auth` section.
const USED_KEYS: &[&str] = &[
    "auth_type",
    "auth_url",
    "username",
    "user_id",
    "password",
    "user_domain_id",
    "user_domain_name",
    "project_id",
    "project_name",
    "tenant_id",
    "tenant_name",
    "project_domain_id",
    "project_domain_name",
    "domain_id",
    "domain_name",
    "default_domain",
    "application_credential_id",
    "application_credential_name",
    "application_credential_secret",
    "region_name",
    "compute_region_name",
    "interface",
    "compute_interface",
    "endpoint_type",
    "compute_endpoint_override",
    "compute_endpoint_type",
    "cacert",
    "cert",
    "key",
    "verify",
    "insecure",
    "profile",
];

/// Keys that openstacksdk or its clients recognize but the decider does not need. They are ignored without a warning.
const IGNORED_KEYS: &[&str] = &[
    "cloud",
    "cloudname",
    "name",
    "description",
    "default_interface",
    "default_domain_id",
    "default_domain_name",
    "api_timeout",
    "timeout",
    "no_cache",
    "networks",
    "external_network",
    "internal_network",
    "floating_ip_source",
    "secgroup_source",
    "image_format",
    "image_api_use_tasks",
    "disable_vendor_agent",
    "force_ipv4",
    "requires_floating_ip",
    "system_scope",
    "status",
    "message",
    "log_file",
    "log_level",
    "operation_log",
    "metrics",
    "cache",
    "timing",
    "split_loggers",
    "vendor_hook",
    "private",
    "auth_version",
    "auth_plugin",
    "auth_strategy",
    "collect_timing",
    "volume_type",
];

/// The suffixes of service-specific keys, such as `volume_api_version`. These are also ignored without a warning.
const SERVICE_SUFFIXES: &[&str] = &[
    "_api_version",
    "_endpoint",
    "_endpoint_override",
    "_endpoint_type",
    "_interface",
    "_service_type",
    "_service_name",
    "_region_name",
    "_default_microversion",
    "_retries",
    "_retry_delay",
    "rate_limit",
    "concurrency",
];

/// A cloud's non-empty values, exactly as written: the password `007` is not a number.
#[derive(Default, Clone)]
pub(super) struct Cloud {
    values: BTreeMap<String, String>,
    pub(super) regions: Vec<Region>,
    unknown_keys: BTreeSet<String>,
    /// Whether the keys are an `openrc` file's variables, which messages then name.
    is_openrc: bool,
}

/// A region of a cloud, with the values that apply only there.
#[derive(Default, Clone)]
pub(super) struct Region {
    pub(super) name: String,
    pub(super) values: Cloud,
}

impl Cloud {
    pub(super) fn for_openrc() -> Self {
        Cloud {
            is_openrc: true,
            ..Cloud::default()
        }
    }

    /// Returns a key as it is written in the cloud's file. For example, `auth.username` is `OS_USERNAME` in an `openrc`
    /// file.
    fn spell_key(&self, key: &str) -> String {
        if self.is_openrc {
            format!(
                "OS_{}",
                key.trim_start_matches("auth.").to_ascii_uppercase()
            )
        } else {
            key.to_owned()
        }
    }

    /// Whether the decider uses this key.
    pub(super) fn is_used_key(key: &str) -> bool {
        USED_KEYS.contains(&key)
    }

    /// Stores a value, unless it is empty or the decider does not use its key.
    pub(super) fn set(&mut self, key: String, value: Option<String>) {
        if !Cloud::is_used_key(&key) {
            self.record_if_unknown(key);
            return;
        }
        if let Some(value) = value
            && !value.is_empty()
        {
            self.values.insert(key, value);
        }
    }

    /// Remembers a key for a warning, unless the decider or OpenStack's clients know it.
    pub(super) fn record_if_unknown(&mut self, key: String) {
        let is_known = Cloud::is_used_key(&key)
            || IGNORED_KEYS.contains(&key.as_str())
            || SERVICE_SUFFIXES.iter().any(|suffix| key.ends_with(*suffix));
        if !is_known {
            self.unknown_keys.insert(key);
        }
    }

    /// Merges the keys of `other`, which take precedence.
    pub(super) fn merge(&mut self, other: Cloud) {
        self.is_openrc |= other.is_openrc;
        self.values.extend(other.values);
        self.unknown_keys.extend(other.unknown_keys);
        if !other.regions.is_empty() {
            self.regions = other.regions;
        }
    }

    /// Applies the settings of the region named by `region_name`. If `region_name` is not set, the first region is
    /// used.
    pub(super) fn apply_region(&mut self) {
        let wanted = self.get("region_name");
        let mut regions = std::mem::take(&mut self.regions).into_iter();
        let region = match wanted {
            Some(wanted) => regions.find(|region| region.name == wanted),
            None => regions.next(),
        };
        if let Some(Region { name, values }) = region {
            self.merge(values);
            self.set("region_name".to_owned(), Some(name));
        }
    }

    /// Returns one warning for each unknown key.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.unknown_keys
            .iter()
            .map(|key| self.unknown_key_warning(key))
    }

    fn unknown_key_warning(&self, key: &str) -> String {
        let written = self.spell_key(key);
        if let Some(suggestion) = self.suggest_key(key) {
            return format!("ignoring the unknown key {written:?}; did you mean {suggestion}?");
        }
        // A typo can cause a password to be parsed as a key, so only a key that looks like a word is quoted.
        let looks_like_word = key.len() <= 64
            && key
                .bytes()
                .all(|byte| byte.is_ascii_alphabetic() || byte == b'_');
        if looks_like_word {
            format!("ignoring the unknown key {written:?}")
        } else {
            "ignoring an unknown key".to_owned()
        }
    }

    /// Returns the known key that a misspelt one resembles, if there is one.
    fn suggest_key(&self, misspelt: &str) -> Option<String> {
        let mut known = USED_KEYS.to_vec();
        // Only YAML files have these sections.
        if !self.is_openrc {
            known.extend(["auth", "regions"]);
        }
        let suggestion = nearest(misspelt, known.iter().copied())?;
        Some(self.spell_key(suggestion))
    }

    pub(super) fn get(&self, key: &str) -> Option<String> {
        self.values.get(key).cloned()
    }

    /// The value of the first of these keys that is set.
    pub(super) fn first_of(&self, keys: &[&str]) -> Option<String> {
        keys.iter().find_map(|key| self.get(key))
    }

    /// Returns the value of a key of the `auth` section, or an error that names the missing key.
    fn require(&self, key: &str) -> Result<String, String> {
        let missing = || format!("{} is missing", self.spell_key(&format!("auth.{key}")));
        self.get(key).ok_or_else(missing)
    }

    /// Builds the client's settings. Relative paths of TLS files are resolved against `directory`.
    pub(super) fn settings(&self, directory: &Path) -> Result<Settings, String> {
        let region = self.get("region_name").unwrap_or_default();
        let auth_url = self.require("auth_url")?.replace("{region_name}", &region);
        // The URL is parsed here only to report a mistake at startup.
        let url_option = if self.is_openrc {
            "OS_AUTH_URL"
        } else {
            "auth_url"
        };
        parse_url(&auth_url, url_option).map_err(|error| error.to_string())?;
        Ok(Settings {
            auth_url,
            credentials: self.parse_credentials()?,
            endpoint: self.parse_endpoint()?,
            tls: self.parse_tls_files(directory)?,
        })
    }

    /// Reads the credentials that `auth_type` selects. Without `auth_type`, an application credential is used if one is
    /// named, and a password otherwise.
    fn parse_credentials(&self) -> Result<Credentials, String> {
        let application = ["application_credential_id", "application_credential_name"];
        match self.get("auth_type").as_deref() {
            Some("v3applicationcredential") => self.parse_application_credential(),
            None if self.first_of(&application).is_some() => self.parse_application_credential(),
            None | Some("password" | "v3password") => Ok(Credentials::Password {
                user: self.parse_user()?,
                password: Secret::new(self.require("password")?),
                project: self.parse_project()?,
            }),
            Some(other) => Err(format!(
                "{} {other:?} is not supported; use password or v3applicationcredential",
                self.spell_key("auth_type")
            )),
        }
    }

    fn parse_application_credential(&self) -> Result<Credentials, String> {
        let secret = Secret::new(self.require("application_credential_secret")?);
        // A name needs its user, so it is used only if there is no ID.
        if self.get("application_credential_id").is_none()
            && let Some(name) = self.get("application_credential_name")
        {
            let user = self.parse_user()?;
            return Ok(Credentials::NamedApplication { name, user, secret });
        }
        let id = self.require("application_credential_id")?;
        Ok(Credentials::Application { id, secret })
    }

    fn parse_user(&self) -> Result<Reference, String> {
        if let Some(id) = self.get("user_id") {
            return Ok(Reference::Id(id));
        }
        let name = self.require("username")?;
        let domain = self.parse_domain("user");
        Ok(Reference::Name { name, domain })
    }

    fn parse_project(&self) -> Result<Reference, String> {
        if let Some(id) = self.first_of(&["project_id", "tenant_id"]) {
            return Ok(Reference::Id(id));
        }
        let name = self.first_of(&["project_name", "tenant_name"]);
        let key = self.spell_key("auth.project_name");
        let name = name.ok_or_else(|| format!("{key} is missing; Nova needs a project scope"))?;
        let domain = self.parse_domain("project");
        Ok(Reference::Name { name, domain })
    }

    /// Reads the domain of `owner`, which is `user` or `project`. A specific key, such as `user_domain_id`, takes
    /// precedence over the shared keys `domain_id` and `domain_name`.
    fn parse_domain(&self, owner: &str) -> Named {
        let specific = self.domain_from_keys(
            &format!("{owner}_domain_id"),
            &format!("{owner}_domain_name"),
        );
        let shared = self.domain_from_keys("domain_id", "domain_name");
        if let Some(domain) = specific.or(shared) {
            return domain;
        }
        let default = self.get("default_domain");
        Named::Id(default.unwrap_or_else(|| "default".to_owned()))
    }

    /// Reads a domain's ID, or else its name.
    fn domain_from_keys(&self, id_key: &str, name_key: &str) -> Option<Named> {
        match self.get(id_key) {
            Some(id) => Some(Named::Id(id)),
            None => self.get(name_key).map(Named::Name),
        }
    }

    fn parse_endpoint(&self) -> Result<Endpoint, String> {
        let url = self.get("compute_endpoint_override");
        let url_option = if self.is_openrc {
            "OS_COMPUTE_ENDPOINT_OVERRIDE"
        } else {
            "compute_endpoint_override"
        };
        if let Some(url) = &url {
            parse_url(url, url_option).map_err(|error| error.to_string())?;
        }
        let interface = self.first_of(&[
            "compute_interface",
            "compute_endpoint_type",
            "interface",
            "endpoint_type",
        ]);
        Ok(Endpoint {
            service: "compute",
            version: "v2.1",
            interface: interface.unwrap_or_else(|| "public".to_owned()),
            region: self.first_of(&["compute_region_name", "region_name"]),
            url,
            url_option,
        })
    }

    /// Returns the TLS file paths. The files are also checked, so that a wrong path is reported at startup.
    fn parse_tls_files(&self, directory: &Path) -> Result<TlsFiles, String> {
        if self.disables_verification() {
            return Err(format!(
                "certificate verification cannot be disabled; set {} instead",
                self.spell_key("cacert")
            ));
        }
        let identity = match self.get("cert") {
            Some(certificate) => {
                // Without `key`, the certificate file also holds the key.
                let key = self.get("key").unwrap_or_else(|| certificate.clone());
                Some((
                    resolve_path(directory, &certificate),
                    resolve_path(directory, &key),
                ))
            }
            None => None,
        };
        let files = TlsFiles {
            ca: self
                .get("cacert")
                .map(|name| resolve_path(directory, &name)),
            identity,
        };
        if files.ca.is_some() || files.identity.is_some() {
            tls::config(Some(&files)).map_err(|error| Chain(&error).to_string())?;
        }
        Ok(files)
    }

    /// Whether the cloud asks to skip the verification of server certificates.
    fn disables_verification(&self) -> bool {
        let verify = self.get("verify").unwrap_or_default().to_ascii_lowercase();
        let insecure = self
            .get("insecure")
            .unwrap_or_default()
            .to_ascii_lowercase();
        matches!(verify.as_str(), "false" | "no" | "off")
            || matches!(insecure.as_str(), "true" | "yes" | "on")
    }
}

/// Resolves a path relative to the configuration file's directory. A path that starts with `~/` is relative to the
/// user's home directory.
fn resolve_path(directory: &Path, name: &str) -> PathBuf {
    if let Some(rest) = name.strip_prefix("~/")
        && let Some(home) = std::env::home_dir()
    {
        return home.join(rest);
    }
    directory.join(name)
}

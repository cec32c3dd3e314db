//! Turns one cloud's keys into the client's settings.
//!
//! A cloud is one entry of `clouds.yaml`, the file in which OpenStack's clients keep their credentials, or the `OS_`
//! variables of an `openrc` shell script. Both are first reduced to a flat map with the keys of `clouds.yaml`. The key
//! lists in this file are separated by spaces.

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
const KEYS: &str = "auth_type auth_url username user_id password user_domain_id user_domain_name \
    project_id project_name tenant_id tenant_name project_domain_id project_domain_name domain_id domain_name \
    default_domain application_credential_id application_credential_name application_credential_secret \
    region_name compute_region_name interface compute_interface endpoint_type compute_endpoint_override \
    compute_endpoint_type cacert cert key verify insecure profile";

/// Keys that openstacksdk or its clients recognize but the decider does not need. They are ignored without a warning.
const UNUSED_KEYS: &str = "cloud cloudname name description default_interface default_domain_id default_domain_name \
    api_timeout timeout no_cache networks external_network internal_network floating_ip_source secgroup_source \
    image_format image_api_use_tasks disable_vendor_agent force_ipv4 requires_floating_ip system_scope status message \
    log_file log_level operation_log metrics cache timing split_loggers vendor_hook private auth_version auth_plugin \
    auth_strategy collect_timing volume_type";

/// The suffixes of service-specific keys.
const SERVICE_SUFFIXES: &str = "_api_version _endpoint _endpoint_override _endpoint_type _interface _service_type \
    _service_name _region_name _default_microversion _retries _retry_delay rate_limit concurrency";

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
    pub(super) fn of_openrc() -> Self {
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
    pub(super) fn reads(key: &str) -> bool {
        KEYS.split(' ').any(|known| known == key)
    }

    /// Stores the value of a key that the decider reads. Any other key's value is ignored, and the key is remembered
    /// for a warning unless OpenStack's clients know it.
    pub(super) fn set(&mut self, key: String, value: Option<String>) {
        if Cloud::reads(&key) {
            if let Some(value) = value
                && !value.is_empty()
            {
                self.values.insert(key, value);
            }
            return;
        }
        let is_of_a_service = SERVICE_SUFFIXES
            .split(' ')
            .any(|suffix| key.ends_with(suffix));
        let is_unused = UNUSED_KEYS.split(' ').any(|known| known == key);
        if !is_of_a_service && !is_unused {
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
    pub(super) fn enter_region(&mut self) {
        let wanted = self.get(&["region_name"]);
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

    /// Returns one warning for each unknown key. A key is quoted only if it looks like a word, because a typo can cause
    /// a password to be parsed as a key.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.unknown_keys
            .iter()
            .map(|key| self.unknown_key_warning(key))
    }

    fn unknown_key_warning(&self, key: &str) -> String {
        let looks_like_word = key.len() <= 64
            && key
                .bytes()
                .all(|byte| byte.is_ascii_alphabetic() || byte == b'_');
        // An openrc file has no sections to suggest.
        let sections: &[&str] = if self.is_openrc {
            &[]
        } else {
            &["auth", "regions"]
        };
        let meant = nearest(key, KEYS.split(' ').chain(sections.iter().copied()));
        let key = self.spell_key(key);
        match meant.map(|meant| self.spell_key(meant)) {
            Some(meant) => format!("ignoring the unknown key {key:?}; did you mean {meant}?"),
            None if looks_like_word => format!("ignoring the unknown key {key:?}"),
            None => "ignoring an unknown key".to_owned(),
        }
    }

    /// The value of the first of these keys that is set.
    pub(super) fn get(&self, keys: &[&str]) -> Option<String> {
        keys.iter().find_map(|key| self.values.get(*key)).cloned()
    }

    /// Returns the value of a key of the `auth` section, or an error that names the missing key.
    fn require(&self, key: &str) -> Result<String, String> {
        let missing = || format!("{} is missing", self.spell_key(&format!("auth.{key}")));
        self.get(&[key]).ok_or_else(missing)
    }

    /// Builds the client's settings. Relative paths of TLS files are resolved against `directory`.
    pub(super) fn settings(&self, directory: &Path) -> Result<Settings, String> {
        let region = self.get(&["region_name"]).unwrap_or_default();
        let auth_url = self.require("auth_url")?.replace("{region_name}", &region);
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
            tls: self.check_tls_files(directory)?,
        })
    }

    /// Reads the credentials that `auth_type` selects. Without `auth_type`, an application credential is used if one is
    /// named, and a password otherwise.
    fn parse_credentials(&self) -> Result<Credentials, String> {
        let application = ["application_credential_id", "application_credential_name"];
        match self.get(&["auth_type"]).as_deref() {
            Some("v3applicationcredential") => self.parse_application_credential(),
            None if self.get(&application).is_some() => self.parse_application_credential(),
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
        if self.get(&["application_credential_id"]).is_none()
            && let Some(name) = self.get(&["application_credential_name"])
        {
            let user = self.parse_user()?;
            return Ok(Credentials::NamedApplication { name, user, secret });
        }
        let id = self.require("application_credential_id")?;
        Ok(Credentials::Application { id, secret })
    }

    fn parse_user(&self) -> Result<Reference, String> {
        if let Some(id) = self.get(&["user_id"]) {
            return Ok(Reference::Id(id));
        }
        let name = self.require("username")?;
        let domain = self.parse_domain("user");
        Ok(Reference::Name { name, domain })
    }

    fn parse_project(&self) -> Result<Reference, String> {
        if let Some(id) = self.get(&["project_id", "tenant_id"]) {
            return Ok(Reference::Id(id));
        }
        let name = self.get(&["project_name", "tenant_name"]);
        let key = self.spell_key("auth.project_name");
        let name = name.ok_or_else(|| format!("{key} is missing; Nova needs a project scope"))?;
        let domain = self.parse_domain("project");
        Ok(Reference::Name { name, domain })
    }

    /// Reads the domain of `owner`, which is `user` or `project`. A specific key, such as `user_domain_id`, takes
    /// precedence over the shared keys `domain_id` and `domain_name`.
    fn parse_domain(&self, owner: &str) -> Named {
        for prefix in [format!("{owner}_"), String::new()] {
            if let Some(id) = self.get(&[&format!("{prefix}domain_id")]) {
                return Named::Id(id);
            }
            if let Some(name) = self.get(&[&format!("{prefix}domain_name")]) {
                return Named::Name(name);
            }
        }
        let default = self.get(&["default_domain"]);
        Named::Id(default.unwrap_or_else(|| "default".to_owned()))
    }

    fn parse_endpoint(&self) -> Result<Endpoint, String> {
        let url = self.get(&["compute_endpoint_override"]);
        let url_option = if self.is_openrc {
            "OS_COMPUTE_ENDPOINT_OVERRIDE"
        } else {
            "compute_endpoint_override"
        };
        if let Some(url) = &url {
            parse_url(url, url_option).map_err(|error| error.to_string())?;
        }
        let interface = self.get(&[
            "compute_interface",
            "compute_endpoint_type",
            "interface",
            "endpoint_type",
        ]);
        Ok(Endpoint {
            service: "compute",
            version: "v2.1",
            interface: interface.unwrap_or_else(|| "public".to_owned()),
            region: self.get(&["compute_region_name", "region_name"]),
            url,
            url_option,
        })
    }

    /// Returns the TLS file paths. The files are also checked, so that a wrong path is reported at startup.
    fn check_tls_files(&self, directory: &Path) -> Result<TlsFiles, String> {
        let is_one_of = |key, words: [&str; 3]| {
            let value = self.get(&[key]).unwrap_or_default();
            words.contains(&value.to_ascii_lowercase().as_str())
        };
        if is_one_of("verify", ["false", "no", "off"])
            || is_one_of("insecure", ["true", "yes", "on"])
        {
            return Err(format!(
                "certificate verification cannot be disabled; set {} instead",
                self.spell_key("cacert")
            ));
        }
        let file = |keys: &[&str]| self.get(keys).map(|name| resolve_path(directory, &name));
        let files = TlsFiles {
            ca: file(&["cacert"]),
            // Without `key`, the certificate file also holds the key.
            identity: file(&["cert"]).zip(file(&["key", "cert"])),
        };
        if files != TlsFiles::default() {
            tls::config(Some(&files)).map_err(|error| Chain(&error).to_string())?;
        }
        Ok(files)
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

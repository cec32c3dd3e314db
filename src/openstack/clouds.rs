//! Reads one cloud's settings from `clouds.yaml` and `secure.yaml`, as openstacksdk defines them.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde::de::{Deserializer, IgnoredAny, MapAccess, Visitor};

use super::auth::{Credentials, Named, Reference};
use super::catalog::Endpoint;
use super::client::Settings;
use super::http::parse_url;
use super::tls::{self, TlsFiles};
use crate::log::Chain;
use crate::model::Secret;

/// The largest file. One cloud takes a few hundred bytes.
const FILE_BYTES_MAX: usize = 1 << 20;

/// The deepest nesting, which keeps the parser's stack small. Real files have six levels.
const DEPTH_MAX: usize = 16;

/// How many cloud names an error lists.
const LISTED_MAX: usize = 12;

const READ_BY_OTHERS: u32 = 0o004;

const SECRETS: [&str; 2] = ["password", "application_credential_secret"];

/// The keys that are read, in a cloud or its `auth`. Others are ignored.
const KEYS: &str = "auth_type auth_url username user_id password user_domain_id user_domain_name \
    project_id project_name tenant_id tenant_name project_domain_id project_domain_name domain_id domain_name \
    default_domain application_credential_id application_credential_name application_credential_secret \
    region_name compute_region_name interface compute_interface endpoint_type compute_endpoint_override \
    cacert cert key verify insecure";

/// Why a cloud's settings cannot be used. It never quotes a secret.
#[derive(Debug, thiserror::Error)]
#[error("{}: {problem}", .path.display())]
pub struct CloudsError {
    path: PathBuf,
    problem: String,
}

pub(super) fn load(path: &Path, name: Option<&str>) -> Result<Settings, CloudsError> {
    let error = |path: &Path, problem| CloudsError {
        path: path.to_owned(),
        problem,
    };
    let mut clouds = read(path).map_err(|problem| error(path, problem))?;
    let secure = path.with_file_name("secure.yaml");
    if secure != path && secure.exists() {
        for (name, cloud) in read(&secure).map_err(|problem| error(&secure, problem))? {
            clouds.entry(name).or_default().0.extend(cloud.0);
        }
    }
    let (name, cloud) = select(&clouds, name).map_err(|problem| error(path, problem))?;
    let settings = cloud.settings(path.parent().unwrap_or(path));
    settings.map_err(|problem| error(path, format!("cloud {name:?}: {problem}")))
}

fn read(path: &Path) -> Result<BTreeMap<String, Cloud>, String> {
    let mut bytes = Vec::new();
    let mut reading = || -> io::Result<u32> {
        let file = File::open(path)?;
        let mode = file.metadata()?.permissions().mode();
        let mut file = file.take(FILE_BYTES_MAX as u64 + 1);
        file.read_to_end(&mut bytes).map(|_| mode)
    };
    let mode = reading().map_err(|error| format!("cannot read the file: {error}"))?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err("the file exceeds 1 MiB".to_owned());
    }
    let text = str::from_utf8(&bytes).ok().filter(|it| !it.contains('\0'));
    let clouds = parse(text.ok_or("the file is not UTF-8 text")?)?;
    let has_secret = clouds.values().any(|cloud| cloud.get(&SECRETS).is_some());
    if has_secret && mode & READ_BY_OTHERS != 0 {
        return Err(
            "the file contains a secret and all users can read it; run chmod o-r".to_owned(),
        );
    }
    Ok(clouds)
}

fn parse(text: &str) -> Result<BTreeMap<String, Cloud>, String> {
    #[derive(Deserialize)]
    struct Document {
        clouds: Option<BTreeMap<String, Cloud>>,
    }
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! { max_depth: DEPTH_MAX, max_documents: 1 },
        with_snippet: false,
    };
    match serde_saphyr::from_str_with_options::<Option<Document>>(text, options) {
        Ok(document) => Ok(document.and_then(|it| it.clouds).unwrap_or_default()),
        // The parser's own message may quote a password.
        Err(error) => {
            let place = error.location().map_or(String::new(), |at| {
                format!(" at line {}, column {}", at.line(), at.column())
            });
            Err(format!(
                "invalid YAML or structure{place}; indent with spaces, give each key once, \
                 and quote values with special characters"
            ))
        }
    }
}

fn select<'a>(
    clouds: &'a BTreeMap<String, Cloud>,
    name: Option<&str>,
) -> Result<(&'a String, &'a Cloud), String> {
    let names = Vec::from_iter(clouds.keys().take(LISTED_MAX));
    match (name, clouds.first_key_value()) {
        (_, None) => Err("no cloud is defined under the key \"clouds\"".to_owned()),
        (None, Some(only)) if clouds.len() == 1 => Ok(only),
        (None, _) => Err(format!("several clouds are defined; name one of {names:?}")),
        (Some(name), _) => (clouds.get_key_value(name))
            .ok_or_else(|| format!("cloud {name:?} is not defined; the file has {names:?}")),
    }
}

/// A cloud's non-empty values, exactly as written: the password `007` is not a number.
#[derive(Default)]
struct Cloud(BTreeMap<String, String>);

impl Cloud {
    /// The value of the first of these keys that is set.
    fn get(&self, keys: &[&str]) -> Option<String> {
        keys.iter().find_map(|key| self.0.get(*key)).cloned()
    }

    fn require(&self, key: &str) -> Result<String, String> {
        let missing = || format!("auth.{key} is missing");
        self.get(&[key]).ok_or_else(missing)
    }

    fn settings(&self, directory: &Path) -> Result<Settings, String> {
        let auth_url = self.require("auth_url")?;
        parse_url(&auth_url, "auth_url").map_err(|error| error.to_string())?;
        Ok(Settings {
            auth_url,
            credentials: self.credentials()?,
            endpoint: self.endpoint()?,
            tls: self.tls(directory)?,
        })
    }

    fn credentials(&self) -> Result<Credentials, String> {
        let application = ["application_credential_id", "application_credential_name"];
        match self.get(&["auth_type"]).as_deref() {
            Some("v3applicationcredential") => self.application_credential(),
            None if self.get(&application).is_some() => self.application_credential(),
            None | Some("password" | "v3password") => Ok(Credentials::Password {
                user: self.user()?,
                password: Secret::new(self.require("password")?),
                project: self.project()?,
            }),
            Some(other) => Err(format!(
                "auth_type {other:?} is not supported; use password or v3applicationcredential"
            )),
        }
    }

    fn application_credential(&self) -> Result<Credentials, String> {
        let secret = Secret::new(self.require("application_credential_secret")?);
        let id = self.require("application_credential_id");
        match (id, self.get(&["application_credential_name"])) {
            (Err(_), Some(name)) => {
                let user = self.user()?;
                Ok(Credentials::NamedApplication { name, user, secret })
            }
            (id, _) => Ok(Credentials::Application { id: id?, secret }),
        }
    }

    fn user(&self) -> Result<Reference, String> {
        if let Some(id) = self.get(&["user_id"]) {
            return Ok(Reference::Id(id));
        }
        let (name, domain) = (self.require("username")?, self.domain("user"));
        Ok(Reference::Name { name, domain })
    }

    fn project(&self) -> Result<Reference, String> {
        if let Some(id) = self.get(&["project_id", "tenant_id"]) {
            return Ok(Reference::Id(id));
        }
        let name = self.get(&["project_name", "tenant_name"]);
        let name = name.ok_or("auth.project_name is missing; Nova needs a project scope")?;
        let domain = self.domain("project");
        Ok(Reference::Name { name, domain })
    }

    fn domain(&self, owner: &str) -> Named {
        let with_prefix = |prefix: &str| {
            let id = self.get(&[&format!("{prefix}domain_id")]).map(Named::Id);
            id.or_else(|| {
                self.get(&[&format!("{prefix}domain_name")])
                    .map(Named::Name)
            })
        };
        let default = self.get(&["default_domain"]);
        let domain = with_prefix(&format!("{owner}_")).or_else(|| with_prefix(""));
        domain.unwrap_or_else(|| Named::Id(default.unwrap_or_else(|| "default".to_owned())))
    }

    fn endpoint(&self) -> Result<Endpoint, String> {
        let url_option = "compute_endpoint_override";
        let url = self.get(&[url_option]);
        if let Some(url) = &url {
            parse_url(url, url_option).map_err(|error| error.to_string())?;
        }
        let interface = self.get(&["compute_interface", "interface", "endpoint_type"]);
        Ok(Endpoint {
            service: "compute",
            version: "v2.1",
            interface: interface.unwrap_or_else(|| "public".to_owned()),
            region: self.get(&["compute_region_name", "region_name"]),
            url,
            url_option,
        })
    }

    /// Also checks the files, so that a wrong path is reported at startup.
    fn tls(&self, directory: &Path) -> Result<TlsFiles, String> {
        let is = |key, words: [&str; 3]| {
            let value = self.get(&[key]).unwrap_or_default();
            words.contains(&value.to_ascii_lowercase().as_str())
        };
        if is("verify", ["false", "no", "off"]) || is("insecure", ["true", "yes", "on"]) {
            return Err(
                "certificate verification cannot be disabled; set cacert instead".to_owned(),
            );
        }
        let file = |keys: &[&str]| self.get(keys).map(|name| directory.join(name));
        let files = TlsFiles {
            ca: file(&["cacert"]),
            identity: file(&["cert"]).zip(file(&["key", "cert"])),
        };
        if files != TlsFiles::default() {
            tls::config(Some(&files)).map_err(|error| Chain(&error).to_string())?;
        }
        Ok(files)
    }
}

impl<'de> Deserialize<'de> for Cloud {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Cloud::default())
    }
}

impl<'de> Visitor<'de> for Cloud {
    type Value = Cloud;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Cloud, A::Error> {
        let mut auth = None;
        while let Some(key) = map.next_key::<String>()? {
            let key = key.replace('-', "_");
            if key == "auth" {
                auth = map.next_value::<Option<Cloud>>()?;
            } else if KEYS.split(' ').any(|known| known == key) {
                let value = map.next_value::<Option<String>>()?;
                let value = value.filter(|value| !value.is_empty());
                self.0.extend(value.map(|value| (key, value)));
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        self.0.extend(auth.unwrap_or_default().0);
        Ok(self)
    }
}

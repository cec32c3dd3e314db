//! Explains why libvirt refused a connection: polkit, SASL or an unusable auth file.
//!
//! libvirt's error codes don't distinguish these cases (an unreachable polkit is an "internal error"), so they are
//! recognised by message. The messages are untranslated because the agent never calls `setlocale`.

use std::fs::File;
use std::io::Read;

use percent_encoding::percent_decode_str;

/// The auth file that libvirt falls back to.
const DEFAULT_AUTH_FILE: &str = "/etc/libvirt/auth.conf";

/// A connection failure caused by authentication or authorization, not by the health of libvirtd.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AccessProblem {
    #[error("libvirtd guards its socket with polkit, which did not authorize this user")]
    Polkit,
    #[error("libvirtd requires a SASL mechanism that is not available on this host")]
    NoMechanism,
    #[error("libvirtd requires SASL, but no credentials for it were found in {0}")]
    NoCredentials(String),
    #[error("libvirtd rejected the SASL credentials in {0}")]
    Rejected(String),
    #[error("failed to read the libvirt auth file {path}: {cause}")]
    AuthFile { path: String, cause: String },
}

impl AccessProblem {
    /// Classifies libvirt's `message` about a failed connection to `uri`. May read the auth file.
    pub(crate) fn diagnose(uri: &str, message: &str) -> Option<Self> {
        let mentions_any = |fragments: &[&str]| fragments.iter().any(|text| message.contains(text));
        let path = auth_file(uri);
        if mentions_any(&["polkit", "PolicyKit", "org.libvirt.unix.", "system bus"]) {
            Some(Self::Polkit)
        } else if mentions_any(&["no mechanism available"]) {
            Some(Self::NoMechanism)
        } else if mentions_any(&["No authentication callback", "All-whitespace username"]) {
            Some(Self::NoCredentials(path))
        } else if mentions_any(&["authentication failed: authentication failed"]) {
            Some(Self::Rejected(path))
        } else if mentions_any(&["the cause is unknown", &format!("'{path}'")]) {
            // libvirt reports no specific error when it cannot load the auth file.
            Self::diagnose_auth_file(uri, path)
        } else {
            None
        }
    }

    /// Reads the auth file at `path` to find out why libvirt could not load it. Returns `None` if it is not the cause.
    fn diagnose_auth_file(uri: &str, path: String) -> Option<Self> {
        let is_default_file = path == DEFAULT_AUTH_FILE && !uri.contains("authfile=");
        let cause = match has_byte_order_mark(&path) {
            Ok(true) => "it starts with a byte order mark".to_owned(),
            // The file is readable, so libvirt must have rejected its contents.
            Ok(false) => "invalid syntax".to_owned(),
            // libvirt skips the default file if it cannot read it.
            Err(_) if is_default_file => return None,
            Err(error) => error.to_string(),
        };
        Some(Self::AuthFile { path, cause })
    }

    /// Returns the remedy to show to the operator.
    pub(crate) fn advice(&self) -> &'static str {
        match self {
            Self::Polkit => {
                "enable ceilometer-ha-libvirt.socket and set `[compute] libvirt_uri = \
                 qemu+unix:///system?socket=/run/ceilometer-ha-libvirt.sock`, or set `auth_unix_ro = \"none\"` in \
                 libvirtd.conf and restart libvirtd (docs/guide/install.md)"
            }
            Self::NoMechanism => {
                "install the SASL plug-ins (`libsasl2-modules`; on RHEL `cyrus-sasl-md5` and \
                 `cyrus-sasl-scram`) and restart the agent"
            }
            Self::NoCredentials(_) => {
                "copy nova-compute's libvirt auth.conf to a file that the agent's user can read, and add \
                 `?authfile=FILE` to `[compute] libvirt_uri` (docs/guide/install.md)"
            }
            Self::Rejected(_) => {
                "correct `authname` and `password` in that file (kolla-ansible: `libvirt_sasl_authname` and \
                 `libvirt_sasl_password`); quotes, trailing spaces and comments count as part of the value"
            }
            Self::AuthFile { .. } => {
                "save it as plain UTF-8 in libvirt's auth.conf format (no quotes or trailing spaces), readable by \
                 the agent's user: `chgrp ceilometer-ha FILE; chmod 640 FILE`"
            }
        }
    }
}

/// Returns the auth file for `uri`, using libvirt's order of precedence. The per-user file is not considered, because
/// the service user has no home directory.
fn auth_file(uri: &str) -> String {
    if let Ok(path) = std::env::var("LIBVIRT_AUTH_FILE") {
        return path;
    }
    authfile_parameter(uri).unwrap_or_else(|| DEFAULT_AUTH_FILE.to_owned())
}

/// Returns the decoded value of `authfile=` in the query of `uri`.
fn authfile_parameter(uri: &str) -> Option<String> {
    let (_, query) = uri.split_once('?')?;
    let path = query
        .split(['&', ';'])
        .find_map(|parameter| parameter.strip_prefix("authfile="))?;
    Some(percent_decode_str(path).decode_utf8_lossy().into_owned())
}

/// Whether the file starts like the byte order mark of UTF-8, UTF-16LE or UTF-16BE.
fn has_byte_order_mark(path: &str) -> std::io::Result<bool> {
    let mut start = Vec::new();
    File::open(path)?.take(2).read_to_end(&mut start)?;
    Ok(matches!(
        start[..],
        [0xef, 0xbb] | [0xff, 0xfe] | [0xfe, 0xff]
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polkit_failures_are_access_problems_and_outages_are_not() {
        let diagnose =
            |message| AccessProblem::diagnose("qemu+tcp://n/system?authfile=/no/file", message);
        for message in [
            "internal error: Unable to get system bus connection: Could not connect",
            "error from service: CheckAuthorization: Action org.libvirt.unix.monitor is not registered",
            "error from service: The name org.freedesktop.PolicyKit1 was not provided by any .service files",
            "authentication unavailable: no polkit agent available",
        ] {
            assert_eq!(diagnose(message), Some(AccessProblem::Polkit), "{message}");
        }
        for message in [
            "unable to connect to server at 'n:16509': Connection refused",
            "End of file while reading data: Input/output error",
        ] {
            assert_eq!(diagnose(message), None, "{message}");
        }
    }
}

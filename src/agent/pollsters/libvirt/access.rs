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
        let has = |fragments: &[&str]| fragments.iter().any(|text| message.contains(text));
        let path = auth_file(uri);
        if has(&["polkit", "PolicyKit", "org.libvirt.unix.", "system bus"]) {
            Some(Self::Polkit)
        } else if has(&["no mechanism available"]) {
            Some(Self::NoMechanism)
        } else if has(&["No authentication callback", "All-whitespace username"]) {
            Some(Self::NoCredentials(path))
        } else if has(&["authentication failed: authentication failed"]) {
            Some(Self::Rejected(path))
        } else if has(&["the cause is unknown", &format!("'{path}'")]) {
            // libvirt reports no specific error when it cannot load the auth file. An unreadable default file is not
            // the cause, because libvirt skips it.
            let cause = match has_byte_order_mark(&path) {
                Ok(true) => "it starts with a byte order mark".to_owned(),
                Ok(false) => "invalid syntax".to_owned(),
                Err(_) if path == DEFAULT_AUTH_FILE && !uri.contains("authfile=") => return None,
                Err(error) => error.to_string(),
            };
            Some(Self::AuthFile { path, cause })
        } else {
            None
        }
    }

    /// Returns the remedy to show to the operator.
    pub(crate) fn advice(&self) -> &'static str {
        match self {
            Self::Polkit => {
                "set `auth_unix_ro = \"none\"` in libvirtd.conf and restart libvirtd, or connect with SASL: \
                 `[compute] libvirt_uri = qemu+tcp://ADDRESS/system?authfile=FILE` (docs/guide/install.md)"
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
    let from_uri = || {
        let mut parameters = uri.split_once('?')?.1.split(['&', ';']);
        let path = parameters.find_map(|parameter| parameter.strip_prefix("authfile="))?;
        Some(percent_decode_str(path).decode_utf8_lossy().into_owned())
    };
    let configured = std::env::var("LIBVIRT_AUTH_FILE").ok().or_else(from_uri);
    configured.unwrap_or_else(|| DEFAULT_AUTH_FILE.to_owned())
}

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

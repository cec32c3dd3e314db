//! Builds the TLS configuration from CA and client certificate files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ha_support::pem;
use rustls_connector::rustls::crypto::ring;
use rustls_connector::rustls::{ClientConfig, RootCertStore};
use rustls_connector::rustls_native_certs;
use rustls_connector::rustls_pki_types::CertificateDer;

use super::error::{Cause, Error};
use super::trust::Trust;

/// What an error names instead of a file if no CA file is configured.
const SYSTEM_CAS: &str = "the system's CA certificates";

/// The PEM files for HTTPS.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// The CA file, which replaces the system's CAs.
    pub ca: Option<PathBuf>,
    /// The client certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

/// Builds the TLS configuration, reading the files with blocking I/O. If `files` is None, as for plain HTTP, the
/// configuration trusts no server.
pub fn config(files: Option<&TlsFiles>) -> Result<ClientConfig, Error> {
    #[expect(deprecated, reason = "ring is kept; see docs/development/design.md")]
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|error| tls_error(Path::new("TLS"), error))?;
    let Some(files) = files else {
        return Ok(builder
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth());
    };

    // rustls calls every custom verifier dangerous. This one makes the standard checks, but also accepts a self-signed
    // certificate that is listed in the CA file.
    let verifier = Arc::new(trust(files.ca.as_deref())?);
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(verifier);

    let Some((certificate, key)) = &files.identity else {
        return Ok(builder.with_no_client_auth());
    };
    let private_key = pem::private_key(key).map_err(|error| tls_error(key, error))?;
    builder
        .with_client_auth_cert(read_certificates(certificate)?, private_key)
        .map_err(|error| tls_error(certificate, error))
}

/// Builds a verifier that trusts the certificates in `ca`, or the system's CA certificates if `ca` is None.
pub fn trust(ca: Option<&Path>) -> Result<Trust, Error> {
    let trusted = match ca {
        Some(path) => read_certificates(path)?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    let name = ca.unwrap_or(Path::new(SYSTEM_CAS));
    Trust::new(trusted).ok_or_else(|| tls_error(name, "found no valid certificate"))
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    pem::certificates(path).map_err(|error| tls_error(path, error))
}

fn tls_error(path: &Path, why: impl Into<Cause>) -> Error {
    Error::Tls {
        name: path.display().to_string(),
        source: io::Error::other(why),
    }
}

//! Loads the dashboard's TLS certificate and private key.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use ha_app::DaemonError;
use ha_config::DashboardSettings;
use ha_support::files;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// Builds the TLS acceptor, if a certificate is configured.
pub(super) fn acceptor(settings: &DashboardSettings) -> Result<Option<TlsAcceptor>, DaemonError> {
    let Some(file) = &settings.cert_file else {
        return Ok(None);
    };
    let chain: Vec<CertificateDer<'static>> =
        CertificateDer::pem_slice_iter(&read_pem("certificate", file)?)
            .collect::<Result<_, _>>()
            .map_err(|error| read_error("certificate", file, &error))?;
    if chain.is_empty() {
        return Err(read_error(
            "certificate",
            file,
            &"the file contains no PEM certificate",
        ));
    }
    // Without a key file, the key is in the certificate's file.
    let key_file = settings.key_file.as_ref().unwrap_or(file);
    let key = PrivateKeyDer::from_pem_slice(&read_pem("private key", key_file)?)
        .map_err(|error| read_error("private key", key_file, &error))?;
    #[expect(deprecated, reason = "ring is kept; see docs/development/design.md")]
    let config = ServerConfig::builder_with_provider(ring::default_provider().into())
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
        .map_err(|error| read_error("certificate", file, &error))?;
    Ok(Some(TlsAcceptor::from(Arc::new(config))))
}

/// Reads a PEM file without its byte order mark, which would hide the first block.
fn read_pem(what: &str, file: &Path) -> Result<Vec<u8>, DaemonError> {
    let text = files::read_text(file).map_err(|error| read_error(what, file, &error))?;
    Ok(text.into_bytes())
}

fn read_error(what: &str, file: &Path, why: &dyn Display) -> DaemonError {
    let file = file.display();
    DaemonError::failed(
        format!("reading the dashboard's {what} in {file}"),
        why.to_string(),
    )
}

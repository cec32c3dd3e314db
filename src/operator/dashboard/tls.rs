//! Loads the dashboard's TLS certificate and private key.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use ha_app::DaemonError;
use ha_config::DashboardSettings;
use ha_support::pem;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::ring;

/// Builds the TLS acceptor, if a certificate is configured.
pub(super) fn acceptor(settings: &DashboardSettings) -> Result<Option<TlsAcceptor>, DaemonError> {
    let Some(file) = &settings.cert_file else {
        return Ok(None);
    };
    let chain = pem::certificates(file).map_err(|error| read_error("certificate", file, &error))?;
    // Without a key file, the key is in the certificate's file.
    let key_file = settings.key_file.as_ref().unwrap_or(file);
    let key =
        pem::private_key(key_file).map_err(|error| read_error("private key", key_file, &error))?;
    #[expect(deprecated, reason = "ring is kept; see docs/development/design.md")]
    let config = ServerConfig::builder_with_provider(ring::default_provider().into())
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
        .map_err(|error| read_error("certificate", file, &error))?;
    Ok(Some(TlsAcceptor::from(Arc::new(config))))
}

fn read_error(what: &str, file: &Path, why: &dyn Display) -> DaemonError {
    let file = file.display();
    DaemonError::failed(
        format!("reading the dashboard's {what} in {file}"),
        why.to_string(),
    )
}

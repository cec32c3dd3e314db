//! Loads CA and client certificates for RabbitMQ, and explains TLS errors.

use std::error::Error;
use std::io;
use std::iter;
use std::path::Path;

use ha_config::BrokerTls;
use ha_support::pem;
use rustls_connector::rustls::{AlertDescription, CertificateError, Error as TlsError};
use rustls_connector::rustls_pki_types::CertificateDer;
use rustls_connector::{RustlsConnector, RustlsConnectorConfig};

use super::BrokerError;

/// Builds a TLS connector from the settings. The files are read on each call, so renewed certificates apply from the
/// next connection.
pub(super) fn build_connector(tls: &BrokerTls) -> Result<RustlsConnector, BrokerError> {
    let config = load_trusted_cas(tls.ca.as_deref())?;
    let Some((certificate_path, key_path)) = &tls.identity else {
        // Without a client certificate, only the CA file can be at fault. The system's CAs have no path to report.
        let ca_path = tls.ca.as_deref().unwrap_or(Path::new(""));
        return config
            .connector_with_no_client_auth()
            .map_err(|error| invalid_file_error(ca_path, error));
    };
    let chain = read_certificates(certificate_path)?;
    let key = pem::private_key(key_path).map_err(|error| invalid_file_error(key_path, error))?;
    config
        .connector_with_single_cert(chain, key)
        .map_err(|error| invalid_file_error(certificate_path, error))
}

/// Creates a TLS configuration that trusts the CAs in this file, or the system's CAs if there is no file.
fn load_trusted_cas(ca_path: Option<&Path>) -> Result<RustlsConnectorConfig, BrokerError> {
    if let Some(path) = ca_path {
        return Ok(
            RustlsConnectorConfig::default().with_parsable_certificates(read_certificates(path)?)
        );
    }
    RustlsConnectorConfig::new_with_native_certs().map_err(|source| BrokerError::File {
        path: "the system's CA certificates".to_owned(),
        source,
    })
}

/// Returns a readable explanation of a TLS error, naming the broker's host or the option to check. Returns `None` for
/// errors unrelated to TLS.
pub(super) fn explain_error(error: &(dyn Error + 'static), host: &str) -> Option<String> {
    let tls_error = causes(error).find_map(|error| error.downcast_ref::<TlsError>())?;
    let reason = match tls_error {
        TlsError::InvalidCertificate(problem) => match problem {
            CertificateError::UnknownIssuer => {
                "the server certificate is not signed by a trusted CA; check [oslo_messaging_rabbit] ssl_ca_file"
                    .to_owned()
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                format!("the server certificate is not valid for {host}")
            }
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                "the server certificate has expired".to_owned()
            }
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                "the server certificate is not valid yet".to_owned()
            }
            _ => "the server certificate is invalid".to_owned(),
        },
        TlsError::AlertReceived(alert) if is_client_certificate_alert(*alert) => {
            "the client certificate is missing or was rejected; check [oslo_messaging_rabbit] ssl_cert_file".to_owned()
        }
        TlsError::InvalidMessage(_) => "the server does not use TLS on this port".to_owned(),
        _ => "TLS handshake failed".to_owned(),
    };
    Some(reason)
}

/// Returns an explanation if the server closed the connection right after the TLS handshake. The server checks the
/// client certificate only at that point, and the TLS alert that reports a rejection may never reach the client.
pub(super) fn explain_disconnect(error: &(dyn Error + 'static)) -> Option<String> {
    let was_disconnected = causes(error)
        .filter_map(|error| error.downcast_ref::<io::Error>())
        .any(is_disconnect);
    if !was_disconnected {
        return None;
    }
    Some(
        "the server closed the connection, probably because the client certificate is missing or was rejected; \
         check [oslo_messaging_rabbit] ssl_cert_file"
            .to_owned(),
    )
}

fn is_disconnect(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionAborted
            | io::ErrorKind::BrokenPipe
            | io::ErrorKind::UnexpectedEof
    )
}

/// Whether a server may send this TLS alert when the client's certificate is missing or rejected.
fn is_client_certificate_alert(alert: AlertDescription) -> bool {
    matches!(
        alert,
        AlertDescription::CertificateRequired
            | AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnknownCA
            | AlertDescription::AccessDenied
            | AlertDescription::HandshakeFailure
    )
}

/// Iterates over an error and its causes, including errors wrapped in `io::Error`, which `source()` skips.
fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    iter::successors(Some(error), |&error| {
        let wrapped = error
            .downcast_ref::<io::Error>()
            .and_then(io::Error::get_ref);
        match wrapped {
            Some(wrapped) => Some(wrapped),
            None => error.source(),
        }
    })
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, BrokerError> {
    pem::certificates(path).map_err(|error| invalid_file_error(path, error))
}

fn invalid_file_error(path: &Path, why: impl Into<Box<dyn Error + Send + Sync>>) -> BrokerError {
    BrokerError::File {
        path: path.display().to_string(),
        source: io::Error::new(io::ErrorKind::InvalidData, why),
    }
}

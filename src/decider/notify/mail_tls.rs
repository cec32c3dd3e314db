//! Verifies an SMTP server's TLS certificate by the same rules as an HTTPS server's certificate.
//!
//! The `lettre` crate does not accept a custom verifier. During the handshake, it therefore checks only that the server
//! holds the certificate's private key. This module verifies the certificate after the handshake, before any credential
//! or mail is sent.

use std::error::Error;
use std::io;
use std::time::Duration;

use ha_config::{NotifySettings, Problem};
use ha_openstack::{Trust, tls};
use ha_support::clock;
use ha_support::log::Chain;
use lettre::transport::smtp::client::{AsyncSmtpConnection, CertificateStore, TlsParameters};
use tokio_rustls::rustls;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};

use super::error::invalid;

/// The TLS settings for one SMTP server.
pub(super) struct MailTls {
    unverified_parameters: TlsParameters,
    verifier: Trust,
    server_name: ServerName<'static>,
}

impl MailTls {
    /// Creates the verifier. Reads the CA certificates with blocking I/O.
    pub(super) fn new(settings: &NotifySettings, host: &str) -> Result<MailTls, Problem> {
        let ca_file_problem =
            |error: &dyn Error| invalid(&NotifySettings::smtp_ca_file, Chain(error));
        // These checks are turned off in `lettre`, because `verify` makes them.
        let unverified_parameters = TlsParameters::builder(host.to_owned())
            .certificate_store(CertificateStore::None)
            .dangerous_accept_invalid_hostnames(true)
            .dangerous_accept_invalid_certs(true)
            .build_rustls()
            .map_err(|error| ca_file_problem(&error))?;
        let verifier = tls::trust(settings.smtp_ca_file.as_deref())
            .map_err(|error| ca_file_problem(&error))?;
        let server_name = ServerName::try_from(host.to_owned())
            .map_err(|error| invalid(&NotifySettings::smtp_host, error))?;
        Ok(MailTls {
            unverified_parameters,
            verifier,
            server_name,
        })
    }

    /// Returns TLS parameters that skip certificate checks. The connection must not be used before [`MailTls::verify`].
    pub(super) fn unverified_parameters(&self) -> TlsParameters {
        self.unverified_parameters.clone()
    }

    /// Checks that the certificate which the server presented is trusted, current and issued for the server's name.
    pub(super) fn verify(&self, connection: &AsyncSmtpConnection) -> Result<(), String> {
        let chain = connection
            .certificate_chain()
            .map_err(|error| error.to_string())?;
        let chain: Vec<_> = chain.into_iter().map(CertificateDer::from).collect();
        let Some((leaf, intermediates)) = chain.split_first() else {
            return Err("the server sent no certificate".to_owned());
        };
        let no_ocsp_response: &[u8] = &[];
        self.verifier
            .verify_server_cert(
                leaf,
                intermediates,
                &self.server_name,
                no_ocsp_response,
                unix_now(),
            )
            .map_err(|error| format!("{error}; check smtp_host and smtp_ca_file"))?;
        Ok(())
    }
}

fn unix_now() -> UnixTime {
    let micros = u64::try_from(clock::utc().unix_micros()).unwrap_or_default();
    UnixTime::since_unix_epoch(Duration::from_micros(micros))
}

/// Whether a handshake failed because the server answered with something other than TLS, such as a plain SMTP greeting.
pub(super) fn is_non_tls_reply(error: &(dyn Error + 'static)) -> bool {
    let mut next = Some(error);
    while let Some(cause) = next {
        // The rustls error is wrapped in an `io::Error`, whose `source` would skip it.
        if let Some(io_error) = cause.downcast_ref::<io::Error>()
            && let Some(inner) = io_error.get_ref()
            && let Some(rustls::Error::InvalidMessage(_)) = inner.downcast_ref::<rustls::Error>()
        {
            return true;
        }
        next = cause.source();
    }
    false
}

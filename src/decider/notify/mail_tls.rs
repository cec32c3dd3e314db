//! Verifies an SMTP server's TLS certificate by the same rules as an HTTPS server's certificate.
//!
//! The `lettre` crate does not accept a custom verifier. During the handshake, it therefore checks only that the server
//! holds the certificate's private key. This module verifies the certificate after the handshake, before any credential
//! or mail is sent.

use std::error::Error;
use std::io;
use std::time::Duration;

use ha_config::{NotifySettings as Options, Problem};
use ha_openstack::{Trust, tls};
use ha_support::clock;
use ha_support::log::Chain;
use lettre::transport::smtp::client::{AsyncSmtpConnection, CertificateStore, TlsParameters};
use tokio_rustls::rustls;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};

use super::error::invalid;

pub(super) struct MailTls {
    parameters: TlsParameters,
    trust: Trust,
    name: ServerName<'static>,
}

impl MailTls {
    /// Creates the verifier. Reads the CA certificates with blocking I/O.
    pub(super) fn new(settings: &Options, host: &str) -> Result<MailTls, Problem> {
        let unusable = |error: &dyn Error| invalid(&Options::smtp_ca_file, Chain(error));
        let parameters = TlsParameters::builder(host.to_owned())
            .certificate_store(CertificateStore::None)
            .dangerous_accept_invalid_hostnames(true)
            .dangerous_accept_invalid_certs(true);
        Ok(MailTls {
            parameters: parameters
                .build_rustls()
                .map_err(|error| unusable(&error))?,
            trust: tls::trust(settings.smtp_ca_file.as_deref())
                .map_err(|error| unusable(&error))?,
            name: ServerName::try_from(host.to_owned())
                .map_err(|error| invalid(&Options::smtp_host, error))?,
        })
    }

    /// Returns TLS parameters that skip certificate checks. The connection must not be used before [`MailTls::verify`].
    pub(super) fn parameters(&self) -> TlsParameters {
        self.parameters.clone()
    }

    pub(super) fn verify(&self, connection: &AsyncSmtpConnection) -> Result<(), String> {
        let chain = connection
            .certificate_chain()
            .map_err(|error| error.to_string())?;
        let chain: Vec<_> = chain.into_iter().map(CertificateDer::from).collect();
        let (leaf, intermediates) = chain
            .split_first()
            .ok_or("the server sent no certificate")?;
        let micros = u64::try_from(clock::utc().unix_micros()).unwrap_or_default();
        let now = UnixTime::since_unix_epoch(Duration::from_micros(micros));
        let verified = self
            .trust
            .verify_server_cert(leaf, intermediates, &self.name, &[], now);
        verified
            .map(drop)
            .map_err(|error| format!("{error}; check smtp_host and smtp_ca_file"))
    }
}

/// Whether the server answered a handshake with something other than TLS.
pub(super) fn is_plain_text(error: &(dyn Error + 'static)) -> bool {
    let causes = std::iter::successors(Some(error), |&cause| cause.source());
    // `source` skips the error that an `io::Error` wraps, so it is unwrapped here.
    let mut wrapped = causes.filter_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref());
    wrapped.any(|inner| matches!(inner.downcast_ref(), Some(rustls::Error::InvalidMessage(_))))
}

//! Verifies server certificates, including self-signed certificates that are configured as their own CA.

use std::sync::Arc;

use rustls_connector::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use rustls_connector::rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls_connector::rustls::crypto::ring;
use rustls_connector::rustls::server::ParsedCertificate;
use rustls_connector::rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use rustls_connector::rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use rustls_connector::webpki;

/// The DER-encoded object identifier (OID) of the X.509 common name attribute.
const COMMON_NAME_OID: [u8; 5] = [0x06, 0x03, 0x55, 0x04, 0x03];

/// Standard WebPKI verification, with two exceptions that OpenSSL also makes.
///
/// Both apply only to a server certificate that is itself in the trust store, as a self-signed one is:
///
/// 1. It may be marked as a CA certificate.
/// 2. It may have its host name in the subject's common name, instead of in a subject alternative name.
///
/// Its validity period and its name are still checked.
#[derive(Debug)]
pub struct Trust {
    webpki_verifier: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
}

impl Trust {
    /// Creates a verifier, or returns None if no certificate is valid.
    pub(super) fn new(trusted: Vec<CertificateDer<'static>>) -> Option<Trust> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        #[expect(deprecated, reason = "ring is kept; see docs/development/design.md")]
        let provider = Arc::new(ring::default_provider());
        let webpki_verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider);
        Some(Trust {
            webpki_verifier: webpki_verifier.build().ok()?,
            trusted,
        })
    }

    /// Accepts a certificate that the standard verification has rejected with `error`, if an exception covers it.
    fn accept_if_exempt(
        &self,
        certificate: &CertificateDer<'_>,
        name: &ServerName<'_>,
        error: Error,
    ) -> Result<(), Error> {
        let is_in_trust_store = self.trusted.iter().any(|trusted| trusted == certificate);
        if !is_in_trust_store {
            // For a self-signed certificate, the missing trust is a more useful cause to report than its CA flag.
            if is_ca_flag_error(&error) {
                return Err(CertificateError::UnknownIssuer.into());
            }
            return Err(error);
        }
        if !is_ca_flag_error(&error) {
            return accept_if_named_in_subject(certificate, name, error);
        }

        // Exception 1. webpki checks the validity period first, then the CA flag, and then the name. After a CA flag
        // error, only the name remains to be checked.
        match verify_server_name(&ParsedCertificate::try_from(certificate)?, name) {
            Ok(()) => Ok(()),
            Err(name_error) => accept_if_named_in_subject(certificate, name, name_error),
        }
    }
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let standard_result = self.webpki_verifier.verify_server_cert(
            certificate,
            intermediates,
            name,
            ocsp_response,
            now,
        );
        if let Err(error) = standard_result {
            self.accept_if_exempt(certificate, name, error)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki_verifier
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki_verifier
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki_verifier.supported_verify_schemes()
    }
}

/// Exception 2: accepts a certificate that was rejected for having no alternative names, if its subject has the name.
fn accept_if_named_in_subject(
    certificate: &CertificateDer<'_>,
    name: &ServerName<'_>,
    error: Error,
) -> Result<(), Error> {
    if has_no_alternative_names(&error) && has_common_name(certificate, name) {
        Ok(())
    } else {
        Err(error)
    }
}

/// Whether the certificate was rejected because it is marked as a CA certificate.
fn is_ca_flag_error(error: &Error) -> bool {
    let Error::InvalidCertificate(CertificateError::Other(other)) = error else {
        return false;
    };
    matches!(
        other.0.downcast_ref(),
        Some(webpki::Error::CaUsedAsEndEntity)
    )
}

/// Whether the error is a name mismatch of a certificate that presents no names at all.
fn has_no_alternative_names(error: &Error) -> bool {
    let Error::InvalidCertificate(CertificateError::NotValidForNameContext { presented, .. }) =
        error
    else {
        return false;
    };
    presented.is_empty()
}

/// Whether the certificate's subject has `name` as a common name.
fn has_common_name(certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> bool {
    let Ok(certificate) = webpki::EndEntityCert::try_from(certificate) else {
        return false;
    };
    let subject = certificate.subject();
    let name = name.to_str();
    // webpki returns the subject unparsed, so search for the attribute at every offset.
    (0..subject.len())
        .filter_map(|start| common_name_at(subject, start))
        .any(|common_name| common_name.eq_ignore_ascii_case(name.as_bytes()))
}

/// The value of the common name attribute that begins at this offset of a DER-encoded subject, if there is one.
fn common_name_at(subject: &[u8], start: usize) -> Option<&[u8]> {
    let attribute = subject.get(start..)?.strip_prefix(&COMMON_NAME_OID)?;
    // In DER, the identifier is followed by one byte for the string's type, one for its length, and then the string.
    let [_string_type, length, rest @ ..] = attribute else {
        return None;
    };
    rest.get(..usize::from(*length))
}

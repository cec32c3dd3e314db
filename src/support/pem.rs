//! Reads certificates and private keys from PEM files.

use std::fs::File;
use std::io;
use std::path::Path;

use der::asn1::{AnyRef, ObjectIdentifier};
use der::{Reader as _, SliceReader, Tag, Tagged as _};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use crate::files::{decode_text, read_whole};

/// Maximum size of a file. A complete system CA bundle has about 250 KB.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The purposes that cover a TLS server: `serverAuth` and `anyExtendedKeyUsage`.
const SERVER_PURPOSES: [ObjectIdentifier; 2] = [
    ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.1"),
    ObjectIdentifier::new_unwrap("2.5.29.37.0"),
];

/// Reads all certificates in a file. A file without any is an error.
///
/// OpenSSL's other headings are read too. A `TRUSTED CERTIFICATE` is left out if its settings exclude TLS servers, as
/// those of a revoked CA in RHEL's `ca-bundle.trust.crt` do.
pub fn certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    certificates_in(&read(path)?)
}

fn certificates_in(text: &str) -> io::Result<Vec<CertificateDer<'static>>> {
    let text = text
        .replace(" TRUSTED CERTIFICATE-----", " CERTIFICATE-----")
        .replace(" X509 CERTIFICATE-----", " CERTIFICATE-----");
    let sections: Vec<_> = CertificateDer::pem_slice_iter(text.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(io::Error::other)?;
    if sections.is_empty() {
        return Err(io::Error::other("the file contains no PEM certificate"));
    }
    // What cannot be parsed is passed on, and the TLS library rejects it.
    let usable = sections
        .into_iter()
        .filter_map(|section| apply_trust_settings(&section).unwrap_or(Some(section)));
    let certificates = Vec::from_iter(usable);
    if certificates.is_empty() {
        let why = "the settings of each TRUSTED CERTIFICATE in the file exclude TLS servers";
        return Err(io::Error::other(why));
    }
    Ok(certificates)
}

/// Returns the certificate without the settings that may follow it; None if they exclude TLS servers.
fn apply_trust_settings(section: &[u8]) -> der::Result<Option<CertificateDer<'static>>> {
    let mut reader = SliceReader::new(section)?;
    let certificate = reader.tlv_bytes()?.to_vec();
    let settings: Vec<AnyRef<'_>> = if reader.is_finished() {
        Vec::new()
    } else {
        reader.decode()?
    };
    for setting in settings {
        let excludes_servers = match setting.tag() {
            // The trusted purposes.
            Tag::Sequence => !lists_servers(setting)?,
            // The rejected purposes.
            Tag::ContextSpecific { number, .. } if number.value() == 0 => lists_servers(setting)?,
            _ => false,
        };
        if excludes_servers {
            return Ok(None);
        }
    }
    Ok(Some(certificate.into()))
}

fn lists_servers(purposes: AnyRef<'_>) -> der::Result<bool> {
    let mut reader = SliceReader::new(purposes.value())?;
    while !reader.is_finished() {
        if SERVER_PURPOSES.contains(&reader.decode()?) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Reads the first private key in a file.
pub fn private_key(path: &Path) -> io::Result<PrivateKeyDer<'static>> {
    PrivateKeyDer::from_pem_slice(read(path)?.as_bytes())
        .map_err(|_| io::Error::other("the file contains no unencrypted PEM private key"))
}

fn read(path: &Path) -> io::Result<String> {
    read_whole(File::open(path)?, FILE_BYTES_MAX).map(|bytes| decode_text(&bytes))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Returns a new CA's certificate as `openssl x509` writes it with each of these lists of options.
    fn forms<const N: usize>(options: [&str; N]) -> [String; N] {
        let create =
            "ca=$(openssl req -x509 -newkey ed25519 -nodes -subj /CN=ca -keyout /dev/null)";
        let convert =
            options.map(|options| format!("echo \"$ca\" | openssl x509 {options}; echo ==="));
        let script = format!("{create}; {}", convert.join("; "));
        let output = Command::new("sh").args(["-ec", &script]).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let mut forms = text.split("\n===\n");
        options.map(|_| format!("{}\n", forms.next().unwrap()))
    }

    #[test]
    fn a_certificate_with_trust_settings_counts_unless_they_exclude_servers() {
        let [plain, trusted, any, named, rejected, for_mail, both] = forms([
            "",
            "-addtrust emailProtection -addtrust serverAuth",
            "-addtrust anyExtendedKeyUsage -addreject codeSigning",
            "-trustout -setalias cloud",
            "-addreject anyExtendedKeyUsage",
            "-addtrust emailProtection",
            "-addtrust serverAuth -addreject serverAuth",
        ]);
        let expected = certificates_in(&plain).unwrap();
        let old = plain.replace(" CERTIFICATE", " X509 CERTIFICATE");
        for text in [
            &trusted,
            &any,
            &named,
            &old,
            &format!("{rejected}{trusted}"),
        ] {
            assert_eq!(certificates_in(text).unwrap(), expected, "{text}");
        }
        for text in [rejected, for_mail, both] {
            let error = certificates_in(&text).unwrap_err().to_string();
            assert!(error.contains("exclude TLS servers"), "{error}");
        }
    }
}

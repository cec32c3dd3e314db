//! Reads certificates and private keys from PEM files.

use std::fs::File;
use std::io;
use std::path::Path;

use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use crate::files::{decode_text, read_whole};

/// Maximum size of a file. A complete system CA bundle has about 250 KB.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Reads all certificates in a file. A file without any is an error.
pub fn certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(read(path)?.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(io::Error::other)?;
    if certificates.is_empty() {
        return Err(io::Error::other("the file contains no PEM certificate"));
    }
    Ok(certificates)
}

/// Reads the first private key in a file.
pub fn private_key(path: &Path) -> io::Result<PrivateKeyDer<'static>> {
    PrivateKeyDer::from_pem_slice(read(path)?.as_bytes())
        .map_err(|_| io::Error::other("the file contains no unencrypted PEM private key"))
}

fn read(path: &Path) -> io::Result<String> {
    read_whole(File::open(path)?, FILE_BYTES_MAX).map(|bytes| decode_text(&bytes))
}

//! Converts PEM files for rustls: trusted CAs, and a certificate with its key.
//!
//! The crypto provider, ring, is always passed explicitly; there is no process-wide default.

use std::{fs, path::Path, path::PathBuf, sync::Arc};

use rustls::{
    RootCertStore,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
};

use crate::Error;

/// The files of a listener: its certificate and key, and the CAs of client certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate in PEM, followed by its intermediates.
    pub cert: PathBuf,
    /// Its private key in PEM: PKCS #8, SEC 1 or PKCS #1.
    pub key: PathBuf,
    /// The CAs, in PEM, one of which must have signed every client's certificate. If `None`,
    /// clients need no certificate.
    pub ca: Option<PathBuf>,
}

impl TlsFiles {
    /// All configured files, for detecting changes.
    pub(crate) fn paths(&self) -> impl Iterator<Item = &Path> {
        [Some(&self.cert), Some(&self.key), self.ca.as_ref()].into_iter().flatten().map(|p| &**p)
    }
}

/// A certificate with its intermediates and its key.
#[derive(Debug)]
pub(crate) struct Identity {
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: PrivateKeyDer<'static>,
}

/// The origin of PEM data, for errors.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Origin<'a> {
    File(&'a Path),
    Given(&'static str),
}

impl Origin<'_> {
    pub(crate) fn wrong(self, reason: impl Into<String>) -> Error {
        match self {
            Self::File(path) => Error::File { path: path.to_owned(), why: reason.into() },
            Self::Given(what) => Error::Pem { what, why: reason.into() },
        }
    }
}

/// The crypto provider of all connections. It has no post-quantum key exchange.
#[allow(deprecated, reason = "the other provider of rustls would lengthen each build")]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, Error> {
    fs::read(path).map_err(|error| Origin::File(path).wrong(format!("cannot be read: {error}")))
}

/// The CAs in PEM.
pub(crate) fn roots(pem: &[u8], origin: Origin<'_>) -> Result<Arc<RootCertStore>, Error> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(pem, origin)? {
        let added = roots.add(certificate);
        added.map_err(|error| origin.wrong(format!("is not a CA certificate: {error}")))?;
    }
    Ok(Arc::new(roots))
}

/// A certificate and its key in PEM.
pub(crate) fn identity(
    cert: (&[u8], Origin<'_>),
    key: (&[u8], Origin<'_>),
) -> Result<Identity, Error> {
    let chain = certificates(cert.0, cert.1)?;
    let key = PrivateKeyDer::from_pem_slice(key.0)
        .map_err(|error| key.1.wrong(format!("contains no private key in PEM format: {error}")))?;
    Ok(Identity { chain, key })
}

pub(crate) fn certificates(
    pem: &[u8],
    origin: Origin<'_>,
) -> Result<Vec<CertificateDer<'static>>, Error> {
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let found = read.map_err(|error| origin.wrong(format!("is not in PEM format: {error}")))?;
    if found.is_empty() {
        return Err(origin.wrong("contains no certificate in PEM format"));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_wrong_with_a_file_is_said_with_its_name() {
        let missing = read(Path::new("nowhere/ca.pem")).expect_err("there is none").to_string();
        assert!(missing.starts_with("nowhere/ca.pem: cannot be read"), "{missing}");
        let origin = Origin::File(Path::new("ca.pem"));
        let empty = roots(b"nothing", origin).expect_err("no PEM").to_string();
        assert_eq!(empty, "ca.pem: contains no certificate in PEM format");
        let torn = b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        let torn = roots(torn, origin).expect_err("not a certificate").to_string();
        assert!(torn.starts_with("ca.pem: is not a CA certificate"), "{torn}");
    }
}

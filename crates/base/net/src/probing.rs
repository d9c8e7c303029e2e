//! The TLS configuration with which a node probes the servers of others.
//!
//! It never has a client certificate: any client that registers an address could use the node's.

use std::{
    env,
    path::PathBuf,
    sync::{Arc, LazyLock},
};

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error as RustlsError, RootCertStore,
    SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};

use crate::{
    Error,
    client_config::client_config_of,
    files::{Origin, certificates, provider, read, roots},
};

/// Where Debian, Red Hat, SUSE, and Alpine and macOS keep the system's CAs.
const BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The system's CAs, read at their first use.
static SYSTEM: LazyLock<Result<Arc<RootCertStore>, Error>> = LazyLock::new(|| {
    let usual = || BUNDLES.into_iter().map(PathBuf::from).find(|path| path.exists());
    let path = env::var_os("SSL_CERT_FILE").map(PathBuf::from).or_else(usual).ok_or_else(|| {
        Error::Unfit("the node's system has no CAs, and SSL_CERT_FILE is not set".to_owned())
    })?;
    let mut roots = RootCertStore::empty();
    // Such files have old certificates that rustls cannot use.
    roots.add_parsable_certificates(certificates(&read(&path)?, Origin::File(&path))?);
    Ok(Arc::new(roots))
});

/// Which certificates a probe accepts.
#[derive(Clone, Copy, Debug)]
pub enum ProbeTrust<'a> {
    /// Certificates of the CAs in the file that `SSL_CERT_FILE` names, or else of the system's CAs.
    System,
    /// Certificates of these CAs, in PEM, and these certificates themselves.
    Cas(&'a str),
    /// Any certificate.
    Any,
}

/// Creates the TLS configuration of a probe.
///
/// # Errors
/// If the CAs are missing or malformed.
pub fn probe_config(trust: ProbeTrust<'_>) -> Result<Arc<ClientConfig>, Error> {
    let roots = match trust {
        ProbeTrust::System => SYSTEM.as_ref().map(Arc::clone).map_err(Error::clone)?,
        ProbeTrust::Cas(pem) => roots(pem.as_bytes(), Origin::Given("CA"))?,
        ProbeTrust::Any => Arc::new(RootCertStore::empty()),
    };
    let mut config = client_config_of(Arc::clone(&roots), None)
        .map_err(|error| Error::Unfit(error.to_string()))?;
    let verifier: Arc<dyn ServerCertVerifier> = match trust {
        ProbeTrust::System => return Ok(config),
        ProbeTrust::Cas(pem) => Arc::new(AcceptGiven {
            given: certificates(pem.as_bytes(), Origin::Given("CA"))?,
            usual: WebPkiServerVerifier::builder_with_provider(roots, provider())
                .build()
                .map_err(|error| Error::Unfit(error.to_string()))?,
        }),
        ProbeTrust::Any => Arc::new(AcceptAny),
    };
    Arc::make_mut(&mut config).dangerous().set_certificate_verifier(verifier);
    Ok(config)
}

/// Also accepts the given certificates themselves: `openssl req -x509` marks a server's as a CA.
#[derive(Debug)]
struct AcceptGiven {
    given: Vec<CertificateDer<'static>>,
    usual: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for AcceptGiven {
    fn verify_server_cert(
        &self,
        cert: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, RustlsError> {
        let verified = self.usual.verify_server_cert(cert, chain, name, ocsp, now);
        // The library finds these problems after it has checked the dates, and before the name.
        let lacks_only_issuer = match &verified {
            Err(RustlsError::InvalidCertificate(CertificateError::UnknownIssuer)) => true,
            Err(RustlsError::InvalidCertificate(CertificateError::Other(problem))) => {
                problem.to_string() == "CaUsedAsEndEntity"
            }
            _ => false,
        };
        if !lacks_only_issuer || self.given.iter().all(|given| given[..] != cert[..]) {
            return verified;
        }
        verify_server_name(&ParsedCertificate::try_from(cert)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, RustlsError> {
        self.usual.verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, RustlsError> {
        self.usual.verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}

/// Checks no signature either: that proves nothing without a trusted certificate, and would refuse
/// the old formats for which verification is often turned off.
#[derive(Debug)]
struct AcceptAny;

impl ServerCertVerifier for AcceptAny {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, RustlsError> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, RustlsError> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, RustlsError> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

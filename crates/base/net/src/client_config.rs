//! The TLS configuration of outgoing connections.

use std::{path::Path, sync::Arc};

use rustls::{
    ClientConfig, Error as RustlsError, RootCertStore,
    client::Resumption,
    pki_types::CertificateDer,
    server::WebPkiClientVerifier,
    sign::{CertifiedKey, SingleCertAndKey},
};

use crate::{
    Error,
    bundle::{now, unix},
    fault::{UnsupportedKey, flaw},
    files::{Identity, Origin, identity, provider, read, roots},
    x509::Fields,
};

/// The ALPN protocol name of HTTP/2, which gRPC uses.
pub(super) const ALPN_H2: &[u8] = b"h2";

/// Creates the TLS configuration of a client from PEM: the trusted CAs, and the client's own
/// certificate with its key if the server requires one.
///
/// # Errors
/// If one of them is not valid PEM, or the certificate and the key do not match.
pub fn client_config(ca: &[u8], own: Option<(&[u8], &[u8])>) -> Result<Arc<ClientConfig>, Error> {
    let own = own.map(|(cert, key)| {
        identity(
            (cert, Origin::Given("client certificate")),
            (key, Origin::Given("client certificate's key")),
        )
    });
    let roots = roots(ca, Origin::Given("CA"))?;
    client_config_of(roots, own.transpose()?).map_err(|error| {
        Error::Unfit(format!("the client certificate and its key do not match: {error}"))
    })
}

/// The PEM files of a client: the trusted CAs, and its own certificate with its key.
pub type ClientPem = (Vec<u8>, Option<(Vec<u8>, Vec<u8>)>);

/// Reads and checks the files for [`client_config`].
///
/// # Errors
/// As [`client_config`], with the name of the file; also if a file cannot be read.
pub fn read_client_files(ca: &Path, own: Option<(&Path, &Path)>) -> Result<ClientPem, Error> {
    let trusted = read(ca)?;
    let roots = roots(&trusted, Origin::File(ca))?;
    let Some((cert, key)) = own else { return Ok((trusted, None)) };
    let pem = (read(cert)?, read(key)?);
    let identity = identity((&pem.0, Origin::File(cert)), (&pem.1, Origin::File(key)))?;
    client_config_of(roots, Some(identity)).map_err(|error| {
        let cert = cert.display();
        let key = key.display();
        Error::Unfit(format!("{cert} and {key} do not match: {error}"))
    })?;
    Ok((trusted, Some(pem)))
}

/// The configuration for a server of another kind, which may accept a certificate that a node refuses.
/// For such a certificate it also returns the flaw and the remedy.
///
/// # Errors
/// As [`read_client_files`]; also if the key is of a kind that cannot sign here.
pub fn foreign_client_config(
    ca: &Path,
    own: Option<(&Path, &Path)>,
) -> Result<(Arc<ClientConfig>, Option<String>), Error> {
    let roots = roots(&read(ca)?, Origin::File(ca))?;
    if let Some((cert, key)) = own {
        let own = identity((&read(cert)?, Origin::File(cert)), (&read(key)?, Origin::File(key)))?;
        if let Some((why, remedy)) = flaw_of(&own.chain, &roots) {
            let flaw = format!("{why}; {remedy}");
            let key = provider().key_provider.load_private_key(own.key);
            let key =
                key.map_err(|_| Origin::File(cert).wrong(format!("cannot be used: {flaw}")))?;
            let plain = client_config_of(roots, None).expect("only a certificate can be unfit");
            let mut config = Arc::unwrap_or_clone(plain);
            // rustls would refuse to compare the key with a certificate that it cannot parse.
            config.client_auth_cert_resolver =
                Arc::new(SingleCertAndKey::from(CertifiedKey::new(own.chain, key)));
            return Ok((Arc::new(config), Some(flaw)));
        }
    }
    let (ca, own) = read_client_files(ca, own)?;
    let own = own.as_ref().map(|(cert, key)| (cert.as_slice(), key.as_slice()));
    Ok((client_config(&ca, own)?, None))
}

/// Why a node refuses a client with this chain, whichever CAs it trusts, and the remedy.
fn flaw_of(
    chain: &[CertificateDer<'_>],
    roots: &Arc<RootCertStore>,
) -> Option<(&'static str, &'static str)> {
    let (own, intermediates) = chain.split_first()?;
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), provider());
    let error = match Fields::parse(own) {
        Ok(fields) if fields.has_unsupported_key => UnsupportedKey.into(),
        _ => verifier.build().ok()?.verify_client_cert(own, intermediates, unix(now())).err()?,
    };
    let RustlsError::InvalidCertificate(error) = error else { return None };
    flaw(&error)
}

/// The configuration for these CAs and this certificate.
pub(super) fn client_config_of(
    roots: Arc<RootCertStore>,
    own: Option<Identity>,
) -> Result<Arc<ClientConfig>, RustlsError> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("ring has the default versions")
        .with_root_certificates(roots);
    let mut config = match own {
        Some(own) => builder.with_client_auth_cert(own.chain, own.key)?,
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![ALPN_H2.to_vec()];
    config.time_provider = Arc::new(crate::validity::TlsClock);
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

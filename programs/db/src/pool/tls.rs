//! What a URL demands of TLS, and the handshake. Each connection reads the files again, so they can be renewed.

use std::{cmp::Reverse, fs, io, net::Ipv4Addr, path, sync::Arc};

use rustls::{
    ClientConfig, SupportedProtocolVersion,
    crypto::CryptoProvider,
    pki_types::{
        CertificateDer, CertificateRevocationListDer, PrivateKeyDer, ServerName, pem::PemObject,
    },
    sign::{CertifiedKey, SingleCertAndKey},
};
use tokio_rustls::TlsConnector;
use webpki::OwnedCertRevocationList;
use x509_parser::parse_x509_crl;

use super::{
    tunnel::Stream,
    verify::{Revocations, Trust, Verifier},
};

#[allow(deprecated, reason = "the other provider of rustls would lengthen each build")]
pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// A PEM file, with the parameter or variable that names it.
#[derive(Clone)]
pub(super) struct Pem {
    pub(super) setting: String,
    /// A path. As in sqlx, it may also be the PEM text itself.
    pub(super) value: String,
}

impl Pem {
    fn read<T: PemObject>(&self, what: &str) -> Result<Vec<T>, String> {
        let Self { setting, value } = self;
        let (text, place) = if value.contains("-----BEGIN") {
            (value.clone().into_bytes(), setting.clone())
        } else {
            let path = path::absolute(value).unwrap_or_else(|_| value.into());
            let place = format!("{setting} {path:?}");
            (fs::read(value).map_err(|error| format!("cannot read {place}: {error}"))?, place)
        };
        let items = T::pem_slice_iter(&text).collect::<Result<Vec<T>, _>>().unwrap_or_default();
        if items.is_empty() {
            return Err(format!("{place} has no {what} in PEM format; give it one"));
        }
        Ok(items)
    }

    /// The newest first: webpki uses the first list of an issuer, and OpenSSL the newest.
    fn revocations(&self) -> Result<Vec<Revocations>, String> {
        let unusable = |error: String| {
            let remedy = "issue a list of version 2, with a CRL number";
            format!("cannot use the list of {} ({error}); {remedy}", self.setting)
        };
        let mut lists = Vec::new();
        for der in self.read::<CertificateRevocationListDer<'_>>("revocation list")? {
            let list = OwnedCertRevocationList::from_der(&der)
                .map_err(|error| unusable(error.to_string()))?;
            let (_, dated) = parse_x509_crl(&der).map_err(|error| unusable(error.to_string()))?;
            lists.push(Revocations { since: dated.last_update().timestamp(), list: list.into() });
        }
        lists.sort_by_key(|list| Reverse(list.since));
        Ok(lists)
    }
}

/// The only CAs that are trusted.
pub(super) enum Roots {
    System,
    File(Pem),
}

pub(super) struct Tls {
    /// Without them, any server is accepted.
    pub(super) roots: Option<Roots>,
    pub(super) revocations: Option<Pem>,
    pub(super) checks_name: bool,
    /// The client's certificate and its key.
    pub(super) identity: Option<(Pem, Pem)>,
    pub(super) versions: Vec<&'static SupportedProtocolVersion>,
    pub(super) sends_name: bool,
    /// The parameter that names the roots, for messages.
    pub(super) roots_parameter: &'static str,
}

impl Tls {
    /// Fails if a file is wrong.
    pub(super) fn check(&self) -> Result<(), String> {
        self.config("").map(drop)
    }

    pub(super) async fn connect(&self, host: &str, server: Stream) -> Result<Stream, String> {
        // The verifier has the host. This name is only sent to the server, and an address is not.
        let name = match ServerName::try_from(host.to_owned()) {
            Ok(name) if self.sends_name => name,
            _ => Ipv4Addr::UNSPECIFIED.into(),
        };
        let connector = TlsConnector::from(Arc::new(self.config(host)?));
        Ok(Box::new(connector.connect(name, server).await.map_err(explain)?))
    }

    fn config(&self, host: &str) -> Result<ClientConfig, String> {
        let provider = provider();
        let algorithms = provider.signature_verification_algorithms;
        let verifier = Verifier { trust: self.trust(host)?, algorithms };
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&self.versions)
            .map_err(|_| "it allows neither TLSv1.2 nor TLSv1.3; allow one of them")?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let Some((chain, key)) = &self.identity else { return Ok(builder.with_no_client_auth()) };
        let chain = chain.read("certificate")?;
        let secret = key.read::<PrivateKeyDer<'_>>("unencrypted private key")?.remove(0);
        let signer = provider.key_provider.load_private_key(secret).map_err(|_| {
            format!("cannot use the key of {}; use RSA from 2048 bits, P-256 or P-384", key.setting)
        })?;
        // `with_client_auth_cert` would refuse a certificate of version 1.
        let identity = SingleCertAndKey::from(CertifiedKey::new(chain, signer));
        Ok(builder.with_client_cert_resolver(Arc::new(identity)))
    }

    fn trust(&self, host: &str) -> Result<Option<Trust>, String> {
        let certificates: Vec<CertificateDer<'static>> = match &self.roots {
            None => return Ok(None),
            Some(Roots::System) => rustls_native_certs::load_native_certs().certs,
            Some(Roots::File(file)) => file.read("certificate")?,
        };
        let revocations = self.revocations.as_ref().map(Pem::revocations).transpose()?;
        Ok(Some(Trust {
            certificates,
            revocations: revocations.unwrap_or_default(),
            host: self.checks_name.then(|| host.to_owned()),
            parameter: self.roots_parameter,
        }))
    }
}

/// The reason and the remedy for a failure while a connection is set up.
pub(super) fn explain(error: io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::General(why)) => format!("the server's certificate is refused: {why}"),
        Some(other) => format!(
            "TLS failed ({other}); the server must accept the client's certificate, if any, and offer \
             an allowed version from TLSv1.2 on with ECDHE and a key of RSA from 2048 bits, P-256 or P-384"
        ),
        None => format!("the server ended the connection ({}); see its log", error.kind()),
    }
}

//! Decides on a server's certificate as psql and the MariaDB client do, which use OpenSSL.
//!
//! webpki verifies the chain. It asks less of a root and of the uses of keys than OpenSSL, so those checks
//! are added. It cannot read two kinds that PostgreSQL's manual makes, certificates of version 1 and servers
//! that are marked as CAs. Their chains are followed here, but only without name constraints and revocation.

use std::net::IpAddr;

use rustls::{
    DigitallySignedStruct, Error, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key},
    pki_types::{CertificateDer, ServerName, SignatureVerificationAlgorithm, UnixTime},
};
use webpki::{
    CertRevocationList, EndEntityCert, ExpirationPolicy, KeyUsage, RevocationOptionsBuilder,
};
use x509_parser::{
    certificate::X509Certificate,
    extensions::{GeneralName, ParsedExtension},
    prelude::FromDer as _,
    x509::X509Version,
};

/// The most intermediate certificates in a chain that webpki cannot read.
const INTERMEDIATES_MAX: usize = 4;

type Algorithms<'a> = &'a [&'a dyn SignatureVerificationAlgorithm];

#[derive(Debug)]
pub(super) struct Verifier {
    /// Without it, the server only proves that it has the key of its certificate.
    pub(super) trust: Option<Trust>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug)]
pub(super) struct Trust {
    /// Only the self-signed ones are roots. The others may complete a chain.
    pub(super) certificates: Vec<CertificateDer<'static>>,
    pub(super) revocations: Vec<Revocations>,
    /// The name that the certificate must have.
    pub(super) host: Option<String>,
    /// The parameter that names the roots, for messages.
    pub(super) parameter: &'static str,
}

/// A revocation list, and the Unix time from which it is valid.
#[derive(Debug)]
pub(super) struct Revocations {
    pub(super) since: i64,
    pub(super) list: CertRevocationList<'static>,
}

/// The certificates that may sign others now.
struct Issuers<'a> {
    roots: Vec<X509Certificate<'a>>,
    intermediates: Vec<X509Certificate<'a>>,
}

impl Trust {
    fn verify(
        &self,
        leaf: &X509Certificate<'_>,
        sent: &[CertificateDer<'_>],
        now: UnixTime,
        algorithms: Algorithms<'_>,
    ) -> Result<(), String> {
        if !is_current(leaf, now) {
            let from = leaf.validity().not_before;
            let until = leaf.validity().not_after;
            return Err(format!(
                "it is valid only from {from} until {until}; renew it, or correct the clock"
            ));
        }
        let has_use = leaf.key_usage().is_ok_and(|usage| {
            usage.is_none_or(|usage| {
                usage.value.digital_signature() || usage.value.key_encipherment()
            })
        });
        let has_type =
            leaf.extensions().iter().all(|extension| match extension.parsed_extension() {
                ParsedExtension::NSCertType(types) => types.ssl_server(),
                _ => true,
            });
        if !has_use || !has_type || !is_for_servers(leaf) {
            return Err("its extensions do not allow a TLS server; issue it for serverAuth".into());
        }
        let own = self.certificates.iter().filter_map(|der| parse(der).ok());
        let (roots, mut others): (Vec<_>, Vec<_>) = own.partition(is_self_issued);
        let is_root = roots.iter().any(|root| root.as_raw() == leaf.as_raw());
        others.extend(sent.iter().filter_map(|der| parse(der).ok()));
        let mut issuers = Issuers { roots, intermediates: others };
        issuers.roots.retain(|root| (root.is_ca() || is_version_1(root)) && may_sign(root, now));
        issuers.intermediates.retain(|issuer| issuer.is_ca() && may_sign(issuer, now));

        let is_constrained = if is_root || is_version_1(leaf) || leaf.is_ca() {
            let is_signed = || issuers.chain(leaf, algorithms).ok_or_else(|| self.unknown(leaf));
            if (!is_root && is_signed()?) || !self.revocations.is_empty() {
                return Err("it is of version 1, self-signed or marked as a CA, so revocation and \
                    name constraints cannot be checked; have a CA issue it with CA:FALSE and a subjectAltName"
                    .into());
            }
            false
        } else {
            let verified = issuers.verify(leaf, &self.revocations, now, algorithms);
            verified.map_err(|error| self.explain(leaf, &error))?
        };
        self.host.as_ref().map_or(Ok(()), |host| check_name(leaf, host, is_constrained))
    }

    fn unknown(&self, leaf: &X509Certificate<'_>) -> String {
        format!(
            "its issuer {:?} leads to no trusted root that is valid now, by signatures with SHA-2; set {} \
             to a file with the self-signed root and the intermediate certificates",
            leaf.issuer().to_string(),
            self.parameter
        )
    }

    fn explain(&self, leaf: &X509Certificate<'_>, error: &webpki::Error) -> String {
        match error {
            webpki::Error::UnknownIssuer | webpki::Error::InvalidSignatureForPublicKey => {
                self.unknown(leaf)
            }
            webpki::Error::CertRevoked => {
                "it or a CA of its chain is revoked; replace that one".into()
            }
            webpki::Error::IssuerNotCrlSigner => {
                "a CA of its chain may not sign revocation lists; issue that CA with cRLSign".into()
            }
            webpki::Error::UnknownRevocationStatus | webpki::Error::CrlExpired { .. } => {
                "a CA of its chain has no current revocation list; add one to the file of lists"
                    .into()
            }
            other => format!(
                "its chain is invalid ({other}); issue it again within its CA's constraints, with SHA-256 \
                 and keys of RSA from 2048 bits, P-256 or P-384"
            ),
        }
    }
}

impl Issuers<'_> {
    /// Verifies the chain with webpki, and returns whether name constraints may apply to it.
    fn verify(
        &self,
        leaf: &X509Certificate<'_>,
        revocations: &[Revocations],
        now: UnixTime,
        algorithms: Algorithms<'_>,
    ) -> Result<bool, webpki::Error> {
        let roots = encoded(&self.roots);
        let intermediates = encoded(&self.intermediates);
        let anchors = roots.iter().filter_map(|root| webpki::anchor_from_trusted_cert(root).ok());
        let begun = revocations.iter().filter(|list| list.since <= now.as_secs().cast_signed());
        let anchors = Vec::from_iter(anchors);
        let lists = Vec::from_iter(begun.map(|dated| &dated.list));
        if lists.is_empty() && !revocations.is_empty() {
            return Err(webpki::Error::UnknownRevocationStatus);
        }
        let revocation = RevocationOptionsBuilder::new(&lists)
            .map(|options| options.with_expiration_policy(ExpirationPolicy::Enforce).build());
        let der = CertificateDer::from(leaf.as_raw());
        let leaf = EndEntityCert::try_from(&der)?;
        let path = leaf.verify_for_usage(
            algorithms,
            &anchors,
            &intermediates,
            now,
            KeyUsage::server_auth(),
            revocation.ok(),
            None,
        )?;
        let key = webpki::spki_for_anchor(path.anchor());
        let depth = path.intermediate_certificates().count();
        let root =
            self.roots.iter().find(|root| root.public_key().raw == &*key && allows(root, depth));
        let root = root.ok_or(webpki::Error::PathLenConstraintViolated)?;
        if let Some(list) = lists.iter().find(|list| list.issuer() == &*path.anchor().subject) {
            if !root.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.crl_sign()))
            {
                return Err(webpki::Error::IssuerNotCrlSigner);
            }
            if list.find_serial(root.raw_serial())?.is_some() {
                return Err(webpki::Error::CertRevoked);
            }
        }
        Ok(path.anchor().name_constraints.is_some() || self.intermediates.iter().any(constrains))
    }

    /// Follows the signatures to a root, and returns whether name constraints apply to the chain.
    fn chain(&self, leaf: &X509Certificate<'_>, algorithms: Algorithms<'_>) -> Option<bool> {
        let mut last = leaf;
        let mut is_constrained = false;
        for depth in 0..=INTERMEDIATES_MAX {
            let has_signed = |issuer: &&X509Certificate<'_>| {
                let signed = last.tbs_certificate.as_ref();
                let signature = &last.signature_value.data;
                issuer.subject().as_raw() == last.issuer().as_raw()
                    && allows(issuer, depth)
                    && signs(issuer, signed, signature, algorithms)
            };
            if let Some(root) = self.roots.iter().find(has_signed) {
                return Some(is_constrained || constrains(root));
            }
            last = self.intermediates.iter().find(has_signed)?;
            is_constrained |= constrains(last);
        }
        None
    }
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    let malformed = |_| Error::General("it is malformed; issue it again".into());
    X509Certificate::from_der(der).map(|(_, certificate)| certificate).map_err(malformed)
}

fn encoded<'a>(certificates: &[X509Certificate<'a>]) -> Vec<CertificateDer<'a>> {
    certificates.iter().map(|certificate| certificate.as_raw().into()).collect()
}

fn is_version_1(certificate: &X509Certificate<'_>) -> bool {
    certificate.version() == X509Version::V1
}

fn is_self_issued(certificate: &X509Certificate<'_>) -> bool {
    certificate.subject().as_raw() == certificate.issuer().as_raw()
}

fn is_current(certificate: &X509Certificate<'_>, now: UnixTime) -> bool {
    let validity = certificate.validity();
    (validity.not_before.timestamp()..=validity.not_after.timestamp())
        .contains(&now.as_secs().cast_signed())
}

/// Whether its purposes include TLS servers, and all its critical extensions are known (RFC 5280 §4.2).
fn is_for_servers(certificate: &X509Certificate<'_>) -> bool {
    let purposes = certificate.extended_key_usage();
    purposes.is_ok_and(|purposes| purposes.is_none_or(|purposes| purposes.value.server_auth))
        && certificate.extensions().iter().all(|extension| {
            let parsed = extension.parsed_extension();
            !extension.critical || !(parsed.unsupported() || parsed.error().is_some())
        })
}

fn may_sign(issuer: &X509Certificate<'_>, now: UnixTime) -> bool {
    is_current(issuer, now)
        && is_for_servers(issuer)
        && issuer
            .key_usage()
            .is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
}

/// Whether `depth` intermediate certificates may follow it.
fn allows(issuer: &X509Certificate<'_>, depth: usize) -> bool {
    issuer.basic_constraints().is_ok_and(|constraints| {
        let most = constraints.and_then(|constraints| constraints.value.path_len_constraint);
        most.is_none_or(|most| depth <= most as usize)
    })
}

fn constrains(issuer: &X509Certificate<'_>) -> bool {
    !matches!(issuer.name_constraints(), Ok(None))
}

fn signs(
    signer: &X509Certificate<'_>,
    message: &[u8],
    signature: &[u8],
    algorithms: Algorithms<'_>,
) -> bool {
    let key = &signer.public_key().subject_public_key.data;
    algorithms.iter().any(|algorithm| algorithm.verify_signature(key, message, signature).is_ok())
}

/// The common name counts only without an alternative name that could match. webpki does not apply name
/// constraints to it, so it does not count under those.
fn check_name(leaf: &X509Certificate<'_>, host: &str, is_constrained: bool) -> Result<(), String> {
    let address = host.parse::<IpAddr>().ok();
    let alternatives = leaf.subject_alternative_name().map_err(|error| error.to_string())?;
    let mut names = Vec::new();
    for name in alternatives.iter().flat_map(|names| &names.value.general_names) {
        match name {
            GeneralName::DNSName(name) => names.push((*name).to_owned()),
            GeneralName::IPAddress(bytes) if address.is_some() => {
                let short = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                let any = short.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
                names.push(any.map(|address| address.to_string()).unwrap_or_default());
            }
            _ => {}
        }
    }
    if names.is_empty() && !is_constrained {
        let common = leaf.subject().iter_common_name().next();
        names.extend(common.and_then(|name| name.as_str().ok()).map(str::to_owned));
    }
    let matches = |name: &String| match (address, name.strip_prefix("*.")) {
        (Some(address), _) => name.parse() == Ok(address),
        (None, Some(domain)) => host
            .split_once('.')
            .is_some_and(|(_, rest)| domain.contains('.') && rest.eq_ignore_ascii_case(domain)),
        (None, None) => name.eq_ignore_ascii_case(host),
    };
    if names.iter().any(matches) {
        return Ok(());
    }
    Err(format!(
        "it is for {names:?}, not for {host:?}; connect by such a name, or add the host to its subjectAltName"
    ))
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(trust) = &self.trust {
            trust.verify(&parse(leaf)?, sent, now, self.algorithms.all).map_err(Error::General)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let offered = self.algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
        let algorithms = offered.map_or(&[][..], |(_, algorithms)| algorithms);
        if signs(&parse(leaf)?, message, signed.signature(), algorithms) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        Err(rustls::CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let leaf = parse(leaf)?;
        let key = leaf.public_key().raw.into();
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

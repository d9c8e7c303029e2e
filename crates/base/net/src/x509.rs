//! The fields of a certificate that rustls does not expose (RFC 5280 §4.1).
//!
//! They are read only from this process's own files and from certificates that rustls has verified,
//! and never make a certificate trusted.

use std::net::IpAddr;

use time::OffsetDateTime;
use x509_parser::{
    error::X509Error,
    extensions::{GeneralName, ParsedExtension},
    oid_registry::{
        OID_EC_P256, OID_NIST_EC_P384, OID_SIG_ED25519, OID_X509_EXT_BASIC_CONSTRAINTS,
        OID_X509_EXT_KEY_USAGE, OID_X509_EXT_SUBJECT_ALT_NAME,
    },
    parse_x509_certificate,
    public_key::PublicKey,
    x509::{SubjectPublicKeyInfo, X509Name},
};

use quorate_proto::COMMON_NAME_PREFIX;

/// The most names of a client certificate that are looked up, and the longest one in bytes.
pub(crate) const IDENTITIES_MAX: usize = 32;
const IDENTITY_BYTES_MAX: usize = 512;

/// Parts of a certificate.
#[derive(Clone, Debug)]
pub(crate) struct Fields {
    /// In DER, like `subject`.
    pub(crate) issuer: Vec<u8>,
    pub(crate) subject: Vec<u8>,
    pub(crate) not_before: OffsetDateTime,
    pub(crate) not_after: OffsetDateTime,
    /// The DNS names and IP addresses among the subject alternative names.
    pub(crate) names: Vec<String>,
    /// The subject alternative names that can identify a user, and then the common name.
    pub(crate) identities: Vec<String>,
    pub(crate) is_ca: bool,
    /// Whether the key usage, if there is one, permits signatures.
    pub(crate) may_sign: bool,
    /// Whether its key is of a kind whose signatures ring cannot verify.
    pub(crate) has_unsupported_key: bool,
}

impl Fields {
    pub(crate) fn parse(der: &[u8]) -> Result<Self, X509Error> {
        let ([], certificate) = parse_x509_certificate(der)? else {
            return Err(X509Error::InvalidCertificate);
        };
        let mut fields = Self {
            issuer: certificate.issuer().as_raw().to_vec(),
            subject: certificate.subject().as_raw().to_vec(),
            not_before: certificate.validity().not_before.to_datetime(),
            not_after: certificate.validity().not_after.to_datetime(),
            names: Vec::new(),
            identities: Vec::new(),
            is_ca: false,
            may_sign: true,
            has_unsupported_key: is_unsupported(certificate.public_key()),
        };
        let used =
            [OID_X509_EXT_KEY_USAGE, OID_X509_EXT_BASIC_CONSTRAINTS, OID_X509_EXT_SUBJECT_ALT_NAME];
        for extension in certificate.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::KeyUsage(usage) => fields.may_sign = usage.digital_signature(),
                ParsedExtension::BasicConstraints(constraints) => fields.is_ca = constraints.ca,
                ParsedExtension::SubjectAlternativeName(alternative) => {
                    fields.names = alternative.general_names.iter().filter_map(host).collect();
                    fields.identities = identities(&alternative.general_names);
                }
                // The parser reports a malformed extension as another kind.
                _ if used.contains(&extension.oid) => {
                    return Err(X509Error::InvalidExtensions);
                }
                _ => {}
            }
        }
        fields.identities.extend(common_name(certificate.subject()));
        Ok(fields)
    }

    pub(crate) fn is_self_issued(&self) -> bool {
        self.issuer == self.subject
    }
}

fn is_unsupported(key: &SubjectPublicKeyInfo<'_>) -> bool {
    match key.parsed() {
        Ok(PublicKey::RSA(rsa)) => {
            let bytes = rsa.modulus.iter().skip_while(|byte| **byte == 0).count();
            !(2_048..=8_192).contains(&(bytes * 8))
        }
        Ok(PublicKey::EC(_)) => {
            let curve = key.algorithm.parameters.as_ref().and_then(|curve| curve.as_oid().ok());
            !curve.is_some_and(|curve| curve == OID_EC_P256 || curve == OID_NIST_EC_P384)
        }
        Ok(_) => key.algorithm.algorithm != OID_SIG_ED25519,
        // The handshake decides.
        Err(_) => false,
    }
}

/// The common name as an identity. A subject with several has none, because programs choose differently.
fn common_name(subject: &X509Name<'_>) -> Option<String> {
    let [name] = Vec::from_iter(subject.iter_common_name())[..] else { return None };
    let identity = format!("{COMMON_NAME_PREFIX}{}", name.as_str().ok()?);
    (identity.len() <= IDENTITY_BYTES_MAX).then_some(identity)
}

/// The URIs, then the DNS names. Only URIs have a colon, so a DNS name cannot pose as one. Neither can
/// pose as a common name.
fn identities(names: &[GeneralName<'_>]) -> Vec<String> {
    let uris = names.iter().filter_map(|name| match *name {
        GeneralName::URI(uri) if uri.contains(':') && !uri.starts_with(COMMON_NAME_PREFIX) => {
            Some(uri.to_owned())
        }
        _ => None,
    });
    let hosts = names.iter().filter_map(|name| match *name {
        GeneralName::DNSName(host) if !host.contains([':', '*']) => Some(host.to_ascii_lowercase()),
        _ => None,
    });
    let fits = |name: &String| (1..=IDENTITY_BYTES_MAX).contains(&name.len());
    uris.chain(hosts).filter(fits).take(IDENTITIES_MAX).collect()
}

/// A DNS name or an IP address as text.
fn host(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(host) => Some(host.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            Some(v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()?.to_string())
        }
        _ => None,
    }
}

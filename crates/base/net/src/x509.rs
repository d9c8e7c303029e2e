//! The fields of a certificate that rustls does not expose (RFC 5280 §4.1).
//!
//! They are read only from this process's own files and from certificates that rustls has verified,
//! and never decide whether a certificate is trusted.

use std::net::IpAddr;

use time::OffsetDateTime;
use yasna::{ASN1Result, BERReader, Tag, models::TaggedDerValue, parse_ber, tags::TAG_UTCTIME};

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
    /// The subject alternative names that can identify a user.
    pub(crate) identities: Vec<String>,
    pub(crate) is_ca: bool,
    /// Whether the key usage, if there is one, permits signatures.
    pub(crate) may_sign: bool,
}

impl Fields {
    pub(crate) fn parse(der: &[u8]) -> ASN1Result<Self> {
        parse_ber(der, |certificate| {
            certificate.read_sequence(|parts| {
                let fields = Self::read(parts.next())?;
                let (_algorithm, _signature) = (parts.next().read_der()?, parts.next().read_der()?);
                Ok(fields)
            })
        })
    }

    fn read(signed: BERReader<'_, '_>) -> ASN1Result<Self> {
        signed.read_sequence(|parts| {
            parts
                .read_optional(|version| version.read_tagged(Tag::context(0), |it| it.read_u8()))?;
            let (_serial, _algorithm) = (parts.next().read_der()?, parts.next().read_der()?);
            let issuer = parts.next().read_der()?;
            let (not_before, not_after) = parts
                .next()
                .read_sequence(|times| Ok((time(times.next())?, time(times.next())?)))?;
            let subject = parts.next().read_der()?;
            let names = Vec::new();
            let mut fields = Self {
                issuer,
                subject,
                not_before,
                not_after,
                names,
                identities: Vec::new(),
                is_ca: false,
                may_sign: true,
            };
            while let Some(part) = parts.read_optional(|part| part.read_tagged_der())? {
                if part.tag() == Tag::context(3) {
                    parse_ber(part.value(), |all| all.read_sequence_of(|it| fields.extend(it)))?;
                }
            }
            Ok(fields)
        })
    }

    /// Reads one extension (§4.2.1).
    fn extend(&mut self, extension: BERReader<'_, '_>) -> ASN1Result<()> {
        let (id, value) = extension.read_sequence(|parts| {
            let id = parts.next().read_tagged_der()?;
            parts.read_optional(|critical| critical.read_bool())?;
            Ok((id, parts.next().read_bytes()?))
        })?;
        match id.value() {
            // 2.5.29.15, keyUsage: the first bit is digitalSignature.
            [85, 29, 15] => {
                let (bits, _) = parse_ber(&value, |usage| usage.read_bitvec_bytes())?;
                self.may_sign = bits.first().is_some_and(|bits| bits & 0x80 != 0);
            }
            // 2.5.29.17, subjectAltName.
            [85, 29, 17] => {
                let names =
                    parse_ber(&value, |all| all.collect_sequence_of(|it| it.read_tagged_der()))?;
                self.names = names.iter().filter_map(|it| name(it.tag(), it.value())).collect();
                self.identities = identities(&names);
            }
            // 2.5.29.19, basicConstraints.
            [85, 29, 19] => {
                let parts =
                    parse_ber(&value, |all| all.collect_sequence_of(|it| it.read_tagged_der()))?;
                let is_true = |part: &TaggedDerValue| {
                    part.tag() == yasna::tags::TAG_BOOLEAN && part.value() != [0]
                };
                self.is_ca = parts.first().is_some_and(is_true);
            }
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn is_self_issued(&self) -> bool {
        self.issuer == self.subject
    }
}

fn time(reader: BERReader<'_, '_>) -> ASN1Result<OffsetDateTime> {
    Ok(if reader.lookahead_tag()? == TAG_UTCTIME {
        *reader.read_utctime()?.datetime()
    } else {
        *reader.read_generalized_time()?.datetime()
    })
}

/// The URIs, then the DNS names. Only URIs have a colon, so a DNS name cannot pose as one.
fn identities(names: &[TaggedDerValue]) -> Vec<String> {
    let of_kind = |number| {
        let names = names.iter().filter(move |name| name.tag() == Tag::context(number));
        let texts = names.filter_map(|name| str::from_utf8(name.value()).ok());
        texts.filter(|text| (1..=IDENTITY_BYTES_MAX).contains(&text.len()))
    };
    let uris = of_kind(6).filter(|uri| uri.contains(':')).map(str::to_owned);
    let hosts = of_kind(2).filter(|host| !host.contains([':', '*'])).map(str::to_ascii_lowercase);
    uris.chain(hosts).take(IDENTITIES_MAX).collect()
}

fn name(tag: Tag, value: &[u8]) -> Option<String> {
    match tag.tag_number {
        2 => String::from_utf8(value.to_vec()).ok(),
        7 => {
            let v4 = <[u8; 4]>::try_from(value).map(IpAddr::from);
            Some(v4.or_else(|_| <[u8; 16]>::try_from(value).map(IpAddr::from)).ok()?.to_string())
        }
        _ => None,
    }
}

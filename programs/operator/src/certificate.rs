//! Issues the certificate that all nodes of a cluster share, for clients and for peers.
//!
//! The CA signs nothing else. Its certificate is renewed with the same key and name, so the old and
//! the new one verify the same certificates, and nodes and clients may load them in any order.

use anyhow::{Context, Result};
use quorate_operator_plan::Certificate;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use time::OffsetDateTime;

use crate::names::{CA, CA_KEY, CERTIFICATE, KEY, Names};

/// How long before its issue a certificate is valid, for clocks that are behind.
const SKEW_SECONDS: u64 = 300;

/// What remains of the earlier Secret, in PEM.
#[derive(Default)]
pub struct Kept<'a> {
    pub ca_key: Option<&'a str>,
    pub ca: Option<&'a str>,
}

/// Returns the keys of the Secret with their contents.
pub fn issue(names: &Names, plan: &Certificate, kept: Kept) -> Result<[(&'static str, String); 4]> {
    let ca_key = kept.ca_key.map_or_else(KeyPair::generate, KeyPair::from_pem);
    let ca_key = ca_key.with_context(|| format!("invalid {CA_KEY}; delete {}", names.tls()))?;
    let mut ca = params(Vec::new(), plan.ca_issued, Certificate::CA_VALIDITY_SECONDS)?;
    ca.distinguished_name.push(DnType::CommonName, format!("{} CA", names.name));
    ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    ca.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    // A serial number is derived from the key by default, and must differ after a renewal.
    ca.serial_number = Some(plan.ca_issued.into());
    let ca_pem = match kept.ca_key.and(kept.ca) {
        Some(pem) => pem.to_owned(),
        None => ca.self_signed(&ca_key)?.pem(),
    };

    let hosts = vec![
        format!("*.{}", names.domain()),
        format!("*.{}.cluster.local", names.domain()),
        names.service_host(),
        format!("{}.cluster.local", names.service_host()),
        format!("{}.{}", names.name, names.namespace),
        names.name.clone(),
    ];
    let mut node = params(hosts, plan.issued, plan.validity_seconds)?;
    node.distinguished_name.push(DnType::CommonName, &names.name);
    node.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    node.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    node.use_authority_key_identifier_extension = true;
    let key = KeyPair::generate()?;
    let node = node.signed_by(&key, &Issuer::from_params(&ca, &ca_key))?;
    Ok([
        (CA, ca_pem),
        (CA_KEY, ca_key.serialize_pem()),
        (CERTIFICATE, node.pem()),
        (KEY, key.serialize_pem()),
    ])
}

fn params(hosts: Vec<String>, issued: u64, validity_seconds: u64) -> Result<CertificateParams> {
    let time = |seconds: u64| anyhow::Ok(OffsetDateTime::from_unix_timestamp(seconds.try_into()?)?);
    let mut params = CertificateParams::new(hosts)?;
    params.not_before = time(issued.saturating_sub(SKEW_SECONDS))?;
    params.not_after = time(issued + validity_seconds)?;
    Ok(params)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_old_and_the_renewed_ca_both_verify_a_certificate_until_it_expires() {
        let names = Names { name: "shop".into(), namespace: "a".into(), uid: String::new() };
        let plan = |issued| Certificate {
            issued,
            validity_seconds: 1000,
            ca_issued: issued,
            renew: String::new(),
        };
        let (first, later) = (1_800_000_000, 2_000_000_000);
        let [(_, old_ca), (_, ca_key), ..] = issue(&names, &plan(first), Kept::default()).unwrap();
        let [(_, other_ca), ..] = issue(&names, &plan(later), Kept::default()).unwrap();
        let kept = Kept { ca_key: Some(&ca_key), ca: None };
        let [(_, new_ca), _, (_, node), (_, key)] = issue(&names, &plan(later), kept).unwrap();
        let is_good = |ca: &str, host: &str, at| {
            let own = (node.as_bytes(), key.as_bytes());
            quorate_net::is_valid_for(ca.as_bytes(), own, host, Duration::from_secs(at))
        };
        assert_ne!(old_ca, new_ca);
        assert!(is_good(&old_ca, &names.host(8), later));
        assert!(is_good(&new_ca, &names.service_host(), later + 999));
        assert!(is_good(&new_ca, "shop.a.svc.cluster.local", later));
        assert!(is_good(&new_ca, "shop-0.shop-nodes.a.svc.cluster.local", later));
        assert!(!is_good(&new_ca, &names.host(0), later + 1001));
        assert!(!is_good(&new_ca, "shop-0.shop-nodes.b.svc", later));
        assert!(!is_good(&other_ca, &names.host(0), later));
    }
}

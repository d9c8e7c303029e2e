//! Reads a JSON Web Key Set (RFC 7517), and keeps only the public keys that can verify signatures.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use jsonwebtoken::Algorithm;
use ring::digest::{Context, SHA256};
use serde_json::Value;

use quorate_proto::auth::v1::PublicKey;

/// The largest key set or document of discovery, in bytes.
pub const DOCUMENT_BYTES_MAX: usize = 256 << 10;

/// The maximum number of keys in a set, and of bytes in the id of one.
const KEYS_MAX: usize = 64;
const KEY_ID_BYTES_MAX: usize = 256;

/// The only algorithms, each with the type of its keys. None has a shared secret.
pub(crate) const ALGORITHMS: [(&str, Algorithm, &str); 9] = [
    ("RS256", Algorithm::RS256, "RSA"),
    ("RS384", Algorithm::RS384, "RSA"),
    ("RS512", Algorithm::RS512, "RSA"),
    ("PS256", Algorithm::PS256, "RSA"),
    ("PS384", Algorithm::PS384, "RSA"),
    ("PS512", Algorithm::PS512, "RSA"),
    ("ES256", Algorithm::ES256, "P-256"),
    ("ES384", Algorithm::ES384, "P-384"),
    ("EdDSA", Algorithm::EdDSA, "Ed25519"),
];

/// The usable keys of a set, in an order that does not depend on that of the set. Others are skipped
/// (RFC 7517 §5).
///
/// # Errors
/// If the set is malformed or too large, has a private key, or has no usable key.
pub fn read_keys(set: &[u8]) -> Result<Vec<PublicKey>, String> {
    if set.len() > DOCUMENT_BYTES_MAX {
        return Err(format!("the key set has more than {DOCUMENT_BYTES_MAX} bytes"));
    }
    let set: Value = serde_json::from_slice(set).unwrap_or_default();
    let all = set["keys"].as_array().ok_or("the key set is not JSON with a list `keys`")?;
    if all.iter().any(|key| key.get("d").or(key.get("k")).is_some()) {
        return Err("the key set has a private or shared key: use only public keys".into());
    }
    let mut keys: Vec<_> = all.iter().filter_map(read_key).collect();
    keys.sort_by(|a, b| (&a.key_id, a.fingerprint).cmp(&(&b.key_id, b.fingerprint)));
    keys.dedup();
    match keys.len() {
        0 => Err("the key set has no key for signatures of the types RSA (2,048 to 8,192 bits), \
                  P-256, P-384 or Ed25519"
            .into()),
        1..=KEYS_MAX => Ok(keys),
        count => Err(format!("the key set has {count} keys; the limit is {KEYS_MAX}")),
    }
}

fn read_key(key: &Value) -> Option<PublicKey> {
    let text = |name: &str| key[name].as_str().unwrap_or_default();
    let bytes = |name: &str| URL_SAFE_NO_PAD.decode(text(name).trim_end_matches('=')).ok();
    // Some issuers write integers with a leading zero.
    let integer = |name: &str| -> Option<Vec<u8>> {
        Some(bytes(name)?.into_iter().skip_while(|byte| *byte == 0).collect())
    };
    let point = || Some([vec![4], bytes("x")?, bytes("y")?].concat());
    let (key_type, material, exponent, lengths) = match (text("kty"), text("crv")) {
        ("RSA", _) => ("RSA", integer("n")?, integer("e")?, 256..=1_024),
        ("EC", "P-256") => ("P-256", point()?, Vec::new(), 65..=65),
        ("EC", "P-384") => ("P-384", point()?, Vec::new(), 97..=97),
        ("OKP", "Ed25519") => ("Ed25519", bytes("x")?, Vec::new(), 32..=32),
        _ => return None,
    };
    let (key_id, algorithm) = (text("kid"), text("alg"));
    let operations = key["key_ops"].as_array();
    let is_usable = lengths.contains(&material.len())
        && exponent.len() <= 8
        && key_id.len() <= KEY_ID_BYTES_MAX
        && ["", "sig"].contains(&text("use"))
        && operations.is_none_or(|operations| operations.iter().any(|name| name == "verify"))
        && ALGORITHMS.iter().any(|row| row.2 == key_type && ["", row.0].contains(&algorithm));
    is_usable.then(|| PublicKey {
        fingerprint: hash(&[key_id.as_bytes(), algorithm.as_bytes(), &material, &exponent]),
        key_id: key_id.to_owned(),
        key_type: key_type.to_owned(),
        algorithm: algorithm.to_owned(),
        material: material.into(),
        exponent: exponent.into(),
    })
}

/// The first 64 bits of the SHA-256 hash of some fields.
#[must_use]
pub fn hash(fields: &[&[u8]]) -> u64 {
    let mut context = Context::new(&SHA256);
    for field in fields {
        context.update(&(field.len() as u64).to_be_bytes());
        context.update(field);
    }
    u64::from_be_bytes(*context.finish().as_ref().first_chunk().expect("it has 32 bytes"))
}

//! Reads a JSON Web Key Set (RFC 7517), and keeps only the public keys that can verify signatures.

use core::ops::RangeInclusive;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use jsonwebtoken::Algorithm;
use ring::digest::{Context, SHA256};
use serde_json::Value;

use crate::fault::quoted;
use quorate_proto::auth::v1::PublicKey;

/// The largest key set or document of discovery, in bytes.
pub const DOCUMENT_BYTES_MAX: usize = 256 << 10;

/// The maximum number of keys in a set, and of bytes in the id of one.
const KEYS_MAX: usize = 64;
const KEY_ID_BYTES_MAX: usize = 256;

/// For how many skipped keys the reason is reported.
const SKIPPED_MAX: usize = 4;
/// The first byte of an uncompressed point of a curve (SEC 1 §2.3.3).
const UNCOMPRESSED_POINT: u8 = 4;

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

/// The content of a JSON Web Key Set.
#[derive(Debug, PartialEq)]
pub struct KeySet {
    /// The usable keys, in an order that does not depend on that of the set.
    pub keys: Vec<PublicKey>,
    /// Why the first of the others were skipped (RFC 7517 §5); empty if none was.
    pub skipped: String,
}

/// Why a key set is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeySetError {
    /// The document exceeds [`DOCUMENT_BYTES_MAX`].
    #[error("the key set has more than {DOCUMENT_BYTES_MAX} bytes")]
    TooLarge,
    /// The document is not a key set.
    #[error("the key set is not JSON with a list `keys`")]
    Malformed,
    /// A key has a secret part.
    #[error("the key set has a private or shared key: use only public keys")]
    PrivateKey,
    /// The list of keys is empty.
    #[error("the key set has no key")]
    Empty,
    /// All keys were skipped, for these reasons.
    #[error("the key set has no key for signatures: {0}")]
    NoUsableKey(String),
    /// The set has too many usable keys.
    #[error("the key set has {0} keys; the limit is {KEYS_MAX}")]
    TooManyKeys(usize),
}

/// Reads a key set.
///
/// # Errors
/// If the set is malformed or too large, has a private key, or has no usable key.
pub fn read_keys(set: &[u8]) -> Result<KeySet, KeySetError> {
    if set.len() > DOCUMENT_BYTES_MAX {
        return Err(KeySetError::TooLarge);
    }
    let set: Value = serde_json::from_slice(set).unwrap_or_default();
    let all = set["keys"].as_array().ok_or(KeySetError::Malformed)?;
    // `d` is a private key, and `k` a shared one. Some libraries write each field that a key lacks
    // as `null` or as an empty text.
    if all.iter().flat_map(|key| [&key["d"], &key["k"]]).any(|part| !part.is_null() && part != "") {
        return Err(KeySetError::PrivateKey);
    }
    let mut keys = Vec::new();
    let mut skipped = Vec::new();
    for key in all {
        match read_key(key) {
            Ok(key) => keys.push(key),
            Err(fault) if skipped.len() < SKIPPED_MAX => {
                let id = quoted(key["kid"].as_str().unwrap_or_default());
                skipped.push(format!("key {id} {fault}"));
            }
            Err(_) => {}
        }
    }
    keys.sort_by(|a, b| (&a.key_id, a.fingerprint).cmp(&(&b.key_id, b.fingerprint)));
    keys.dedup();
    let skipped = skipped.join("; ");
    match keys.len() {
        0 if all.is_empty() => Err(KeySetError::Empty),
        0 => Err(KeySetError::NoUsableKey(skipped)),
        1..=KEYS_MAX => Ok(KeySet { keys, skipped }),
        count => Err(KeySetError::TooManyKeys(count)),
    }
}

/// A key, or why it is not usable; that continues the words "the key".
fn read_key(key: &Value) -> Result<PublicKey, String> {
    let text = |name: &str| key[name].as_str().unwrap_or_default();
    let key_id = text("kid");
    let algorithm = text("alg");
    if !["", "sig"].contains(&text("use")) {
        return Err(format!("has the `use` {}, not \"sig\"", quoted(text("use"))));
    }
    let operations = key["key_ops"].as_array().filter(|operations| !operations.is_empty());
    if operations.is_some_and(|operations| operations.iter().all(|name| name != "verify")) {
        return Err("has `key_ops` without \"verify\"".into());
    }
    if key_id.len() > KEY_ID_BYTES_MAX {
        return Err(format!("has an id of more than {KEY_ID_BYTES_MAX} bytes"));
    }
    let point = |size| -> Result<_, String> {
        Ok([vec![UNCOMPRESSED_POINT], coordinate(key, "x", size)?, coordinate(key, "y", size)?]
            .concat())
    };
    let (key_type, material, exponent) = match (text("kty"), text("crv")) {
        ("RSA", _) => ("RSA", integer(key, "n", 256..=1_024)?, integer(key, "e", 1..=8)?),
        ("EC", "P-256") => ("P-256", point(32)?, Vec::new()),
        ("EC", "P-384") => ("P-384", point(48)?, Vec::new()),
        ("OKP", "Ed25519") => ("Ed25519", sized(bytes(key, "x")?, "x", 32..=32)?, Vec::new()),
        (kind, curve) => {
            let name = quoted(format!("{kind} {curve}").trim_end());
            return Err(format!("has the type {name}, not RSA, P-256, P-384 or Ed25519"));
        }
    };
    // A key without `alg` may be used with any algorithm of its type.
    if !ALGORITHMS
        .iter()
        .any(|&(name, _, kind)| kind == key_type && ["", name].contains(&algorithm))
    {
        let name = quoted(algorithm);
        return Err(format!("has the `alg` {name}, which is not allowed for {key_type}"));
    }
    Ok(PublicKey {
        fingerprint: hash(&[key_id.as_bytes(), algorithm.as_bytes(), &material, &exponent]),
        key_id: key_id.to_owned(),
        key_type: key_type.to_owned(),
        algorithm: algorithm.to_owned(),
        material: material.into(),
        exponent: exponent.into(),
    })
}

/// A field in either alphabet of base64, with or without padding and line breaks.
fn bytes(key: &Value, name: &str) -> Result<Vec<u8>, String> {
    let text = key[name].as_str().ok_or_else(|| format!("has no `{name}`"))?;
    let text = text.replace('+', "-").replace('/', "_").replace(['=', '\r', '\n'], "");
    URL_SAFE_NO_PAD.decode(text).map_err(|_| format!("has an `{name}` that is not base64"))
}

/// An integer without the leading zeros that some issuers write.
fn integer(key: &Value, name: &str, sizes: RangeInclusive<usize>) -> Result<Vec<u8>, String> {
    sized(bytes(key, name)?.into_iter().skip_while(|byte| *byte == 0).collect(), name, sizes)
}

/// An integer of a fixed size, whose leading zeros some issuers omit.
fn coordinate(key: &Value, name: &str, size: usize) -> Result<Vec<u8>, String> {
    let digits = integer(key, name, 1..=size)?;
    Ok([vec![0; size - digits.len()], digits].concat())
}

fn sized(bytes: Vec<u8>, name: &str, sizes: RangeInclusive<usize>) -> Result<Vec<u8>, String> {
    if sizes.contains(&bytes.len()) {
        return Ok(bytes);
    }
    let [bits, min, max] = [bytes.len(), *sizes.start(), *sizes.end()].map(|size| 8 * size);
    Err(format!("has an `{name}` of {bits} bits, not {min} to {max}"))
}

/// The estimated processor time of one check with a key in a release build, in microseconds.
#[must_use]
pub fn check_micros(key: &PublicKey) -> u32 {
    match &*key.key_type {
        "RSA" => 40 * (key.material.len().div_ceil(256) as u32).pow(2),
        "P-384" => 900,
        _ => 80,
    }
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

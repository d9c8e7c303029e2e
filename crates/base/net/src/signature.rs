//! Signs what a node gives to a client and later takes back, with HMAC-SHA-256 (RFC 2104).

use ring::{hmac, rand};

/// A new secret key, from the operating system's random numbers.
#[must_use]
pub fn new_key() -> [u8; 32] {
    rand::generate(&rand::SystemRandom::new()).expect("the system has random numbers").expose()
}

/// The signature of a message, 32 bytes.
#[must_use]
pub fn sign(key: &[u8], message: &[u8]) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), message).as_ref().to_vec()
}

/// Whether a signature is that of the message, in constant time. None is valid for an empty key.
#[must_use]
pub fn verify(key: &[u8], message: &[u8], signature: &[u8]) -> bool {
    !key.is_empty()
        && hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, key), message, signature).is_ok()
}

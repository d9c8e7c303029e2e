//! The cryptography of chosen passwords and of the tokens of their logins (decision 64).
//!
//! A slow hash derives a key from a password, and the cluster stores only a hash of that key. A token
//! has the key itself, and a signature of its user and expiry. So the state is not enough to make a
//! token, and a token is not enough to extend itself or to guess the password.

use std::{fmt, num::NonZeroU32};

use ring::{hmac, pbkdf2};

use crate::token::{random, token_sha256};
use quorate_proto::command::v1::PasswordHash;

/// Lets secret scanners recognize the token of a login.
const PREFIX: &str = "ql_";

/// The bytes of a token: its user, its expiry and the key, and then the signature of these.
const USER_OFFSET: usize = 0;
const EXPIRY_OFFSET: usize = 8;
const KEY_OFFSET: usize = 16;
const SIGNED_BYTES: usize = 48;
const TOKEN_BYTES: usize = SIGNED_BYTES + 32;

/// What the slow hash makes of a password. `Debug` hides it.
#[derive(Clone, Copy)]
pub struct DerivedKey([u8; 32]);

impl DerivedKey {
    /// Runs the slow hash with the salt and the cost of `hash`.
    #[must_use]
    pub fn of(password: &[u8], hash: &PasswordHash) -> Self {
        let iterations = NonZeroU32::new(hash.iterations).unwrap_or(NonZeroU32::MIN);
        let mut key = [0; 32];
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA512, iterations, &hash.salt, password, &mut key);
        Self(key)
    }

    /// Whether it is that of the right password.
    #[must_use]
    pub fn matches(&self, hash: &PasswordHash) -> bool {
        // The time of the comparison shows only how two hashes differ, which leads to no key.
        token_sha256(&self.0) == hash.sha256[..]
    }
}

impl fmt::Debug for DerivedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DerivedKey(..)")
    }
}

/// A hash that no password matches, and whose check takes as long as that of any other.
#[must_use]
pub fn decoy(iterations: u32) -> PasswordHash {
    let bytes = || [random(), random()].concat().into();
    PasswordHash { salt: bytes(), iterations, sha256: bytes(), signing_key: bytes() }
}

/// Runs the slow hash for a new password.
#[must_use]
pub fn hash(password: &[u8], iterations: u32) -> PasswordHash {
    let salted = decoy(iterations);
    let sha256 = token_sha256(&DerivedKey::of(password, &salted).0).to_vec().into();
    PasswordHash { sha256, ..salted }
}

/// A fast hash of an attempt, by which a node recognizes a password that it has checked. Never store it.
#[must_use]
pub fn fingerprint(password: &[u8], hash: &PasswordHash) -> [u8; 32] {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &hash.salt), password);
    tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

fn signing_key(hash: &PasswordHash) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &hash.signing_key)
}

/// The token of a login, as a client has sent it or will get it. `Debug` hides it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct LoginToken([u8; TOKEN_BYTES]);

impl LoginToken {
    /// A token of a user that expires at a time of day, in milliseconds since 1970.
    #[must_use]
    pub fn issue(user_id: u64, expires_ms: u64, key: &DerivedKey, hash: &PasswordHash) -> Self {
        let signed = [&user_id.to_be_bytes()[..], &expires_ms.to_be_bytes(), &key.0].concat();
        let bytes = [&signed, hmac::sign(&signing_key(hash), &signed).as_ref()].concat();
        Self(bytes.try_into().expect("the parts have fixed sizes"))
    }

    /// Reads a text that has the form of such a token.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        let digits = text.strip_prefix(PREFIX.as_bytes())?;
        if digits.len() != 2 * TOKEN_BYTES {
            return None;
        }
        let mut bytes = [0; TOKEN_BYTES];
        for (position, digit) in digits.iter().enumerate() {
            let value = u8::try_from(char::from(*digit).to_digit(16)?).ok()?;
            bytes[position / 2] = (bytes[position / 2] << 4) | value;
        }
        Some(Self(bytes))
    }

    /// The token's text. Never log it.
    #[must_use]
    pub fn expose(&self) -> String {
        let digits = self.0.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
        PREFIX
            .chars()
            .chain(digits.filter_map(|digit| char::from_digit(digit.into(), 16)))
            .collect()
    }

    /// The user that it names.
    #[must_use]
    pub fn user_id(&self) -> u64 {
        self.number(USER_OFFSET)
    }

    /// The expiry that it names.
    #[must_use]
    pub fn expires_ms(&self) -> u64 {
        self.number(EXPIRY_OFFSET)
    }

    /// Whether a login with this password has issued it. It may have expired.
    #[must_use]
    pub fn is_of(&self, hash: &PasswordHash) -> bool {
        let (signed, signature) = self.0.split_at(SIGNED_BYTES);
        hmac::verify(&signing_key(hash), signed, signature).is_ok()
            && token_sha256(&signed[KEY_OFFSET..]) == hash.sha256[..]
    }

    fn number(&self, start: usize) -> u64 {
        u64::from_be_bytes(self.0[start..start + 8].try_into().expect("it has 8 bytes"))
    }
}

impl fmt::Debug for LoginToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LoginToken(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_needs_the_password_and_the_state_and_cannot_be_changed() {
        let stored = hash(b"secret", 10);
        let (right, wrong) =
            (DerivedKey::of(b"secret", &stored), DerivedKey::of(b"guess", &stored));
        assert!(right.matches(&stored) && !wrong.matches(&stored));
        let token = LoginToken::issue(7, 9, &right, &stored);
        let read = LoginToken::parse(token.expose().as_bytes()).unwrap();
        assert!(read.is_of(&stored) && (read.user_id(), read.expires_ms()) == (7, 9));
        assert!(!read.is_of(&hash(b"secret", 10)), "the password was set again");
        assert!(!LoginToken::issue(7, 9, &wrong, &stored).is_of(&stored));
        for position in 0..TOKEN_BYTES {
            let mut changed = token.clone();
            changed.0[position] ^= 1;
            assert!(!changed.is_of(&stored), "{position}");
        }
    }
}

//! Tokens: `qt_` and 256 random bits, which a client generates, or a JWT of an issuer.
//!
//! Of the first, the cluster stores only a hash and a SCRAM verifier. It cannot be guessed, so the
//! hash need not be slow. No `Debug` output and no error contains a token.

pub mod password;

use std::{fmt, fs::File, io::Read as _, path::Path, str::FromStr, sync::Arc};

use ring::{
    digest,
    rand::{self, SystemRandom},
};

use crate::{Error, scram};
use quorate_proto::auth::v1::Secret;

/// Lets secret scanners recognize a token.
const PREFIX: &str = "qt_";

/// The characters after the prefix: 256 bits need 43 in base64, and 64 in hexadecimal.
const LENGTHS: std::ops::RangeInclusive<usize> = 43..=128;

/// The secret that identifies a user. Cheap to clone.
///
/// ```
/// use quorate_net::Token;
///
/// let token = Token::generate();
/// assert!(token.expose().starts_with("qt_"));
/// assert_eq!(format!("{token:?}"), "Token(..)");
/// ```
#[derive(Clone)]
pub struct Token(Arc<str>);

impl Token {
    /// The size of the longest token, in bytes. A JWT with many groups has several kB.
    pub const BYTES_MAX: usize = 16 << 10;

    /// Generates a token with the operating system's random numbers.
    #[must_use]
    pub fn generate() -> Self {
        let [high, low] = [random(), random()].map(u128::from_be_bytes);
        Self(format!("{PREFIX}{high:032x}{low:032x}").into())
    }

    /// Reads a file that contains only a token, and perhaps white space around it.
    ///
    /// # Errors
    /// If the file cannot be read or contains something else.
    pub fn from_file(path: &Path) -> Result<Self, Error> {
        let wrong =
            |reason: &dyn fmt::Display| Error::File { path: path.into(), why: reason.to_string() };
        let mut bytes = Vec::new();
        File::open(path)
            .and_then(|file| file.take(2 * Self::BYTES_MAX as u64).read_to_end(&mut bytes))
            .map_err(|reason| wrong(&reason))?;
        String::from_utf8_lossy(&bytes).parse().map_err(|reason: Error| wrong(&reason))
    }

    /// The token's text. Never log it.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Whether it has the form of a JWT. Only a node verifies it.
    #[must_use]
    pub fn is_jwt(&self) -> bool {
        self.0.contains('.')
    }

    /// What the cluster stores of the token.
    #[must_use]
    pub fn secret(&self) -> Secret {
        Secret {
            sha256: token_sha256(self.0.as_bytes()).to_vec().into(),
            scram: Some(scram::verifier(self.0.as_bytes(), scram::SALT)),
        }
    }
}

impl FromStr for Token {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let text = text.trim();
        if text.starts_with(['"', '\'']) {
            return Err(Error::WrappedToken("the quotes around it"));
        }
        if text.get(..7).is_some_and(|start| start.eq_ignore_ascii_case("bearer ")) {
            return Err(Error::WrappedToken("the word `Bearer` before it"));
        }
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        let rest = text.strip_prefix(PREFIX).unwrap_or_default();
        let is_own = LENGTHS.contains(&rest.len()) && rest.bytes().all(is_allowed);
        // A JWT may lack its signature, so that the node refuses it and logs why.
        let is_jwt = matches!(Vec::from_iter(text.splitn(4, '.'))[..], [header, claims, _]
            if !header.is_empty() && !claims.is_empty())
            && text.len() <= Self::BYTES_MAX
            && text.bytes().all(|byte| byte == b'.' || is_allowed(byte));
        if is_own || is_jwt { Ok(Self(text.into())) } else { Err(Error::NotAToken) }
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

/// The hash of a token's text, by which the cluster finds its user.
#[must_use]
pub fn token_sha256(text: &[u8]) -> [u8; 32] {
    digest::digest(&digest::SHA256, text).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

fn random() -> [u8; 16] {
    rand::generate(&SystemRandom::new()).expect("the system has random numbers").expose()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_back_and_no_error_quotes_a_damaged_one() {
        let token = Token::generate();
        assert_ne!(token.expose(), Token::generate().expose());
        let file = tempfile::NamedTempFile::new().expect("a file");
        let read = |text: &str| {
            std::fs::write(file.path(), text).expect("written");
            Token::from_file(file.path())
        };
        let text = token.expose();
        assert_eq!(read(&format!("{text}\n")).expect("a token").expose(), text);
        let jwt = format!("eyJhbGciOiJFUzI1NiJ9.{}.c2ln", "e".repeat(12_000));
        assert!(read(&format!("{jwt}\n")).is_ok_and(|read| read.is_jwt() && read.expose() == jwt));
        assert!(!token.is_jwt());
        for (wrapped, mistake) in
            [(format!("Bearer {jwt}"), "`Bearer`"), (format!("{text:?}"), "quotes")]
        {
            assert!(read(&wrapped).is_err_and(|error| error.to_string().contains(mistake)));
        }
        let (twice, long) = (format!("{text}\n{text}"), jwt.clone() + &"e".repeat(5_000));
        for damaged in ["", &text[..40], &text[3..], &twice, &jwt[..900], &long, "a.b.c.d"] {
            let error = read(damaged).expect_err("it is no token");
            assert!(!format!("{error} {error:?}").contains(&text[3..20]), "{error}");
        }
    }
}

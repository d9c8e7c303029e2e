//! The cryptography of SCRAM (RFC 5802, RFC 7677), with a token as the password.
//!
//! A server names one salt before it knows which of a user's tokens the client has. So all tokens
//! have the same salt, which is safe because each has 256 random bits. It also hides whether a user
//! exists. The messages of the exchange are up to the protocol that uses it.

use std::num::NonZeroU32;

use ring::{digest, hmac, pbkdf2};

use quorate_proto::auth::v1::ScramVerifier;

/// The salt that a server sends for every user.
pub const SALT: &[u8] = b"quorate-token-v1";

/// The number of iterations that it sends: the minimum of RFC 7677 §4.
pub const ITERATIONS: NonZeroU32 = NonZeroU32::new(4_096).expect("it is not 0");

/// The hash function of a mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hash {
    /// `SCRAM-SHA-256`.
    Sha256,
    /// `SCRAM-SHA-512`.
    Sha512,
}

/// The keys that are derived from a password (RFC 5802 §3).
struct Keys {
    client_key: Vec<u8>,
    /// The hash of `client_key`. The server stores only this, so its data yields no proof.
    stored_key: Vec<u8>,
    server_key: Vec<u8>,
}

/// What a client computes for one exchange.
#[derive(Clone, Debug)]
pub struct ClientExchange {
    /// ClientProof, which the client sends.
    pub proof: Vec<u8>,
    /// ServerSignature, which the client expects in the response.
    pub server_signature: Vec<u8>,
}

impl Hash {
    fn hmac(self) -> hmac::Algorithm {
        if self == Self::Sha256 { hmac::HMAC_SHA256 } else { hmac::HMAC_SHA512 }
    }

    fn sign(self, key: &[u8], message: &[u8]) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(self.hmac(), key), message).as_ref().to_vec()
    }

    fn digest(self, data: &[u8]) -> Vec<u8> {
        digest::digest(self.hmac().digest_algorithm(), data).as_ref().to_vec()
    }

    /// Derives the keys of a password. A token is ASCII, so SASLprep does not change it.
    fn keys(self, password: &[u8], salt: &[u8]) -> Keys {
        let (algorithm, mut salted) = match self {
            Self::Sha256 => (pbkdf2::PBKDF2_HMAC_SHA256, vec![0; 32]),
            Self::Sha512 => (pbkdf2::PBKDF2_HMAC_SHA512, vec![0; 64]),
        };
        pbkdf2::derive(algorithm, ITERATIONS, salt, password, &mut salted);
        let client_key = self.sign(&salted, b"Client Key");
        let stored_key = self.digest(&client_key);
        let server_key = self.sign(&salted, b"Server Key");
        Keys { client_key, stored_key, server_key }
    }

    /// A client's side: its ClientProof for an AuthMessage, and the ServerSignature that it expects.
    #[must_use]
    pub fn prove(self, password: &[u8], salt: &[u8], message: &[u8]) -> ClientExchange {
        let keys = self.keys(password, salt);
        let client_signature = self.sign(&keys.stored_key, message);
        let proof = xor(&keys.client_key, &client_signature);
        let server_signature = self.sign(&keys.server_key, message);
        ClientExchange { proof, server_signature }
    }
}

/// What a client has sent to show that it has a token.
#[derive(Clone, Copy, Debug)]
pub struct Proof<'a> {
    /// The mechanism.
    pub hash: Hash,
    /// AuthMessage. The server must have checked that it has the server's fresh nonce.
    pub message: &'a [u8],
    /// ClientProof, decoded from base64.
    pub proof: &'a [u8],
}

impl Proof<'_> {
    /// The ServerSignature, if the proof is of the token of this verifier.
    #[must_use]
    pub fn verify(&self, verifier: &ScramVerifier) -> Option<Vec<u8>> {
        let (stored, server) = match self.hash {
            Hash::Sha256 => (&verifier.stored_key, &verifier.server_key),
            Hash::Sha512 => (&verifier.stored_key_512, &verifier.server_key_512),
        };
        let client = xor(self.proof, &self.hash.sign(stored, self.message));
        // The time of the comparison shows only how two hashes differ, which leads to no key.
        let is_valid = self.proof.len() == stored.len() && self.hash.digest(&client) == stored[..];
        is_valid.then(|| self.hash.sign(server, self.message))
    }
}

/// What the cluster stores to verify proofs of a password.
pub(crate) fn verifier(password: &[u8], salt: &[u8]) -> ScramVerifier {
    let sha256 = Hash::Sha256.keys(password, salt);
    let sha512 = Hash::Sha512.keys(password, salt);
    ScramVerifier {
        salt: salt.to_vec().into(),
        iterations: ITERATIONS.get(),
        stored_key: sha256.stored_key.into(),
        server_key: sha256.server_key.into(),
        stored_key_512: sha512.stored_key.into(),
        server_key_512: sha512.server_key.into(),
    }
}

fn xor(left: &[u8], right: &[u8]) -> Vec<u8> {
    left.iter().zip(right).map(|(left, right)| left ^ right).collect()
}

#[cfg(test)]
mod tests {
    use base64::{Engine as _, engine::general_purpose::STANDARD};

    use super::*;

    #[test]
    fn the_verifier_accepts_the_exchange_of_rfc_7677() {
        let decode = |text: &str| STANDARD.decode(text).expect("base64");
        let salt = "W22ZaJ0SNY7soEsUEjb6gQ==";
        let nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let message =
            format!("n=user,r=rOprNGfwEbeRWgbNEkqO,r={nonce},s={salt},i=4096,c=biws,r={nonce}");
        let proof = decode("dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=");
        let proof = Proof { hash: Hash::Sha256, message: message.as_bytes(), proof: &proof };
        let signature = decode("6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        assert_eq!(proof.verify(&verifier(b"pencil", &decode(salt))), Some(signature));
    }

    #[test]
    fn a_proof_holds_only_for_its_password_and_its_message() {
        let [own, other] = [b"one", b"two"].map(|password| verifier(password, SALT));
        for hash in [Hash::Sha256, Hash::Sha512] {
            let exchange = hash.prove(b"one", SALT, b"nonce");
            let proof = Proof { hash, message: b"nonce", proof: &exchange.proof };
            assert_eq!(proof.verify(&own), Some(exchange.server_signature));
            assert_eq!(proof.verify(&other), None);
            assert_eq!(Proof { message: b"replayed", ..proof }.verify(&own), None);
            assert_eq!(Proof { proof: &[], ..proof }.verify(&ScramVerifier::default()), None);
        }
    }
}

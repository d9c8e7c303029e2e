//! SASL: the exchanges of PLAIN (RFC 4616) and SCRAM (RFC 5802), with a token as the password.
//!
//! A login only finds the connection's credential. Each later request is authorized with that
//! credential, so a revoked token ends the connection's rights. Without a login, the credential is
//! the certificate.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;

use crate::{
    codec::{Decoded, Malformed, Reader, Writer},
    context::Context,
    errors::{Code, is_transient},
    frames::Frame,
};
use quorate_api::{Principal, Refusal};
use quorate_net::{
    Caller,
    scram::{Hash, ITERATIONS, Proof, SALT},
    token_sha256,
};
use quorate_proto::{command::v1::Reason, refusal, status::is_outcome_unknown};

/// The mechanisms, with the hash function of those that are SCRAM.
const MECHANISMS: [(&str, Option<Hash>); 3] =
    [("PLAIN", None), ("SCRAM-SHA-256", Some(Hash::Sha256)), ("SCRAM-SHA-512", Some(Hash::Sha512))];

/// The size of the longest message of an exchange, in bytes.
const MESSAGE_BYTES_MAX: usize = 4 << 10;

/// What a connection expects next.
#[derive(Debug)]
enum SaslState {
    /// A handshake, or any request with the credential of its certificate.
    Start,
    /// The first message of a mechanism.
    First(Option<Hash>),
    /// The proof of SCRAM.
    Final(Hash, Challenge),
    Done,
    Failed,
}

/// The credential of a connection, and its SASL exchange.
#[derive(Debug)]
pub(crate) struct Login {
    principal: Principal,
    state: SaslState,
    /// After a handshake of version 0, the messages are frames without a header.
    is_bare: bool,
}

impl Login {
    pub(crate) fn new(caller: &Caller) -> Self {
        Self { principal: Principal::of(None, caller), state: SaslState::Start, is_bare: false }
    }

    pub(crate) const fn principal(&self) -> &Principal {
        &self.principal
    }

    pub(crate) const fn is_unfinished(&self) -> bool {
        matches!(self.state, SaslState::First(_) | SaslState::Final(..))
    }

    pub(crate) const fn expects_bare_token(&self) -> bool {
        self.is_bare && self.is_unfinished()
    }

    /// Whether the connection must be closed after the last response.
    pub(crate) const fn has_failed(&self) -> bool {
        matches!(self.state, SaslState::Failed)
    }

    /// Handles SaslHandshake.
    pub(crate) fn handshake(
        &mut self,
        context: &Context,
        mut request: Reader<'_>,
        response: &mut Writer,
    ) -> Decoded<()> {
        let name = request.string()?;
        let mechanism = MECHANISMS.iter().find(|(known, _)| *known == name);
        let (code, state) = match (&self.state, mechanism) {
            (SaslState::Start, Some((_, hash))) => (Code::NONE, SaslState::First(*hash)),
            // Some clients try their next mechanism on the same connection.
            (SaslState::Start, None) => (Code::UNSUPPORTED_SASL_MECHANISM, SaslState::Start),
            _ => (Code::ILLEGAL_SASL_STATE, SaslState::Failed),
        };
        (self.state, self.is_bare) = (state, context.version == 0);
        response.code(code);
        response.array(MECHANISMS, |response, (name, _)| response.string(name));
        Ok(())
    }

    /// Handles SaslAuthenticate.
    pub(crate) async fn step(
        &mut self,
        context: &Context,
        mut request: Reader<'_>,
        response: &mut Writer,
    ) -> Decoded<()> {
        let message = request.bytes()?;
        let failure = if self.is_unfinished() {
            Code::SASL_AUTHENTICATION_FAILED
        } else {
            Code::ILLEGAL_SASL_STATE
        };
        let reply = self.advance(context, message).await;
        // Clients do not retry a failed login, but they do reconnect.
        let reason = reply.as_ref().err().map(Refusal::reason);
        if reason.is_some_and(|reason| is_transient(reason) || is_outcome_unknown(reason)) {
            return Err(Malformed("this node cannot check a credential now"));
        }
        response.code(if reply.is_ok() { Code::NONE } else { failure });
        response.nullable_string(reply.as_ref().err().map(|refusal| &*refusal.message));
        response.bytes(reply.as_deref().unwrap_or_default().as_bytes());
        if context.version >= 1 {
            // The client never has to log in again.
            response.i64(0);
        }
        response.tags();
        Ok(())
    }

    /// Takes a message of the client, and returns that of the server.
    async fn advance(&mut self, context: &Context, message: &[u8]) -> Result<String, Refusal> {
        let state = std::mem::replace(&mut self.state, SaslState::Failed);
        let malformed = || refusal(Reason::Unauthenticated, "the SASL message is malformed");
        let message = str::from_utf8(message).ok().filter(|text| text.len() <= MESSAGE_BYTES_MAX);
        let message = message.ok_or_else(malformed)?;
        let (principal, reply) = match state {
            SaslState::First(None) => {
                let (user, token) = plain(message).ok_or_else(malformed)?;
                context.api.log_in(user, token, context.call()?).await?;
                (Principal::Token(token_sha256(token.as_bytes())), String::new())
            }
            SaslState::First(Some(hash)) => {
                let nonce = quorate_runtime::random().simple().to_string();
                let challenge = Challenge::new(message, &nonce).ok_or_else(malformed)?;
                let reply = challenge.server_first.clone();
                self.state = SaslState::Final(hash, challenge);
                return Ok(reply);
            }
            SaslState::Final(hash, challenge) => {
                let (signed, proof) = challenge.proof(message).ok_or_else(malformed)?;
                let proof = Proof { hash, message: signed.as_bytes(), proof: &proof };
                let (principal, signature) =
                    context.api.log_in_scram(&challenge.user, proof, context.call()?).await?;
                (principal, format!("v={}", STANDARD.encode(signature)))
            }
            SaslState::Start | SaslState::Done | SaslState::Failed => {
                return Err(refusal(Reason::Unauthenticated, "send SaslHandshake first, once"));
            }
        };
        (self.principal, self.state) = (principal, SaslState::Done);
        Ok(reply)
    }
}

/// Makes a request SaslAuthenticate of version 0 from a bare message.
pub(crate) fn wrap(frame: Frame) -> Frame {
    let mut request = Writer::default();
    request.buffer.extend_from_slice(b"\0\x24\0\0\0\0\0\0\xff\xff");
    request.bytes(&frame.bytes);
    Frame { bytes: request.buffer.into(), held: frame.held }
}

/// The bare message in the response to that. A failure has none.
pub(crate) fn bare(response: Vec<u8>) -> Decoded<Vec<u8>> {
    let response = Bytes::from(response);
    let mut reader = Reader::new(&response, false);
    reader.take(8)?;
    if (reader.i16()?, reader.nullable_string()?) != (0, None) {
        return Err(Malformed("the login has failed"));
    }
    Ok(reader.rest().to_vec())
}

/// The user and the password of PLAIN. No user may act as another.
pub(crate) fn plain(message: &str) -> Option<(&str, &str)> {
    let (acts_as, rest) = message.split_once('\0')?;
    rest.split_once('\0').filter(|(user, _)| acts_as.is_empty() || acts_as == *user)
}

/// The first two messages of SCRAM.
#[derive(Debug)]
pub(crate) struct Challenge {
    user: String,
    /// What the client must repeat as its channel binding: its header in base64.
    binding: String,
    /// The client's nonce, followed by the server's.
    nonce: String,
    client_first_bare: String,
    server_first: String,
}

impl Challenge {
    pub(crate) fn new(client_first: &str, server_nonce: &str) -> Option<Self> {
        let (flag, rest) = client_first.split_once(',')?;
        let (acts_as, bare) = rest.split_once(',')?;
        let mut attributes = bare.split(',');
        let user = attributes.next()?.strip_prefix("n=")?;
        let nonce = [attributes.next()?.strip_prefix("r=")?, server_nonce].concat();
        let is_self = acts_as.is_empty() || acts_as.strip_prefix("a=") == Some(user);
        (matches!(flag, "n" | "y") && is_self).then(|| Self {
            user: user.replace("=2C", ",").replace("=3D", "="),
            binding: STANDARD.encode(format!("{flag},{acts_as},")),
            client_first_bare: bare.to_owned(),
            server_first: format!("r={nonce},s={},i={ITERATIONS}", STANDARD.encode(SALT)),
            nonce,
        })
    }

    /// AuthMessage and ClientProof, if the client's last message answers this challenge.
    pub(crate) fn proof(&self, client_final: &str) -> Option<(String, Vec<u8>)> {
        let (rest, proof) = client_final.rsplit_once(",p=")?;
        let mut attributes = rest.split(',');
        let binding = attributes.next()?.strip_prefix("c=")?;
        // librdkafka before 2.6.1 repeats its own nonce in front.
        let is_fresh = attributes.next()?.strip_prefix("r=")?.ends_with(&self.nonce);
        let signed = [&*self.client_first_bare, &*self.server_first, rest].join(",");
        (is_fresh && binding == self.binding).then_some((signed, STANDARD.decode(proof).ok()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_counts_only_for_its_own_challenge() {
        let challenge = Challenge::new("n,,n=a=3Db,r=client", "server").unwrap();
        assert_eq!(challenge.user, "a=b");
        let (signed, proof) = challenge.proof("c=biws,r=clientserver,p=AQI=").unwrap();
        let expected = format!("n=a=3Db,r=client,{},c=biws,r=clientserver", challenge.server_first);
        assert_eq!((signed, proof), (expected, vec![1, 2]));
        for replayed in ["c=biws,r=clientother,p=AQI=", "c=eSws,r=clientserver,p=AQI="] {
            assert_eq!(challenge.proof(replayed), None);
        }
    }

    #[test]
    fn no_user_acts_as_another() {
        assert_eq!([plain("\0a\0t"), plain("a\0a\0t")], [Some(("a", "t")); 2]);
        assert_eq!(plain("b\0a\0t"), None);
        assert!(Challenge::new("n,a=a,n=a,r=x", "").is_some());
        assert!(Challenge::new("n,a=b,n=a,r=x", "").is_none());
    }
}

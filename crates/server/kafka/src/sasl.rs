//! SASL: PLAIN (RFC 4616) and SCRAM (RFC 5802) with a token as the password, and OAUTHBEARER (RFC 7628).
//!
//! A login only finds the connection's credential. Each later request is authorized with that
//! credential, so a revoked token ends the connection's rights. Without a login, the credential is
//! the certificate. Before its JWT expires, a client logs in again on the same connection (KIP-368).

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use tokio::time::sleep;

use crate::{
    codec::{Decoded, Malformed, Reader, Writer},
    context::Context,
    errors::{Code, is_transient},
    frames::Frame,
};
use quorate_api::{Principal, Refusal};
use quorate_net::{
    Caller, Token,
    scram::{Hash, ITERATIONS, Proof, SALT},
};
use quorate_proto::{command::v1::Reason, refusal, status::is_outcome_unknown};

#[derive(Clone, Copy, Debug)]
enum Mechanism {
    Plain,
    Scram(Hash),
    Bearer,
}

const MECHANISMS: [(&str, Mechanism); 4] = [
    ("PLAIN", Mechanism::Plain),
    ("SCRAM-SHA-256", Mechanism::Scram(Hash::Sha256)),
    ("SCRAM-SHA-512", Mechanism::Scram(Hash::Sha512)),
    ("OAUTHBEARER", Mechanism::Bearer),
];

/// The size of the longest message of an exchange, in bytes.
const MESSAGE_BYTES_MAX: usize = Token::BYTES_MAX + (4 << 10);

/// The pauses after which a JWT that cannot be checked yet is checked again, in milliseconds. SASL has no
/// retryable status, and some clients give up at a closed connection. A broker delays a failure too.
const UNCHECKED_PAUSES_MS: [u64; 5] = [20, 40, 60, 80, 100];

/// The answer to a bearer token that is refused (RFC 7628 §3.2.2).
const INVALID_TOKEN: &str = r#"{"status":"invalid_token"}"#;

/// What a connection expects next.
#[derive(Debug)]
enum SaslState {
    /// A handshake, or any request with the credential of its certificate.
    Start,
    /// The first message of a mechanism.
    First(Mechanism),
    /// The proof of SCRAM.
    Final(Hash, Challenge),
    /// Any reply to [`INVALID_TOKEN`]. Only then does the login fail (RFC 7628 §3.2.3).
    Refused(Box<Refusal>),
    /// Any request; also a handshake, unless the login was with SCRAM.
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
    /// Who has logged in with PLAIN or OAUTHBEARER. Each later login must be theirs.
    user_id: Option<u64>,
    /// How long the JWT of the last login was still valid.
    lifetime: Option<Duration>,
}

impl Login {
    pub(crate) fn new(caller: &Caller) -> Self {
        Self {
            principal: Principal::of(None, caller),
            state: SaslState::Start,
            is_bare: false,
            user_id: None,
            lifetime: None,
        }
    }

    pub(crate) const fn principal(&self) -> &Principal {
        &self.principal
    }

    pub(crate) const fn is_unfinished(&self) -> bool {
        matches!(self.state, SaslState::First(_) | SaslState::Final(..) | SaslState::Refused(_))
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
        let mechanism = MECHANISMS.iter().find(|(known, _)| *known == name).map(|row| row.1);
        let (code, state) = match (&self.state, mechanism) {
            (SaslState::Start, Some(mechanism)) => (Code::NONE, SaslState::First(mechanism)),
            (SaslState::Done, Some(mechanism @ (Mechanism::Plain | Mechanism::Bearer)))
                if self.user_id.is_some() && context.version >= 1 =>
            {
                (Code::NONE, SaslState::First(mechanism))
            }
            // Some clients try their next mechanism on the same connection.
            (SaslState::Start, None) => (Code::UNSUPPORTED_SASL_MECHANISM, SaslState::Start),
            _ => (Code::ILLEGAL_SASL_STATE, SaslState::Failed),
        };
        self.state = state;
        self.is_bare = context.version == 0;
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
        if reason.is_some_and(|reason| is_transient(reason) || is_outcome_unknown(reason))
            || reason == Some(Reason::DataLost)
        {
            return Err(Malformed::new("this node cannot check a credential now"));
        }
        response.code(if reply.is_ok() { Code::NONE } else { failure });
        response.nullable_string(reply.as_ref().err().map(|refusal| &*refusal.message));
        response.bytes(reply.as_deref().unwrap_or_default().as_bytes());
        if context.version >= 1 {
            // With 0, the client never logs in again.
            let lifetime = if matches!(self.state, SaslState::Done) { self.lifetime } else { None };
            let millis = lifetime.map_or(0, |span| span.as_millis().max(1));
            response.i64(millis.try_into().unwrap_or(0));
        }
        response.tags();
        Ok(())
    }

    /// Takes a message of the client, and returns that of the server.
    async fn advance(&mut self, context: &Context, message: &[u8]) -> Result<String, Refusal> {
        let state = std::mem::replace(&mut self.state, SaslState::Failed);
        let malformed = || {
            let denial = refusal(Reason::Unauthenticated, "the SASL message is malformed");
            context.api.deny("/kafka", &context.caller, denial)
        };
        let message = str::from_utf8(message).ok().filter(|text| text.len() <= MESSAGE_BYTES_MAX);
        let message = message.ok_or_else(malformed)?;
        let (principal, reply) = match state {
            SaslState::First(Mechanism::Plain) => {
                let (user, token) = plain(message).ok_or_else(malformed)?;
                (self.log_in(context, Some(user), token).await?, String::new())
            }
            SaslState::First(Mechanism::Bearer) => {
                let (user, token) = bearer(message).ok_or_else(malformed)?;
                match self.log_in(context, user, token).await {
                    Ok(principal) => (principal, String::new()),
                    Err(refusal) if refusal.reason() == Reason::Unauthenticated => {
                        self.state = SaslState::Refused(Box::new(refusal));
                        return Ok(INVALID_TOKEN.to_owned());
                    }
                    Err(refusal) => return Err(refusal),
                }
            }
            SaslState::Refused(refusal) => return Err(*refusal),
            SaslState::First(Mechanism::Scram(hash)) => {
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
        self.principal = principal;
        self.state = SaslState::Done;
        Ok(reply)
    }

    /// Checks the token of the first login, or of one that renews it.
    async fn log_in(
        &mut self,
        context: &Context,
        user: Option<&str>,
        token: &str,
    ) -> Result<Principal, Refusal> {
        for pause in UNCHECKED_PAUSES_MS {
            if !context.api.is_unchecked(token, &context.caller) {
                break;
            }
            sleep(Duration::from_millis(pause)).await;
        }
        let login = context.api.log_in(user, token, context.call()?).await?;
        if *self.user_id.get_or_insert(login.user_id) != login.user_id {
            let message = "the new token is of another user or subject: open another connection";
            let denial = refusal(Reason::Unauthenticated, message);
            return Err(context.api.deny("/kafka", &context.caller, denial));
        }
        // A client has no successor for a token of the cluster itself.
        self.lifetime =
            if matches!(login.principal, Principal::Token(_)) { None } else { login.valid_for };
        Ok(login.principal)
    }
}

/// Makes a request SaslAuthenticate of version 0 from a bare message.
pub(crate) fn wrap(frame: Frame) -> Frame {
    let mut request = Writer::default();
    // The header: API key 36, version 0, correlation id 0, and a null client id.
    request.buffer.extend_from_slice(b"\0\x24\0\0\0\0\0\0\xff\xff");
    request.bytes(&frame.bytes);
    Frame { bytes: request.buffer.into(), held: frame.held }
}

/// The bare message in the response to a request from [`wrap`]. A failure has none.
pub(crate) fn bare(response: Vec<u8>) -> Decoded<Vec<u8>> {
    let response = Bytes::from(response);
    let mut reader = Reader::new(&response, false);
    let _size_and_correlation_id = reader.take(8)?;
    if (reader.i16()?, reader.nullable_string()?) != (0, None) {
        return Err(Malformed::new("the login has failed"));
    }
    Ok(reader.rest().to_vec())
}

/// The user and the password of PLAIN. No user may act as another.
pub(crate) fn plain(message: &str) -> Option<(&str, &str)> {
    let (acts_as, rest) = message.split_once('\0')?;
    rest.split_once('\0').filter(|(user, _)| acts_as.is_empty() || acts_as == *user)
}

/// The user, if there is one, and the token of OAUTHBEARER (RFC 7628 §3.1). Extensions are ignored.
pub(crate) fn bearer(message: &str) -> Option<(Option<&str>, &str)> {
    let (header, pairs) = message.strip_suffix("\x01\x01")?.split_once(",\x01")?;
    let user = match header.split_once(',')? {
        ("n" | "y", "") => None,
        ("n" | "y", user) => Some(user.strip_prefix("a=")?).filter(|user| !user.is_empty()),
        _ => return None,
    };
    let auth = pairs.split('\x01').find_map(|pair| pair.strip_prefix("auth="))?;
    let (scheme, token) = auth.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| (user, token.trim()))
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
    fn a_bearer_token_is_found_among_extensions() {
        let message = "n,a=ada,\x01host=h\x01auth=bearer  t\x01x=y\x01\x01";
        assert_eq!(bearer(message), Some((Some("ada"), "t")));
        assert_eq!(bearer("n,,\x01auth=Bearer t\x01\x01"), Some((None, "t")));
        for rest in ["auth=Basic t\x01\x01", "auth=Bearer t\x01", "x=y\x01\x01"] {
            assert_eq!(bearer(&format!("n,,\x01{rest}")), None, "{rest:?}");
        }
        assert_eq!(bearer("p=tls-unique,,\x01auth=Bearer t\x01\x01"), None);
    }

    #[test]
    fn no_user_acts_as_another() {
        assert_eq!([plain("\0a\0t"), plain("a\0a\0t")], [Some(("a", "t")); 2]);
        assert_eq!(plain("b\0a\0t"), None);
        assert!(Challenge::new("n,a=a,n=a,r=x", "").is_some());
        assert!(Challenge::new("n,a=b,n=a,r=x", "").is_none());
    }
}

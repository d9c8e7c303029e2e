//! The credential of a call. Only a view of the state resolves it to a user.

use std::{cmp::Ordering, fmt, sync::Arc};

use quorate_jwt::{TOKEN_BYTES_MAX, is_jwt};
use quorate_net::{Caller, password::LoginToken, token_sha256};
use quorate_proto::command::v1::{Actor, JwtIdentity};
use quorate_state_machine::Rights;
use quorate_types::NodeId;

/// Who makes a call, as far as its front end knows.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Principal {
    /// A client without a credential.
    Anonymous,
    /// A client with a token, of which this is the SHA-256 hash.
    Token([u8; 32]),
    /// A client with a JWT that is not verified yet.
    Jwt(Bearer),
    /// A client whose JWT a node has verified. It may have expired since, or lost its key or bindings.
    Subject(Verified),
    /// A client of etcd's API with the token of a login, which has not expired but is not verified yet.
    Login(Arc<LoginToken>),
    /// A client whose login a node has verified. The password may have changed since.
    Password {
        /// The id of its user.
        user_id: u64,
        /// The id of that user's password.
        password_id: u64,
    },
    /// A client that has sent a token where others could read it. It is always refused.
    ExposedToken,
    /// A client with a verified certificate that has these names.
    Certificate(Arc<[String]>),
    /// A part of this node that acts as a user, such as DNS.
    User(Arc<str>),
    /// A client whose read a member has admitted and forwards. Such a call has a reserve, and is not
    /// forwarded again.
    Forwarded(NodeId, Arc<Self>),
}

impl Principal {
    /// The principal of a call with this value of the header `authorization`. A header overrides
    /// the certificate, so a gateway that sends `Bearer` alone does not pass its own rights to its
    /// viewers.
    #[must_use]
    pub fn of(authorization: Option<&[u8]>, connection: &Caller) -> Self {
        let Some(header) = authorization.map(<[u8]>::trim_ascii) else {
            return connection.identities().cloned().map_or(Self::Anonymous, Self::Certificate);
        };
        // A JWT without a scheme has kilobytes before any space.
        let start = header.iter().take("bearer ".len());
        let (scheme, rest) = header.split_at(start.take_while(|byte| **byte != b' ').count());
        // Any other scheme counts as an unknown token.
        let token = if scheme.eq_ignore_ascii_case(b"bearer") { rest.trim_ascii() } else { header };
        if token.is_empty() { Self::Anonymous } else { Self::of_token(token, Some(connection)) }
    }

    /// The principal of a client that has sent a token or a JWT.
    pub(crate) fn of_token(token: &[u8], connection: Option<&Caller>) -> Self {
        match connection.filter(|connection| connection.is_confidential()) {
            None => Self::ExposedToken,
            Some(connection) if is_jwt(token) => {
                // One byte too many is enough to refuse it.
                let text = Text(token[..token.len().min(TOKEN_BYTES_MAX + 1)].into());
                Self::Jwt(Bearer { text, connection: connection.clone() })
            }
            Some(_) => Self::Token(token_sha256(token)),
        }
    }

    pub(crate) const fn of_password(actor: Actor) -> Self {
        Self::Password { user_id: actor.user_id, password_id: actor.credential_id }
    }

    /// Whether the client has sent a token or a JWT, which the state may not know.
    pub(crate) fn has_token(&self) -> bool {
        matches!(
            self.client(),
            Self::Token(_)
                | Self::Jwt(_)
                | Self::Subject(_)
                | Self::Login(_)
                | Self::Password { .. }
        )
    }

    /// Replaces a JWT or the token of a login by the identity in its rights, which all its calls share.
    pub(crate) fn keep_verified(&mut self, rights: &Rights) {
        if matches!(self, Self::Jwt(_))
            && let Some(identity) = rights.verified_jwt()
        {
            *self = Self::Subject(Verified(Arc::clone(identity)));
        } else if matches!(self, Self::Login(_)) && rights.is_known() {
            *self = Self::of_password(rights.actor());
        }
    }

    /// The principal of the client itself.
    #[must_use]
    pub fn client(&self) -> &Self {
        if let Self::Forwarded(_, client) = self { client } else { self }
    }
}

/// The text of a JWT. `Debug` hides it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Text(pub(crate) Arc<[u8]>);

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

/// A JWT as a client has sent it.
#[derive(Clone, Debug)]
pub struct Bearer {
    pub(crate) text: Text,
    /// The check of its signature counts against the limits of this connection.
    pub(crate) connection: Caller,
}

impl Bearer {
    const fn key(&self) -> &Text {
        &self.text
    }
}

/// What a node has verified of a JWT.
#[derive(Clone, Debug)]
pub struct Verified(pub(crate) Arc<JwtIdentity>);

impl Verified {
    /// Only for an identity that this node or another member has verified.
    #[must_use]
    pub fn new(identity: JwtIdentity) -> Self {
        Self(Arc::new(identity))
    }

    /// The identity.
    #[must_use]
    pub fn identity(&self) -> &JwtIdentity {
        &self.0
    }

    /// These fields determine the others.
    fn key(&self) -> (&[u8], u64, u64) {
        (&self.0.token_sha256, self.0.issuer_epoch, self.0.key_fingerprint)
    }
}

macro_rules! ordered_by_key {
    ($($name:ty),*) => {$(
        impl Ord for $name {
            fn cmp(&self, other: &Self) -> Ordering {
                self.key().cmp(&other.key())
            }
        }

        impl PartialOrd for $name {
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl PartialEq for $name {
            fn eq(&self, other: &Self) -> bool {
                self.key() == other.key()
            }
        }

        impl Eq for $name {}
    )*};
}

ordered_by_key!(Bearer, Verified);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_is_a_token_or_nothing() {
        let of = |header: &str| Principal::of(Some(header.as_bytes()), &Caller::default());
        assert_eq!(of("Bearer qt_a"), Principal::Token(token_sha256(b"qt_a")));
        assert_eq!(of("bearer  qt_a "), of("Bearer qt_a"));
        assert_eq!([of("Bearer"), of("Bearer "), of("")], [const { Principal::Anonymous }; 3]);
        assert!(
            matches!(of("Basic qt_a"), Principal::Token(_))
                && of("Basic qt_a") != of("Bearer qt_a")
        );
    }
}

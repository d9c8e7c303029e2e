//! The credential of a call. Only a view of the state resolves it to a user.

use std::sync::Arc;

use quorate_net::{Caller, token_sha256};
use quorate_types::NodeId;

/// Who makes a call, as far as its front end knows.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Principal {
    /// A client without a credential.
    Anonymous,
    /// A client with a token, of which this is the SHA-256 hash.
    Token([u8; 32]),
    /// A client that has sent a token where others could read it. It is always refused.
    ExposedToken,
    /// A client with a verified certificate that has these names.
    Certificate(Arc<[String]>),
    /// A part of this node that acts as a user, such as DNS.
    User(Arc<str>),
    /// A client whose read a member has admitted and forwards. Such a call is not shed, and is not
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
        let (scheme, rest) =
            header.split_at(header.iter().take_while(|byte| **byte != b' ').count());
        // Any other scheme counts as an unknown token.
        let token = if scheme.eq_ignore_ascii_case(b"bearer") { rest.trim_ascii() } else { header };
        match token {
            [] => Self::Anonymous,
            _ if !connection.is_confidential() => Self::ExposedToken,
            _ => Self::Token(token_sha256(token)),
        }
    }

    /// The principal of the client itself.
    #[must_use]
    pub fn client(&self) -> &Self {
        if let Self::Forwarded(_, client) = self { client } else { self }
    }
}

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

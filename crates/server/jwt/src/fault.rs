//! Why a token is refused. A message may quote claims, but never the token.

use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};

/// The most bytes of a stranger's text in a message.
const QUOTED_BYTES_MAX: usize = 128;

/// The refusal of a token; `fault` continues the words "the JWT".
pub(crate) fn refused(fault: impl core::fmt::Display) -> Refusal {
    refusal(Reason::Unauthenticated, format!("the JWT {fault}")).with("token", "invalid")
}

/// A text from outside, cut and escaped for messages and logs.
#[must_use]
pub fn quoted(text: &str) -> String {
    format!("{:?}", cut(text))
}

/// The beginning of a text from outside.
pub(crate) fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(QUOTED_BYTES_MAX)]
}

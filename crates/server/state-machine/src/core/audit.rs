//! What a command records in the audit log. A record never contains a value, a document or a secret.

use core::fmt::Display;

/// The maximum number of bytes of a key in an event.
const KEY_SHOWN_BYTES_MAX: usize = 256;

/// What an event reports.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    /// The type of the event: the name of the call.
    pub(crate) action: &'static str,
    /// The name that the call concerns.
    pub(crate) object: String,
    /// Further details, as text for people.
    pub(crate) detail: String,
}

impl Record {
    pub(crate) fn new(action: &'static str, object: impl Display, detail: impl Display) -> Self {
        Self { action, object: object.to_string(), detail: detail.to_string() }
    }
}

/// A key as text. A long one ends with `...`, so that an event stays small.
pub(crate) fn key_text(key: &[u8]) -> String {
    let mut text =
        core::str::from_utf8(key).map_or_else(|_| key.escape_ascii().to_string(), str::to_owned);
    if text.len() > KEY_SHOWN_BYTES_MAX {
        text.replace_range(text.floor_char_boundary(KEY_SHOWN_BYTES_MAX).., "...");
    }
    text
}

pub(crate) fn list(items: impl Iterator<Item = impl Display>) -> String {
    items.map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

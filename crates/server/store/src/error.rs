//! Why a store cannot be read or written.

use core::fmt;

/// An error of the store, with a text for the operator. Only its variant may decide anything.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The data is damaged: a checksum failed, or a row is malformed or missing. Repeating the
    /// operation does not help.
    #[error("state store: {0}")]
    Corrupt(String),
    /// An operation failed, as on a full disk. The data may be intact.
    #[error("state store: {0}")]
    Failed(String),
    /// A newer program wrote the data.
    #[error("state store: {0}")]
    TooNew(String),
}

impl StoreError {
    /// Whether the data is damaged.
    #[must_use]
    pub const fn is_corruption(&self) -> bool {
        matches!(self, Self::Corrupt(_))
    }

    /// The text, without the prefix that names the store.
    #[must_use]
    pub fn message(&self) -> &str {
        let (Self::Corrupt(text) | Self::Failed(text) | Self::TooNew(text)) = self;
        text
    }

    /// The same error, followed by what the operator should do.
    #[must_use]
    pub fn with_advice(mut self, advice: impl fmt::Display) -> Self {
        let (Self::Corrupt(text) | Self::Failed(text) | Self::TooNew(text)) = &mut self;
        *text = format!("{text}; {advice}");
        self
    }
}

//! Why a store cannot be read or written.

use core::fmt;

use quorate_types::KeyRange;

/// A range of keys whose rows cannot be read. Rows from another copy repair it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The keys.
    pub range: KeyRange,
    /// The file and what is wrong with it. It names no key.
    pub reason: String,
}

/// An error of the store, with a text for the operator. Only its variant may decide anything.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The read has met rows that fail their checksum, are cut off, or that the disk cannot read.
    #[error("state store: {}", .0.reason)]
    Damaged(Box<Damage>),
    /// The data is damaged, but in no known range: a row is malformed or missing, or the list of
    /// all segments cannot be read. Repeating the operation does not help.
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
        matches!(self, Self::Damaged(_) | Self::Corrupt(_))
    }

    /// The keys that cannot be read, if that is the error.
    #[must_use]
    pub fn damaged_range(&self) -> Option<&KeyRange> {
        match self {
            Self::Damaged(damage) => Some(&damage.range),
            _ => None,
        }
    }

    /// The text, without the prefix that names the store.
    #[must_use]
    pub fn message(&self) -> &str {
        match self {
            Self::Damaged(damage) => &damage.reason,
            Self::Corrupt(text) | Self::Failed(text) | Self::TooNew(text) => text,
        }
    }

    /// The same error, followed by what the operator should do.
    #[must_use]
    pub fn with_advice(mut self, advice: impl fmt::Display) -> Self {
        let text = match &mut self {
            Self::Damaged(damage) => &mut damage.reason,
            Self::Corrupt(text) | Self::Failed(text) | Self::TooNew(text) => text,
        };
        *text = format!("{text}; {advice}");
        self
    }
}

impl From<Damage> for StoreError {
    fn from(damage: Damage) -> Self {
        Self::Damaged(damage.into())
    }
}

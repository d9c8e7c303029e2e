//! The values in an operator's state, and their encoding in postcard's wire format.

use serde::{Serialize, de::DeserializeOwned};

use crate::weigh::Weigh;

/// What an operator can keep in its state. For checkpoints, the type must work with a format that is
/// not self-describing: no `#[serde(flatten)]`, no untagged enums.
pub trait Data: Clone + Weigh + Serialize + DeserializeOwned {}

impl<T: Clone + Weigh + Serialize + DeserializeOwned> Data for T {}

/// A checkpoint that does not fit the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckpointError {
    /// The checkpoint cannot be decoded.
    #[error("the checkpoint is damaged, or belongs to another operator")]
    Damaged,
    /// The checkpoint comes from an operator with other settings.
    #[error(
        "the checkpoint has the settings `{saved}`, but the operator has `{own}`; use the same \
         settings, or compute the state again from the events"
    )]
    OtherSettings {
        /// The settings in the checkpoint.
        saved: String,
        /// The settings of the operator.
        own: String,
    },
}

pub(crate) fn write(value: &impl Serialize, out: &mut Vec<u8>) {
    postcard::to_extend(value, out).expect("state can be serialised");
}

pub(crate) fn read<T: DeserializeOwned>(input: &mut &[u8]) -> Result<T, CheckpointError> {
    let (value, rest) = postcard::take_from_bytes(input).map_err(|_| CheckpointError::Damaged)?;
    *input = rest;
    Ok(value)
}

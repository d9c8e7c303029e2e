//! The JSON functions, and values as JSON.

pub(super) mod read;
pub(super) mod write;

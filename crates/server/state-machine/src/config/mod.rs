//! Configuration documents.

pub(crate) mod documents;

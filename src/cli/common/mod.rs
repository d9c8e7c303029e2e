//! What all commands share: the global flags, files, errors and exit codes.

pub(crate) mod error;
pub(crate) mod file;
pub(crate) mod flags;
pub(crate) mod globals;

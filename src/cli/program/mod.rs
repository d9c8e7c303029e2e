//! What all commands share: the arguments, the settings, files, errors and the exit code.

pub(crate) mod args;
pub(crate) mod completions;
pub(crate) mod context;
pub(crate) mod error;
pub(crate) mod file;
pub(crate) mod flags;
pub(crate) mod globals;
pub(crate) mod manual;
pub(crate) mod run;

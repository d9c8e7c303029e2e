//! `quorate status` and `quorate cluster`.

pub(crate) mod archive;
mod command;
pub(crate) mod members;
mod problems;
pub(crate) mod restore;
pub(crate) mod salvage;
pub(crate) mod snapshot;
mod start_command;
pub(crate) mod status;

pub(crate) use command::ClusterCommand;

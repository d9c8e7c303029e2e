//! `quorate status` and `quorate cluster`.

mod command;
pub(crate) mod members;
mod problems;
pub(crate) mod salvage;
pub(crate) mod snapshot;
mod start_command;
pub(crate) mod status;

pub(crate) use command::ClusterCommand;

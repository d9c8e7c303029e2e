//! `quorate status` and `quorate cluster`.

mod command;
pub(crate) mod members;
pub(crate) mod salvage;
pub(crate) mod snapshot;
mod start_command;
pub(crate) mod status;

pub(crate) use command::ClusterCommand;

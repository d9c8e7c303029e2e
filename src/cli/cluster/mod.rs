//! `quorate status` and `quorate cluster`.

mod command;
pub(crate) mod members;
pub(crate) mod snapshot;
pub(crate) mod status;

pub(crate) use command::ClusterCommand;

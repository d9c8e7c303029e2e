//! The laboratory: `quorate lab`, `sim`, `check` and `web`.

pub(crate) mod check;
mod command;
pub(crate) mod experiment;
mod page;
pub(crate) mod sim;
mod start;
mod test;
pub(crate) mod web;

pub(crate) use command::LabCommand;
pub(crate) use start::LabArgs;

//! The laboratory: `quorate lab`, `sim`, `check` and `web`.

pub(crate) mod check;
mod command;
pub(crate) mod experiment;
pub(crate) mod sim;
mod start;
pub(crate) mod web;

pub(crate) use command::LabCommand;
pub(crate) use start::LabArgs;

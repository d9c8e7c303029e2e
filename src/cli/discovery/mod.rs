//! `quorate service`: register and discover instances.

mod bootstrap;
mod command;
mod describe;
mod instance;
mod probe;
mod read;
mod register;
mod values;

pub(crate) use command::ServiceCommand;

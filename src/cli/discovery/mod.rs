//! `quorate service`: register and discover instances.

mod command;
mod instance;
mod probe;
mod read;
mod register;
mod values;

pub use command::ServiceCommand;

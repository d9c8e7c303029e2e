//! An application with transactions over two databases, and with sagas.
//!
//! Its clients, resolvers and runners are the state machines that the libraries ship. Each may crash or
//! freeze before any step, and its requests and their responses may be late or lost.

pub(in crate::world) mod application;
mod client;
mod database;
pub(crate) mod environment;
pub(in crate::world) mod messages;
mod operator;
mod resolver;
mod runner;

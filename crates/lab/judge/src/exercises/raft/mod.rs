//! Exercise 6: the copies are a Raft cluster with one register. No node of Quorate runs.
//!
//! `links` relays the messages between the copies, and shows them to `rules`. `register` has the clients, whose history
//! goes to the checker of linearizability. `scenario` has the faults.

mod links;
mod messages;
mod register;
mod rules;
mod scenario;

pub(super) use scenario::Raft;
pub use scenario::Stage;

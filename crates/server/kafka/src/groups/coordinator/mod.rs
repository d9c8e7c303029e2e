//! The coordinator of one group of Kafka's classic protocol, without I/O.
//!
//! A rebalance collects a join from each member. It then starts a generation, whose leader computes
//! the assignments. Eager and cooperative assignors differ only in what the members send.
//! Each generation is saved twice: before the joins are answered, and before the syncs are. So a
//! new coordinator continues without a rebalance, and the state machine can fence commits. During a
//! rebalance the stored generation stays the old one, so that members can commit before they join.

mod interface;
mod machine;
mod member;
#[cfg(test)]
mod tests;

pub use interface::{GroupResponse, Identity, Input, Join, Joined, Ready, Rejection};
pub use machine::Coordinator;

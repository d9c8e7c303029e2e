//! The users of topics: idempotent producers, a Kafka group with rival coordinators, and an operator who
//! recreates topics, compacts, redacts and erases.

pub(in crate::world) mod cast;
mod consumers;
mod operator;
pub(in crate::world) mod outbox;
mod producers;

//! The state and the decisions of the simulated users. `users` connects them to the world.

pub(crate) mod clients;
pub(crate) mod groups;
pub(crate) mod owners;
mod projections;
pub(crate) mod promises;
pub(crate) mod shards;
pub(crate) mod streams;
pub(crate) mod topics;
pub(crate) mod transactions;

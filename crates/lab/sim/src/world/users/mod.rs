//! The simulated users of the cluster: clients, watchers, consumers, queries, leases, tenants,
//! transactions, sagas, the members of a shard set, the users of topics and an operator.

pub(in crate::world) mod asks;
pub(in crate::world) mod clients;
pub(in crate::world) mod consumers;
pub(in crate::world) mod leases;
pub(in crate::world) mod operator;
pub(in crate::world) mod probes;
pub(in crate::world) mod queries;
pub(in crate::world) mod readers;
pub(in crate::world) mod requests;
mod shards;
pub(in crate::world) mod tenants;
mod topics;
mod transactions;

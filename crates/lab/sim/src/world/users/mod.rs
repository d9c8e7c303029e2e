//! The simulated users of the cluster: clients, watchers, consumers, queries, leases, tenants,
//! transactions, sagas, the members of a shard set, the users of topics and an operator.

pub(in crate::world) mod actors;
pub(in crate::world) mod answers;
pub(in crate::world) mod asks;
pub(in crate::world) mod clients;
pub(in crate::world) mod consumers;
pub(crate) mod groups;
pub(in crate::world) mod leases;
pub(in crate::world) mod operator;
pub(in crate::world) mod owners;
pub(in crate::world) mod probes;
pub(in crate::world) mod projections;
pub(in crate::world) mod promises;
pub(in crate::world) mod queries;
pub(in crate::world) mod readers;
pub(in crate::world) mod requests;
pub(in crate::world) mod shards;
pub(in crate::world) mod streams;
pub(in crate::world) mod tenants;
pub(in crate::world) mod topics;
pub(in crate::world) mod transactions;

//! Tests that the simulator finds bugs.

mod damage;
mod groups;
mod leases;
mod panics;
mod planted;
mod scenes;
mod shards;
mod tenants;
mod topics;
mod transactions;

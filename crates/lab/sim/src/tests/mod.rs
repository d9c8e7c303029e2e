//! Tests that the simulator finds bugs.

mod clocks;
mod damage;
mod groups;
mod leases;
mod panics;
mod planted;
mod repair;
mod scenes;
mod shards;
mod tenants;
mod topics;
mod transactions;

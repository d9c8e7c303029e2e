//! Tests of permissions with real processes, from the side of an attacker.
//! `docs/internals/permission-tests.md` maps the known kinds of leaks to them.
//!
//! The tests send plain gRPC, so nothing is retried or reworded. Most cases are functions that share
//! the cluster of one test.

mod administration;
mod attacks;
mod batch;
pub(crate) mod caller;
mod etcd;
mod fields;
mod gateway;
mod jwt;
mod large;
mod leaks;
mod marker;
mod rates;
mod revocation;
mod tenants;

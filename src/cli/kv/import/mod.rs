//! `quorate kv import`: copies the keys and leases of a running etcd.
//!
//! It reads etcd three times at one revision: to check, to copy and to verify. It never writes to
//! etcd. Its memory holds a page of keys, the leases, and the names of the keys that have a lease.

mod command;
mod copy;
mod leases;
mod limits;
mod plan;
mod source;

pub(crate) use command::{ImportArgs, import};

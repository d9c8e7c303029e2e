//! The relay between a program and the cluster: it records calls, and offers them to the faults.
//!
//! A relay has one port for each node. `addresses` hides the nodes' own, `batch` unpacks batches, and `calls` forwards.

mod addresses;
mod batch;
mod calls;

pub(crate) use calls::start;

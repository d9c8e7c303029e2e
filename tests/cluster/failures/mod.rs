//! Nodes that crash, pause, stop, move or fall behind.

pub(crate) mod apply_failure;
pub(crate) mod catch_up;
pub(crate) mod circuits;
pub(crate) mod drain;
pub(crate) mod failover;
pub(crate) mod forwarded_reads;
pub(crate) mod host;
pub(crate) mod moves;
pub(crate) mod pauses;
pub(crate) mod restarts;
pub(crate) mod stored_log;

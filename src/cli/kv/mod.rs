//! `quorate kv`: keys, their history, and the import from etcd.

mod batches;
mod command;
mod import;
mod retention;

pub(crate) use command::{KvCommand, held_lock};

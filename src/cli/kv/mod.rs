//! `quorate kv`: keys, their history, and the import from etcd.

mod batches;
mod command;
mod history;
mod import;
mod inspect;
mod limits;
mod load;
mod rename;
mod retention;

pub(crate) use command::KvCommand;

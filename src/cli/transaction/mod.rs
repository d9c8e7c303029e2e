//! `quorate transactions` and `quorate outbox`: what is in doubt, the atomic write of keys and
//! events, and the commands that `quorate-db` carries out.

mod command;
mod database;
mod write;

pub(crate) use command::TransactionsCommand;
pub(crate) use database::{DatabaseArgs, OUTBOX_HELP};

//! `quorate sql`: a shell, and scripts of statements.

mod command;
mod flink;
mod grid;
mod live;
mod print;
mod script;
mod shell;

pub(crate) use command::SqlArgs;

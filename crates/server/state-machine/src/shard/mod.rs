//! Shard sets: each shard is a lock that the state machine grants to one member (decision 41).
//!
//! Commands and ended grants change single rows, and ask for a *pass* over the set. A pass is a
//! timer: it compares the members with their instances, ends the steps of moves that are overdue,
//! and executes what the pure assigner decides. Safety rests on the locks alone: a wrong assignment
//! can only spoil the balance.

mod assign;
mod commands;
mod loads;
mod members;
mod moves;
mod pass;
mod read;
mod rows;
mod schedule;
mod settings;

pub(crate) use moves::revoke_all;
pub(crate) use pass::run_pass;
pub use read::{ShardCounts, ShardOutage, shard_event};
pub use rows::shard_rows;
pub(crate) use rows::{find_set, reserved_bytes};
pub(crate) use schedule::{
    follow_instances, grant_ended, on_timer, postpone_pass, request_all_passes,
};

#[cfg(test)]
mod tests;

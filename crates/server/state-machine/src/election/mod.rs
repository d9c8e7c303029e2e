//! Elections, which are locks with a published value.

mod leader;

pub use leader::{check_election, leader_of};

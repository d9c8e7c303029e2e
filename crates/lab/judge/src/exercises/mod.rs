//! The exercises. Each brings its workload, its faults and its verdict; `docs/laboratory/exercises/` has the tasks.

mod account;
mod caller;
mod counter;
mod customer;
mod data;
mod list;
mod payment;
mod raft;
mod totals;

pub use list::Exercise;
pub use raft::Stage;

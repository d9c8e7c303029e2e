//! From syntax trees to plans: resolves names, and checks what a stream allows.
//!
//! `catalog` is the entrance. `binder` follows the nesting of queries and views, and the other files
//! each plan one construct over inputs that are already planned.

mod aggregates;
mod automaton;
mod binder;
mod calls;
mod catalog;
mod correlation;
mod from;
mod group;
mod materialized;
mod now;
mod over;
mod pattern;
mod relation;
mod scope;
mod select;
mod source;
mod subqueries;
#[cfg(test)]
mod tests;

pub use catalog::{Catalog, Statement};
pub use now::may_follow_time;

//! Builds plans, and improves them while they are built.
//!
//! A filter moves towards the sources as soon as it is added, because it can change what an operator
//! is: it gives a top-N its limit, and makes a join an interval join. The next operator depends on
//! that. Nothing here knows the names in a statement, so aliases never make equal subtrees differ.

pub(crate) mod build;
pub(crate) mod filter;
pub(crate) mod group;
pub(crate) mod join;
pub(crate) mod order;
pub(crate) mod prune;
pub(crate) mod roles;
pub(crate) mod scalar;
pub(crate) mod simplify;
mod slide;
mod unique;

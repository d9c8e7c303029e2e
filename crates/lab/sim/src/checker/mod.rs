//! The checkers: decide whether a correct cluster could have produced a history of calls and
//! responses.
//!
//! There are two independent checkers: the [`witness`] takes the order from the revisions and
//! positions in the responses, and the [`black_box`] searches for any legal order.
//! `docs/laboratory/linearizability-checks.md` describes the format, the rules and the verdicts.
//! This module does not run a cluster, read files or read a clock.

pub(crate) mod black_box;
#[cfg(test)]
mod brute_force_tests;
mod budget;
mod describe;
mod links;
mod model;
mod ops;
mod picture;
#[cfg(test)]
mod random_history_tests;
mod refute;
mod report;
mod rules;
mod search;
mod seen;
pub(crate) mod witness;

pub use black_box::black_box;
pub use budget::Budget;
pub use describe::{answer as describe_answer, call as describe_call};
pub use ops::{Malformed, check_form};
pub use picture::picture;
pub use report::{Counts, Finding, Part, Report, Verdict};
pub use rules::RULES;
pub use witness::witness;

//! The error of each step of a benchmark.

/// What went wrong, for people.
pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

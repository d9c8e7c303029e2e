//! The error of each step of a benchmark.

pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

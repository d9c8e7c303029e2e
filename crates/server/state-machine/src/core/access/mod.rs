//! What a request requires and what a caller may do, as plain data (decision 37).

pub(crate) mod cache;
pub(crate) mod names;
pub(crate) mod requirement;
pub(crate) mod rights;

//! Requests that are refused, retried or outdated.

pub(crate) mod handles;
pub(crate) mod malformed;
pub(crate) mod refusals;
pub(crate) mod retries;

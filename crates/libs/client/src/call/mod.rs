//! How any call reaches a node: its attempts, its withdrawal, and streams that resume.

mod attempts;
pub(crate) mod change;
mod outcome;
pub(crate) mod raw;
pub(crate) mod reconcile;
pub(crate) mod resume;
pub(crate) mod withdraw;

pub(crate) use attempts::{Attempts, ESTABLISHED_AFTER, Limit};
pub(crate) use change::Wait;
pub(crate) use raw::RESPONSE_BYTES_MAX;

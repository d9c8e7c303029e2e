//! How any call reaches a node: routing, retries, request ids, and streams that resume.

mod attempts;
pub(crate) mod change;
pub(crate) mod credential;
mod outcome;
pub(crate) mod raw;
pub(crate) mod reconcile;
pub(crate) mod request_ids;
pub(crate) mod resume;
pub(crate) mod retries;
pub(crate) mod router;
pub(crate) mod stack;
pub(crate) mod withdraw;
pub(crate) mod withdrawals;

pub(crate) use attempts::{ANSWER_BYTES_MAX, Attempts, Limit, Sending, Wait};

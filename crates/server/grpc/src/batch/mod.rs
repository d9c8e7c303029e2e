//! `quorate.batch.v1.BatchService`: many unary calls on one stream (decision 81).
//!
//! Each call passes the same entry as a unary call, which admits, authenticates and measures it. The
//! calls run in other tasks than the stream, so a client that reads nothing holds no admission.

mod calls;
mod exchange;
mod outbox;

pub(crate) use calls::Origin;
pub(crate) use exchange::Batches;

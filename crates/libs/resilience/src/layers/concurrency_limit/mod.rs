//! Concurrency limits as tower layers, fixed or adaptive, with a bounded queue.
//!
//! [`GrpcConcurrencyLimitLayer`] has one limit for all calls, [`GrpcBulkheadLayer`] one per key, so
//! that one busy backend or method cannot use all slots. Both apply the decisions of
//! [`crate::concurrency_limit`].

#[cfg(feature = "all-layers")]
mod bulkhead;
mod entry;
#[cfg(feature = "all-layers")]
mod layer;

#[cfg(all(test, feature = "all-layers"))]
mod tests;

#[cfg(feature = "all-layers")]
pub use bulkhead::{BulkheadHandle, GrpcBulkhead, GrpcBulkheadLayer};
pub use entry::{ConcurrencyLimitHandle, LIMIT_REACHED, sample_of};
pub use entry::{Entry, Permit};
#[cfg(feature = "all-layers")]
pub use layer::{GrpcConcurrencyLimit, GrpcConcurrencyLimitLayer};

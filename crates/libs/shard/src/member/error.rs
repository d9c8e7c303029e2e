//! The errors of members and routers.

/// Why a member could not join, does not work, or has ended.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A call failed. The reason `INSTANCE_REPLACED` means that another process has the member's id.
    #[error(transparent)]
    Cluster(#[from] quorate_client::Error),
    /// While it was leaving, this many shards were dropped without a flush.
    #[error(
        "{0} shards were not flushed: their grants ended first, or `release` did not succeed \
         within the set's hand_over_timeout"
    )]
    NotFlushed(usize),
    /// A callback of the [`Handler`](crate::Handler) has returned an error or panicked.
    #[error("`{callback}` of shard {shard} failed: {message}")]
    Callback {
        /// The shard's number.
        shard: u32,
        /// The name of the handler's method.
        callback: &'static str,
        /// The error or the panic, as text.
        message: String,
    },
    /// The background task has panicked.
    #[error("the background task {0}")]
    Panicked(quorate_runtime::Panic),
    /// The runtime of the background task was shut down.
    #[error("the runtime of the background task was shut down")]
    ShutDown,
}

//! Turns a panic of a user's resolver, policy or connector into an error.

/// Runs a future. If it panics, this logs that, and returns a sentence that names `what` panicked.
pub(crate) async fn catch<T>(what: &str, future: impl Future<Output = T>) -> Result<T, String> {
    quorate_runtime::catch_panic_async(future).await.map_err(|panic| {
        tracing::error!(what, panic = panic.message(), "task of a balancer panicked");
        format!("{what} {panic}")
    })
}

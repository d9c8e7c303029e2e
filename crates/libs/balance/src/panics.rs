//! Turns a panic of a user's resolver, policy or connector into an error.

use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    task::Poll,
};

/// Runs a future. If it panics, this logs that, and returns a sentence that names `what` panicked.
pub(crate) async fn catch<T>(what: &str, future: impl Future<Output = T>) -> Result<T, String> {
    let mut future = pin!(future);
    // The future is not used after a panic, so its state does not matter.
    let caught =
        poll_fn(|context| match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context))) {
            Ok(polled) => polled.map(Ok),
            Err(payload) => Poll::Ready(Err(payload)),
        });
    caught.await.map_err(|payload| {
        let text = payload.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or("no message");
        tracing::error!(what, panic = text, "task of a balancer panicked");
        format!("{what} panicked: {text}")
    })
}

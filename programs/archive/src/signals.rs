//! What commands wait for: a signal, or the end of a pause.

use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};

/// Completes at SIGTERM or SIGINT. It listens from the call on, not from the first poll.
pub(crate) fn stopped() -> impl Future<Output = ()> {
    let listen = |kind| signal(kind).expect("the runtime handles signals");
    let mut terminate = listen(SignalKind::terminate());
    let mut interrupt = listen(SignalKind::interrupt());
    async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    }
}

pub(crate) async fn pause(duration: Duration) {
    tokio::time::sleep(duration).await;
}

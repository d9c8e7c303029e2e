//! The time of this machine.

use std::time::{Duration, SystemTime};

use tokio::time::sleep;

/// The current time.
#[expect(clippy::disallowed_methods, reason = "timers are due at a time of the day")]
pub(crate) fn now() -> SystemTime {
    SystemTime::now()
}

/// Waits before another attempt.
pub(crate) async fn pause(span: Duration) {
    sleep(span).await;
}

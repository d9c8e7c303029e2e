//! The time of day by which a node checks tokens: its own, unless a majority agrees on another.
//!
//! A JWT lives for minutes, and its refusal is final. So one wrong clock must neither refuse valid ones
//! nor accept expired ones. The log cannot show a wrong clock: an idle one has an old time, and only the
//! leader learns the clocks through Raft. So each node asks the others, while the cluster has issuers.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use tokio::time::{Instant, sleep_until};

use quorate_replica::Handle;
use quorate_types::{Duration, LogTime};

/// The pause after a measurement, and after one without a result.
const INTERVAL: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How long the other nodes may take to respond.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long a result is used if no other follows. The monotonic clock may stop while a machine sleeps.
const RESULT_TTL: Duration = Duration::from_secs(60);
/// A clock that deviates by more is wrong.
const DEVIATION_MAX: Duration = Duration::from_secs(5);

/// The time of a majority, advanced by the monotonic clock. So it also corrects a clock that was just set.
#[derive(Debug)]
pub(crate) struct ClusterClock {
    began: Instant,
    /// The majority's time at `began`, in milliseconds; 0 if it is unknown.
    began_ms: AtomicU64,
}

impl Default for ClusterClock {
    fn default() -> Self {
        Self { began: Instant::now(), began_ms: AtomicU64::new(0) }
    }
}

impl ClusterClock {
    /// The time of day, if this node's clock shows `wall`.
    pub(crate) fn read(&self, wall: LogTime) -> LogTime {
        let began_ms = self.began_ms.load(Relaxed);
        if began_ms == 0 {
            return wall;
        }
        let agreed = LogTime::from_millis(began_ms).after(self.began.elapsed());
        if wall.since(agreed).max(agreed.since(wall)) > DEVIATION_MAX { agreed } else { wall }
    }

    /// Runs until it is dropped. `measure` finds the majority's time before a deadline.
    pub(crate) async fn run<F: Future<Output = Option<LogTime>>>(
        &self,
        node: &Handle,
        measure: impl Fn(Instant) -> F,
    ) {
        let (mut changes, mut measured) = (node.feed().watch_permissions(), Instant::now());
        loop {
            let has_issuers = node.view().issuer_rows().is_ok_and(|rows| !rows.is_empty());
            if !has_issuers {
                self.began_ms.store(0, Relaxed);
                // The node keeps the feed, so the channel stays open.
                let _ = changes.changed().await;
                continue;
            }
            let asked = Instant::now();
            // After a pause of this process, the responses may be from any moment of it.
            let agreed = measure(asked + TIMEOUT).await.filter(|_| asked.elapsed() < 2 * TIMEOUT);
            if let Some(agreed) = agreed {
                self.began_ms.store(agreed.before(asked - self.began).as_millis(), Relaxed);
                measured = asked;
            } else if measured.elapsed() > RESULT_TTL {
                self.began_ms.store(0, Relaxed);
            }
            sleep_until(Instant::now() + agreed.map_or(RETRY_PAUSE, |_| INTERVAL)).await;
        }
    }
}

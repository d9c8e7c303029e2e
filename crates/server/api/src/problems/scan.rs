//! The task that scans a node's state for the problems of applications, and the reads of its result.

use std::sync::Arc;

use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout},
};

use super::{board::Found, scanner::Scanner};
use quorate_replica::Handle;
use quorate_state_machine::Rights;
use quorate_types::{Duration, LogIndex};

/// How often the task looks whether a round is due.
const IDLE_PAUSE: Duration = Duration::from_millis(250);
/// The pause after a step is this many times as long as the step, so the scan takes 5 % of a core.
const PAUSE_FACTOR: u32 = 19;
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// How long a call waits for a scan that includes what the node had applied before it.
const FRESH_WAIT: Duration = Duration::from_secs(1);

/// The problems of applications, as one node sees them.
#[derive(Debug)]
pub(crate) struct Scan {
    node: Handle,
    scanner: Scanner,
    scanned: watch::Sender<Option<LogIndex>>,
}

impl Scan {
    pub(crate) fn new(node: Handle) -> Arc<Self> {
        Arc::new(Self { node, scanner: Scanner::default(), scanned: watch::Sender::new(None) })
    }

    /// Scans until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            let (index, now) = (self.node.feed().head().index, self.node.time_of_day());
            let mut pause = IDLE_PAUSE;
            if self.scanner.is_due(index, now) {
                let (scan, began) = (Arc::clone(&self), Instant::now());
                let step = move || scan.scanner.step(&scan.node.view(), index, now);
                // A step that panics leaves its round unfinished, which lists report.
                pause = match quorate_runtime::blocking(step).await {
                    Ok(()) => (began.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX),
                    Err(_) => Duration::from_secs(60),
                };
                self.scanned.send_replace(self.scanner.scanned());
            }
            sleep_until(Instant::now() + pause).await;
        }
    }

    /// What a caller may see. In a small state, that includes all that the node had applied before.
    pub(crate) async fn fresh(&self, rights: &Rights) -> Found {
        let (wanted, mut scanned) = (Some(self.node.feed().head().index), self.scanned.subscribe());
        let _ = timeout(FRESH_WAIT, scanned.wait_for(|index| *index >= wanted)).await;
        self.latest(Some(rights))
    }

    /// What a caller may see of the findings so far; `None` sees all.
    pub(crate) fn latest(&self, rights: Option<&Rights>) -> Found {
        self.scanner.list(rights, self.node.time_of_day())
    }
}

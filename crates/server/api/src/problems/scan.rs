//! The task that scans a node's state for the problems of applications, and the reads of its result.

use std::{env, future::pending, sync::Arc};

use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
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
/// The pause after a step has panicked.
const PANIC_PAUSE: Duration = Duration::from_secs(60);
/// How long a call waits for a scan that includes what was committed before it.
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
        // The scan fills the cache, which would hide damaged rows from a test's reads.
        if cfg!(feature = "simulated") && env::var_os("QUORATE_TEST_NO_SCAN").is_some() {
            return pending().await;
        }
        loop {
            let index = self.node.feed().head().index;
            let now = self.node.time_of_day();
            let mut pause = IDLE_PAUSE;
            if self.scanner.is_due(index, now) {
                let scan = Arc::clone(&self);
                let began = Instant::now();
                let step = move || {
                    let node = &scan.node;
                    scan.scanner
                        .step(&node.view(), index, now, &|namespaces| node.mark_full(namespaces));
                };
                // A step that panics leaves its round unfinished, which lists report.
                pause = match quorate_runtime::blocking(step).await {
                    Ok(()) => (began.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX),
                    Err(_) => PANIC_PAUSE,
                };
                self.scanned.send_replace(self.scanner.scanned());
            }
            sleep(pause).await;
        }
    }

    /// Waits for a scan that includes `index` and all that the node has applied, for at most half the time
    /// until the deadline. A large state takes longer.
    pub(crate) async fn wait_for(&self, index: LogIndex, deadline: Option<Instant>) {
        let wanted = Some(index.max(self.node.feed().head().index));
        let left = |end: Instant| end.saturating_duration_since(Instant::now()) / 2;
        let limit = deadline.map_or(FRESH_WAIT, left);
        let mut scanned = self.scanned.subscribe();
        let _ = timeout(limit.min(FRESH_WAIT), scanned.wait_for(|index| *index >= wanted)).await;
    }

    /// What a caller may see of the findings so far; `None` sees all.
    pub(crate) fn latest(&self, rights: Option<&Rights>) -> Found {
        self.scanner.list(rights, self.node.time_of_day())
    }
}

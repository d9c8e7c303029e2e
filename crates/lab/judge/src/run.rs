//! What the tasks of one run share: its clock, its history, and the reason for an early end.

use std::{
    io,
    path::PathBuf,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use crate::{
    call::{Actor, CallId},
    history::{Fault, History, Line},
    plan::Kind,
    trap::{Point, Traps},
};
use quorate_types::lock;

/// How often a wait looks at its condition.
pub(crate) const LOOK_INTERVAL: Duration = Duration::from_millis(10);

/// The most memory for recorded calls, in bytes.
const HISTORY_BYTES_MAX: usize = 512 << 20;

/// Why a run does not pass.
#[derive(Clone, Debug)]
pub(crate) enum Stop {
    Failed(Box<Violation>),
    Inconclusive {
        /// One sentence.
        why: String,
        /// Whose last output explains it.
        output_of: Option<Actor>,
    },
}

impl Stop {
    pub(crate) fn inconclusive(why: impl Into<String>) -> Self {
        Self::Inconclusive { why: why.into(), output_of: None }
    }

    /// Inconclusive because of what a program did.
    pub(crate) fn because_of(actor: Actor, why: impl Into<String>) -> Self {
        Self::Inconclusive { why: why.into(), output_of: Some(actor) }
    }
}

/// A rule that the program has broken.
#[derive(Clone, Debug, Default)]
pub(crate) struct Violation {
    /// What went wrong, in one sentence.
    pub(crate) text: String,
    /// The call that did the harm, if the history shows it.
    pub(crate) harm: Option<CallId>,
    /// Other calls that the story must tell.
    pub(crate) evidence: Vec<CallId>,
    /// Other lines of the story.
    pub(crate) lines: Vec<Line>,
    /// Whose last output follows the story.
    pub(crate) output_of: Option<Actor>,
}

impl From<Violation> for Stop {
    fn from(violation: Violation) -> Self {
        Self::Failed(Box::new(violation))
    }
}

impl From<quorate_client::Error> for Stop {
    fn from(error: quorate_client::Error) -> Self {
        Self::inconclusive(format!("a call of the laboratory itself failed: {error}"))
    }
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Self {
        Self::inconclusive(format!("the laboratory cannot continue: {error}"))
    }
}

pub(crate) struct Run {
    /// The program `quorate`.
    pub(crate) quorate: PathBuf,
    /// A temporary directory.
    pub(crate) dir: PathBuf,
    pub(crate) traps: Traps,
    /// The faults are over, so the workload should end.
    pub(crate) recovering: CancellationToken,
    /// The run is over, so its servers should end.
    pub(crate) over: CancellationToken,
    start: Instant,
    history: Mutex<History>,
    stop: watch::Sender<Option<Stop>>,
    show_progress: fn(&str),
}

impl Run {
    pub(crate) fn new(quorate: PathBuf, dir: PathBuf, show_progress: fn(&str)) -> Self {
        Self {
            quorate,
            dir,
            traps: Traps::default(),
            recovering: CancellationToken::new(),
            over: CancellationToken::new(),
            start: Instant::now(),
            history: Mutex::default(),
            stop: watch::Sender::new(None),
            show_progress,
        }
    }

    /// A directory for the files of the programs, which is empty at the start.
    pub(crate) fn shared_dir(&self) -> PathBuf {
        self.dir.join("shared")
    }

    pub(crate) fn now(&self) -> Duration {
        self.start.elapsed()
    }

    pub(crate) fn line(&self, text: String) -> Line {
        Line { time: self.now(), text }
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        let history = lock(&self.history);
        if history.bytes > HISTORY_BYTES_MAX {
            let size = HISTORY_BYTES_MAX >> 20;
            let why = format!("the calls exceed {size} MiB; shorten --duration, or send less");
            self.stop(Stop::inconclusive(why));
        }
        history
    }

    pub(crate) fn progress(&self, text: &str) {
        (self.show_progress)(&format!("{:>5.1}s  {text}", self.now().as_secs_f64()));
    }

    /// Ends the run early. The first reason counts.
    pub(crate) fn stop(&self, reason: Stop) {
        self.stop.send_modify(|first| {
            first.get_or_insert(reason);
        });
    }

    pub(crate) async fn stopped(&self) -> Stop {
        let mut stop = self.stop.subscribe();
        let reason = stop.wait_for(Option::is_some).await.expect("the run has the sender");
        reason.clone().expect("it was awaited")
    }

    /// Waits until `find` finds something; `None` after `limit`.
    pub(crate) async fn wait<T>(
        &self,
        limit: Duration,
        mut find: impl FnMut() -> Option<T>,
    ) -> Option<T> {
        let give_up = self.now() + limit;
        loop {
            let is_last_look = self.now() >= give_up;
            match find() {
                None if !is_last_look => {}
                found => return found,
            }
            sleep(LOOK_INTERVAL).await;
        }
    }

    /// Waits until a condition holds, for at most `limit`. Returns whether it holds.
    pub(crate) async fn until(&self, limit: Duration, mut holds: impl FnMut() -> bool) -> bool {
        self.wait(limit, || holds().then_some(())).await.is_some()
    }

    /// Waits while a fault holds the call. Returns whether the call continues.
    pub(crate) fn pass(&self, point: Point, call: CallId) -> impl Future<Output = bool> + use<> {
        let history = self.history();
        self.traps.offer(point, &history.calls[call], &history)
    }

    /// Records the start of a fault that has hit these copies, or none.
    pub(crate) fn begin_fault(&self, kind: Kind, copies: &[u64], text: String) {
        self.progress(&text);
        self.history().faults.push(Fault {
            kind,
            copies: copies.to_vec(),
            start: self.line(text),
            end: None,
            ending: None,
            calls: Vec::new(),
            has_hit: !copies.is_empty(),
        });
    }

    /// Changes the record of the newest fault.
    pub(crate) fn edit_fault(&self, edit: impl FnOnce(&mut Fault)) {
        if let Some(fault) = self.history().faults.last_mut() {
            edit(fault);
        }
    }

    /// Adds calls to the story of the newest fault.
    pub(crate) fn involve(&self, calls: impl IntoIterator<Item = CallId>) {
        self.edit_fault(|fault| fault.calls.extend(calls));
    }

    pub(crate) fn end_fault(&self) {
        self.edit_fault(|fault| fault.end = Some(self.now()));
    }

    /// Ends the newest fault with a sentence for its story.
    pub(crate) fn end_fault_with(&self, text: impl Into<String>) {
        self.end_fault();
        self.edit_fault(|fault| fault.ending = Some(text.into()));
    }

    pub(crate) fn has_fault(&self) -> bool {
        self.history().faults.last().is_some_and(|fault| fault.end.is_none())
    }
}

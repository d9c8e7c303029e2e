//! The stages of writes and of linearizable reads, for measuring where a request spends its time.
//!
//! The stages are recorded in the request's own task, without a lock or an allocation. The server
//! starts a trace with [`traced`], which returns it at the end.

use core::cell::RefCell;
use std::{collections::VecDeque, sync::Mutex};

use prometheus_client::{
    encoding::{EncodeMetric, MetricEncoder},
    metrics::MetricType,
};
use tokio::time::Instant as Moment;

use crate::histogram::{Histogram, TIMES};
use quorate_types::{Duration, Instant, lock};

/// How many of the latest log batches are remembered.
const WAL_BATCHES_MAX: usize = 512;

/// A stage of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// From the arrival of the call until it is proposed, or forwarded to the leader.
    Queue,
    /// From the proposal until the entry is in the next batch to write.
    Append,
    /// The write and fsync of that batch.
    Fsync,
    /// From the proposal until a majority has the entry, as seen by the leader.
    Replicate,
    /// From the commit until this node has applied the entry.
    Apply,
    /// From then until the response has been sent.
    Answer,
}

impl Stage {
    const ALL: [Self; 6] =
        [Self::Queue, Self::Append, Self::Fsync, Self::Replicate, Self::Apply, Self::Answer];

    const fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Append => "append",
            Self::Fsync => "fsync",
            Self::Replicate => "replicate",
            Self::Apply => "apply",
            Self::Answer => "answer",
        }
    }
}

/// A stage of a linearizable read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadStage {
    /// As for a write.
    Queue,
    /// Until the leader returned an index that a majority confirmed.
    Confirm,
    /// Until this node has applied that index, if it had not yet.
    Apply,
}

impl ReadStage {
    const ALL: [Self; 3] = [Self::Queue, Self::Confirm, Self::Apply];

    const fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::Confirm => "confirm",
            Self::Apply => "apply",
        }
    }
}

/// One histogram for each stage.
#[derive(Clone, Debug)]
pub(crate) struct Staged<const N: usize> {
    names: [&'static str; N],
    histograms: [Histogram; N],
}

impl Staged<6> {
    pub(crate) fn writes() -> Self {
        Self::new(Stage::ALL.map(Stage::name))
    }

    pub(crate) const fn of(&self, stage: Stage) -> &Histogram {
        &self.histograms[stage as usize]
    }
}

impl Staged<3> {
    pub(crate) fn reads() -> Self {
        Self::new(ReadStage::ALL.map(ReadStage::name))
    }

    pub(crate) const fn of_read(&self, stage: ReadStage) -> &Histogram {
        &self.histograms[stage as usize]
    }
}

impl<const N: usize> Staged<N> {
    fn new(names: [&'static str; N]) -> Self {
        Self { names, histograms: core::array::from_fn(|_| Histogram::new(&TIMES)) }
    }
}

impl<const N: usize> EncodeMetric for Staged<N> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> core::fmt::Result {
        for (name, histogram) in self.names.iter().zip(&self.histograms) {
            histogram.encode_row(&mut encoder, &[("stage", *name)])?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

/// The measurements of one write and fsync of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalBatch {
    /// When its first part was passed to the writer.
    pub handed: Instant,
    /// When its last part was passed to the writer.
    pub handed_last: Instant,
    /// From passing the first part until the batch was complete.
    pub append: Duration,
    /// The write and fsync.
    pub fsync: Duration,
    /// The number of entries.
    pub entries: usize,
    /// The number of written bytes.
    pub bytes: u64,
}

/// The latest batches, to explain what a slow write waited for.
#[derive(Debug, Default)]
pub(crate) struct WalBatches(Mutex<VecDeque<WalBatch>>);

impl WalBatches {
    pub(crate) fn push(&self, batch: WalBatch) {
        let mut batches = lock(&self.0);
        if batches.len() == WAL_BATCHES_MAX {
            batches.pop_front();
        }
        batches.push_back(batch);
    }

    /// The batch that contains the data passed to the writer at this time.
    pub(crate) fn at(&self, handed: Instant) -> Option<WalBatch> {
        let batches = lock(&self.0);
        let holds = |batch: &&WalBatch| batch.handed <= handed && handed <= batch.handed_last;
        batches.iter().rev().find(holds).copied()
    }
}

/// The maximum length of the key or name in a trace, in bytes.
const SUBJECT_BYTES_MAX: usize = 32;

/// The beginning of the key or name that a request refers to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Subject {
    bytes: [u8; SUBJECT_BYTES_MAX],
    length: usize,
}

impl Subject {
    /// The beginning of `name`.
    #[must_use]
    pub fn new(name: &[u8]) -> Self {
        let mut bytes = [0; SUBJECT_BYTES_MAX];
        let kept = name.len().min(SUBJECT_BYTES_MAX);
        bytes[..kept].copy_from_slice(&name[..kept]);
        Self { bytes, length: name.len() }
    }

    /// For a log line: unprintable characters are escaped, and `...` marks omitted ones.
    #[must_use]
    pub fn to_text(&self) -> String {
        let kept = &self.bytes[..self.length.min(SUBJECT_BYTES_MAX)];
        let cut = if self.length > SUBJECT_BYTES_MAX { "..." } else { "" };
        format!("{}{cut}", kept.escape_ascii())
    }

    /// Whether no subject was recorded.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.length == 0
    }
}

/// The stages of one request, as far as this node knows them. Unknown durations are `None`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Trace {
    /// The key or name that the request refers to.
    pub subject: Subject,
    /// When the node received the call; `None` if the request did not need the node's log.
    pub taken: Option<Moment>,
    /// From then until the call was proposed or forwarded.
    pub queue: Option<Duration>,
    /// The leader to which the call was forwarded; 0 if it was not forwarded.
    pub forwarded_to: u64,
    /// When the call was proposed or forwarded, according to the node's clock.
    pub sent: Option<Instant>,
    /// From then until this node learned that it was committed.
    pub replicate: Option<Duration>,
    /// From the commit, or from the confirmed read index, until this node had applied it.
    pub apply: Option<Duration>,
    /// From the request until the leader's read index was confirmed; only for reads.
    pub confirm: Option<Duration>,
    /// From receiving the call until there was a result.
    pub settled: Option<Duration>,
    /// Whether the call waited by design, for example in a lock's queue or for a scan of the state.
    pub waited: bool,
}

tokio::task_local! {
    static TRACE: RefCell<Trace>;
}

/// Serves a request with its own trace. `trace` gets it at the end, also if the future is dropped
/// because the caller gave up.
pub async fn traced<T>(trace: &mut Trace, serve: impl Future<Output = T>) -> T {
    let serve = async {
        let _copied = TraceGuard(trace);
        serve.await
    };
    TRACE.scope(RefCell::default(), serve).await
}

/// Copies the trace of this task when dropped. Tokio drops a future within its scope.
struct TraceGuard<'a>(&'a mut Trace);

impl Drop for TraceGuard<'_> {
    fn drop(&mut self) {
        let _ = TRACE.try_with(|trace| *self.0 = *trace.borrow());
    }
}

/// Updates the trace of the request that this task serves, if there is one.
pub fn note(change: impl FnOnce(&mut Trace)) {
    // Outside of a request there is no trace.
    let _ = TRACE.try_with(|trace| change(&mut trace.borrow_mut()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_finds_what_was_noted_in_it_and_nothing_else() {
        note(|_| panic!("no request is served"));
        let mut trace = Trace::default();
        let serve = async {
            tokio::task::yield_now().await;
            note(|trace| trace.queue = Some(Duration::from_millis(3)));
            note(|trace| trace.subject = Subject::new(b"k\xff"));
            7
        };
        assert_eq!(traced(&mut trace, serve).await, 7);
        assert_eq!(trace.queue, Some(Duration::from_millis(3)));
        assert_eq!(trace.subject.to_text(), "k\\xff");
        traced(&mut trace, async {}).await;
        assert_eq!(trace, Trace::default());
    }

    #[tokio::test]
    async fn a_request_that_is_given_up_keeps_its_trace() {
        let mut trace = Trace::default();
        let serve = async {
            note(|trace| trace.queue = Some(Duration::from_millis(3)));
            core::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = traced(&mut trace, serve) => panic!("it never ends"),
            () = core::future::ready(()) => {}
        }
        assert_eq!(trace.queue, Some(Duration::from_millis(3)));
    }

    #[test]
    fn a_long_name_is_cut_and_marked() {
        assert_eq!(Subject::new(&[b'a'; 40]).to_text(), "a".repeat(32) + "...");
        assert_eq!(Subject::new(&[b'a'; 32]).to_text(), "a".repeat(32));
        assert!(Subject::new(b"").is_empty());
    }

    #[test]
    fn a_batch_is_found_by_when_a_part_of_it_was_handed_over() {
        let batches = WalBatches::default();
        for n in 1..=WAL_BATCHES_MAX as u64 + 1 {
            let at = Instant::from_nanos;
            let (handed, handed_last) = (at(n * 10), at(n * 10 + 5));
            batches.push(WalBatch { handed, handed_last, entries: 3, ..WalBatch::default() });
        }
        let at = |nanos| batches.at(Instant::from_nanos(nanos)).map(|batch| batch.handed);
        assert_eq!(at(30), Some(Instant::from_nanos(30)));
        assert_eq!(at(35), Some(Instant::from_nanos(30)));
        assert_eq!(at(36), None);
        assert_eq!(at(10), None, "only the latest are kept");
    }
}

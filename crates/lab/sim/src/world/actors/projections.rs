//! Projections of simulated subscribers, with the applier of the real library. They crash before and
//! after they save their view, and receive events again.
//!
//! Whatever happens, a view is equal to a replay of all events up to its position.

use std::{
    collections::BTreeMap,
    future::Future,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Waker},
};

use async_trait::async_trait;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::invariants::Broken;
use quorate_eventsourcing::{
    Applier, Batch, BoxError, Checkpoint, Progress, Projection, Recorded, Selection, ViewError,
    Views,
};
use quorate_proto::event::v1::RecordedEvent;
use quorate_types::Rng;

/// After how many events a view must be saved.
const EVENTS_MANY: usize = 2;

/// The view after each position, as a replay from the first event gives it.
#[derive(Debug, Default)]
pub(in crate::world) struct Replay(Vec<u64>);

impl Replay {
    /// Adds events that were applied for the first time.
    pub(in crate::world) fn add(&mut self, events: &[RecordedEvent]) {
        for event in events {
            if event.position == self.0.len() as u64 + 1 {
                self.0.push(after(self.0.last().copied().unwrap_or_default(), event));
            }
        }
    }

    fn at(&self, position: u64) -> Option<u64> {
        let Some(before) = position.checked_sub(1) else { return Some(0) };
        self.0.get(usize::try_from(before).expect("a few events")).copied()
    }
}

/// A view that depends on each event and on their order.
fn after(view: u64, event: &RecordedEvent) -> u64 {
    let RecordedEvent { stream, version, position, .. } = event;
    let text = format!("{stream} {version} {position} {:?}", event.data);
    xxh3_64_with_seed(text.as_bytes(), view)
}

/// A projection and its saved view.
#[derive(Debug)]
pub(in crate::world) struct Projected {
    applier: Applier<Disk, Chain>,
    disk: Disk,
    /// All events up to this position were delivered.
    through: u64,
    /// The last batch, if it is delivered again: the position before it, and its events.
    earlier: Option<(u64, Vec<RecordedEvent>)>,
}

#[derive(Clone, Debug)]
struct Disk(Arc<Mutex<Saved>>);

#[derive(Debug)]
struct Saved {
    view: u64,
    progress: Progress,
    rng: Rng,
}

/// A view that is being changed.
#[derive(Debug)]
struct Draft {
    view: u64,
    events: usize,
}

#[derive(Debug)]
struct Chain;

impl Projected {
    pub(in crate::world) fn new(rng: Rng) -> Self {
        let saved = Saved { view: 0, progress: Progress::default(), rng };
        let disk = Disk(Arc::new(Mutex::new(saved)));
        Self { applier: Applier::new(disk.clone(), Chain), disk, through: 0, earlier: None }
    }

    /// Applies a batch, again after each crash, and checks the view after each attempt.
    pub(in crate::world) fn delivered(
        &mut self,
        events: &[RecordedEvent],
        through: u64,
        replay: &Replay,
    ) -> Result<(), Broken> {
        // After a new start, a subscription begins with the event after the saved position. Here it
        // sometimes begins earlier.
        let (after, mut all) = self.earlier.take().unwrap_or((self.through, Vec::new()));
        all.extend_from_slice(events);
        let batch = Batch { after, events: &all, through, ..Batch::default() };
        loop {
            let apply = pin!(self.applier.apply(batch));
            let Poll::Ready(applied) = apply.poll(&mut Context::from_waker(Waker::noop())) else {
                return Err(Broken::new("projection-replay", "the view in memory was not ready"));
            };
            let (view, position) = {
                let saved = self.disk.saved();
                (saved.view, saved.progress.position.unwrap_or_default())
            };
            if replay.at(position) != Some(view) {
                let message = format!("the view at position {position} differs from a replay");
                return Err(Broken::new("projection-replay", message));
            }
            if applied.is_ok() {
                break;
            }
        }
        if self.disk.saved().rng.below(3) == 0 {
            self.earlier = Some((self.through, events.to_vec()));
        }
        self.through = through;
        Ok(())
    }
}

impl Disk {
    fn saved(&self) -> MutexGuard<'_, Saved> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Projection<Draft> for Chain {
    const NAME: &'static str = "chain";

    fn events(&self) -> Selection {
        Selection::default()
    }

    fn apply(
        &self,
        draft: &mut Draft,
        event: &Recorded,
    ) -> impl Future<Output = Result<(), BoxError>> + Send {
        draft.view = after(draft.view, event.record());
        draft.events += 1;
        core::future::ready(Ok(()))
    }
}

#[async_trait]
impl Views for Disk {
    type Transaction = Box<Draft>;

    async fn begin(&self, _: &str, _: u32) -> Result<(Box<Draft>, Progress), BoxError> {
        let saved = self.saved();
        Ok((Box::new(Draft { view: saved.view, events: 0 }), saved.progress.clone()))
    }

    async fn commit(
        &self,
        _: &str,
        _: u32,
        draft: Box<Draft>,
        checkpoint: Checkpoint,
    ) -> Result<(), ViewError> {
        let mut saved = self.saved();
        let crash = saved.rng.below(8);
        if crash == 0 {
            return Err(ViewError::Other("crashed before it was saved".into()));
        }
        saved.view = draft.view;
        saved.progress.position = Some(checkpoint.position);
        if crash == 1 {
            return Err(ViewError::Other("crashed after it was saved".into()));
        }
        Ok(())
    }

    async fn stream_versions(
        &self,
        _: &str,
        _: u32,
        _: &[String],
    ) -> Result<BTreeMap<String, u64>, BoxError> {
        Err("only a projector checks for gaps".into())
    }

    fn is_full(&self, transaction: &Self::Transaction, _: usize) -> bool {
        transaction.events >= EVENTS_MANY
    }
}

//! The older states from which a member replays its log, to serve rows at the index of another member.
//!
//! They are taken at *anchors*, which the log alone determines, so all members have them at the same
//! indexes. A member whose base is damaged can therefore patch it from one that cannot replay either.
//! The store retains the oldest one or two through restarts; the newer ones are candidates in memory.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use prost::Message as _;

use super::interface::{RepairEvent, RepairLimits};
use quorate_proto::command::v1::{ReportPurge, command::Op};
use quorate_raft::{Entry, Payload};
use quorate_state_machine::{Head, View};
use quorate_store::{Checkpoint, MemoryStore, Reader, Store, StoreError};
use quorate_types::{Duration, LogIndex, LogTime, NodeId, lock};

/// The most candidates. Each keeps a write buffer, and the pages that were replaced since.
const CANDIDATES_MAX: usize = 3;
/// What an entry counts towards an anchor beside its payload, in bytes.
const ENTRY_BYTES: u64 = 64;
/// 2^64 divided by the golden ratio. Multiplying by it scatters consecutive indexes evenly.
const FIBONACCI_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// The bases of a member, which its applier and its worker share.
#[derive(Debug)]
pub struct Bases {
    limits: RepairLimits,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// `None` while a snapshot is installed.
    store: Option<Arc<dyn Store>>,
    retained: Vec<LogIndex>,
    candidates: BTreeMap<LogIndex, Arc<dyn Checkpoint>>,
}

/// The index of a state, unless its head is damaged.
pub(super) fn index_of(rows: Arc<dyn Reader>) -> Option<LogIndex> {
    View::new(rows).head().ok().map(|head| head.index)
}

/// The retained bases whose indexes can be read.
fn retained_in(store: &dyn Store) -> BTreeMap<LogIndex, Arc<dyn Checkpoint>> {
    let retained = store.retained().into_iter();
    retained.filter_map(|base| Some((index_of(Arc::clone(&base) as _)?, base))).collect()
}

/// The command that an anchor precedes. It reports no purge, so it changes no state in any release.
pub(crate) const fn anchor_request(node: NodeId) -> Op {
    Op::ReportPurge(ReportPurge { node_id: node.value(), purge: 0 })
}

/// The only field of a `Command` that matters for anchors, so that the rest is not decoded.
#[derive(prost::Message)]
struct Reported {
    #[prost(message, optional, tag = "142")]
    report: Option<ReportPurge>,
}

pub(super) fn requests_anchor(entry: &Entry) -> bool {
    let Payload::Command(bytes) = &entry.payload else { return false };
    let report = Reported::decode(&bytes[..]).ok().and_then(|command| command.report);
    report.is_some_and(|report| report.purge == 0)
}

/// Whether the state before `entry` is an anchor. `before` is the time of the previous entry.
fn follows_anchor(limits: &RepairLimits, entry: &Entry, before: LogTime) -> bool {
    // The hash maps the index to `0..anchor_bytes`. So an entry is chosen in proportion to its size,
    // without a count of bytes on which the members would have to agree.
    let hash = entry.index.value().wrapping_mul(FIBONACCI_MULTIPLIER) >> 32;
    let sample = (hash * limits.anchor_bytes) >> 32;
    let is_sampled = sample < entry.payload.len() as u64 + ENTRY_BYTES;

    let period_ms = u64::try_from(limits.anchor_period.as_millis()).unwrap_or(u64::MAX).max(1);
    let begins_period = entry.time.as_millis() / period_ms != before.as_millis() / period_ms;
    let pause = Duration::from_millis(entry.time.as_millis().saturating_sub(before.as_millis()));
    is_sampled || begins_period || pause >= limits.anchor_pause || requests_anchor(entry)
}

impl Inner {
    /// The current state, with its index.
    fn current(&self) -> Option<(LogIndex, Arc<dyn Checkpoint>)> {
        let checkpoint = self.store.as_ref()?.checkpoint()?;
        Some((index_of(Arc::clone(&checkpoint) as _)?, checkpoint))
    }

    fn add(&mut self, base: Option<(LogIndex, Arc<dyn Checkpoint>)>) {
        let is_new = |index: LogIndex| index > self.retained.last().copied().unwrap_or_default();
        if let Some((index, checkpoint)) = base.filter(|(index, _)| is_new(*index)) {
            // The oldest ones are those that a lagging member will pass first.
            if self.candidates.len() >= CANDIDATES_MAX {
                self.candidates.pop_last();
            }
            self.candidates.insert(index, checkpoint);
        }
    }
}

impl Bases {
    /// The bases of a store that was just opened.
    #[must_use]
    pub fn new(store: Arc<dyn Store>, limits: RepairLimits) -> Self {
        let bases = Self { limits, inner: Mutex::default() };
        bases.open(store);
        bases
    }

    /// The indexes of the bases.
    #[must_use]
    pub fn report(&self) -> RepairEvent {
        self.report_after(false)
    }

    pub(super) fn report_after(&self, ends_job: bool) -> RepairEvent {
        let inner = lock(&self.inner);
        let candidates = inner.candidates.keys().copied().collect();
        RepairEvent::Bases { retained: inner.retained.clone(), candidates, ends_job }
    }

    pub(super) fn open(&self, store: Arc<dyn Store>) {
        let retained = Vec::from_iter(retained_in(&*store).into_keys());
        let has_none = retained.is_empty();
        *lock(&self.inner) = Inner { store: Some(store), retained, candidates: BTreeMap::new() };
        if has_none {
            self.mark();
        }
    }

    /// Drops all bases, because the log will no longer lead from them to the state.
    pub(super) fn close(&self) {
        let inner = core::mem::take(&mut *lock(&self.inner));
        if let Some(store) = inner.store {
            store.retain(&[]);
        }
    }

    pub(super) fn store(&self) -> Option<Arc<dyn Store>> {
        lock(&self.inner).store.clone()
    }

    /// Makes the current state a base.
    pub(super) fn mark(&self) {
        let mut inner = lock(&self.inner);
        // The store may have dropped the retained bases.
        if inner.store.iter().all(|store| store.retained().is_empty()) {
            inner.retained.clear();
        }
        let current = inner.current();
        inner.add(current);
    }

    /// The entries before the next anchor. If the state is at an anchor, it becomes a base, and the
    /// entry after it is returned too.
    pub(super) fn next_run<'e>(
        &self,
        head: &Head,
        entries: &'e [Entry],
    ) -> (&'e [Entry], Option<&'e Entry>) {
        let first = entries.partition_point(|entry| entry.index <= head.index);
        let Some(next) = entries.get(first) else { return (entries, None) };
        let is_anchor = follows_anchor(&self.limits, next, head.time);
        if is_anchor {
            let mut inner = lock(&self.inner);
            let checkpoint = inner.store.as_ref().and_then(|store| store.checkpoint());
            inner.add(checkpoint.map(|checkpoint| (head.index, checkpoint)));
        }
        let pairs = entries[first..].windows(2);
        let more = pairs.take_while(|pair| !follows_anchor(&self.limits, &pair[1], pair[0].time));
        (&entries[..first + 1 + more.count()], is_anchor.then_some(next))
    }

    /// Retains the base at an index, which may be the current state. Of the older ones, only the oldest
    /// retained one stays.
    pub(super) fn retain(&self, index: LogIndex) -> Result<(), StoreError> {
        let inner = lock(&self.inner);
        let current = || inner.current().filter(|(at, _)| *at == index).map(|(_, current)| current);
        let base = inner.candidates.get(&index).cloned().or_else(current);
        drop(inner);
        if let Some(base) = base {
            self.change_retained(|old| old.into_values().take(1).chain([base]).collect())?;
        }
        self.drop_candidates(index);
        Ok(())
    }

    /// Drops all bases before an index.
    pub(super) fn drop_before(&self, index: LogIndex) -> Result<(), StoreError> {
        self.drop_candidates(index.previous());
        self.change_retained(|mut old| old.split_off(&index).into_values().collect())
    }

    fn drop_candidates(&self, through: LogIndex) {
        let mut inner = lock(&self.inner);
        let newer = inner.candidates.split_off(&through.next());
        let dropped = core::mem::replace(&mut inner.candidates, newer);
        // Freeing a write buffer takes a while, so the lock is released first.
        drop((inner, dropped));
    }

    /// Replaces the retained bases durably. The lock is not held during disk access, so each step
    /// checks that no snapshot has replaced the store meanwhile.
    fn change_retained(
        &self,
        change: impl FnOnce(BTreeMap<LogIndex, Arc<dyn Checkpoint>>) -> Vec<Arc<dyn Checkpoint>>,
    ) -> Result<(), StoreError> {
        let Some(store) = self.store() else { return Ok(()) };
        let is_open = |inner: &Inner| inner.store.iter().any(|open| Arc::ptr_eq(open, &store));
        let bases = change(retained_in(&*store));
        let inner = lock(&self.inner);
        let has_bases = !bases.is_empty() || !store.retained().is_empty();
        let is_changed = has_bases && is_open(&inner) && store.retain(&bases);
        drop((inner, bases));
        if is_changed {
            store.persist()?;
        }
        let retained = retained_in(&*store).into_keys().collect();
        let mut inner = lock(&self.inner);
        if is_open(&inner) {
            inner.retained = retained;
        }
        Ok(())
    }

    /// All bases by their index, including the empty state.
    pub(super) fn all(&self) -> BTreeMap<LogIndex, Arc<dyn Reader>> {
        let mut all = BTreeMap::from([(LogIndex::ZERO, MemoryStore::new().snapshot())]);
        let mut bases = self.store().map(|store| retained_in(&*store)).unwrap_or_default();
        bases.extend(lock(&self.inner).candidates.clone());
        all.extend(bases.into_iter().map(|(index, base)| (index, base as _)));
        all
    }
}

//! Executes the jobs of repairs that read the disk or take long, beside the applier.
//!
//! Rows at an earlier index come from a replay of the log on an overlay in memory. It never changes
//! the store, and it is kept for the next pages and rounds.

use core::{fmt, ops::RangeInclusive};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;

use super::{
    bases::{Bases, index_of},
    entries,
    interface::{RepairEvent, RepairLimits, WorkerJob},
    patched::Patched,
    ranges,
    rebuild::CURRENT,
};
use quorate_proto::raft::v1::repair_request::{Fetch, Page, Part, Row, page::Outcome};
use quorate_raft::Entry;
use quorate_state_machine::{ApplyError, Machine, MachineConfig};
use quorate_store::{Found, Overlay, Reader, Replacement, Store, StoreError, scan_readable};
use quorate_types::{KeyRange, LogIndex, NodeId, plant};

/// The bytes of entries that a replay reads at once.
const READ_BYTES: usize = 1 << 20;
/// What a row or a range takes in a page beside its keys and value, in bytes.
const ROW_BYTES: usize = 16;

/// Reads the first entries of a range from the log, up to some bytes; `None` if that fails.
type ReadLog<'a> = &'a dyn Fn(RangeInclusive<LogIndex>, usize) -> Option<Vec<Entry>>;

/// Why rows are not served.
enum Unserved {
    /// A snapshot is being installed.
    Later,
    /// No base can be replayed to the index, or the store has failed.
    Unable,
    /// The replay needs this damaged range of the base at this index.
    Lacks(LogIndex, KeyRange),
    /// The replay needs this entry, which the log cannot read.
    LacksEntry(LogIndex),
}

struct Replay {
    base: LogIndex,
    overlay: Arc<Overlay>,
    machine: Machine,
}

/// The results of earlier requests.
#[derive(Default)]
struct Cache {
    /// The last replay for each member.
    replays: BTreeMap<NodeId, Replay>,
    /// The bases in which a replay has met damage.
    damaged: BTreeSet<LogIndex>,
    patched: BTreeMap<LogIndex, Arc<dyn Reader>>,
    /// The entries that were last fetched from other members.
    entries: BTreeMap<LogIndex, Entry>,
}

/// What the repair thread owns.
pub struct Worker {
    bases: Arc<Bases>,
    config: MachineConfig,
    limits: RepairLimits,
    cache: Cache,
}

impl fmt::Debug for Worker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker").field("replays", &self.cache.replays.len()).finish_non_exhaustive()
    }
}

impl Worker {
    /// A worker that replays entries with the applier's settings.
    #[must_use]
    pub fn new(bases: Arc<Bases>, config: MachineConfig, limits: RepairLimits) -> Self {
        Self { bases, config, limits, cache: Cache::default() }
    }

    /// Executes a job, and returns its event if it has one. `read_log` returns the first entries of a
    /// range up to some bytes, as [`quorate_storage::LogReader::read`] does.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub fn execute(
        &mut self,
        job: WorkerJob,
        read_log: ReadLog<'_>,
    ) -> Result<Option<RepairEvent>, StoreError> {
        let ends_job =
            matches!(job, WorkerJob::Retain(_) | WorkerJob::DropBefore(_) | WorkerJob::DropAll);
        match job {
            WorkerJob::Verify(from) => {
                let verify = |store: Arc<dyn Store>| store.verify(from, self.limits.verify_bytes);
                // There is no store while a snapshot is installed, so the step is repeated later.
                let next = self.bases.store().map_or(Ok(Some(from)), verify)?;
                return Ok(Some(RepairEvent::Verified(next)));
            }
            WorkerJob::Serve { to, fetch, origin } => {
                return Ok(Some(self.serve(to, &fetch, origin, read_log)));
            }
            WorkerJob::Rebuild(rows) => {
                let rebuild = |store: Arc<dyn Store>| store.rebuild(&rows);
                let has_repaired = self.bases.store().map_or(Ok(false), rebuild)?;
                return Ok(Some(RepairEvent::Rebuilt { has_repaired }));
            }
            WorkerJob::Patch(index, parts) => {
                self.patch(index, parts);
                return Ok(None);
            }
            WorkerJob::Retain(index) => {
                self.bases.retain(index)?;
                let bases = self.bases.all();
                self.cache.replays.retain(|_, replay| bases.contains_key(&replay.base));
            }
            WorkerJob::DropBefore(index) => {
                self.bases.drop_before(index)?;
                self.cache.replays.retain(|_, replay| replay.base >= index);
                self.cache.damaged.retain(|base| *base >= index);
                self.cache.patched.retain(|base, _| *base >= index);
            }
            WorkerJob::Mark => self.bases.mark(),
            WorkerJob::DropReplays => self.cache = Cache::default(),
            WorkerJob::DropAll => {
                self.cache = Cache::default();
                self.bases.drop_before(LogIndex::new(u64::MAX))?;
            }
        }
        Ok(Some(self.bases.report_after(ends_job)))
    }

    /// Keeps fetched entries, or fetched rows of the base at `index`, for the next replay.
    fn patch(&mut self, index: LogIndex, parts: Vec<Replacement>) {
        if let fetched @ [_, ..] = &entries::from_parts(&parts)[..] {
            self.cache.entries = fetched.iter().map(|entry| (entry.index, entry.clone())).collect();
        } else if let Some(base) = self.bases.all().remove(&index) {
            let base = self.cache.patched.remove(&index).unwrap_or(base);
            self.cache.patched.insert(index, Arc::new(Patched { base, parts }));
        }
    }

    fn serve(
        &mut self,
        to: NodeId,
        fetch: &Fetch,
        origin: LogIndex,
        log: ReadLog<'_>,
    ) -> RepairEvent {
        let index = LogIndex::new(fetch.index);
        let bytes_max = self.limits.page_bytes;
        // A request names either log entries, by the keys of `entries.rs`, or rows of the state.
        let read = match fetch.ranges.first().and_then(|range| entries::index(&range.start)) {
            Some(first) => {
                let read =
                    (origin < first && first <= index).then(|| log(first..=index, bytes_max));
                let part = entries::to_part(&read.flatten().unwrap_or_default());
                Ok(Page { parts: part.into_iter().collect(), ..Page::default() })
            }
            None => self.rows_at(index, to, origin, log).and_then(|rows| {
                read_page(rows.as_ref(), fetch, bytes_max).map_err(|_| Unserved::Unable)
            }),
        };
        let (outcome, page, lacks) = match read {
            Ok(page) => (Outcome::Read, page, None),
            Err(Unserved::Later) => (Outcome::Later, Page::default(), None),
            Err(Unserved::Unable) => (Outcome::Unable, Page::default(), None),
            Err(Unserved::Lacks(base, range)) => {
                (Outcome::Later, Page::default(), Some((base, range)))
            }
            // Another member may serve the rows at once. Otherwise the next round finds the entry.
            Err(Unserved::LacksEntry(first)) => {
                (Outcome::Unable, Page::default(), Some((index, entries::range(first, first))))
            }
        };
        let page = Page { index: fetch.index, outcome: outcome.into(), ..page };
        RepairEvent::Served { to, page, lacks }
    }

    /// The state at an index: the current one, a base, or a replay from the newest base that allows it.
    fn rows_at(
        &mut self,
        index: LogIndex,
        asker: NodeId,
        origin: LogIndex,
        log: ReadLog<'_>,
    ) -> Result<Arc<dyn Reader>, Unserved> {
        let current = self.bases.store().ok_or(Unserved::Later)?.snapshot();
        plant!(RowsOfAnotherIndex => return Ok(current));
        if index == CURRENT || index_of(Arc::clone(&current)) == Some(index) {
            return Ok(current);
        }
        let mut bases = self.bases.all();
        bases.extend(self.cache.patched.clone());
        if let Some(base) = bases.remove(&index) {
            return Ok(base);
        }
        // Entries that this log has lost are fetched, but not all since the empty state.
        bases.retain(|at, _| *at < index && (*at >= origin || !at.is_zero()));
        let log = &|range: RangeInclusive<LogIndex>, bytes| {
            (*range.start() > origin).then(|| log(range, bytes)).flatten()
        };
        while let Some((at, base)) = bases.pop_last() {
            // Only the oldest base is patched, because the other members retain that one too.
            if self.cache.damaged.contains(&at) && !bases.is_empty() {
                continue;
            }
            let fits = |replay: &Replay| (at..=index).contains(&replay.machine.head().index);
            let cached = self.cache.replays.remove(&asker).filter(fits);
            let from = cached.as_ref().map_or(at, |replay| replay.base);
            let replayed =
                cached.map_or_else(|| self.begin(at, base), Ok).and_then(|mut replay| {
                    let rows =
                        self.advance(&mut replay, index, log).map(|()| replay.overlay.snapshot());
                    if matches!(rows, Ok(_) | Err(Unserved::LacksEntry(_))) {
                        self.cache.replays.insert(asker, replay);
                    }
                    rows
                });
            match replayed {
                // The base is damaged, and an older one is left to try.
                Err(Unserved::Lacks(..)) if !bases.is_empty() => {
                    _ = self.cache.damaged.insert(from)
                }
                rows => return rows,
            }
        }
        Err(Unserved::Unable)
    }

    fn begin(&self, base: LogIndex, rows: Arc<dyn Reader>) -> Result<Replay, Unserved> {
        let overlay = Arc::new(Overlay::new(rows));
        let machine = Machine::open(Arc::clone(&overlay) as _, self.config.clone());
        Ok(Replay { base, overlay, machine: machine.map_err(|error| unserved(base, &error))? })
    }

    fn advance(&self, replay: &mut Replay, to: LogIndex, log: ReadLog<'_>) -> Result<(), Unserved> {
        while replay.machine.head().index < to {
            if replay.overlay.bytes() >= self.limits.replay_bytes {
                return Err(Unserved::Unable);
            }
            let next = replay.machine.head().index.next();
            let fetched = self.cache.entries.get(&next).map(|entry| vec![entry.clone()]);
            let entries = fetched.or_else(|| log(next..=to, READ_BYTES));
            let entries = entries.filter(|entries| !entries.is_empty());
            match replay.machine.apply(&entries.ok_or(Unserved::LacksEntry(next))?) {
                Ok(_) => {}
                Err(ApplyError::Store(error)) => return Err(unserved(replay.base, &error)),
                Err(ApplyError::Unknown { .. } | ApplyError::Failed(_)) => {
                    return Err(Unserved::Unable);
                }
            }
        }
        Ok(())
    }
}

fn unserved(base: LogIndex, error: &StoreError) -> Unserved {
    error.damaged_range().map_or(Unserved::Unable, |range| Unserved::Lacks(base, range.clone()))
}

/// The readable parts of the requested ranges, up to about `bytes_max`.
fn read_page(state: &dyn Reader, fetch: &Fetch, bytes_max: usize) -> Result<Page, StoreError> {
    let mut page = Page::default();
    let mut bytes = 0;
    for range in fetch.ranges.iter().map(ranges::from_wire) {
        let mut start = Some(range.start.clone());
        let mut rows = Vec::new();
        let mut end_part = |start: Option<Bytes>, end: Option<Bytes>, rows: Vec<Row>| {
            let part = start.map(|start| KeyRange { start, end }).filter(|part| !part.is_empty());
            page.parts.extend(part.map(|part| Part { range: Some(ranges::to_wire(&part)), rows }));
        };
        for found in scan_readable(state, &range) {
            match found? {
                Found::Row((key, _)) if bytes >= bytes_max => {
                    end_part(start, Some(key.clone()), rows);
                    return Ok(Page { next: key, ..page });
                }
                Found::Row((key, value)) => {
                    bytes += key.len() + value.len() + ROW_BYTES;
                    rows.push(Row { key, value });
                }
                Found::Unreadable(damage) => {
                    let before = core::mem::replace(&mut start, damage.range.end);
                    end_part(before, Some(damage.range.start), core::mem::take(&mut rows));
                }
            }
        }
        end_part(start, range.end.clone(), rows);
        page.next = range.end.unwrap_or_default();
    }
    Ok(page)
}

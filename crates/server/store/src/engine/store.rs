//! Commits go to a write buffer. A persist writes it to the file, in parallel with later commits,
//! advances the merges that are due, and ends with a checkpoint. After a crash the file holds exactly
//! the batches of a checkpoint.
//!
//! A purge first merges the runs of its beginning into the oldest one, which has neither deletions nor
//! replaced rows. It then waits for the snapshots that keep older segments, and zeroes all free pages.

use core::{fmt, mem, ops::Bound};
use std::{
    collections::BTreeMap,
    io,
    path::Path,
    sync::{
        Arc, Condvar, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;

use super::{
    manifest::Checkpoint,
    options::EngineOptions,
    run::{Tables, table_of},
    segment::Context,
    space::{DATA_START, PAGE, Result, Space},
    view::View,
};
use crate::files::{DiskFiles, File, Files};
use crate::{
    Batch, INDEX_TABLE, Reader, Rows, Store, StoreError,
    changes::{Changes, Value},
};
use quorate_types::lock;

/// The approximate overhead of a row in the write buffer, in bytes.
const ROW_BYTES: usize = 64;
/// The longest delay of a commit while the buffer is not full.
const DELAY_MAX: Duration = Duration::from_secs(1);
/// The minimum and maximum by which one merge advances in a persist, in segments.
const MERGE_SEGMENTS: (u64, u64) = (8, 512);
/// After merging this many segments, a checkpoint makes their space reusable. That bounds the extra
/// space of a merge.
const CHECKPOINT_SEGMENTS: u64 = 32;
/// Old segments that snapshots keep may bring the free space down to this many segments, but not
/// further. A disk with less free space is short.
const RESERVE_SEGMENTS: u64 = 512;
/// Free pages stay allocated up to this fraction of the used ones. Garbage varies by about as much, so
/// a steady load does not release and allocate the same blocks in turn.
const SPARE_DIVISOR: u64 = 2;
/// The write buffer may take this fraction of the space that is left, so that it always fits.
const BUFFER_DIVISOR: u64 = 4;
/// A step of a purge writes zeroes of about this many segments.
const WIPE_SEGMENTS: u64 = 128;
/// What a row takes in a snapshot beyond its size in a block, in bytes.
const SNAPSHOT_ROW_BYTES: u64 = 5;

/// A store in one file. It has no threads, and is deterministic if one thread uses it.
pub struct Engine {
    context: Arc<Context>,
    /// This lock is never held while the file is used.
    live: Mutex<Live>,
    /// Notified when a persist has ended.
    persisted: Condvar,
    /// Held during a persist; locked before `live`. After a failure it has the error, because the
    /// state of the disk is unknown.
    durable: Mutex<Result<Checkpoint>>,
    /// The number of the last purge, and how far it is; locked before `durable`.
    purge: Mutex<Option<(u64, Purge)>>,
    index_bytes: AtomicU64,
    state_bytes: AtomicU64,
    /// The space that was left after the last checkpoint, in bytes.
    available: AtomicU64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purge {
    Merging,
    /// The free pages below this offset are zeroed.
    Wiping(u64),
    Done,
}

/// Which runs a persist merges.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Merges {
    /// The merges that are due.
    Due,
    /// Also the merges that free little space; free pages are returned to the file system too. This
    /// is always used when disk space is short.
    Thorough,
    /// All runs that exist after the flush, in this persist and later ones.
    All,
}

#[derive(Default)]
struct Live {
    view: Arc<View>,
    /// The approximate size of the active write buffer.
    bytes: usize,
    /// The start of the running persist.
    persisting: Option<Instant>,
}

impl Engine {
    /// Opens a store; a missing or empty file becomes an empty store. It reads only the list of
    /// segments: about 100 bytes for each 512 KiB. The caller keeps other writers away. The file may
    /// be renamed while it is open.
    ///
    /// # Errors
    /// If the file cannot be read or written, has an unknown format, or that list is damaged. Damaged
    /// rows fail the read or the merge that meets them.
    pub fn open(files: &dyn Files, name: &str, options: EngineOptions) -> Result<Self> {
        let path = files.path_of(name);
        let handles = || -> io::Result<_> {
            let writer = match files.open(name) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    files.create(name, DATA_START)
                }
                opened => opened,
            }?;
            files.sync_dir()?;
            Ok([files.open(name)?, writer])
        };
        let handles = handles().map_err(|error| StoreError::Failed(format!("{path}: {error}")))?;
        Self::with_handles(path, handles, options)
    }

    /// Opens a store with two handles of its file, which needs no name. `path` is for messages.
    ///
    /// # Errors
    /// As [`Engine::open`].
    pub fn with_handles(
        path: String,
        handles: [Box<dyn File>; 2],
        options: EngineOptions,
    ) -> Result<Self> {
        let space = Space::new(path, handles, options.small() as u64).into();
        let context = Arc::new(Context { space, options, cache: Mutex::default() });
        let checkpoint = Checkpoint::open(&context)?;
        let tables = Arc::clone(&checkpoint.tables);
        let (live, persisted, purge, index_bytes, state_bytes, available) = Default::default();
        let durable = Ok(checkpoint).into();
        let engine =
            Self { context, live, persisted, durable, purge, index_bytes, state_bytes, available };
        engine.publish(tables);
        engine.reserve_space(false)?;
        Ok(engine)
    }

    /// Opens a file of the operating system with the default options.
    ///
    /// # Errors
    /// As [`Engine::open`].
    pub fn open_path(path: &Path) -> Result<Self> {
        let failed =
            |error: &dyn fmt::Display| StoreError::Failed(format!("{}: {error}", path.display()));
        let name = path.file_name().and_then(|name| name.to_str());
        let name = name.ok_or_else(|| failed(&"the file's name must be UTF-8"))?;
        let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let files = DiskFiles::open(directory.unwrap_or(Path::new(".")));
        Self::open(&files.map_err(|error| failed(&error))?, name, EngineOptions::default())
    }

    fn view(&self) -> Arc<View> {
        Arc::clone(&lock(&self.live).view)
    }

    /// Replaces everything below the active write buffer with tables that have the same rows.
    fn publish(&self, tables: Arc<Tables>) {
        let index = tables.get(&INDEX_TABLE).into_iter().flat_map(|table| table.segments());
        self.index_bytes.store(index.map(|segment| segment.resident_bytes()).sum(), Relaxed);
        let segments = tables.values().flat_map(|table| table.segments());
        let bytes =
            segments.map(|segment| segment.meta.bytes + segment.meta.rows * SNAPSHOT_ROW_BYTES);
        self.state_bytes.store(bytes.sum(), Relaxed);
        let mut live = lock(&self.live);
        let view = View {
            active: mem::take(&mut Arc::make_mut(&mut live.view).active),
            frozen: None,
            tables,
        };
        let old = mem::replace(&mut live.view, view.into());
        // Freeing a buffer takes a while.
        drop((live, old));
    }

    /// Commits the changes that `each` passes to its argument.
    fn write(&self, each: impl FnOnce(&mut dyn FnMut(&[u8], Value<'_>))) -> Result<()> {
        let mut live = lock(&self.live);
        let (view, mut added, mut freed) = (Arc::make_mut(&mut live.view), 0, 0);
        each(&mut |key, value| {
            let size = |value: Option<&[u8]>| key.len() + value.map_or(0, <[u8]>::len) + ROW_BYTES;
            let (deletes, mut replaces) = (value.bytes().is_none(), false);
            added += size(value.bytes());
            view.active.insert(key, value, |old| (replaces, freed) = (true, freed + size(old)));
            // A row that never left the buffer needs no deletion. So scans of queues pass none.
            if deletes && replaces && !view.may_contain_below(key) {
                view.active.forget(key);
                freed += size(None);
            }
        });
        assert!(freed <= live.bytes + added, "only buffered rows are replaced");
        live.bytes = live.bytes + added - freed;
        let fitting = usize::try_from(self.available.load(Relaxed) / BUFFER_DIVISOR);
        let fitting = fitting.unwrap_or(usize::MAX).max(self.context.options.segment);
        let (held, max) = (live.bytes, self.context.options.buffer.min(fitting));
        match live.persisting.filter(|_| held > max / 2) {
            Some(since) => {
                let delay = delay(added, max.saturating_sub(held), since.elapsed());
                drop(self.persisted.wait_timeout(live, delay));
            }
            None => drop(live),
        }
        if held > max { self.persist() } else { Ok(()) }
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "it measures the real disk, only to delay commits"
    )]
    fn persist_and_merge(&self, merges: Merges) -> Result<()> {
        let mut durable = lock(&self.durable);
        let checkpoint = durable.as_mut().map_err(|error| error.clone())?;
        let frozen = {
            let mut live = lock(&self.live);
            assert!(live.persisting.is_none(), "one thread persists at a time");
            assert!(live.view.frozen.is_none(), "the rows that were frozen before are on disk");
            (live.bytes, live.persisting) = (0, Some(Instant::now()));
            let view = Arc::make_mut(&mut live.view);
            view.frozen.insert(mem::take(&mut view.active)).clone()
        };
        let done = self.advance(checkpoint, frozen, merges);
        lock(&self.live).persisting = None;
        self.persisted.notify_all();
        done.inspect_err(|error| *durable = Err(error.clone()))
    }

    fn advance(&self, checkpoint: &mut Checkpoint, frozen: Changes, merges: Merges) -> Result<()> {
        let (context, segment) = (&self.context, self.context.options.segment as u64);
        let free = context.space.file(|file| file.free_bytes())?;
        let thorough = merges == Merges::Thorough || free < RESERVE_SEGMENTS * segment;
        let mut tables = Tables::clone(&checkpoint.tables);
        let mut credits: BTreeMap<u8, u64> = tables.keys().map(|id| (*id, 0)).collect();
        let (mut changes, mut changed) =
            (frozen.cursor(Bound::Unbounded, false), !frozen.is_empty());
        while let Some(id) = changes.change().map(|(key, _)| table_of(key)) {
            credits.insert(id, tables.entry(id).or_default().flush(context, id, &mut changes)?);
        }
        if merges == Merges::All {
            for run in tables.values_mut().flat_map(|table| table.runs.iter_mut().skip(1)) {
                (run.is_stale, changed) = (true, true);
            }
        }
        self.publish(tables.clone().into());
        drop((changes, frozen));

        let mut save = |tables: &Tables| {
            let tables = Arc::new(tables.clone());
            self.publish(Arc::clone(&tables));
            checkpoint.advance(context, tables)?;
            self.reserve_space(thorough)
        };
        let (min_bytes, max_bytes) = (MERGE_SEGMENTS.0 * segment, MERGE_SEGMENTS.1 * segment);
        let (step, mut unsaved) = (CHECKPOINT_SEGMENTS * segment, 0);
        for (id, credit) in credits {
            for upper in (1..tables[&id].runs.len()).rev() {
                let mut left =
                    if thorough { max_bytes } else { credit.clamp(min_bytes, max_bytes) };
                while left > 0 && tables[&id].is_due(context, upper, thorough) {
                    let mut space = self.space_for_merges(&tables)?;
                    if unsaved >= step || (unsaved > 0 && space < segment) {
                        save(&tables)?;
                        (unsaved, space) = (0, self.space_for_merges(&tables)?);
                    }
                    if space < segment {
                        break;
                    }
                    let budget = left.min(step - unsaved).min(space);
                    let (work, gone) =
                        tables.entry(id).or_default().merge(context, upper, budget)?;
                    left = if gone { 0 } else { left.saturating_sub(work) };
                    (unsaved, changed) = (unsaved + work, true);
                }
            }
        }
        if changed {
            tables.retain(|_, table| table.segments().next().is_some());
            save(&tables)?;
        }
        context.space.shrink(4 * step)?;
        self.reserve_space(thorough)
    }

    /// The rest of a step of a purge, after its merges.
    fn wipe(&self, checkpoint: &Checkpoint, purge: Purge) -> Result<Purge> {
        let mut runs = checkpoint.tables.values().flat_map(|table| &table.runs);
        let from = match purge {
            Purge::Merging if !runs.any(|run| run.is_stale) => {
                self.context.space.await_release_except(checkpoint.extents());
                DATA_START
            }
            Purge::Wiping(from) => from,
            Purge::Merging | Purge::Done => return Ok(purge),
        };
        let budget = WIPE_SEGMENTS * self.context.options.segment as u64;
        let next = self.context.space.wipe(from, budget)?;
        self.reserve_space(false)?;
        Ok(next.map_or(Purge::Done, Purge::Wiping))
    }

    /// Keeps the space for one step of a merge allocated, so that deletions still work after another
    /// program has filled the disk. Returns the other free pages to the file system if `releases` is
    /// set, or if there are more than merges and new rows will soon use.
    fn reserve_space(&self, releases: bool) -> Result<()> {
        let space = &self.context.space;
        let reserve = CHECKPOINT_SEGMENTS * self.context.options.segment as u64;
        let is_wasteful = space.reusable()? > reserve + space.used().max(reserve) / SPARE_DIVISOR;
        space.reserve(reserve, releases || is_wasteful)?;
        let free = space.file(|file| file.free_bytes())?;
        self.available.store(free.saturating_add(space.reusable()?), Relaxed);
        Ok(())
    }

    /// How many bytes a merge may write now. It frees nothing while a snapshot, such as a backup, keeps
    /// the old segments. On a short disk it then waits, instead of filling the disk.
    fn space_for_merges(&self, tables: &Tables) -> Result<u64> {
        let space = &self.context.space;
        let available = space.file(|file| file.free_bytes())?.saturating_add(space.reusable()?);
        let segments = tables.values().flat_map(|table| table.segments());
        let current: u64 =
            segments.map(|segment| (segment.extent.len() as u64).next_multiple_of(PAGE)).sum();
        let reserve = RESERVE_SEGMENTS * self.context.options.segment as u64;
        Ok(available.saturating_sub(space.used().saturating_sub(current).min(reserve)) / 2)
    }
}

/// How long a commit waits for a persist that has taken `elapsed` so far. The second half of the buffer
/// is filled at a rate at which the bytes that are `left` last as long again. So a slow disk slows
/// commits down, instead of stopping them for two whole persists when the buffer is full.
fn delay(added: usize, left: usize, elapsed: Duration) -> Duration {
    elapsed.mul_f64(added as f64 / left.max(added).max(1) as f64).min(DELAY_MAX)
}

impl Reader for Engine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.view().get(key)
    }

    fn scan<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.view().rows(start, end, false)
    }

    fn scan_back<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.view().rows(start, end, true)
    }
}

impl Store for Engine {
    fn commit(&self, batch: Batch) -> Result<()> {
        self.write(|add| batch.rows.into_iter().for_each(|(key, value)| add(&key, value.into())))
    }

    fn commit_changes(&self, changes: Changes) -> Result<()> {
        self.write(|add| changes.drain(add))
    }

    fn snapshot(&self) -> Arc<dyn Reader> {
        self.view()
    }

    fn persist(&self) -> Result<()> {
        self.persist_and_merge(Merges::Due)
    }

    fn purge(&self, number: u64) -> Result<bool> {
        let mut last = lock(&self.purge);
        let purge = last.filter(|last| last.0 == number).map(|last| last.1);
        match purge {
            None => self.persist_and_merge(Merges::All)?,
            Some(Purge::Merging) => self.persist()?,
            Some(Purge::Wiping(_) | Purge::Done) => {}
        }
        let mut durable = lock(&self.durable);
        let checkpoint = durable.as_ref().map_err(StoreError::clone)?;
        let purge = self.wipe(checkpoint, purge.unwrap_or(Purge::Merging));
        let purge = purge.inspect_err(|error| *durable = Err(error.clone()))?;
        *last = Some((number, purge));
        Ok(purge == Purge::Done)
    }

    fn reusable_bytes(&self) -> Result<u64> {
        self.persist_and_merge(Merges::Thorough)?;
        self.context.space.reusable()
    }

    fn take_damage(&self) -> Option<String> {
        lock(&self.context.space.damage).take()
    }

    fn state_bytes(&self) -> u64 {
        self.state_bytes.load(Relaxed)
    }

    fn index_bytes(&self) -> u64 {
        self.index_bytes.load(Relaxed)
    }
}

impl fmt::Debug for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Engine").field("path", &self.context.space.path).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;

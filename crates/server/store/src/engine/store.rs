//! Commits go to a write buffer. A persist writes it to the file, in parallel with later commits,
//! advances the merges that are due, and ends with a checkpoint. After a crash the file holds exactly
//! the batches of a checkpoint.
//!
//! A purge first merges the runs of its beginning into the oldest one, which has neither deletions nor
//! replaced rows. It then waits for the snapshots that keep older segments, and zeroes all free pages.
//!
//! Damage fails no write. A merge that meets it waits for its repair, and a purge waits for any.

mod persist;

use core::{any::Any, fmt, mem};
use std::{
    io,
    path::Path,
    sync::{
        Arc, Condvar, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;

use super::{
    checkpoint::Saved,
    manifest::{Manifest, Retained},
    options::EngineOptions,
    repair,
    run::{Sizes, Tables, all_segments},
    segment::Context,
    space::{DATA_START, Result, Space},
    view::View,
};
use crate::files::{DiskFiles, File, Files};
use crate::{
    Batch, Checkpoint, Damage, Reader, Replacement, Rows, Store, StoreError,
    changes::{Changes, Value},
};
use quorate_types::{Incarnation, KeyRange, lock, plant};

/// The approximate overhead of a row in the write buffer, in bytes.
const ROW_BYTES: usize = 64;
/// The longest delay of a commit while the buffer is not full.
const DELAY_MAX: Duration = Duration::from_secs(1);
/// The write buffer may take this fraction of the space that is left, so that it always fits.
const BUFFER_DIVISOR: u64 = 4;
/// A step of a purge writes zeroes of about this many segments.
const WIPE_SEGMENTS: u64 = 128;

/// A store in one file. It has no threads, and is deterministic if one thread uses it.
pub struct Engine {
    context: Arc<Context>,
    /// This lock is never held while the file is used.
    live: Mutex<Live>,
    /// Notified when a persist has ended.
    persisted: Condvar,
    /// Held during a persist; locked before `live`. After a failure it has the error, because the
    /// state of the disk is unknown.
    durable: Mutex<Result<Manifest>>,
    /// The number of the last purge, and how far it is; locked before `durable`.
    purge: Mutex<Option<(u64, Purge)>>,
    pass: repair::Pass,
    /// See [`Store::take_reclaiming`].
    is_reclaiming: AtomicBool,
    index_bytes: AtomicU64,
    state_bytes: AtomicU64,
    /// The space that was left after the last checkpoint, in bytes.
    available: AtomicU64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purge {
    Merging,
    /// Checkpoints that are taken from now on have no purged rows.
    Merged,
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
    /// The retained checkpoints of the manifest, for callers that must not wait for a persist.
    retained: Vec<Retained>,
    /// The checkpoints that replace `retained` at the next persist.
    to_retain: Option<Vec<Saved>>,
    /// How many purges have ended their merges.
    purges: u64,
    /// The value of `purges` when a purge last began to wipe. Older checkpoints are refused.
    wiped_purges: u64,
}

impl Engine {
    /// Opens a store; a missing or empty file becomes an empty store. It reads only the list of
    /// segments: about 100 bytes for each 512 KiB. The caller keeps other writers away. The file may
    /// be renamed while it is open.
    ///
    /// # Errors
    /// If the file cannot be read or written, has an unknown format, or that list is damaged. Damaged
    /// rows fail the read that meets them.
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
        let context = Context::new(Space::new(path, handles, options.small() as u64), options);
        let manifest = Manifest::open(&context)?;
        let tables = Arc::clone(&manifest.tables);
        let retained = manifest.retained.clone();
        let live = Live { retained, ..Live::default() }.into();
        let (persisted, purge, pass, is_reclaiming, index_bytes, state_bytes, available) =
            Default::default();
        let durable = Ok(manifest).into();
        let engine = Self {
            context,
            live,
            persisted,
            durable,
            purge,
            pass,
            is_reclaiming,
            index_bytes,
            state_bytes,
            available,
        };
        engine.publish(tables);
        engine.find_reserve()?;
        Ok(engine)
    }

    /// Opens a file of the operating system with the default options.
    ///
    /// # Errors
    /// As [`Engine::open`].
    pub fn open_path(path: &Path) -> Result<Self> {
        Self::open_owned(path, Incarnation::NONE)
    }

    /// Like [`Engine::open_path`], and makes a member [the file's owner](EngineOptions::owned_by).
    ///
    /// # Errors
    /// As [`Engine::open`].
    pub fn open_owned(path: &Path, owner: Incarnation) -> Result<Self> {
        let failed =
            |error: &dyn fmt::Display| StoreError::Failed(format!("{}: {error}", path.display()));
        let name = path.file_name().and_then(|name| name.to_str());
        let name = name.ok_or_else(|| failed(&"the file's name must be UTF-8"))?;
        let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let files = DiskFiles::open(directory.unwrap_or(Path::new(".")));
        Self::open(
            &files.map_err(|error| failed(&error))?,
            name,
            EngineOptions::default().owned_by(owner),
        )
    }

    fn view(&self) -> Arc<View> {
        Arc::clone(&lock(&self.live).view)
    }

    fn tables(&self) -> Arc<Tables> {
        Arc::clone(&lock(&self.live).view.tables)
    }

    /// Replaces everything below the active write buffer.
    fn publish(&self, tables: Arc<Tables>) {
        let sizes = Sizes::of(&tables);
        self.index_bytes.store(sizes.index, Relaxed);
        self.state_bytes.store(sizes.state, Relaxed);
        let mut live = lock(&self.live);
        let view = View {
            active: mem::take(&mut Arc::make_mut(&mut live.view).active),
            frozen: None,
            tables,
        };
        let old = mem::replace(&mut live.view, view.into());
        // Freeing a buffer takes a while, so the lock is released first.
        drop(live);
        drop(old);
    }

    /// Commits the changes that `each` passes to its argument.
    fn write(&self, each: impl FnOnce(&mut dyn FnMut(&[u8], Value<'_>))) -> Result<()> {
        let mut live = lock(&self.live);
        let view = Arc::make_mut(&mut live.view);
        let mut added = 0;
        let mut freed = 0;
        each(&mut |key, value| {
            let size = |value: Option<&[u8]>| key.len() + value.map_or(0, <[u8]>::len) + ROW_BYTES;
            let deletes = value.bytes().is_none();
            let mut replaces = false;
            added += size(value.bytes());
            view.active.insert(key, value, |old| {
                replaces = true;
                freed += size(old);
            });
            // A row that never left the buffer needs no deletion. So scans of queues pass none.
            if deletes && replaces && !view.may_contain_below(key) {
                view.active.forget(key);
                freed += size(None);
            }
        });
        assert!(freed <= live.bytes + added, "only buffered rows are replaced");
        live.bytes = live.bytes + added - freed;
        // Back pressure: a half-full buffer delays the commit during a persist, and a full one
        // makes the commit persist.
        let fitting = usize::try_from(self.available.load(Relaxed) / BUFFER_DIVISOR);
        let fitting = fitting.unwrap_or(usize::MAX).max(self.context.options.segment);
        let held = live.bytes;
        let max = self.context.options.buffer.min(fitting);
        match live.persisting {
            Some(since) if held > max / 2 => {
                let delay = delay(added, max.saturating_sub(held), since.elapsed());
                drop(self.persisted.wait_timeout(live, delay));
            }
            _ => drop(live),
        }
        if held > max { self.persist() } else { Ok(()) }
    }

    /// Runs `work` while no persist runs. After a failure nothing more is written.
    fn with_manifest<T>(&self, work: impl FnOnce(&mut Manifest) -> Result<T>) -> Result<T> {
        let mut durable = lock(&self.durable);
        let done = work(durable.as_mut().map_err(|error| error.clone())?);
        done.inspect_err(|error| *durable = Err(error.clone()))
    }

    fn persist_and_merge(&self, merges: Merges) -> Result<()> {
        self.with_manifest(|manifest| self.persist_with(manifest, merges))
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "it measures the real disk, only to delay commits"
    )]
    fn persist_with(&self, manifest: &mut Manifest, merges: Merges) -> Result<()> {
        // Taken together, so that no retained checkpoint is newer than the last one.
        let (frozen, to_retain) = {
            let mut live = lock(&self.live);
            assert!(live.persisting.is_none(), "one thread persists at a time");
            assert!(live.view.frozen.is_none(), "the rows that were frozen before are on disk");
            live.bytes = 0;
            live.persisting = Some(Instant::now());
            let view = Arc::make_mut(&mut live.view);
            (view.frozen.insert(mem::take(&mut view.active)).clone(), live.to_retain.take())
        };
        let done = self.advance(manifest, frozen, to_retain, merges);
        lock(&self.live).persisting = None;
        self.persisted.notify_all();
        done
    }

    /// Persists if that rewrites a flaw.
    fn persist_for_flaws(&self) -> Result<()> {
        let is_due =
            self.context.has_flaws() && all_segments(&self.tables()).any(repair::is_rewritable);
        if is_due { self.persist() } else { Ok(()) }
    }

    /// Does a step of a purge up to the end of its merges. `last` is the locked [`Engine::purge`].
    fn merge_stale(&self, last: &mut Option<(u64, Purge)>, number: u64) -> Result<Purge> {
        match last.filter(|last| last.0 == number) {
            None => self.persist_and_merge(Merges::All)?,
            Some((_, Purge::Merging)) => self.persist()?,
            Some((_, later)) => return Ok(later),
        }
        let purge = self.with_manifest(|manifest| {
            let mut runs = manifest.tables.values().flat_map(|table| &table.runs);
            if runs.any(|run| run.is_stale) || !self.damage().is_empty() {
                return Ok(Purge::Merging);
            }
            plant!(PurgeKeepsRetained => return Ok(Purge::Wiping(DATA_START)));
            lock(&self.live).purges += 1;
            self.context.space.await_release_except(manifest.extents());
            Ok(Purge::Merged)
        })?;
        *last = Some((number, purge));
        Ok(purge)
    }

    /// Drops and refuses the checkpoints from before the end of the merges: they have purged rows.
    fn drop_stale_checkpoints(&self, manifest: &mut Manifest) -> Result<()> {
        let mut live = lock(&self.live);
        let purges = live.purges;
        live.wiped_purges = purges;
        live.to_retain.iter_mut().for_each(|next| next.retain(|saved| saved.purges == purges));
        drop(live);
        let tables = Arc::clone(&manifest.tables);
        let mut retained = manifest.retained.clone();
        retained.retain(|checkpoint| checkpoint.purges == purges);
        if retained.len() < manifest.retained.len() {
            self.save_retaining(manifest, &tables, retained, false)
        } else {
            Ok(())
        }
    }

    /// The rest of a step of a purge, after its merges.
    fn wipe(&self, manifest: &mut Manifest, purge: Purge) -> Result<Purge> {
        let from = match purge {
            Purge::Merged => self.drop_stale_checkpoints(manifest).map(|()| DATA_START)?,
            Purge::Wiping(from) => from,
            Purge::Merging | Purge::Done => return Ok(purge),
        };
        let budget = WIPE_SEGMENTS * self.context.options.segment as u64;
        let next = self.context.space.wipe(from, budget)?;
        self.reserve_space(false)?;
        Ok(next.map_or(Purge::Done, Purge::Wiping))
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

    fn needs_persist(&self) -> bool {
        lock(&self.live).bytes > self.context.options.buffer / 2
    }

    fn take_reclaiming(&self) -> bool {
        self.is_reclaiming.swap(false, Relaxed)
    }

    fn purge(&self, number: u64) -> Result<bool> {
        let mut last = lock(&self.purge);
        let purge = self.merge_stale(&mut last, number)?;
        let purge = self.with_manifest(|manifest| self.wipe(manifest, purge))?;
        *last = Some((number, purge));
        Ok(purge == Purge::Done)
    }

    fn merge_for_purge(&self, number: u64) -> Result<bool> {
        Ok(self.merge_stale(&mut lock(&self.purge), number)? != Purge::Merging)
    }

    fn reusable_bytes(&self) -> Result<u64> {
        self.persist_and_merge(Merges::Thorough)?;
        self.context.space.reusable()
    }

    fn damage(&self) -> Vec<Damage> {
        if self.context.has_flaws() { repair::damage(&self.tables()) } else { Vec::new() }
    }

    fn verify(&self, from: u64, bytes: u64) -> Result<Option<u64>> {
        if from == 0 {
            self.with_manifest(|manifest| {
                manifest.verify(&self.context)?;
                let tables = Arc::clone(&manifest.tables);
                if manifest.flaws.is_empty() { Ok(()) } else { self.save(manifest, &tables, false) }
            })?;
        }
        let retained = lock(&self.live).retained.clone().into_iter().map(|one| one.tables);
        let checkpoints = Vec::from_iter([self.tables()].into_iter().chain(retained));
        let next = self.pass.verify(&checkpoints, from, bytes)?;
        drop(checkpoints);
        self.persist_for_flaws().map(|()| next)
    }

    fn replace(&self, mut parts: &[Replacement]) -> Result<()> {
        if !repair::are_valid(parts) {
            let what = "the rows for a range are out of order, or outside of it";
            return Err(self.context.space.error(what));
        }
        self.with_manifest(|manifest| {
            // The rows belong to the last batch, so no checkpoint may have them without it.
            self.persist_with(manifest, Merges::Due)?;
            // On a short disk, each checkpoint frees the space for the next parts.
            while let first @ [_, ..] =
                repair::fitting(&manifest.tables, parts, self.available.load(Relaxed) / 2)
            {
                // Unreadable blocks beside a range are given up, which is wrong if they are intact.
                if manifest.is_disk_down(&self.context.space) {
                    break;
                }
                let mut tables = Tables::clone(&manifest.tables);
                if let failed @ Err(_) = repair::replace(&self.context, &mut tables, first) {
                    // Only free pages were written, so the store remains usable.
                    return Ok(failed);
                }
                if manifest.is_disk_down(&self.context.space) {
                    break;
                }
                self.save(manifest, &tables, false)?;
                parts = &parts[first.len()..];
            }
            Ok(Ok(()))
        })?
    }

    fn correct(&self, range: &KeyRange) -> Result<()> {
        repair::correct(
            all_segments(&self.tables()).filter(|segment| segment.is_damaged()),
            range,
        )?;
        self.persist_for_flaws()
    }

    fn rebuild(&self, rows: &[crate::Row]) -> Result<bool> {
        let mut has_rebuilt = false;
        for segment in all_segments(&self.tables()) {
            has_rebuilt |= repair::rebuild(segment, rows)?;
        }
        self.persist_for_flaws().map(|()| has_rebuilt)
    }

    fn take_rewritten(&self) -> Vec<String> {
        mem::take(&mut lock(&self.context.rewritten))
    }

    fn checkpoint(&self) -> Option<Arc<dyn Checkpoint>> {
        let live = lock(&self.live);
        let view = Arc::clone(&live.view);
        let context = Arc::clone(&self.context);
        Some(Arc::new(Saved { view, context, purges: live.purges }))
    }

    fn retain(&self, checkpoints: &[Arc<dyn Checkpoint>]) -> bool {
        let mut live = lock(&self.live);
        let valid = |checkpoint: &Arc<dyn Checkpoint>| {
            let saved = (&**checkpoint as &dyn Any).downcast_ref::<Saved>()?;
            let is_own = Arc::ptr_eq(&saved.context, &self.context);
            (is_own && saved.purges >= live.wiped_purges).then(|| saved.clone())
        };
        let Some(saved) = checkpoints.iter().map(valid).collect() else { return false };
        live.to_retain = Some(saved);
        true
    }

    fn retained(&self) -> Vec<Arc<dyn Checkpoint>> {
        let saved = |Retained { tables, purges }| {
            let view = View { tables, ..View::default() }.into();
            Arc::new(Saved { view, context: Arc::clone(&self.context), purges }) as _
        };
        lock(&self.live).retained.iter().cloned().map(saved).collect()
    }

    fn state_bytes(&self) -> u64 {
        self.state_bytes.load(Relaxed)
    }

    fn stored_bytes(&self) -> u64 {
        Sizes::of(&self.tables()).file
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
mod compression_tests;
#[cfg(test)]
mod damage_tests;
#[cfg(test)]
mod full_disk_tests;
#[cfg(test)]
mod rebuild_tests;
#[cfg(test)]
mod tests;

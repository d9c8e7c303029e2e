//! Files in memory that fail like disks, for tests and the simulator.
//!
//! A write is visible at once and durable with the next sync. [`MemoryFiles::crash`] decides
//! randomly what happens to every 512-byte sector that was written since: it is old, new, zeroed or
//! garbage. It also decides how many of the renames, creations and deletions since the last sync of
//! the directory are kept, in their order. Other sectors never change. The first sector of a file,
//! which is rewritten in place, is only ever old or new after its first write, as on real disks.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, Mutex, MutexGuard},
};

use crate::files::{
    File, Files,
    unreadable::{self, SECTOR, UNREADABLE_SECTOR},
};
use crate::frames::compressed_blocks;
use quorate_types::{Rng, lock};

/// A directory of files in memory. Clones refer to the same directory.
#[derive(Clone, Debug, Default)]
pub struct MemoryFiles {
    disk: Arc<Mutex<Disk>>,
}

/// A fault that is scheduled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A write fails halfway with an input/output error.
    Write,
    /// A sync of a file fails. What it should have made durable is lost with the next crash, even
    /// if a later sync succeeds.
    Sync,
    /// A sync of the directory fails.
    SyncDirectory,
    /// A sync of a file fails halfway: a crash decides for each sector whether it is durable.
    Torn,
    /// The disk is full: a write or a creation fails.
    Full,
}

#[derive(Debug, Default)]
struct Disk {
    files: BTreeMap<u64, Data>,
    next_file: u64,
    names: BTreeMap<String, u64>,
    durable_names: BTreeMap<String, u64>,
    /// Creations, renames and deletions since the last sync of the directory.
    changes: Vec<Change>,
    /// Grows with each crash; older file handles are invalid.
    generation: u64,
    fault: Option<(Fault, u64)>,
    syncs: u64,
    /// The size from which [`File::free_bytes`] is computed. Writes beyond it succeed.
    capacity: Option<u64>,
}

#[derive(Debug, Default)]
struct Data {
    now: Vec<u8>,
    durable: Vec<u8>,
    /// The sectors that may differ between the visible and the durable data.
    dirty: BTreeSet<usize>,
}

#[derive(Clone, Debug)]
enum Change {
    Name(String, u64),
    Rename(String, String),
    Remove(String),
}

impl MemoryFiles {
    /// An empty directory.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a power loss: what was not synced is randomly kept, lost or damaged. Open files
    /// become invalid.
    pub fn crash(&self, rng: &mut Rng) {
        let mut disk = self.lock();
        disk.generation += 1;
        disk.fault = None;
        let kept = rng.below(disk.changes.len() as u64 + 1) as usize;
        let mut names = disk.durable_names.clone();
        for change in disk.changes.drain(..).take(kept) {
            change.apply(&mut names);
        }
        disk.names.clone_from(&names);
        disk.durable_names = names;
        let live: BTreeSet<u64> = disk.names.values().copied().collect();
        disk.files.retain(|file, _| live.contains(file));
        for data in disk.files.values_mut() {
            data.crash(rng);
        }
    }

    /// Makes one operation fail, after `after` others of its kind: a write or creation, a sync of a
    /// file, or a sync of the directory.
    pub fn fail(&self, fault: Fault, after: u64) {
        self.lock().fault = Some((fault, after));
    }

    /// Sets the size of the disk in bytes, for [`File::free_bytes`].
    pub fn set_capacity(&self, bytes: u64) {
        self.lock().capacity = Some(bytes);
    }

    /// Cancels scheduled faults.
    pub fn heal(&self) {
        self.lock().fault = None;
    }

    /// Changes bits of a file durably, without a write.
    ///
    /// # Panics
    /// If the file has no such byte.
    pub fn damage(&self, name: &str, offset: u64, xor: u8) {
        let mut disk = self.lock();
        let file = disk.names[name];
        let data = disk.files.get_mut(&file).expect("names name files");
        let offset = usize::try_from(offset).expect("files in memory are small");
        data.now[offset] ^= xor;
        if let Some(byte) = data.durable.get_mut(offset) {
            *byte ^= xor;
        }
    }

    /// Makes reads of the sector with this byte fail with `EIO`, until it is written again.
    ///
    /// # Panics
    /// If there is no such file.
    pub fn make_unreadable(&self, name: &str, offset: u64) {
        let mut disk = self.lock();
        let file = disk.names[name];
        let data = disk.files.get_mut(&file).expect("names name files");
        let sector = usize::try_from(offset).expect("files in memory are small") / SECTOR;
        for bytes in [&mut data.now, &mut data.durable] {
            let range = sector_range(sector, bytes.len());
            bytes[range.clone()].copy_from_slice(&UNREADABLE_SECTOR[..range.len()]);
        }
    }

    /// The visible bytes of a file; `None` if it does not exist.
    #[must_use]
    pub fn read(&self, name: &str) -> Option<Vec<u8>> {
        let disk = self.lock();
        let file = disk.names.get(name)?;
        disk.files.get(file).map(|data| data.now.clone())
    }

    /// Whether a file has these bytes, now or possibly after a crash, also in a compressed block.
    #[must_use]
    pub fn holds(&self, bytes: &[u8]) -> bool {
        let disk = self.lock();
        let named: BTreeSet<_> = disk.names.values().chain(disk.durable_names.values()).collect();
        let shows = |content: &[u8]| content.windows(bytes.len()).any(|part| part == bytes);
        let has = |content: &[u8]| {
            shows(content) || compressed_blocks(content).any(|(_, block)| shows(&block))
        };
        let mut files = named.into_iter().map(|file| &disk.files[file]);
        files.any(|data| has(&data.now) || (data.durable != data.now && has(&data.durable)))
    }

    /// Creates a file with durable content.
    pub fn put(&self, name: &str, bytes: &[u8]) {
        let mut disk = self.lock();
        let file = disk.add(Data { now: bytes.into(), durable: bytes.into(), ..Data::default() });
        disk.names.insert(name.into(), file);
        disk.durable_names.insert(name.into(), file);
    }

    /// The number of syncs of files and of the directory.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.lock().syncs
    }

    fn lock(&self) -> MutexGuard<'_, Disk> {
        // A test that panicked while it held the lock has failed anyway.
        lock(&self.disk)
    }
}

impl Disk {
    fn add(&mut self, data: Data) -> u64 {
        self.next_file += 1;
        self.files.insert(self.next_file, data);
        self.next_file
    }

    fn change(&mut self, change: Change) {
        change.clone().apply(&mut self.names);
        self.changes.push(change);
    }

    /// The scheduled fault of these kinds that is due now.
    fn due_fault(&mut self, kinds: &[Fault]) -> Option<Fault> {
        match &mut self.fault {
            Some((fault, after)) if kinds.contains(fault) => {
                if *after == 0 {
                    return self.fault.take().map(|(fault, _)| fault);
                }
                *after -= 1;
                None
            }
            _ => None,
        }
    }
}

impl Change {
    fn apply(self, names: &mut BTreeMap<String, u64>) {
        match self {
            Self::Name(name, file) => {
                names.insert(name, file);
            }
            Self::Rename(from, to) => {
                if let Some(file) = names.remove(&from) {
                    names.insert(to, file);
                }
            }
            Self::Remove(name) => {
                names.remove(&name);
            }
        }
    }
}

impl Data {
    fn write(&mut self, bytes: &[u8], offset: usize) {
        let end = offset + bytes.len();
        if self.now.len() < end {
            self.now.resize(end, 0);
        }
        self.now[offset..end].copy_from_slice(bytes);
        self.dirty.extend(offset / SECTOR..end.div_ceil(SECTOR));
    }

    fn sync(&mut self) {
        self.durable.resize(self.now.len(), 0);
        for sector in std::mem::take(&mut self.dirty) {
            let range = sector_range(sector, self.now.len());
            self.durable[range.clone()].copy_from_slice(&self.now[range]);
        }
    }

    fn crash(&mut self, rng: &mut Rng) {
        // In half of the crashes, all unsynced data is lost or all of it is kept. Independent
        // decisions for each sector would almost never do that.
        let common_outcome = match rng.below(4) {
            0 => Some(SectorOutcome::Old),
            1 => Some(SectorOutcome::New),
            _ => None,
        };
        if self.now.len() != self.durable.len() && rng.below(2) == 0 {
            self.now.truncate(self.durable.len());
        }
        let mut after = self.durable.clone();
        after.resize(self.now.len(), 0);
        for sector in std::mem::take(&mut self.dirty) {
            let range = sector_range(sector, after.len());
            let in_place = sector == 0 && after[range.clone()].iter().any(|&byte| byte != 0);
            let own_outcome =
                if in_place { SectorOutcome::draw_atomic(rng) } else { SectorOutcome::draw(rng) };
            match common_outcome.unwrap_or(own_outcome) {
                SectorOutcome::Old => {}
                SectorOutcome::New => after[range.clone()].copy_from_slice(&self.now[range]),
                SectorOutcome::Zeroed => after[range].fill(0),
                SectorOutcome::Garbage => after[range].fill_with(|| rng.next_u64() as u8),
            }
        }
        self.now.clone_from(&after);
        self.durable = after;
    }
}

/// The content of an unsynced sector after a crash.
#[derive(Clone, Copy)]
enum SectorOutcome {
    Old,
    New,
    Zeroed,
    Garbage,
}

impl SectorOutcome {
    fn draw(rng: &mut Rng) -> Self {
        match rng.below(8) {
            0..4 => Self::New,
            4 => Self::Zeroed,
            5 => Self::Garbage,
            _ => Self::Old,
        }
    }

    fn draw_atomic(rng: &mut Rng) -> Self {
        if rng.below(2) == 0 { Self::New } else { Self::Old }
    }
}

fn sector_range(sector: usize, len: usize) -> std::ops::Range<usize> {
    (sector * SECTOR).min(len)..((sector + 1) * SECTOR).min(len)
}

// These two have Linux's text on every system, because it becomes part of a simulation's history.
fn broken() -> io::Error {
    io::Error::other("Input/output error (os error 5)")
}

fn full() -> io::Error {
    io::Error::new(io::ErrorKind::StorageFull, "No space left on device (os error 28)")
}

fn not_found(name: &str) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("there is no {name}"))
}

impl Files for MemoryFiles {
    fn create(&self, name: &str, len: u64) -> io::Result<Box<dyn File>> {
        let mut disk = self.lock();
        if disk.due_fault(&[Fault::Write, Fault::Full]).is_some() {
            return Err(full());
        }
        if disk.names.contains_key(name) {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, format!("{name} exists")));
        }
        let zeroes = vec![0; usize::try_from(len).expect("files in memory are small")];
        let file = disk.add(Data { now: zeroes.clone(), durable: zeroes, ..Data::default() });
        disk.change(Change::Name(name.into(), file));
        let generation = disk.generation;
        drop(disk);
        Ok(Box::new(MemoryFile { disk: Arc::clone(&self.disk), file, generation }))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn File>> {
        let disk = self.lock();
        let file = *disk.names.get(name).ok_or_else(|| not_found(name))?;
        let generation = disk.generation;
        drop(disk);
        Ok(Box::new(MemoryFile { disk: Arc::clone(&self.disk), file, generation }))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.lock().names.keys().cloned().collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut disk = self.lock();
        if !disk.names.contains_key(from) {
            return Err(not_found(from));
        }
        disk.change(Change::Rename(from.into(), to.into()));
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut disk = self.lock();
        if !disk.names.contains_key(name) {
            return Err(not_found(name));
        }
        disk.change(Change::Remove(name.into()));
        Ok(())
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut disk = self.lock();
        disk.syncs += 1;
        if disk.due_fault(&[Fault::SyncDirectory]).is_some() {
            return Err(broken());
        }
        disk.changes.clear();
        disk.durable_names = disk.names.clone();
        Ok(())
    }

    fn path_of(&self, name: &str) -> String {
        name.into()
    }
}

#[derive(Debug)]
struct MemoryFile {
    disk: Arc<Mutex<Disk>>,
    file: u64,
    generation: u64,
}

impl MemoryFile {
    fn with<T>(&self, run: impl FnOnce(&mut Disk) -> io::Result<T>) -> io::Result<T> {
        let mut disk = lock(&self.disk);
        if disk.generation != self.generation {
            return Err(io::Error::other("the file was open when the power went"));
        }
        run(&mut disk)
    }

    fn with_data<T>(&self, run: impl FnOnce(&mut Data) -> io::Result<T>) -> io::Result<T> {
        self.with(|disk| run(disk.files.get_mut(&self.file).expect("files live till a crash")))
    }
}

impl File for MemoryFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.with_data(|data| {
            let offset = usize::try_from(offset).expect("files in memory are small");
            let bytes = data.now.get(offset..offset + buffer.len());
            buffer.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
            unreadable::check(buffer, offset as u64)
        })
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let offset = usize::try_from(offset).expect("files in memory are small");
        let fault = self.with(|disk| Ok(disk.due_fault(&[Fault::Write, Fault::Full])))?;
        self.with_data(|data| match fault {
            None => {
                data.write(bytes, offset);
                Ok(())
            }
            Some(Fault::Full) => Err(full()),
            Some(_) => {
                data.write(&bytes[..bytes.len() / 2], offset);
                Err(broken())
            }
        })
    }

    fn sync_data(&mut self) -> io::Result<()> {
        let fault = self.with(|disk| {
            disk.syncs += 1;
            Ok(disk.due_fault(&[Fault::Sync, Fault::Torn]))
        })?;
        self.with_data(|data| {
            if let Some(fault) = fault {
                if fault == Fault::Sync {
                    // The kernel marks the pages as clean anyway; they stay visible until a crash.
                    data.dirty.clear();
                }
                return Err(broken());
            }
            data.sync();
            Ok(())
        })
    }

    fn set_len(&mut self, len: u64) -> io::Result<()> {
        self.with_data(|data| {
            data.now.resize(usize::try_from(len).expect("files in memory are small"), 0);
            Ok(())
        })
    }

    fn len(&self) -> io::Result<u64> {
        self.with_data(|data| Ok(data.now.len() as u64))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.with(|disk| {
            let used = disk.files.values().map(|data| data.now.len() as u64).sum();
            Ok(disk.capacity.unwrap_or(u64::MAX).saturating_sub(used))
        })
    }
}

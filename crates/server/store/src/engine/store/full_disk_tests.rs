//! The engine on a disk that another program fills.

use std::collections::BTreeSet;

use super::{
    tests::{Model, all, key, persist},
    *,
};
use crate::{engine::space::PAGE, files::MemoryFiles};

/// The pages of a file system.
#[derive(Debug, Default)]
struct Disk {
    /// Those of the engine's file.
    allocated: BTreeSet<u64>,
    /// After this many more writes, the other program takes all free pages, and each that is released.
    writes_until_full: Option<u64>,
    /// While it is full, it refuses to reserve even the pages that the file has, as XFS does.
    is_xfs: bool,
}

impl Disk {
    fn is_full(&self) -> bool {
        self.writes_until_full == Some(0)
    }

    fn allocate(&mut self, offset: u64, len: u64) -> io::Result<()> {
        if self.is_full() && pages(offset, len).any(|page| !self.allocated.contains(&page)) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.allocated.extend(pages(offset, len));
        Ok(())
    }
}

fn pages(offset: u64, len: u64) -> impl Iterator<Item = u64> {
    offset / PAGE..(offset + len).div_ceil(PAGE)
}

#[derive(Debug)]
struct SparseFile {
    content: Box<dyn File>,
    disk: Arc<Mutex<Disk>>,
}

impl File for SparseFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.content.read_at(buffer, offset)
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut disk = lock(&self.disk);
        disk.writes_until_full = disk.writes_until_full.map(|writes| writes.saturating_sub(1));
        disk.allocate(offset, bytes.len() as u64)?;
        self.content.write_at(bytes, offset)
    }

    fn sync_data(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn set_len(&mut self, len: u64) -> io::Result<()> {
        lock(&self.disk).allocated.retain(|page| page * PAGE < len);
        self.content.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        self.content.len()
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(if lock(&self.disk).is_full() { 0 } else { 1 << 40 })
    }

    fn reserve(&mut self, offset: u64, len: u64) -> bool {
        let mut disk = lock(&self.disk);
        !(disk.is_xfs && disk.is_full()) && disk.allocate(offset, len).is_ok()
    }

    fn release(&mut self, offset: u64, len: u64) -> bool {
        let mut disk = lock(&self.disk);
        for page in pages(offset, len) {
            disk.allocated.remove(&page);
        }
        let stored = len.min(self.content.len().unwrap().saturating_sub(offset));
        if stored > 0 {
            self.content.write_at(&vec![0; stored as usize], offset).unwrap();
        }
        true
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        Ok(lock(&self.disk).allocated.len() as u64 * PAGE)
    }
}

fn open(files: &MemoryFiles, disk: &Arc<Mutex<Disk>>) -> Engine {
    let content = files.open("rows").or_else(|_| files.create("rows", DATA_START)).unwrap();
    let writer = Box::new(SparseFile { content, disk: Arc::clone(disk) });
    let options = EngineOptions { segment: 32 << 10, ..EngineOptions::default() };
    Engine::with_handles("rows".into(), [files.open("rows").unwrap(), writer], options).unwrap()
}

/// An engine whose file begins with released pages, as after a deletion. Table 9 comes behind them.
fn open_with_released_pages(files: &MemoryFiles, disk: &Arc<Mutex<Disk>>) -> Engine {
    let engine = open(files, disk);
    for table in [8, 9] {
        persist(&engine, (0..1_500).map(|number| (key(table, number), Some(2_000))));
    }
    persist(&engine, (0..1_500).map(|number| (key(8, number), None)));
    engine.persist_and_merge(Merges::All).unwrap();
    engine.reusable_bytes().unwrap();
    engine
}

/// Replaces each tenth row of table 9, and merges the table.
fn rewrite(engine: &Engine, byte: u8) -> Result<()> {
    let rows = (0..1_500).step_by(10).map(|at| (key(9, at), Some(vec![byte; 2_000].into())));
    engine.commit(Batch { rows: rows.collect() })?;
    engine.persist_and_merge(Merges::All)
}

#[test]
fn the_reserve_outlasts_merges_and_restarts_while_another_program_takes_each_released_page() {
    let (files, disk) = (MemoryFiles::new(), Arc::default());
    let mut engine = open_with_released_pages(&files, &disk);
    lock(&disk).writes_until_full = Some(0);
    for round in 2..22 {
        if round % 4 == 0 {
            // A new engine does not know which free pages are backed.
            drop(engine);
            engine = open(&files, &disk);
        }
        assert_eq!(rewrite(&engine, round), Ok(()), "round {round}");
        assert_eq!(engine.view().tables[&9].runs.len(), 1, "round {round}");
    }
    let value = |at| vec![if at % 10 == 0 { 21 } else { 1 }; 2_000].into();
    let expected = Model::from_iter((0..1_500).map(|at| (key(9, at), value(at))));
    assert!(all(&open(&files, &disk)) == expected, "the rows are those of the last round");
}

#[test]
fn an_engine_that_starts_on_a_full_xfs_still_merges() {
    let (files, disk) = (MemoryFiles::new(), Arc::default());
    drop(open_with_released_pages(&files, &disk));
    lock(&disk).writes_until_full = Some(0);
    lock(&disk).is_xfs = true;
    let engine = open(&files, &disk);
    assert_eq!(rewrite(&engine, 2), Ok(()));
    assert_eq!(engine.view().tables[&9].runs.len(), 1);
}

#[test]
fn a_merge_continues_when_another_program_fills_the_disk_during_it() {
    for writes in (1..).step_by(3) {
        let (files, disk) = (MemoryFiles::new(), Arc::default());
        let engine = open_with_released_pages(&files, &disk);
        lock(&disk).writes_until_full = Some(writes);
        assert_eq!(rewrite(&engine, 2), Ok(()), "the disk is full from write {writes} on");
        if !lock(&disk).is_full() {
            assert!(writes > 90, "the merge has written all segments");
            assert_eq!(engine.view().tables[&9].runs.len(), 1);
            return;
        }
    }
}

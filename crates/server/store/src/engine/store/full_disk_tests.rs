//! The engine on a disk that another program fills.

use std::collections::BTreeSet;

use super::{
    tests::{key, persist},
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

    fn reserve(&mut self, offset: u64, len: u64) {
        let _full = lock(&self.disk).allocate(offset, len);
    }

    fn release(&mut self, offset: u64, len: u64) -> bool {
        let mut disk = lock(&self.disk);
        for page in pages(offset, len) {
            disk.allocated.remove(&page);
        }
        true
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        Ok(lock(&self.disk).allocated.len() as u64 * PAGE)
    }
}

#[test]
fn a_merge_continues_when_another_program_fills_the_disk_during_it() {
    for writes in (1..).step_by(3) {
        let (files, disk) = (MemoryFiles::new(), Arc::<Mutex<Disk>>::default());
        let content = files.create("rows", DATA_START).unwrap();
        let writer = Box::new(SparseFile { content, disk: Arc::clone(&disk) });
        let options = EngineOptions { segment: 32 << 10, ..EngineOptions::default() };
        let engine =
            Engine::with_handles("rows".into(), [files.open("rows").unwrap(), writer], options);
        let engine = engine.unwrap();
        persist(&engine, (0..1_500).map(|number| (key(9, number), Some(2_000))));

        let rows = (0..1_500).step_by(10).map(|at| (key(9, at), Some(vec![2; 2_000].into())));
        engine.commit(Batch { rows: rows.collect() }).unwrap();
        lock(&disk).writes_until_full = Some(writes);
        let merged = engine.persist_and_merge(Merges::All);
        assert_eq!(merged, Ok(()), "the disk is full from write {writes} on");
        if !lock(&disk).is_full() {
            assert!(writes > 90, "the merge has written all segments");
            assert_eq!(engine.view().tables[&9].runs.len(), 1);
            return;
        }
    }
}

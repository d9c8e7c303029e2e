//! The disk of a member. It can be slow, ignore a sync, or tear a write.

use std::collections::BTreeMap;

use super::consensus::Consensus;
use quorate_store::files::{Files as _, MemoryFiles};

/// The duration of a sync on a healthy disk.
pub(crate) const SYNC_MS: u64 = 5;
const SECTOR_BYTES: usize = 512;

/// The content of a disk, by the names of its files.
type Image = BTreeMap<String, Vec<u8>>;

#[derive(Debug, Default)]
pub(crate) struct Disk {
    pub(super) files: MemoryFiles,
    /// What survives a power cut, if that is less than what was synced.
    flushed: Option<Image>,
    slow_until_ms: u64,
    slow_sync_ms: u64,
}

impl Disk {
    fn image(&self) -> Image {
        let names = self.files.list().expect("the disk is in memory").into_iter();
        names.filter_map(|name| self.files.read(&name).map(|bytes| (name, bytes))).collect()
    }

    /// Writes the disk's volatile cache out.
    pub(crate) fn flush(&mut self) {
        self.flushed = Some(self.image());
    }

    /// Ends the writer and discards the disk's cache. With `torn`, the current write reaches the
    /// disk except for that sector, counted from 1 among the changed sectors of each file.
    pub(crate) fn cut_power(&mut self, writer: Option<Consensus>, torn: Option<u64>) {
        let mut image = self.flushed.clone().unwrap_or_else(|| self.image());
        if let Some(writer) = writer
            && let Some(sector) = torn
        {
            writer.write_rest();
            for (name, old) in &mut image {
                let new = self.files.read(name).unwrap_or_default();
                let sectors = old.chunks_mut(SECTOR_BYTES).zip(new.chunks(SECTOR_BYTES));
                for (number, (old, new)) in (1..).zip(sectors.filter(|(old, new)| old != new)) {
                    if number != sector {
                        old.copy_from_slice(new);
                    }
                }
            }
        }
        self.files = MemoryFiles::new();
        image.iter().for_each(|(name, bytes)| self.files.put(name, bytes));
    }

    pub(crate) const fn slow_down(&mut self, sync_ms: u64, until_ms: u64) {
        self.slow_sync_ms = sync_ms;
        self.slow_until_ms = until_ms;
    }

    /// The duration of a sync that begins now.
    pub(crate) const fn sync_ms(&self, now_ms: u64) -> u64 {
        if now_ms < self.slow_until_ms { self.slow_sync_ms } else { SYNC_MS }
    }
}

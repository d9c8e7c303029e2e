//! Old entries are read from a log that is being written, and need not be loaded at a start.

use quorate_storage::{Loaded, RecoveredLog, Wal};

use crate::wal::{Model, OPTIONS};

/// A log of several segments, with replaced entries.
fn written(seed: u64) -> Model {
    let mut model = Model::new(seed);
    for _ in 0..120 {
        model.append();
        if model.rng.below(3) == 0 {
            model.wal.sync().expect("synced");
        }
    }
    model.wal.sync().expect("synced");
    model
}

fn assert_readable(wal: &Wal, log: &RecoveredLog) {
    for (at, entry) in log.entries.iter().enumerate().step_by(3) {
        let read = |bytes| wal.reader().read(entry.index..=log.last_index(), bytes);
        assert_eq!(read(usize::MAX).expect("read"), log.entries[at..]);
        assert_eq!(read(0).expect("read"), log.entries[at..=at]);
    }
}

#[test]
fn entries_are_read_as_last_written_and_a_start_loads_only_the_newest() {
    for seed in 0..20 {
        let Model { files, wal, now, .. } = written(seed);
        assert_readable(&wal, &now);
        drop(wal);
        let all = &now.entries;
        let (old, new) = all.split_at(all.len() / 2);
        let Some(from) = new.first().map(|entry| entry.index) else { continue };
        let (wal, log) =
            Wal::open_loading(files, OPTIONS, Loaded { from, bytes: 0 }).expect("opens");
        assert_eq!(log.entries, new);
        let mut terms: Vec<_> = old.iter().map(|entry| (entry.index, entry.term)).collect();
        terms.dedup_by_key(|&mut (_, term)| term);
        assert_eq!(wal.stored(from).terms, terms);
        assert_readable(&wal, &now);
    }
}

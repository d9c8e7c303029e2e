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

#[test]
fn a_damaged_batch_leaves_other_entries_readable_and_never_revives_one_that_it_has_replaced() {
    let (mut readable, mut all) = (0, 0);
    for seed in 0..8 {
        let Model { files, wal, now, .. } = written(seed);
        let Some(name) = wal.reader().newest_segment() else { continue };
        for offset in (0..files.read(&name).expect("it exists").len() as u64).step_by(512) {
            files.damage(&name, offset + 8, 1);
            for entry in now.entries.iter().rev().take(20) {
                match wal.reader().read(entry.index..=entry.index, 0) {
                    Ok(read) if read[0] == *entry => readable += 1,
                    other => assert!(other.is_err_and(|error| error.is_damage()), "seed {seed}"),
                }
                all += 1;
            }
            files.damage(&name, offset + 8, 1);
        }
    }
    assert!(all / 2 < readable && readable < all, "{readable} of {all}");
}

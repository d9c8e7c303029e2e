//! Old entries are read from a log that is being written, and need not be loaded at a start.

use quorate_storage::{Loaded, Wal};
use quorate_types::GroupId;

use crate::wal::{Groups, Model, OPTIONS};

/// A log of several groups and segments, with replaced entries.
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

fn assert_readable(wal: &Wal, groups: &Groups) {
    for (&id, group) in groups {
        for (at, entry) in group.entries.iter().enumerate().step_by(3) {
            let read = |bytes| wal.reader().read(id, entry.index..=group.last_index(), bytes);
            assert_eq!(read(usize::MAX).expect("read"), group.entries[at..]);
            assert_eq!(read(0).expect("read"), group.entries[at..=at]);
        }
    }
}

#[test]
fn entries_are_read_as_last_written_and_a_start_loads_only_the_newest() {
    for seed in 0..20 {
        let Model { files, wal, now, .. } = written(seed);
        assert_readable(&wal, &now);
        drop(wal);
        let all = &now[&GroupId::SYSTEM].entries;
        let (old, new) = all.split_at(all.len() / 2);
        let Some(from) = new.first().map(|entry| entry.index) else { continue };
        let (wal, groups) =
            Wal::open_loading(files, OPTIONS, Loaded { from, bytes: 0 }).expect("opens");
        assert_eq!(groups[&GroupId::SYSTEM].entries, new);
        let mut terms: Vec<_> = old.iter().map(|entry| (entry.index, entry.term)).collect();
        terms.dedup_by_key(|&mut (_, term)| term);
        assert_eq!(wal.stored(GroupId::SYSTEM, from).terms, terms);
        assert_readable(&wal, &now);
    }
}

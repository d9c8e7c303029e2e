//! A damaged log whose state contains the damaged part is repaired; any other stays as it is.

use quorate_raft::{Append, HardState, LogStart};
use quorate_storage::{Error, Loaded, RecoveredLog, Wal, WalOptions};
use quorate_store::files::{Fault, Files as _, MemoryFiles};
use quorate_types::{LogIndex, NodeId, Rng};

use crate::{
    wal::{Model, OPTIONS},
    wal_faults::{closed, copy, segments},
};

const BEGUN: WalOptions = WalOptions { begun: true, ..OPTIONS };

/// A state that contains this many entries of a log.
fn state(log: &RecoveredLog, entries: usize) -> LogStart {
    let last = log.entries[..entries].last();
    last.map_or(LogStart::default(), |entry| LogStart {
        index: entry.index,
        term: entry.term,
        time: entry.time,
    })
}

fn open(files: &MemoryFiles, state: LogStart) -> Result<(RecoveredLog, bool), Error> {
    let opened = Wal::open_repairing(files.clone(), BEGUN, Loaded::default(), state);
    opened.map(|(_, log, damage)| (log, damage.is_some()))
}

#[track_caller]
fn assert_keeps_promises(found: &RecoveredLog, whole: &RecoveredLog, state: LogStart) {
    assert_eq!((found.hard, found.last_index()), (whole.hard, whole.last_index()));
    assert!(found.purged_index <= state.index && whole.entries.ends_with(&found.entries));
}

fn contents(files: &MemoryFiles) -> Vec<(String, Option<Vec<u8>>)> {
    segments(files).into_iter().map(|name| (name.clone(), files.read(&name))).collect()
}

/// Damages a segment in one of four ways.
fn damage(files: &MemoryFiles, name: &str, rng: &mut Rng) {
    let bytes = files.read(name).expect("it exists");
    let at = rng.below(bytes.len() as u64);
    match rng.below(4) {
        0 => files.damage(name, at, 1 << rng.below(8)),
        1 => files.make_unreadable(name, at),
        2 => files.put(name, &bytes[..at as usize]),
        _ => files.remove(name).expect("it exists"),
    }
}

#[test]
fn a_repaired_log_has_its_term_its_vote_and_every_entry_that_the_state_lacks() {
    let (mut repaired, mut refused) = (0, 0);
    for seed in 0..8 {
        let ((files, whole), mut rng) = (closed(seed), Rng::new(seed));
        let names = segments(&files);
        for name in names.iter().cycle().take(12 * names.len()) {
            let (files, entries) = (copy(&files), rng.below(whole.entries.len() as u64 + 1));
            damage(&files, name, &mut rng);
            let (before, state) = (contents(&files), state(&whole, entries as usize));
            match open(&files, state) {
                Ok((found, is_repaired)) => {
                    assert_keeps_promises(&found, &whole, state);
                    let (_, again) = Wal::open(files, BEGUN).expect("no damage is left");
                    assert!(again == found, "seed {seed}: {name}");
                    repaired += u32::from(is_repaired);
                }
                Err(error) => {
                    assert!(error.is_damage() && contents(&files) == before, "{name}: {error}");
                    refused += 1;
                }
            }
        }
    }
    assert!(repaired > 100 && refused > 100, "{repaired} repaired, {refused} refused");
}

#[test]
fn no_damage_of_old_segments_stops_a_start_if_the_state_contains_them() {
    for seed in 0..30 {
        let ((files, whole), mut rng) = (closed(seed), Rng::new(seed));
        for name in segments(&files).iter().rev().skip(1) {
            damage(&files, name, &mut rng);
        }
        let state = state(&whole, whole.entries.len());
        let (found, _) = open(&files, state).expect("it is repaired");
        assert_keeps_promises(&found, &whole, state);
    }
}

#[test]
fn bytes_that_were_appended_to_segments_cost_no_entry_and_no_vote() {
    for seed in 0..8 {
        let (files, whole) = closed(seed);
        for name in segments(&files) {
            let bytes = files.read(&name).expect("it exists");
            files.put(&name, &[bytes, vec![seed as u8; 256 << seed]].concat());
        }
        let (found, _) = open(&files, LogStart::default()).expect("it is repaired");
        assert_keeps_promises(&found, &whole, LogStart::default());
    }
}

/// A log of one large segment that ends with entries, and then perhaps with a vote.
fn ending_with(vote: bool) -> (MemoryFiles, RecoveredLog, Vec<u64>) {
    let (_, mut whole) = closed(1);
    let files = MemoryFiles::new();
    let options = WalOptions { segment_bytes: 1 << 18, ..OPTIONS };
    let (mut wal, _) = Wal::open(files.clone(), options).expect("an empty disk opens");
    let (hard_mark, log_mark) = (whole.hard_mark(), whole.log_mark());
    let mut write = |hard, entries| {
        let (reset_to, truncate_from) = (None, None);
        let append = Append { hard, reset_to, truncate_from, entries, hard_mark, log_mark };
        wal.append(&append).and_then(|()| wal.sync()).expect("the disk is well");
    };
    whole.entries.iter().for_each(|entry| write(whole.hard, vec![entry.clone()]));
    if vote {
        let (term, vote) = (whole.hard.term.next(), Some(NodeId::new(2)));
        whole.hard = HardState { term, vote, ..whole.hard };
        write(whole.hard, Vec::new());
    }
    wal.prove().expect("the disk is well");
    // The batch that proves the others names where it is.
    let (_, proof) = wal.proven();
    (files, whole, (0..proof).step_by(512).collect())
}

#[test]
fn every_sector_of_the_only_segment_may_be_unreadable_unless_it_has_the_last_vote() {
    for vote in [false, true] {
        let (files, whole, sectors) = ending_with(vote);
        let (name, state) = (&segments(&files)[0], state(&whole, whole.entries.len()));
        let last = *sectors.last().expect("there are batches");
        // The header and the first batches share a block of the disk.
        let cases = sectors.iter().map(|&at| at..at + 1).chain(std::iter::once(0..4_096));
        for range in cases.filter(|range| !vote || range.start == last) {
            let files = copy(&files);
            range.clone().step_by(512).for_each(|at| files.make_unreadable(name, at));
            match open(&files, state) {
                Ok((found, _)) if !vote => assert_keeps_promises(&found, &whole, state),
                Err(error) if vote => assert!(error.is_damage()),
                other => panic!("{range:?}: {other:?}"),
            }
        }
    }
}

#[test]
fn a_write_that_fails_at_an_unreadable_page_is_repeated_and_mends_that_page() {
    for sectors in 0..8 {
        let (files, whole, _) = ending_with(false);
        let (mut wal, _) = Wal::open(files.clone(), BEGUN).expect("it is intact");
        let mut write = || {
            wal.purge(LogIndex::ZERO, Default::default(), Default::default())?;
            wal.sync().map(|()| wal.proven().1)
        };
        let last = (0..=sectors).map(|_| write().expect("the disk is well")).last();
        let next = last.expect("it has written") + 512;
        for offset in [next - next % 4_096, next | 4_095] {
            files.make_unreadable(&segments(&files)[0], offset);
        }
        files.fail(Fault::Write, 0);
        write().expect("it writes the whole page");
        let (_, found) = Wal::open(files, BEGUN).expect("no damage is left");
        assert!(found.entries == whole.entries);
    }
}

#[test]
fn the_segment_of_another_member_is_never_taken_for_the_end_of_the_log() {
    let (files, whole) = closed(1);
    let mut other = Model::new(2);
    other.files = MemoryFiles::new();
    let options = WalOptions { salt: 7, ..OPTIONS };
    other.wal = Wal::open(other.files.clone(), options).expect("an empty disk opens").0;
    let newest = segments(&files).pop().expect("there is one");
    while other.files.read(&newest).is_none() {
        other.append();
        other.sync();
    }
    files.put(&newest, &other.files.read(&newest).expect("it exists"));
    let far = LogStart { index: LogIndex::new(1_000), ..state(&whole, 1) };
    assert!(open(&files, far).is_err_and(|error| error.is_damage()));
}

#[test]
fn a_repair_of_the_log_survives_a_power_loss_at_any_point() {
    let (files, whole) = closed(3);
    let state = state(&whole, whole.entries.len() - 2);
    files.remove(&segments(&files)[1]).expect("it exists");
    for (fault, after, seed) in
        [Fault::Write, Fault::Torn, Fault::Sync].into_iter().flat_map(|fault| {
            (0..6).flat_map(move |after| (0..8).map(move |seed| (fault, after, seed)))
        })
    {
        let files = copy(&files);
        files.fail(fault, after);
        drop(open(&files, state));
        files.crash(&mut Rng::new(seed));
        files.heal();
        let (found, _) = open(&files, state).expect("the repair is repeated");
        assert_keeps_promises(&found, &whole, state);
    }
}

#[test]
fn verification_reaches_the_last_entry_in_bounded_steps() {
    let mut model = Model::new(4);
    for _ in 0..30 {
        model.append();
        model.sync();
    }
    let reader = model.wal.reader();
    let verify = || {
        let mut index = LogIndex::new(1);
        while let Some((next, bytes)) = reader.verify(index)? {
            assert!(next > index && bytes <= 256 << 10);
            index = next;
        }
        Ok::<_, Error>(())
    };
    verify().expect("it is intact");
    let name = reader.newest_segment().expect("it has entries");
    model.files.remove(&name).expect("it exists");
    assert!(verify().is_err_and(|error| error.is_damage()));
}

//! Fuzz targets of the log's segments.
//!
//! Damaged segments are tested as they are, where a checksum nearly always detects the damage, and
//! with corrected checksums, so that the data behind them is decoded too.

use std::collections::BTreeSet;

use bytes::Bytes;
use crc32c::{crc32c, crc32c_append};

use super::{Wal, WalOptions, format::SECTOR};
use quorate_fuzz as fuzz;
use quorate_fuzz::Target;
use quorate_raft::{Append, Entry, HardMark, HardState, LogMark, LogStart, Membership, Payload};
use quorate_store::files::{Files as _, MemoryFiles};
use quorate_types::{Incarnation, LogIndex, LogTime, NodeId, Rng, Term};

const OPTIONS: WalOptions = WalOptions {
    segment_bytes: 4_096,
    spare_segments_max: 1,
    salt: 9,
    begun: false,
    owner: Incarnation::NONE,
};

/// A log of several segments, with every kind of record and payload.
fn log(rng: &mut Rng) -> MemoryFiles {
    let files = MemoryFiles::new();
    let (mut wal, _) = Wal::open(files.clone(), OPTIONS).expect("an empty disk opens");
    let mut last = 0;
    for term in 1..=3 {
        for _ in 0..4 {
            let from = if rng.below(4) == 0 && last > 2 { last } else { last + 1 };
            let to = from + rng.below(4);
            append(&mut wal, term, from, to, (from <= last).then_some(from), rng);
            last = to;
            wal.sync().expect("the disk is well");
        }
        let purged = LogIndex::new(last.saturating_sub(6));
        let time = LogTime::from_millis(5);
        wal.purge(purged, Term::new(1), time).expect("the disk is well");
    }
    wal.prove().expect("the disk is well");
    files
}

fn append(wal: &mut Wal, term: u64, from: u64, to: u64, cut: Option<u64>, rng: &mut Rng) {
    let entries = (from..=to).map(|index| Entry {
        index: LogIndex::new(index),
        term: Term::new(term),
        time: LogTime::from_millis(index.saturating_add(1_000)),
        payload: match rng.below(4) {
            0 => Payload::Noop,
            1 => Payload::Membership(Membership {
                learners: BTreeSet::from([NodeId::new(9)]),
                ..Membership::of((1..=3).map(NodeId::new))
            }),
            _ => Payload::Command(Bytes::from(vec![b'c'; rng.below(300) as usize])),
        },
    });
    let hard = HardState {
        term: Term::new(term),
        vote: Some(NodeId::new(1)),
        commit: LogIndex::new(from.saturating_sub(1)),
    };
    let write = Append {
        hard,
        reset_to: (from == 1).then(LogStart::default),
        truncate_from: cut.map(LogIndex::new),
        entries: entries.collect(),
        hard_mark: HardMark { term: hard.term, vote: hard.vote },
        log_mark: LogMark { leader_term: hard.term, index: LogIndex::new(to) },
    };
    wal.append(&write).expect("the disk is well");
}

/// The segments of a log, by name.
fn segments(files: &MemoryFiles) -> Vec<(String, Vec<u8>)> {
    let names = files.list().expect("it can be listed");
    let read = |name: String| {
        let bytes = files.read(&name).expect("it is listed");
        (name, bytes)
    };
    names.into_iter().map(read).collect()
}

/// Opens a log in which one segment is `input`. A log that opens once must open again, with the
/// same result. If checksums were `forged`, however, it may contradict itself after the older
/// segments are freed, and is then rejected.
fn open(good: &[(String, Vec<u8>)], input: &[u8], forged: bool, rng: &mut Rng) {
    let files = MemoryFiles::new();
    let damaged = rng.below(good.len() as u64) as usize;
    for (at, (name, bytes)) in good.iter().enumerate() {
        let left_out = at != damaged && rng.below(40) == 0;
        if !left_out {
            files.put(name, if at == damaged { input } else { bytes });
        }
    }
    let Ok((wal, first)) = Wal::open(files.clone(), OPTIONS) else { return };
    drop(wal);
    let mut next = first.purged_index.next();
    for entry in &first.entries {
        assert_eq!(entry.index, next, "the log has a hole");
        next = next.next();
    }
    let (mut wal, second) = match Wal::open(files, OPTIONS) {
        Ok(opened) => opened,
        Err(_) if forged => return,
        Err(error) => panic!("what opened opens again: {error}"),
    };
    assert!(forged || first == second, "{first:?} became {second:?}");
    let from = second.last_index().value().saturating_add(1);
    if from < u64::MAX {
        append(&mut wal, u64::MAX, from, from, None, rng);
        wal.sync().expect("the disk is well");
    }
}

#[test]
fn fuzz_log_segments() {
    let good = segments(&log(&mut Rng::new(3)));
    assert!(good.len() > 2, "{}", good.len());
    let bytes: Vec<Vec<u8>> = good.iter().map(|(_, bytes)| bytes.clone()).collect();
    Target::new("log segments", 400)
        .allocating(64, 1 << 20)
        .made(|rng| fuzz::mutate(&bytes, rng), |input, rng| open(&good, input, false, rng));
}

#[test]
fn fuzz_log_segments_with_whole_checksums() {
    let good = segments(&log(&mut Rng::new(3)));
    let bytes: Vec<Vec<u8>> = good.iter().map(|(_, bytes)| bytes.clone()).collect();
    let make = |rng: &mut Rng| {
        let mut input = fuzz::mutate(&bytes, rng);
        mend(&mut input, rng);
        input
    };
    Target::new("log segments with whole checksums", 400)
        .allocating(64, 1 << 20)
        .made(make, |input, rng| open(&good, input, true, rng));
}

/// Corrects all checksums, and usually the chain of batches too (the layout is in `format.rs`).
fn mend(segment: &mut [u8], rng: &mut Rng) {
    let Some(header) = segment.get_mut(..64) else { return };
    let crc = crc32c_append(crc32c(&header[..12]), &header[16..]);
    header[12..16].copy_from_slice(&crc.to_le_bytes());
    let sequence: [u8; 8] = header[16..24].try_into().expect("eight bytes");
    let mut chain = header[32..36].to_vec();
    let mut at = SECTOR as usize;
    while let Some(batch) = segment.get_mut(at..).filter(|batch| batch.len() >= 48) {
        if batch[..4] != 40_u32.to_le_bytes() {
            return;
        }
        if rng.below(16) > 0 {
            batch[12..16].copy_from_slice(&chain);
            batch[16..24].copy_from_slice(&(at as u64).to_le_bytes());
        }
        let crc = crc32c_append(crc32c(&sequence), &batch[..4]);
        let mut crc = crc32c_append(crc, &batch[8..48]);
        batch[4..8].copy_from_slice(&crc.to_le_bytes());
        let records: [u8; 4] = batch[40..44].try_into().expect("four bytes");
        let end = 48 + u32::from_le_bytes(records) as usize;
        let mut start = 48;
        while start < end && batch.len() >= start + 9 {
            let length: [u8; 4] = batch[start..start + 4].try_into().expect("four bytes");
            let Some(record) =
                batch.get_mut(start..start + 9 + u32::from_le_bytes(length) as usize)
            else {
                break;
            };
            crc = crc32c_append(crc32c_append(crc, &record[..4]), &record[8..]);
            record[4..8].copy_from_slice(&crc.to_le_bytes());
            start += record.len();
        }
        chain = crc.to_le_bytes().to_vec();
        at = (at + end).next_multiple_of(SECTOR as usize);
    }
}

/// A batch cannot know that later data is durable.
#[test]
fn a_batch_that_proves_what_lies_behind_it_is_refused() {
    let files = log(&mut Rng::new(3));
    let (name, mut bytes) = segments(&files).pop().expect("there is one");
    // The first batch claims that data far behind it in this segment is durable.
    bytes.copy_within(16..24, SECTOR as usize + 24);
    bytes[SECTOR as usize + 32..][..8].copy_from_slice(&3_584_u64.to_le_bytes());
    // Corrects everything except the chain of records into the next batch, without randomness.
    mend(&mut bytes, &mut Rng::new(0));
    files.put(&name, &bytes);
    let error = Wal::open(files, OPTIONS).expect_err("it is not ours");
    assert!(error.to_string().contains("later data is durable"), "{error}");
}

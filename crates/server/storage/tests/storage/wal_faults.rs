//! The log on a disk that fails or rots: it stops, and says what is wrong where.

use quorate_raft::{Append, Entry, Payload};
use quorate_storage::{Error, RecoveredLog, Wal, WalOptions};
use quorate_store::files::{Fault, Files as _, MemoryFiles};
use quorate_types::{Incarnation, Rng};

use crate::wal::{Model, OPTIONS};

/// A log of some segments; closed, so that all of it is known durable.
pub(crate) fn closed(seed: u64) -> (MemoryFiles, RecoveredLog) {
    let mut model = Model::new(seed);
    for _ in 0..30 {
        model.append();
        model.sync();
    }
    let Model { files, mut wal, now, .. } = model;
    wal.prove().expect("the disk is well");
    (files, now)
}

pub(crate) fn segments(files: &MemoryFiles) -> Vec<String> {
    let names = files.list().expect("lists").into_iter();
    let mut names: Vec<_> = names.filter(|name| name.ends_with(".wal")).collect();
    names.sort();
    names
}

pub(crate) fn copy(files: &MemoryFiles) -> MemoryFiles {
    let copy = MemoryFiles::new();
    for name in files.list().expect("lists") {
        copy.put(&name, &files.read(&name).expect("is there"));
    }
    copy
}

#[test]
fn rule_23_a_flipped_bit_is_refused_with_file_and_offset_or_was_no_data() {
    let mut refused = 0;
    for seed in 0..6 {
        let (files, expected) = closed(seed);
        let mut rng = Rng::new(seed);
        for name in segments(&files) {
            let len = files.read(&name).expect("is there").len() as u64;
            for _ in 0..60 {
                let (at, bit) = (rng.below(len), 1 << rng.below(8));
                let damaged = copy(&files);
                damaged.damage(&name, at, bit);
                match Wal::open(damaged, OPTIONS) {
                    Ok((_, found)) => assert!(found == expected, "{name}@{at} went unseen"),
                    Err(Error::Corrupt { file, offset, .. }) => {
                        assert_eq!(file, name);
                        assert!(offset <= at, "refused at {offset} for damage at {at}");
                        refused += 1;
                    }
                    Err(other) => panic!("{name}@{at}: {other}"),
                }
            }
        }
    }
    assert!(refused > 500, "most bytes are data: {refused}");
}

#[test]
fn rule_27_damage_in_the_last_batch_is_a_torn_tail_and_the_cut_is_synced() {
    for seed in 0..40 {
        let mut model = Model::new(seed);
        for _ in 0..5 {
            model.append();
        }
        model.sync();
        let name = segments(&model.files).pop().expect("there is a segment");
        let durable = model.files.read(&name).expect("is there");
        let before = model.now.clone();
        model.append();
        model.wal.sync().expect("the disk is well");
        // Damage the first sector that the last batch wrote, behind its header.
        // The batch may have begun a new segment, and freed this one.
        let Some(written) = model.files.read(&name) else { continue };
        let Some(start) = (0..written.len() - 512)
            .step_by(512)
            .find(|&at| written[at..at + 512] != durable[at..at + 512])
        else {
            continue;
        };
        model.files.damage(&name, start as u64 + 60, 0x10);
        model.now.clone_from(&before);
        model.reopen("torn tail");
        // A crash right after cannot bring the batch back.
        model.files.crash(&mut Rng::new(seed));
        model.reopen("after the cut");
        let cut = model.files.read(&name).expect("is there");
        assert!(cut[start..start + 512].iter().all(|&byte| byte == 0), "the cut is on disk");
        model.append();
        model.sync();
        model.reopen("after the log went on");
    }
}

#[test]
fn rule_26_a_failed_write_or_sync_is_never_retried() {
    for fault in [Fault::Write, Fault::Sync, Fault::Full] {
        let mut model = Model::new(1);
        model.append();
        model.sync();
        model.append();
        model.files.fail(fault, 0);
        let first = model.wal.sync().expect_err("the fault strikes");
        assert!(matches!(first, Error::Io { .. }), "{first}");
        // The disk is well again; the log takes nothing all the same.
        let syncs = model.files.syncs();
        let refused = [
            model.wal.sync().expect_err("poisoned"),
            model
                .wal
                .purge(1.into_index(), Default::default(), Default::default())
                .expect_err("poisoned"),
        ];
        assert!(refused.iter().all(|error| matches!(error, Error::Poisoned { .. })));
        assert_eq!(model.files.syncs(), syncs, "the disk was not asked again");
    }
}

trait Number {
    fn into_index(self) -> quorate_types::LogIndex;
}

impl Number for u64 {
    fn into_index(self) -> quorate_types::LogIndex {
        quorate_types::LogIndex::new(self)
    }
}

#[test]
fn a_segment_that_is_gone_is_missing_not_corrupt() {
    let files = MemoryFiles::new();
    let (mut wal, _) = Wal::open(files.clone(), OPTIONS).expect("an empty disk opens");
    for index in 1..=10 {
        append_command(&mut wal, index, &[b'x'; 800]);
        wal.sync().expect("the disk is well");
    }
    let names = segments(&files);
    assert!(names.len() >= 4);
    for gone in &names[1..] {
        let files = copy(&files);
        files.remove(gone).expect("is there");
        let error = Wal::open(files, OPTIONS).map(|_| ()).expect_err("a gap is refused");
        assert!(matches!(error, Error::Missing { .. }), "{error}");
        assert!(error.to_string().contains(gone.as_str()), "{error}");
    }
    // Without the oldest one, the entries that lay in it are missing.
    let without_first = copy(&files);
    without_first.remove(&names[0]).expect("is there");
    let error = Wal::open(without_first, OPTIONS).map(|_| ()).expect_err("entries are missing");
    assert!(matches!(&error, Error::Missing { what } if what.contains("entries 1 to")), "{error}");
}

#[test]
fn rule_23_a_segment_that_is_cut_or_zeroed_never_passes_for_a_shorter_log() {
    for seed in 0..6 {
        let (files, _) = closed(seed);
        for name in segments(&files) {
            let whole = files.read(&name).expect("is there");
            let lengths =
                (0..whole.len()).step_by(512).flat_map(|len| [len, len + 1, len + 63, len + 511]);
            let cut = lengths.map(|len| whole[..len].to_vec());
            for bytes in cut.chain([vec![0; whole.len()]]) {
                let damaged = copy(&files);
                damaged.put(&name, &bytes);
                let opened = Wal::open(damaged, OPTIONS).map(|_| ());
                let case = format!("seed {seed}, {name}, {} bytes", bytes.len());
                assert!(matches!(opened, Err(Error::Corrupt { .. })), "{case}: {opened:?}");
            }
        }
    }
}

#[test]
fn a_start_closes_the_segment_that_a_crash_left_open() {
    let (files, _) = closed(2);
    let names = segments(&files);
    let [.., previous, newest] = &names[..] else { panic!("{names:?}") };
    let mut bytes = files.read(previous).expect("is there");
    let mark = bytes.len() - 512;
    bytes[mark..].fill(0);
    files.put(previous, &bytes);
    drop(Wal::open(files.clone(), OPTIONS).expect("nothing is lost"));
    files.remove(newest).expect("is there");
    let opened = Wal::open(files, OPTIONS).map(|_| ());
    assert!(matches!(opened, Err(Error::Missing { .. })), "{opened:?}");
}

#[test]
fn a_start_that_is_interrupted_can_be_repeated() {
    for seed in 0..60 {
        let mut model = Model::new(seed);
        for _ in 0..20 {
            model.append();
            if model.rng.below(2) == 0 {
                model.sync();
            }
        }
        model.files.fail(Fault::Sync, 0);
        drop(model.wal.sync());
        let mut rng = model.rng.stream("crash");
        model.files.crash(&mut rng);
        // The start itself is hit by a failing sync, then by another power loss.
        let fault = [Fault::Sync, Fault::SyncDirectory][model.rng.below(2) as usize];
        model.files.fail(fault, 0);
        drop(Wal::open(model.files.clone(), OPTIONS));
        model.files.crash(&mut rng);
        model.reopen(&format!("seed {seed}"));
    }
}

#[test]
fn an_unknown_version_is_refused() {
    let golden = include_bytes!("../../../../../tests/golden/wal-v2.bin");
    let mut bytes = golden.to_vec();
    bytes[8] = 3;
    let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes[..12]), &bytes[16..64]);
    bytes[12..16].copy_from_slice(&crc.to_le_bytes());
    let files = MemoryFiles::new();
    files.put("0000000000000001.wal", &bytes);
    let error = Wal::open(files, OPTIONS).map(|_| ()).expect_err("version 3 is unknown");
    assert!(matches!(error, Error::UnknownVersion { version: 3, .. }), "{error}");
}

/// A batch header as a client could guess it: everything but the salt is public or countable. It
/// says that the log was durable far behind it.
fn forged(sequence: u64, offset: u64) -> [u8; 48] {
    let mut header = [0; 48];
    header[0..4].copy_from_slice(&40_u32.to_le_bytes());
    header[8] = 1;
    header[16..24].copy_from_slice(&offset.to_le_bytes());
    header[24..32].copy_from_slice(&sequence.to_le_bytes());
    header[32..40].copy_from_slice(&(1_u64 << 30).to_le_bytes());
    let crc = crc32c::crc32c_append(crc32c::crc32c(&sequence.to_le_bytes()), &header[..4]);
    let crc = crc32c::crc32c_append(crc, &header[8..]);
    header[4..8].copy_from_slice(&crc.to_le_bytes());
    header
}

/// Writes a value, frees its segment, and continues in the same file as segment 3, whose few batches
/// leave most of the value as it was. Gives the disk.
fn recycled_over(value: &[u8], salt: u32) -> MemoryFiles {
    const SIZE: u64 = 16 << 10;
    let options = WalOptions {
        segment_bytes: SIZE,
        spare_segments_max: 1,
        salt,
        begun: false,
        owner: Incarnation::NONE,
    };
    let files = MemoryFiles::new();
    let (mut wal, _) = Wal::open(files.clone(), options).expect("an empty disk opens");
    // With its headers and the purge it fills segment 2 to the last sector.
    let long = vec![b'x'; 14_196];
    for (index, value) in (1..).zip([value, &long, b"short"]) {
        append_command(&mut wal, index, value);
        wal.sync().expect("the disk is well");
        let purged = index.into_index();
        wal.purge(purged, Default::default(), Default::default()).expect("the disk is well");
        wal.sync().expect("the disk is well");
    }
    assert_eq!(wal.recycled(), 1, "the first file is in use again");
    files
}

fn append_command(wal: &mut Wal, index: u64, value: &[u8]) {
    let entry = Entry {
        index: index.into_index(),
        term: Default::default(),
        time: Default::default(),
        payload: Payload::Command(value.to_vec().into()),
    };
    let append = Append {
        hard: Default::default(),
        reset_to: None,
        truncate_from: None,
        entries: vec![entry],
        hard_mark: Default::default(),
        log_mark: Default::default(),
    };
    wal.append(&append).expect("the disk is well");
}

#[test]
fn bytes_that_a_client_chose_never_pass_for_a_part_of_the_log() {
    const MARK: [u8; 12 << 10] = [0xa5; 12 << 10];
    // A quiet log is predictable: the same value in the same place, now with a header a sector.
    let layout = recycled_over(&MARK, 0);
    let name = segments(&layout).pop().expect("there is a segment");
    let bytes = layout.read(&name).expect("is there");
    let sequence = u64::from_str_radix(name.trim_end_matches(".wal"), 16).expect("it is numbered");
    let kept = bytes.iter().rposition(|&byte| byte == MARK[0]).expect("the value is still there");
    let start = kept + 1 - MARK.len();
    let mut value = MARK.to_vec();
    for offset in (start.next_multiple_of(512)..kept - 48).step_by(512) {
        value[offset - start..][..48].copy_from_slice(&forged(sequence, offset as u64));
    }

    let unsalted = Wal::open(recycled_over(&value, 0), OPTIONS).map(|_| ());
    assert!(matches!(unsalted, Err(Error::Corrupt { .. })), "without a salt it is believed");
    let (_, log) = Wal::open(recycled_over(&value, 77), OPTIONS).expect("it is only a value");
    assert_eq!(log.purged_index, 3.into_index());
}

#[test]
fn damage_in_the_last_batch_is_refused_once_an_idle_log_has_proven_it() {
    for seed in 0..40 {
        let mut model = Model::new(seed);
        for _ in 0..5 {
            model.append();
        }
        model.sync();
        let name = segments(&model.files).pop().expect("there is a segment");
        let before = model.files.read(&name).expect("is there");
        model.append();
        model.wal.sync().expect("the disk is well");
        let Some(written) = model.files.read(&name) else { continue };
        assert!(!model.wal.is_proven());
        model.wal.prove().expect("the disk is well");
        assert!(model.wal.is_proven());
        let Some(at) = (0..written.len() - 512).find(|&at| written[at] != before[at]) else {
            continue;
        };
        model.files.damage(&name, at as u64 + 60, 0x10);
        let opened = Wal::open(model.files.clone(), OPTIONS).map(|_| ());
        assert!(matches!(opened, Err(Error::Corrupt { .. })), "seed {seed}: {opened:?}");
    }
}

#[test]
fn a_log_that_was_begun_is_never_taken_for_an_empty_disk() {
    let mut model = Model::new(4);
    model.append();
    model.sync();
    let name = segments(&model.files).pop().expect("there is a segment");
    for at in [20, 520] {
        model.files.damage(&name, at, 0x10);
    }
    let begun = WalOptions { begun: true, ..OPTIONS };
    let opened = Wal::open(model.files.clone(), begun).map(|_| ());
    assert!(matches!(opened, Err(Error::Corrupt { offset: 0, .. })), "{opened:?}");
}

#[test]
fn damage_in_the_first_batch_of_the_first_segment_is_refused() {
    let mut model = Model::new(4);
    for _ in 0..3 {
        model.append();
        model.sync();
    }
    let name = segments(&model.files).remove(0);
    for at in 512..560 {
        let damaged = copy(&model.files);
        damaged.damage(&name, at, 0x10);
        let opened = Wal::open(damaged, OPTIONS).map(|_| ());
        assert!(matches!(opened, Err(Error::Corrupt { .. })), "at {at}: {opened:?}");
    }
}

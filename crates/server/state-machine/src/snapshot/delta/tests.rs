//! Tests of incremental snapshots: the result, the bytes, and malformed input.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_128;

use super::*;
use crate::{
    MachineConfig, SnapshotError, SnapshotWriter, View,
    testing::{Harness, MapStore},
};
use quorate_fuzz::{self as fuzz, Target};
use quorate_proto::command::v1::Command;
use quorate_store::{Batch, Reader, Row, Rows, Store as _};
use quorate_types::Rng;

fn all(rows: Rows<'_>) -> Vec<Row> {
    rows.map(Result::unwrap).collect()
}

fn copy(state: &dyn Reader) -> MapStore {
    let rows = all(state.scan(&[], None)).into_iter().map(|(key, value)| (key, Some(value)));
    let store = MapStore::default();
    store.commit(Batch { rows: rows.collect() }).unwrap();
    store
}

fn chunks(old: &MapStore, new: &MapStore) -> Vec<Bytes> {
    DeltaWriter::new(new.snapshot(), 7).chunks_for(old).unwrap()
}

/// Turns `old` into `new`, and checks what readers and a restart find during the merge.
fn catch_up(old: &MapStore, new: &MapStore, rng: &mut Rng) {
    let mut delta = Delta::open(chunks(old, new)).unwrap();
    delta.verify(old.snapshot()).unwrap();
    let keys: Vec<Bytes> = old.rows().keys().chain(new.rows().keys()).cloned().collect();
    let check = || {
        assert!(View::new(old.snapshot()).head().is_err(), "a part is not a state");
        let seen = delta.over(old.snapshot());
        for _ in 0..4 {
            let [start, end] = [(); 2].map(|()| &*keys[rng.below(keys.len() as u64) as usize]);
            assert_eq!(seen.get(start).unwrap(), new.get(start).unwrap());
            assert!(all(seen.scan(start, Some(end))) == all(new.scan(start, Some(end))));
            assert!(all(seen.scan_back(start, Some(end))) == all(new.scan_back(start, Some(end))));
        }
        let restarted = copy(old);
        delta.merge(&restarted, || {}).unwrap();
        assert!(restarted.rows() == new.rows());
    };
    delta.merge(old, check).unwrap();
    assert!(old.rows() == new.rows());
}

fn compacting() -> Harness {
    Harness::with(MachineConfig { retained_revisions: 5, ..MachineConfig::default() })
}

/// A state after random commands, and after more of them.
fn states(rng: &mut Rng) -> [MapStore; 2] {
    let mut harness = compacting();
    [(); 2].map(|()| {
        for _ in 0..=rng.below(120) {
            harness.now_ms += rng.below(3) * rng.below(5_000);
            harness.put(&format!("key/{}", rng.below(30)), "value");
            let command = fuzz::message("quorate.command.v1.Command", rng);
            let command = Command { version: 1, ..Command::decode(command.as_slice()).unwrap() };
            // The machine's own fuzzer checks the outcome.
            let payload = quorate_raft::Payload::Command(command.encode_to_vec().into());
            if let Err(error) = harness.try_apply(payload) {
                assert!(!matches!(error, crate::ApplyError::Failed(_)), "{error:?}");
                let store = Arc::clone(&harness.store);
                harness.machine = crate::Machine::open(store, MachineConfig::default()).unwrap();
            }
        }
        copy(harness.store.as_ref())
    })
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn after_random_commands_the_result_equals_the_senders_state() {
    for seed in 0..40 {
        let mut rng = Rng::new(seed);
        let [old, new] = states(&mut rng);
        catch_up(&old, &new, &mut rng);
    }
}

#[test]
fn snapshots_of_several_senders_that_break_off_anywhere_add_up_to_the_last_state() {
    let store = |chunks: ChunkIter<'_>| chunks.collect::<Result<Vec<_>, _>>();
    for seed in 0..12 {
        let (mut rng, is_full) = (Rng::new(seed), seed % 2 == 0);
        let [old, new] = states(&mut rng);
        let (mut received, mut sizes) = (None::<ReceivedRows>, Vec::new());
        for is_last in [false, false, true] {
            // Each sender has changed or deleted a few rows; the first has all of them.
            for number in (0..30_u8).filter(|_| received.is_none() || rng.below(10) == 0) {
                let value = vec![sizes.len() as u8; if number == 9 { 300_000 } else { 30_000 }];
                let value = (received.is_none() || number % 2 == 0).then(|| value.into());
                new.commit(Batch { rows: vec![(vec![0xf0, number].into(), value)] }).unwrap();
            }
            let mut sent = match &received {
                None if is_full => {
                    SnapshotWriter::new(new.snapshot()).map(Result::unwrap).collect()
                }
                None => chunks(&old, &new),
                Some(rows) => {
                    let base = rows.alone().unwrap_or_else(|| rows.over(old.snapshot()));
                    DeltaWriter::new(new.snapshot(), seed).chunks_for(&*base).unwrap()
                }
            };
            sizes.push(sent.iter().map(Bytes::len).sum::<usize>());
            if !is_last {
                sent.truncate(sent.len() / 2 + rng.below(sent.len() as u64 / 2 + 1) as usize);
                received = Some(ReceivedRows::collect(received.as_ref(), &sent, store).unwrap());
                continue;
            }
            let rows = received.as_ref().unwrap();
            let combined = rows.complete(sent.clone(), store).unwrap();
            if is_full {
                assert!(combined == store(&mut SnapshotWriter::new(new.snapshot())).unwrap());
                let nothing = ReceivedRows::collect(None, &combined[..1].to_vec(), store).unwrap();
                assert!(nothing.complete(sent, store).is_err(), "the result is verified");
            } else {
                let mut delta = Delta::open(combined).unwrap();
                delta.verify(old.snapshot()).unwrap();
                delta.merge(&old, || {}).unwrap();
                assert!(old.rows() == new.rows());
            }
        }
        assert!(sizes[2] < sizes[0], "{sizes:?}");
    }
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn unknown_tables_with_many_pages_and_large_rows_are_covered() {
    let mut rng = Rng::new(1);
    let [old, new] = states(&mut rng);
    let write = |store: &MapStore, number: u32, bytes| {
        let key = [&[0xf0][..], &number.to_be_bytes()].concat().into();
        store.commit(Batch { rows: vec![(key, Some(vec![1; bytes].into()))] }).unwrap();
    };
    for number in 0..60_000 {
        // More than a page is deleted, and other parts are inserted or changed.
        if !(45_000..50_000).contains(&number) && number < 59_000 && rng.below(500) > 0 {
            write(&old, number, 0);
        }
        if !(5_000..40_000).contains(&number) && rng.below(500) > 0 {
            write(&new, number, usize::from(rng.below(500) == 0));
        }
    }
    write(&old, 8, 3 << 20);
    write(&new, 9, 3 << 20);
    assert!(chunks(&old, &new).iter().all(|chunk| chunk.len() <= 256 << 10));
    catch_up(&old, &new, &mut rng);
}

#[test]
fn the_bytes_in_both_directions_follow_the_number_of_random_overwrites() {
    let (mut harness, mut rng, value) = (compacting(), Rng::new(1), "v".repeat(1_000));
    for key in 0..5_000 {
        harness.put(&format!("key/{key:05}"), &value);
    }
    for (overwrites, bytes_each) in [(10, 3_500), (500, 1_800)] {
        let old = copy(harness.store.as_ref());
        for _ in 0..overwrites {
            harness.put(&format!("key/{:05}", rng.below(5_000)), &value);
        }
        let (mut writer, mut bytes) = (DeltaWriter::new(harness.store.snapshot(), 7), 0);
        loop {
            match writer.step().unwrap() {
                DeltaStep::Ask(request) => {
                    let summary = summarize(&old, &request).unwrap();
                    bytes += request.encoded_len() + summary.encoded_len();
                    writer.compare(&summary).unwrap();
                }
                DeltaStep::Chunk(chunk) => bytes += chunk.len(),
                DeltaStep::Last(_) => break,
            }
        }
        assert!(bytes < overwrites * bytes_each, "{bytes} bytes for {overwrites}");
    }
}

#[test]
fn changes_for_another_state_are_rejected() {
    let [old, new] = states(&mut Rng::new(3));
    let mut delta = Delta::open(chunks(&old, &new)).unwrap();
    assert!(matches!(delta.verify(new.snapshot()), Err(SnapshotError::BaseChanged)));
    old.commit(Batch { rows: vec![("stray".into(), Some("row".into()))] }).unwrap();
    assert!(matches!(delta.verify(old.snapshot()), Err(SnapshotError::Delta(_))));
}

#[test]
fn fuzz_deltas() {
    let [old, new] = states(&mut Rng::new(3));
    let good = chunks(&old, &new);
    let seeds: Vec<Vec<u8>> = good.iter().map(|chunk| chunk.to_vec()).collect();
    let damage = |rng: &mut Rng| fuzz::mutate(&seeds, rng);
    Target::new("deltas", 600).allocating(128, 16 << 20).made(damage, |input, rng| {
        let mut chunks = good.clone();
        chunks[rng.below(good.len() as u64) as usize] = Bytes::copy_from_slice(input);
        assert_eq!(Delta::open(chunks.clone()).is_ok(), chunks == good);
        // The trailer is made to match, so that only the hash of the state is left to object.
        let mut trailer = chunks.pop().unwrap().to_vec();
        trailer.truncate(24);
        trailer.extend(xxh3_128(&[chunks.concat(), trailer.clone()].concat()).to_be_bytes());
        chunks.push(trailer.into());
        if let Ok(mut delta) = Delta::open(chunks)
            && delta.verify(old.snapshot()).is_ok()
        {
            let merged = copy(&old);
            delta.merge(&merged, || {}).unwrap();
            assert!(merged.rows() == new.rows());
        }
    });
}

#[test]
fn fuzz_summaries() {
    let [old, new] = states(&mut Rng::new(3));
    let request = |rng: &mut Rng| fuzz::message("quorate.raft.v1.SummarizeStateRequest", rng);
    Target::new("summaries", 300).allocating(512, 16 << 20).made(request, |input, rng| {
        summarize(&old, &prost::Message::decode(input).unwrap()).unwrap();
        let mut writer = DeltaWriter::new(new.snapshot(), 7);
        while let DeltaStep::Ask(request) = writer.step().unwrap() {
            let mut summary = summarize(&old, &request).unwrap();
            if rng.below(3) == 0 {
                let damaged = fuzz::mutate(&[summary.encode_to_vec()], rng);
                summary = prost::Message::decode(damaged.as_slice()).unwrap_or(summary);
            }
            if writer.compare(&summary).is_err() {
                break;
            }
        }
    });
}

#[test]
fn an_entry_that_the_receiver_applies_during_the_transfer_does_not_waste_it() {
    let mut harness = compacting();
    let [old, late, new] = ["a", "b", "c"].map(|key| {
        harness.put(key, "value");
        copy(harness.store.as_ref())
    });
    let mut delta = Delta::open(chunks(&old, &new)).unwrap();
    delta.verify(late.snapshot()).unwrap();
    assert_eq!(delta.base(), View::new(late.snapshot()).head().unwrap().index);
    delta.merge(&late, || {}).unwrap();
    assert!(late.rows() == new.rows());
}

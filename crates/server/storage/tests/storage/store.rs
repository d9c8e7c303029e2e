//! Every store keeps the same promises.

use quorate_store::{Batch, Reader as _, Store as _};
use quorate_store::{Engine, EngineOptions, MemoryStore, conformance, files::MemoryFiles};

#[test]
fn the_store_in_memory_keeps_its_promises() {
    conformance::all(MemoryStore::new);
}

#[test]
fn the_store_on_disk_keeps_its_promises() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut count = 0;
    conformance::all(|| {
        count += 1;
        Engine::open_path(&directory.path().join(count.to_string())).expect("an empty store opens")
    });
}

#[test]
fn the_store_on_disk_is_the_same_after_a_clean_stop() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("rows");
    let store = Engine::open_path(&path).expect("an empty store opens");
    let rows = vec![("a".into(), Some("1".into())), ("b".into(), Some("2".into()))];
    store.commit(Batch { rows }).expect("commits");
    store.persist().expect("persists");
    drop(store);
    let store = Engine::open_path(&path).expect("opens again");
    assert_eq!(store.scan(b"", None).count(), 2);
    assert_eq!(store.get(b"b").expect("reads").as_deref(), Some(&b"2"[..]));
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_flipped_bit_is_never_served_and_never_merged_into_new_rows() {
    let open = |files: &MemoryFiles| Engine::open(files, "rows", EngineOptions::tiny());
    let all = |store: &Engine| store.scan(b"", None).collect::<Result<Vec<_>, _>>();
    let write = |store: &Engine, step: usize| {
        let row = |n: usize| {
            (vec![0x10 + n as u8 % 2, n as u8].into(), Some(vec![step as u8; 30].into()))
        };
        store.commit(Batch { rows: (0..100).step_by(step).map(row).collect() })?;
        // It merges all runs.
        store.reusable_bytes().map(drop)
    };
    let files = MemoryFiles::new();
    let store = open(&files).expect("an empty store opens");
    write(&store, 1).expect("it is written");
    let (whole, before) = (files.read("rows").expect("it is there"), all(&store).expect("reads"));
    write(&store, 7).expect("it is written");
    let (after, mut refused) = (all(&store).expect("reads"), 0);
    for at in (0..whole.len()).filter(|at| whole[*at] != 0) {
        let files = MemoryFiles::new();
        files.put("rows", &whole);
        files.damage("rows", at as u64, 1 << (at % 8));
        let used = open(&files).and_then(|store| {
            for (key, value) in &before {
                assert!(
                    store.get(key).ok().is_none_or(|found| found.as_ref() == Some(value)),
                    "{at}"
                );
            }
            write(&store, 7)?;
            all(&open(&files)?)
        });
        match used {
            Ok(rows) => assert!(rows == after, "{at}"),
            Err(error) => {
                assert!(error.is_corruption() && error.message().contains("rows"), "{at}: {error}");
                refused += 1;
            }
        }
    }
    assert!(refused > 3_000, "only {refused} flips were in use");
}

#[test]
fn what_was_deleted_is_space_for_more() {
    const ROWS: u32 = 5_000;
    let directory = tempfile::tempdir().expect("a directory");
    let store = Engine::open_path(&directory.path().join("rows")).expect("an empty store opens");
    let key = |n: u32| bytes::Bytes::copy_from_slice(&n.to_be_bytes());
    let rows = |value: Option<&'static [u8]>| Batch {
        rows: (0..ROWS).map(|n| (key(n), value.map(bytes::Bytes::from_static))).collect(),
    };
    store.commit(rows(Some(&[7; 4_000]))).expect("commits");
    // The store keeps a part of the space, and returns the rest to the file system.
    let used = || {
        let reusable = store.reusable_bytes().expect("reads");
        let file = std::fs::metadata(directory.path().join("rows")).expect("it is there");
        std::os::unix::fs::MetadataExt::blocks(&file) * 512 - reusable
    };
    let (taken, before) = (u64::from(ROWS) * 4_000, used());
    store.commit(rows(None)).expect("commits");
    let freed = before - used();
    assert!(freed >= taken * 9 / 10, "{taken} bytes were deleted, and {freed} are free again");
    assert_eq!(store.scan(b"", None).count(), 0);
}

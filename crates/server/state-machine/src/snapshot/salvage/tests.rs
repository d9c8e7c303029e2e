//! A salvage with any rows unreadable returns nothing that the intact state would not.

use std::sync::Arc;

use bytes::Bytes;

use super::*;
use crate::testing::{Harness, delete, range};
use quorate_proto::{
    command::v1::command::Op,
    event::v1::{
        AppendRequest, DeleteStreamRequest, Event, TrimStreamRequest, trim_stream_request::Before,
    },
    kv::v1::CompactRequest,
};
use quorate_store::{Rows, Store as _};

/// Rows with unreadable ranges, in ascending order.
struct Damaged(Arc<dyn Reader>, Vec<KeyRange>);

fn error(range: &KeyRange) -> StoreError {
    Damage { range: range.clone(), reason: "damaged".into() }.into()
}

impl Reader for Damaged {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let damaged = self.1.iter().find(|range| range.contains(key));
        damaged.map_or_else(|| self.0.get(key), |range| Err(error(range)))
    }

    fn scan<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        let overlaps = |range: &&KeyRange| {
            range.end.as_deref() > Some(start)
                && end.is_none_or(|end| start < end && *range.start < *end)
        };
        let Some(range) = self.1.iter().find(overlaps) else { return self.0.scan(start, end) };
        Box::new(self.0.scan(start, Some(start.max(&range.start))).chain([Err(error(range))]))
    }

    fn scan_back<'a>(&'a self, _: &[u8], _: Option<&[u8]>) -> Rows<'a> {
        unreachable!("a salvage scans forwards")
    }
}

/// Keys that were replaced, deleted and compacted, and removed events that are still stored.
fn state() -> Harness {
    let mut h = Harness::new();
    for key in ["a", "b", "c", "d", "b"] {
        h.put(key, "old");
    }
    h.outcome(delete("d", ""));
    let revision = h.put("a", "new");
    h.outcome(Op::Compact(CompactRequest { revision, ..Default::default() }));
    h.put("b", "new");
    h.put("e", "new");
    h.outcome(delete("c", ""));
    for stream in ["kept", "trimmed", "kept", "kept"].into_iter().chain(["deleted"; 200]) {
        let events = vec![Event { r#type: "T".into(), ..Default::default() }; 3];
        h.outcome(Op::Append(AppendRequest {
            stream: stream.into(),
            events,
            ..Default::default()
        }));
    }
    let (stream, before) = ("trimmed".into(), Some(Before::BeforeVersion(3)));
    h.outcome(Op::TrimStream(TrimStreamRequest { stream, before, ..Default::default() }));
    h.outcome(Op::DeleteStream(DeleteStreamRequest {
        stream: "deleted".into(),
        ..Default::default()
    }));
    assert!(h.store.get(&unswept_key("deleted")).unwrap().is_some());
    h
}

/// The keys and events, and what was skipped.
fn salvage(h: &Harness, ranges: &[KeyRange]) -> (Vec<Salvaged>, Vec<String>) {
    let (mut found, mut skipped) = (Vec::new(), Vec::new());
    let mut take = |salvaged: Salvaged| {
        match salvaged {
            Salvaged::Skipped(Skipped { what, .. }) => skipped.push(what),
            other => found.push(other),
        }
        Ok::<_, StoreError>(())
    };
    View::new(Arc::new(Damaged(h.store.snapshot(), ranges.to_vec()))).salvage(&mut take).unwrap();
    (found, skipped)
}

#[test]
fn whichever_rows_are_unreadable_nothing_is_invented_and_nothing_is_left_out_silently() {
    let h = state();
    let keys = h.view().range(&range("a", "z", 0)).unwrap().kvs.into_iter().map(Salvaged::Key);
    let events = h.view().events("", 0, usize::MAX, usize::MAX).unwrap();
    let all = Vec::from_iter(keys.chain(events.into_iter().map(Salvaged::Event)));
    assert_eq!((all.len(), salvage(&h, &[])), (13, (all.clone(), Vec::new())));

    let rows = h.store.rows();
    let is_enough = |key: &Bytes| {
        rows.range(..key.clone()).rev().nth(7).is_some_and(|(earlier, _)| earlier[0] == key[0])
    };
    let ranges =
        Vec::from_iter(rows.keys().filter(|key| !is_enough(key)).map(|key| KeyRange::single(key)));
    for (index, first) in ranges.iter().enumerate() {
        for second in &ranges[index..] {
            let (found, skipped) = salvage(&h, &[first.clone(), second.clone()]);
            assert!(found.iter().all(|item| all.contains(item)), "{first:?} {second:?}");
            assert!(found.len() == all.len() || !skipped.is_empty(), "{first:?} {second:?}");
        }
    }
}

#[test]
fn keys_with_a_damaged_index_are_found_in_the_history() {
    let h = state();
    let index = Key::of(Table::Current).prefix();
    assert_eq!(salvage(&h, &[index]), salvage(&h, &[]));
}

#[test]
fn what_is_skipped_is_named_as_users_know_it() {
    let h = state();
    let after = |key: &[u8]| KeyRange::single(key).end.unwrap();
    let index = |key: &str| keyspace::current_key(Keyspace::User, key.as_bytes());
    let current = keyspace::current(&*h.store, Keyspace::User, b"e").unwrap().unwrap().id;
    let keys = KeyRange { start: after(&index("a")), end: Some(after(&index("c"))) };
    let value = KeyRange::single(&current.key());
    let events = KeyRange { start: after(&block_key(3)), end: Some(after(&block_key(12))) };
    let written = format!("written at revision {}", current.revision);
    assert_eq!(describe_rows(&value), format!("the values of keys {written}"));
    let key = format!(r#"the key "e", {written}"#);
    let expected = [
        key.as_str(),
        r#"the keys after "a" through "c", unless they are exported"#,
        "the events at positions 4 to 12",
        r#"versions 4 to 9 of the stream "kept""#,
        r#"version 3 of the stream "trimmed""#,
    ];
    assert_eq!(salvage(&h, &[keys, value, events]).1, expected);
}

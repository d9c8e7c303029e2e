//! What each retention keeps, and what skipped revisions do to watches.

use super::*;
use crate::testing::{Harness, changes, delete, range};
use quorate_proto::{
    command::v1::{Reason, command::Op},
    kv::v1::CompactRequest,
};
use quorate_raft::Payload;

fn set(limit: Option<Limit>) -> Op {
    Op::SetRetention(SetRetentionRequest {
        retention: Some(Retention { limit }),
        ..Default::default()
    })
}

fn age(seconds: i64) -> Option<Limit> {
    Some(Limit::Age(prost_types::Duration { seconds, nanos: 0 }))
}

fn compacted(h: &Harness) -> u64 {
    h.view().retention().unwrap().compact_revision
}

/// Applies the entries that timers cause until then.
fn idle_until(h: &mut Harness, end_ms: u64) {
    while let Some(due) = h.machine.next_timer().filter(|due| due.as_millis() <= end_ms) {
        h.now_ms = due.as_millis();
        h.apply_payload(Payload::Noop);
    }
    h.now_ms = end_ms;
}

#[test]
fn history_is_kept_by_count_or_until_a_client_compacts() {
    let mut h = Harness::with(MachineConfig {
        retained_revisions: 10,
        retained_key_bytes: 0,
        ..Default::default()
    });
    h.apply(set(None));
    (0..100).for_each(|_| _ = h.put("a", ""));
    assert_eq!(compacted(&h), 0);
    h.apply(set(Some(Limit::Revisions(30))));
    assert_eq!(compacted(&h), 70);
    assert_eq!(h.view().retention().unwrap().retention.unwrap().limit, Some(Limit::Revisions(30)));
    for invalid in
        [Some(Limit::Revisions(0)), Some(Limit::Bytes(1_000)), age(0), age(-1), age(i64::MAX)]
    {
        assert_eq!(h.refused(set(invalid)).reason(), Reason::InvalidArgument);
    }
}

#[test]
fn the_default_compacts_keys_by_size_and_not_by_count() {
    let mut h = Harness::with(MachineConfig { retained_revisions: 10, ..Default::default() });
    (0..100).for_each(|_| _ = h.put("a", ""));
    assert_eq!(compacted(&h), 0);
    assert_eq!(h.view().retention().unwrap().retention.unwrap().limit, Some(Limit::Bytes(1 << 30)));
}

#[test]
fn history_has_between_half_of_its_size_and_all_of_it() {
    let mut h = Harness::new();
    h.apply(set(Some(Limit::Bytes(1 << 20))));
    // 32 of these changes have the size.
    let value = "v".repeat((32 << 10) - "a".len() - CHANGE_BYTES);
    for revision in 1..=100 {
        assert_eq!(h.put("a", &value), revision);
        let kept = revision - compacted(&h);
        assert!((revision.min(16)..32).contains(&kept), "{kept} changes at {revision}");
    }
}

#[test]
fn history_is_kept_for_its_age_and_at_most_a_tenth_longer_also_in_an_idle_cluster() {
    let mut h = Harness::new();
    for second in 1..=300 {
        idle_until(&mut h, second * 1_000);
        h.apply(set(age(100)));
        assert_eq!(h.put("a", ""), second);
        assert!((second.saturating_sub(111)..=second.saturating_sub(100)).contains(&compacted(&h)));
    }
    idle_until(&mut h, 411_000);
    assert_eq!((compacted(&h), h.machine.next_timer()), (300, None));
}

#[test]
fn a_restore_keeps_old_history_until_retention_is_released() {
    let mut old = Harness::new();
    old.apply(set(age(100)));
    let mut h = old.restored();
    h.put("a", "1");
    let last = h.put("a", "2");
    h.check_held(|h| compacted(h) < last);
}

#[test]
fn a_new_retention_cancels_the_compactions_of_the_old_one() {
    let mut h = Harness::new();
    h.apply(set(age(10)));
    h.put("a", "");
    idle_until(&mut h, 5_000);
    h.put("a", "");
    h.apply(set(age(100)));
    idle_until(&mut h, 100_000);
    assert_eq!(compacted(&h), 0);
    idle_until(&mut h, 115_000);
    assert_eq!(compacted(&h), 2);
}

#[test]
fn a_watch_from_the_compact_revision_gets_its_deletions_and_the_next_compaction_frees_them() {
    let mut h = Harness::new();
    (0..2_000).for_each(|key| _ = h.put(&format!("k{key}"), ""));
    h.apply(delete("k", "l"));
    let compact = |h: &mut Harness, revision| {
        h.apply(Op::Compact(CompactRequest { revision, ..Default::default() }));
        idle_until(h, h.now_ms + 10_000);
    };
    compact(&mut h, 2_001);
    let found = changes(&h.view(), 2_001, usize::MAX).unwrap().changes;
    assert!(found.len() == 2_000 && found.iter().all(|change| change.prev.is_none()));
    assert_eq!(changes(&h.view(), 2_000, usize::MAX).unwrap_err().reason(), Reason::Compacted);
    let revision = h.put("a", "");
    compact(&mut h, revision);
    assert_eq!(h.state().len(), 2);
}

#[test]
fn skipping_revisions_keeps_the_keys_and_ends_older_watches() {
    let mut h = Harness::new();
    h.put("a", "1");
    let skip =
        |revision| Op::SkipRevisions(SkipRevisionsRequest { revision, ..Default::default() });
    assert!(h.apply(skip(500)).leapt);
    assert!(!h.apply(skip(400)).leapt);
    assert_eq!(h.put("a", "2"), 501);
    assert_eq!(h.view().range(&range("a", "", 500)).unwrap().kvs[0].value, "1");
    assert_eq!(changes(&h.view(), 499, usize::MAX).unwrap_err().reason(), Reason::Compacted);
    assert_eq!(h.refused(skip(SKIPPED_MAX + 1)).reason(), Reason::InvalidArgument);
}

//! A machine that carries deletions out later, against one that deletes each key at once.

use super::*;
use crate::{
    ChangeFilter, ChangePosition, Limits, MachineConfig, Salvaged, is_outline,
    testing::{Decided as _, Harness, changes, delete, put, range},
};
use quorate_proto::{
    auth::v1::CreateNamespaceRequest,
    command::v1::Reason,
    kv::v1::{
        CompactRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp,
        WholeRange, compare::Operator,
    },
    session::v1::{CloseSessionRequest, OpenSessionRequest},
};
use quorate_raft::Payload;
use quorate_types::Rng;

pub(super) fn with_limits(limits: Limits) -> Harness {
    Harness::with(MachineConfig { limits, ..MachineConfig::default() })
}

/// One entry deletes two keys itself, and carries out one or eight.
pub(super) fn slow() -> Harness {
    with_limits(Limits { keys: 4, released: 1, ..Limits::default() })
}

pub(super) fn txn(compare: Vec<Compare>, requests: impl IntoIterator<Item = Request>) -> Op {
    let success =
        requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
    Op::Txn(TxnRequest { compare, success, ..TxnRequest::default() })
}

fn draw(rng: &mut Rng, revision: u64) -> Op {
    let key = |rng: &mut Rng| Bytes::from(format!("{:02}", rng.below(60)));
    let put = |rng: &mut Rng| {
        let (lease_id, prev_kv) = (rng.below(3) as i64, rng.below(2) == 0);
        let keep_session = lease_id == 0 && rng.below(9) == 0;
        PutRequest { key: key(rng), lease_id, prev_kv, keep_session, ..PutRequest::default() }
    };
    let delete = |rng: &mut Rng| {
        let range_end = if rng.below(4) == 0 { Bytes::new() } else { key(rng) };
        let prev_kv = rng.below(2) == 0;
        DeleteRangeRequest { key: key(rng), range_end, prev_kv, ..Default::default() }
    };
    let lease_id = 1 + rng.below(2) as i64;
    match rng.below(24) {
        0 => Op::DeleteRange(delete(rng)),
        1 => Op::CloseSession(CloseSessionRequest { lease_id, ..Default::default() }),
        2..6 => Op::OpenSession(OpenSessionRequest { lease_id, ..Default::default() }),
        6 => Op::Compact(CompactRequest {
            revision: revision - rng.below(4).min(revision),
            ..Default::default()
        }),
        7..10 => {
            let (operator, target) = (Operator::Less.into(), Some(Target::Version(3)));
            let compare = Compare { key: key(rng), range_end: key(rng), operator, target };
            let all = Request::Range(range("0", "9", 0));
            let [first, second] = [delete(rng), delete(rng)].map(Request::DeleteRange);
            txn(vec![compare], [first, all, Request::Put(put(rng)), second])
        }
        10..16 => txn(Vec::new(), (0..5).map(|_| Request::Put(put(rng)))),
        _ => Op::Put(put(rng)),
    }
}

/// What clients can read. Returns whether a watch of all keys waits.
fn compare(model: &View, view: &View, rng: &mut Rng) -> bool {
    let kv = model.head().unwrap().kv;
    let (oldest, newest) = (kv.compact_revision.value().max(1), kv.revision.value());
    let one = format!("{:02}", rng.below(60));
    for revision in oldest.max(newest.saturating_sub(12))..=newest {
        for request in [range("0", "9", revision), range(&one, "", revision)] {
            assert_eq!(view.range(&request).decided(), model.range(&request).decided());
        }
    }
    for lease in [1, 2] {
        assert_eq!(
            view.lease_description(lease).decided(),
            model.lease_description(lease).decided()
        );
    }
    let salvaged = |view: &View| {
        let mut all = Vec::<Salvaged>::new();
        view.salvage::<StoreError>(&mut |found| {
            all.push(found);
            Ok(())
        })
        .map(|()| all)
    };
    assert_eq!(salvaged(view).unwrap(), salvaged(model).unwrap());
    let hashed = view.state_hash(Revision::ZERO).unwrap();
    assert_eq!(hashed.hash, model.state_hash(Revision::new(hashed.revision)).unwrap().hash);
    let after = ChangePosition::after(Revision::new(oldest - 1));
    let waits = ["", &one[..1]].map(|prefix| {
        let filter = ChangeFilter::new(Keyspace::User, KeyRange::prefix(prefix.as_bytes()));
        let filter = ChangeFilter { with_prev: true, ..filter };
        let [mut all, got] =
            [model, view].map(|view| view.changes(&filter, after, usize::MAX).unwrap());
        all.changes.retain(|change| change.kv.mod_revision <= got.position.revision.value());
        assert_eq!(got.changes, all.changes);
        let waits = view.awaits_deletion(&filter, got.position).unwrap();
        assert_eq!(waits, got.position != all.position);
        waits
    });
    waits[0]
}

pub(super) fn finish(h: &mut Harness) {
    while let Some(due) = h.machine.next_timer() {
        h.now_ms = due.as_millis();
        h.apply_payload(Payload::Noop);
    }
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn clients_cannot_distinguish_a_logical_deletion_and_it_leaves_the_same_rows() {
    let (mut waits, mut set_aside) = (0, 0);
    for seed in 0..12 {
        let (mut model, mut h, mut rng) = (with_limits(Limits::default()), slow(), Rng::new(seed));
        for _ in 0..250 {
            let op = draw(&mut rng, model.machine.head().kv.revision.value());
            assert_eq!(h.outcome(op.clone()), model.outcome(op.clone()), "{seed}: {op:?}");
            waits += u32::from(compare(&model.view(), &h.view(), &mut rng));
            set_aside += h.state().keys().filter(|key| key[0] == Table::DeletedKey as u8).count();
        }
        let [rows, expected] = [h, model].map(|mut h| {
            let revision = h.put("last", "");
            h.apply(Op::Compact(CompactRequest { revision, ..Default::default() }));
            finish(&mut h);
            let counters = crate::core::rows::head::load(h.view().reader().as_ref()).unwrap().1;
            (h.state(), counters.deletion_bytes, counters.counts)
        });
        assert!(rows == expected, "{seed}");
    }
    assert!(waits > 300 && set_aside > 100, "{waits} waits, {set_aside} rows set aside");
}

/// A transaction whose reads come before, between and after its writes.
fn draw_reading(rng: &mut Rng, revision: u64, depth: u32) -> TxnRequest {
    let key = |rng: &mut Rng| Bytes::from(format!("{:02}", rng.below(60)));
    let request = |rng: &mut Rng| {
        let (start, prev_kv) = (key(rng), rng.below(3) > 0);
        let range_end = if rng.below(4) == 0 { Bytes::new() } else { key(rng) };
        match rng.below(10) {
            0 if depth < 2 => Request::Txn(draw_reading(rng, revision, depth + 1)),
            1 => {
                let (key, other) = (start, DeleteRangeRequest::default());
                Request::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv, ..other })
            }
            2..5 => {
                let value = key(rng);
                Request::Put(PutRequest { key: start, value, prev_kv, ..PutRequest::default() })
            }
            _ => Request::Range(RangeRequest {
                key: start,
                range_end,
                limit: rng.below(3) * rng.below(9),
                revision: if rng.below(5) == 0 { revision - rng.below(3).min(revision) } else { 0 },
                keys_only: rng.below(5) == 0,
                count_only: rng.below(9) == 0,
                whole: (rng.below(3) > 0).then(|| WholeRange {
                    sort_by: rng.below(5) as i32,
                    descending: rng.below(2) == 0,
                    min_mod_revision: rng.below(2) * revision.saturating_sub(9),
                    ..WholeRange::default()
                }),
                stale: false,
            }),
        }
    };
    let [success, failure] =
        [6, 2].map(|count| (0..count).map(|_| RequestOp { request: Some(request(rng)) }).collect());
    let (operator, target) = (Operator::Less.into(), Some(Target::Version(4)));
    let compare = vec![Compare { key: key(rng), operator, target, ..Compare::default() }];
    TxnRequest { compare, success, failure, ..TxnRequest::default() }
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn an_outline_and_the_history_give_the_result_that_the_entry_would_have_returned() {
    let mut outlines = 0;
    for seed in 0..12 {
        let limits = Limits { keys: 4, released: 1, ..Limits::default() };
        let outline_above = 20 << (seed % 6);
        let mut h = Harness::with(MachineConfig { limits, outline_above, ..Default::default() });
        let mut model = with_limits(Limits::default());
        let mut rng = Rng::new(seed);
        // A founded cluster never has revision 0.
        assert_eq!(h.put("00", ""), model.put("00", ""));
        for step in 0..400 {
            let revision = model.machine.head().kv.revision.value();
            let op = match step % 2 {
                0 => draw(&mut rng, revision),
                _ => Op::Txn(draw_reading(&mut rng, revision, 0)),
            };
            let mut outcome = h.outcome(op.clone());
            if let Some(Answer::Outline(outline)) = &outcome.result {
                outcome.result = Some(h.view().complete(&op, outline).unwrap());
                outlines += 1;
            }
            assert_eq!(outcome, model.outcome(op.clone()), "{seed}: {op:?}");
        }
    }
    assert!(outlines > 700, "{outlines} outlines");
}

#[test]
fn an_entry_writes_few_rows_of_a_large_deletion_and_an_idle_cluster_completes_it() {
    let mut h = with_limits(Limits::default());
    (0..10_001).for_each(|key| drop(h.apply(put(&format!("{key:05}"), ""))));
    let rows = h.state().len();
    let applied = h.apply(delete("0", "\0"));
    assert!(applied.changes.is_empty() && h.state().len().abs_diff(rows) < 100);
    assert_eq!(h.view().range(&range("0", "\0", 0)).unwrap().kvs, []);
    finish(&mut h);
    let list = changes(&h.view(), applied.head.kv.revision.value(), usize::MAX).unwrap();
    assert_eq!(list.changes.len(), 10_001);
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_namespace_that_fills_the_queue_of_deletions_leaves_others_their_share() {
    let mut h = slow();
    for name in ["shop", "vault"] {
        let name = name.to_owned();
        h.apply(Op::CreateNamespace(CreateNamespaceRequest { name, ..Default::default() }));
    }
    let fill = |h: &mut Harness, prefix: &str, keys: usize| {
        let keys = Vec::from_iter((0..keys).map(|key| format!("{prefix}/{key:04}")));
        for keys in keys.chunks(4) {
            let put = |key: &String| PutRequest { key: key.clone().into(), ..Default::default() };
            h.apply(txn(Vec::new(), keys.iter().map(put).map(Request::Put)));
        }
    };
    for prefix in ["shop/c", "vault", "outside"] {
        fill(&mut h, prefix, 3);
    }
    fill(&mut h, "shop/a", 40);
    fill(&mut h, "shop/b", 1_041);
    // 1,023 deletions of single keys wait behind this one. Each entry deletes two more itself.
    h.apply(delete("shop/a", "shop/b"));
    for keys in Vec::from_iter(0..1_023 + 2 * 9).chunks(120) {
        let key = |key| format!("shop/b/{key:04}").into();
        let one = |number| DeleteRangeRequest { key: key(number), ..Default::default() };
        h.apply(txn(Vec::new(), keys.iter().map(one).map(Request::DeleteRange)));
    }
    assert_eq!(h.refused(delete("shop/c/", "shop/d")).reason(), Reason::Overloaded);
    for name in ["vault", "outside"] {
        let outcome = h.outcome(delete(&format!("{name}/"), &format!("{name}0")));
        assert!(matches!(outcome.result, Some(Answer::DeleteRange(done)) if done.deleted == 3));
    }
}

#[test]
fn a_write_beyond_the_clusters_limits_changes_nothing_until_they_are_raised() {
    let mut h = slow();
    let set = |keys| Op::SetWriteLimits(SetWriteLimitsRequest { keys, ..Default::default() });
    assert_eq!(h.refused(set(1_023)).reason(), Reason::InvalidArgument);
    h.apply(set(1_024));
    h.apply(Op::OpenSession(OpenSessionRequest { lease_id: 1, ..Default::default() }));
    let leased = |key| {
        Op::Put(PutRequest { key: format!("{key:04}").into(), lease_id: 1, ..Default::default() })
    };
    (0..1_024).for_each(|key| drop(h.apply(leased(key))));
    h.put("1", "");
    let count = Request::Range(RangeRequest { count_only: true, ..range("0", "9", 0) });
    let large = [leased(1_024), txn(Vec::new(), [count]), delete("0", "9")];
    let before = h.state();
    for op in large.clone() {
        assert_eq!((h.refused(op).reason(), h.state()), (Reason::TooLarge, before.clone()));
    }
    assert_eq!(Scans::of(&large[2]).unwrap().work(&h.view(), u64::MAX).unwrap(), 1_025);
    h.apply(set(2_000));
    assert_eq!(h.view().write_limits().unwrap().limits.unwrap().keys, 2_000);
    for op in large {
        assert!(!matches!(h.outcome(op).result, Some(Answer::Refusal(_))));
    }
}

#[test]
fn a_large_write_stops_reading_values_once_its_result_is_too_large() {
    let mut h = with_limits(Limits::default());
    let keys = || (0..60).map(|key| format!("{key:02}"));
    keys().for_each(|key| _ = h.put(&key, &"x".repeat(1 << 20)));
    let all = RangeRequest { whole: Some(Default::default()), ..range("0", "9", 0) };
    let replace = |key: String| PutRequest { key: key.into(), prev_kv: true, ..Default::default() };
    let (key, range_end) = ("0".into(), "9".into());
    for op in [
        txn(Vec::new(), [Request::Range(all)]),
        txn(Vec::new(), keys().map(|key| Request::Range(range(&key, "", 0)))),
        txn(Vec::new(), keys().take(30).map(replace).map(Request::Put)),
        Op::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: true, ..Default::default() }),
    ] {
        let before = h.store.read().bytes;
        assert!(is_outline(&h.outcome(op)));
        assert!(h.store.read().bytes - before < 30 << 20);
    }
}

#[test]
fn the_outline_of_the_first_write_has_no_previous_keys() {
    let mut h = Harness::with(MachineConfig { outline_above: 0, ..Default::default() });
    let put = PutRequest { key: "a".into(), prev_kv: true, ..Default::default() };
    let op = txn(vec![], [Request::Put(put), Request::Range(range("a", "b", 0))]);
    let Some(Answer::Outline(outline)) = h.outcome(op.clone()).result else {
        panic!("the outcome is no outline")
    };
    let completed = h.view().complete(&op, &outline).unwrap();
    assert_eq!(Some(completed), Harness::new().outcome(op).result);
}

#[test]
fn the_outline_of_a_deletion_before_the_first_write_has_no_later_keys() {
    let mut h = Harness::with(MachineConfig { outline_above: 0, ..Default::default() });
    let request = DeleteRangeRequest { key: "a".into(), prev_kv: true, ..Default::default() };
    let op = Op::DeleteRange(request);
    let Some(Answer::Outline(outline)) = h.outcome(op.clone()).result else {
        panic!("the outcome is no outline")
    };
    h.outcome(Op::Put(PutRequest { key: "a".into(), ..Default::default() }));
    let completed = h.view().complete(&op, &outline).unwrap();
    assert_eq!(Some(completed), Harness::new().outcome(op).result);
}

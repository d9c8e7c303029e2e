//! The work of one entry is bounded for the largest sets.

use super::*;
use quorate_proto::shard::v1::DeleteRequest;

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn an_entry_runs_one_bounded_pass_and_a_burst_of_changes_needs_only_one() {
    let mut f = Fleet::new(settings(4_096), &[]);
    let ids: Vec<_> = (0..1_024).map(|n| n.to_string()).collect();
    ids.iter().for_each(|id| f.start(id));
    let session_id = f.open_session();
    f.ok(Op::Register(instance("late", session_id)));
    f.refused(join(NAME, "late", session_id), Reason::ShardLimit);
    // A grant changes the lock and the shard.
    let changes: Vec<_> = f.wait(5_000).iter().map(|entry| entry.changes.len()).collect();
    assert_eq!(changes, [vec![2 * 256; 16], vec![0]].concat());
    assert!(f.describe().shards.iter().all(|shard| shard.state() == State::Owned));

    for n in 1..16 {
        f.ok(define(ShardSet { name: n.to_string(), ..settings(4_096) }));
    }
    for id in &ids[..200] {
        let before = f.h.store.read().rows;
        f.set_health(id, Health::Warning);
        assert!(f.h.store.read().rows - before < 50, "a change of an instance runs no pass");
    }
    // All 16 passes are due at once, as after an outage.
    f.h.now_ms += 60_000;
    let before = f.h.store.read().rows;
    let first = f.h.apply(Op::AdvanceTime(AdvanceTime {}));
    assert_eq!(first.changes.len(), 200);
    let rows = f.h.store.read().rows - before;
    assert!(rows < 2 * 4_096 + 5 * 1_024, "{rows} rows were read");
    let times: Vec<_> = f.wait(60_000).iter().map(|entry| entry.head.time.as_millis()).collect();
    assert_eq!(times.len(), 15);
    assert!(times.windows(2).all(|pair| pair[1] - pair[0] >= 64), "{times:?}");
}

#[test]
fn a_pass_reads_a_bounded_number_of_instances_and_assigns_only_after_the_last() {
    let mut f = Fleet::new(settings(1), &[]);
    let ids: Vec<_> = (0..300).map(|n| format!("{n:03}")).collect();
    ids.iter().for_each(|id| f.start(id));
    ids[..299].iter().for_each(|id| f.set_state(id, InstanceState::Draining));
    let changes: Vec<_> = f.wait(100).iter().map(|entry| entry.changes.len()).collect();
    assert_eq!((changes, &*f.picture()), (vec![256, 43 + 2, 0], "299"));
}

#[test]
fn sets_that_are_deleted_before_their_pass_do_not_delay_other_sets() {
    let mut f = Fleet::new(settings(1), &[]);
    let names = ["one", "two"];
    for _ in 0..10 {
        for name in names {
            let set = ShardSet { name: name.into(), ..settings(4_096) };
            f.ok(define(set.clone()));
            // New settings request a pass.
            f.ok(define(ShardSet { moves_max: 1, ..set }));
        }
        for name in names {
            f.ok(Op::DeleteShards(DeleteRequest { name: name.into(), ..Default::default() }));
        }
    }
    f.start("a");
    f.wait(100);
    assert_eq!(f.picture(), "a");
}

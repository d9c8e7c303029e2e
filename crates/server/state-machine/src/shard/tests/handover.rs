//! The steps of a move, and what members keep while they are absent or critical.

use super::*;
use crate::{Machine, MachineConfig, restore, shard_event};
use quorate_proto::{
    lock::v1::{BreakRequest, ReleaseRequest},
    shard::v1::shard_event::Change,
};

#[test]
fn a_move_grants_the_lock_only_with_the_owners_release_and_in_one_change() {
    let mut f = Fleet::new(ShardSet { moves_max: 1, ..settings(4) }, &["a"]);
    f.start("b");
    f.wait(100);
    assert_eq!(f.picture(), "a?b a a a");
    let (a, b, before) = (f.sessions["a"], f.sessions["b"], f.shard(0));
    let stale = Shard { fencing_token: before.fencing_token - 1, ..before.clone() };
    assert!(!f.report(a, false, &before) && !f.report(b, false, &stale));
    assert!(f.report(b, false, &before) && !f.report(b, false, &before));
    assert!(!f.report(b, true, &before) && !f.report(a, true, &stale));
    assert_eq!(f.picture(), "a>b a a a");

    let released = vec![Grant { shard: 0, fencing_token: before.fencing_token }];
    let request =
        ReportRequest { name: NAME.into(), session_id: a, released, ..Default::default() };
    let mut changes = f.h.apply(Op::ReportShards(request)).changes;
    changes.retain(|change| change.keyspace == crate::Keyspace::Shards);
    let events: Vec<_> = changes.iter().filter_map(|change| shard_event(change)?.change).collect();
    assert_eq!(events, [Change::Shard(f.shard(0))]);
    assert!(f.shard(0).fencing_token > before.fencing_token);
    assert_eq!(f.settle(), "b b a a");
    assert_eq!(f.h.machine.next_timer(), None, "a settled set needs no entries");
}

#[test]
fn both_steps_time_out_and_the_second_breaks_the_lock_with_its_delay() {
    let mut f = Fleet::new(ShardSet { lock_delay: seconds(5), ..settings(2) }, &["a"]);
    f.start("b");
    for (millis, picture) in
        [(29_900, "a?b a"), (200, "a>b a"), (29_800, "a>b a"), (200, "-b a"), (4_800, "-b a")]
    {
        f.wait(millis);
        assert_eq!(f.picture(), picture);
    }
    let counts = f.h.view().shard_counts().unwrap().remove(0);
    assert_eq!((counts.unowned, counts.moves, counts.broken), (1, 1, 1));
    f.wait(200);
    assert_eq!(f.picture(), "b a");
}

#[test]
fn only_a_preparation_is_cancelled_if_the_next_owner_drains() {
    let mut f = Fleet::new(settings(4), &["a"]);
    f.start("b");
    f.wait(100);
    let releasing = f.shard(1);
    assert!(f.report(releasing.next_session_id, false, &releasing));
    f.set_state("b", InstanceState::Draining);
    f.wait(100);
    assert_eq!(f.picture(), "a a>b a a");
    assert_eq!(f.settle(), "a a a a");
}

#[test]
fn a_member_that_returns_within_its_grace_keeps_its_shards() {
    let mut f = Fleet::new(settings(4), &["a", "b", "c"]);
    let token = f.shard(0).fencing_token;
    f.stop("a");
    assert_eq!(f.picture(), "-a -a b c", "the rows change in the entry that ends the session");
    f.wait(9_000);
    assert_eq!(f.picture(), "-a -a b c");
    // A probed instance begins critical.
    f.start_as(RegisterRequest { health: Health::Critical.into(), ..instance("a", 0) });
    f.wait(5_000);
    assert_eq!(f.picture(), "a a b c");
    assert!(f.shard(0).fencing_token > token);

    f.stop("a");
    f.wait(10_100);
    assert_eq!((&*f.picture(), f.members().len()), ("b c b c", 2));
    f.stop("b");
    f.stop("c");
    f.wait(10_100);
    assert_eq!((&*f.picture(), f.members().len()), ("- - - -", 0));
}

#[test]
fn a_critical_member_loses_its_shards_after_its_grace_unless_most_are_critical() {
    let mut f = Fleet::new(settings(3), &["a", "b", "c"]);
    f.set_health("a", Health::Critical);
    f.set_health("b", Health::Critical);
    f.wait(100_000);
    assert_eq!(f.picture(), "a b c");
    f.set_health("b", Health::Passing);
    f.wait(29_000);
    assert_eq!(f.picture(), "a b c", "the grace begins again when most have recovered");
    f.wait(2_000);
    assert_eq!(f.settle(), "b b c");
}

#[test]
fn shards_follow_weights_zones_and_draining() {
    let mut f = Fleet::new(ShardSet { zones: vec!["east".into()], ..settings(4) }, &["a"]);
    assert_eq!(f.picture(), "a a a a", "no member is in the preferred zone");
    for (id, weight) in [("b", 1), ("c", 3)] {
        f.start_as(RegisterRequest { zone: "east".into(), weight, ..instance(id, 0) });
    }
    assert_eq!(f.settle(), "c c b c");
    assert_eq!(f.members()[0], member::State::Standby);
    f.set_state("c", InstanceState::Draining);
    assert_eq!(f.settle(), "b b b b");
    f.set_state("b", InstanceState::Maintenance);
    assert_eq!(f.settle(), "a a a a");
    f.set_state("a", InstanceState::Draining);
    assert_eq!(f.settle(), "a a a a", "no other member can take them");
    f.stop("a");
    f.start_as(instance("z", 0));
    assert_eq!(f.settle(), "z z z z", "a member that has drained is not expected back");
}

#[test]
fn a_pinned_shard_is_outside_the_balance_and_returns_with_its_member() {
    let mut f = Fleet::new(settings(3), &["a", "b"]);
    assert_eq!(f.picture(), "a a b");
    f.ok(pin(0, "b"));
    assert_eq!(f.settle(), "b a b");
    f.stop("b");
    f.wait(11_000);
    assert_eq!(f.picture(), "a a a");
    f.start("b");
    assert_eq!(f.settle(), "b b a");
}

#[test]
fn the_shards_of_a_replaced_process_move_to_its_successor() {
    let mut f = Fleet::new(settings(2), &["a", "b"]);
    f.start("a");
    f.wait(100);
    assert_eq!(f.picture(), "a?a b");
    assert_eq!(f.settle(), "a b");
    assert_eq!(f.shard(0).session_id, f.sessions["a"]);
}

#[test]
fn a_released_or_broken_lock_is_granted_again_after_its_delay() {
    let mut f = Fleet::new(ShardSet { lock_delay: seconds(60), ..settings(2) }, &["a"]);
    let (name, fencing_token) = (shard_lock(NAME, 0), f.shard(0).fencing_token);
    f.ok(Op::Release(ReleaseRequest { name, fencing_token, ..Default::default() }));
    let broken = |skip_delay| {
        let (name, reason) = (shard_lock(NAME, 1), "test".into());
        Op::BreakLock(BreakRequest { name, reason, skip_delay, ..Default::default() })
    };
    f.ok(broken(false));
    assert_eq!(f.picture(), "-a -a");
    assert_eq!(f.settle(), "a -a");
    f.ok(broken(true));
    assert_eq!(f.settle(), "a a");
}

#[test]
fn a_restore_ends_all_grants_and_later_tokens_leap() {
    let mut f = Fleet::new(settings(2), &["a", "b"]);
    restore(f.h.store.as_ref(), "backup").unwrap();
    f.h.machine = Machine::open(f.h.store.clone(), MachineConfig::default()).unwrap();
    assert_eq!(f.picture(), "-a -b");
    for _ in 0..59 {
        f.wait(1_000);
    }
    assert_eq!(f.picture(), "-a -b", "the wait after a restore");
    f.wait(1_000);
    f.wait(1_000);
    assert_eq!(f.settle(), "a b");
    assert!(f.shard(0).fencing_token > 1_000_000);
}

#[test]
fn a_member_that_returns_to_a_smaller_share_hands_over_its_surplus() {
    let mut f = Fleet::new(settings(4), &["a"]);
    f.stop("a");
    f.start("b");
    f.wait(1_000);
    assert_eq!(f.picture(), "-a -a -a -a");
    f.start("a");
    assert_eq!(f.settle(), "b b a a");
}

//! A full disk costs its member. The leader refuses a command only if no quorum has space for it.

use super::*;
use crate::limits::{disk_space::Shortage, event_space::EventLimit};
use quorate_proto::{
    command::v1::Refusal,
    event::v1::{self as event, AppendRequest},
};

const RESERVE: u64 = 256 << 20;

/// Reports a check of the node's disk that has found this many free bytes.
fn set_short(world: &mut World, node: NodeId, free: u64) {
    let shortage = Shortage { node, free, reusable: 0, needed: RESERVE };
    world.input(node, Event::Space(Some(shortage)));
    world.pass_for(Duration::from_millis(50));
}

/// Proposes a command, and returns the node's refusal, or `None` once it is applied.
fn refusal(world: &mut World, on: NodeId, op: command::Op) -> Option<Refusal> {
    let sequence = world.propose(on, op);
    world.until("it is answered", |world| {
        let node = &world.nodes[&on];
        node.replies.contains_key(&sequence) || node.outcomes.contains_key(&sequence)
    });
    match world.nodes[&on].replies.get(&sequence) {
        Some(Reply::Refused(refusal)) => Some(refusal.clone()),
        _ => None,
    }
}

fn reason(world: &mut World, on: NodeId, op: command::Op) -> Option<Reason> {
    refusal(world, on, op).map(|refusal| refusal.reason())
}

fn delete(key: &str) -> command::Op {
    let key = key.to_owned().into();
    command::Op::DeleteRange(DeleteRangeRequest { key, ..Default::default() })
}

/// Writes 6 MB, which is more than a disk without a free byte takes.
fn write_bulk(world: &mut World, on: NodeId) {
    for _ in 0..12 {
        let op = quorate_state_machine::testing::put("bulk", &"x".repeat(500_000));
        assert_eq!(reason(world, on, op), None);
    }
}

#[test]
fn a_follower_with_a_full_disk_waits_alone_and_catches_up_once_it_has_space() {
    let mut world = World::keeping(64 << 20);
    let leader = world.wait_for_leader();
    let [short, other] = world.others(leader);
    set_short(&mut world, short, 0);
    write_bulk(&mut world, other);
    assert_eq!(reason(&mut world, leader, put("a", "1")), None);
    world.pass_for(Duration::from_millis(100));
    assert_eq!(world.value(short, "a"), None, "it spares its disk");
    assert_eq!(reason(&mut world, short, put("b", "1")), Some(Reason::NotLeader));

    world.input(short, Event::Space(None));
    world.until("it has caught up", |world| world.value(short, "a").is_some());
    world.pass_for(Duration::from_millis(100));
    assert_eq!(reason(&mut world, short, put("b", "1")), None);
}

#[test]
fn a_short_voter_uses_its_reserve_except_for_the_last_quarter() {
    for (free, keeps_up) in [(RESERVE / 2, true), (RESERVE / 4, false)] {
        let mut world = World::keeping(64 << 20);
        let leader = world.wait_for_leader();
        let [short, _] = world.others(leader);
        set_short(&mut world, short, free);
        write_bulk(&mut world, leader);
        // A heartbeat reports that the others commit without it, and the next check changes nothing.
        world.pass_for(Duration::from_millis(200));
        set_short(&mut world, short, free);
        assert_eq!(reason(&mut world, leader, put("a", "1")), None);
        world.pass_for(Duration::from_millis(100));
        assert_eq!(world.value(short, "a").is_some(), keeps_up);
    }
}

#[test]
fn a_voter_that_the_quorum_waits_for_uses_its_last_quarter_so_that_deletions_commit() {
    let mut world = World::keeping(64 << 20);
    let leader = world.wait_for_leader();
    let [short, dead] = world.others(leader);
    world.crash(dead);
    // The leader proposes these before the report of the shortage reaches it.
    let shortage = Shortage { node: short, free: RESERVE / 5, reusable: 0, needed: RESERVE };
    for _ in 0..12 {
        world.propose(leader, quorate_state_machine::testing::put("bulk", &"x".repeat(500_000)));
    }
    world.input(short, Event::Space(Some(shortage)));
    world.pass_for(Duration::from_millis(500));
    let status = world.nodes[&leader].replica.status();
    assert!(status.commit < status.last, "the entries exceed the allowance");

    set_short(&mut world, short, shortage.free);
    assert_eq!(reason(&mut world, leader, delete("bulk")), None);
}

#[test]
fn a_short_leader_hands_over_to_the_voter_with_space() {
    let mut world = World::new();
    let leader = world.wait_for_leader();
    let [short, fit] = world.others(leader);
    world.pass_for(Duration::from_millis(200));
    set_short(&mut world, short, 0);
    world.pass_for(Duration::from_millis(200));
    set_short(&mut world, leader, 0);
    world.until("the fit voter leads", |world| world.leader() == Some(fit));
}

#[test]
fn without_a_quorum_that_has_space_only_deletions_and_renewals_continue() {
    let mut world = World::new();
    let leader = world.wait_for_leader();
    let followers = world.others(leader);
    assert_eq!(reason(&mut world, leader, put("a", "1")), None);
    let session = world.session(followers[0]);
    for node in followers {
        set_short(&mut world, node, 0);
    }
    world.pass_for(Duration::from_millis(100));
    set_short(&mut world, leader, 0);
    for on in [leader, followers[0], followers[1]] {
        let last = world.nodes[&leader].replica.status().last;
        let refused = refusal(&mut world, on, put("b", "1")).expect("no disk has space");
        assert_eq!(refused.reason(), Reason::NoSpace);
        assert_eq!(refused.metadata["free_bytes"], "0");
        assert_eq!(world.nodes[&leader].replica.status().last, last, "it took no space");
        assert_eq!(reason(&mut world, on, delete("a")), None);
    }
    let renewal = world.call(followers[0], CallKind::Renew { session });
    world.until("it is renewed", |world| {
        matches!(world.nodes[&followers[0]].replies.get(&renewal), Some(Reply::Renewed(_)))
    });
    assert_eq!(world.leader(), Some(leader), "no other member is better off");

    world.input(leader, Event::Space(None));
    assert_eq!(reason(&mut world, leader, put("b", "1")), Some(Reason::NoSpace));
    world.input(followers[1], Event::Space(None));
    world.pass_for(Duration::from_millis(50));
    assert_eq!(reason(&mut world, leader, put("b", "1")), None);
}

#[test]
fn the_space_of_a_dead_voter_does_not_count() {
    let mut world = World::new();
    let leader = world.wait_for_leader();
    let [short, dead] = world.others(leader);
    world.crash(dead);
    world.pass_for(Duration::from_secs(1));
    set_short(&mut world, short, 0);
    let refused = refusal(&mut world, leader, put("a", "1")).expect("no quorum has space");
    assert_eq!(refused.reason(), Reason::NoSpace);
    assert_eq!(refused.metadata["node_id"], short.to_string());
    assert_eq!(reason(&mut world, leader, delete("a")), None);
}

#[test]
fn events_stop_before_keys_once_no_quorum_has_space_for_them() {
    let mut world = World::new();
    let leader = world.wait_for_leader();
    let [first, second] = world.others(leader);
    let events = vec![event::Event { r#type: "T".into(), ..Default::default() }];
    let append =
        command::Op::Append(AppendRequest { stream: "s".into(), events, ..Default::default() });
    for (full, expected) in [(first, None), (second, Some(Reason::NoSpace))] {
        world.input(full, Event::EventLimit(Some(EventLimit { needed: 9, spare: 0 })));
        world.input(full, Event::Space(None));
        // The report of a node that responds outlasts a slow measurement of its disk.
        world.pass_for(Duration::from_secs(6));
        for on in [leader, first, second] {
            assert_eq!(reason(&mut world, on, append.clone()), expected);
            assert_eq!(reason(&mut world, on, put("a", "1")), None);
        }
    }
}

#[test]
fn deletions_of_keys_get_the_limit_that_a_quorum_allows() {
    let mut world = World::new();
    let leader = world.wait_for_leader();
    let [first, second] = world.others(leader);
    for (node, limit, is_deleted) in
        [(first, Some(1), true), (second, Some(1), false), (first, None, true)]
    {
        assert_eq!(reason(&mut world, leader, put("a", "1")), None);
        world.input(node, Event::DeletionLimit(limit));
        world.input(node, Event::Space(None));
        world.pass_for(Duration::from_millis(50));
        let sequence = world.propose(leader, delete("a"));
        world.outcome(leader, sequence);
        assert_eq!(world.value(leader, "a").is_none(), is_deleted);
    }
}

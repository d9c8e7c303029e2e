//! Wrong clocks: what they do to log time, and to those who wait by it.

use super::world::{EPOCH_MS, World, acquire, n, put};
use quorate_proto::{
    command::v1::{Reason, command::Op, outcome},
    lock::v1::AcquireRequest,
};
use quorate_raft::Membership;
use quorate_state_machine::repair;
use quorate_types::{Duration, Instant, LogTime, NodeId};

const YEAR_MS: i64 = 365 * 86_400_000;
/// What a report of a clock, and the time since the last entry, may come to.
const NEARLY: Duration = Duration::from_secs(1);

/// What a clock that is right shows.
fn truth(world: &World) -> LogTime {
    LogTime::from_millis(EPOCH_MS).after(world.now.since(Instant::ZERO))
}

/// The time of day of a new entry.
fn time_of_day(world: &mut World, on: NodeId) -> LogTime {
    let sequence = world.propose(on, put("a", "1"));
    world.outcome(on, sequence);
    world.nodes[&on].machine.head().time_of_day()
}

fn is_right(world: &mut World, on: NodeId) -> bool {
    let (time, truth) = (time_of_day(world, on), truth(world));
    time.since(truth).max(truth.since(time)) < NEARLY
}

/// Waits two seconds for a lock that is held; gives how long that took.
fn wait_in_vain(world: &mut World, on: NodeId) -> Duration {
    let wait = Some(prost_types::Duration { seconds: 2, nanos: 0 });
    let Op::Acquire(request) = acquire("l") else { unreachable!("it acquires") };
    let sequence = world.propose(on, Op::Acquire(AcquireRequest { wait, ..request }));
    let began = world.now;
    let outcome::Result::Refusal(refusal) = world.outcome(on, sequence) else {
        panic!("the lock is held");
    };
    assert_eq!(refusal.reason(), Reason::LockHeld);
    world.now.since(began)
}

/// A session that is renewed holds the lock `l`, so that a wait for it ends by time alone.
fn hold(world: &mut World, on: NodeId) {
    let ttl = Some(prost_types::Duration { seconds: 3_600, nanos: 0 });
    let Op::Acquire(request) = acquire("l") else { unreachable!("it acquires") };
    let sequence = world.propose(on, Op::Acquire(AcquireRequest { ttl, ..request }));
    assert!(matches!(world.outcome(on, sequence), outcome::Result::Acquire(_)));
}

#[test]
fn one_wrong_clock_moves_log_time_in_neither_direction() {
    for off in [YEAR_MS, -YEAR_MS] {
        for wrong in (1..=3).map(n) {
            let mut world = World::new();
            world.clocks_ms.insert(wrong, off);
            world.wait_until_led_by(n(2));
            assert!(is_right(&mut world, n(2)), "{wrong:?} is off by {off} ms");
            world.wait_until_led_by(n(1));
            assert!(is_right(&mut world, n(1)), "{wrong:?} is off by {off} ms");
        }
    }
}

#[test]
fn a_member_that_fell_silent_still_counts_against_a_wrong_clock() {
    let mut world = World::new();
    world.wait_until_led_by(n(1));
    world.crash(n(3));
    world.pass_for(Duration::from_secs(5));
    for off in [YEAR_MS, -YEAR_MS] {
        world.clocks_ms.insert(n(2), off);
        world.pass_for(Duration::from_secs(1));
        assert!(is_right(&mut world, n(1)), "off by {off} ms");
    }
}

#[test]
fn one_clock_that_is_behind_changes_nothing_after_the_leader_has_died() {
    for off in [-YEAR_MS, -30_000] {
        let mut world = World::new();
        world.wait_until_led_by(n(1));
        world.clocks_ms.insert(n(2), off);
        assert!(is_right(&mut world, n(1)));
        world.pass_for(Duration::from_secs(1));
        world.crash(n(1));
        world.pass_for(Duration::from_secs(10));
        let leader = world.wait_for_leader();
        assert!(is_right(&mut world, leader), "off by {off} ms");
        assert!(world.nodes[&leader].replica.log_time_lead(world.now) < NEARLY);
    }
}

/// All clocks are a year ahead, and then they are right.
fn ahead() -> World {
    let mut world = World::new();
    world.clocks_ms.extend((1..=3).map(|id| (n(id), YEAR_MS)));
    world.wait_until_led_by(n(1));
    time_of_day(&mut world, n(1));
    world.clocks_ms.clear();
    world.pass_for(Duration::from_secs(1));
    world
}

#[test]
fn a_wait_ends_though_log_time_is_ahead_of_all_clocks() {
    let mut world = ahead();
    hold(&mut world, n(1));
    let waited = wait_in_vain(&mut world, n(1));
    assert!((Duration::from_secs(2)..Duration::from_secs(5)).contains(&waited), "{waited:?}");
    // So it is for the next leader.
    world.wait_until_led_by(n(2));
    let waited = wait_in_vain(&mut world, n(2));
    assert!((Duration::from_secs(2)..Duration::from_secs(5)).contains(&waited), "{waited:?}");
}

#[test]
fn after_a_repair_times_are_right_and_waits_take_their_time() {
    let mut world = ahead();
    hold(&mut world, n(1));
    assert!(!is_right(&mut world, n(1)));
    let (mut head, truth) = (world.nodes[&n(1)].machine.head().clone(), truth(&world));
    // These nodes know their voters from their configuration, not from the log.
    head.membership = Membership::of((1..=3).map(n));
    let repair = repair(&head, |_| truth).expect("the clocks agree").expect("it is ahead");
    let sequence = world.propose(n(1), Op::SetTimeOffset(repair));
    world.outcome(n(1), sequence);
    for leader in [1, 2, 3].map(n) {
        world.wait_until_led_by(leader);
        assert!(is_right(&mut world, leader));
        let waited = wait_in_vain(&mut world, leader);
        let about = Duration::from_millis(1_900)..Duration::from_millis(2_500);
        assert!(about.contains(&waited), "{waited:?}");
    }
}

/// All clocks jump a year ahead while node 1 leads.
fn jumped() -> World {
    let mut world = World::new();
    world.wait_until_led_by(n(1));
    assert!(is_right(&mut world, n(1)));
    world.pass_for(Duration::from_secs(1));
    world.clocks_ms.extend((1..=3).map(|id| (n(id), YEAR_MS)));
    world.pass_for(Duration::from_secs(1));
    world
}

#[test]
fn log_time_ignores_a_jump_of_all_clocks_under_every_leader() {
    let mut world = jumped();
    hold(&mut world, n(1));
    for leader in [1, 2, 3].map(n) {
        world.wait_until_led_by(leader);
        let waited = wait_in_vain(&mut world, leader);
        let about = Duration::from_millis(1_900)..Duration::from_millis(2_500);
        assert!(about.contains(&waited), "{waited:?}");
        assert!(is_right(&mut world, leader));
    }
    world.clocks_ms.clear();
    world.pass_for(Duration::from_secs(1));
    assert_eq!(world.nodes[&n(1)].replica.cluster_time(world.now).jump, Duration::ZERO);
}

#[test]
fn a_clock_that_is_behind_at_the_start_is_not_taken_for_a_jump_later() {
    let mut world = World::new();
    world.clocks_ms.insert(n(1), -YEAR_MS);
    world.crash(n(3));
    let leader = world.wait_for_leader();
    assert!(!is_right(&mut world, leader), "the earlier of two clocks counts");
    world.restart(n(3), false);
    world.pass_for(Duration::from_secs(2));
    assert!(is_right(&mut world, leader));
}

//! The leader limits deletions of keys by the fullest disk of a voter.

use super::*;

#[test]
fn the_limit_of_a_follower_applies_to_all_deletions_until_it_is_lifted() {
    let mut world = World::new();
    let leader = world.wait_for_leader();
    let [full, other] = world.others(leader);
    let written = world.propose(full, put("a", "1"));
    world.outcome(full, written);
    let delete = |world: &mut World, limit, on| {
        world.input(full, Event::DeletionLimit(limit));
        world.input(full, Event::Space(None));
        world.pass_for(Duration::from_millis(50));
        let range = DeleteRangeRequest { key: "a".into(), ..Default::default() };
        let sequence = world.propose(on, command::Op::DeleteRange(range));
        world.outcome(on, sequence);
        world.value(on, "a").is_none()
    };
    for on in [leader, full, other] {
        assert!(!delete(&mut world, Some(1), on), "on node {on}");
    }
    assert!(delete(&mut world, None, other));
}

//! The leader refuses events, and nothing else, while the disk of a voter is too full for them.

use super::*;
use crate::limits::event_space::EventLimit;
use quorate_proto::event::v1::{self as event, AppendRequest};

#[test]
fn a_full_follower_stops_only_events_also_while_it_measures_but_not_once_it_is_gone() {
    let mut world = World::new();
    let leader = world.wait_for_leader();
    let [full, other] = world.others(leader);
    let refusal = |world: &mut World, on, op| {
        let sequence = world.propose(on, op);
        world.until("it is answered", |world| {
            let node = &world.nodes[&on];
            node.replies.contains_key(&sequence) || node.outcomes.contains_key(&sequence)
        });
        match world.nodes[&on].replies.get(&sequence) {
            Some(Reply::Refused(refusal)) => Some(refusal.reason()),
            _ => None,
        }
    };
    let events = vec![event::Event { r#type: "T".into(), ..Default::default() }];
    let append =
        command::Op::Append(AppendRequest { stream: "s".into(), events, ..Default::default() });
    world.input(full, Event::EventLimit(Some(EventLimit { needed: 9, spare: 0 })));
    world.input(full, Event::Space(None));
    world.pass_for(Duration::from_secs(6));
    for on in [leader, full, other] {
        assert_eq!(refusal(&mut world, on, append.clone()), Some(Reason::NoSpace));
        assert_eq!(refusal(&mut world, on, put("a", "1")), None);
    }
    world.crash(full);
    world.pass_for(Duration::from_secs(6));
    assert_eq!(refusal(&mut world, other, append), None);
}

//! Readers of a real machine without a node, threads or tasks, as the simulator has them.

use std::{cell::RefCell, rc::Rc};

use super::*;
use crate::{
    Published,
    streaming::{Changes, EventPosition, Events},
};
use quorate_proto::{
    command::v1::{Reason, command::Op},
    event::v1::{
        AppendRequest, DeleteStreamRequest, EraseStreamRequest, Event, RedactEventRequest,
        TrimStreamRequest, trim_stream_request,
    },
    kv::v1::{CompactRequest, RequestOp, TxnRequest, request_op::Request},
};
use quorate_state_machine::{
    ChangePosition, Keyspace,
    testing::{Decided as _, Harness, put},
};
use quorate_types::{KeyRange, LogIndex, Position, Revision};

/// A machine and what it published; not even sent between threads.
#[derive(Clone)]
struct World(Rc<(RefCell<Harness>, Feed)>);

impl Local for World {
    fn view(&self) -> View {
        self.0.0.borrow().view()
    }

    fn feed(&self) -> &Feed {
        &self.0.1
    }
}

impl World {
    fn new() -> Self {
        Self(Rc::new((RefCell::new(Harness::new()), Feed::new(FeedHead::default()))))
    }

    fn apply(&self, op: Op) {
        let mut harness = self.0.0.borrow_mut();
        let before = harness.machine.head().clone();
        let applied = harness.apply(op);
        let batch = Published {
            revision_before: before.revision,
            revision: applied.head.revision,
            kv_revision_before: before.kv_revision(),
            kv_revision: applied.head.kv_revision(),
            position_before: before.position,
            position: applied.head.position,
            changes: applied.changes,
            events: applied.events,
            erased_through: applied.erased_through,
            ..Published::default()
        };
        self.feed().publish(applied.head.index, batch);
    }

    fn put(&self, key: &str) {
        self.apply(put(key, "v"));
    }

    fn append(&self, stream: &str) {
        let event = Event { r#type: "Happened".to_owned(), ..Event::default() };
        let stream = stream.to_owned();
        self.apply(Op::Append(AppendRequest { stream, events: vec![event], ..Default::default() }));
    }

    /// A snapshot replaced the state, which stands where it stood.
    fn install(&self) {
        self.feed().installed(self.feed().head());
    }

    fn changes(&self) -> Changes<Self> {
        Changes::new(self.clone(), Keyspace::User, KeyRange::from_wire(&"a".into(), &"b".into()))
    }

    fn head(&self) -> FeedHead {
        self.feed().head()
    }
}

/// The next update where a quorum confirms at once what this node has; `None` is nothing new.
fn next<S: Source>(world: &World, core: &mut CursorCore<S>) -> Option<Update<S>> {
    if core.wants_confirmation() {
        core.confirm(world.head());
    }
    core.poll(&world.head()).unwrap()
}

/// The revisions of the next update, and whether it is live and fell behind; `None` is nothing new.
fn revisions(
    world: &World,
    core: &mut CursorCore<Changes<World>>,
) -> Option<(Vec<u64>, bool, bool)> {
    let update = next(world, core)?;
    let items = update.items.iter().map(|change| change.kv.mod_revision).collect();
    Some((items, update.caught_up, update.fell_behind))
}

#[test]
fn changes_come_out_of_history_then_live_then_not_at_all() {
    let world = World::new();
    for key in ["a1", "b", "a2"] {
        world.put(key);
    }
    let mut core = world.changes().core_catching_up(Revision::new(1));
    assert_eq!(revisions(&world, &mut core), Some((vec![3], true, false)));
    assert_eq!(revisions(&world, &mut core), None);
    world.put("b");
    assert_eq!(revisions(&world, &mut core), None, "of no interest");
    assert_eq!(core.read_position(), ChangePosition::after(Revision::new(4)), "and passed over");
    world.put("a1");
    world.put("a3");
    assert_eq!(revisions(&world, &mut core), Some((vec![5, 6], false, false)));
    assert_eq!(revisions(&world, &mut core), None);
}

#[test]
fn writes_elsewhere_wake_no_reader_and_push_none_out_of_the_feed() {
    let world = World::new();
    let mut watch = world.changes().core_caught_up(Revision::ZERO);
    let mut subscription =
        Events::new(world.clone(), "s", Vec::new()).core_caught_up(EventPosition::default());
    assert!(next(&world, &mut watch).is_none() && next(&world, &mut subscription).is_none());
    let is_woken = |sleeper: Option<&Sleeper>| sleeper.expect("it sleeps").unmatched_through().1;
    // More batches than the ring keeps.
    for _ in 0..2_500 {
        world.put("b");
        world.append("t");
    }
    assert!(!is_woken(watch.sleeper()) && !is_woken(subscription.sleeper()));
    world.put("a");
    assert!(is_woken(watch.sleeper()) && !is_woken(subscription.sleeper()));
    assert_eq!(revisions(&world, &mut watch), Some((vec![2_501], false, false)));
    world.append("s");
    assert!(is_woken(subscription.sleeper()));
    let update = next(&world, &mut subscription).expect("it is new");
    assert_eq!((update.items[0].position, update.fell_behind), (2_501, false));
}

#[test]
fn a_replaced_state_sends_the_reader_back_to_history_without_a_repeat() {
    let world = World::new();
    world.put("a1");
    let mut core = world.changes().core_caught_up(Revision::new(1));
    assert_eq!(revisions(&world, &mut core), None, "it was notified that this is the live end");
    world.put("a2");
    world.install();
    assert_eq!(revisions(&world, &mut core), Some((vec![2], false, true)));
    assert_eq!(revisions(&world, &mut core), Some((vec![], true, false)), "confirmed anew");
    world.put("a3");
    assert_eq!(revisions(&world, &mut core), Some((vec![3], false, false)));
}

#[test]
fn a_reader_that_is_behind_gets_no_redacted_or_erased_event_from_the_feed() {
    let world = World::new();
    for stream in ["cards", "ada", "other"] {
        world.append(stream);
    }
    let first_served =
        || (0..3).find(|&after| world.feed().after_position(Position::new(after), 9).is_some());
    assert_eq!(first_served(), Some(0));
    let redact = RedactEventRequest { stream: "cards".into(), version: 1, ..Default::default() };
    world.apply(redact.into());
    assert_eq!(first_served(), Some(1));
    world.apply(DeleteStreamRequest { stream: "ada".into(), ..Default::default() }.into());
    world.apply(EraseStreamRequest { stream: "ada".into(), ..Default::default() }.into());
    assert_eq!(first_served(), Some(2));

    let mut all =
        Events::new(world.clone(), "", Vec::new()).core_caught_up(EventPosition::default());
    let events = next(&world, &mut all).expect("it is behind").items;
    let read = Vec::from_iter(events.iter().map(|event| (event.position, event.is_redacted())));
    assert_eq!(read, [(1, true), (3, false)]);
}

#[test]
fn history_that_was_compacted_is_refused_and_never_a_gap() {
    let world = World::new();
    for key in ["a1", "a1", "a1"] {
        world.put(key);
    }
    world.apply(Op::Compact(CompactRequest { revision: 2, ..Default::default() }));
    let mut core = world.changes().core_catching_up(Revision::ZERO);
    let refused = core.poll(&world.head()).decided().unwrap_err();
    assert_eq!(refused.reason(), Reason::Compacted);
    let mut core = world.changes().core_catching_up(Revision::new(2));
    assert_eq!(revisions(&world, &mut core), Some((vec![3], true, false)));
}

#[test]
fn a_caller_that_reads_history_elsewhere_takes_the_steps_itself() {
    let world = World::new();
    world.put("a1");
    let mut core = world.changes().core_catching_up(Revision::ZERO);
    let CursorStep::ReadHistory(after) = core.step(&world.head()) else {
        panic!("history is first")
    };
    assert!(
        matches!(core.step(&world.head()), CursorStep::ReadHistory(again) if again == after),
        "a step that was not carried out is asked for again"
    );
    let piece = core.source().history(after).unwrap();
    assert_eq!(core.take_history(piece).expect("it tells").items.len(), 1);
    assert!(matches!(core.step(&world.head()), CursorStep::Wait), "the live end is not known");
    core.confirm(world.head());
    assert!(matches!(core.step(&world.head()), CursorStep::Deliver(update) if update.caught_up));
    world.put("a2");
    assert!(
        matches!(core.step(&world.head()), CursorStep::Deliver(update) if update.items.len() == 1)
    );
}

#[test]
fn no_reader_is_reported_to_have_caught_up_before_what_a_quorum_confirmed() {
    let world = World::new();
    world.put("a1");
    let mut core = world.changes().core_catching_up(Revision::ZERO);
    let poll = |core: &mut CursorCore<Changes<World>>| {
        let update = core.poll(&world.head()).unwrap()?;
        Some((update.items.len(), update.caught_up))
    };
    assert_eq!(poll(&mut core), Some((1, false)), "changes flow before");
    world.put("a2");
    assert_eq!(poll(&mut core), Some((1, false)));
    assert_eq!(poll(&mut core), None);
    assert!(core.wants_confirmation());
    let ahead = FeedHead { kv_revision: Revision::new(4), ..world.head() };
    core.confirm(ahead);
    assert!(!core.wants_confirmation());
    assert_eq!(poll(&mut core), None, "this node lacks what was committed");
    world.put("a3");
    assert_eq!(poll(&mut core), Some((1, false)));
    world.put("b");
    assert_eq!(poll(&mut core), Some((0, true)), "told once");
    world.put("a4");
    assert_eq!(poll(&mut core), Some((1, false)));
}

/// A put of each key in one revision.
fn put_together(keys: &[&str]) -> Op {
    let put = |key: &&str| match put(key, &"v".repeat(100)) {
        Op::Put(request) => RequestOp { request: Some(Request::Put(request)) },
        _ => unreachable!("it is a put"),
    };
    Op::Txn(TxnRequest { success: keys.iter().map(put).collect(), ..Default::default() })
}

#[test]
fn a_reader_that_falls_out_of_the_feed_within_a_revision_continues_in_history_and_back() {
    let keys = ["a1", "a2", "b", "a3", "a4"];
    let expected = ["a1", "a2", "a3", "a4", "a5"];
    for fall in 0..5 {
        for with_prev in [false, true] {
            let world = World::new();
            let changes = world.changes().with_prev(with_prev).with_piece_bytes(1);
            let mut core = changes.core_caught_up(Revision::ZERO);
            world.apply(put_together(&keys));
            world.put("a5");
            let mut notified = Vec::new();
            for turn in 0..5 {
                if turn == fall {
                    world.install();
                }
                let update = next(&world, &mut core).expect("there is more");
                let [change] = &update.items[..] else {
                    panic!("one change at a time: {update:?}")
                };
                assert_eq!(update.fragment, turn < 3, "all parts but the last: {update:?}");
                assert_eq!(update.read_position.whole(), Revision::new([0, 0, 0, 1, 2][turn]));
                notified.push(String::from_utf8(change.kv.key.to_vec()).expect("text"));
            }
            assert_eq!(notified, expected, "falls at {fall}");
            // The next one comes out of the feed again.
            while next(&world, &mut core).is_some() {}
            world.put("a6");
            assert_eq!(revisions(&world, &mut core).expect("it is new").0, [3]);
        }
    }
}

#[test]
fn events_come_from_a_version_and_end_where_a_trim_overtakes_the_reader() {
    let world = World::new();
    for stream in ["s", "t", "s", "s"] {
        world.append(stream);
    }
    let versions = |core: &mut CursorCore<Events<World>>| {
        let update = next(&world, core)?;
        Some(update.items.iter().map(|event| event.version).collect::<Vec<_>>())
    };
    let stream = || Events::new(world.clone(), "s", Vec::new());
    let mut core = stream().core_starting_at(2);
    assert_eq!(versions(&mut core), Some(vec![2, 3]));
    assert_eq!(versions(&mut core), None);
    world.append("s");
    assert_eq!(versions(&mut core), Some(vec![4]));
    let mut all = Events::new(world.clone(), "", Vec::new()).core_starting_at(0);
    assert_eq!(versions(&mut all), Some(vec![1, 1, 2, 3, 4]));
    let before = Some(trim_stream_request::Before::BeforeVersion(3));
    let trim = TrimStreamRequest { stream: "s".into(), before, ..Default::default() };
    world.apply(Op::TrimStream(trim));
    let refused = stream().core_starting_at(2).poll(&world.head()).decided();
    assert_eq!(refused.unwrap_err().reason(), Reason::Trimmed);
    assert_eq!(versions(&mut stream().core_starting_at(0)), Some(vec![3, 4]), "what is kept");
    let read_position =
        EventPosition { position: Position::new(5), version: 4, ..EventPosition::default() };
    assert_eq!(
        versions(&mut stream().core_caught_up(read_position)),
        None,
        "told to be the live end"
    );
    assert_eq!(world.head().index, LogIndex::new(6));
}

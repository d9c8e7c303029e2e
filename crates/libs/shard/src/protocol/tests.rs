//! The published vectors, and a member's decisions for given assignments.

use quorate_proto::shard::v1::{
    Grant, Member, Shard, ShardEvent, ShardSet, member,
    shard::{Load, State},
    shard_event::Change,
};
use quorate_types::{Duration, FencingToken, Instant, LogTime, SessionId};

use super::{
    Admission::{Refuse, Serve, Wait},
    Assignment,
    Callback::{Acquire, Discard, Prepare, Release},
    Machine, shard_of,
};

/// The sessions of the member under test, whose id is `me`, and of another one.
const ME: u64 = 1;
const OTHER: u64 = 2;
const NOW: Instant = Instant::ZERO;
const DEADLINE: Instant = Instant::from_nanos(10_000_000_000);
const TOKEN: FencingToken = FencingToken::new(7);

fn assignment(shard_count: u32, changes: impl IntoIterator<Item = Change>) -> Assignment {
    let mut assignment = Assignment::default();
    let set = Change::Set(ShardSet { shard_count, ..ShardSet::default() });
    for change in [set].into_iter().chain(changes) {
        assignment.apply(ShardEvent { change: Some(change) });
    }
    assignment
}

fn row(state: State, session_id: u64, fencing_token: u64, next_session_id: u64) -> Shard {
    Shard { state: state.into(), session_id, fencing_token, next_session_id, ..Shard::default() }
}

/// Shows the machine a set with this shard, and returns the callback that it starts.
fn show(machine: &mut Machine, shard: Shard) -> Option<super::Callback> {
    machine.observe(&assignment(1, [Change::Shard(shard)]));
    due(machine, NOW)
}

fn due(machine: &mut Machine, now: Instant) -> Option<super::Callback> {
    machine.poll(now).pop().map(|(_, callback)| callback)
}

fn joined() -> Machine {
    let mut machine = Machine::default();
    machine.opened("me", SessionId::new(ME), DEADLINE);
    machine
}

fn serving() -> Machine {
    let mut machine = joined();
    assert_eq!(show(&mut machine, row(State::Owned, ME, 7, 0)), Some(Acquire(TOKEN)));
    assert_eq!(machine.enter(NOW, 0), Wait, "it is not loaded yet");
    machine.completed(NOW, 0, true);
    machine
}

#[test]
fn keys_have_the_shards_of_the_published_vectors() {
    let vectors = include_str!("../../../../../proto/quorate/shard/v1/vectors.txt");
    let mut checked = 0;
    for line in vectors.lines().filter(|line| !line.starts_with('#')) {
        let columns: Vec<&str> = line.split(' ').collect();
        let hex = columns[0].trim_start_matches('-');
        let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let key: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
        let hash = u64::from_str_radix(columns[1], 16).unwrap();
        for (count, shard) in columns[2..].iter().map(|pair| pair.split_once(':').unwrap()) {
            let (count, shard): (u32, u32) = (count.parse().unwrap(), shard.parse().unwrap());
            assert_eq!(shard_of(&key, count), shard, "{line}");
            assert_eq!(assignment(count, []).locate(hash).unwrap().number, shard, "{line}");
            checked += 1;
        }
    }
    assert_eq!(checked, 90);
}

#[test]
fn a_shard_is_flushed_after_its_last_call_and_reported_after_the_flush() {
    let mut machine = serving();
    assert_eq!(show(&mut machine, row(State::Preparing, ME, 7, OTHER)), None);
    assert_eq!(machine.enter(NOW, 0), Serve(TOKEN), "it serves while the next owner warms up");
    assert_eq!(show(&mut machine, row(State::Releasing, ME, 7, OTHER)), None);
    assert_eq!(machine.enter(NOW, 0), Refuse);
    assert!(machine.exit(0));
    assert_eq!((due(&mut machine, NOW), machine.report()), (Some(Release(TOKEN)), None));

    machine.completed(NOW, 0, false);
    assert_eq!((due(&mut machine, NOW), machine.report()), (None, None), "the flush failed");
    let again = machine.next_deadline().unwrap();
    assert_eq!(due(&mut machine, again), Some(Release(TOKEN)));
    machine.completed(again, 0, true);
    let report = machine.report().unwrap();
    assert_eq!(report.released, [Grant { shard: 0, fencing_token: 7 }]);
    assert_eq!(machine.report().as_ref(), Some(&report), "it is due until it is answered");
    machine.reported(&report);
    assert_eq!(machine.report(), None);

    assert_eq!(show(&mut machine, row(State::Owned, ME, 7, 0)), None, "an older snapshot");
    assert_eq!((machine.enter(NOW, 0), machine.discarded()), (Refuse, 0));
}

#[test]
fn the_next_owner_reports_each_move_as_ready_even_if_warming_up_failed() {
    let mut machine = joined();
    assert_eq!(show(&mut machine, row(State::Preparing, OTHER, 5, ME)), Some(Prepare));
    assert_eq!(machine.report(), None);
    machine.completed(NOW, 0, false);
    let report = machine.report().unwrap();
    assert_eq!(report.ready, [Grant { shard: 0, fencing_token: 5 }]);
    machine.reported(&report);

    // The move was cancelled and begun again, and the watch showed only the result.
    let state_time = Some(LogTime::from_millis(9).to_timestamp());
    assert_eq!(
        show(&mut machine, Shard { state_time, ..row(State::Preparing, OTHER, 5, ME) }),
        None
    );
    assert_eq!(machine.report().unwrap().ready, report.ready);

    assert_eq!(show(&mut machine, row(State::Releasing, OTHER, 5, ME)), None);
    let delayed = Shard { next: "me".to_owned(), ..row(State::Unowned, 0, 5, 0) };
    assert_eq!(show(&mut machine, delayed), None, "it stays warm during a lock delay");
    assert_eq!(machine.enter(NOW, 0), Wait);
    assert_eq!(show(&mut machine, row(State::Owned, OTHER, 6, 0)), Some(Discard));
}

#[test]
fn a_lost_grant_is_discarded_before_the_next_one_is_acquired() {
    let mut machine = serving();
    assert_eq!(machine.enter(NOW, 0), Serve(TOKEN));
    assert_eq!(show(&mut machine, row(State::Owned, ME, 9, 0)), None, "a call still runs");
    assert_eq!(machine.enter(NOW, 0), Wait);
    machine.exit(0);
    assert_eq!((due(&mut machine, NOW), due(&mut machine, NOW)), (Some(Discard), None));
    machine.completed(NOW, 0, true);
    assert_eq!(due(&mut machine, NOW), Some(Acquire(FencingToken::new(9))));
    assert_eq!(machine.discarded(), 1);
}

#[test]
fn nothing_is_served_or_flushed_from_the_deadline_on() {
    let mut machine = serving();
    let later = DEADLINE.after(Duration::from_secs(3));
    machine.renewed(later);
    assert_eq!(machine.enter(DEADLINE, 0), Serve(TOKEN));
    machine.exit(0);
    assert_eq!(machine.next_deadline(), Some(later));
    assert_eq!(machine.enter(later, 0), Refuse, "even before the next poll");
    assert_eq!((due(&mut machine, later), machine.session()), (Some(Discard), None));
}

#[test]
fn a_failed_acquire_is_repeated_with_growing_pauses_while_the_grant_lasts() {
    let mut machine = joined();
    machine.renewed(Instant::FAR);
    show(&mut machine, row(State::Owned, ME, 7, 0));
    let mut now = NOW;
    for pause in [50, 100, 200, 400, 800, 1_600, 3_200, 5_000, 5_000] {
        machine.completed(now, 0, false);
        assert_eq!((due(&mut machine, now), machine.enter(now, 0)), (None, Wait));
        now = now.after(Duration::from_millis(pause));
        assert_eq!(machine.next_deadline(), Some(now));
        assert_eq!(due(&mut machine, now), Some(Acquire(TOKEN)));
    }
    machine.completed(now, 0, false);
    assert_eq!(show(&mut machine, row(State::Releasing, ME, 7, OTHER)), Some(Discard));
    machine.completed(now, 0, true);
    assert_eq!(machine.report().unwrap().released.len(), 1);
}

#[test]
fn the_result_of_a_load_is_reported_until_the_assignment_shows_it_or_the_cluster_has_answered() {
    let shown = |load: Load| Shard { load: load.into(), ..row(State::Owned, ME, 7, 0) };
    let (mut machine, grant) = (joined(), [Grant { shard: 0, fencing_token: 7 }]);
    show(&mut machine, shown(Load::Unspecified));
    assert_eq!(machine.report_loads(), None);
    machine.completed(NOW, 0, false);
    let report = machine.report_loads().unwrap();
    assert_eq!((&report.failed[..], machine.report()), (&grant[..], None));
    machine.reported(&report);
    assert_eq!(machine.report_loads(), None, "the cluster has answered");

    let again = machine.next_deadline().unwrap();
    assert_eq!(due(&mut machine, again), Some(Acquire(TOKEN)));
    machine.completed(again, 0, true);
    machine.reported(&machine.report_loads().unwrap());
    assert_eq!(machine.report_loads(), None);
    show(&mut machine, shown(Load::Failed));
    assert_eq!(machine.report_loads().unwrap().loaded, grant, "a late copy is corrected");
    show(&mut machine, shown(Load::Loaded));
    assert_eq!(machine.report_loads(), None);
}

#[test]
fn a_member_that_stops_flushes_its_shards_without_giving_them_away() {
    let mut machine = serving();
    machine.stop();
    assert_eq!((machine.enter(NOW, 0), due(&mut machine, NOW)), (Refuse, Some(Release(TOKEN))));
    assert!(!machine.is_idle());
    machine.completed(NOW, 0, true);
    assert_eq!((due(&mut machine, NOW), machine.report(), machine.is_idle()), (None, None, true));
}

#[test]
fn a_report_has_at_most_256_steps() {
    let mut machine = joined();
    let releasing = |number| Change::Shard(Shard { number, ..row(State::Releasing, ME, 7, 0) });
    machine.observe(&assignment(300, (0..300).map(releasing)));
    for expected in [256, 44] {
        let report = machine.report().unwrap();
        assert_eq!(report.released.len(), expected);
        machine.reported(&report);
    }
}

#[test]
fn a_draining_member_waits_only_while_another_one_can_take_its_shards() {
    use member::State::{Active, Critical, Draining};
    let has_drained = |own: member::State, other: member::State, shard: Shard| {
        let member = |session_id: u64, state: member::State| {
            let (instance_id, state) = (session_id.to_string(), state.into());
            Change::Member(Member { instance_id, session_id, state, ..Member::default() })
        };
        let changes = [member(ME, own), member(OTHER, other), Change::Shard(shard)];
        assignment(1, changes).has_drained(SessionId::new(ME))
    };
    assert!(!has_drained(Draining, Active, row(State::Owned, ME, 7, 0)));
    assert!(!has_drained(Draining, Active, row(State::Releasing, OTHER, 7, ME)));
    assert!(!has_drained(Active, Active, row(State::Owned, OTHER, 7, 0)));
    assert!(!has_drained(Active, Critical, row(State::Owned, ME, 7, 0)));
    assert!(has_drained(Draining, Active, row(State::Owned, OTHER, 7, 0)));
    assert!(has_drained(Draining, Critical, row(State::Owned, ME, 7, 0)));
}

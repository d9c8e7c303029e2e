//! Topics, producers, groups and their permissions. The simulator searches further.

mod compression;
mod limits;
mod restore;

use crate::{
    RECORDS_MAX,
    core::Table,
    testing::{Decided as _, Harness, Map},
};
use quorate_proto::{
    auth::v1::{self as auth, Access, Grant, Kind},
    command::v1::{AdvanceTime, Reason, command::Op, outcome},
    event::v1::{AppendRequest, DeleteStreamRequest, EraseStreamRequest, Event, StreamLimits},
    kafka::v1::*,
};

const DAY_MS: u64 = 86_400_000;

fn run(h: &mut Harness, op: Op) -> Result<outcome::Result, Reason> {
    match h.outcome(op).result.expect("it has a result") {
        outcome::Result::Refusal(refusal) => Err(refusal.reason()),
        result => Ok(result),
    }
}

fn refusal(h: &mut Harness, op: Op) -> Option<Reason> {
    run(h, op).err()
}

#[track_caller]
fn ok(h: &mut Harness, op: Op) {
    assert_eq!(refusal(h, op), None);
}

fn wait(h: &mut Harness, ms: u64) {
    h.now_ms += ms;
    ok(h, Op::AdvanceTime(AdvanceTime {}));
}

fn create(name: &str, partitions: u32) -> Op {
    Op::CreateTopic(CreateTopicRequest { name: name.into(), partitions, ..Default::default() })
}

fn delete(name: &str) -> Op {
    Op::DeleteTopic(DeleteTopicRequest { name: name.into(), ..Default::default() })
}

fn batch(topic: &str, partition: u32, count: usize) -> ProduceRequest {
    let events = vec![Event::default(); count];
    ProduceRequest { topic: topic.into(), partition, events, ..Default::default() }
}

/// The base offset, and whether the batch was a duplicate.
fn produce(h: &mut Harness, request: ProduceRequest) -> Result<(u64, bool), Reason> {
    let outcome::Result::Produce(done) = run(h, Op::Produce(request))? else { panic!("no batch") };
    Ok((done.base_offset, done.duplicate))
}

/// Sends two records to the topic `t`.
fn send(h: &mut Harness, from: (u64, u32), first_sequence: u32) -> Result<(u64, bool), Reason> {
    let sequence = Some(ProducerSequence { producer_id: from.0, epoch: from.1, first_sequence });
    produce(h, ProduceRequest { sequence, ..batch("t", 0, 2) })
}

fn new_producer(h: &mut Harness) -> u64 {
    match run(h, Op::InitProducer(InitProducerRequest {})) {
        Ok(outcome::Result::InitProducer(done)) => done.producer_id,
        other => panic!("no producer: {other:?}"),
    }
}

fn append(stream: &str) -> Op {
    let events = vec![Event { r#type: "Native".into(), ..Event::default() }];
    Op::Append(AppendRequest { stream: stream.into(), events, ..Default::default() })
}

fn bounds(h: &Harness, topic: &str, index: u32) -> (u64, u64) {
    let partition = h.view().partition(topic, index).expect("it exists");
    (partition.start, partition.end)
}

fn save(h: &mut Harness, over: u64, generation: u32, members: &[&str]) -> Result<u64, Reason> {
    let member = |id: &&str| Member { member_id: (*id).into(), ..Member::default() };
    let members = members.iter().map(member).collect();
    let group = Group { name: "g".into(), generation, members, assigned: true, ..Group::default() };
    let request =
        SaveGroupRequest { group: Some(group), expected_revision: over, ..Default::default() };
    let outcome::Result::SaveKafkaGroup(done) = run(h, Op::SaveKafkaGroup(request))? else {
        panic!("no group")
    };
    Ok(done.revision)
}

fn commit(group: &str, by: Option<(u32, &str)>, at: &[(&str, u32)]) -> Op {
    let offset = |&(topic, partition): &(&str, u32)| Offset {
        topic: topic.into(),
        partition,
        offset: 7,
        ..Offset::default()
    };
    Op::CommitOffsets(CommitOffsetsRequest {
        group: group.into(),
        generation: by.map(|by| by.0),
        member_id: by.unwrap_or_default().1.into(),
        offsets: at.iter().map(offset).collect(),
        ..Default::default()
    })
}

fn committed(h: &Harness) -> Vec<String> {
    let offsets = h.view().committed_offsets("g").expect("it is read");
    offsets.iter().map(|offset| format!("{}{}", offset.topic, offset.partition)).collect()
}

fn rows_of(h: &Harness, tables: &[Table]) -> Map {
    let mut rows = h.state();
    rows.retain(|key, _| tables.iter().any(|table| key[0] == *table as u8));
    rows
}

#[test]
fn a_stream_is_a_topic_and_a_new_topic_starts_at_offset_zero() {
    let mut h = Harness::new();
    assert_eq!(produce(&mut h, batch("t", 0, 1)), Err(Reason::TopicNotFound));
    ok(&mut h, append("t"));
    assert_eq!(refusal(&mut h, create("t", 3)), Some(Reason::TopicExists));
    assert_eq!(produce(&mut h, batch("t", 0, 2)), Ok((1, false)));
    assert_eq!(produce(&mut h, batch("t", 1, 1)), Err(Reason::TopicNotFound));
    ok(&mut h, delete("t"));
    assert_eq!(refusal(&mut h, delete("t")), Some(Reason::TopicNotFound));
    ok(&mut h, create("t", 1));
    assert_eq!(produce(&mut h, batch("t", 0, 2)), Ok((0, false)));
    let events = h.view().events("t", 0, 9, 1 << 20).unwrap();
    assert!(
        events
            .iter()
            .map(|event| (event.version, &*event.r#type))
            .eq([(4, "Record"), (5, "Record")])
    );
    ok(&mut h, append("u:1"));
    assert_eq!(refusal(&mut h, create("u", 2)), Some(Reason::TopicExists));
    for op in [append("a"), append("other/b"), create("v", 2), append("v:1")] {
        ok(&mut h, op);
    }
    let (topics, is_cut) = h.view().all_topics("").unwrap();
    let topics = topics.iter().map(|listed| (&*listed.topic.name, listed.topic.bases.len()));
    assert!(topics.eq([("a", 1), ("t", 1), ("v", 2)]) && !is_cut);
    assert_eq!([bounds(&h, "v", 0), bounds(&h, "v", 1)], [(0, 0), (0, 1)]);
}

#[test]
fn limits_and_deletions_move_the_start_of_a_partition() {
    let mut h = Harness::new();
    ok(&mut h, create("t", 2));
    let limits = Some(StreamLimits { max_count: Some(5), ..Default::default() });
    ok(
        &mut h,
        Op::AlterTopic(AlterTopicRequest { name: "t".into(), limits, ..Default::default() }),
    );
    produce(&mut h, batch("t", 1, 8)).unwrap();
    assert_eq!(bounds(&h, "t", 1), (3, 8));
    let trim = |before_offset| {
        Op::DeleteRecords(DeleteRecordsRequest { topic: "t".into(), partition: 1, before_offset })
    };
    assert_eq!(refusal(&mut h, trim(Some(9))), Some(Reason::FutureRevision));
    for (before, start) in [(Some(1), 3), (Some(6), 6), (None, 8)] {
        ok(&mut h, trim(before));
        assert_eq!(bounds(&h, "t", 1), (start, 8));
    }
    ok(&mut h, delete("t"));
    ok(&mut h, create("t", 2));
    let topics = h.view().topics(&["t".into()]).unwrap();
    assert_eq!(topics[0].as_ref().unwrap().limits, StreamLimits::default());
}

#[test]
fn the_largest_batch_is_one_entry_with_few_rows_and_a_bad_record_refuses_all() {
    let mut h = Harness::new();
    ok(&mut h, create("t", 1));
    let mut bad = batch("t", 0, 3);
    bad.events[2].key = Some(vec![0; 3 << 20].into());
    assert_eq!(produce(&mut h, bad), Err(Reason::TooLarge));
    assert!(crate::validate(&Op::Produce(batch("t", 0, RECORDS_MAX + 1))).is_err());
    assert_eq!(produce(&mut h, batch("t", 0, RECORDS_MAX)), Ok((0, false)));
    assert_eq!(bounds(&h, "t", 0), (0, RECORDS_MAX as u64));
    assert!(h.state().len() < RECORDS_MAX / 32, "{} rows", h.state().len());
}

#[test]
fn a_time_finds_the_first_retained_record_that_is_not_earlier() {
    let mut h = Harness::new();
    ok(&mut h, create("t", 1));
    for times in [&[10, 30][..], &[20], &[90, 40], &[50, 60]] {
        let at = |&seconds: &i64| Event {
            event_time: Some(prost_types::Timestamp { seconds, nanos: 0 }),
            ..Event::default()
        };
        let events = times.iter().map(at).collect();
        produce(&mut h, ProduceRequest { events, ..batch("t", 0, 0) }).unwrap();
    }
    let find = |h: &Harness, seconds: i64| {
        let partition = h.view().partition("t", 0).unwrap();
        let found = h.view().offset_since(&partition, seconds * 1_000).unwrap();
        found.map(|(offset, ms)| (offset, ms / 1_000))
    };
    let expected = [Some((0, 10)), Some((1, 30)), Some((1, 30)), Some((3, 90)), None];
    assert_eq!([0, 20, 30, 55, 91].map(|seconds| find(&h, seconds)), expected);
    let trim = DeleteRecordsRequest { topic: "t".into(), partition: 0, before_offset: Some(4) };
    ok(&mut h, Op::DeleteRecords(trim));
    assert_eq!([0, 55, 61].map(|seconds| find(&h, seconds)), [Some((4, 40)), Some((6, 60)), None]);
}

#[test]
fn a_producer_appends_each_batch_once_and_in_order() {
    let mut h = Harness::new();
    ok(&mut h, create("t", 1));
    let id = new_producer(&mut h);
    assert_eq!(send(&mut h, (id, 0), 2), Err(Reason::OutOfSequence));
    for first in (0..12).step_by(2) {
        assert_eq!(send(&mut h, (id, 0), first), Ok((first.into(), false)));
    }
    assert_eq!(send(&mut h, (id, 0), 2), Ok((2, true)));
    for wrong in [0, 11, 14] {
        assert_eq!(send(&mut h, (id, 0), wrong), Err(Reason::OutOfSequence));
    }
    assert_eq!(send(&mut h, (id, 1), 12), Err(Reason::OutOfSequence));
    assert_eq!(send(&mut h, (id, 1), 0), Ok((12, false)));
    assert_eq!(send(&mut h, (id, 0), 12), Err(Reason::ProducerFenced));
    ok(&mut h, delete("t"));
    ok(&mut h, create("t", 1));
    assert_eq!(send(&mut h, (id, 1), 4), Err(Reason::UnknownProducer));
    assert_eq!(send(&mut h, (id, 1), 0), Ok((0, false)));
}

#[test]
fn a_producer_continues_its_sequence_in_a_topic_that_was_created_again() {
    let mut h = Harness::new();
    let ids = [new_producer(&mut h), new_producer(&mut h)];
    ok(&mut h, create("t", 1));
    for id in ids {
        assert_eq!(send(&mut h, (id, 0), 0), Ok((0, false)));
        ok(&mut h, delete("t"));
        ok(&mut h, create("t", 1));
    }
    assert_eq!(send(&mut h, (ids[0], 1), 2), Err(Reason::UnknownProducer));
    assert_eq!(send(&mut h, (ids[0], 0), 2), Ok((0, false)));
    assert_eq!(send(&mut h, (ids[0], 0), 2), Ok((0, true)));
    assert_eq!(send(&mut h, (ids[1], 0), 2), Ok((2, false)));
    for (partitions, first) in [(3, 4), (1, 6)] {
        ok(&mut h, delete("t"));
        ok(&mut h, create("t", partitions));
        assert_eq!(send(&mut h, (ids[0], 0), first), Ok((0, false)));
    }
}

#[test]
fn idle_producers_are_forgotten_after_a_day_or_if_there_are_too_many() {
    let mut h = Harness::new();
    ok(&mut h, create("t", 1));
    let ids: [u64; 9] = core::array::from_fn(|_| new_producer(&mut h));
    for id in ids {
        send(&mut h, (id, 0), 0).unwrap();
    }
    assert_eq!(send(&mut h, (ids[0], 0), 2), Err(Reason::UnknownProducer));
    wait(&mut h, DAY_MS);
    send(&mut h, (ids[1], 0), 2).unwrap();
    wait(&mut h, DAY_MS / 2);
    assert_eq!(send(&mut h, (ids[2], 0), 2), Err(Reason::UnknownProducer));
    assert_eq!(send(&mut h, (ids[1], 0), 2), Ok((18, true)));
    wait(&mut h, DAY_MS);
    assert_eq!(rows_of(&h, &[Table::KafkaProducer, Table::KafkaProducerQueue]), Map::new());
}

#[test]
fn only_the_stored_generation_commits_and_only_the_last_coordinator_saves() {
    let mut h = Harness::new();
    ok(&mut h, create("t", 2));
    let first = save(&mut h, 0, 1, &["a", "b"]).unwrap();
    let second = save(&mut h, first, 2, &["a"]).unwrap();
    assert_eq!(save(&mut h, first, 3, &["b"]), Err(Reason::WrongGeneration));
    assert_eq!(save(&mut h, second, 1, &["b"]), Err(Reason::WrongGeneration));
    for (by, reason) in [
        (Some((1, "a")), Reason::WrongGeneration),
        (Some((2, "b")), Reason::UnknownMember),
        (None, Reason::UnknownMember),
    ] {
        assert_eq!(refusal(&mut h, commit("g", by, &[("t", 0)])), Some(reason));
    }
    let done = run(&mut h, commit("g", Some((2, "a")), &[("t", 2), ("t", 1), ("u", 0)]));
    let expected = CommitOffsetsResponse { unknown: vec![0, 2] };
    assert_eq!(done, Ok(outcome::Result::CommitOffsets(expected)));
    assert_eq!(committed(&h), ["t1"]);
    let deletion =
        Op::DeleteKafkaGroup(DeleteGroupRequest { name: "g".into(), ..Default::default() });
    assert_eq!(refusal(&mut h, deletion.clone()), Some(Reason::GroupNotEmpty));
    save(&mut h, second, 3, &[]).unwrap();
    ok(&mut h, deletion);
    let tables = [Table::KafkaGroup, Table::KafkaOffsets, Table::KafkaGroupTopic, Table::Timer];
    assert_eq!(rows_of(&h, &tables), Map::new());
}

#[test]
fn offsets_are_deleted_only_if_the_checked_members_are_still_those_of_the_group() {
    let mut h = Harness::new();
    let deletion = |expected_revision, partition| {
        let partitions = vec![TopicPartition { topic: "t".into(), partition }];
        let request = DeleteOffsetsRequest { partitions, expected_revision, ..Default::default() };
        Op::DeleteOffsets(DeleteOffsetsRequest { group: "g".into(), ..request })
    };
    ok(&mut h, create("t", 2));
    assert_eq!(refusal(&mut h, deletion(0, 0)), Some(Reason::GroupNotFound));
    let first = save(&mut h, 0, 1, &["a"]).unwrap();
    ok(&mut h, commit("g", Some((1, "a")), &[("t", 0), ("t", 1)]));
    let second = save(&mut h, first, 2, &["a", "b"]).unwrap();
    assert_eq!(refusal(&mut h, deletion(first, 0)), Some(Reason::WrongGeneration));
    ok(&mut h, deletion(second, 0));
    assert_eq!(committed(&h), ["t1"]);
    save(&mut h, second, 3, &[]).unwrap();
    ok(&mut h, deletion(first, 1));
    assert_eq!(rows_of(&h, &[Table::KafkaOffsets, Table::KafkaGroupTopic]), Map::new());
}

#[test]
fn offsets_end_with_their_topic_or_after_seven_days_without_members_and_commits() {
    let mut h = Harness::new();
    let all = [("native", 0), ("t", 0), ("u", 0)];
    for op in [append("native"), create("t", 1), create("u", 1), commit("g", None, &all)] {
        ok(&mut h, op);
    }
    let deletion = DeleteStreamRequest { stream: "native".into(), ..Default::default() };
    for op in [delete("t"), create("t", 1), Op::DeleteStream(deletion), create("native", 1)] {
        ok(&mut h, op);
    }
    wait(&mut h, 6 * DAY_MS);
    ok(&mut h, commit("g", None, &[("u", 0)]));
    wait(&mut h, 6 * DAY_MS);
    let (_, revision) = h.view().kafka_group("g").unwrap().unwrap();
    let revision = save(&mut h, revision, 1, &["a"]).unwrap();
    wait(&mut h, 30 * DAY_MS);
    save(&mut h, revision, 2, &[]).unwrap();
    wait(&mut h, 7 * DAY_MS - 1);
    assert_eq!(committed(&h), ["u0"]);
    wait(&mut h, 10);
    assert_eq!((committed(&h), h.view().kafka_group("g").unwrap()), (vec![], None));
}

pub(super) fn enforce(h: &mut Harness) {
    let secret = Some(auth::Secret { sha256: vec![1; 32].into(), scram: None });
    ok(h, Op::InitAuth(auth::InitRequest { secret, ttl: None, mode: auth::Mode::Enforce.into() }));
}

#[test]
fn a_partition_needs_the_grant_on_its_stream_and_a_denial_hides_whether_it_exists() {
    let mut h = Harness::new();
    enforce(&mut h);
    let stream = |access, name: &'static str| Grant::exact(access, Kind::Stream, name);
    let group = Grant::exact(Access::Write, Kind::Group, "g");
    let grants = vec![
        stream(Access::Write, "t:0"),
        stream(Access::Read, "t:1"),
        stream(Access::Write, "own"),
        group,
    ];
    let (name, roles) = ("app".to_owned(), vec!["app".to_owned()]);
    let role = auth::CreateRoleRequest { name: name.clone(), grants, ..Default::default() };
    let user = auth::CreateUserRequest { name, roles, ..Default::default() };
    for op in [Op::CreateRole(role), Op::CreateUser(user), create("t", 2), create("secret", 2)] {
        ok(&mut h, op);
    }
    let rights = std::sync::Arc::new(h.view().rights_of_user("app").unwrap());
    h.actor = Some(rights.actor());
    let limits = Some(StreamLimits { max_count: Some(1), ..Default::default() });
    let limited =
        CreateTopicRequest { name: "own".into(), partitions: 1, limits, ..Default::default() };
    for op in [
        Op::Produce(batch("t", 1, 1)),
        Op::Produce(batch("secret", 0, 1)),
        Op::Produce(batch("missing", 0, 1)),
        Op::CreateTopic(limited),
        create("own", 2),
        delete("t"),
        commit("g", None, &[("t", 0)]),
        commit("other", None, &[("t", 1)]),
    ] {
        assert_eq!(refusal(&mut h, op.clone()), Some(Reason::PermissionDenied), "{op:?}");
    }
    for op in [Op::Produce(batch("t", 0, 1)), create("own", 1), commit("g", None, &[("t", 1)])] {
        ok(&mut h, op);
    }
    let view = h.view().for_viewer(rights);
    assert_eq!([0, 1].map(|index| view.partition("t", index).decided().is_ok()), [false, true]);
    assert!(
        view.all_topics("").unwrap().0.iter().map(|listed| &*listed.topic.name).eq(["own", "t"])
    );
    let hidden = view.topics(&["secret".into(), "missing".into()]).unwrap();
    assert!(
        hidden.into_iter().all(|result| result.unwrap_err().reason() == Reason::PermissionDenied)
    );
}

#[test]
fn topics_groups_and_offsets_count_towards_the_quota_and_deletions_are_audited() {
    let mut h = Harness::new();
    ok(&mut h, create("shop/t", 1));
    ok(&mut h, commit("shop/g", None, &[("shop/t", 0)]));
    enforce(&mut h);
    let quotas = Some(auth::Quotas { bytes: Some(1), ..Default::default() });
    let namespace =
        auth::CreateNamespaceRequest { name: "shop".into(), quotas, ..Default::default() };
    ok(&mut h, Op::CreateNamespace(namespace));
    let growths = [
        create("shop/u", 1),
        Op::Produce(batch("shop/t", 0, 1)),
        commit("shop/h", None, &[("shop/t", 0)]),
    ];
    for op in growths {
        assert_eq!(refusal(&mut h, op), Some(Reason::QuotaExceeded));
    }
    ok(&mut h, commit("shop/g", None, &[("shop/t", 0)]));
    ok(&mut h, delete("shop/t"));
    let name = "shop/g".into();
    ok(&mut h, Op::DeleteKafkaGroup(DeleteGroupRequest { name, ..Default::default() }));
    let usage = h.view().namespaces(&Default::default()).unwrap().namespaces[0].usage;
    assert_eq!(usage.unwrap().bytes, 0);
    let audit = h.view().events(quorate_proto::AUDIT_STREAM, 3, 9, 1 << 20).unwrap();
    assert!(audit.iter().map(|event| &*event.r#type).eq(["DeleteTopic", "DeleteKafkaGroup"]));
}

#[test]
fn no_topic_is_created_while_its_name_is_erased() {
    let mut h = Harness::new();
    let erasure = EraseStreamRequest { stream: "t".into(), ..Default::default() };
    for op in [append("t"), delete("t"), Op::EraseStream(erasure)] {
        ok(&mut h, op);
    }
    assert_eq!(refusal(&mut h, create("t", 1)), Some(Reason::ErasureRunning));
    (0..100).for_each(|_| wait(&mut h, 100));
    ok(&mut h, create("t", 1));
}

#[test]
fn an_erased_partition_starts_again_and_an_erased_topic_leaves_no_row() {
    let mut h = Harness::new();
    for op in [create("t", 2), create("gone", 1), append("t:1"), append("gone")] {
        ok(&mut h, op);
    }
    ok(&mut h, delete("t"));
    for op in [create("t", 2), append("t:1"), commit("g", None, &[("t", 0), ("t", 1), ("gone", 0)])]
    {
        ok(&mut h, op);
    }
    for stream in ["t:1", "gone"].map(str::to_owned) {
        let deletion = DeleteStreamRequest { stream: stream.clone(), ..Default::default() };
        ok(&mut h, Op::DeleteStream(deletion));
        let erasure = EraseStreamRequest { stream, ..Default::default() };
        ok(&mut h, Op::EraseStream(erasure));
    }
    (0..100).for_each(|_| wait(&mut h, 100));
    assert_eq!(committed(&h), ["t0"]);
    assert_eq!(produce(&mut h, batch("t", 1, 1)), Ok((0, false)));
    assert_eq!(bounds(&h, "t", 1), (0, 1));
    let has_name = |bytes: &[u8]| bytes.windows(4).any(|window| window == b"gone");
    assert!(!h.state().iter().any(|(key, value)| has_name(key) || has_name(value)));
}

//! Topics that grow, and the limits of records, topics and offsets.

use super::*;
use crate::{PARTITIONS_MAX, kafka::search::BLOCKS_MAX};
use quorate_proto::{
    event::v1::Header,
    group::v1::{self as native, Strategy},
};

fn grow(name: &str, partitions: u32) -> Op {
    let request = CreatePartitionsRequest { name: name.into(), partitions, ..Default::default() };
    Op::CreatePartitions(request)
}

fn limited(name: &str, limits: StreamLimits) -> Op {
    let limits = Some(limits);
    let request =
        CreateTopicRequest { name: name.into(), partitions: 1, limits, ..Default::default() };
    Op::CreateTopic(request)
}

fn record(key: usize, data: usize, (headers, header): (usize, usize)) -> ProduceRequest {
    let bytes = |count| Some(vec![0; count].into());
    let headers = vec![Header { name: "h".into(), value: bytes(header) }; headers];
    let events = vec![Event { key: bytes(key), data: bytes(data), headers, ..Event::default() }];
    ProduceRequest { events, ..batch("t", 0, 0) }
}

#[test]
fn a_topic_that_grows_keeps_its_records_offsets_producers_and_id_and_copies_its_limits() {
    let mut h = Harness::new();
    ok(&mut h, limited("t", StreamLimits { max_count: Some(4), ..Default::default() }));
    let producer = (new_producer(&mut h), 0);
    assert_eq!(send(&mut h, producer, 0), Ok((0, false)));
    ok(&mut h, commit("g", None, &[("t", 0)]));
    let id = |h: &Harness| h.view().topics(&["t".into()]).unwrap().remove(0).unwrap().id;
    let before = id(&h);
    for count in [2, 3] {
        ok(&mut h, grow("t", count));
    }
    assert_eq!(refusal(&mut h, grow("t", 3)), Some(Reason::InvalidArgument));
    assert_eq!((id(&h), committed(&h)), (before, vec!["t0".to_owned()]));
    assert_eq!([0, 2].map(|first| send(&mut h, producer, first)), [Ok((0, true)), Ok((2, false))]);
    assert_eq!(produce(&mut h, batch("t", 2, 9)), Ok((0, false)));
    assert_eq!([0, 1, 2].map(|index| bounds(&h, "t", index)), [(0, 4), (0, 0), (5, 9)]);
    ok(&mut h, delete("t"));
    assert!(["t", "t:2"].iter().all(|name| !h.view().stream_bounds(name).unwrap().exists));
}

#[test]
fn a_topic_takes_over_no_stream_and_the_erasure_of_its_first_keeps_the_others() {
    let mut h = Harness::new();
    for op in [append("t"), append("t:2"), grow("t", 2), append("t:1")] {
        ok(&mut h, op);
    }
    assert_eq!(refusal(&mut h, grow("t", 3)), Some(Reason::TopicExists));
    ok(&mut h, commit("g", None, &[("t", 0), ("t", 1)]));
    ok(&mut h, Op::DeleteStream(DeleteStreamRequest { stream: "t".into(), ..Default::default() }));
    ok(&mut h, Op::EraseStream(EraseStreamRequest { stream: "t".into(), ..Default::default() }));
    assert_eq!(refusal(&mut h, grow("t", 3)), Some(Reason::ErasureRunning));
    (0..100).for_each(|_| wait(&mut h, 100));
    assert_eq!(committed(&h), ["t1"]);
    assert_eq!([0, 1].map(|index| bounds(&h, "t", index)), [(0, 0), (0, 1)]);
}

#[test]
fn a_grant_on_the_only_partition_still_covers_it_and_no_other() {
    let mut h = Harness::new();
    enforce(&mut h);
    let grants = vec![Grant::exact(Access::Admin, Kind::Stream, "t")];
    let (name, roles) = ("app".to_owned(), vec!["app".to_owned()]);
    let role = auth::CreateRoleRequest { name: name.clone(), grants, ..Default::default() };
    let user = auth::CreateUserRequest { name, roles, ..Default::default() };
    for op in [Op::CreateRole(role), Op::CreateUser(user), create("t", 1)] {
        ok(&mut h, op);
    }
    let app = Some(h.view().rights_of_user("app").unwrap().actor());
    let administrator = core::mem::replace(&mut h.actor, app);
    assert_eq!(refusal(&mut h, grow("t", 2)), Some(Reason::PermissionDenied));
    h.actor = administrator;
    ok(&mut h, grow("t", 2));
    h.actor = app;
    let results = [0, 1].map(|index| produce(&mut h, batch("t", index, 1)));
    assert_eq!(results, [Ok((0, false)), Err(Reason::PermissionDenied)]);
    let [grown, other] = ["t", "u"].map(|name| h.refused(delete(name)).message);
    assert!(grown.contains(r#"grant admin stream "t:" --prefix: add"#), "{grown}");
    assert!(other.contains(r#"stream "u": add"#) && other.ends_with(r#""u:" --prefix"#), "{other}");
}

#[test]
fn an_append_that_no_consumer_of_the_topic_would_see_is_refused_with_the_names_to_use() {
    let mut h = Harness::new();
    for op in [create("t", 3), create("u", 1), grow("u", 2), append("t:0"), append("u")] {
        ok(&mut h, op);
    }
    let (of_t, of_u) = (r#""t:0" to "t:2""#, r#""u", or "u:1" to "u:1""#);
    for (stream, names) in [("t", of_t), ("t:3", of_t), ("t:01", of_t), ("u:0", of_u)] {
        let refused = h.refused(append(stream));
        assert!(refused.message.ends_with(names), "{refused:?}");
    }
}

#[test]
fn a_deletion_by_id_spares_a_later_topic_of_that_name() {
    let mut h = Harness::new();
    let created = |h: &mut Harness| {
        ok(h, create("t", 1));
        let id = h.view().topics(&["t".into()]).unwrap().remove(0).unwrap().id.to_vec().into();
        Op::DeleteTopic(DeleteTopicRequest { name: "t".into(), id, ..Default::default() })
    };
    let deletion = created(&mut h);
    ok(&mut h, deletion.clone());
    created(&mut h);
    assert_eq!(refusal(&mut h, deletion), Some(Reason::TopicNotFound));
}

#[test]
fn a_record_is_limited_only_as_a_whole_and_large_batches_and_topics_are_accepted() {
    let mut h = Harness::new();
    ok(&mut h, create("t", 1));
    let mut large = record(0, 1 << 20, (0, 0));
    large.events = vec![large.events[0].clone(); 12];
    let parts =
        [(20_000, 0, (0, 0)), (0, 1_500_000, (0, 0)), (0, 0, (1, 75_000)), (0, 0, (300, 0))];
    let batches = parts.map(|(key, data, headers)| record(key, data, headers));
    let mut ops = Vec::from(batches.map(Op::Produce));
    ops.extend([Op::Produce(large), create("wide", PARTITIONS_MAX)]);
    ops.into_iter().for_each(|op| ok(&mut h, op));
    assert_eq!(produce(&mut h, record(1 << 20, 1 << 20, (1, 1 << 20))), Err(Reason::TooLarge));
    for index in 0..PARTITIONS_MAX {
        produce(&mut h, batch("wide", index, 1)).unwrap();
    }
    ok(&mut h, delete("wide"));
}

#[test]
fn a_long_key_orders_a_group_and_compacts_and_is_in_no_key_of_a_row() {
    let mut h = Harness::new();
    let lag = Some(prost_types::Duration { seconds: 1, nanos: 0 });
    let limits = StreamLimits { compact: Some(true), compaction_lag: lag, ..Default::default() };
    ok(&mut h, limited("t", limits));
    let (name, stream, strategy) = ("g".into(), "t".into(), Strategy::OrderedByKey.into());
    ok(
        &mut h,
        Op::CreateGroup(native::Group { name, stream, strategy, ..Default::default() }.into()),
    );
    for key in [100_000, 100_000, 100_001] {
        produce(&mut h, record(key, 1, (0, 0))).unwrap();
    }
    let fetch =
        native::FetchRequest { group: "g".into(), consumer: "c".into(), ..Default::default() };
    let Ok(outcome::Result::Fetch(fetched)) = run(&mut h, Op::Fetch(fetch)) else {
        panic!("refused")
    };
    assert!(fetched.deliveries.iter().map(|delivery| delivery.position).eq([1, 3]));
    assert!(h.state().keys().all(|key| key.len() < 1_000));
    (0..50).for_each(|_| wait(&mut h, 100));
    let kept = h.view().events("t", 0, 9, 1 << 20).unwrap();
    assert!(kept.iter().map(|event| event.version).eq([2, 3]));
}

#[test]
fn a_topic_keeps_the_offsets_of_many_groups_and_long_metadata() {
    let mut h = Harness::new();
    ok(&mut h, create("t", 20));
    let offset = |partition| Offset {
        topic: "t".into(),
        partition,
        metadata: "m".repeat(4_096),
        ..Offset::default()
    };
    let offsets = (0..20).map(offset).collect();
    let long = CommitOffsetsRequest { group: "0".into(), offsets, ..Default::default() };
    let ops = [Op::CommitOffsets(long), commit("last", None, &[("t", 0)])];
    (0..1_000).for_each(|group| ok(&mut h, commit(&group.to_string(), None, &[("t", 0)])));
    assert_eq!(ops.map(|op| refusal(&mut h, op)), [None; 2]);
}

/// A commit with 4 KiB of metadata in each of the first partitions of the topic `t`.
fn long_commit(group: &str, partitions: u32) -> Op {
    let first = Offset { topic: "t".into(), metadata: "m".repeat(4_096), ..Offset::default() };
    let offsets = (0..partitions).map(|partition| Offset { partition, ..first.clone() }).collect();
    Op::CommitOffsets(CommitOffsetsRequest { group: group.into(), offsets, ..Default::default() })
}

#[test]
fn a_commit_reads_no_offsets_of_other_groups_and_those_of_a_topic_are_bounded() {
    let mut h = Harness::new();
    ok(&mut h, create("t", 15));
    (0..4).for_each(|group| ok(&mut h, long_commit(&format!("old{group}"), 15)));
    ok(&mut h, grow("t", 500));
    let read_by = |h: &mut Harness, op| {
        let before = h.store.read().bytes;
        ok(h, op);
        h.store.read().bytes - before
    };
    assert!(read_by(&mut h, commit("first", None, &[("t", 0)])) < 32 << 10);
    (0..31).for_each(|group| ok(&mut h, long_commit(&group.to_string(), 500)));
    for op in [commit("a/guest", None, &[("t", 0)]), long_commit("first", 1)] {
        assert!(read_by(&mut h, op) < 32 << 10);
    }
    assert_eq!(refusal(&mut h, long_commit("last", 500)), Some(Reason::TooLarge));
    ok(&mut h, long_commit("old0", 15));
    ok(&mut h, Op::DeleteKafkaGroup(DeleteGroupRequest { name: "0".into(), ..Default::default() }));
    ok(&mut h, long_commit("last", 500));
    h.view().recount().unwrap();
    ok(&mut h, delete("t"));
    assert_eq!(rows_of(&h, &[Table::KafkaTopicTotals, Table::KafkaGroupTopic]), Map::new());
}

#[test]
fn a_search_for_ids_reads_few_blocks_and_still_finds_each_topic() {
    let mut h = Harness::new();
    let names = Vec::from_iter((0..40).map(|number| format!("s{number}")));
    names.iter().for_each(|name| ok(&mut h, append(name)));
    let topics = h.view().topics(&names).unwrap();
    let ids = Vec::from_iter(topics.into_iter().map(|topic| topic.unwrap().id));
    // A block is read for the first half of an id, so a wrong hash shows which ones were read.
    let forged = ids.iter().map(|id| (u128::from_be_bytes(*id) ^ 1).to_be_bytes());
    assert_eq!(h.view().find_topic_ids("", forged.collect()).unwrap().len(), BLOCKS_MAX);
    let found = h.view().find_topic_ids("", ids.iter().copied().collect()).unwrap();
    assert!(ids.iter().map(|id| &found[id]).eq(&names));
}

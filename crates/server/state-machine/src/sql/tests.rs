//! Tests of the catalog, the roster and commits. Those with a real owner are in `quorate-persistent-query`.

mod views;

use prost::Message as _;

use super::roster::{Assignment, Roster};
use crate::{core::Table, testing::Harness};
use quorate_proto::{
    command::v1::{
        AdvanceTime, AssignQueries, CatalogChanged, CommitQuery, CreateDefinition,
        CreateDefinitions, DropDefinition, ExpireSessions, ExpiredSession, PauseQuery,
        QueryStreams, Reason, ResumeQuery, StateChange, command::Op,
    },
    event::v1::{AppendRequest, DeleteStreamRequest, EraseStreamRequest, Event},
    sql::v1::{
        Definition, ListDefinitionsRequest, ListQueriesRequest, ObjectKind, Progress, QueryState,
    },
};
use quorate_types::{NodeId, SessionId};

fn define(kind: ObjectKind, name: &str, uses: &[(&str, u64)]) -> CreateDefinition {
    let (uses, used_ids) = uses.iter().map(|(name, id)| ((*name).to_owned(), *id)).unzip();
    let definition =
        Definition { name: name.into(), kind: kind.into(), uses, ..Default::default() };
    CreateDefinition { definition: Some(definition), used_ids, ..Default::default() }
}

fn view(name: &str, uses: &[(&str, u64)]) -> Op {
    Op::CreateDefinition(define(ObjectKind::View, name, uses))
}

/// A query from the streams with a prefix to the stream with its name.
fn query(prefix: &str, name: &str) -> Op {
    let streams = Some(QueryStreams {
        input_prefixes: vec![prefix.into()],
        output: name.into(),
        late: format!("late-{name}"),
        ..Default::default()
    });
    Op::CreateDefinition(CreateDefinition { streams, ..define(ObjectKind::Query, name, &[]) })
}

fn remove(kind: ObjectKind, name: &str) -> Op {
    Op::DropDefinition(DropDefinition {
        name: name.into(),
        kind: kind.into(),
        ..Default::default()
    })
}

/// Returns the entry's index, which is the id of what it creates.
fn change(h: &mut Harness, op: Op) -> u64 {
    assert_eq!(h.outcome(op), CatalogChanged { changed: true, replaced: false }.into());
    h.index().value()
}

/// Starts a node, and returns its session.
fn offer(h: &mut Harness, node_id: u64) -> u64 {
    h.apply(Op::AssignQueries(AssignQueries { node_id, session_id: 0, ..Default::default() }));
    h.index().value()
}

fn assignments(h: &Harness) -> Vec<Assignment> {
    Roster::load(h.store.as_ref()).unwrap().queries
}

fn with_query() -> Harness {
    let mut h = Harness::new();
    change(&mut h, query("in", "q"));
    offer(&mut h, 1);
    h
}

/// The next command of the owner, with `text` as a key of its state and as the type of an event.
fn part(h: &Harness, text: &str) -> CommitQuery {
    let Assignment { id, epoch, .. } = assignments(h)[0];
    let event = (!text.is_empty()).then(|| Event { r#type: text.into(), ..Event::default() });
    let row = StateChange { key: text.to_owned().into(), value: Some("value".into()) };
    CommitQuery {
        query_id: id,
        epoch,
        sequence: h.view().owned_query(id, epoch).unwrap().unwrap().sequence,
        state_changes: Vec::from_iter((!text.is_empty()).then_some(row)),
        events: event.into_iter().collect(),
        ..CommitQuery::default()
    }
}

fn last(h: &Harness, text: &str) -> Op {
    Op::CommitQuery(CommitQuery { progress: Some(Progress::default()), ..part(h, text) })
}

/// The keys of the state, and the output.
fn committed(h: &Harness) -> [String; 2] {
    let view = h.view();
    let keys = view.query_state_rows(1, b"", &[255], false).map(|row| row.unwrap().0);
    let events = view.events("q", 0, usize::MAX, usize::MAX).unwrap();
    [
        keys.map(|key| String::from_utf8_lossy(&key).into_owned()).collect(),
        events.into_iter().map(|event| event.r#type).collect(),
    ]
}

/// Lets the timers of one entry fire, and counts the rows of state and staged parts that are left.
fn sweep(h: &mut Harness) -> usize {
    h.now_ms += 10;
    h.apply(Op::AdvanceTime(AdvanceTime {}));
    let chunks = [Table::QueryState as u8, Table::QueryOutput as u8];
    h.state().keys().filter(|key| chunks.contains(&key[0])).count()
}

#[test]
fn a_definition_never_outlives_what_it_was_checked_against() {
    let mut h = Harness::new();
    let old = change(&mut h, view("a", &[]));
    change(&mut h, view("b", &[("a", old)]));
    let refusal = h.refused(remove(ObjectKind::View, "a"));
    assert_eq!((refusal.reason(), &*refusal.metadata["used_by"]), (Reason::DefinitionInUse, "b"));
    assert!(h.refused(remove(ObjectKind::Source, "b")).message.contains("DROP VIEW"));
    change(&mut h, remove(ObjectKind::View, "b"));
    change(&mut h, remove(ObjectKind::View, "a"));
    assert!(h.state().is_empty());
    change(&mut h, view("a", &[]));
    assert_eq!(h.refused(view("b", &[("a", old)])).reason(), Reason::CatalogChanged);
}

#[test]
fn a_name_is_created_once_and_a_retry_gets_the_first_answer() {
    let mut h = Harness::new();
    let request_id = "6f1d7b1e-0000-4000-8000-000000000001".into();
    let create = CreateDefinition { request_id, ..define(ObjectKind::View, "a", &[]) };
    change(&mut h, Op::CreateDefinition(create.clone()));
    change(&mut h, Op::CreateDefinition(create));
    assert_eq!(h.refused(view("a", &[])).reason(), Reason::DefinitionExists);
    let [same, other] = [ObjectKind::View, ObjectKind::Source].map(|kind| {
        Op::CreateDefinition(CreateDefinition { if_not_exists: true, ..define(kind, "a", &[]) })
    });
    assert_eq!(h.outcome(same), CatalogChanged::default().into());
    assert_eq!(h.refused(other).reason(), Reason::DefinitionExists);
}

#[test]
fn a_definition_is_replaced_only_together_with_its_current_readers() {
    let mut h = Harness::new();
    let a = change(&mut h, view("a", &[]));
    let b = change(&mut h, view("b", &[("a", a)]));
    let replace = |reader_ids: &[u64]| {
        let mut members = vec![define(ObjectKind::View, "a", &[])];
        members[0].definition.get_or_insert_default().sql = "new".into();
        for &id in reader_ids {
            members.push(define(ObjectKind::View, "b", &[("a", a)]));
            members[1].definition.get_or_insert_default().id = id;
        }
        Op::CreateDefinitions(CreateDefinitions { members, or_replace: true, ..Default::default() })
    };
    assert_eq!(h.refused(replace(&[])).reason(), Reason::CatalogChanged);
    assert_eq!(h.refused(replace(&[b + 1])).reason(), Reason::CatalogChanged);
    assert_eq!(h.outcome(replace(&[b])), CatalogChanged { changed: true, replaced: true }.into());
    assert_eq!(h.refused(view("c", &[("b", b)])).reason(), Reason::CatalogChanged);
}

#[test]
fn the_catalog_is_bounded_and_listed_in_pages() {
    let mut h = Harness::new();
    for n in 0..100 {
        change(&mut h, query("in", &format!("q{n:02}")));
    }
    assert_eq!(h.refused(query("in", "more")).metadata["limit"], "100");
    let request = ListQueriesRequest { page_size: 2, page_token: "q07".into(), stale: false };
    let page = h.view().queries(&request).unwrap();
    assert_eq!((&*page.queries[0].name, &*page.next_page_token), ("q08", "q09"));

    let large = |n| {
        let mut create = define(ObjectKind::View, &format!("v{n:02}"), &[]);
        create.definition.as_mut().unwrap().sql = "x".repeat(64 << 10);
        Op::CreateDefinition(create)
    };
    for n in 0..63 {
        change(&mut h, large(n));
    }
    assert_eq!(h.refused(large(63)).reason(), Reason::CatalogFull);
    let kind = ObjectKind::View.into();
    let request = ListDefinitionsRequest { kind, page_token: "v03".into(), ..Default::default() };
    let page = h.view().definitions(&request).unwrap();
    assert_eq!((&*page.definitions[0].name, &*page.next_page_token), ("v04", "v19"));
}

#[test]
fn a_query_cannot_feed_itself_even_through_others() {
    let mut h = Harness::new();
    change(&mut h, query("a", "b"));
    change(&mut h, query("b", "c"));
    for (input, output) in [("x", "x1"), ("late", "x"), ("c", "a1"), ("late-c", "a")] {
        assert!(h.refused(query(input, output)).message.contains("its own output"));
    }
    change(&mut h, query("a", "b2"));
}

#[test]
fn queries_are_spread_evenly_and_only_those_of_a_lost_node_move() {
    let mut h = Harness::new();
    for n in 0..6 {
        change(&mut h, query("in", &format!("q{n}")));
    }
    let nodes = [1, 2, 3].map(|node| (node, offer(&mut h, node)));
    let shares = |h: &Harness| {
        nodes.map(|(node, of)| h.view().query_share(NodeId::new(node), SessionId::new(of)).unwrap())
    };
    let before = shares(&h);
    assert!(before.iter().all(|share| share.queries.len() == 2 && share.assign.is_none()));
    let sessions = vec![ExpiredSession { session_id: nodes[2].1, epoch: 1 }];
    h.apply(Op::ExpireSessions(ExpireSessions { term: 1, sessions }));
    h.apply(Op::AssignQueries(shares(&h)[0].assign.clone().unwrap()));
    assert_eq!(shares(&h).map(|share| share.queries.len()), [3, 3, 0]);
    let mut kept = before[..2].iter().flat_map(|share| &share.queries);
    assert!(kept.all(|query| assignments(&h).contains(query)));
    h.apply(Op::AssignQueries(AssignQueries {
        node_id: 2,
        session_id: nodes[1].1,
        leaves: true,
        ..Default::default()
    }));
    assert_eq!(shares(&h).map(|share| share.queries.len()), [6, 0, 0]);
}

#[test]
fn commands_of_a_former_owner_and_repeated_ones_change_nothing() {
    let mut h = with_query();
    let first = last(&h, "a");
    h.apply(first.clone());
    h.apply(first);
    let (late, epoch) = (last(&h, "b"), assignments(&h)[0].epoch);
    offer(&mut h, 1);
    let before = h.state();
    h.apply(late);
    h.apply(Op::PauseQuery(PauseQuery { name: "q".into(), epoch, ..Default::default() }));
    assert_eq!(h.state(), before);
    assert_eq!(committed(&h), ["a", "a"]);
}

#[test]
fn a_commit_of_several_parts_takes_effect_with_the_last_or_never() {
    let mut h = with_query();
    h.apply(last(&h, "a"));
    h.apply(Op::CommitQuery(part(&h, "lost")));
    offer(&mut h, 1);
    h.apply(Op::CommitQuery(part(&h, "b")));
    assert_eq!(committed(&h), ["a", "a"]);
    h.apply(last(&h, "c"));
    assert_eq!(h.refused(last(&h, "early")).reason(), Reason::InvalidArgument);
    for output in ["ab", "abc"] {
        offer(&mut h, 1);
        h.apply(Op::CommitQuery(part(&h, "")));
        assert_eq!(committed(&h), [output, output]);
    }
    assert_eq!(sweep(&mut h), 3);
}

#[test]
fn a_commit_deletes_rows_of_the_state_and_a_drop_deletes_the_rest_in_the_background() {
    let mut h = with_query();
    for key in ["a", "b", "c"] {
        h.apply(last(&h, key));
    }
    let state_changes = vec![StateChange { key: "b".into(), value: None }];
    let progress = Some(Progress::default());
    h.apply(Op::CommitQuery(CommitQuery { state_changes, progress, ..part(&h, "") }));
    assert_eq!(committed(&h)[0], "ac");
    change(&mut h, remove(ObjectKind::Query, "q"));
    assert_eq!(sweep(&mut h), 0);
}

/// Arbitrary commands rarely have the right id, epoch and sequence number, so these get them.
#[test]
fn fuzz_commits_of_an_owner_leave_nothing_after_a_drop() {
    let commit = |rng: &mut _| quorate_fuzz::message("quorate.command.v1.CommitQuery", rng);
    let target = quorate_fuzz::Target::new("commits of queries", 50).allocating(256, 64 << 20);
    target.made(commit, |input, rng| {
        let mut h = with_query();
        for _ in 0..30 {
            let CommitQuery { query_id, epoch, sequence, .. } = part(&h, "");
            let any = CommitQuery::decode(input).unwrap();
            let op = match rng.below(6) {
                0 => Op::CommitQuery(CommitQuery { query_id, epoch, sequence, ..any }),
                1 => Op::CommitQuery(part(&h, "a")),
                2 => last(&h, "b"),
                3 => {
                    h.apply(Op::PauseQuery(PauseQuery { name: "q".into(), ..Default::default() }));
                    Op::ResumeQuery(ResumeQuery { name: "q".into(), ..Default::default() })
                }
                _ => Op::CommitQuery(part(&h, "")),
            };
            h.apply(op);
            let before = committed(&h);
            sweep(&mut h);
            assert_eq!(committed(&h), before);
        }
        change(&mut h, remove(ObjectKind::Query, "q"));
        assert_eq!(sweep(&mut h), 0);
    });
}

#[test]
fn a_trim_reaches_exactly_the_queries_that_read_the_stream() {
    let mut h = Harness::new();
    let inputs = [
        ("in", true),
        ("in", true),
        ("in-a", true),
        ("in-a", false),
        ("in", false),
        ("in-ab", true),
    ];
    let mut ids = Vec::new();
    for (n, (input, is_prefix)) in inputs.into_iter().enumerate() {
        let mut op = query(input, &format!("q{n}"));
        if !is_prefix
            && let Op::CreateDefinition(CreateDefinition { streams: Some(of), .. }) = &mut op
        {
            of.inputs.append(&mut of.input_prefixes);
        }
        ids.push(change(&mut h, op));
    }
    change(&mut h, remove(ObjectKind::Query, "q0"));
    let events = vec![Event { r#type: "E".into(), ..Event::default() }];
    h.apply(Op::Append(AppendRequest { stream: "in-a".into(), events, ..Default::default() }));
    h.apply(Op::DeleteStream(DeleteStreamRequest { stream: "in-a".into(), ..Default::default() }));
    let trimmed = Vec::from_iter(ids.iter().map(|&id| h.view().query_trimmed(id).unwrap()));
    assert_eq!(trimmed, [0, 1, 1, 1, 0, 0]);
    for n in 1..ids.len() {
        change(&mut h, remove(ObjectKind::Query, &format!("q{n}")));
    }
    sweep(&mut h);
    assert!(h.state().keys().all(|key| key[0] < Table::Definition as u8));
}

#[test]
fn a_commit_to_a_stream_that_is_being_erased_pauses_the_query_and_loses_no_result() {
    for stream in ["q", "late-q"] {
        let mut h = with_query();
        let event = Event { r#type: "a".into(), stream: stream.into(), ..Event::default() };
        let commit = |h: &Harness, key| {
            let (events, progress) = (vec![event.clone()], Some(Progress::default()));
            Op::CommitQuery(CommitQuery { events, progress, ..part(h, key) })
        };
        h.apply(commit(&h, "a"));
        let stream = stream.to_owned();
        h.apply(Op::DeleteStream(DeleteStreamRequest {
            stream: stream.clone(),
            ..Default::default()
        }));
        h.apply(Op::EraseStream(EraseStreamRequest {
            stream: stream.clone(),
            ..Default::default()
        }));
        h.apply(commit(&h, "b"));
        let status = h.view().queries(&ListQueriesRequest::default()).unwrap();
        assert_eq!(status.queries[0].state(), QueryState::Paused);
        assert!(status.queries[0].reason.starts_with("erasure 1 is removing"), "{status:?}");
        assert_eq!(committed(&h)[0], "a", "the refused commit has stored nothing");

        for _ in 0..20 {
            sweep(&mut h);
        }
        change(&mut h, Op::ResumeQuery(ResumeQuery { name: "q".into(), ..Default::default() }));
        h.apply(commit(&h, "b"));
        assert_eq!(committed(&h)[0], "ab");
        assert_eq!(h.view().stream_bounds(&stream).unwrap().last, 1);
    }
}

#[test]
fn a_query_that_waits_for_memory_is_resumed_only_by_its_owner_and_never_after_a_clients_pause() {
    let mut h = with_query();
    let wait = |h: &mut Harness| {
        let (name, reason, epoch) = ("q".into(), "full".into(), assignments(h)[0].epoch);
        let pause = PauseQuery { name, reason, epoch, memory_bytes: 7, ..Default::default() };
        change(h, Op::PauseQuery(pause));
        epoch
    };
    let resume = |h: &mut Harness, epoch| {
        h.apply(Op::ResumeQuery(ResumeQuery { name: "q".into(), epoch, ..Default::default() }));
        let status = h.view().queries(&ListQueriesRequest::default()).unwrap().queries.remove(0);
        (status.state(), status.reason)
    };
    let before = wait(&mut h);
    assert_eq!(resume(&mut h, before), (QueryState::Paused, "full".into()));
    // The node restarts, and its next process continues to wait.
    let waiting = assignments(&h)[0].epoch;
    offer(&mut h, 1);
    assert_eq!(resume(&mut h, waiting), (QueryState::Paused, "full".into()));
    let Assignment { epoch, awaited_bytes: 7, node: 1, .. } = assignments(&h)[0] else { panic!() };
    assert_eq!(resume(&mut h, epoch), (QueryState::Running, String::new()));
    assert_eq!(assignments(&h)[0].epoch, epoch);

    wait(&mut h);
    let waiting = assignments(&h)[0].epoch;
    let manual = PauseQuery { name: "q".into(), reason: "by hand".into(), ..Default::default() };
    change(&mut h, Op::PauseQuery(manual));
    assert_eq!(resume(&mut h, waiting), (QueryState::Paused, "by hand".into()));
    assert_eq!(resume(&mut h, 0), (QueryState::Running, String::new()));
    wait(&mut h);
    assert_eq!(resume(&mut h, 0), (QueryState::Running, String::new()));
}

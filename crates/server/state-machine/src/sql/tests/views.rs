//! Tests of materialized views, with commands in place of their owners.

use std::collections::BTreeMap;

use super::{assignments, change, define, offer, remove, view};
use crate::{
    Limits, MachineConfig, QueryRow, Table, VIEW_CHANGES_MAX, VIEW_KEY_BYTES_MAX, ViewState,
    testing::Harness,
};
use quorate_proto::{
    command::v1::{
        AdvanceTime, CatalogChanged, CommitQuery, CreateDefinition, Done, FoundCluster, PauseQuery,
        QueryStreams, Reason, ResumeQuery, ViewChange, ViewCursor, command::Op,
    },
    event::v1::{AppendRequest, DeleteStreamRequest, EraseStreamRequest, ErasureState, Event},
    sql::v1::{Column, ListQueriesRequest, ObjectKind, Progress, QueryState},
};
use quorate_types::{Duration, Rng};

/// One node. An entry folds or sweeps `rows` small rows.
fn cluster(rows: u64) -> Harness {
    let limits = Limits { keys: 16 * rows, ..MachineConfig::default().limits };
    Harness::with(MachineConfig { limits, ..MachineConfig::default() })
}

/// A view of the streams with a prefix, unless that is empty, and of other views.
fn materialized(name: &str, prefix: &str, views: &[(&str, u64)]) -> CreateDefinition {
    let streams = Some(QueryStreams {
        input_prefixes: Vec::from_iter((!prefix.is_empty()).then(|| prefix.to_owned())),
        input_views: views.iter().map(|(_, id)| *id).collect(),
        ..Default::default()
    });
    CreateDefinition { streams, ..define(ObjectKind::MaterializedView, name, views) }
}

/// Creates a view with an owner. All views get a new epoch.
fn create(h: &mut Harness, name: &str, prefix: &str, views: &[(&str, u64)]) -> u64 {
    let id = change(h, materialized(name, prefix, views).into());
    offer(h, 1);
    id
}

fn replacement(name: &str, sql: &str, views: &[(&str, u64)]) -> CreateDefinition {
    let mut create = CreateDefinition { or_replace: true, ..materialized(name, "in", views) };
    create.definition.get_or_insert_default().sql = sql.into();
    create
}

fn replace(h: &mut Harness, create: CreateDefinition) -> u64 {
    assert_eq!(h.outcome(create.into()), CatalogChanged { changed: true, replaced: true }.into());
    h.index().value()
}

fn append(h: &mut Harness, stream: &str) -> u64 {
    let events = vec![Event { r#type: "E".into(), ..Event::default() }];
    h.apply(Op::Append(AppendRequest { stream: stream.into(), events, ..Default::default() }));
    h.machine.head().position.value()
}

fn set(key: &str, before: &str, after: &str) -> ViewChange {
    let [key, before, after] = [key, before, after].map(|text| text.to_owned().into());
    ViewChange { key, before, after, position: 0 }
}

fn owned(h: &Harness, id: u64) -> (u64, QueryRow) {
    let epoch = assignments(h).iter().find(|query| query.id == id).unwrap().epoch;
    (epoch, h.view().owned_query(id, epoch).unwrap().unwrap())
}

fn part(h: &Harness, query_id: u64, changes: &[ViewChange]) -> CommitQuery {
    let (epoch, QueryRow { sequence, .. }) = owned(h, query_id);
    let log = crate::testing::changelog(changes);
    CommitQuery { query_id, epoch, sequence, changes: changes.to_vec(), log, ..Default::default() }
}

/// The last part of a commit that includes all events.
fn last(h: &Harness, id: u64, changes: &[ViewChange]) -> CommitQuery {
    let position = h.machine.head().position.value();
    CommitQuery {
        progress: Some(Progress { position, ..Default::default() }),
        ..part(h, id, changes)
    }
}

#[track_caller]
fn send(h: &mut Harness, part: CommitQuery) {
    assert_eq!(h.outcome(part.into()), Done {}.into());
}

#[track_caller]
fn commit(h: &mut Harness, id: u64, changes: &[ViewChange]) {
    let part = last(h, id, changes);
    send(h, part);
}

/// Commits how far a view has read another.
fn read_to(h: &mut Harness, id: u64, view_id: u64, next_change: u64) {
    let cursors = vec![ViewCursor { view_id, next_change, backfill_from: None }];
    let part = CommitQuery { cursors, ..last(h, id, &[]) };
    send(h, part);
}

fn state(h: &Harness, id: u64) -> ViewState {
    h.view().view_state(id).unwrap().unwrap()
}

/// All rows, read in pages of two.
fn rows(h: &Harness, id: u64) -> BTreeMap<String, String> {
    let (view, mut rows, mut next) = (h.view(), Vec::new(), Some(Default::default()));
    while let Some::<bytes::Bytes>(start) = next {
        let page = view.view_rows(id, &start, None, 2, usize::MAX).unwrap();
        assert!(page.rows.len() <= 2);
        rows.extend(page.rows);
        next = page.next;
    }
    assert!(rows.is_sorted_by(|one, other| one.0 < other.0));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    rows.iter().map(|(key, row)| (text(key), text(row))).collect()
}

fn tick(h: &mut Harness) {
    h.now_ms += 10;
    h.apply(Op::AdvanceTime(AdvanceTime {}));
}

fn stored(h: &Harness, table: Table) -> usize {
    h.state().keys().filter(|key| key[0] == table as u8).count()
}

fn fill(h: &mut Harness, id: u64, count: usize) {
    commit(h, id, &Vec::from_iter((0..count).map(|key| set(&format!("{key:03}"), "", "x"))));
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn readers_see_exactly_the_finished_commits_whatever_parts_owners_and_restores_there_are() {
    for seed in 0..12 {
        let (mut h, mut rng) = (cluster(3), Rng::new(seed));
        let id = create(&mut h, "v", "in", &[]);
        let (mut visible, mut log) = (BTreeMap::<String, String>::new(), Vec::new());
        let (mut next, mut staged) = (visible.clone(), Vec::new());
        for _ in 0..150 {
            let draw = rng.below(12);
            if draw < 2 {
                if draw == 0 && rng.below(4) == 0 {
                    h = h.restored();
                    let cluster_id = "6f1d7b1e-0000-4000-8000-00000000000f".into();
                    h.apply(
                        FoundCluster {
                            cluster_id,
                            members: Vec::new(),
                            state_format: crate::FEATURE_LEVEL,
                        }
                        .into(),
                    );
                }
                offer(&mut h, 1);
                (next, staged) = (visible.clone(), Vec::new());
            } else if draw == 2 {
                tick(&mut h);
            } else if owned(&h, id).1.has_pending_output() {
                let fold = part(&h, id, &[]);
                send(&mut h, fold);
            } else {
                let mut changes = Vec::new();
                for _ in 0..rng.below(8) {
                    let key = "k".repeat(rng.below(12) as usize);
                    let before = next.remove(&key).unwrap_or_default();
                    let deletes = !before.is_empty() && rng.below(2) == 0;
                    let after = if deletes { String::new() } else { rng.below(999).to_string() };
                    changes.push(set(&key, &before, &after));
                    next.extend((!deletes).then_some((key, after)));
                }
                let command = if draw < 8 { part } else { last }(&h, id, &changes);
                while owned(&h, id).1.sequence == command.sequence {
                    assert_eq!(rows(&h, id), visible);
                    send(&mut h, command.clone());
                }
                send(&mut h, command);
                staged.append(&mut changes);
                if draw >= 8 {
                    visible = next.clone();
                    log.append(&mut staged);
                }
            }
            assert_eq!(rows(&h, id), visible, "seed {seed}");
            let (view, key) = (h.view(), "k".repeat(rng.below(12) as usize));
            let row = visible.get(&key).map(|row| row.clone().into());
            assert_eq!(view.view_row(id, key.as_bytes()).unwrap(), row);
            let below = view.view_rows(id, b"", Some(key.as_bytes()), 99, usize::MAX).unwrap();
            assert_eq!(below.rows.len(), visible.range(..key).count());
            let from = rng.below(log.len() as u64 + 1);
            assert_eq!(view.view_changes(id, from, usize::MAX).unwrap(), log[from as usize..]);
            view.recount().unwrap();
        }
    }
}

#[test]
fn a_large_commit_is_folded_and_a_dropped_view_is_swept_a_few_rows_per_entry() {
    let mut h = cluster(10);
    let id = create(&mut h, "v", "in", &[]);
    let first = part(&h, id, &Vec::from_iter((0..25).map(|key| set(&key.to_string(), "", "x"))));
    send(&mut h, first);
    assert_eq!((rows(&h, id).len(), state(&h, id).next_change), (0, 0));
    commit(&mut h, id, &[]);
    assert_eq!(h.refused(last(&h, id, &[]).into()).reason(), Reason::InvalidArgument);
    for folded in [10, 20, 25] {
        let fold = part(&h, id, &[]);
        send(&mut h, fold);
        assert_eq!((rows(&h, id).len(), stored(&h, Table::ViewData)), (25, folded));
    }
    assert!(!owned(&h, id).1.has_pending_output());

    change(&mut h, remove(ObjectKind::MaterializedView, "v"));
    assert_eq!((h.view().view_state(id).unwrap(), rows(&h, id).len()), (None, 0));
    for left in [15, 5, 0] {
        tick(&mut h);
        assert_eq!(stored(&h, Table::ViewData), left);
    }
    tick(&mut h);
    let left = h.state().into_keys().filter(|key| key[0] >= Table::Payer as u8);
    assert_eq!(Vec::from_iter(left.map(|key| key[0])), [Table::QueryRoster as u8]);
}

#[test]
fn a_lookup_reads_two_rows_and_the_state_three_whatever_the_size() {
    let mut h = cluster(10);
    let id = create(&mut h, "v", "in", &[]);
    fill(&mut h, id, 500);
    append(&mut h, "other");
    let (view, before) =
        (crate::View::new(std::sync::Arc::clone(&h.store) as _), h.store.read().rows);
    assert!(view.view_state(id).unwrap().is_some() && view.view_row(id, b"250").unwrap().is_some());
    assert_eq!(h.store.read().rows - before, 5);
}

#[test]
fn a_view_includes_each_position_before_the_first_input_that_it_lacks() {
    let mut h = cluster(10);
    append(&mut h, "in-old");
    let base = create(&mut h, "base", "in", &[]);
    let top = create(&mut h, "top", "", &[("base", base)]);
    let ready = |h: &Harness| [base, top].map(|id| state(h, id).is_ready);
    let positions = |h: &Harness| [base, top].map(|id| state(h, id).position);
    let early = CommitQuery { progress: Some(Progress::default()), ..part(&h, base, &[]) };
    send(&mut h, early);
    let partial = CommitQuery { partial: true, ..last(&h, top, &[]) };
    send(&mut h, partial);
    assert_eq!(ready(&h), [false; 2]);
    commit(&mut h, base, &[]);
    read_to(&mut h, top, base, 0);
    assert_eq!(ready(&h), [true; 2]);

    let other = append(&mut h, "other");
    assert_eq!(positions(&h), [other; 2]);
    let own = append(&mut h, "in-new");
    h.now_ms += 700;
    let end = append(&mut h, "other");
    assert_eq!(positions(&h), [other; 2]);
    assert_eq!(h.view().view_lag(top).unwrap(), Duration::from_millis(700));
    commit(&mut h, base, &[ViewChange { position: own, ..set("a", "", "1") }]);
    assert_eq!(positions(&h), [end, other]);
    read_to(&mut h, top, base, 1);
    // An event that changes no row needs no commit of the views behind it.
    let idle = append(&mut h, "in-new");
    commit(&mut h, base, &[]);
    assert_eq!((positions(&h), h.view().view_lag(top).unwrap()), ([idle; 2], Duration::ZERO));
}

#[test]
fn the_views_behind_a_paused_view_name_it_until_it_resumes() {
    let mut h = cluster(10);
    let base = create(&mut h, "base", "in", &[]);
    let middle = create(&mut h, "middle", "", &[("base", base)]);
    let top = create(&mut h, "top", "", &[("middle", middle)]);
    commit(&mut h, base, &[]);
    read_to(&mut h, middle, base, 0);
    read_to(&mut h, top, middle, 0);
    change(&mut h, PauseQuery { name: "base".into(), ..Default::default() }.into());
    append(&mut h, "in");
    let filling = create(&mut h, "new", "", &[("top", top)]);
    let reason = "it waits for the paused materialized view \"base\": paused";
    for id in [middle, top, filling] {
        assert_eq!(state(&h, id).paused.as_deref(), Some(reason));
    }
    let listed = h.view().queries(&ListQueriesRequest::default()).unwrap().queries;
    assert_eq!(listed.iter().filter(|query| query.reason == reason).count(), 3);
    change(&mut h, ResumeQuery { name: "base".into(), ..Default::default() }.into());
    assert_eq!(state(&h, top).paused, None);
}

#[test]
fn a_query_starts_after_a_position_that_exists() {
    let mut h = cluster(10);
    let last = append(&mut h, "in");
    let after = |start_after| CreateDefinition { start_after, ..materialized("v", "in", &[]) };
    assert!(h.refused(after(last + 1).into()).message.contains("start_after"));
    let id = change(&mut h, after(last).into());
    assert_eq!(owned(&h, id).1.progress.position, last);
}

#[test]
fn the_changelog_is_trimmed_but_kept_for_a_stored_query_up_to_a_bound() {
    let mut h = cluster(1_250);
    let id = create(&mut h, "v", "in", &[]);
    let reader = create(&mut h, "reader", "", &[("v", id)]);
    let row = "x".repeat(1 << 19);
    commit(&mut h, id, &[set("a", "", &row)]);
    let kept_after = |h: &mut Harness, mebibytes| {
        (0..mebibytes).for_each(|_| commit(h, id, &[set("a", &row, &row)]));
        let ViewState { first_change, next_change, .. } = state(h, id);
        (first_change, next_change - first_change)
    };
    assert_eq!(kept_after(&mut h, 8), (0, 9));
    read_to(&mut h, reader, id, 2);
    assert_eq!(kept_after(&mut h, 1), (2, 8));
    read_to(&mut h, reader, id, 10);
    assert_eq!(kept_after(&mut h, 1), (7, 4));
    assert_eq!(kept_after(&mut h, 260).1, 255);
    assert_eq!(h.view().view_changes(id, 10, 1).unwrap(), [], "a gap is never passed");
}

#[test]
fn a_malformed_commit_is_refused_and_a_second_row_with_a_key_pauses_the_view() {
    let mut h = cluster(10);
    let id = create(&mut h, "v", "in", &[]);
    let reader = create(&mut h, "reader", "", &[("v", id)]);
    commit(&mut h, id, &[set("a", "", "1")]);
    let cursor = |view_id, next_change| ViewCursor { view_id, next_change, backfill_from: None };
    let before = h.state();
    for wrong in [
        last(&h, id, &[set("b", "", "")]),
        last(&h, id, &[ViewChange { after: vec![0xff].into(), ..set("b", "", "") }]),
        last(&h, id, &[set(&"k".repeat(VIEW_KEY_BYTES_MAX + 1), "", "1")]),
        last(&h, id, &vec![set("a", "1", "1"); VIEW_CHANGES_MAX + 1]),
        CommitQuery {
            progress: Some(Progress { position: 1, ..Default::default() }),
            ..last(&h, id, &[])
        },
        CommitQuery {
            events: vec![Event { r#type: "E".into(), ..Event::default() }],
            ..last(&h, id, &[])
        },
        CommitQuery { cursors: vec![cursor(reader, 0)], ..last(&h, id, &[]) },
        CommitQuery { cursors: vec![cursor(id, 2)], ..last(&h, reader, &[]) },
        CommitQuery { cursors: vec![cursor(id, 1); 2], ..last(&h, reader, &[]) },
    ] {
        h.refused(wrong.into());
        assert_eq!(h.state(), before);
    }
    commit(&mut h, id, &[set("b", "", "2"), ViewChange { position: 7, ..set("a", "", "3") }]);
    assert!(state(&h, id).paused.unwrap().contains("position 7 adds a second row"));
    assert_eq!(rows(&h, id), [("a".into(), "1".into())].into());
}

#[test]
fn readers_keep_the_old_version_until_its_replacement_has_caught_up() {
    let mut h = cluster(10);
    let old = create(&mut h, "v", "in", &[]);
    append(&mut h, "in");
    commit(&mut h, old, &[set("a", "", "old")]);
    let displaced = replace(&mut h, replacement("v", "first", &[]));
    let new = replace(&mut h, replacement("v", "second", &[]));
    assert_eq!(h.outcome(replacement("v", "second", &[]).into()), CatalogChanged::default().into());
    assert_eq!(h.view().view_state(displaced).unwrap(), None);
    let request = ListQueriesRequest { page_size: 1, ..Default::default() };
    let listed = h.view().queries(&request).unwrap().queries;
    let versions = listed.iter().map(|query| query.view.map(|view| (view.replacement, view.rows)));
    assert_eq!(Vec::from_iter(versions), [Some((false, 1)), Some((true, 0))]);
    assert_eq!(h.view().definition_of_query(&assignments(&h)[1]).unwrap().unwrap().sql, "second");

    let current = |h: &Harness| h.view().definition("v").unwrap().unwrap().id;
    let progress = Some(Progress { caught_up: true, ..Progress::default() });
    let behind = CommitQuery { progress, ..part(&h, new, &[set("a", "", "new")]) };
    send(&mut h, behind);
    let partial = CommitQuery { partial: true, ..last(&h, new, &[]) };
    send(&mut h, partial);
    assert_eq!(current(&h), old);
    commit(&mut h, new, &[]);
    assert_eq!((current(&h), &*rows(&h, new)["a"]), (new, "new"));
    assert_eq!((h.view().view_state(old).unwrap(), assignments(&h).len()), (None, 1));

    // The current statement cancels a replacement, and a drop removes both versions.
    replace(&mut h, replacement("v", "third", &[]));
    change(&mut h, replacement("v", "second", &[]).into());
    assert_eq!(assignments(&h).len(), 1);
    replace(&mut h, replacement("v", "third", &[]));
    change(&mut h, remove(ObjectKind::MaterializedView, "v"));
    tick(&mut h);
    assert_eq!([Table::View, Table::Replacement, Table::Query].map(|of| stored(&h, of)), [0; 3]);
}

#[test]
fn a_client_pauses_and_resumes_both_versions_and_an_owner_only_its_own() {
    let mut h = cluster(10);
    create(&mut h, "v", "in", &[]);
    let query_id = replace(&mut h, replacement("v", "new", &[]));
    offer(&mut h, 1);
    let paused = |h: &Harness| {
        let listed = h.view().queries(&ListQueriesRequest::default()).unwrap().queries;
        let listed = listed.iter().map(|query| query.state() == QueryState::Paused);
        let read = assignments(h).into_iter().map(|query| state(h, query.id).paused.is_some());
        assert!(listed.clone().eq(read));
        Vec::from_iter(listed)
    };
    let (pause, epoch) =
        (PauseQuery { name: "v".into(), ..Default::default() }, owned(&h, query_id).0);
    change(&mut h, PauseQuery { epoch, query_id, ..pause.clone() }.into());
    assert_eq!(paused(&h), [false, true]);
    change(&mut h, pause.clone().into());
    assert_eq!(paused(&h), [true, true]);
    change(&mut h, ResumeQuery { name: "v".into(), ..Default::default() }.into());
    assert_eq!(paused(&h), [false, false]);
    // The same statement builds a paused view again.
    change(&mut h, pause.into());
    replace(&mut h, replacement("v", "", &[]));
    assert_eq!(paused(&h), [true, false]);
}

#[test]
fn no_drop_or_replacement_breaks_a_reader_and_no_view_reads_itself() {
    let mut h = cluster(10);
    let source = change(&mut h, view("source", &[]));
    let id = create(&mut h, "v", "in", &[]);
    let uses = [("v", id)];
    let in_use = |h: &mut Harness, op| assert_eq!(h.refused(op).reason(), Reason::DefinitionInUse);
    create(&mut h, "reader", "", &uses);
    in_use(&mut h, remove(ObjectKind::MaterializedView, "v"));
    in_use(&mut h, replacement("v", "new", &[]).into());
    let mut feedback = materialized("feedback", "", &[("reader", id + 2)]);
    feedback.streams.get_or_insert_default().late = "in-late".into();
    assert!(h.refused(feedback.into()).message.contains("its own output"));
    change(&mut h, remove(ObjectKind::MaterializedView, "reader"));
    assert!(h.refused(replacement("v", "new", &uses).into()).message.contains("itself"));
    let unnamed = CreateDefinition {
        streams: materialized("", "", &uses).streams,
        ..materialized("w", "", &[])
    };
    assert!(h.refused(unnamed.into()).message.contains("`uses`"));

    // A plain view only needs the same columns.
    change(&mut h, view("plain", &uses));
    let mut wider = replacement("v", "wider", &[]);
    wider.definition.get_or_insert_default().columns.push(Column::default());
    in_use(&mut h, wider.into());
    let streams = materialized("", "in", &[]).streams;
    replace(&mut h, CreateDefinition { streams, ..replacement("v", "new", &[("source", source)]) });
    in_use(&mut h, remove(ObjectKind::View, "source"));
    assert!(h.refused(remove(ObjectKind::View, "source")).message.contains("OR REPLACE"));
    in_use(&mut h, materialized("reader", "", &uses).into());
    for number in 1..100 {
        change(&mut h, materialized(&number.to_string(), "in", &[]).into());
    }
    assert_eq!(h.refused(materialized("more", "in", &[]).into()).reason(), Reason::CatalogFull);
    replace(&mut h, replacement("1", "corrected", &[]));
}

#[test]
fn an_erasure_lists_the_views_with_its_data_and_waits_for_the_rows_of_dropped_ones() {
    let mut h = cluster(10);
    let base = create(&mut h, "base", "in", &[]);
    create(&mut h, "top", "", &[("base", base)]);
    create(&mut h, "unrelated", "other", &[]);
    let dropped = create(&mut h, "dropped", "in", &[]);
    append(&mut h, "in-ada");
    fill(&mut h, dropped, 500);
    change(&mut h, remove(ObjectKind::MaterializedView, "dropped"));
    h.apply(DeleteStreamRequest { stream: "in-ada".into(), ..Default::default() }.into());
    h.apply(EraseStreamRequest { stream: "in-ada".into(), ..Default::default() }.into());
    let is_removed = (0..1_000).any(|_| {
        tick(&mut h);
        h.view().erasure(1).unwrap().state() != ErasureState::Removing
    });
    assert_eq!((is_removed, stored(&h, Table::ViewData)), (true, 0));
    let listed = h.view().erasure(1).unwrap().remainders;
    assert_eq!(Vec::from_iter(listed.iter().map(|remainder| &*remainder.name)), ["base", "top"]);
}

#[test]
fn an_erasure_waits_for_the_state_of_a_dropped_query() {
    let mut h = cluster(1_000);
    let dropped = create(&mut h, "dropped", "in", &[]);
    append(&mut h, "in-ada");
    let row = |n: u32| super::StateChange { key: n.to_string().into(), value: Some("ada".into()) };
    let part =
        CommitQuery { state_changes: (0..4_000).map(row).collect(), ..last(&h, dropped, &[]) };
    send(&mut h, part);
    change(&mut h, remove(ObjectKind::MaterializedView, "dropped"));
    h.apply(EraseStreamRequest { stream: "in-ada".into(), ..Default::default() }.into());
    let is_removed = (0..1_000).any(|_| {
        tick(&mut h);
        h.view().erasure(1).unwrap().state() != ErasureState::Removing
    });
    assert_eq!((is_removed, stored(&h, Table::QueryState)), (true, 0));
}

#[test]
fn a_refused_commit_pauses_only_its_own_view_in_a_shared_entry() {
    let mut h = cluster(10);
    let ids = ["a", "b", "c", "d"].map(|name| create(&mut h, name, "in", &[]));
    let second = [set("y", "", "2"), set("x", "", "2"), set("y", "", ""), set("y", "", "2")];
    let commits =
        ids.iter().zip(second).map(|(id, second)| last(&h, *id, &[set("x", "", "1"), second]));
    let shared = quorate_proto::command::v1::CommitQueries { commits: commits.collect() };
    assert_eq!(h.outcome(shared.into()), Done {}.into());
    let shown = ids.map(|id| (rows(&h, id).len(), state(&h, id).paused.is_some()));
    assert_eq!(shown, [(2, false), (0, true), (0, true), (2, false)]);
}

#[test]
fn a_commit_with_a_chunk_that_no_reader_could_decode_is_refused() {
    let mut h = cluster(10);
    let id = create(&mut h, "v", "in", &[]);
    for compressed in [&b""[..], b"a", b"\xff\xff\xff\xff\0"] {
        let chunk = quorate_proto::command::v1::ViewChunk {
            compressed: compressed.into(),
            compressed_count: 1,
            ..Default::default()
        };
        let part = CommitQuery { log: vec![chunk], ..last(&h, id, &[]) };
        assert!(h.refused(part.into()).message.contains("malformed"));
    }
}

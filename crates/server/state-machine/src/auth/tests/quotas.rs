//! What counts against the quota of bytes, and what a full namespace can still do.

use std::collections::BTreeSet;

use uuid::Uuid;

use super::{
    create_token,
    features::{FEATURES, Shop, name_of, with},
};
use crate::{
    Availability, Quota, SearchCursor, Table, reserved_bytes,
    testing::{Decided as _, delete, put},
};
use quorate_proto::{
    auth::v1::{Quotas, UpdateNamespaceRequest},
    command::v1::{PauseQuery, Reason, command::Op, outcome::Result as Answer},
    event::v1::{AppendRequest, EraseStreamRequest, Event, ListStreamsRequest},
    group::v1::{Action, ListParkedRequest, ParkedAction, SettleParkedRequest},
    kv::v1::PutRequest,
    lock::v1::AcquireRequest,
    sql::v1::{ListQueriesRequest, QueryState, QueryStatus},
    transaction::v1::WriteRequest,
};

const QUOTA: u64 = 64 << 10;

/// The quota of the table that a table serves.
fn final_quota(table: Table) -> Quota {
    match table.declaration().quota {
        Quota::With(served) => final_quota(served),
        quota => quota,
    }
}

impl Shop {
    /// The bytes of the rows in some tables.
    fn stored(&self, is_wanted: impl Fn(Table) -> bool) -> u64 {
        let rows = self.h.store.rows();
        let rows = rows.iter().filter(|(key, _)| is_wanted(Table::from_byte(key[0]).unwrap()));
        rows.map(|(key, value)| (key.len() + value.len()) as u64).sum()
    }

    fn availability(&self, group: &str) -> Result<Availability, Reason> {
        let availability = self.h.view().availability(group, "c", &mut SearchCursor::default());
        availability.decided().map_err(|refusal| refusal.reason())
    }

    fn query(&self) -> QueryStatus {
        self.h.view().queries(&ListQueriesRequest::default()).unwrap().queries.remove(0)
    }

    fn output(&self) -> String {
        let events = self.h.view().events("shop/out", 0, usize::MAX, usize::MAX).unwrap();
        events.into_iter().map(|event| event.r#type).collect()
    }
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn no_feature_stores_much_more_than_its_usage_or_its_quota_and_a_tenant_frees_it_alone() {
    const OBJECTS: u64 = 100;
    // The other tables have limits of their own.
    let is_measured = |table| !matches!(final_quota(table), Quota::Share | Quota::Sessions);
    let mut filled = BTreeSet::new();
    for (feature, fill, free) in FEATURES {
        let mut shop = Shop::new(QUOTA);
        let before = shop.stored(is_measured);
        (0..OBJECTS).for_each(|number| fill(&mut shop, &name_of(feature, number)));
        shop.wait(5_000);
        shop.h.view().recount().unwrap();
        let (usage, stored) = (shop.usage().bytes, shop.stored(is_measured) - before);
        println!("{feature:<12} usage {usage:>7} stored {stored:>7}");
        let adds_events = ["events", "state of queries", "views"].contains(feature);
        let limit = if adds_events { QUOTA - reserved_bytes(QUOTA) } else { QUOTA };
        assert!((limit * 9 / 10..4 * QUOTA).contains(&usage), "{feature} counts {usage}");
        assert!(stored <= 4 * usage, "{feature} counts {usage} and stores {stored}");
        filled.extend(shop.h.state().keys().map(|key| key[0]));

        shop.set_quota(1);
        (0..OBJECTS).for_each(|number| free(&mut shop, &name_of(feature, number)));
        shop.wait(5_000);
        shop.h.view().recount().unwrap();
        // The input and the output of the features stay, and so do the names of deleted streams.
        assert!(shop.usage().bytes < QUOTA / 6, "{feature} leaves {:?}", shop.usage());
    }
    let is_counted = |table: &Table| {
        matches!(table.declaration().quota, Quota::Bytes(_) | Quota::Overhead(_) | Quota::ById(_))
    };
    let missing = Table::all().filter(is_counted).filter(|table| !filled.contains(&(*table as u8)));
    assert_eq!(Vec::from_iter(missing), [], "add a feature that fills them to `features.rs`");
}

#[test]
fn events_leave_a_tenth_of_the_quota_to_coordination() {
    let append = || {
        let events = vec![with!(Event { r#type: "T".into(), data: Some(vec![0; 500].into()) })];
        with!(AppendRequest { stream: "shop/s".into(), events })
    };
    let fill = |shop: &mut Shop| {
        assert!((0..200).any(|_| shop.h.reason(Op::Append(append())).is_some()));
        shop.usage().bytes * 100 / QUOTA
    };
    let mut shop = Shop::new(QUOTA);
    assert_eq!(fill(&mut shop), 89);
    let outbox = Op::Write(with!(WriteRequest { events: Some(append().into()) }));
    assert_eq!(shop.h.refused(outbox).metadata["reserved"], (QUOTA / 10).to_string());

    let session_id = shop.session("holder");
    shop.h.ok(Op::Acquire(with!(AcquireRequest { name: "shop/l".into(), session_id })));
    shop.h.ok(put("shop/k", &"x".repeat(4_000)));
    assert!(shop.h.namespace().rejects_events);
    shop.delete_stream("shop/s");
    shop.wait(5_000);
    assert!(!shop.h.namespace().rejects_events);
    shop.h.ok(Op::Append(append()));
}

#[test]
fn the_large_defaults_are_only_for_events_and_a_chosen_quota_is_for_all() {
    let mut shop = Shop::new(0);
    shop.h.tenant("new", "admin", Quotas::default());
    let mut update = |quotas| {
        let (name, quotas) = ("new".into(), Some(quotas));
        shop.as_node(Op::UpdateNamespace(with!(UpdateNamespaceRequest { name, quotas })));
        let now = shop.h.namespace().quotas.unwrap();
        [now.bytes(), now.non_event_bytes(), now.non_event_writes_per_second()]
    };
    assert_eq!(update(with!(Quotas { keys: Some(5) })), [1 << 40, 1 << 30, 2_000]);
    assert_eq!(update(with!(Quotas { bytes: Some(1 << 40) })), [1 << 40, 0, 2_000]);
    assert_eq!(update(with!(Quotas { non_event_bytes: Some(7) })), [1 << 40, 7, 2_000]);
    assert_eq!(update(with!(Quotas { bytes: Some(9), writes_per_second: Some(9) })), [9, 7, 0]);
}

#[test]
fn the_quota_for_all_but_events_limits_each_feature_and_no_event() {
    let large = || vec![with!(Event { r#type: "T".into(), data: Some(vec![0; 900_000].into()) })];
    for (feature, fill, _) in FEATURES {
        let mut shop = Shop::new(0);
        for _ in 0..3 {
            shop.append("shop/old", large());
        }
        let (name, quotas) = ("shop".into(), Some(with!(Quotas { non_event_bytes: Some(QUOTA) })));
        shop.as_node(Op::UpdateNamespace(with!(UpdateNamespaceRequest { name, quotas })));
        shop.wait(1_000);
        shop.h.ok(put("shop/k", ""));
        (0..100).for_each(|number| fill(&mut shop, &name_of(feature, number)));
        shop.h.view().recount().unwrap();
        let used = shop.usage().bytes - shop.usage().event_bytes;
        assert!(used < 4 * QUOTA, "{feature} counts {used}");
        let refusal = shop.h.refused(put("shop/k", &"x".repeat(QUOTA as usize)));
        assert_eq!(refusal.metadata["quota"], "non_event_bytes");
        assert!(refusal.message.ends_with("--non-event-bytes`"), "{refusal:?}");
        let append = with!(AppendRequest { stream: "shop/old".into(), events: large() });
        shop.h.ok(Op::Append(append));
    }
}

#[test]
fn events_that_many_groups_park_with_long_reasons_stay_near_the_quota() {
    let (mut shop, groups) =
        (Shop::new(QUOTA), Vec::from_iter((0..10).map(|n| format!("shop/{n}"))));
    shop.append("shop/in", vec![with!(Event { r#type: "T".into() }); 200]);
    groups.iter().for_each(|group| shop.create_group(group));
    for _ in 0..3 {
        let fetched = Vec::from_iter(groups.iter().map(|group| shop.fetch(group, 1_000)));
        groups
            .iter()
            .zip(fetched)
            .for_each(|(group, events)| shop.settle(group, &events, Action::Park));
    }
    assert!((QUOTA..2 * QUOTA).contains(&shop.usage().bytes), "{:?}", shop.usage());
    assert!(shop.stored(|table| table == Table::GroupDetail) < QUOTA);
    let parked =
        shop.h.view().parked(&with!(ListParkedRequest { group: "shop/9".into() })).unwrap();
    assert_eq!(parked.parked[0].reason, "é".repeat(30) + "...");

    // The group says why it delivers nothing, and continues once its parked events are dropped.
    assert_eq!(shop.availability("shop/9"), Err(Reason::QuotaExceeded));
    let action = ParkedAction::Drop.into();
    shop.h.ok(Op::SettleParked(with!(SettleParkedRequest { group: "shop/9".into(), action })));
    assert_eq!(shop.availability("shop/9"), Ok(Availability::Events));
}

#[test]
fn a_namespace_far_above_its_quota_consumes_all_its_events() {
    let mut shop = Shop::new(0);
    shop.append("shop/in", vec![with!(Event { r#type: "T".into() }); 200]);
    shop.create_group("shop/g");
    let parked = shop.fetch("shop/g", 50);
    shop.settle("shop/g", &parked, Action::Park);
    shop.set_quota(1);
    let (before, mut consumed) = (shop.usage().bytes, 0);
    while shop.availability("shop/g") == Ok(Availability::Events) {
        let deliveries = shop.fetch("shop/g", 100);
        assert!(shop.usage().bytes < before + 5_000);
        assert_eq!(
            shop.availability("shop/g"),
            Ok(Availability::Nothing),
            "no fetch is proposed in vain"
        );
        shop.settle("shop/g", &deliveries, Action::Acknowledge);
        consumed += deliveries.len();
    }
    assert_eq!((consumed, shop.usage().bytes), (150, before));
}

#[test]
fn a_query_above_its_quota_pauses_and_continues_by_itself_with_all_its_output() {
    let mut shop = Shop::new(QUOTA);
    shop.h.put("shop/large", &"x".repeat(40_000));
    shop.create_query("shop/q");
    shop.commit("shop/q", (100, "a"), true);
    let commit_in_parts = |shop: &mut Shop| {
        for (output, is_last) in [("b", false), ("c", true), ("", false), ("", false)] {
            shop.commit("shop/q", (15_000, output), is_last);
        }
    };
    commit_in_parts(&mut shop);
    let QueryStatus { reason, .. } = shop.query();
    assert!(
        reason.contains("its quota is 65536") && reason.ends_with("resumes by itself"),
        "{reason}"
    );
    // The deletion of its own first part is no reason to try again.
    shop.wait(10_000);
    assert_eq!((shop.query().state(), &*shop.output()), (QueryState::Paused, "a"));

    shop.h.ok(delete("shop/large", ""));
    shop.wait(1_000);
    assert_eq!((shop.query().state(), &*shop.query().reason), (QueryState::Running, ""));
    commit_in_parts(&mut shop);
    assert_eq!(shop.output(), "abc");

    // A larger quota resumes it too, unless a user has paused it meanwhile.
    shop.commit("shop/q", (40_000, "d"), true);
    shop.set_quota(2 * QUOTA);
    shop.wait(1_000);
    assert_eq!(shop.query().state(), QueryState::Running);
    shop.commit("shop/q", (400_000, "d"), true);
    shop.h.ok(Op::PauseQuery(with!(PauseQuery { name: "shop/q".into() })));
    shop.set_quota(0);
    shop.wait(1_000);
    assert_eq!(shop.query().state(), QueryState::Paused);
    shop.h.view().recount().unwrap();
}

#[test]
fn a_full_quota_refuses_a_new_waiter_but_neither_its_retry_nor_its_grant() {
    let mut shop = Shop::new(0);
    let acquire = |shop: &mut Shop, session: &str, id, seconds| {
        let (session_id, request_id) = (shop.session(session), Uuid::from_u128(id).to_string());
        let wait = Some(prost_types::Duration { seconds, nanos: 0 });
        shop.run(Op::Acquire(with!(AcquireRequest {
            name: "shop/l".into(),
            session_id,
            request_id,
            wait
        })))
    };
    acquire(&mut shop, "holder", 1, 1);
    let held = shop.usage().bytes;
    assert_eq!(acquire(&mut shop, "waiter", 2, 1), None);
    assert!(shop.usage().bytes > held);
    shop.set_quota(1);
    assert_eq!(
        acquire(&mut shop, "waiter", 2, 80_000),
        None,
        "its later deadline is a longer number"
    );
    let Some(Answer::Refusal(refusal)) = acquire(&mut shop, "late", 3, 1) else {
        panic!("it waits")
    };
    assert_eq!(refusal.reason(), Reason::QuotaExceeded);
    shop.close("holder");
    assert!(matches!(acquire(&mut shop, "waiter", 2, 1), Some(Answer::Acquire(_))));
    shop.close("waiter");
    assert_eq!(shop.usage().bytes, 0);
}

#[test]
fn the_names_of_deleted_streams_count_until_their_tenant_erases_them() {
    let mut shop = Shop::new(8_888);
    for number in 0..100 {
        let stream = name_of("deleted", number);
        shop.append(&stream, vec![with!(Event { r#type: "T".into() })]);
        shop.delete_stream(&stream);
    }
    let large = || put("shop/k", &"x".repeat(500 + reserved_bytes(8_888) as usize));
    assert!(shop.h.refused(large()).message.contains("deleted streams that are not erased"));
    let deleted =
        shop.h.view().streams(&with!(ListStreamsRequest { deleted: true })).unwrap().streams;
    assert!((30..40).contains(&deleted.len()), "{}", deleted.len());
    for stream in deleted.into_iter().take(3) {
        shop.h.ok(Op::EraseStream(with!(EraseStreamRequest { stream: stream.name })));
    }
    shop.wait(5_000);
    shop.h.ok(large());
}

#[test]
fn deleted_documents_leave_a_bounded_number_of_rows_and_no_version_is_used_again() {
    let mut shop = Shop::new(QUOTA);
    let publish_and_delete = |shop: &mut Shop, number: u64| {
        let name = format!("shop/{number}");
        let Some(Answer::PublishConfig(new)) = shop.publish_text(&name, "a") else {
            panic!("refused")
        };
        assert_eq!(shop.h.view().document(&name, 0).unwrap().version, new.version);
        shop.delete_document(&name);
        new.version
    };
    let versions = Vec::from_iter((0..1_003).map(|number| publish_and_delete(&mut shop, number)));
    assert_eq!(versions[999..], [1, 1, 2, 3]);
    assert_eq!([0, 0, 1_002].map(|number| publish_and_delete(&mut shop, number)), [2, 4, 5]);
    let rows = shop.h.state().into_keys().filter(|key| key[0] == Table::DocumentDeleted as u8);
    assert!(rows.count() <= 1_000);
    assert_eq!(shop.usage().bytes, 0);
}

#[test]
fn stored_outcomes_are_bounded_by_the_quota() {
    let mut shop = Shop::new(QUOTA);
    let replace = |request_id: String| {
        Op::Put(with!(PutRequest {
            key: "shop/k".into(),
            value: vec![0; 30_000].into(),
            prev_kv: true,
            request_id
        }))
    };
    (1..100).for_each(|id| shop.h.ok(replace(Uuid::from_u128(id).to_string())));
    assert!(shop.stored(|table| table == Table::Request) < 1_100_000);

    let session = shop.session("numbered");
    let numbered = |sequence: u64| replace(format!("{session}:{sequence}:1"));
    let accepted =
        (1..1_000).take_while(|sequence| shop.h.reason(numbered(*sequence)).is_none()).count();
    assert!(accepted < 100 && shop.usage().bytes < QUOTA + 1_000, "{accepted} {:?}", shop.usage());
    let mut deletion = delete("shop/k", "");
    *deletion.request_id_mut().unwrap() = format!("{session}:999:1");
    shop.h.ok(deletion);
}

#[test]
fn a_full_namespace_can_replace_a_token_but_not_collect_them() {
    let mut shop = Shop::new(0);
    let (feature, fill, _) = FEATURES.iter().find(|(feature, ..)| *feature == "users").unwrap();
    (0..20).for_each(|number| fill(&mut shop, &name_of(feature, number)));
    shop.set_quota(1);
    let reasons = ["second", "third"].map(|token| shop.h.reason(create_token("shop/app", token)));
    assert_eq!(reasons, [None, Some(Reason::QuotaExceeded)]);
}

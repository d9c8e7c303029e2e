//! Of each limit of the cluster, a tenant uses only its own share.

use super::tenants::*;
use crate::{
    Machine, MachineConfig, Selection, Shares,
    core::Table,
    testing::{Decided as _, Harness},
};
use quorate_proto::{
    auth::v1::{self as auth, Access, Grant, Kind, Quotas},
    command::v1::{Reason, command::Op, outcome::Result as Answer},
    event::v1::{Event, EventFilter},
    kafka::v1::{CommitOffsetsRequest, Offset, ProduceRequest, ProducerSequence},
    session::v1::CloseSessionRequest,
    shard::v1::{DefineRequest, ShardSet},
    transaction::v1::{AbortRequest, FinishRequest, FinishedBranches, State},
};
use quorate_types::TransactionId;

fn rows(h: &Harness, table: Table) -> usize {
    h.state().keys().filter(|key| key[0] == table as u8).count()
}

#[test]
fn a_flood_of_decisions_drops_only_those_of_its_namespace_and_all_rows_go_in_the_end() {
    let mut h = cluster_with(Shares { decisions: 10, ..Shares::default() });
    let [bank, admin, shop] = ["bank", "admin", "shop"].map(|user| {
        let id = begin(h.log_in(user));
        h.ok(commit(id, &[]));
        id
    });
    (1..30).for_each(|number| h.ok(abort(TransactionId { number, ..shop }, "")));
    assert_eq!([bank, admin].map(|id| state_of(&h, id)), [State::Committed; 2]);
    assert_eq!((state_of(&h, shop), rows(&h, Table::Decision)), (State::Unknown, 2 + 10));
    for number in 30..40 {
        let id = TransactionId { number, ..shop }.to_string();
        h.ok(op!(AbortRequest { transaction_id: id, reason: "x".repeat(1_000) }));
    }
    assert_eq!(rows(&h, Table::Decision), 2 + 3, "large ones count by their size");
    h.view().recount().unwrap();
    for id in [bank, admin, shop] {
        h.log_in("admin").ok(op!(CloseSessionRequest { session_id: id.session.value() }));
    }
    wait(&mut h, 15 * 86_400_000);
    let tables = [Table::Decision, Table::DecisionHistory, Table::Share, Table::ShareQueue];
    assert_eq!(tables.map(|table| rows(&h, table)), [0; 4]);
}

#[test]
fn a_namespace_has_a_share_of_the_sessions_with_dropped_commits() {
    let mut h = cluster_with(Shares { decisions: 2, ..Shares::default() });
    let quotas = Quotas { bytes: Some(5 * 128), ..Quotas::default() };
    h.ok(op!(auth::UpdateNamespaceRequest { name: "shop", quotas: quotas }));
    let commits = |h: &mut Harness| {
        let id = begin(h);
        let is_committed = cause(h, commit(id, &[])).is_empty();
        h.ok(op!(CloseSessionRequest { session_id: id.session.value() }));
        is_committed
    };
    assert_eq!((0..20).filter(|_| commits(h.log_in("shop"))).count(), 5 + 2);
    assert!(commits(h.log_in("bank")));
    wait(&mut h, 15 * 86_400_000);
    assert!(commits(h.log_in("shop")));
}

#[test]
fn a_namespace_has_a_share_of_the_unfinished_branches() {
    let mut h = cluster_with(Shares { unfinished: 3, ..Shares::default() });
    let (one, two, bank) = (resource("shop/1", 1), resource("shop/2", 2), resource("bank/db", 3));
    [&one, &two, &bank].into_iter().for_each(|resource| h.ok(register(resource)));
    let id = begin(h.log_in("shop"));
    let both = |number| commit(TransactionId { number, ..id }, &[&one, &two]);
    assert_eq!([0, 1].map(|number| cause(&mut h, both(number))), ["", "TOO_MANY_UNFINISHED"]);
    let other = begin(h.log_in("bank"));
    assert_eq!(cause(&mut h, commit(other, &[&bank, &bank])), "");
    let finished = FinishedBranches { resource: Some(one.clone()), branches: vec![branch(id)] };
    h.log_in("shop").ok(op!(FinishRequest { resources: [finished] }));
    assert_eq!(cause(&mut h, both(2)), "");
    h.view().recount().unwrap();
}

#[test]
fn the_deletions_of_a_tenant_stop_no_reader_of_another() {
    let mut h = cluster();
    let delete = |h: &mut Harness, user: &str, count| {
        for _ in 0..count {
            h.log_in(user).ok(append(&format!("{user}/s")));
            h.ok(delete_stream(&format!("{user}/s")));
        }
    };
    let filters = [EventFilter { stream_prefix: "bank/".into(), ..Default::default() }];
    let bank = Selection { filters: &filters, ..Default::default() };
    let shop = Selection { stream: "shop/s", ..Default::default() };
    let read = |h: &Harness, of: &Selection<'_>| {
        let notices = h.view().notices(of, 1, 100).decided().map_err(|refusal| refusal.reason())?;
        assert_eq!(h.view().first_notice_after(of, 1).decided(), Ok(1));
        Ok::<_, Reason>(Vec::from_iter(notices.into_iter().map(|notice| notice.stream)))
    };
    delete(&mut h, "bank", 2);
    delete(&mut h, "shop", 20);
    assert_eq!(read(&h, &bank).unwrap()[..3], ["bank/s", "bank/s", "shop/s"]);
    assert_eq!(
        [read(&h, &shop), read(&h, &Selection::default())],
        [Err(Reason::Trimmed), Err(Reason::Trimmed)]
    );
    assert!(h.view().first_notice_after(&shop, 1).is_err());
    assert_eq!(rows(&h, Table::Notice), 2 + 3 + 5);

    // An erased name has no prefix, so its notice would reach the readers of all prefixes.
    h.ok(erase("shop/s"));
    purge(&mut h);
    assert!(read(&h, &bank).unwrap().iter().all(|stream| ["bank/s", "shop/"].contains(&&**stream)));
    delete(&mut h, "shop", 10);
    h.log_in("bank").ok(erase("bank/s"));
    purge(&mut h);
    assert_eq!(read(&h, &bank).unwrap()[..2], ["", ""], "an erasure reaches the older notices");
    delete(&mut h, "bank", 7);
    assert_eq!(read(&h, &bank), Err(Reason::Trimmed));
    h.view().recount().unwrap();
}

#[test]
fn the_producers_of_a_tenant_push_out_only_its_own() {
    let mut h = cluster_with(Shares { producers: 4, ..Shares::default() });
    let is_duplicate = |h: &mut Harness, user: &str, producer_id| {
        let sequence = ProducerSequence { producer_id, ..Default::default() };
        let produce = op!(ProduceRequest {
            topic: format!("{user}/t"),
            events: [Event::default()],
            sequence: sequence
        });
        matches!(answer(h.log_in(user), produce), Answer::Produce(done) if done.duplicate)
    };
    for user in ["bank", "admin", "shop"] {
        h.log_in(user).ok(append(&format!("{user}/t")));
        assert!(!is_duplicate(&mut h, user, 1));
        h.now_ms += 1;
    }
    assert!((2..20).all(|id| !is_duplicate(&mut h, "shop", id)));
    assert_eq!(
        ["bank", "admin", "shop"].map(|user| is_duplicate(&mut h, user, 1)),
        [true, true, false]
    );
    h.view().recount().unwrap();
    wait(&mut h, 2 * 86_400_000);
    assert_eq!(
        [Table::KafkaProducer, Table::KafkaNamespaceQueue].map(|table| rows(&h, table)),
        [0; 2]
    );
}

/// How many shard sets the current user can define.
fn define_sets(h: &mut Harness, namespace: &str, service: Option<&str>) -> usize {
    let define = |number: usize| {
        let name = format!("{namespace}/{number}");
        let service = service.unwrap_or(&name).to_owned();
        op!(DefineRequest { set: ShardSet { name, service, shard_count: 1, ..Default::default() } })
    };
    (0..300).take_while(|number| h.reason(define(*number)).is_none()).count()
}

#[test]
fn the_last_of_many_greedy_tenants_still_gets_its_guaranteed_part() {
    let mut h = cluster();
    let names = Vec::from_iter((0..13).map(|number| format!("n{number}")));
    names.iter().for_each(|name| h.tenant(name, "admin", Quotas::default()));
    let counts = Vec::from_iter(names.iter().map(|name| define_sets(h.log_in(name), name, None)));
    // Half of 256 sets, divided among 15 namespaces and all other names.
    assert_eq!((counts[0], counts[12], define_sets(h.log_in("bank"), "bank", None)), (128, 8, 8));
}

#[test]
fn a_tenant_that_may_read_a_service_or_topic_of_another_leaves_it_its_part() {
    let mut h = cluster();
    let grants =
        [Kind::Service, Kind::Stream].map(|kind| Grant::exact(Access::Read, kind, "bank/x"));
    h.ok(op!(auth::UpdateRoleRequest { name: "shop/admin", add_grants: grants }));
    h.ok(append("bank/x"));
    assert_eq!(define_sets(h.log_in("shop"), "shop", Some("bank/x")), 8);
    assert_eq!(define_sets(h.log_in("bank"), "bank", Some("bank/x")), 8);
    let offsets = [Offset { topic: "bank/x".into(), ..Default::default() }];
    let commit =
        |group: String| op!(CommitOffsetsRequest { group: group, offsets: offsets.clone() });
    h.log_in("shop");
    assert_eq!(
        (0..501).take_while(|n| h.reason(commit(format!("shop/{n}"))).is_none()).count(),
        500
    );
    h.log_in("bank").ok(commit("bank/g".into()));
}

#[test]
fn the_second_half_of_the_users_is_divided_among_all_namespaces() {
    let mut h = cluster();
    let create = |name: String| op!(auth::CreateUserRequest { name: name });
    (0..500).for_each(|number| h.ok(create(format!("shop/{number}"))));
    let config = MachineConfig { users_max: 1_000, ..MachineConfig::default() };
    h.machine = Machine::open(h.store.clone(), config).unwrap();
    assert_eq!(h.reason(create("shop/more".into())), Some(Reason::QuotaExceeded));
    h.ok(create("bank/more".into()));
}
